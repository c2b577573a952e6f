//! Extends a guard because its caller asks for that, or has waited for the lock (protocol §8).
//!
//! Unlike a renewal, such an extension waits for servers that are restarting, and makes a
//! [`Promise`]: no later renewal asks for an earlier end. [`extend`](super::extend) sends it.

use std::sync::Arc;
use std::time::Duration;

use super::extend::ExtensionRequest;
use super::late_replies::IfLate;
use crate::clock::{SystemClock, timeout_at};
use crate::engine::settings::AttemptConfig;
use crate::engine::state::{Inner, TokenState};
use crate::error::{Error, NodeError};
use crate::node::{Applied, FaultKind, IfFree, NodeFault};
use crate::protocol::leases::{LeaseTerm, Standing};
use crate::protocol::{Expiry, Instant, RequestTimeout};

impl TokenState {
    /// Extends the leases for a caller, and waits for servers that are restarting. The wait takes
    /// at most half of the remaining validity, so that the caller still has time to stop its work.
    /// The calls of one [`FailedExtensions`] share that wait.
    pub(crate) async fn reconnect_and_extend(
        self: &Arc<Self>,
        expiry: Expiry,
    ) -> Result<(), Error> {
        let now = self.engine.enter_runtime()?;
        let wait = MAX_RESTART_WAIT.min(self.remaining() / 2);
        let failures = {
            let known = &mut self.lock().failed_extensions;
            known.take_if(|failures| failures.last_call + OUTAGE_MEMORY <= now);
            let failures = known.get_or_insert_with(|| FailedExtensions {
                deadline: now + wait,
                system_deadline: self.engine.clock.system_deadline(wait),
                failed_calls: 0,
                last_call: now,
            });
            // Recorded now too, because the caller may drop this future.
            std::mem::replace(
                failures,
                FailedExtensions {
                    last_call: now,
                    ..*failures
                },
            )
        };

        // A failed extension may have shortened the validity.
        let deadline = failures.deadline.min(now + wait);
        let extended = self
            .extend_within(expiry, deadline, failures.system_deadline)
            .await;
        if let Err(Error::NoQuorum { .. }) = extended {
            // Boxed, to keep the future small.
            Box::pin(self.pace_failures(failures)).await;
        }
        extended
    }

    /// Counts a failed call. In a long series, it delays the error, so that a loop cannot spin.
    async fn pace_failures(&self, failures: FailedExtensions) {
        let clock = &*self.engine.clock;
        let earliest = failures.last_call + MIN_FAILURE_GAP.min(self.remaining() / 2);
        if failures.failed_calls >= UNPACED_FAILURES && clock.now() < earliest {
            clock.sleep_at_most(earliest, MIN_FAILURE_GAP).await;
        }

        let now = clock.now();
        if let Some(failures) = &mut self.lock().failed_extensions {
            failures.failed_calls = failures.failed_calls.saturating_add(1);
            failures.last_call = now;
        }
    }

    async fn extend_within(
        self: &Arc<Self>,
        expiry: Expiry,
        deadline: Instant,
        system_deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let clock = &*self.engine.clock;
        self.reconnect().await;
        loop {
            // Nothing is sent while a majority is down. The other nodes would apply the request,
            // and then it could not be repeated.
            if !self.engine.is_connected(Some(&self.config.claim.name)) {
                // Boxed, to keep the future small.
                let waiting = Box::pin(timeout_at(clock, Some(deadline), self.wait_for_restart()));
                timeout_at(&SystemClock, system_deadline, waiting).await;
            }

            let extended = self.extend_in_full(expiry).await;

            let retry_at = clock.now() + RESTART_RETRY_DELAY;
            if retry_at > deadline || !extended.as_ref().is_err_and(may_retry) {
                return extended;
            }
            let pause = clock.sleep_until(retry_at);
            if timeout_at(&SystemClock, system_deadline, pause)
                .await
                .is_none()
            {
                return extended;
            }
        }
    }

    /// Waits until a majority of the nodes is connected, unless waiting cannot help.
    async fn wait_for_restart(&self) {
        let clock = &self.engine.clock;
        let tolerated = self.engine.quorum.tolerated();

        while self.is_valid() {
            let faults = self.engine.try_connect(Some(&self.config.claim.name)).await;
            let other_faults = faults
                .iter()
                .filter(|fault| !may_be_restarting(fault))
                .count();
            if faults.len() <= tolerated || other_faults > tolerated {
                return;
            }

            clock.sleep(RESTART_RETRY_DELAY).await;
        }
    }

    /// Extends the leases to `expiry` from now. Succeeds if a majority confirms. A failure releases
    /// nothing.
    pub(crate) async fn extend(self: &Arc<Self>, expiry: Expiry) -> Result<(), Error> {
        self.engine.enter_runtime()?;

        // SAFETY RULE (protocol §8): extending cannot revive a lost lock, so no request is sent.
        if !self.is_valid() {
            return Err(Error::Lost(self.lost()));
        }

        let config = self.config.with_expiry(expiry)?;
        let (request, extension) = self.begin_extension(config);
        let extended = self.send_registered(request).await;
        extension.finish(extended.is_ok());
        extended
    }

    /// Extends like [`extend`](Self::extend). The guard trusts no more than an older request allows that
    /// was still unanswered. A node may even apply that one last. Once it is answered, a second request
    /// gives the caller its whole `expiry`.
    async fn extend_in_full(self: &Arc<Self>, expiry: Expiry) -> Result<(), Error> {
        let sent = self.engine.clock.now();
        self.extend(expiry).await?;

        let term = self.config.with_expiry(expiry)?.term();
        let is_short = self.valid_until() < Some(sent + term.trusted);
        if !is_short || self.expiry() != expiry {
            return Ok(());
        }

        let took = self.engine.clock.now().saturating_since(sent);
        // Boxed, to keep the future small.
        if Box::pin(self.await_older_replies(term, sent)).await && self.expiry() == expiry {
            // The extension has succeeded, so the caller does not wait long for this one.
            let limit = (took * 2)
                .max(RequestTimeout::LEAST)
                .min(self.remaining() / 2);
            Box::pin(self.engine.timeout(limit, self.extend(expiry))).await;
        }
        if !self.is_valid() {
            return Err(Error::Lost(self.lost()));
        }
        Ok(())
    }

    /// Waits briefly for the replies to shorter requests, which one that was sent at `sent` has
    /// overtaken. Returns true if a majority has none left.
    async fn await_older_replies(&self, term: LeaseTerm, sent: Instant) -> bool {
        let clock = &*self.engine.clock;
        for pause in OLDER_REPLY_PAUSES.map(Duration::from_millis) {
            let is_worth_waiting = {
                let Inner {
                    leases, renewal, ..
                } = &*self.lock();
                let since = renewal
                    .last_cancelled
                    .max(sent - self.config.timing.timeout);
                !leases.would_trust(term) && leases.may_soon_trust(term, since)
            };
            if !is_worth_waiting || pause > self.remaining() / 4 {
                break;
            }
            clock.sleep_at_most(clock.now() + pause, pause).await;
        }
        self.lock().leases.would_trust(term)
    }

    /// Extends the leases of a guard that comes from the queue, in three cases. If some grants are
    /// unconfirmed, the extension makes them count. If the call was polled so late that the leases
    /// are about to end, the caller must not get them as they are. If the guard has `renew(false)`
    /// and has waited for a tenth of its expiry, a background extension restores its full
    /// expiry. A failure is not returned; it shows in the guard's validity.
    pub(crate) async fn extend_after_wait(self: &Arc<Self>) {
        let expiry = self.config.timing.expiry;
        let has_unconfirmed = self.lock().leases.has_unconfirmed();

        // If nodes must confirm pushed grants, they are doing so already.
        let is_confirming =
            || (0..self.engine.quorum.nodes()).any(|index| self.must_confirm_grants(index));
        let is_about_to_end = self.remaining() < self.config.trusted().mul_f64(ABOUT_TO_END);
        let has_waited_long = || {
            let was_renewed = self.lock().renewal.last_number > 0;
            was_renewed || self.remaining() < self.config.trusted().mul_f64(NEARLY_WHOLE)
        };
        if is_about_to_end || (has_unconfirmed && !is_confirming()) {
            let _ = self.extend(expiry).await;
        } else if !self.config.options().renew && has_waited_long() {
            let until = self.engine.clock.now() + expiry.as_duration();
            let last_request = self.lock().renewal.promise.requested_until;
            self.engine
                .tasks
                .run_cold(Arc::clone(self).restore_expiry(until, last_request));
        }
    }

    /// Extends a guard without renewal to its full expiry, which ends at `until`. If the caller has asked
    /// for an extension after `last_request`, that one wins.
    async fn restore_expiry(self: Arc<Self>, until: Instant, last_request: Instant) {
        let now = self.engine.clock.now();
        let request = {
            let mut inner = self.lock();
            if inner.renewal.promise.requested_until != last_request {
                // The caller's extension may fail or be cancelled. A renewal then makes up for this one.
                inner.renewal.promise.confirm(until);
                None
            } else if inner.leases.standing(now) == Standing::Held {
                // This one promises nothing, so it cannot take a promise back.
                Some(inner.register_extension(
                    self.config.clone(),
                    IfFree::Leave,
                    IfLate::Fail,
                    now,
                ))
            } else {
                return;
            }
        };

        if let Some(request) = request {
            _ = self.send_registered(request).await;
        }
        self.change_schedule(|_, _| {});
    }

    /// Registers the caller's extension. It may shorten the leases, and the caller may drop it before
    /// the replies arrive. So the renewal is planned for the new expiry now, and again afterwards.
    fn begin_extension(
        self: &Arc<Self>,
        config: AttemptConfig,
    ) -> (Arc<ExtensionRequest>, PromisedExtension<'_>) {
        self.change_schedule(|inner, sent| {
            let renewal = &mut inner.renewal;
            renewal.expiry = config.timing.expiry;
            let until = sent + renewal.expiry.as_duration();
            renewal.promise = Promise {
                requested_until: until,
                confirmed_until: renewal.promise.confirmed_until.min(until),
                in_flight: renewal.promise.in_flight + 1,
            };
            let extension = PromisedExtension {
                state: self,
                until,
                unanswered_since: Some(sent),
                is_confirmed: false,
            };
            // Where a renewal would ask for the same, this extension takes its place.
            let if_late = match (config.options().renew, config.options().max_hold) {
                (true, None) => IfLate::CountLater,
                _ => IfLate::Fail,
            };
            (
                inner.register_extension(config, IfFree::Leave, if_late, sent),
                extension,
            )
        })
    }
}

/// What the caller's extensions have promised. No renewal asks for an earlier end.
#[derive(Clone, Copy)]
pub(super) struct Promise {
    /// The end that the last of them has asked for.
    requested_until: Instant,
    /// The end that a majority has confirmed, unless a later one has asked for less.
    confirmed_until: Instant,
    in_flight: u32,
}

impl Promise {
    pub(super) const NONE: Self = Self {
        requested_until: Instant::from_nanos(0),
        confirmed_until: Instant::from_nanos(0),
        in_flight: 0,
    };

    fn confirm(&mut self, until: Instant) {
        self.confirmed_until = self.confirmed_until.max(until.min(self.requested_until));
    }

    pub(super) const fn end(self) -> Instant {
        match self.in_flight {
            0 => self.confirmed_until,
            _ => self.requested_until,
        }
    }
}

/// A caller's extension in flight. Dropping it plans the next renewal anew.
struct PromisedExtension<'a> {
    state: &'a Arc<TokenState>,
    until: Instant,
    unanswered_since: Option<Instant>,
    is_confirmed: bool,
}

impl PromisedExtension<'_> {
    fn finish(mut self, is_confirmed: bool) {
        self.unanswered_since = None;
        self.is_confirmed = is_confirmed;
    }
}

impl Drop for PromisedExtension<'_> {
    fn drop(&mut self) {
        self.state.change_schedule(|Inner { renewal, .. }, _| {
            renewal.promise.in_flight -= 1;
            if self.is_confirmed {
                renewal.promise.confirm(self.until);
                renewal.renew_at = None;
            }
            if let Some(sent) = self.unanswered_since {
                renewal.last_cancelled = renewal.last_cancelled.max(sent);
            }
        });
    }
}

/// A caller's extensions since the last successful one.
#[derive(Clone, Copy)]
pub(in crate::engine) struct FailedExtensions {
    /// When they stop waiting for a restart.
    deadline: Instant,
    /// The same by the system clock, because a test's clock may stand still.
    system_deadline: Option<Instant>,
    failed_calls: u32,
    last_call: Instant,
}

/// Returns true if an extension failed because all nodes may be restarting, so that none has
/// applied it.
fn may_retry(error: &Error) -> bool {
    let Error::NoQuorum { total, nodes, .. } = error else {
        return false;
    };
    let is_restarting = |node: &NodeError| match node {
        NodeError::Failed { source, .. } => may_be_restarting(source),
        _ => false,
    };

    // A node without an error has applied the request, or has not answered yet.
    nodes.len() == *total && nodes.iter().all(is_restarting)
}

/// Returns true if the node is unreachable or loading its data, and has certainly not applied the
/// request.
fn may_be_restarting(fault: &NodeFault) -> bool {
    let is_unavailable = fault.kind() == FaultKind::Unreachable || fault.code() == Some("LOADING");
    is_unavailable && fault.applied() == Applied::No && fault.remedy().is_none()
}

/// The longest wait for a restart. Without it, a dead server would block the holder of a one-hour
/// lease for 30 minutes.
const MAX_RESTART_WAIT: Duration = Duration::from_secs(5);

const RESTART_RETRY_DELAY: Duration = Duration::from_millis(100);

/// After this long without a call, a failure counts as a new outage.
const OUTAGE_MEMORY: Duration = Duration::from_secs(10);

/// A call and three retries fail without a pause, so that their caller has time to stop its work.
const UNPACED_FAILURES: u32 = 4;

/// The shortest time between two later failures.
const MIN_FAILURE_GAP: Duration = Duration::from_millis(20);

/// The milliseconds between two looks for an older reply: a quarter of a second in all.
const OLDER_REPLY_PAUSES: [u64; 9] = [1, 2, 4, 8, 16, 32, 62, 62, 63];

/// Shares of a lease's time that may be left when its caller comes from the queue.
const ABOUT_TO_END: f64 = 0.125;
const NEARLY_WHOLE: f64 = 0.9;
