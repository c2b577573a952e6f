//! Lets a test of this project replace the name lookups and TCP connections of its thread, so that the
//! Redis node runs in tokio's paused time. Nothing changes before [`with_network`] is called.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::DuplexStream;

use crate::clock::TokioClock;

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
    struct Remove;
    impl Drop for Remove {
        fn drop(&mut self) {
            drop(INSTALLED.take());
        }
    }

    INSTALLED.set(Some((network, clock)));
    let _remove = Remove;
    simulation()
}

pub(crate) fn network() -> Option<Arc<dyn Network>> {
    read(|(network, _)| Arc::clone(network))
}

pub(crate) fn read_clock<T>(reading: impl FnOnce(&TokioClock) -> T) -> Option<T> {
    read(|(_, clock)| reading(clock))
}

/// A node also reads the time while its thread ends, when the variable may be gone.
fn read<T>(reading: impl FnOnce(&Installed) -> T) -> Option<T> {
    let read = INSTALLED.try_with(|installed| installed.borrow().as_ref().map(reading));
    read.ok().flatten()
}

type Installed = (Arc<dyn Network>, TokioClock);

thread_local! {
    static INSTALLED: RefCell<Option<Installed>> = const { RefCell::new(None) };
}
