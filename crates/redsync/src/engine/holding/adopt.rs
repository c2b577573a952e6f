//! Adopts the leases that another process has acquired, by extending them with its token.

use std::sync::Arc;

use crate::engine::broadcast::uptime_if;
use crate::engine::state::TokenState;
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::protocol::{Expiry, Fence, Instant, InvalidOption, Withheld};

impl TokenState {
    /// Adopts the leases and the fence that another process acquired with this token.
    pub(crate) async fn adopt(
        self: &Arc<Self>,
        pending_expiry: Option<Expiry>,
        fence: Option<Fence>,
    ) -> Result<(), Error> {
        self.engine.enter_runtime()?;
        self.engine.connect(Some(&self.config.claim.name)).await;

        let sent = self.engine.clock.now();
        self.mark_adopted(pending_expiry);

        let Some(fence) = fence else {
            self.extend_until(self.config.clone(), None, || true, None)
                .await?;
            return self.refuse_after_failover(sent).await;
        };

        let mut config = self.config.clone();
        if let Some(proposal) = &mut config.claim.fence {
            // The lowest proposal raises no counter. The fence must be checked against the counters
            // first.
            proposal.fence = Fence::MIN;
        }

        let is_plausible = || self.is_plausible_fence(fence);
        self.extend_until(config, None, is_plausible, None).await?;
        if !is_plausible() {
            let reason = "its fence is not what the nodes have counted; was it cut off?";
            return Err(InvalidOption::new("lease", reason).into());
        }

        self.keep_fence(Some(fence));
        self.refuse_after_failover(sent).await
    }

    /// Fails if the adopted leases have no majority without the nodes that failed over recently.
    /// Such a node may have granted the lock to another client in between. The extension
    /// was sent at `sent`.
    ///
    /// SAFETY RULE (protocol §10): the client does not know whether the lock was held without
    /// interruption. So adopting needs the same votes as acquiring.
    async fn refuse_after_failover(&self, sent: Instant) -> Result<(), Error> {
        let rule = self.config.settings.quarantine_rule;
        if !rule.is_guard() {
            return Ok(());
        }

        let mut votes = 0;
        let mut withheld = Vec::new();
        let voters = self
            .engine
            .all_nodes()
            .filter(|index| self.is_granted_on(*index));
        let (engine, timeout) = (&self.engine, self.config.timing.timeout);
        let mut uptimes = engine.broadcast(RequestKind::Look, voters, timeout, |node| {
            let name = self.name();
            async move { uptime_if(node.may_fail_over(), &*node, &name).await }
        });

        while votes < self.engine.quorum.majority()
            && let Some((index, uptime)) = uptimes.next().await
        {
            let ago = self.engine.clock.now().saturating_since(sent);
            match uptime.map(|uptime| rule.quarantine(None, uptime).vote(ago)) {
                Ok(Ok(())) => votes += 1,
                Ok(Err(Withheld { wait })) => {
                    withheld.push(NodeError::withheld(self.engine.node_name(index), wait));
                }
                Err(error) => withheld.push(error),
            }
        }

        // The extension had a majority, so only a withheld vote is a reason to refuse.
        if withheld.is_empty() || votes >= self.engine.quorum.majority() {
            return Ok(());
        }
        Err(engine.no_quorum(Some(self.name()), Operation::Extend, withheld))
    }
}
