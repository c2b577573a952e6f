//! A proxy that reads RESP, and makes real servers behave like something else.
//!
//! Each client gets a thread and a connection to each server. The thread handles one command at a
//! time. Scripts run on the real server, after a few lines of Lua that imitate the quirks.

mod lua;
mod quirk;
mod session;

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use crate::server::RedisServer;
pub use quirk::Quirk;
use session::Shared;

/// An address on 127.0.0.1 at which real servers answer with [`Quirk`]s. Dropping it closes its
/// connections.
///
/// ```
/// use redsync_testkit::{Client, Front, Quirk, RedisServer};
///
/// let server = RedisServer::start();
/// let front = Front::before(&server, &[Quirk::Refuses("INFO", "ERR not here")]);
/// let mut client = Client::connect(front.address())?;
/// assert_eq!(client.ask(&["INFO"])?.error(), Some("ERR not here"));
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct Front {
    address: SocketAddr,
    userinfo: String,
    shared: Arc<Shared>,
    is_ending: Arc<AtomicBool>,
    listening: Option<JoinHandle<()>>,
}

impl Front {
    /// Starts a front before one server.
    pub fn before(server: &RedisServer, quirks: &[Quirk]) -> Self {
        Self::before_shards(std::slice::from_ref(server), quirks)
    }

    /// Starts a front that spreads keys over `shards` by their hash tags, as Predixy and Envoy do.
    ///
    /// A script goes to the shard of its fourth word, which is its first key if it has one. Another
    /// command goes to the shard of its second word. `HELLO`, `AUTH`, `SELECT` and `SCRIPT` go to
    /// all shards, and `SCAN` walks through them.
    pub fn before_shards(shards: &[RedisServer], quirks: &[Quirk]) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let bound = listener.and_then(|listener| Ok((listener.local_addr()?, listener)));
        let (address, listener) =
            bound.unwrap_or_else(|error| panic!("cannot listen on 127.0.0.1: {error}"));
        let shared = Arc::new(Shared::new(
            shards.iter().map(RedisServer::port).collect(),
            quirks,
        ));
        let is_ending = Arc::new(AtomicBool::new(false));
        let listening = thread::spawn({
            let (shared, is_ending) = (Arc::clone(&shared), Arc::clone(&is_ending));
            move || listen(&listener, &shared, &is_ending)
        });
        Self {
            address,
            userinfo: shards[0].userinfo(),
            shared,
            is_ending,
            listening: Some(listening),
        }
    }

    /// `redis://127.0.0.1:PORT`, with `:PASSWORD@` if the server has a password.
    pub fn url(&self) -> String {
        format!("redis://{}{}", self.userinfo, self.address)
    }

    /// `127.0.0.1:PORT`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// The port on which the front listens.
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Adds [`Quirk::Refuses`], also for the connections that are open.
    pub fn refuse_from_now(&self, command: &'static str, error: &'static str) {
        self.shared.add_refusal(Quirk::Refuses(command, error));
    }

    /// Returns how often clients have sent a command, such as `HELLO`. Includes refused ones, but
    /// no calls inside scripts.
    pub fn command_count(&self, name: &str) -> u64 {
        self.shared.count(name)
    }
}

impl Drop for Front {
    fn drop(&mut self) {
        self.is_ending.store(true, Ordering::SeqCst);
        // Only a connection ends the wait in `accept`.
        if let (Ok(_), Some(listening)) = (TcpStream::connect(self.address), self.listening.take())
        {
            _ = listening.join();
        }
    }
}

/// Serves each client on a thread of its own. Closes all connections at the end.
fn listen(listener: &TcpListener, shared: &Arc<Shared>, is_ending: &AtomicBool) {
    let mut clients = Vec::new();
    for client in listener
        .incoming()
        .take_while(|_| !is_ending.load(Ordering::SeqCst))
        .flatten()
    {
        let (client, shared) = (Arc::new(client), Arc::clone(shared));
        clients.push(Arc::downgrade(&client));
        thread::spawn(move || {
            // Each error means that one side has closed its connection.
            let _: io::Result<()> = session::serve(&client, &shared);
        });
    }
    for client in clients.iter().filter_map(std::sync::Weak::upgrade) {
        _ = client.shutdown(Shutdown::Both);
    }
}
