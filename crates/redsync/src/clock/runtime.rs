//! Implements a clock that follows tokio's, which tests can pause. It reads the system clocks once,
//! and then adds the time that has elapsed on tokio's clock.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time;

use super::{Clock, Sleep, SystemClock};
use crate::protocol::Instant;

/// The clock of a tokio runtime, for tests with paused time, such as
/// `#[tokio::test(start_paused = true)]`.
///
/// An async client uses this clock automatically if it is built while time is paused, and each of
/// its nodes is the URL `memory:` or a [`MemoryNode::new`](crate::node::MemoryNode::new). If the
/// test wraps its nodes or pauses time later, pass the clock to both
/// [`Builder::clock`](crate::Builder::clock) and
/// [`MemoryNode::with_clock`](crate::node::MemoryNode::with_clock).
///
/// A node uses the clock of its first client, and later clients follow that clock. Three kinds of
/// client cannot follow it: a blocking one, one with an explicit clock, and one that also has nodes
/// on real time. Do not add them to a node on paused time, or two clients may hold the same lock.
///
/// Do not use it with servers. Their leases expire in real time, and tokio's clock does not count
/// the time that the machine is suspended. Its sleeps need a runtime with timers.
///
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), redsync::Error> {
/// use std::time::Duration;
/// use redsync::Redsync;
/// use redsync::clock::TokioClock;
///
/// let redsync = Redsync::builder().urls(["memory:"]).clock(TokioClock::new()).build()?;
/// let guard = redsync.mutex("lock:report").lock().await?;
/// tokio::time::sleep(Duration::from_secs(3600)).await;
/// assert!(guard.is_valid());
/// # Ok(())
/// # }
/// ```
///
/// Follow two rules in such tests:
///
/// * **Let time pass with `tokio::time::sleep`.** `tokio::time::advance` jumps over the renewals,
///   so advancing past the expiry loses the lock.
/// * **Await `guard.unlock()` before another client tries the lock.** A dropped guard releases its
///   lock in the background, so the other client could still find it held.
#[derive(Clone, Debug)]
pub struct TokioClock {
    /// Threads outside of this runtime would read the real time.
    runtime: Option<Handle>,
    began: time::Instant,
    /// The system's clocks at `began`.
    system: Instant,
    wall_micros: u64,
}

impl TokioClock {
    /// Creates a clock that follows the caller's runtime. If it is created outside of a runtime, it
    /// follows the runtime that reads it.
    pub fn new() -> Self {
        Self {
            runtime: Handle::try_current().ok(),
            began: time::Instant::now(),
            system: SystemClock.now(),
            wall_micros: SystemClock.wall_micros(),
        }
    }

    /// Returns true if the time of the caller's runtime stands still while the real time goes on.
    pub(crate) fn is_paused() -> bool {
        let before = time::Instant::now();
        let real = std::time::Instant::now();
        while real.elapsed().is_zero() {
            std::hint::spin_loop();
        }
        time::Instant::now() == before
    }

    fn elapsed(&self) -> Duration {
        let _inside = self.runtime.as_ref().map(Handle::enter);
        self.began.elapsed()
    }
}

impl Default for TokioClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for TokioClock {
    fn now(&self) -> Instant {
        self.system + self.elapsed()
    }

    fn wall_micros(&self) -> u64 {
        self.wall_micros
            .saturating_add(u64::try_from(self.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    fn may_be_set(&self) -> bool {
        false
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        let clock = self.clone();
        Box::pin(async move {
            while clock.now() < deadline {
                time::sleep(deadline.saturating_since(clock.now())).await;
            }
        })
    }
}
