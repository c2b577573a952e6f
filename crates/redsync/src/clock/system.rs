//! Implements the machine's clock, and the timer that wakes its sleepers. One thread waits on a
//! system timer that counts suspended time. If the system refuses the timer or the thread, sleeps
//! use tokio's timers.

use std::time::Duration;

use super::{Clock, Sleep};
use crate::protocol::Instant;
use crate::sys;

/// The machine's monotonic clock, which counts suspended time.
///
/// `CLOCK_BOOTTIME` on Linux and Android, `CLOCK_MONOTONIC_RAW` on macOS, and the performance
/// counter on Windows. Rust's [`std::time::Instant`] stops during suspend on Linux and macOS: a
/// lock judged by it looks valid after its expiry. Other systems use `CLOCK_MONOTONIC`. On FreeBSD
/// that stops too, so do not suspend a machine that holds locks there.
///
/// One thread per process wakes the sleepers, so they do not need a runtime's timers. After a
/// resume it wakes them at once on Linux and Android, and within 200 ms elsewhere.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        sys::now()
    }

    #[expect(
        clippy::disallowed_types,
        reason = "gives the order of callers, never validity"
    )]
    fn wall_micros(&self) -> u64 {
        let since = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
        since.map_or_default(|since| {
            let micros = since.as_secs().saturating_mul(1_000_000);
            micros.saturating_add(since.subsec_micros().into())
        })
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        match alarm::Alarm::get() {
            Some(alarm) => alarm.sleep_until(deadline),
            None => Box::pin(sleep_in_slices(deadline)),
        }
    }
}

/// Sleeps on the runtime's timers. These stop while the machine is suspended, so it sleeps in short
/// slices, and ends at most one slice late after a resume.
async fn sleep_in_slices(deadline: Instant) {
    const SLICE: Duration = Duration::from_secs(1);
    loop {
        let left = deadline.saturating_since(SystemClock.now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(SLICE)).await;
    }
}

/// Wakes sleepers by a timer that counts suspended time.
///
/// The timers of async runtimes stop while the machine is suspended: a sleep with a minute left
/// still has a minute left after the resume. But a client must notice a lost lock as soon as the
/// machine resumes. So one thread of the process waits on the system's `Timer`, which fires at the
/// resume if its deadline passed during the suspend.
mod alarm {
    use std::future::Future;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use std::{io, thread};

    use super::{Clock, Instant, Sleep, SystemClock};
    use crate::clock::{Sleeper, Sleepers};
    use crate::fork::PerProcess;
    use crate::sync::Mutex;
    use crate::sys::Timer;

    pub(super) struct Alarm {
        timer: Timer,
        state: Mutex<State>,
    }

    struct State {
        sleepers: Sleepers,
        /// When the timer fires. That may be earlier than necessary, because a sleeper that is
        /// dropped does not set it again.
        set_for: Instant,
    }

    impl Alarm {
        /// Returns the process's alarm, which starts at the first call, or `None` if the system
        /// refuses a timer or a thread.
        pub(super) fn get() -> Option<&'static Self> {
            static ALARM: PerProcess<Option<&'static Alarm>> = PerProcess::new();
            *ALARM.get_or_init(|| Self::start().ok())
        }

        fn start() -> io::Result<&'static Self> {
            let timer = Timer::new()?;
            let state = State {
                sleepers: Sleepers::default(),
                set_for: Instant::from_nanos(u64::MAX),
            };
            let alarm: &'static Self = Box::leak(Box::new(Self {
                timer,
                state: Mutex::new(state),
            }));

            thread::Builder::new()
                .name("redsync-clock".into())
                .stack_size(STACK_SIZE)
                .spawn(|| alarm.run())?;
            Ok(alarm)
        }

        pub(super) fn sleep_until(&'static self, deadline: Instant) -> Sleep {
            Box::pin(Sleeping {
                alarm: self,
                deadline,
                sleeper: None,
            })
        }

        fn run(&self) {
            loop {
                // A signal can interrupt this. No sleeper is due then, and the check below does no
                // harm.
                self.timer.wait();

                let woken = {
                    let mut state = self.state.lock();
                    let woken = state.sleepers.remove_due(SystemClock.now());
                    let next = state.sleepers.next_deadline();
                    state.set_for = Instant::from_nanos(u64::MAX);
                    if let Some(next) = next {
                        self.set(&mut state, next);
                    }
                    woken
                };

                for waker in woken {
                    // A waker that panics must not end the thread.
                    let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
                }
            }
        }

        /// Sets the timer to `deadline`. It fires at once if that has passed.
        fn set(&self, state: &mut State, deadline: Instant) {
            state.set_for = deadline;
            self.timer.set(deadline);
        }
    }

    /// The thread only waits for the timer and calls wakers, which put tasks into queues.
    const STACK_SIZE: usize = 256 * 1024;

    struct Sleeping {
        alarm: &'static Alarm,
        deadline: Instant,
        sleeper: Option<Sleeper>,
    }

    impl Future for Sleeping {
        type Output = ();

        fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
            let alarm = self.alarm;
            let deadline = self.deadline;
            if SystemClock.now() >= deadline {
                return Poll::Ready(());
            }

            let mut state = alarm.state.lock();
            let previous = state
                .sleepers
                .set(&mut self.sleeper, deadline, context.waker());
            if deadline < state.set_for {
                alarm.set(&mut state, deadline);
            }

            drop(state);
            drop(previous);
            Poll::Pending
        }
    }

    impl Drop for Sleeping {
        fn drop(&mut self) {
            if let Some(sleeper) = self.sleeper {
                let waker = self.alarm.state.lock().sleepers.remove(sleeper);
                drop(waker);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::task::{Context, Waker};
    use std::thread;

    use super::*;

    #[test]
    fn sleepers_wake_after_their_deadlines_and_never_before() {
        struct ChannelWaker(mpsc::Sender<()>);
        impl std::task::Wake for ChannelWaker {
            fn wake(self: std::sync::Arc<Self>) {
                let _ = self.0.send(());
            }
        }

        let begun = SystemClock.now();
        let sleepers = [60, 20, 40].map(|millis| {
            thread::spawn(move || {
                let deadline = begun + Duration::from_millis(millis);
                let (sender, woken) = mpsc::channel();
                let waker = Waker::from(std::sync::Arc::new(ChannelWaker(sender)));
                let mut sleep = SystemClock.sleep_until(deadline);
                while sleep
                    .as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
                {
                    woken
                        .recv_timeout(Duration::from_secs(10))
                        .expect("it is woken");
                }
                assert!(SystemClock.now() >= deadline);
            })
        });
        for sleeper in sleepers {
            sleeper.join().unwrap();
        }
    }
}
