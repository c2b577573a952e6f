//! A TCP port that stays reserved while its server is down.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

use socket2::{Domain, Socket, Type};

/// A free port on 127.0.0.1, reserved until drop.
///
/// A socket that is bound but never listens reserves the port. The kernel then does not assign the
/// port to other sockets. The server can still listen on it, because both set `SO_REUSEADDR`. While
/// the server is down, the kernel refuses clients. Without the reservation, another test's server
/// could get the port and answer.
///
/// On macOS, a socket that is only bound keeps the server from binding, and clients get no answer
/// instead of a refusal. A connected socket does neither, so there the socket gets a peer.
#[derive(Debug)]
pub(crate) struct ReservedPort {
    number: u16,
    socket: Socket,
    peer: Option<TcpStream>,
}

impl ReservedPort {
    pub(crate) fn any() -> Self {
        Self::bind_any().shared()
    }

    /// Reserves a port, and the port of its cluster bus.
    pub(crate) fn with_bus() -> (Self, Self) {
        loop {
            let port = Self::bind_any();
            let bus = port
                .number
                .checked_add(BUS_OFFSET)
                .and_then(|bus| Self::bind(bus).ok());
            if let Some(bus) = bus {
                return (port.shared(), bus.shared());
            }
        }
    }

    pub(crate) fn number(&self) -> u16 {
        self.number
    }

    fn bind_any() -> Self {
        Self::bind(0).unwrap_or_else(|error| panic!("cannot reserve a port on 127.0.0.1: {error}"))
    }

    /// Binds this port, or any free one for 0. Without `SO_REUSEADDR`, it never gets a reserved
    /// one.
    fn bind(number: u16) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, number)).into())?;
        let number = socket
            .local_addr()?
            .as_socket()
            .expect("the socket is for IPv4")
            .port();
        Ok(Self {
            number,
            socket,
            peer: None,
        })
    }

    /// Lets a server listen on the port.
    fn shared(mut self) -> Self {
        let mut share = || -> io::Result<()> {
            self.socket.set_reuse_address(true)?;
            if !cfg!(target_os = "linux") {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
                self.socket.connect(&listener.local_addr()?.into())?;
                self.peer = Some(listener.accept()?.0);
            }
            Ok(())
        };
        share().unwrap_or_else(|error| panic!("cannot reserve port {}: {error}", self.number));
        self
    }
}

/// The difference between the ports of a cluster member and of its bus.
const BUS_OFFSET: u16 = 10_000;
