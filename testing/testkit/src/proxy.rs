//! A bad network between clients and a server.

mod connection;
mod hidden;
mod lane;
mod mode;
mod poller;
mod relay;

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::RedisServer;
use crate::port::ReservedPort;

use mode::Mode;
use poller::Poller;
use relay::{NewConnections, Relay};

/// A TCP proxy on 127.0.0.1 that simulates network faults.
///
/// At first, it forwards everything. Each of these methods replaces the previous behaviour:
///
/// | | existing connections | new connections |
/// |---|---|---|
/// | [`pass`](Self::pass) | forwarded | forwarded |
/// | [`delay`](Self::delay) | requests delayed | the same |
/// | [`hold`](Self::hold) | data held | the same |
/// | [`drop_requests`](Self::drop_requests) | requests dropped | the same |
/// | [`drop_replies`](Self::drop_replies) | replies dropped | the same |
/// | [`half_open`](Self::half_open) | both directions dropped | forwarded |
/// | [`black_hole`](Self::black_hole) | both directions dropped | the same |
/// | [`reset`](Self::reset) | reset once | unchanged |
/// | [`reset_each_new`](Self::reset_each_new) | unchanged | reset when accepted |
/// | [`reset_most_new`](Self::reset_most_new) | unchanged | most are reset at their first request |
/// | [`reset_on_request`](Self::reset_on_request) | reset at the next request | the same |
/// | [`slow_close`](Self::slow_close) | ends delayed | the same |
/// | [`refuse`](Self::refuse) | closed | refused |
/// | [`lead_to`](Self::lead_to) | unchanged | forwarded to another server |
/// | [`hide_commands`](Self::hide_commands) | unchanged | without some commands |
///
/// A change is complete when its method returns. The old behaviour applies to all data and
/// connections that reached the proxy before the call. The new behaviour applies to held data: the
/// proxy delivers, keeps or drops them. Dropped data are lost, so a connection that lost some is
/// seldom usable afterwards.
///
/// The proxy forwards the end or the reset of a connection after all earlier data. If it holds or
/// drops these data, it also holds the end until the behaviour changes. If it cannot connect to the
/// server, it resets the client.
///
/// The amount of held data is unlimited. The proxy cannot delay the connect itself.
///
/// Dropping the proxy closes its port and all connections.
///
/// ```
/// use std::time::Duration;
///
/// use redsync_testkit::{Client, Proxy, RedisServer};
///
/// let server = RedisServer::start();
/// let proxy = Proxy::before(&server);
/// let mut client = Client::connect(proxy.address())?;
///
/// proxy.drop_replies();
/// client.send(&["SET", "greeting", "hello"])?;
/// assert!(client.receive_within(Duration::from_millis(50)).is_err());
/// assert_eq!(server.get("greeting").as_deref(), Some("hello"));
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    /// The credentials in the server's URL.
    userinfo: String,
    relay: Arc<Mutex<Relay>>,
    poller: Arc<Poller>,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts a proxy before a server's port without TLS. It survives restarts of the server.
    ///
    /// # Panics
    ///
    /// If the server has only a unix socket.
    #[track_caller]
    pub fn before(server: &RedisServer) -> Self {
        Self::start(server.address(), server.userinfo())
    }

    /// Starts a proxy before any TCP listener: `"localhost:6379"`, or
    /// `("127.0.0.1", server.tls_port())`.
    ///
    /// # Panics
    ///
    /// If `upstream` is not an address.
    #[track_caller]
    pub fn to(upstream: impl ToSocketAddrs) -> Self {
        Self::start(upstream, String::new())
    }

    /// `redis://127.0.0.1:PORT`, with `:PASSWORD@` if the proxy is [before](Self::before) a server
    /// with a password.
    pub fn url(&self) -> String {
        format!("redis://{}{}", self.userinfo, self.address())
    }

    /// `127.0.0.1:PORT`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// The port of the proxy. It stays reserved while the proxy refuses connections.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Forwards everything, as at the start. Delivers held data at once and in order.
    pub fn pass(&self) {
        self.set_mode(Mode::Pass);
    }

    /// Adds `latency` to every round trip. Delays only requests, not replies or published messages.
    /// Any number of requests can be in flight.
    pub fn delay(&self, latency: Duration) {
        self.set_mode(Mode::Delay(latency));
    }

    /// As [`delay`](Self::delay), for new connections only.
    pub fn delay_new(&self, latency: Duration) {
        self.change(|relay| relay.set_new(NewConnections::Accept(Mode::Delay(latency))));
    }

    /// Holds all data in both directions, like a network that pauses.
    pub fn hold(&self) {
        self.set_mode(Mode::Hold);
    }

    /// Drops requests. Still delivers replies and published messages.
    pub fn drop_requests(&self) {
        self.set_mode(Mode::DropRequests);
    }

    /// Drops replies: the server executes requests, but the client does not learn it.
    pub fn drop_replies(&self) {
        self.set_mode(Mode::DropReplies);
    }

    /// Makes existing connections half-open: drops data in both directions, and neither side sees
    /// the other's end. New connections work, as after a firewall that lost its state, or after a
    /// failover.
    pub fn half_open(&self) {
        self.change(|relay| {
            relay.set_existing(Mode::DropBoth);
            relay.set_new(NewConnections::Accept(Mode::Pass));
        });
    }

    /// Drops all data in both directions, also on new connections. Connecting still works.
    pub fn black_hole(&self) {
        self.set_mode(Mode::DropBoth);
    }

    /// Resets (RST) all existing connections once, on both sides. Does not change the behaviour.
    pub fn reset(&self) {
        self.change(Relay::reset_existing);
    }

    /// Resets each new connection after accepting it. The server never sees it.
    pub fn reset_each_new(&self) {
        self.change(|relay| relay.set_new(NewConnections::Reset));
    }

    /// Forwards every `period`th new connection, and resets the others at their first request, like a
    /// load balancer with one healthy backend.
    pub fn reset_most_new(&self, period: usize) {
        self.change(|relay| relay.set_new(NewConnections::ResetMost { period, seen: 0 }));
    }

    /// Resets a connection on both sides when the client sends data. The server does not get the
    /// data. Idle connections stay open.
    pub fn reset_on_request(&self) {
        self.set_mode(Mode::ResetOnRequest);
    }

    /// Forwards the end of a connection with the delay `late`. Forwards data without a delay.
    ///
    /// Until then, a connection to a dead server looks open to its client, and requests on it are
    /// lost. Afterwards, the client reads an end of file (a half-close). It can still write until
    /// it closes the connection.
    pub fn slow_close(&self, late: Duration) {
        self.set_mode(Mode::SlowClose(late));
    }

    /// Closes all connections (FIN) and refuses new ones, like a host without a server.
    pub fn refuse(&self) {
        self.change(Relay::shut);
    }

    /// Forwards new connections to `server`, and leaves existing ones alone, like a stable address
    /// after a failover. Does not change the behaviour otherwise.
    ///
    /// # Panics
    ///
    /// If the server has only a unix socket.
    pub fn lead_to(&self, server: &RedisServer) {
        self.lead_to_address(server.address());
    }

    /// As [`lead_to`](Self::lead_to), for any address.
    pub fn lead_to_address(&self, upstream: impl ToSocketAddrs) {
        let upstream = resolved(upstream);
        self.change(|relay| relay.set_upstream(upstream));
    }

    /// Answers these commands with `ERR unknown command` on new connections, also before a login.
    /// Does not change the behaviour otherwise. An empty list hides nothing.
    ///
    /// Without `HELLO`, the proxy speaks only RESP2, like an old proxy. Without `EVAL`, `EVALSHA`
    /// and `SCRIPT`, it is a server without Lua. Such a connection forwards only commands that are
    /// arrays, as all client libraries send them.
    pub fn hide_commands(&self, names: &[&str]) {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        self.change(|relay| relay.set_hidden(names));
    }

    /// The number of connections accepted so far, including those that were reset at once.
    pub fn connections(&self) -> usize {
        let mut relay = self.relay();
        relay.pump();
        relay.accepted()
    }

    /// The number of connections that clients hold open. A connection stops counting when its
    /// client closes it, even if the server does not know yet. It counts if only the server has
    /// closed it.
    pub fn open_connections(&self) -> usize {
        let mut relay = self.relay();
        relay.pump();
        relay.held_by_clients()
    }

    #[track_caller]
    fn start(upstream: impl ToSocketAddrs, userinfo: String) -> Self {
        let upstream = resolved(upstream);
        let port = ReservedPort::any();
        let number = port.number();
        let poller = Arc::new(Poller::new());
        let relay = Arc::new(Mutex::new(Relay::new(port, upstream, Arc::clone(&poller))));
        let thread = thread::Builder::new()
            .name(format!("proxy-{number}"))
            .spawn({
                let (relay, poller) = (Arc::clone(&relay), Arc::clone(&poller));
                move || run(&relay, &poller)
            })
            .unwrap_or_else(|error| panic!("cannot start the proxy's thread: {error}"));
        Self {
            port: number,
            userinfo,
            relay,
            poller,
            thread: Some(thread),
        }
    }

    /// Sets the mode of existing and new connections.
    fn set_mode(&self, mode: Mode) {
        self.change(|relay| {
            relay.set_existing(mode);
            relay.set_new(NewConnections::Accept(mode));
        });
    }

    fn change(&self, change: impl FnOnce(&mut Relay)) {
        let mut relay = self.relay();
        // Applies the old behaviour to everything in the kernel's buffers first.
        relay.pump();
        change(&mut relay);
        relay.pump();
        drop(relay);
        // Wakes the thread, because the next delivery may now be due earlier.
        self.poller.wake();
    }

    fn relay(&self) -> MutexGuard<'_, Relay> {
        lock(&self.relay)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Reads all data first, because closing a socket with unread data sends RST.
        self.change(Relay::close);
        if let Some(thread) = self.thread.take() {
            // If the thread has panicked, it has already printed its message.
            let _ = thread.join();
        }
    }
}

#[track_caller]
fn resolved(upstream: impl ToSocketAddrs) -> SocketAddr {
    match upstream
        .to_socket_addrs()
        .map(|mut addresses| addresses.next())
    {
        Ok(Some(address)) => address,
        Ok(None) => panic!("the proxy's upstream has no address"),
        Err(error) => panic!("the proxy's upstream has no address: {error}"),
    }
}

/// The proxy's thread: forwards data when they arrive or become due.
fn run(relay: &Mutex<Relay>, poller: &Poller) {
    loop {
        let mut relay = lock(relay);
        if relay.is_closed() {
            return;
        }
        let next = relay.pump();
        drop(relay);
        poller.wait(next);
    }
}

fn lock(relay: &Mutex<Relay>) -> MutexGuard<'_, Relay> {
    // Ignores poisoning, so that another thread can still close the connections after a panic.
    relay.lock().unwrap_or_else(PoisonError::into_inner)
}
