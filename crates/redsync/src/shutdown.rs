//! The end of a client: stopping its background work, and waiting for the last releases.

use std::time::Duration;

use crate::clock::{Clock, SystemClock, timeout_at};
use crate::redsync::Redsync;

/// # Shutting down
impl Redsync {
    /// How long a shutdown may take.
    const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

    /// How long a shutdown waits for guards to be dropped. An aborted task drops its guards shortly
    /// after `abort` returns.
    const ABORT_GRACE: Duration = Duration::from_millis(250);

    /// Ends the background work. From here on, no lock can be acquired and no guard is renewed.
    /// Completes when all dropped guards and cancelled attempts are released, or after 5 s. Returns
    /// true if all is done, and no guard is alive.
    ///
    /// A program that returns from `main` need not call this. Call it before the process ends in
    /// another way, as by `std::process::exit`. First finish or abort the tasks that hold locks:
    /// this waits only 250 ms for their guards.
    ///
    /// Only a lock under which a thread works, as in [`run_blocking`](crate::Mutex::run_blocking),
    /// is renewed until that thread returns. Its [`LostSignal`](crate::LostSignal) ends within one
    /// expiry, so that the thread stops.
    ///
    /// Other guards that still exist stay exclusive until their
    /// [`valid_until`](crate::Guard::valid_until). They can be extended and unlocked. A program
    /// need not call this: the background ends by itself after the last `Redsync`, `Mutex` and
    /// `Guard` are dropped.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The shutdown goes on.
    pub async fn shutdown(&self) -> bool {
        self.engine.renewer.shut_down();
        self.waiters.wake_all();
        // Uses the system clock, because a test's clock may be paused.
        let grace_end = SystemClock.now() + Self::ABORT_GRACE;
        while self.engine.renewer.guards() > 0 && SystemClock.now() < grace_end {
            SystemClock
                .sleep_until(SystemClock.now() + Duration::from_millis(1))
                .await;
        }
        let guards = self.engine.renewer.guards();
        if guards > 0 {
            tracing::warn!(
                guards,
                "redsync is shut down while guards are alive; they are renewed no more, except under blocking work",
            );
        }
        let end = self.engine.clock.now() + Self::SHUTDOWN_TIMEOUT;
        let done = async {
            self.engine.renewer.drain().await;
            self.engine.tasks.drain().await;
        };
        timeout_at(&*self.engine.clock, Some(end), done)
            .await
            .is_some()
            && guards == 0
    }

    /// Waits until background tasks have released the leases of all dropped guards and cancelled
    /// attempts, for `within` at most. Returns true if they have finished.
    ///
    /// Call it before [`std::process::exit`], or to choose how long the program waits for these
    /// releases at its end. The end of `main` also waits for them, unless this call has timed out:
    /// up to 400 ms after the last reply, and 3 s in all.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The work goes on as long as the runtime does.
    pub async fn drain(&self, within: Duration) -> bool {
        let end = self.engine.clock.now() + within;
        let is_done = timeout_at(&*self.engine.clock, Some(end), self.engine.tasks.drain())
            .await
            .is_some();
        if !is_done {
            self.engine.orphaned_releases.set_given_up(true);
        }
        is_done
    }
}
