//! Measures time on a machine that may be busy or stall.
//!
//! A test takes the machine's stalls off a time before it compares the time with an upper bound. On
//! an idle machine nothing is taken off. The larger of two measures counts:
//!
//! * One thread of the process sleeps in short ticks, and adds up how late it wakes.
//! * Linux tells for how long the measuring thread has waited for a processor. The ticks miss much
//!   of that, because the scheduler prefers a thread that mostly sleeps.

use std::fs;
use std::sync::{LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// Measures the time since its start, with and without the machine's stalls.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    began: Instant,
    stalled_before: Duration,
    /// The thread that has started it, and for how long that had waited by then.
    thread: Option<(u32, Duration)>,
}

impl Stopwatch {
    /// Starts now.
    pub fn start() -> Self {
        let thread = this_thread().and_then(|thread| Some((thread, waited_by(thread)?)));
        Self {
            thread,
            stalled_before: all_stalls(),
            began: Instant::now(),
        }
    }

    /// The real time, for lower bounds.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// The time without stalls, for upper bounds.
    pub fn net(&self) -> Duration {
        self.elapsed().saturating_sub(self.stalled())
    }

    /// For how long the machine has kept a thread from running.
    pub fn stalled(&self) -> Duration {
        let own = self
            .thread
            .and_then(|(thread, before)| Some(waited_by(thread)?.saturating_sub(before)));
        all_stalls()
            .saturating_sub(self.stalled_before)
            .max(own.unwrap_or_default())
    }
}

fn this_thread() -> Option<u32> {
    fs::read_link("/proc/thread-self")
        .ok()?
        .file_name()?
        .to_str()?
        .parse()
        .ok()
}

/// The second field of `schedstat`: the nanoseconds that a thread was runnable without running.
fn waited_by(thread: u32) -> Option<Duration> {
    let fields = fs::read_to_string(format!("/proc/self/task/{thread}/schedstat")).ok()?;
    fields
        .split(' ')
        .nth(1)?
        .parse()
        .ok()
        .map(Duration::from_nanos)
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
