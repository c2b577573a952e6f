//! Checks of time that allow for a slow or stalled machine.

use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use redsync::clock::{Clock, Instant, SystemClock};
use redsync::{Guard, Lost};
use redsync_testkit::wait_until;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::{DEADLINE, timed};

/// The expiry of a guard that a test expects to be renewed. A renewal is due every half second, and may be a
/// second late.
pub(crate) const RENEWED: Duration = Duration::from_millis(1_500);

/// How late the library may wake a task that waits for a loss.
const ON_TIME: Duration = Duration::from_millis(20);

/// Measures for how long the machine stalls. A test adds that to an upper bound on a time.
pub(crate) struct Stalls {
    /// Dropping it ends the thread.
    running: Sender<()>,
    thread: JoinHandle<Duration>,
}

impl Stalls {
    pub(crate) fn measure() -> Self {
        const TICK: Duration = Duration::from_millis(10);
        // A tick that takes longer than this has met a stall.
        const STALL: Duration = Duration::from_millis(100);
        let (running, ended) = channel();
        let mut last = SystemClock.now();
        let thread = thread::spawn(move || {
            let (mut stalled, mut is_running) = (Duration::ZERO, true);
            while is_running {
                is_running = ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout);
                let tick = SystemClock.now().saturating_since(last);
                last = last + tick;
                stalled += if tick > STALL { tick } else { Duration::ZERO };
            }
            stalled
        });
        Self { running, thread }
    }

    pub(crate) fn total(self) -> Duration {
        drop(self.running);
        self.thread.join().unwrap()
    }
}

/// As [`timed`], less the time for which the machine has stalled. It is for upper bounds only.
pub(crate) async fn timed_without_stalls<T>(future: impl Future<Output = T>) -> (Duration, T) {
    let stalls = Stalls::measure();
    let (took, output) = timed(future).await;
    (took.saturating_sub(stalls.total()), output)
}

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

/// Awaits the loss of a guard. Fails if the signal completes early, or if it wakes its task late.
///
/// One thread serves all timers of the system clock, in the order of their deadlines. So the signal is late only
/// if a timer for [`ON_TIME`] after the guard's end fires first. A stall of the machine delays both.
pub(crate) async fn lost_on_time(guard: &Guard) -> Lost {
    let mut signal = pin!(guard.lost());
    let began = SystemClock.now();
    loop {
        let (sender, mut woken) = unbounded_channel();
        let waker = |source| Waker::from(Arc::new(Reporter(source, sender.clone())));
        let (end, polled) = (guard.valid_until(), SystemClock.now());
        assert!(polled < began + DEADLINE, "the guard is not lost");
        if let Poll::Ready(lost) = signal.as_mut().poll(&mut Context::from_waker(&waker(Source::Signal))) {
            assert!(SystemClock.now() >= guard.valid_until(), "the loss was reported before valid_until");
            return lost;
        }
        let end = end.max(guard.valid_until());
        assert!(polled < end, "the signal is pending after valid_until");
        let mut timer = SystemClock.sleep_until(end.max(SystemClock.now()) + ON_TIME);
        if timer.as_mut().poll(&mut Context::from_waker(&waker(Source::Timer))).is_pending() {
            assert_eq!(woken.recv().await, Some(Source::Signal), "the signal is late");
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
