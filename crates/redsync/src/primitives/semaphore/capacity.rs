//! Defines the lease that records how many slots a semaphore has.
//!
//! Its token is made from that number alone. So all callers with the same number renew one lease,
//! and the nodes refuse any other number. No caller releases it: it expires after the last permit
//! has ended.
//!
//! A caller renews the lease when it arrives, and regularly while it waits. Once it has a permit, the
//! permit's renewals include the lease. Under overload, arriving waiters share a recent renewal.

use std::sync::Arc;

use crate::engine::Engine;
use crate::engine::role::offers::Offers;
use crate::engine::settings::Settings;
use crate::error::{Error, NodeError};
use crate::node::{Acquired, Claim, Proposal};
use crate::primitives::guards::Guards;
use crate::protocol::{Fence, Instant, InvalidOption, Slots};
use crate::wait::TryLimit;

/// The capacity lease of one semaphore.
#[derive(Clone)]
pub(super) struct CapacityLease {
    /// A slot's settings, under the semaphore's name.
    settings: Settings,
    offers: Arc<Offers>,
    slots: Slots,
    /// The request for the lease. It has the same expiry as a slot's lease.
    claim: Claim,
}

impl CapacityLease {
    /// Creates the capacity lease for a semaphore with these settings.
    pub(super) fn new(
        settings: &Settings,
        offers: &Arc<Offers>,
        slots: Slots,
    ) -> Result<Self, InvalidOption> {
        let named = settings.named(settings.name.slots_mark()?);
        let mut claim = named.config_for(slots.token()?, None).claim;
        // All clients share this token, so it keeps no holder from putting anything back.
        claim.quarantine_rule = None;

        // With a fence, a server renews the lease of the same token in one round trip. Without one,
        // it needs two. If the node's fence counter changes, that also shows that the node has lost
        // the lease; see `Offer::epoch`.
        claim.fence = Some(Proposal::new(Fence::MIN, claim.expiry.as_duration()));

        Ok(Self {
            settings: settings.clone(),
            offers: Arc::clone(offers),
            slots,
            claim,
        })
    }

    pub(super) fn claim(&self) -> Claim {
        self.claim.clone()
    }

    /// Acquires or renews the lease on a majority of nodes. While too few answer, retries until
    /// `deadline`, or else for one expiry.
    pub(super) async fn renew(
        &self,
        engine: &Arc<Engine>,
        deadline: Option<Instant>,
        limit: TryLimit,
    ) -> Result<(), Error> {
        let deadline = deadline.unwrap_or_else(|| engine.clock.now() + self.settings.expiry());
        engine
            .with_retries(&self.settings, limit, deadline, || {
                self.renew_once(engine, limit)
            })
            .await
    }

    /// Returns the time of another call's renewal, if this call can skip its own. That renewal must
    /// be so recent that it lasts until this call or its permit renews the lease.
    pub(super) fn fresh_renewal(&self, now: Instant) -> Option<Instant> {
        let options = &self.settings.options;
        let (sent, expiry) = self.offers.last_renewal()?;
        let will_renew = options.renew && options.max_hold.is_none();
        let is_fresh = expiry >= self.claim.expiry && now < sent + self.settings.expiry() / 8;
        (will_renew && is_fresh).then_some(sent)
    }

    /// Renews the lease in the background, unless it lasts as long as the permit that is `held`.
    /// The permit's own renewals include the lease, but there may be none.
    pub(super) fn outlast(&self, engine: &Arc<Engine>, held: &Guards) {
        // A permit ends with its first slot. Each slot's end allows for a reply that is still to come.
        let ends = held.iter().map(|slot| slot.state.may_be_valid_until());
        if self.offers.capacity_ends() < ends.min() {
            let (lease, shared) = (self.clone(), Arc::clone(engine));
            engine
                .tasks
                .run_cold(async move { _ = lease.renew_once(&shared, TryLimit::NoDeadline).await });
        }
    }

    /// Renews the lease three times in each expiry while a caller waits. Completes only if the
    /// nodes have recorded a different number of slots.
    pub(super) async fn keep_alive(&self, engine: &Arc<Engine>, mut renewed: Instant) -> Error {
        loop {
            engine
                .clock
                .sleep_until(renewed + self.settings.expiry() / 3)
                .await;

            // If too few nodes answer, the wait itself reports that.
            engine.connect(Some(&self.settings.name)).await;
            if let Err(error @ Error::InvalidOption(_)) =
                self.renew_once(engine, TryLimit::NoDeadline).await
            {
                return error;
            }
            renewed = engine.clock.now();
        }
    }

    async fn renew_once(&self, engine: &Arc<Engine>, limit: TryLimit) -> Result<(), Error> {
        let timeout = self
            .settings
            .timeout()
            .min(engine.request_time_limit(&self.settings, limit));

        let shared = Arc::clone(engine);
        let (offers, sent) = (Arc::clone(&self.offers), engine.clock.now());
        let on_reply = move |index: usize, returned: Result<Acquired, NodeError>| {
            match &returned {
                Ok(Acquired::Granted(Some(epoch))) => offers.record_epoch(index, *epoch),
                _ => offers.record_failure(index, sent),
            }
            match returned? {
                Acquired::Granted(_) => Ok(()),
                Acquired::Taken(holder) => Err(NodeError::taken(shared.node_name(index), holder)),
            }
        };

        let answers = engine
            .send_record(&self.claim, timeout)
            .with_patience(self.settings.patience(limit));
        let renewed = engine.await_majority(&self.settings.name, answers, on_reply);
        renewed.await.map_err(|error| {
            // One node with a different number is enough: two callers that start together may
            // both fail to get a majority.
            let other = error.nodes().iter().find_map(|error| match error {
                NodeError::Taken { holder, .. } => Slots::in_token(holder.token()),
                _ => None,
            });
            other.map_or(error, |other| self.mismatch_error(other).into())
        })?;

        self.offers.record_renewal(sent, self.claim.expiry);
        Ok(())
    }

    fn mismatch_error(&self, present: Slots) -> InvalidOption {
        let name = &self.settings.name;
        let given = self.slots.number();
        let present = present.number();

        let reason =
            format!("semaphore {name:?} is in use with a slot count of {present}, not {given}");
        InvalidOption::new("slots", reason).with_fix(format!(
            "give all callers the same number, or wait until no permit has been held for {:?}",
            self.claim.expiry.as_duration()
        ))
    }
}
