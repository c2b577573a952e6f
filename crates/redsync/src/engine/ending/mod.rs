//! Decides when the lock of a dropped guard ends, and in which runtime its release runs
//! (protocol §8).
//!
//! Cancelled work may leave threads running, such as those of `spawn_blocking` and
//! `tokio::fs`. Tokio does not report when they are done, but `main` returns only after them. So
//! there are three rules:
//!
//! 1. If the work has ended, or the program drops the guard, the release is sent at once.
//! 2. If the work was cancelled, it is sent after [`CANCEL_GRACE`]. If the runtime closes first,
//!    or has dropped the guard itself, the release waits until the process exits, or until the
//!    runtime's threads are [known to be done](crate::runtime::closed).
//! 3. A `lock_delay` keeps the lock taken after cancelled work. If the runtime closes, the delay
//!    counts from when the release would have been sent.
//!
//! Two pure functions make these decisions: [`EndOfGuard::decide`] when a guard is dropped or
//! unlocked, and [`EndOfRuntime::decide`] when a runtime drops the resulting request.
//!
//! [`release`] sends a release, and [`minimum_hold`] the extension that replaces an early one.
//! [`background`] runs either for a caller that does not wait, and [`orphans`] finishes it if its
//! runtime ends first.
//!
//! A release starts in the background in these ways:
//!
//! | when | where |
//! | --- | --- |
//! | a guard is dropped | [`release_on_drop`](TokenState::release_on_drop) |
//! | an attempt fails or is dropped | [`abandon`](TokenState::abandon) |
//! | a guard is unlocked during its minimum hold | [`MinimumHold::run`] |
//! | a `lock_delay` ends | [`hand_over_at`](TokenState::hand_over_at) |
//! | a node has not confirmed a release | [`retry_release`](TokenState::retry_release) |
//! | a grant arrives after the release | [`handle_late_grants`](TokenState::handle_late_grants) |
//! | a node pushes a grant that no waiter wants | [`waiters`](crate::engine::queue::waiters) |
//! | the runtime ends first | [`orphans`] |

pub(crate) mod background;
mod cleanup;
pub(crate) mod minimum_hold;
pub(crate) mod orphans;
pub(crate) mod release;

use std::sync::Arc;
use std::time::Duration;

use self::background::{OnOutcome, ReleaseTask};
use self::minimum_hold::MinimumHold;
use crate::engine::state::TokenState;
use crate::error::{Error, NodeError, Operation};
use crate::protocol::Instant;
use crate::protocol::leases::Standing;

/// What is known about the work under a token when it is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkState {
    /// The token never became the caller's guard.
    NotBegun,
    Ended,
    /// A `run` future was dropped at this time, before its work had ended.
    Cancelled(Instant),
    /// The work counts as cancelled if a closing runtime dropped the guard.
    Unknown,
}

/// The facts about a guard that is dropped or unlocked.
#[derive(Clone, Copy, Debug)]
struct EndOfGuard {
    now: Instant,
    is_lost: bool,
    /// True if no work can run any more: the guard is being unlocked, or the work's own thread
    /// drops it.
    has_work_ended: bool,
    /// When a `run` future was dropped before its work had ended.
    cancelled_at: Option<Instant>,
    /// When a re-entrant call last ended before its work. Its delay applies even if the outer work
    /// has ended.
    interrupted_at: Option<Instant>,
    lock_delay: Duration,
    /// The end of `hold_at_least`.
    hold_until: Option<Instant>,
}

/// What happens to the leases of a guard that ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseEnd {
    Release,
    /// They are set to expire at the end of `hold_at_least`.
    HoldUntil(Instant),
    /// They are set to expire at the end of the `lock_delay`, and are then handed over.
    DelayUntil(Instant),
    /// They are left to expire.
    Expire,
}

/// What follows when a guard ends.
pub(crate) struct EndPlan {
    pub(crate) end: LeaseEnd,
    work: WorkState,
    pub(crate) is_lost: bool,
}

impl EndOfGuard {
    /// Decides how the lock ends. Also returns the state of the work, which determines when the
    /// request is sent.
    fn decide(self) -> (LeaseEnd, WorkState) {
        let cancelled_at = self.cancelled_at.filter(|_| !self.has_work_ended);
        let work = match cancelled_at {
            _ if self.has_work_ended => WorkState::Ended,
            Some(at) if self.now < at + CANCEL_GRACE => WorkState::Cancelled(at),
            _ => WorkState::Unknown,
        };

        let delay_until = cancelled_at
            .max(self.interrupted_at)
            .map(|at| at + self.lock_delay);
        let taken_until = self
            .hold_until
            .max(delay_until)
            .filter(|until| self.now < *until);
        let end = match taken_until {
            // The delay gives the former holder's writes time to finish, so nothing may free the
            // lock earlier.
            _ if self.is_lost && !self.lock_delay.is_zero() => LeaseEnd::Expire,
            _ if self.is_lost => LeaseEnd::Release,
            Some(until) if taken_until == delay_until => LeaseEnd::DelayUntil(until),
            Some(until) => LeaseEnd::HoldUntil(until),
            None => LeaseEnd::Release,
        };

        (end, work)
    }
}

/// The facts about a background release that its runtime has dropped unfinished.
#[derive(Clone, Copy, Debug)]
struct EndOfRuntime {
    work: WorkState,
    /// True if the runtime was closing already when the guard was dropped.
    was_closing: bool,
    /// True if `hold_at_least` requires the leases to be extended.
    must_extend: bool,
}

/// When the fallback runtime sends a request that the program's runtime has dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OrphanStart {
    /// At once, and the runtime's shutdown waits for it.
    NowAndWait,
    Now,
    /// When the runtime's threads are certainly done, or at the latest when the process exits.
    AfterThreads,
}

impl EndOfRuntime {
    const fn decide(self) -> OrphanStart {
        match (self.work, self.was_closing) {
            // A closing runtime drops its waiters one by one, and must not wait for each.
            (WorkState::NotBegun, true) => OrphanStart::Now,
            (WorkState::NotBegun | WorkState::Ended, _) | (WorkState::Unknown, false) => {
                OrphanStart::NowAndWait
            }
            _ if self.must_extend => OrphanStart::NowAndWait,
            // SAFETY RULE (protocol §8): threads of the work may run until the process exits.
            (WorkState::Cancelled(_), _) | (WorkState::Unknown, true) => OrphanStart::AfterThreads,
        }
    }
}

impl TokenState {
    /// Releases the token in the background, for attempts that failed or were dropped. Never
    /// blocks.
    pub(crate) fn abandon(self: &Arc<Self>) {
        self.release_in_background(WorkState::NotBegun, OnOutcome::Ignore);
    }

    /// Spawns the release. Handles the outcome once it is certain, unless the process exits
    /// first.
    fn release_in_background(self: &Arc<Self>, work: WorkState, on_outcome: OnOutcome) {
        let now = self.engine.clock.now();
        let is_open = {
            let inner = &mut *self.lock();
            inner.leases.give_back(now);
            let is_open = inner.leases.is_open();
            inner.awaits_release |= is_open && work != WorkState::NotBegun;
            is_open
        };
        self.stop_renewing();

        if !is_open {
            self.expect_no_grants();
            let not_asked = |index| NodeError::not_asked(self.engine.node_name(index));
            let nodes = self.engine.all_nodes().map(not_asked).collect();
            let error = Error::denied(self.name(), Operation::Unlock, nodes);
            return on_outcome.handle(self, Err(error));
        }

        ReleaseTask::spawn(self, None, work, on_outcome);
    }

    /// Decides how the lock ends if its guard ends now, given what the guard knows of its `work`.
    #[inline]
    pub(crate) fn plan_end(&self, work: WorkState) -> EndPlan {
        let at_least = self.config.options().hold_at_least;
        let hold_until = at_least.map(|least| self.held_since() + least);
        let now = self.engine.clock.now();

        let mut inner = self.lock();
        let is_lost = inner.leases.standing(now) == Standing::Lost;
        let (cancelled_at, interrupted_at) = (inner.work.cancelled_at, inner.work.interrupted_at);
        drop(inner);

        let facts = EndOfGuard {
            now,
            is_lost,
            has_work_ended: work == WorkState::Ended,
            cancelled_at,
            interrupted_at,
            lock_delay: self.lock_delay(),
            hold_until,
        };
        let (end, work) = facts.decide();
        EndPlan { end, work, is_lost }
    }

    /// Ends the lock of a dropped guard in the background, and records the outcome as an event.
    /// Never blocks.
    pub(crate) fn release_on_drop(self: &Arc<Self>, work: WorkState) {
        // A shutdown must find either the guard or its release.
        let _counted = self.engine.tasks.count_task();
        let mut plan = self.plan_end(work);
        let hold = self.keep_taken(&mut plan);
        let EndPlan { end, work, is_lost } = plan;

        let on_outcome = if is_lost {
            OnOutcome::ReportLoss(self.lost())
        } else {
            OnOutcome::Report
        };
        if end == LeaseEnd::Expire {
            self.detach();
            return on_outcome.handle(self, Ok(()));
        }

        match hold {
            Some(hold) => hold.run(work, on_outcome),
            None => self.release_in_background(work, on_outcome),
        }
    }

    /// Begins the hold or the delay, if `plan` has one. If the guard has been lost since, it
    /// corrects the plan, because a lost lock must not be released during its delay.
    pub(crate) fn keep_taken(self: &Arc<Self>, plan: &mut EndPlan) -> Option<MinimumHold> {
        let (LeaseEnd::HoldUntil(until) | LeaseEnd::DelayUntil(until)) = plan.end else {
            return None;
        };
        let hold = self.begin_minimum_hold(until);
        if hold.is_none() {
            *plan = self.plan_end(plan.work);
        } else if plan.end == LeaseEnd::DelayUntil(until) {
            self.hand_over_at(until);
        }
        hold
    }

    /// Releases the lock when its delay ends at `opens`, because nodes do not tell their waiters
    /// about an expiry. Nothing waits for this task, and it ends with the runtime.
    fn hand_over_at(self: &Arc<Self>, opens: Instant) {
        let state = Arc::clone(self);
        self.engine.tasks.run_uncounted(async move {
            state.engine.clock.sleep_until(opens).await;
            state.send_release(state.engine.all_nodes()).finish().await;
        });
    }

    pub(crate) fn lock_delay(&self) -> Duration {
        self.config.options().lock_delay.unwrap_or_default()
    }
}

impl MinimumHold {
    /// Sends the extension in the background. Handles the outcome once it is certain,
    /// unless the process exits first.
    pub(crate) fn run(self, work: WorkState, on_outcome: OnOutcome) {
        let state = Arc::clone(&self.state);
        ReleaseTask::spawn(&state, Some(self), work, on_outcome);
    }
}

/// Long enough for `main` to return after a `select!`, or after it has dropped a `JoinSet`.
const CANCEL_GRACE: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::default() + Duration::from_millis(millis)
    }

    #[test]
    fn a_guard_ends_as_the_table_says() {
        use LeaseEnd::{DelayUntil, Expire, HoldUntil, Release};

        let dropped = EndOfGuard {
            now: at(1_000),
            is_lost: false,
            has_work_ended: false,
            cancelled_at: None,
            interrupted_at: None,
            lock_delay: Duration::ZERO,
            hold_until: None,
        };
        let cancelled = EndOfGuard {
            cancelled_at: Some(at(990)),
            ..dropped
        };
        let lock_delay = Duration::from_secs(2);
        let delayed = EndOfGuard {
            lock_delay,
            ..cancelled
        };
        let just_cancelled = WorkState::Cancelled(at(990));

        for (facts, expected) in [
            (dropped, (Release, WorkState::Unknown)),
            (
                EndOfGuard {
                    lock_delay,
                    ..dropped
                },
                (Release, WorkState::Unknown),
            ),
            (
                EndOfGuard {
                    has_work_ended: true,
                    ..delayed
                },
                (Release, WorkState::Ended),
            ),
            (cancelled, (Release, just_cancelled)),
            (
                EndOfGuard {
                    now: at(1_010),
                    ..cancelled
                },
                (Release, WorkState::Unknown),
            ),
            (delayed, (DelayUntil(at(2_990)), just_cancelled)),
            (
                EndOfGuard {
                    now: at(2_990),
                    ..delayed
                },
                (Release, WorkState::Unknown),
            ),
            (
                EndOfGuard {
                    hold_until: Some(at(1_000)),
                    ..dropped
                },
                (Release, WorkState::Unknown),
            ),
            (
                EndOfGuard {
                    hold_until: Some(at(5_000)),
                    ..dropped
                },
                (HoldUntil(at(5_000)), WorkState::Unknown),
            ),
            (
                EndOfGuard {
                    hold_until: Some(at(5_000)),
                    ..delayed
                },
                (HoldUntil(at(5_000)), just_cancelled),
            ),
            (
                EndOfGuard {
                    hold_until: Some(at(2_000)),
                    ..delayed
                },
                (DelayUntil(at(2_990)), just_cancelled),
            ),
            (
                EndOfGuard {
                    is_lost: true,
                    hold_until: Some(at(5_000)),
                    ..dropped
                },
                (Release, WorkState::Unknown),
            ),
            (
                EndOfGuard {
                    is_lost: true,
                    has_work_ended: true,
                    ..delayed
                },
                (Expire, WorkState::Ended),
            ),
        ] {
            assert_eq!(facts.decide(), expected, "{facts:?}");
        }
    }

    #[test]
    fn a_request_that_its_runtime_drops_is_sent_as_the_table_says() {
        use OrphanStart::{AfterThreads, Now, NowAndWait};

        // The columns: the guard was dropped before its runtime closed, or by the closing runtime.
        for (work, must_extend, expected) in [
            (WorkState::NotBegun, false, [NowAndWait, Now]),
            (WorkState::Ended, false, [NowAndWait, NowAndWait]),
            (WorkState::Unknown, false, [NowAndWait, AfterThreads]),
            (
                WorkState::Cancelled(at(0)),
                false,
                [AfterThreads, AfterThreads],
            ),
            (WorkState::Cancelled(at(0)), true, [NowAndWait, NowAndWait]),
        ] {
            let decide = |was_closing| {
                EndOfRuntime {
                    work,
                    was_closing,
                    must_extend,
                }
                .decide()
            };

            assert_eq!([false, true].map(decide), expected, "{work:?}");
        }
    }
}
