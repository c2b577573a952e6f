//! The holder that one call has seen on a single server. If that server restarts, this call does
//! not trust it for one expiry; the protocol's [`Witness`] has the rule (protocol §10).

use std::sync::{Arc, OnceLock};

use crate::node::{Holder, Node, Uptime};
use crate::protocol::Witness;
use crate::sync::Mutex;

/// The witness of one call. All its tokens share it, and so do clones, such as those for a
/// semaphore's slots.
///
/// It is allocated on first use, because most calls find their lock free.
#[derive(Debug, Default)]
pub(crate) struct RestartDetector(OnceLock<Arc<Mutex<Witness>>>);

impl RestartDetector {
    /// Records that `node` has just named `holder`.
    pub(crate) fn saw(&self, holder: &Holder, node: &dyn Node) {
        node.server_run()
            .inspect(|run| self.shared().lock().saw(holder.token(), *run));
    }

    /// The uptime by which to judge a grant that `node` has just made.
    pub(crate) fn uptime(&self, node: &dyn Node) -> Uptime {
        let uptime = self.0.get().and_then(|witness| {
            let run = node.server_run()?;
            Some(witness.lock().uptime(run))
        });
        uptime.unwrap_or(Uptime::Unbroken)
    }

    fn shared(&self) -> &Arc<Mutex<Witness>> {
        self.0.get_or_init(Arc::default)
    }
}

impl Clone for RestartDetector {
    fn clone(&self) -> Self {
        Self(Arc::clone(self.shared()).into())
    }
}
