//! When the lock of a dropped guard ends, and in which runtime its release runs (protocol §8).
//!
//! Work that is cut off may leave threads behind, such as those of `spawn_blocking` and `tokio::fs`. Tokio
//! does not tell when they are done, but `main` returns only after them. So there are three rules:
//!
//! 1. After work that has ended, and for a guard that the program drops, the release is sent at once.
//! 2. After work that was cut off, it is sent after [`CUT_OFF_GRACE`]. If the runtime closes first, or has
//!    dropped the guard itself, the release waits for the exit of the process.
//! 3. A `lock_delay` keeps the lock of cut-off work closed. If the runtime closes, that lock is left to
//!    expire.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Clock, SystemClock, until};
use crate::engine::release::{BackgroundRelease, OnOutcome};
use crate::engine::rescue::RescueScope;
use crate::engine::state::TokenState;
use crate::error::Error;
use crate::events;
use crate::protocol::Instant;
use crate::protocol::leases::Standing;
use crate::runtime::exit::at_exit;
use crate::runtime::tasks::is_refused_by_closing_runtime;

/// What is known about the work under a token when it is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// The token never became the caller's guard.
    NotBegun,
    Ended,
    /// A `run` future was dropped at this time, before its work had ended.
    CutOff(Instant),
    /// The work was cut off if a closing runtime has dropped the guard.
    Unknown,
}

impl TokenState {
    /// Records whether the last `run` future was dropped before its work had ended.
    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        let at = is_cut_off.then(|| self.engine.clock.now());
        self.lock().cut_off = at;
        if let Some(at) = at {
            self.record_cancelled_work(at);
        }
    }

    /// Releases the token in the background, for attempts that failed or were dropped. Never blocks.
    pub(crate) fn abandon(self: &Arc<Self>) {
        self.release_in_background(Work::NotBegun, |_| {});
    }

    /// Ends the lock of a dropped guard in the background, and records the outcome as an event. Never blocks.
    pub(crate) fn abandon_guard(self: &Arc<Self>, has_work_ended: bool) {
        // A shutdown must find either the guard or its release.
        let _counted = self.engine.tasks.count_task();
        let cut_off = self.lock().cut_off.filter(|_| !has_work_ended);
        // A lost guard always reports `Lost`. `unlock` does the same.
        let lost = (self.standing() == Standing::Lost).then(|| Error::Lost(self.lost()));
        if lost.is_some() && self.leave_to_lock_delay() {
            return events::released(&self.config.claim.name, lost.as_ref().map_or(Ok(&()), Err));
        }
        let work = match cut_off {
            _ if has_work_ended => Work::Ended,
            Some(at) if self.engine.clock.now() < at + CUT_OFF_GRACE => Work::CutOff(at),
            _ => Work::Unknown,
        };
        let state = Arc::clone(self);
        let on_outcome = move |released| {
            state.report_release(&lost.map_or(released, Err));
        };
        let reopens = cut_off.map(|at| at + self.lock_delay());
        let Some(hold) = self.begin_minimum_hold(reopens) else {
            return self.release_in_background(work, on_outcome);
        };
        if reopens == Some(hold.until) {
            self.hand_over_at(hold.until);
        }
        hold.run(work, on_outcome);
    }

    /// Releases the closed lock when it opens, because nodes do not tell their waiters of an expiry. Nothing
    /// waits for this, and it ends with the runtime.
    fn hand_over_at(self: &Arc<Self>, opens: Instant) {
        let state = Arc::clone(self);
        self.engine.tasks.run_uncounted(async move {
            state.engine.clock.sleep_until(opens).await;
            state.send_release(state.engine.everyone()).finish().await;
        });
    }

    /// Lets the leases of a lost lock expire instead of releasing them, if the lock has a `lock_delay`.
    /// Returns false if it has none.
    ///
    /// The delay gives the former holder's writes time to finish, so nothing may free the lock earlier.
    pub(crate) fn leave_to_lock_delay(self: &Arc<Self>) -> bool {
        let has_delay = !self.lock_delay().is_zero();
        if has_delay {
            self.hand_on();
        }
        has_delay
    }

    fn lock_delay(&self) -> Duration {
        self.config.options().lock_delay.unwrap_or_default()
    }
}

/// A background release in one of the program's runtimes. If that runtime drops it unfinished, it moves to
/// the spare runtime: at once, or at the exit.
pub(super) struct Ending<D: OnOutcome> {
    release: Option<BackgroundRelease<D>>,
    work: Work,
    /// The end of the runtime waits for the rescued releases when it drops the last reference to this.
    scope: Arc<RescueScope>,
}

impl<D: OnOutcome> Ending<D> {
    /// Spawns `release`.
    pub(super) fn spawn(release: BackgroundRelease<D>, work: Work) {
        let state = Arc::clone(&release.state);
        let engine = &state.engine;
        let scope = engine.rescues.scope(engine.tasks.runtime().map(|runtime| runtime.id()));
        let sending = Self { release: Some(release), work, scope }.send();
        let sending = engine.pending_releases.track(state.name(), sending);
        let Work::CutOff(at) = work else { return engine.tasks.run(sending) };
        // The system's clock ends the pause too, because that of a test may stand still.
        let (pause, end) = (engine.clock.sleep_until(at + CUT_OFF_GRACE), SystemClock.now() + CUT_OFF_GRACE);
        engine.tasks.run(async move {
            until(&SystemClock, Some(end), pause).await;
            sending.await;
        });
    }

    async fn send(mut self) {
        self.work = Work::Ended;
        if let Some(release) = &mut self.release {
            release.send(None).await;
            // The follow-up needs the rescue too: an ending runtime may close the connection on one worker
            // while another still runs this task.
            release.follow_up().await;
        }
        self.release = None;
    }
}

impl<D: OnOutcome> Drop for Ending<D> {
    fn drop(&mut self) {
        let Some(release) = self.release.take() else { return };
        let state = Arc::clone(&release.state);
        state.expect_no_grants();
        let (rescues, ended) = (Arc::clone(&state.engine.rescues), self.scope.runtime);
        let (is_closing, delay) = (is_refused_by_closing_runtime(), state.lock_delay());
        let is_cut_off = matches!((self.work, is_closing), (Work::CutOff(_), _) | (Work::Unknown, true));
        // For `hold_at_least`, the leases may have to last longer than they do.
        let must_extend = release.closed_until() > state.valid_until().map(|end| end + delay);
        if !is_cut_off || must_extend {
            rescues.start(ended, release);
            // A closing runtime drops its waiters one by one, and must not wait for each.
            if !(is_closing && self.work == Work::NotBegun) {
                self.scope.wait_on_drop();
            }
        } else if delay.is_zero() {
            // SAFETY RULE (protocol §8): threads of the work may run until the process exits.
            at_exit(state.expiry().as_duration(), move || rescues.start(ended, release));
        }
    }
}

/// Long enough for `main` to return after a `select!`, or after it has dropped a `JoinSet`.
const CUT_OFF_GRACE: Duration = Duration::from_millis(20);
