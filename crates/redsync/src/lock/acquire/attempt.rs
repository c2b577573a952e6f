//! Takes one token through its attempt to acquire a lock, and releases what it has got if that fails or
//! is cancelled.
//!
//! The caller [begins](Attempt::begin) the attempt, and lets it [request the leases](Attempt::request_leases).
//! The protocol's [`Course`] then says which [`Step`] comes next: hold the lock, enter the queue, or give
//! up. [`finish`](Attempt::finish) carries out the first and the last of these.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::Engine;
use crate::engine::patience::Patience;
use crate::engine::settings::{AttemptConfig, Settings};
use crate::engine::state::TokenState;
use crate::error::Error;
use crate::events;
use crate::lock::guard::Guard;
use crate::protocol::course::{Course, Setback, Step};
use crate::protocol::{Instant, Ticket, Verdict};
use crate::wait::TryLimit;

use crate::engine::acquire::IfTaken;

/// One token's attempt to acquire the lock. It takes the steps that its [`Course`] returns.
///
/// If it is dropped, a background task releases what the nodes may have granted.
pub(super) struct Attempt {
    /// Created before the first byte is sent, because dropping it is what undoes the attempt.
    guard: Guard,
    course: Course,
    /// Whether a majority has agreed to the last request, if there was one.
    pub(super) result: Option<Result<(), Error>>,
    if_taken: IfTaken,
    pub(super) limit: TryLimit,
}

impl Attempt {
    #[inline]
    pub(super) fn begin(
        engine: &Arc<Engine>,
        config: AttemptConfig,
        if_taken: IfTaken,
        limit: TryLimit,
    ) -> Result<Self, Error> {
        if engine.is_shut_down() {
            return Err(Error::ShutDown);
        }

        if config.options().token_fn.is_some()
            && engine.custom_tokens.is_first_repeat(&config.claim.token)
        {
            events::token_repeats(&config.claim.name);
        }

        let waits = if_taken == IfTaken::Queue;
        let course = Course::new(engine.quorum, waits, config.claim.fence.is_some());
        let state = TokenState::new(Arc::clone(engine), config);
        // Tells the client's other calls that a lease of this token does not mean a holder yet.
        state.become_candidate();
        Ok(Self {
            guard: Guard::new(state),
            course,
            result: None,
            if_taken,
            limit,
        })
    }

    /// Requests the lease from every node, and stores the result.
    pub(super) async fn request_leases(&mut self) {
        let requesting =
            self.state()
                .request_leases(self.if_taken, self.time_left(), self.patience());
        self.result = Some(requesting.await);
    }

    /// Returns what to do next. An attempt that has not asked is treated like one that was refused, so it
    /// enters the queue. In the queue, the course ignores the verdict, and counts the nodes' grants.
    pub(super) fn step(&mut self) -> Step {
        let verdict = match self.result {
            Some(Ok(())) => Verdict::Reached,
            _ => Verdict::OutOfReach,
        };
        self.guard.state.step(&mut self.course, verdict)
    }

    /// Takes `step` and those that follow, and returns the guard or undoes the attempt. `step` must
    /// not be one of the steps that wait in the queue.
    pub(super) async fn finish(mut self, mut step: Step) -> Result<Guard, Failed> {
        if let Step::Raise(_) = step {
            // Only for a fenced lock. Boxed, because the nodes' fence counters rarely differ.
            step = Box::pin(self.agree_on_fence()).await;
        }

        let state = &self.guard.state;
        let (error, setback) = match (step, self.result.take()) {
            (Step::Hold(fence), _) => {
                state.keep_fence(fence);
                state.start_renewing();
                // A shutdown may have begun meanwhile.
                if !state.engine.is_shut_down() {
                    return Ok(self.guard);
                }
                (Error::ShutDown, None)
            }
            (Step::GiveUp(Setback::Refused), Some(Err(error))) => (error, Some(Setback::Refused)),
            (Step::GiveUp(Setback::Uncounted), _) => state.missing_fence_error(),
            (Step::GiveUp(setback), _) => (state.exhausted_error(), Some(setback)),
            (Step::Wait | Step::Enter | Step::Raise(_), _) => (state.exhausted_error(), None),
        };
        let error = self.give_up(error).await;
        Err(Failed { error, setback })
    }

    /// Raises the nodes' fence counters until a majority has the same. A majority has granted the lock.
    pub(super) async fn agree_on_fence(&mut self) -> Step {
        self.state().wait_for_lower_counters(self.time_left()).await;
        self.result = Some(Ok(()));

        loop {
            let step = self.step();
            let (left, patience) = (self.time_left(), self.patience());
            let Step::Raise(number) = step else {
                return step;
            };
            let state = &self.guard.state;
            self.result = Some(
                state
                    .raise_counters(&mut self.course, number, left, patience)
                    .await,
            );
        }
    }

    /// Releases what nodes have granted, and returns `error`.
    pub(super) async fn give_up(self, error: Error) -> Error {
        let left = self.time_left();
        self.guard.undo_within(left).await;
        error
    }

    /// Returns true if the request missed the quorum because connections were dead, and new ones
    /// are open now. The caller may then drop this attempt, and try again with a new token.
    pub(super) async fn has_reconnected(&self) -> bool {
        let Some(Err(error)) = &self.result else {
            return false;
        };

        let state = self.state();
        let (engine, settings) = (&state.engine, &state.config.settings);
        Box::pin(engine.has_reconnected(settings, self.limit, state.drawn, error)).await
    }

    pub(super) const fn state(&self) -> &Arc<TokenState> {
        &self.guard.state
    }

    fn patience(&self) -> Option<Patience> {
        self.state().config.settings.patience(self.limit)
    }

    fn time_left(&self) -> Duration {
        let TokenState { engine, config, .. } = &**self.state();
        engine.request_time_limit(&config.settings, self.limit)
    }
}

/// Why an attempt has failed.
pub(super) struct Failed {
    pub(super) error: Error,
    /// Present if a retry with a new token may succeed.
    pub(super) setback: Option<Setback>,
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self {
            error,
            setback: None,
        }
    }
}

/// Makes a whole attempt, for callers that do not go on in the queue with its token. `ticket` returns the
/// proposed fence.
///
/// Connects first if necessary. If the request finds its connections dead, it is repeated once with
/// a new token. Cancel safe: a background task releases what the nodes granted.
pub(crate) async fn attempt(
    engine: &Arc<Engine>,
    settings: &Arc<Settings>,
    ticket: impl Fn() -> Ticket,
    if_taken: IfTaken,
    limit: TryLimit,
) -> Result<Guard, Error> {
    engine.enter_runtime()?;
    let mut may_be_stale = engine.connect_for_try(settings, limit).await?;

    loop {
        let config = settings.config(engine.clock.wall_micros(), &ticket)?;
        wait_for_releases(engine, settings, limit.end()).await;
        let mut attempt = Attempt::begin(engine, config, if_taken, limit)?;
        attempt.request_leases().await;

        if take(&mut may_be_stale) && attempt.has_reconnected().await {
            continue;
        }

        let step = attempt.step();
        return attempt.finish(step).await.map_err(|failed| failed.error);
    }
}

/// Waits until this client's background releases of the lock are sent. Otherwise the lock would
/// appear taken.
pub(super) async fn wait_for_releases(
    engine: &Engine,
    settings: &Settings,
    deadline: Option<Instant>,
) {
    if let Some(sent) = engine.pending_releases.sent(&settings.name) {
        // The attempt itself needs the other half of the time.
        let limit = settings.timeout().min(engine.time_until(deadline) / 2);
        if engine.timeout(limit, sent).await.is_none() {
            // The releases have stalled, and must not delay later attempts too.
            engine.pending_releases.forget(&settings.name);
        }
    }
}
