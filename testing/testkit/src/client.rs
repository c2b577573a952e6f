//! A client with a single TCP connection. A test controls each request and each reply.

use std::io::{self, BufReader, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use rustix::io::Errno;

use crate::resp::{self, Reply};

/// A persistent connection to a server or to a [`Proxy`](crate::Proxy). It does not authenticate.
///
/// Sending and receiving are separate, so that a test can pipeline requests or observe a missing
/// reply. Use [`RedisServer::command`](crate::RedisServer::command) for commands that simply have
/// to work.
#[derive(Debug)]
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Connects to `127.0.0.1:PORT`.
    ///
    /// # Errors
    ///
    /// Those of [`TcpStream::connect`].
    pub fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        unless_ended(stream.set_nodelay(true))?;
        unless_ended(stream.set_write_timeout(Some(PATIENCE)))?;
        Ok(Self {
            stream: BufReader::new(stream),
        })
    }

    /// Sends a command without waiting for the reply.
    ///
    /// # Errors
    ///
    /// If the connection is broken, or the other side does not read for 2 s.
    pub fn send(&mut self, command: &[&str]) -> io::Result<()> {
        self.stream.get_mut().write_all(&resp::encode(command))
    }

    /// Waits for the next reply or published message.
    ///
    /// # Errors
    ///
    /// [`WouldBlock`](io::ErrorKind::WouldBlock) if nothing arrives within `timeout`, which must
    /// not be zero; [`UnexpectedEof`](io::ErrorKind::UnexpectedEof) if the server closed the
    /// connection; [`ConnectionReset`](io::ErrorKind::ConnectionReset) if it was reset. After
    /// `WouldBlock`, the connection is still usable unless half a reply had arrived.
    pub fn receive_within(&mut self, timeout: Duration) -> io::Result<Reply> {
        unless_ended(self.stream.get_ref().set_read_timeout(Some(timeout)))?;
        Reply::read(&mut self.stream)
    }

    /// Sends a command and waits up to 2 s for the next reply.
    ///
    /// # Errors
    ///
    /// Those of [`send`](Self::send) and [`receive_within`](Self::receive_within).
    pub fn ask(&mut self, command: &[&str]) -> io::Result<Reply> {
        self.send(command)?;
        self.receive_within(PATIENCE)
    }
}

/// Ignores that macOS refuses options for a connection that has ended. The next read or write
/// reports the end.
fn unless_ended(option: io::Result<()>) -> io::Result<()> {
    match option {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => Ok(()),
        other => other,
    }
}

const PATIENCE: Duration = Duration::from_secs(2);
