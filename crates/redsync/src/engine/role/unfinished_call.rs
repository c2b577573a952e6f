//! Detects a call for several locks that the program keeps, but no longer polls (protocol §8).
//!
//! Such a call would hold the locks that it has collected forever. So each of their renewals wakes
//! the call, and they stop if it does not respond. That needs no timer, and a process that has
//! stalled as a whole is not mistaken for such a call.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use crate::engine::lock_order::Ordered;
use crate::protocol::Instant;

/// Shared by a call and the locks that it collects.
#[derive(Debug, Default)]
pub(crate) struct UnfinishedCall {
    state: Ordered<State>,
    is_complete: AtomicBool,
    has_warned_of_restart: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// Present while the call is pending, until a renewal wakes it.
    waker: Option<Waker>,
    /// When that was, until the call is polled.
    woken_at: Option<Instant>,
}

impl UnfinishedCall {
    /// Runs `call`, and records each poll.
    pub(crate) async fn run<W: Future>(&self, mut call: Pin<Box<W>>) -> W::Output {
        poll_fn(|context| {
            let polled = call.as_mut().poll(context);
            let state = State {
                waker: polled.is_pending().then(|| context.waker().clone()),
                woken_at: None,
            };
            // The old waker is dropped after unlocking.
            let _former = std::mem::replace(&mut *self.state.lock(), state);
            polled
        })
        .await
    }

    /// Records that the caller holds all locks.
    pub(crate) fn complete(&self) {
        self.is_complete.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Relaxed)
    }

    /// Returns true only when it is first called.
    pub(crate) fn is_first_restart_warning(&self) -> bool {
        !self.has_warned_of_restart.swap(true, Ordering::Relaxed)
    }

    /// Wakes the call. Returns false if it has ignored an earlier wakeup for longer than `timeout`.
    /// Always true once the call has returned.
    pub(in crate::engine) fn responds(&self, timeout: Duration, now: Instant) -> bool {
        let mut state = self.state.lock();
        let Some(waker) = state.waker.take() else {
            return state.woken_at.is_none_or(|at| now <= at + timeout);
        };

        state.woken_at = Some(now);
        drop(state);
        waker.wake();
        true
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;
    use std::task::Context;

    use super::*;

    #[test]
    fn a_call_has_the_whole_timeout_to_respond_to_a_wakeup() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let call = UnfinishedCall::default();
        let mut running = pin!(call.run(Box::pin(pending::<()>())));
        let mut poll = || {
            _ = running
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
        };
        let responds = |seconds| call.responds(Duration::from_secs(4), at(seconds));

        poll();
        assert_eq!([10, 11, 14, 15].map(responds), [true, true, true, false]);
        poll();
        assert_eq!([16, 20, 21].map(responds), [true, true, false]);
    }
}
