//! Keeps a lock serving when callers arrive faster than it can serve them (protocol §7).
//!
//! In a long queue, the first waiter is always about to give up. Its grant and its departure cross
//! in transit, and its release hands the lock to the next waiter, who has just left too. The lock
//! is then always held, but no caller gets to run its *work*, the code that it needs the lock for.
//! Networks call this congestion collapse.
//!
//! So under overload, time is slotted, and waiters leave together. Each leaves on the last *tick*
//! of the wall clock before its deadline. The first waiter that stays has a whole tick to receive
//! its grant, and all nodes choose the same one. No safety rule depends on this.
//!
//! A caller that is cancelled from outside has a deadline that the client does not know. The client
//! estimates it from the callers that were cancelled before; queueing theory calls that time their
//! *patience*. A waiter leaves shortly before the patience runs out, and returns with its ticket if
//! it is still alive afterwards.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::{Instant, Ticket};

/// What one client knows about the load on one lock.
///
/// The client records each caller that gives up, and each handover that was wasted. It then asks
/// for the [`departure`](Self::departure) of each waiter.
#[derive(Debug, Default)]
pub struct LoadMonitor {
    /// When the overload began. `None` without overload.
    overloaded_since: Option<Instant>,
    /// The handovers that were wasted in this overload. Before it, those of the latest series.
    missed_hand_overs: u64,
    last_miss: Instant,
    /// The latest callers that gave up, oldest first.
    give_ups: VecDeque<GiveUp>,
    /// The time that a caller needs for its work. Zero until a cancellation has interrupted work.
    service_time: Duration,
    /// True from a short wait until the next missed handover.
    is_queue_short: bool,
    starvation: Starvation,
}

/// A caller in the queue.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// Its ticket, which is the wall clock at its arrival.
    pub ticket: Ticket,
    /// When it arrived.
    pub arrived: Instant,
    /// When its wait ends, if it has a limit.
    pub deadline: Option<Instant>,
    /// True if it needs another lock after this one, and so must leave the queue one tick earlier.
    pub needs_another_lock: bool,
    /// True if it has left the queue and returned. It does that only once.
    pub has_returned: bool,
}

/// When a waiter leaves the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Departure {
    /// When it leaves.
    pub at: Instant,
    /// When it enters the queue again. `None` if it stays away, and fails at its deadline.
    pub returns_at: Option<Instant>,
}

/// An overload that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overload {
    /// The time from its detection until the last caller gave up.
    pub duration: Duration,
    /// How many handovers were wasted.
    pub missed_hand_overs: u64,
}

#[derive(Clone, Copy, Debug)]
struct GiveUp {
    at: Instant,
    /// The time since the caller's arrival.
    after: Duration,
    is_cancellation: bool,
}

/// Lets the waiters of a client that is not served stay longer.
///
/// The lock goes to those who stay longest. A waiter leaves early enough to finish its work before
/// it would be cancelled. So the client with the highest estimate for that work leaves first. It
/// would never be served, and never learn that it needs less time.
#[derive(Debug, Default)]
struct Starvation {
    last_grant: Instant,
    /// How many callers have both arrived and given up since the last grant.
    unserved: u32,
    /// True if waiters stay longer, or did so until the last grant.
    has_stayed_longer: bool,
    /// How often such a waiter then lacked the time for its work. Each doubles the backoff.
    failures: u32,
}

impl Starvation {
    /// Returns by how much to divide the time for the work.
    fn divisor(&self) -> u32 {
        let period = GIVE_UPS_UNTIL_STARVED << self.failures.min(16);
        1 << (self.unserved / period).min(16)
    }

    fn record_give_up(&mut self, give_up: GiveUp) {
        let is_unserved = self.last_grant + give_up.after <= give_up.at;
        self.unserved = self.unserved.saturating_add(is_unserved.into());
        self.has_stayed_longer |= self.divisor() > 1;
    }

    fn record_grant(&mut self, now: Instant) {
        self.last_grant = now;
        self.has_stayed_longer = self.divisor() > 1;
        self.unserved = 0;
    }

    fn record_cancelled_work(&mut self) {
        self.failures += u32::from(core::mem::take(&mut self.has_stayed_longer));
    }
}

impl LoadMonitor {
    /// Records that a caller has reached its deadline, and how long it had waited.
    pub fn record_timeout(&mut self, waited: Duration, now: Instant) {
        self.record(GiveUp {
            at: now,
            after: waited,
            is_cancellation: false,
        });
    }

    /// Records that a caller was cancelled, and how long it had waited.
    pub fn record_cancellation(&mut self, waited: Duration, now: Instant) {
        self.record(GiveUp {
            at: now,
            after: waited,
            is_cancellation: true,
        });
    }

    /// Records that the lock was handed to a caller that had just left the queue.
    pub fn record_missed_hand_over(&mut self, now: Instant) {
        self.expire(now);

        if self.overloaded_since.is_none() && now >= self.last_miss + self.quiet_period() {
            // Missed handovers that are far apart do not indicate overload.
            self.missed_hand_overs = 0;
        }
        self.missed_hand_overs += 1;
        self.last_miss = now;
        self.is_queue_short = false;

        if self.missed_hand_overs >= MISSES_UNTIL_OVERLOAD && !self.give_ups.is_empty() {
            self.overloaded_since.get_or_insert(now);
        }
    }

    /// Records that a caller was cancelled while it worked under the lock. Returns true if that
    /// counts as a missed handover, because the wait took most of the caller's time. Work of a
    /// second or more never counts.
    pub fn record_cancelled_work(
        &mut self,
        waited: Duration,
        worked: Duration,
        now: Instant,
    ) -> bool {
        if waited <= worked || worked >= MAX_SERVICE_TIME {
            return false;
        }

        self.starvation.record_cancelled_work();
        self.record_cancellation(waited + worked, now);
        self.record_missed_hand_over(now);

        // The work takes longer than `worked`. As in a backoff, the estimate doubles until it is
        // enough, and so all clients arrive at the same one. It grows no faster, because this
        // work may have been unusually long.
        let most = (self.service_time * 2).max(round_up((waited + worked) / 4));
        self.service_time = round_up(worked).clamp(self.service_time, most);
        true
    }

    /// Records that a caller got the lock, and how long it had waited.
    ///
    /// Waiters that leave early give up, so they alone could keep an overload going. A wait that
    /// is much shorter than theirs shows that the queue has emptied, and that they left in vain.
    pub fn record_grant(&mut self, waited: Duration, now: Instant) {
        let last = self.give_ups.back();
        self.is_queue_short |= last.is_some_and(|last| waited < last.after / 8);
        self.starvation.record_grant(now);
    }

    /// Returns true while waiters leave on ticks: under overload, unless the queue is short.
    pub fn is_shedding(&self, now: Instant) -> bool {
        !self.is_queue_short && self.is_overloaded(now)
    }

    /// Returns true from the detection of an overload until callers no longer give up.
    pub fn is_overloaded(&self, now: Instant) -> bool {
        self.overload_ends_at().is_some_and(|end| now < end)
    }

    /// Returns when the overload ends unless another caller gives up. `None` without overload.
    pub fn overload_ends_at(&self) -> Option<Instant> {
        self.overloaded_since?;
        let last = self.give_ups.back()?;
        Some(last.at + self.quiet_period())
    }

    /// Forgets everything if no caller has given up for a while. Returns the overload that ends
    /// with that, if there was one.
    pub fn expire(&mut self, now: Instant) -> Option<Overload> {
        let last = self.give_ups.back()?.at;
        if now < last + self.quiet_period() {
            return None;
        }

        let former = core::mem::take(self);
        Some(Overload {
            duration: last.saturating_since(former.overloaded_since?),
            missed_hand_overs: former.missed_hand_overs,
        })
    }

    /// Returns when `caller` leaves the queue. `None` if it stays until it is served or gives up,
    /// as every caller does without overload. `round_trip` is that of the slowest node.
    pub fn departure(
        &self,
        caller: &Caller,
        round_trip: Duration,
        now: Instant,
    ) -> Option<Departure> {
        if !self.is_shedding(now) {
            return None;
        }

        let final_departure = caller.deadline.map(|deadline| {
            let limit = deadline.saturating_since(caller.arrived);
            Departure {
                at: last_tick(caller, limit, round_trip),
                returns_at: None,
            }
        });

        let Some(patience) = self.patience(now).filter(|_| !caller.has_returned) else {
            return final_departure;
        };

        // The patience is an estimate, so the caller stays away for a margin on both sides of it.
        // Its work must fit in before the cancellation too.
        let margin = round_trip.max(TIMER_JITTER);
        let for_work = self.service_time.min(patience / 2) / self.starvation.divisor();
        let headroom = margin.min(patience / 2).max(for_work);
        let at = last_tick(caller, patience - headroom, round_trip);
        let returns_at = caller.arrived + patience + margin;
        if returns_at <= now {
            // It has outlived the others already.
            return final_departure;
        }

        match final_departure {
            Some(last) if last.at <= returns_at => Some(Departure {
                at: at.min(last.at),
                returns_at: None,
            }),
            _ => Some(Departure {
                at,
                returns_at: Some(returns_at),
            }),
        }
    }

    fn record(&mut self, give_up: GiveUp) {
        self.expire(give_up.at);
        self.starvation.record_give_up(give_up);

        if self.give_ups.len() == GIVE_UPS_KEPT {
            self.give_ups.pop_front();
        }
        self.give_ups.push_back(give_up);
    }

    /// Estimates after how long the callers at the head of the queue are cancelled. `None` if they
    /// are not.
    ///
    /// The callers at the head have waited longest, so this is a maximum over a sliding window. A
    /// caller that is cancelled much sooner than others time out leaves from the middle of the
    /// queue, and does no harm.
    fn patience(&self, now: Instant) -> Option<Duration> {
        let window = self.quiet_period() * 2;
        let mut longest = Duration::ZERO;
        let mut longest_cancelled = None;
        let is_recent = |give_up: &&GiveUp| now <= give_up.at + window;
        for give_up in self.give_ups.iter().filter(is_recent) {
            longest = longest.max(give_up.after);
            if give_up.is_cancellation {
                longest_cancelled = longest_cancelled.max(Some(give_up.after));
            }
        }

        longest_cancelled.filter(|cancelled| *cancelled >= longest / 2)
    }

    /// Returns how long no caller must give up for the overload to end. With slow work, callers
    /// come and go slowly.
    fn quiet_period(&self) -> Duration {
        QUIET_PERIOD.max(self.service_time * 4)
    }
}

/// Returns the last tick on which `caller` can leave if it may wait for `limit`.
fn last_tick(caller: &Caller, limit: Duration, round_trip: Duration) -> Instant {
    // The lock may lose a round trip on each tick, so a tick lasts for several. It is a power of
    // two, so that clients with different round trips share their ticks. A caller stays for at
    // least half of its limit, or a third if it needs time for another lock.
    let wanted = round_up(MIN_TICK.max(round_trip * ROUND_TRIPS_PER_TICK));
    let longest = if caller.needs_another_lock {
        limit / 3
    } else {
        limit / 2
    };
    let tick = wanted.min(round_down(longest));

    let latest = if caller.needs_another_lock {
        limit.saturating_sub(tick)
    } else {
        limit
    };

    let wall_clock = caller.ticket.as_micros().saturating_add(micros(latest));
    let since_tick = Duration::from_micros(wall_clock % micros(tick));
    caller.arrived + latest.saturating_sub(since_tick)
}

/// Returns the next power of two, in microseconds.
fn round_up(duration: Duration) -> Duration {
    Duration::from_micros(
        micros(duration)
            .checked_next_power_of_two()
            .unwrap_or(1 << 63),
    )
}

/// Returns the previous power of two, in microseconds. At least one.
fn round_down(duration: Duration) -> Duration {
    Duration::from_micros(1 << micros(duration).max(1).ilog2())
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// How many missed handovers show an overload. One or two may be chance.
const MISSES_UNTIL_OVERLOAD: u64 = 3;

/// After so many give-ups without a grant, a client halves the time that it keeps for work.
const GIVE_UPS_UNTIL_STARVED: u32 = 6;

/// The overload ends when no caller has given up for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// The longest work that waiters keep time for. The lock may fall idle while they are away, and
/// they would not notice.
const MAX_SERVICE_TIME: Duration = Duration::from_secs(1);

/// The length of the window for the patience. It is short, so that the timers that a stall has
/// delayed soon stop counting.
const GIVE_UPS_KEPT: usize = 32;

/// How much later than planned a timer may fire.
const TIMER_JITTER: Duration = Duration::from_millis(5);

/// The minimum length of a tick in round trips, unless the caller's limit is too short for that.
const ROUND_TRIPS_PER_TICK: u32 = 8;

/// With shorter ticks, the jitter of timers would spread the departures over the whole tick.
const MIN_TICK: Duration = Duration::from_millis(16);

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
