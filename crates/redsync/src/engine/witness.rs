//! Detects that a single server restarted while a call was waiting behind a holder.
//!
//! The call records the holder that it has seen. If the server then restarts, the call does not
//! trust it for one expiry. The protocol's [`Witness`] implements the rule (protocol §10). A
//! server's generation is a number that changes with each restart.

use std::sync::{Arc, OnceLock};

use crate::node::{Holder, Node, NodeFault, Uptime};
use crate::protocol::{ServerRun, Token, Witness};
use crate::sync::Mutex;

/// The [`Witness`] of one call. All the call's tokens share it, and so do its clones, such as
/// those for a semaphore's slots.
///
/// It is allocated on first use, because most calls find their lock free.
#[derive(Debug, Default)]
pub(crate) struct SharedWitness(OnceLock<Arc<Mutex<Witness>>>);

impl SharedWitness {
    /// Returns the server generation that gets the next request to `node`. Call it right before
    /// sending. Returns 0 if `is_needed` is false. Fails if no connection opens.
    ///
    /// SAFETY RULE (protocol §10): a reply belongs to the generation from before its request. By
    /// the time the caller reads it, another call may have connected to a later one.
    pub(crate) async fn generation_before_request(
        node: &dyn Node,
        is_needed: bool,
    ) -> Result<u64, NodeFault> {
        if !is_needed {
            return Ok(0);
        }

        // Without a connection, the known generation may have ended long ago.
        if let Some(connecting) = node
            .connecting(None)
            .filter(|_| node.server_run().is_some())
        {
            connecting.await?;
        }
        Ok(Self::known_generation(node))
    }

    /// Returns the last server generation that the client has connected to.
    pub(crate) fn known_generation(node: &dyn Node) -> u64 {
        // The first connection finds generation 0.
        node.server_run().map_or(0, |run| run.number)
    }

    /// Records that `node` has reported `holder`, to a request that was sent in generation
    /// `number`.
    pub(crate) fn saw(&self, holder: &Holder, number: u64, node: &dyn Node) {
        let Some(run) = node.server_run() else { return };
        let mut witness = self.shared().lock();
        let before = (run.number != number).then(|| witness.clone());
        let run = ServerRun { number, ..run };
        witness.saw(holder.token(), run);

        // If either generation may have answered, a new holder's name proves nothing.
        if before.is_some_and(|before| before != *witness) {
            witness.saw(Token::READERS, run);
        }
    }

    /// Records that `node` had some holder in generation `number`, unless the call has seen one
    /// already.
    pub(crate) fn saw_unknown_holder(&self, number: u64, node: &dyn Node) {
        let mut witness = self.shared().lock();
        if let Some(run) = node.server_run().filter(|_| *witness == Witness::default()) {
            witness.saw(Token::READERS, ServerRun { number, ..run });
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

impl Clone for SharedWitness {
    fn clone(&self) -> Self {
        Self(Arc::clone(self.shared()).into())
    }
}
