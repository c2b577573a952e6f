//! A client's connection and the matching connection to the server.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use socket2::{Domain, Socket, Type};

use super::lane::{Buffer, Next};
use super::mode::{Direction, Mode};
use super::poller::Poller;

/// Two sockets, and a lane for each direction.
#[derive(Debug)]
pub(super) struct Connection {
    client: TcpStream,
    upstream: TcpStream,
    requests: Buffer,
    replies: Buffer,
    mode: Mode,
}

impl Connection {
    /// Connects an accepted client to `upstream`, without blocking. The client does not find the
    /// `hidden` commands.
    pub(super) fn open(
        client: TcpStream,
        upstream: SocketAddr,
        mode: Mode,
        hidden: &Arc<[String]>,
        poller: &Poller,
    ) -> Self {
        let upstream = connecting_to(upstream).unwrap_or_else(|error| {
            panic!("the proxy cannot make a socket for {upstream}: {error}")
        });
        for stream in [&client, &upstream] {
            stream
                .set_nonblocking(true)
                .unwrap_or_else(|error| panic!("the proxy cannot configure a connection: {error}"));
            // Turns off Nagle's algorithm, because only the mode adds latency. macOS refuses
            // options for a connection that has ended.
            let _ = stream.set_nodelay(true);
            poller.watch(stream);
        }
        Self {
            client,
            upstream,
            requests: Buffer::new(Direction::Requests, Arc::clone(hidden)),
            replies: Buffer::new(Direction::Replies, Arc::clone(hidden)),
            mode,
        }
    }

    pub(super) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    pub(super) fn is_held_by_client(&self) -> bool {
        !self.requests.source_has_ended()
    }

    /// Forwards as much as possible in both directions.
    pub(super) fn pump(&mut self, now: Instant) -> Next {
        // Reads the replies first. The kernel reports a socket's error only once, and this read has
        // to see it.
        let replies = self
            .replies
            .pump(&self.upstream, &self.client, self.mode, now);
        let requests = self
            .requests
            .pump(&self.client, &self.upstream, self.mode, now);
        match (requests, replies) {
            (Next::Reset, _) | (_, Next::Reset) => Next::Reset,
            (Next::Over, other) | (other, Next::Over) => other,
            (Next::Event, other) | (other, Next::Event) => other,
            (Next::At(one), Next::At(other)) => Next::At(one.min(other)),
        }
    }

    /// Ends both sides with RST.
    pub(super) fn reset(&self) {
        reset(&self.client);
        reset(&self.upstream);
    }

    /// Ends both sides with FIN.
    pub(super) fn close(&self) {
        for stream in [&self.client, &self.upstream] {
            // Explicit, for the reason in `reset`. Fails if the connection is already closed.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

/// Ends a connection with RST.
///
/// `SO_LINGER` would do so only when the last descriptor of the socket closes. While another thread
/// starts a process, the child has copies of all descriptors.
#[cfg(target_os = "linux")]
pub(super) fn reset(stream: &TcpStream) {
    rustix::net::connect_unspec(stream)
        .unwrap_or_else(|error| panic!("the proxy cannot reset a connection: {error}"));
}

/// Makes a connection end with RST when the caller drops it.
#[cfg(not(target_os = "linux"))]
pub(super) fn reset(stream: &TcpStream) {
    // Fails if the connection has ended already.
    let _ = socket2::SockRef::from(stream).set_linger(Some(std::time::Duration::ZERO));
}

/// Connects without blocking, because the server may be paused with a full backlog.
fn connecting_to(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    // Ignores the result, because the first read reports it.
    let _ = socket.connect(&address.into());
    Ok(socket.into())
}
