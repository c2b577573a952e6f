//! Runtimes for tests that stall or end one.

use redsync::Redsync;
use redsync::node::MemoryNode;
use tokio::runtime::{Builder, Runtime};

pub(crate) fn current_thread() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

pub(crate) fn multi_thread(workers: usize) -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()
        .unwrap()
}

/// A client of a memory node, which needs no runtime.
pub(crate) fn in_memory() -> Redsync {
    Redsync::new(MemoryNode::new()).unwrap()
}
