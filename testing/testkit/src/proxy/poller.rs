//! Waits for sockets, a deadline or a wake-up.

use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token, Waker};

/// An edge-triggered epoll or kqueue.
///
/// It does not report which socket is ready. After each wait, the caller reads and writes all
/// sockets until they would block. The kernel removes closed sockets.
#[derive(Debug)]
pub(super) struct Poller {
    /// Only the proxy's thread locks it.
    poll: Mutex<Poll>,
    registry: Registry,
    waker: Waker,
}

impl Poller {
    pub(super) fn new() -> Self {
        let create = || -> io::Result<Self> {
            let poll = Poll::new()?;
            let (registry, waker) = (
                poll.registry().try_clone()?,
                Waker::new(poll.registry(), ANY)?,
            );
            Ok(Self {
                poll: Mutex::new(poll),
                registry,
                waker,
            })
        };
        create().unwrap_or_else(|error| panic!("cannot make a poller for the proxy: {error}"))
    }

    pub(super) fn watch(&self, source: &impl AsRawFd) {
        self.registry
            .register(
                &mut SourceFd(&source.as_raw_fd()),
                ANY,
                Interest::READABLE | Interest::WRITABLE,
            )
            .unwrap_or_else(|error| panic!("the proxy cannot watch a socket: {error}"));
    }

    /// Ends the current wait, or else the next one.
    pub(super) fn wake(&self) {
        self.waker
            .wake()
            .unwrap_or_else(|error| panic!("cannot wake the proxy: {error}"));
    }

    /// Waits until a socket is ready, a wake-up or the deadline. May return early.
    pub(super) fn wait(&self, deadline: Option<Instant>) {
        let timeout = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        // The next wait returns the events that do not fit.
        let mut events = Events::with_capacity(16);
        match self
            .poll
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .poll(&mut events, timeout)
        {
            Err(error) if error.kind() != ErrorKind::Interrupted => {
                panic!("the proxy cannot wait: {error}")
            }
            _ => {}
        }
    }
}

/// The token of all sources.
const ANY: Token = Token(0);
