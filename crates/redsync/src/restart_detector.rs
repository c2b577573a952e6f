//! Detects that a single server restarted while a call was waiting behind a holder.
//!
//! The call records the holder that it has seen. If the server then restarts, the call does not
//! trust it for one expiry. The protocol's [`Witness`] implements the rule (protocol §10).

use std::sync::{Arc, OnceLock};

use crate::node::{Holder, Node, Uptime};
use crate::protocol::{Token, Witness};
use crate::sync::Mutex;

/// The restart detector of one call. All the call's tokens share it, and so do its clones, such as
/// those for a semaphore's slots.
///
/// It is allocated on first use, because most calls find their lock free.
#[derive(Debug, Default)]
pub(crate) struct RestartDetector(OnceLock<Arc<Mutex<Witness>>>);

impl RestartDetector {
    /// Records that `node` has just reported `holder`.
    pub(crate) fn saw(&self, holder: &Holder, node: &dyn Node) {
        if let Some(run) = node.server_run() {
            self.shared().lock().saw(holder.token(), run);
        }
    }

    /// Records that `node` has some holder, unless the call has seen one already.
    pub(crate) fn saw_anybody(&self, node: &dyn Node) {
        let mut witness = self.shared().lock();
        if let Some(run) = node.server_run().filter(|_| *witness == Witness::default()) {
            witness.saw(Token::READERS, run);
        }
    }

    /// Returns the uptime by which to judge a grant that `node` has just made.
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
