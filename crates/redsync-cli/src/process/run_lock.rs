//! Tracks the locks under which a command runs, and the times that follow from them: when the
//! command gets SIGTERM and SIGKILL ([`Margins`]), when `--max-hold` ends, and which deadline the
//! watchdog gets.

use std::fmt;
use std::time::Duration;

use redsync::clock::{Clock, Instant, SystemClock};
use redsync::{Guard, Guards, Lost};
use redsync_proto::words::Message;
use rustix::process::Signal;

use crate::cli::{OnLost, RunArgs};
use crate::process::watchdog::Watchdog;
use crate::report::{Report, with_next_step};

/// The lock that a command runs under, or several locks.
pub(crate) struct RunLock<'a> {
    /// The first name on the command line.
    pub(crate) name: &'a str,
    pub(crate) guards: &'a Guards,
    /// The guard of that name, or of the first slot.
    first: Option<&'a Guard>,
    pub(crate) margins: Margins,
    pub(crate) watchdog: Watchdog,
    pub(crate) report: &'a Report,
    /// True if redsync ends the command when the lock ends.
    pub(crate) ends_command: bool,
    /// True if redsync also ends what the command has left running when it ended by itself.
    pub(crate) ends_rest: bool,
    /// `--signal-command-only`.
    pub(crate) signals_command_only: bool,
    /// The signal that the command gets when the lock is at risk.
    pub(crate) warn_signal: Option<Signal>,
    pub(crate) ask_signal: Option<Signal>,
    expiry: Duration,
    max_hold: Option<MaxHold>,
}

impl<'a> RunLock<'a> {
    pub(crate) fn new(
        guards: &'a Guards,
        watchdog: Watchdog,
        args: &'a RunArgs,
        report: &'a Report,
    ) -> Self {
        let expiry = args.acquire.expiry();
        let ends_command = args.on_lost == OnLost::Terminate;
        Self {
            name: &args.name,
            guards,
            first: args.ordered_guards(guards).first().copied(),
            margins: Margins::from_expiry(expiry),
            watchdog,
            report,
            ends_command,
            ends_rest: false,
            signals_command_only: args.signal_command_only,
            warn_signal: args.warn_signal,
            ask_signal: args.ask_signal,
            expiry,
            max_hold: args.max_hold.map(|length| MaxHold::new(guards, length)),
        }
    }

    /// Sends the watchdog the token that the command will have in its environment, and the first
    /// deadline. Returns false if the watchdog has ended.
    pub(crate) fn expect_command(&self) -> bool {
        let is_sent = self
            .first
            .is_none_or(|guard| self.watchdog.expect(guard.token()));
        self.send_deadline();
        is_sent
    }

    /// Sends the watchdog the deadline, after which no process of the command may run.
    pub(crate) fn send_deadline(&self) {
        self.watchdog
            .send_deadline(self.guards.valid_until() - self.margins.kill);
    }

    /// Sends the watchdog the new deadline after each renewal. Never returns.
    pub(crate) async fn update_watchdog(&self) -> ! {
        loop {
            // With less time left, `terminate` sets the final deadline.
            if self.guards.remaining() > self.margins.terminate {
                self.send_deadline();
            }

            // `until_left` checks at the same interval.
            SystemClock
                .sleep_until(next_tick(self.margins.terminate / 2))
                .await;
        }
    }

    /// Returns true if the lock lasts long enough for a stopped command to continue. Extends it
    /// first if little time is left.
    pub(crate) async fn lasts_or_extends(&self) -> bool {
        let Self {
            guards, margins, ..
        } = *self;

        if guards.remaining() <= margins.terminate && self.may_extend() {
            tokio::select! {
                biased;
                () = until_left(guards, margins.kill) => {}
                // Ignores the result, because the guards record it.
                _ = guards.extend_without_retries() => {}
            }
        }
        guards.remaining() > margins.terminate
    }

    /// Returns `--max-hold` if the lock ends because of it.
    pub(crate) fn reached(&self) -> Option<MaxHold> {
        self.max_hold
            .filter(|limit| limit.is_used_up(self.guards, self.expiry))
    }

    /// Returns true if `--max-hold` leaves room for one more expiry. The guard applies the limit to
    /// its own renewals, but not to calls of `extend`.
    pub(crate) fn may_extend(&self) -> bool {
        self.max_hold
            .is_none_or(|limit| SystemClock.now() + self.expiry <= limit.end)
    }
}

/// The remaining validity at which redsync signals the command.
///
/// The guard starts to renew the lock when a third of its time has passed, and retries after a
/// failure. When a sixth of the expiry is left, renewal has failed for half of the expiry. The
/// command then gets the rest of the time, 2 s at most, to clean up. SIGKILL needs time too: the
/// process may have to free memory or wait for a disk, and a busy machine delays both it and
/// redsync. The last twentieth, 500 ms at most, is for that.
#[derive(Clone, Copy)]
pub(crate) struct Margins {
    /// The command gets SIGTERM when no more than this is left.
    pub(crate) terminate: Duration,
    /// The command gets SIGKILL when no more than this is left.
    pub(crate) kill: Duration,
}

impl Margins {
    /// The manual page describes these numbers.
    pub(crate) fn from_expiry(expiry: Duration) -> Self {
        Self {
            terminate: (expiry / 6).min(Duration::from_secs(2)),
            kill: (expiry / 20).min(Duration::from_millis(500)),
        }
    }
}

/// `--max-hold`: the longest time to hold the lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MaxHold {
    length: Duration,
    end: Instant,
}

impl MaxHold {
    fn new(guards: &Guards, length: Duration) -> Self {
        Self {
            length,
            end: guards.held_since() + length,
        }
    }

    /// Returns true if the guard has used up this limit. The guard shortens its last renewals to
    /// fit the limit, and skips a renewal that would gain little.
    fn is_used_up(self, guards: &Guards, expiry: Duration) -> bool {
        guards.valid_until() + expiry / 20 + Duration::from_millis(10) >= self.end
    }
}

/// `its maximum hold (--max-hold 60s)`.
impl fmt::Display for MaxHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "its maximum hold (--max-hold {:?})", self.length)
    }
}

/// Completes when at most `margin` of the guard's time is left. After a suspension of the machine
/// or this process, that is at once.
pub(crate) async fn until_left(guards: &Guards, margin: Duration) {
    loop {
        let now = SystemClock.now();
        let left = guards.remaining().saturating_sub(margin);
        if left.is_zero() {
            return;
        }

        // The validity shrinks if a node reports that it has no lease, and `lost` fires only when
        // none is left. So this polls, and is late by at most half of the margin.
        let next_check = next_tick(margin / 2).min(now + left);
        tokio::select! {
            biased;
            _ = guards.lost() => return,
            () = SystemClock.sleep_until(next_check) => {}
        }
    }
}

/// Returns the next time for a check that is due every `interval`, or more often. All checks use
/// the same times, so an idle redsync wakes once for all of them.
pub(crate) fn next_tick(interval: Duration) -> Instant {
    let interval = u64::try_from(interval.min(LONGEST_TICK).as_nanos())
        .unwrap_or(u64::MAX)
        .max(1);
    Instant::from_nanos((SystemClock.now().as_nanos() / interval + 1) * interval)
}

pub(crate) const LONGEST_TICK: Duration = Duration::from_millis(650);

/// Returns why the lock was lost: the error of the last renewal, if there was one.
pub(crate) fn cause(lost: &Lost) -> Message {
    const STALLED: &str = "it expired while redsync did not run, for example because of a tight \
                           CPU limit, an overload, a stop signal or a suspended machine";
    lost.cause().map_or_else(|| STALLED.into(), with_next_step)
}
