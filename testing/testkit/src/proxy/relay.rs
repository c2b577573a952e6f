//! The listener and the connections of a proxy.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Instant;

use rustix::net::{Shutdown, shutdown};

use crate::port::ReservedPort;

use super::connection::{Connection, reset};
use super::lane::Next;
use super::mode::Mode;
use super::poller::Poller;

/// The state of a proxy. All work happens in [`pump`](Self::pump), in the caller's thread.
#[derive(Debug)]
pub(super) struct Relay {
    port: ReservedPort,
    /// `None` while the proxy refuses connections.
    listener: Option<TcpListener>,
    new_connections: NewConnections,
    connections: Vec<Connection>,
    accepted: usize,
    upstream: SocketAddr,
    /// The commands that new connections do not find.
    hidden: Arc<[String]>,
    poller: Arc<Poller>,
    closed: bool,
}

impl Relay {
    pub(super) fn new(port: ReservedPort, upstream: SocketAddr, poller: Arc<Poller>) -> Self {
        let mut relay = Self {
            port,
            listener: None,
            new_connections: NewConnections::Accept(Mode::Pass),
            connections: Vec::new(),
            accepted: 0,
            upstream,
            hidden: Arc::default(),
            poller,
            closed: false,
        };
        relay.listen();
        relay
    }

    /// Accepts new clients and forwards data. Never blocks. Returns when to call it again, even if
    /// no socket becomes ready before.
    pub(super) fn pump(&mut self) -> Option<Instant> {
        let now = Instant::now();
        self.accept();
        let mut next: Option<Instant> = None;
        self.connections
            .retain_mut(|connection| match connection.pump(now) {
                Next::Event => true,
                Next::At(time) => {
                    next = Some(next.map_or(time, |earliest| earliest.min(time)));
                    true
                }
                Next::Over => false,
                Next::Reset => {
                    connection.reset();
                    false
                }
            });
        next
    }

    pub(super) fn set_existing(&mut self, mode: Mode) {
        for connection in &mut self.connections {
            connection.set_mode(mode);
        }
    }

    /// Also accepts connections again after a refusal.
    pub(super) fn set_new(&mut self, new_connections: NewConnections) {
        self.new_connections = new_connections;
        if self.listener.is_none() {
            self.listen();
        }
    }

    pub(super) fn set_upstream(&mut self, upstream: SocketAddr) {
        self.upstream = upstream;
    }

    pub(super) fn set_hidden(&mut self, commands: Arc<[String]>) {
        self.hidden = commands;
    }

    pub(super) fn reset_existing(&mut self) {
        for connection in self.connections.drain(..) {
            connection.reset();
        }
    }

    /// Refuses new connections and closes existing ones.
    pub(super) fn shut(&mut self) {
        if let Some(listener) = self.listener.take() {
            // Explicit, because a process that is just starting may have copies of the descriptor.
            let _ = shutdown(&listener, Shutdown::Both);
        }
        for connection in self.connections.drain(..) {
            connection.close();
        }
    }

    /// Like [`shut`](Self::shut), permanently.
    pub(super) fn close(&mut self) {
        self.shut();
        self.closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    pub(super) fn accepted(&self) -> usize {
        self.accepted
    }

    pub(super) fn held_by_clients(&self) -> usize {
        self.connections
            .iter()
            .filter(|connection| connection.is_held_by_client())
            .count()
    }

    fn listen(&mut self) {
        let port = self.port.number();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
            .unwrap_or_else(|error| panic!("the proxy cannot listen on port {port}: {error}"));
        self.poller.watch(&listener);
        self.listener = Some(listener);
    }

    fn accept(&mut self) {
        while let Some(listener) = &self.listener {
            match listener.accept() {
                Ok((client, _)) => {
                    self.accepted += 1;
                    match self.new_connections.next() {
                        Some(mode) => {
                            let connection = Connection::open(
                                client,
                                self.upstream,
                                mode,
                                &self.hidden,
                                &self.poller,
                            );
                            self.connections.push(connection);
                        }
                        None => reset(&client),
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // The client has given up already.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => panic!("the proxy cannot accept a connection: {error}"),
            }
        }
    }
}

/// What happens to new connections.
#[derive(Debug, Clone, Copy)]
pub(super) enum NewConnections {
    /// The proxy accepts them in this mode.
    Accept(Mode),
    /// The proxy resets them, and the server never sees them.
    Reset,
    /// The proxy forwards only every `period`th, and resets the others at their first request.
    ResetMost { period: usize, seen: usize },
}

impl NewConnections {
    /// Returns the mode of the next connection, or `None` to reset it.
    fn next(&mut self) -> Option<Mode> {
        match self {
            Self::Accept(mode) => Some(*mode),
            Self::Reset => None,
            Self::ResetMost { period, seen } => {
                *seen += 1;
                let is_spared = seen.is_multiple_of(*period);
                Some(if is_spared {
                    Mode::Pass
                } else {
                    Mode::ResetOnRequest
                })
            }
        }
    }
}
