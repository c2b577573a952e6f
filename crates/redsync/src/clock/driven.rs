//! Implements a clock for tests that moves only when they advance it. Each advance wakes the
//! sleepers whose deadline has passed.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::{Clock, Sleep, Sleeper, Sleepers};
use crate::protocol::Instant;
use crate::sync::Mutex;

/// A clock that stands still until a test [advances](DrivenClock::advance) it, so an hour takes
/// microseconds. Clones share one time.
#[derive(Clone, Debug, Default)]
pub struct DrivenClock {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    now: Instant,
    sleepers: Sleepers,
}

impl DrivenClock {
    /// Creates a clock that starts at zero.
    pub fn new() -> Self {
        Self::default()
    }

    /// Advances the time by `duration`, and wakes the sleepers whose deadline has been reached.
    pub fn advance(&self, duration: Duration) {
        let woken = {
            let mut state = self.state.lock();
            state.now = state.now + duration;
            let now = state.now;
            state.sleepers.remove_due(now)
        };

        // Outside the lock, because a waker may run code that reads the time.
        for waker in woken {
            waker.wake();
        }
    }

    /// Returns the earliest deadline of all sleepers, if there are any.
    pub fn next_wake(&self) -> Option<Instant> {
        self.state.lock().sleepers.next_deadline()
    }
}

impl Clock for DrivenClock {
    fn now(&self) -> Instant {
        self.state.lock().now
    }

    fn wall_micros(&self) -> u64 {
        self.now().as_nanos() / 1_000
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        Box::pin(DrivenSleep {
            clock: self.clone(),
            deadline,
            sleeper: None,
        })
    }
}

struct DrivenSleep {
    clock: DrivenClock,
    deadline: Instant,
    sleeper: Option<Sleeper>,
}

impl Future for DrivenSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self {
            clock,
            deadline,
            sleeper,
        } = self.get_mut();

        let mut state = clock.state.lock();
        if state.now >= *deadline {
            return Poll::Ready(());
        }

        let previous = state.sleepers.set(sleeper, *deadline, context.waker());
        drop(state);
        drop(previous);
        Poll::Pending
    }
}

impl Drop for DrivenSleep {
    fn drop(&mut self) {
        if let Some(sleeper) = self.sleeper {
            let waker = self.clock.state.lock().sleepers.remove(sleeper);
            drop(waker);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn driven_sleepers_wake_at_their_time_and_not_before() {
        let clock = DrivenClock::new();
        let count = Arc::new(Count::default());
        let waker = Waker::from(Arc::clone(&count));
        let mut context = Context::from_waker(&waker);
        let mut sleep = clock.sleep_until(clock.now() + Duration::from_secs(3600));

        assert!(sleep.as_mut().poll(&mut context).is_pending());
        clock.advance(Duration::from_secs(3599));
        assert_eq!(count.0.load(Ordering::SeqCst), 0);
        assert!(sleep.as_mut().poll(&mut context).is_pending());
        clock.advance(Duration::from_secs(1));
        assert_eq!(count.0.load(Ordering::SeqCst), 1);
        assert!(sleep.as_mut().poll(&mut context).is_ready());
        assert_eq!(clock.next_wake(), None);
    }

    #[test]
    fn a_dropped_sleep_leaves_no_sleeper() {
        let clock = DrivenClock::new();
        let mut sleep = clock.sleep_until(clock.now() + Duration::from_secs(1));
        let mut context = Context::from_waker(Waker::noop());
        assert!(sleep.as_mut().poll(&mut context).is_pending());
        assert!(clock.next_wake().is_some());
        drop(sleep);
        assert_eq!(clock.next_wake(), None);
    }

    #[test]
    fn a_waker_that_owns_another_sleep_may_be_dropped_with_its_own() {
        struct Owner(#[expect(dead_code, reason = "held for its drop")] Mutex<Sleep>);
        #[expect(clippy::manual_noop_waker, reason = "the test needs its drop")]
        impl Wake for Owner {
            fn wake(self: Arc<Self>) {}
        }

        let clock = DrivenClock::new();
        let later = || clock.sleep_until(clock.now() + Duration::from_secs(1));
        let mut inner = later();
        assert!(
            inner
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        let mut outer = later();
        {
            let waker = Waker::from(Arc::new(Owner(Mutex::new(inner))));
            assert!(
                outer
                    .as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
            );
        }
        drop(outer);
        assert_eq!(clock.next_wake(), None);
    }
}
