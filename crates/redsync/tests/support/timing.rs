//! Checks of time that allow for a slow or stalled machine.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use redsync::clock::{Clock, Instant, SystemClock};
use redsync::{Guard, Lost};
use redsync_testkit::{ms, wait_until};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::{DEADLINE, wait_for_release};

/// The expiry of a guard that a test expects to be renewed. A renewal is due every half second, and
/// may be a second late.
pub(crate) const RENEWED: Duration = ms(1_500);

/// How late the library may wake a task that waits for a loss.
const ON_TIME: Duration = ms(20);

/// Blocks this thread until the guard has been renewed twice. Fails if it is lost first.
#[track_caller]
pub(crate) fn await_renewals(guard: &Guard) {
    await_later_ends(|| guard.valid_until());
}

/// As [`await_renewals`], for a function that returns the end of a guard.
#[track_caller]
pub(crate) fn await_later_ends(valid_until: impl Fn() -> Instant) {
    for _ in 0..2 {
        let end = valid_until();
        wait_until("the guard is renewed", DEADLINE, || {
            assert!(SystemClock.now() < valid_until(), "the guard is lost");
            valid_until() > end
        });
    }
}

/// Runs `end`, which drops a runtime, or a guard without one. Fails unless its releases have come
/// to an end by then, as `is_done` tells.
///
/// Such a drop waits for 400 ms at most. If it has used them up, as on a busy machine, the releases
/// may come later.
#[track_caller]
pub(crate) fn assert_done_after(end: impl FnOnce(), is_done: impl Fn() -> bool) {
    let began = std::time::Instant::now();
    end();
    let took = began.elapsed();
    match took < END_WAIT {
        true => assert!(is_done(), "the drop has waited for only {took:?}"),
        false => wait_for_release("the releases have come to an end", is_done),
    }
}

/// How long the end of a runtime waits for its releases.
pub(crate) const END_WAIT: Duration = ms(400);

/// Awaits the loss of a guard. Fails if the signal completes early, or if it wakes its task late.
///
/// One thread serves all timers of the system clock, in the order of their deadlines. So the signal
/// is late only if a timer for [`ON_TIME`] after the guard's end fires first. A stall of the
/// machine delays both.
pub(crate) async fn lost_on_time(guard: &Guard) -> Lost {
    let mut signal = pin!(guard.lost());
    let began = SystemClock.now();
    loop {
        let (sender, mut woken) = unbounded_channel();
        let waker = |source| Waker::from(Arc::new(Reporter(source, sender.clone())));
        let (end, polled) = (guard.valid_until(), SystemClock.now());
        assert!(polled < began + DEADLINE, "the guard is not lost");
        if let Poll::Ready(lost) = signal
            .as_mut()
            .poll(&mut Context::from_waker(&waker(Source::Signal)))
        {
            assert!(
                SystemClock.now() >= guard.valid_until(),
                "the loss was reported before valid_until"
            );
            return lost;
        }
        let end = end.max(guard.valid_until());
        assert!(polled < end, "the signal is pending after valid_until");
        let mut timer = SystemClock.sleep_until(end.max(SystemClock.now()) + ON_TIME);
        if timer
            .as_mut()
            .poll(&mut Context::from_waker(&waker(Source::Timer)))
            .is_pending()
        {
            assert_eq!(
                woken.recv().await,
                Some(Source::Signal),
                "the signal is late"
            );
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    Signal,
    Timer,
}

/// A waker that reports which future has used it.
struct Reporter(Source, UnboundedSender<Source>);

impl Wake for Reporter {
    fn wake(self: Arc<Self>) {
        let _ = self.1.send(self.0);
    }
}
