//! Measures time on a machine that may be busy or stall.
//!
//! One thread of the process sleeps in short ticks, and adds up how late it wakes. A test takes that off a
//! time before it compares the time with an upper bound. On an idle machine nothing is taken off.

use std::sync::{LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// Measures the time since its start, with and without the machine's stalls.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    began: Instant,
    stalled_before: Duration,
}

impl Stopwatch {
    /// Starts now.
    pub fn start() -> Self {
        Self { stalled_before: all_stalls(), began: Instant::now() }
    }

    /// The real time, for lower bounds.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// The time without stalls, for upper bounds.
    pub fn net(&self) -> Duration {
        self.elapsed().saturating_sub(self.stalled())
    }

    /// For how long the machine has kept a waking thread from running.
    pub fn stalled(&self) -> Duration {
        all_stalls().saturating_sub(self.stalled_before)
    }
}

/// Includes a stall that the ticking thread has not woken from yet.
fn all_stalls() -> Duration {
    let (stalled, last_tick) = *TICKS.lock().unwrap();
    stalled + last_tick.elapsed().saturating_sub(TICK + USUAL_DELAY)
}

/// The sum of all stalls, and the time of the last tick.
static TICKS: LazyLock<Mutex<(Duration, Instant)>> = LazyLock::new(|| {
    thread::spawn(|| {
        loop {
            thread::sleep(TICK);
            let tick = (all_stalls(), Instant::now());
            *TICKS.lock().unwrap() = tick;
        }
    });
    Mutex::new((Duration::ZERO, Instant::now()))
});

const TICK: Duration = Duration::from_millis(5);

/// How late a sleep may end on an idle machine.
const USUAL_DELAY: Duration = Duration::from_millis(2);
