//! Simulated time, on tokio's paused clock.

use std::time::Duration;

use redsync::clock::{Clock, Instant, Sleep};
use tokio::runtime::Builder;

/// Simulated milliseconds: a duration, or the time since the simulation began.
pub type Millis = u64;

/// Runs `play` in a runtime whose time jumps whenever all tasks sleep.
pub fn simulate<T>(play: impl AsyncFnOnce(SimulatedClock) -> T) -> T {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime
        .expect("it needs no I/O")
        .block_on(async { play(SimulatedClock::start()).await })
}

/// Like [`simulate`], but the library's random numbers follow from `seed`, so the play repeats exactly.
pub fn simulate_with_seed<T>(seed: u64, play: impl AsyncFnOnce(SimulatedClock) -> T) -> T {
    redsync::with_random_seed(seed, || simulate(play))
}

/// The time since a simulation's start. The date is fixed, because it affects when waiters leave.
#[derive(Clone, Copy, Debug)]
pub struct SimulatedClock {
    start: tokio::time::Instant,
    /// How many milliseconds the wall clock is ahead.
    wall_offset: i64,
}

impl SimulatedClock {
    /// Starts a simulation in the current runtime, whose time must be paused.
    pub fn start() -> Self {
        Self {
            start: tokio::time::Instant::now(),
            wall_offset: 0,
        }
    }

    /// Returns this clock with a wall clock that is wrong by `millis`.
    #[must_use]
    pub const fn with_wall_offset(self, millis: i64) -> Self {
        Self {
            wall_offset: millis,
            ..self
        }
    }

    /// Returns the current time.
    pub fn millis(self) -> Millis {
        self.start.elapsed().as_millis() as Millis
    }

    /// Sleeps until `time`.
    pub fn until(self, time: Millis) -> tokio::time::Sleep {
        tokio::time::sleep_until(self.instant(time))
    }

    /// Returns `time` on tokio's clock.
    pub fn instant(self, time: Millis) -> tokio::time::Instant {
        self.start + Duration::from_millis(time)
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> Instant {
        Instant::default() + self.start.elapsed()
    }

    fn wall_micros(&self) -> u64 {
        let right = Duration::from_secs(1_800_000_000) + self.start.elapsed();
        (right.as_micros() as u64).saturating_add_signed(self.wall_offset * 1_000)
    }

    fn may_stand_still(&self) -> bool {
        false
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        let due = self.start + deadline.saturating_since(Instant::default());
        Box::pin(async move { tokio::time::sleep_until(due).await })
    }
}
