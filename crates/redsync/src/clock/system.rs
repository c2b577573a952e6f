//! The machine's clock, and the timer that wakes its sleepers.

use std::time::Duration;

#[cfg(unix)]
use rustix::time::{ClockId, clock_gettime};

use super::{Clock, Sleep};
use crate::protocol::Instant;

/// The machine's monotonic clock, which counts suspended time.
///
/// `CLOCK_BOOTTIME` on Linux and Android, `CLOCK_MONOTONIC` on Apple systems (where it includes sleep). Rust's
/// [`std::time::Instant`] stops during suspend on Linux: a lock judged by it looks valid after its expiry.
///
/// On Linux and Android, a kernel timer on the same clock wakes sleepers, as soon as the machine resumes. On other systems,
/// sleeps need a tokio runtime with timers, and check the clock every second.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[cfg(unix)]
    fn now(&self) -> Instant {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        const CLOCK: ClockId = ClockId::Boottime;
        #[cfg(not(any(target_os = "linux", target_os = "android")))]
        const CLOCK: ClockId = ClockId::Monotonic;

        read(CLOCK)
    }

    #[cfg(not(unix))]
    fn now(&self) -> Instant {
        static BEGINNING: std::sync::LazyLock<std::time::Instant> =
            std::sync::LazyLock::new(std::time::Instant::now);
        Instant::default() + BEGINNING.elapsed()
    }

    #[expect(clippy::disallowed_types, reason = "gives the order of callers, never validity")]
    fn wall_micros(&self) -> u64 {
        let since = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
        since.map_or(0, |since| u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if let Some(alarm) = alarm::Alarm::of_this_process() {
            return alarm.sleep_until(deadline);
        }
        Box::pin(in_slices(deadline))
    }
}

/// The time to a few milliseconds, on a cheaper clock that does not count suspended time. It shows whether a request was given
/// up at once or after a silence. Never use it for validity.
#[cfg(feature = "redis")]
pub(crate) fn coarse_now() -> Instant {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    {
        read(ClockId::MonotonicCoarse)
    }
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    SystemClock.now()
}

#[cfg(unix)]
fn read(clock: ClockId) -> Instant {
    let time = clock_gettime(clock);
    Instant::from_nanos(time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs())
}

/// Sleeps by the runtime's timers, which stop while the machine is suspended. So the sleep may end a slice late after a resume.
async fn in_slices(deadline: Instant) {
    const SLICE: Duration = Duration::from_secs(1);
    loop {
        let left = deadline.saturating_since(SystemClock.now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(SLICE)).await;
    }
}

/// Wakes sleepers by a kernel timer that counts suspended time.
///
/// The timers of async runtimes stop while the machine is suspended: a sleep with a minute left still has it after a night. But
/// a client must notice a lost lock as soon as the machine resumes. So one thread of the process waits on a timer descriptor
/// on `CLOCK_BOOTTIME` (timerfd_create(2)). If its time has come during the suspend, it fires at the resume.
#[cfg(any(target_os = "linux", target_os = "android"))]
mod alarm {
    use std::future::Future;
    use std::os::fd::OwnedFd;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use std::{io, thread};

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };

    use super::{Clock, Instant, Sleep, SystemClock};
    use crate::clock::{Sleeper, Sleepers};
    use crate::fork::PerProcess;
    use crate::sync::Mutex;

    pub(super) struct Alarm {
        pub(super) timer: OwnedFd,
        state: Mutex<State>,
    }

    struct State {
        sleepers: Sleepers,
        /// When the timer fires. That may be earlier than necessary, because a sleeper that is dropped does not set it again.
        set_for: Instant,
    }

    impl Alarm {
        /// The process's alarm, which starts at the first call. `None` if the system gives no timer or no thread.
        pub(super) fn of_this_process() -> Option<&'static Self> {
            static ALARM: PerProcess<Option<&'static Alarm>> = PerProcess::new();
            *ALARM.get_or_init(|| Self::start().ok())
        }

        fn start() -> io::Result<&'static Self> {
            let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
            let state = State { sleepers: Sleepers::default(), set_for: Instant::from_nanos(u64::MAX) };
            let alarm: &'static Self = Box::leak(Box::new(Self { timer, state: Mutex::new(state) }));
            thread::Builder::new().name("redsync-clock".into()).stack_size(STACK).spawn(|| alarm.ring())?;
            Ok(alarm)
        }

        pub(super) fn sleep_until(&'static self, deadline: Instant) -> Sleep {
            Box::pin(Sleeping { alarm: self, deadline, sleeper: None })
        }

        fn ring(&self) {
            let mut expirations = [0; 8];
            loop {
                // A signal can interrupt this. No sleeper is due then, and the check below does no harm.
                let _ = rustix::io::read(&self.timer, &mut expirations);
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
            // Zero would disarm the timer.
            let nanos = deadline.as_nanos().clamp(1, i64::MAX.unsigned_abs());
            let time = Timespec {
                tv_sec: (nanos / 1_000_000_000).cast_signed(),
                tv_nsec: (nanos % 1_000_000_000).cast_signed(),
            };
            let never_again = Timespec { tv_sec: 0, tv_nsec: 0 };
            let once = Itimerspec { it_interval: never_again, it_value: time };
            // Fails only for an invalid time.
            let _ = timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &once);
        }
    }

    /// The thread only reads the timer and calls wakers, which put tasks into queues.
    const STACK: usize = 256 * 1024;

    struct Sleeping {
        alarm: &'static Alarm,
        deadline: Instant,
        sleeper: Option<Sleeper>,
    }

    impl Future for Sleeping {
        type Output = ();

        fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
            let (alarm, deadline) = (self.alarm, self.deadline);
            if SystemClock.now() >= deadline {
                return Poll::Ready(());
            }
            let mut state = alarm.state.lock();
            let former = state.sleepers.set(&mut self.sleeper, deadline, context.waker());
            if deadline < state.set_for {
                alarm.set(&mut state, deadline);
            }
            drop(state);
            drop(former);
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::fd::AsRawFd;
    use std::sync::mpsc;
    use std::task::{Context, Waker};
    use std::thread;

    use super::alarm::Alarm;
    use super::*;

    #[test]
    fn the_system_clock_counts_from_boot_suspend_included() {
        let uptime = std::fs::read_to_string("/proc/uptime").expect("Linux has /proc/uptime");
        let uptime: f64 = uptime.split(' ').next().unwrap().parse().unwrap();
        // /proc/uptime is the kernel's boot time clock, in hundredths of a second.
        let now = SystemClock.now().as_nanos() as f64 / 1e9;
        assert!((now - uptime).abs() < 5.0, "{now} beside {uptime}");
    }

    #[test]
    fn the_timer_counts_suspended_time() {
        let alarm = Alarm::of_this_process().expect("Linux gives timers");
        let timer = format!("/proc/self/fdinfo/{}", alarm.timer.as_raw_fd());
        let timer = std::fs::read_to_string(timer).unwrap();
        let clock = timer.lines().find_map(|line| line.strip_prefix("clockid:")).expect("it is a timer");
        // CLOCK_BOOTTIME, clock_gettime(2). CLOCK_MONOTONIC, which stops during suspend, is 1.
        assert_eq!(clock.trim(), "7");
    }

    #[test]
    fn sleepers_wake_after_their_deadlines_and_never_before() {
        struct Told(mpsc::Sender<()>);
        impl std::task::Wake for Told {
            fn wake(self: std::sync::Arc<Self>) {
                let _ = self.0.send(());
            }
        }

        let begun = SystemClock.now();
        let sleepers = [60, 20, 40].map(|millis| {
            thread::spawn(move || {
                let deadline = begun + Duration::from_millis(millis);
                let (told, woken) = mpsc::channel();
                let waker = Waker::from(std::sync::Arc::new(Told(told)));
                let mut sleep = SystemClock.sleep_until(deadline);
                while sleep.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                    woken.recv_timeout(Duration::from_secs(10)).expect("it is woken");
                }
                assert!(SystemClock.now() >= deadline);
            })
        });
        sleepers.into_iter().for_each(|sleeper| sleeper.join().unwrap());
    }
}
