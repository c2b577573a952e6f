//! Waits for the loss of a guard, and for the warning before it.
//!
//! `Leases::standing` in `redsync-proto` decides whether a lock is lost. A signal checks it
//! whenever the engine wakes the task, and whenever the signal's own timer fires.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use crate::clock::Sleep;
use crate::engine::holding::work::BlockingWork;
use crate::engine::state::TokenState;
use crate::error::Lost;
use crate::protocol::Instant;
use crate::sync::Mutex;

/// A future that completes when its guard is no longer exclusive. Returned by
/// [`Guard::lost`](crate::Guard::lost).
///
/// It completes when the guard is lost. The local clock decides that, so a server that hangs does
/// not delay it. It also completes when the guard is released or converted to a lease, because work
/// under the guard must stop then too; see [`Lost::was_released`].
///
/// It can be cloned, sent to other tasks, and awaited in any runtime. It does not keep the lock:
/// dropping the guard releases the lock.
///
/// # Cancel safety
///
/// May be dropped at any point.
#[must_use = "a future does nothing unless it is awaited"]
pub struct LostSignal {
    state: Arc<TokenState>,
    key: Option<u64>,
    /// The signal's own timer and its deadline. It keeps the signal on time even if the renewer's
    /// runtime has stalled. The mutex only makes the signal `Sync`.
    sleeping: Mutex<Option<(Instant, Sleep)>>,
}

impl LostSignal {
    pub(crate) const fn new(state: Arc<TokenState>) -> Self {
        Self {
            state,
            key: None,
            sleeping: Mutex::new(None),
        }
    }

    /// Returns true if the guard is exclusive now. No request is sent.
    pub fn is_valid(&self) -> bool {
        self.state
            .may_work_until(self.state.engine.clock.now())
            .is_some()
    }

    /// Checks that the guard is still exclusive, like [`is_valid`](LostSignal::is_valid). Use it
    /// with `?` before a step that must not happen twice.
    ///
    /// # Errors
    ///
    /// [`Lost`] when the guard is no longer exclusive.
    pub fn check(&self) -> Result<(), Lost> {
        if self.is_valid() {
            Ok(())
        } else {
            Err(self.state.lost())
        }
    }

    /// Calls `work` on this thread if the guard is exclusive, and checks again when it returns.
    pub(crate) fn run<T>(&self, work: impl FnOnce(&Self) -> T) -> Result<T, Lost> {
        let _blocking_work = self.blocking_work();
        self.check()?;
        let output = work(self);
        self.check().map(|()| output)
    }

    pub(crate) fn blocking_work(&self) -> BlockingWork {
        BlockingWork::new(Arc::clone(&self.state))
    }
}

impl Future for LostSignal {
    type Output = Lost;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Lost> {
        let signal = self.get_mut();

        // Registers the waker before it checks the guard, so that it does not miss a loss in
        // between.
        signal.key = Some(signal.state.listen(signal.key, context.waker()));

        let engine = &signal.state.engine;
        let sleeping = signal.sleeping.get_mut();
        engine.ensure_renewing();

        while let Some(check_at) = signal.state.may_work_until(engine.clock.now()) {
            // Replaces the timer only if the deadline has moved earlier. A timer that fires too
            // early just causes another check.
            sleeping.take_if(|(until, _)| *until > check_at);
            let (_, sleep) =
                sleeping.get_or_insert_with(|| (check_at, engine.clock.sleep_until(check_at)));
            ready!(sleep.as_mut().poll(context));
            *sleeping = None;
        }

        *sleeping = None;
        Poll::Ready(signal.state.lost())
    }
}

impl Clone for LostSignal {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.state))
    }
}

impl Drop for LostSignal {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.state.stop_listening(key);
        }
    }
}

impl fmt::Debug for LostSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LostSignal")
            .field("is_valid", &self.is_valid())
            .finish_non_exhaustive()
    }
}

/// Runs `work` until `lost` completes. `check` is the synchronous test for the same loss.
///
/// SAFETY RULE (protocol §8): check the clock before each poll of the work. A result that arrives
/// after the loss is discarded.
pub(crate) fn unless_lost<L: Future<Output = Lost> + Unpin, W: Future>(
    mut lost: L,
    check: impl Fn(&L) -> Result<(), Lost>,
    mut work: Pin<&mut W>,
) -> impl Future<Output = Result<W::Output, Lost>> {
    poll_fn(move |context| match Pin::new(&mut lost).poll(context) {
        Poll::Ready(lost) => Poll::Ready(Err(lost)),
        Poll::Pending => work
            .as_mut()
            .poll(context)
            .map(|output| check(&lost).map(|()| output)),
    })
}

/// Completes when the guard is at risk, and at the latest at its end.
pub(crate) async fn at_risk(state: Arc<TokenState>) {
    let clock = Arc::clone(&state.engine.clock);
    let mut lost = LostSignal::new(Arc::clone(&state));
    let mut timer: Option<(Instant, Sleep)> = None;

    poll_fn(move |context| {
        // Registers the waker before it reads the renewal state, so that it does not miss a renewal
        // that fails in between.
        if Pin::new(&mut lost).poll(context).is_ready() {
            return Poll::Ready(());
        }

        loop {
            // No timer is needed while renewals succeed: the engine wakes this task through `lost`
            // when one fails.
            let Some(from) = state.at_risk_from() else {
                return Poll::Pending;
            };
            if from <= clock.now() {
                return Poll::Ready(());
            }

            let (_, sleep) = match &mut timer {
                Some(timer) if timer.0 == from => timer,
                timer => timer.insert((from, clock.sleep_until(from))),
            };
            if sleep.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            timer = None;
        }
    })
    .await;
}
