//! Implements a timer for systems whose timed waits may stop while the machine is suspended.
//!
//! It waits in short slices, and reads the clock after each. So it fires at most one slice after a
//! resume. Without a deadline, it never wakes.

use std::io;
use std::sync::{Condvar, PoisonError};
use std::time::Duration;

use crate::protocol::Instant;
use crate::sync::Mutex;

pub(crate) struct Timer {
    deadline: Mutex<Option<Instant>>,
    changed: Condvar,
    now: fn() -> Instant,
}

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            deadline: Mutex::new(None),
            changed: Condvar::new(),
            now: super::now,
        })
    }

    pub(crate) fn set(&self, deadline: Instant) {
        *self.deadline.lock() = Some(deadline);
        self.changed.notify_one();
    }

    pub(crate) fn wait(&self) {
        let mut deadline = self.deadline.lock();
        loop {
            let Some(end) = *deadline else {
                deadline = self
                    .changed
                    .wait(deadline)
                    .unwrap_or_else(PoisonError::into_inner);
                continue;
            };

            let left = end.saturating_since((self.now)());
            if left.is_zero() {
                *deadline = None;
                return;
            }

            (deadline, _) = self
                .changed
                .wait_timeout(deadline, left.min(SLICE))
                .unwrap_or_else(PoisonError::into_inner);
        }
    }
}

const SLICE: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Arc, mpsc};
    use std::thread;

    use super::*;
    use crate::sys::now;

    const HOUR: Duration = Duration::from_secs(3_600);
    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Waits twice on another thread, and sends the time of each return.
    fn firings(timer: &Arc<Timer>) -> mpsc::Receiver<Instant> {
        let timer = Arc::clone(timer);
        let (fired, firings) = mpsc::channel();
        thread::spawn(move || {
            for _ in 0..2 {
                timer.wait();
                let _ = fired.send(now());
            }
        });
        firings
    }

    #[test]
    fn it_fires_once_at_the_deadline_that_was_set_last() {
        let timer = Arc::new(Timer::new().unwrap());
        timer.set(now() + HOUR);
        let firings = firings(&timer);

        let deadline = now() + SLICE + SLICE / 2;
        timer.set(deadline);

        assert!(firings.recv_timeout(TIMEOUT).unwrap() >= deadline);
        assert!(firings.recv_timeout(SLICE).is_err());
        timer.set(deadline);
        firings
            .recv_timeout(TIMEOUT)
            .expect("a deadline in the past wakes an idle timer");
    }

    #[test]
    fn it_fires_after_a_suspend_in_which_its_deadline_passed() {
        static READINGS: AtomicU64 = AtomicU64::new(0);
        // The machine sleeps for an hour after the first reading.
        let now = || match READINGS.fetch_add(1, Ordering::Relaxed) {
            0 => Instant::default(),
            _ => Instant::default() + HOUR,
        };
        let timer = Arc::new(Timer {
            now,
            ..Timer::new().unwrap()
        });

        timer.set(Instant::default() + HOUR);

        firings(&timer).recv_timeout(TIMEOUT).unwrap();
    }
}
