//! Tells a node how long [`Node::replicate`](super::Node::replicate) may wait, and what for.
//!
//! The terms travel in a task-local value, so that they pass through every wrapper of a node.

use std::time::Duration;

/// The terms of one wait for replicas.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "redis"), expect(dead_code))]
pub(crate) struct ReplicaWait {
    pub(crate) limit: Duration,
    /// True if the lease has yet to be written. The node then tests its replicas with a write that does
    /// not matter.
    pub(crate) is_probe: bool,
}

tokio::task_local! {
    static CURRENT: ReplicaWait;
}

impl ReplicaWait {
    /// Runs `replicating` on these terms.
    pub(crate) fn scope<F: Future>(self, replicating: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, replicating)
    }

    /// Returns the client's terms, or else those that `replicate` documents.
    #[cfg(feature = "redis")]
    pub(crate) fn current() -> Self {
        CURRENT.try_get().unwrap_or(Self {
            limit: REPLICATION_TIME,
            is_probe: false,
        })
    }
}

/// In this time a healthy replica reports its offset without being asked, which it does once a second.
pub(crate) const REPLICATION_TIME: Duration = Duration::from_secs(2);
