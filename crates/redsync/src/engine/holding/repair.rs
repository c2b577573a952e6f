//! Regains a holder's lease on nodes that lack it, such as a server that has restarted (protocol §8).
//!
//! After each extension, the holder *retakes* the lease wherever the name is free. But a waiter
//! usually gets there first, and each of its yields returns the lease to it. So the holder enters that
//! node's queue ahead of all waiters. The next yield hands it the lease, and the next retake finds that.
//! One follows soon, because the lease is no reserve until the holder knows of it.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::holding::extend::ExtensionRequest;
use crate::engine::patience::Patience;
use crate::engine::state::TokenState;
use crate::events::{self, RequestKind};
use crate::node::{Claim, Extended, IfFree, Place, TimeLeft};
use crate::protocol::{Instant, Round, Ticket};
use crate::runtime::cold::Cold;

/// The nodes in whose queues a holder waits, each with the time at which it last entered.
#[derive(Default)]
pub(in crate::engine) struct HolderEntries(Vec<(usize, Instant)>);

impl TokenState {
    pub(super) fn needs_repair(&self) -> bool {
        // With a single node, no majority of other nodes could confirm a lost lease.
        let is_wanted = self.config.options().repair_on_extend && self.engine.quorum.nodes() > 1;
        // Until the fence is agreed, a retake would raise the node's counter to a wrong number.
        is_wanted && !self.needs_fence() && !self.lock().leases.is_granted_everywhere()
    }

    /// Retakes the lease on nodes that lost it, or were out of reach.
    ///
    /// SAFETY RULE (protocol §3): a guard does this only after a majority has `confirmed` its leases.
    /// So a retaken lease adds a vote, and never replaces a lost one.
    #[inline(never)]
    pub(in crate::engine) fn repair(
        self: Arc<Self>,
        confirmed: Arc<ExtensionRequest>,
    ) -> Cold<'static, ()> {
        Box::pin(async move {
            if !self.is_valid() {
                return;
            }

            let (config, now) = (confirmed.config.clone(), self.engine.clock.now());
            let retake = {
                let mut inner = self.lock();
                // A request with an outdated expiry would limit the guard's validity to that.
                if inner.leases.newest() != confirmed.number
                    && inner.renewal.expiry != config.timing.expiry
                {
                    return;
                }
                inner.register_extension(config, IfFree::Retake, confirmed.if_late, now)
            };

            // A node that does not grant the lease again changes nothing.
            self.prepare_extension(&retake).finish().await;

            if self.is_released() {
                self.retry_release().await;
            }
        })
    }

    /// Takes the next step after node `index` has given this `reply` to `extension`.
    pub(super) fn continue_repair(
        self: &Arc<Self>,
        extension: &ExtensionRequest,
        index: usize,
        reply: &Extended,
    ) {
        match reply {
            Extended::Extended(_) | Extended::Retaken => {
                let entry = self
                    .lock()
                    .holder_entries
                    .0
                    .extract_if(.., |(node, _)| *node == index)
                    .next();
                let is_retake = extension.if_free == IfFree::Retake;
                if entry.is_some() || (is_retake && matches!(reply, Extended::Retaken)) {
                    events::retaken(&self.config.claim.name, &*self.engine.nodes[index]);
                }
            }
            // A key without a TTL is no waiter's.
            Extended::HeldByAnother(other)
                if extension.if_free == IfFree::Retake
                    && other.time_left() != TimeLeft::Forever =>
            {
                self.enter_as_holder(index, extension);
            }
            Extended::HeldByAnother(_) | Extended::NotHeld => {}
        }
    }

    /// Enters the queue of node `index`, which has denied `retake`, if the guard has a renewal to come
    /// that can use the lease.
    #[cold]
    fn enter_as_holder(self: &Arc<Self>, index: usize, retake: &ExtensionRequest) -> Option<()> {
        let (engine, expiry) = (&self.engine, self.expiry());
        let config = self.config.with_expiry(expiry).ok()?;
        // The caller may extend the lock in a loop, or hold it only for a moment.
        let least_gap = expiry.as_duration() / 8;
        if !config.options().renew || self.held_for() < least_gap || !self.would_renew_with(expiry)
        {
            return None;
        }

        let now = engine.clock.now();
        let number = {
            let inner = &mut *self.lock();
            let entries = &mut inner.holder_entries.0;
            entries.retain(|(node, at)| *node != index || now < *at + least_gap);
            if entries.iter().any(|(node, _)| *node == index) {
                return None;
            }
            let number = inner.leases.enter_as_holder(index, config.term(), now)?;
            entries.push((index, now));
            number
        };

        // With a fence, the handover would raise the node's counter beyond the holder's.
        let claim = Claim {
            fence: None,
            quarantine_rule: None,
            ..config.claim
        };
        let place = Place::new(claim, Ticket::HOLDER, Round::HOLDER);
        engine.listen();
        let timeout = self.config.timing.timeout;
        let answers = engine.broadcast(RequestKind::Enter, [index], timeout, |node| {
            let (client, place) = (engine.client.clone(), place.clone());
            async move { node.enter(&client, &[place]).await.map(drop) }
        });
        let mut answers = answers
            .may_be_denied()
            .with_patience(Some(Patience::of(expiry.as_duration())));

        let (state, retake) = (Arc::clone(self), Arc::new(retake.clone()));
        engine.tasks.run_uncounted(async move {
            if !state.is_valid() {
                return state.lock().leases.not_applied(index, number);
            }
            if let Some((_, Err(error))) = answers.next().await {
                state.failed(index, number, &error);
            } else {
                let now = state.engine.clock.now();
                state.lock().leases.entered_as_holder(index, number, now);
                // Sooner than the next entry is allowed, so this does not repeat itself.
                state.repair_after((least_gap / 2).min(LONGEST_REPAIR_DELAY), retake);
            }
            if state.is_released() {
                state.retry_release().await;
            }
        });
        Some(())
    }

    fn repair_after(self: &Arc<Self>, delay: Duration, retake: Arc<ExtensionRequest>) {
        let state = Arc::clone(self);
        self.engine.tasks.run_uncounted(async move {
            state.engine.clock.sleep(delay).await;
            if state.needs_repair() && !state.engine.is_shut_down() {
                state.repair(retake).await;
            }
        });
    }
}

/// A try or a waiter has given a lease back by then.
const LONGEST_REPAIR_DELAY: Duration = Duration::from_millis(500);
