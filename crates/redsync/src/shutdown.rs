//! Shuts a client down.
//!
//! `shutdown` stops the renewals and wakes all waiters. It then waits for the last background
//! releases, which is all that `drain` does.

use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::redsync::Redsync;

/// # Shutting down
impl Redsync {
    /// How long a shutdown may take.
    const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

    /// How long a shutdown waits for guards to be dropped. An aborted task drops its guards shortly
    /// after `abort` returns.
    const ABORT_GRACE: Duration = Duration::from_millis(250);

    /// Stops the background work. After this call, no lock can be acquired and no guard is renewed.
    /// Completes when all dropped guards and cancelled attempts are released, or after 5 s. Returns
    /// true if everything was released and no guard is alive.
    ///
    /// A program that returns from `main` need not call this. Call it before the process ends in
    /// another way, such as `std::process::exit`. First finish or abort the tasks that hold locks,
    /// because this waits only 250 ms for their guards.
    ///
    /// The one exception is a lock under which a thread is working, as in
    /// [`run_blocking`](crate::Mutex::run_blocking): it is renewed until that thread returns. Its
    /// [`LostSignal`](crate::LostSignal) completes within one expiry, to tell the thread to stop.
    /// Once it has, the result of `run_blocking` is [`Error::Lost`](crate::Error::Lost).
    ///
    /// Other guards that still exist stay exclusive until their
    /// [`valid_until`](crate::Guard::valid_until). They can be extended and unlocked. Without this
    /// call, the background work ends by itself after the last `Redsync`, `Mutex` and `Guard` are
    /// dropped.
    ///
    /// # Ending a runtime without this call
    ///
    /// If you drop a multi-thread runtime, call `shutdown_background`, or replace the process with
    /// `exec`, redsync cannot tell when your threads have finished. Unless the process exits, the
    /// locks then remain until they expire. A lock held by `run_blocking` is still renewed after
    /// its runtime has shut down.
    ///
    /// `shutdown_background` and `shutdown_timeout` can leave threads running. Those may continue
    /// without their locks while the exiting process [waits for its releases](Self::drain).
    ///
    /// **Do not** drop a runtime inside async code. tokio panics without waiting for the runtime's
    /// threads, and they keep running without their locks.
    ///
    /// By default, each `#[tokio::test]` has its own current-thread runtime, so any locks that its
    /// tasks held are free for the next test. On Windows, they may be released a moment after the
    /// test's thread has ended.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The shutdown continues.
    pub async fn shutdown(&self) -> bool {
        self.engine.shut_down();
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

        let done = async {
            self.engine.renewer.drain().await;
            self.engine.tasks.drain().await;
        };
        let drained = self.engine.timeout(Self::SHUTDOWN_TIMEOUT, done).await;
        drained.is_some() && guards == 0
    }

    /// Waits until background tasks have released the leases of all dropped guards and cancelled
    /// attempts, for `within` at most. Returns true if they have finished.
    ///
    /// Call it before [`std::process::exit`], or to choose how long the program waits for these
    /// releases before it exits. Unless this call has timed out, returning from `main` also waits
    /// for them: up to 400 ms after the last reply, and 3 s in total.
    ///
    /// # Platforms that freeze the process
    ///
    /// Some platforms, such as AWS Lambda, freeze the process after each response. A frozen process
    /// cannot release locks in the background, so await this or [`unlock`](crate::Guard::unlock)
    /// before you respond.
    ///
    /// After the process thaws, its first call to `adopt`, `inspect`, `extend` or `unlock` can fail
    /// even though the servers are healthy. Retry the call once. `unlock` consumes its guard, but
    /// redsync retries that release in the background, so await this method instead.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The releases continue for as long as the runtime runs.
    pub async fn drain(&self, within: Duration) -> bool {
        let drained = self.engine.timeout(within, self.engine.tasks.drain());
        let is_done = drained.await.is_some();
        if !is_done {
            self.engine.orphaned_releases.give_up();
        }
        is_done
    }
}
