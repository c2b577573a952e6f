//! Lets a test of this project replace the name lookups and TCP connections of its thread, so that the
//! Redis node runs in tokio's paused time. Nothing changes before [`with_network`] is called.

use std::cell::RefCell;
use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::DuplexStream;

use crate::clock::{TokioClock, simulated};

/// What takes the place of the resolver and of TCP.
pub trait Network: Send + Sync {
    /// Returns the addresses of a host that is no IP address.
    fn look_up(&self, host: &str, port: u16) -> Outcome<Vec<SocketAddr>>;

    /// Opens a connection.
    fn connect(&self, address: SocketAddr) -> Outcome<DuplexStream>;
}

/// The future of a lookup or a dial.
pub type Outcome<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

/// Calls `simulation`, during which this thread's Redis nodes use `network`, and read their time from
/// `clock`.
pub fn with_network<T>(
    network: Arc<dyn Network>,
    clock: TokioClock,
    simulation: impl FnOnce() -> T,
) -> T {
    NETWORK.set(Some(network));
    simulated::install(Some(clock));
    let _remove = DropGuard::new((), |()| {
        drop(NETWORK.take());
        simulated::install(None);
    });
    simulation()
}

/// Returns `None` outside a simulation, and while the thread ends.
pub(crate) fn network() -> Option<Arc<dyn Network>> {
    NETWORK.try_with(|it| it.borrow().clone()).ok().flatten()
}

thread_local! {
    static NETWORK: RefCell<Option<Arc<dyn Network>>> = const { RefCell::new(None) };
}
