//! Defines the state machine of one attempt: from a token's first request until the client holds
//! the lock or gives the token up.
//!
//! The client passes each reply to its [`Leases`], and then calls [`Course::step`] for its next
//! action. The model checker runs that loop. The library knows its phase, so it calls the two parts of
//! `step` that make a [`Decision`]. [`Setbacks`] computes the backoff between the attempts of one waiter.

use core::time::Duration;

use crate::client::leases::{Leases, NextMove, Standing};
use crate::{Fence, Fenced, Instant, Quorum, Verdict};

/// The state machine of one attempt to acquire a lock, with one token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Course {
    phase: Phase,
    quorum: Quorum,
    waits: bool,
    is_fenced: bool,
    /// How many rounds of raising the fence counters there were, and how many nodes did not reply
    /// to them.
    rounds: usize,
    silent: usize,
}

/// The states of a [`Course`], in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The client asks all nodes for the lease.
    Asking,
    /// It waits in the queue.
    Waiting,
    /// It holds the lock, and makes the nodes agree on a fence.
    Agreeing,
    /// The caller has the guard.
    Held,
    /// The client has released the token, or given it up.
    Ended,
}

/// The client's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It waits for replies and pushes.
    Wait,
    /// It enters the queue of each node that has not granted the lease.
    Enter,
    /// It raises the nodes' counters to this number, and then calls [`Course::raised`].
    Raise(Fence),
    /// It hands the lock to the caller, with this fence.
    Hold(Option<Fence>),
    /// It releases the token. A waiter draws a new one, and keeps its ticket.
    GiveUp(Setback),
}

/// The [`Step`]s that can follow a majority's agreement, or end a wait in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// See [`Step::Raise`].
    Raise(Fence),
    /// See [`Step::Hold`].
    Hold(Option<Fence>),
    /// See [`Step::GiveUp`].
    GiveUp(Setback),
}

impl From<Decision> for Step {
    fn from(decision: Decision) -> Self {
        match decision {
            Decision::Raise(number) => Self::Raise(number),
            Decision::Hold(fence) => Self::Hold(fence),
            Decision::GiveUp(setback) => Self::GiveUp(setback),
        }
    }
}

/// A failure reason: why an attempt failed, so that the client gives its token up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setback {
    /// No majority has agreed to its last request.
    Refused,
    /// The leases ended before it could use them.
    Expired,
    /// The reply to a yield was lost, so the node may still take the lease back at any time.
    LostYield,
    /// No majority has reported a fence counter.
    Uncounted,
    /// The fence counters did not reach a common value in time.
    Diverged,
}

impl Course {
    /// Starts an attempt with a new token. If the lock is taken and `waits` is true, the client
    /// enters the queue.
    pub const fn new(quorum: Quorum, waits: bool, is_fenced: bool) -> Self {
        Self {
            phase: Phase::Asking,
            quorum,
            waits,
            is_fenced,
            rounds: 0,
            silent: 0,
        }
    }

    /// Returns the client's next action at `now`. `verdict` is that of the last request to all
    /// nodes. A waiter that skips the request to acquire, and enters the queue directly, passes
    /// [`Verdict::OutOfReach`].
    pub fn step(&mut self, leases: &mut Leases, verdict: Verdict, now: Instant) -> Step {
        let step = match (self.phase, verdict) {
            (Phase::Waiting, _) => self
                .decide_in_queue(leases, now)
                .map_or(Step::Wait, Step::from),
            (Phase::Held | Phase::Ended, _) | (_, Verdict::Open) => Step::Wait,
            (Phase::Asking, Verdict::OutOfReach) if self.waits => Step::Enter,
            (_, Verdict::OutOfReach) => Step::GiveUp(Setback::Refused),
            (_, Verdict::Reached) => self.decide(leases, now).into(),
        };

        self.take(step);
        step
    }

    /// Returns the next action after a majority has agreed to the last request. The client must
    /// [`take`](Self::take) it.
    pub fn decide(&self, leases: &mut Leases, now: Instant) -> Decision {
        // SAFETY RULE (protocol §9): a fence is valid only if the nodes agree on it while the
        // client holds the lock.
        if leases.standing(now) == Standing::Held {
            self.agree(leases, now)
        } else if self.phase == Phase::Agreeing {
            Decision::GiveUp(Setback::Diverged)
        } else {
            Decision::GiveUp(Setback::Expired)
        }
    }

    /// Like [`decide`](Self::decide), for a client in the queue. Returns `None` while it must wait.
    pub fn decide_in_queue(&self, leases: &mut Leases, now: Instant) -> Option<Decision> {
        match leases.next_move(now) {
            NextMove::Wait => None,
            NextMove::Hold => Some(self.agree(leases, now)),
            NextMove::StartOver => Some(Decision::GiveUp(Setback::Expired)),
            NextMove::ReplaceToken => Some(Decision::GiveUp(Setback::LostYield)),
        }
    }

    /// Records that the client takes `step`. It may give the token up at any time.
    pub const fn take(&mut self, step: Step) {
        self.phase = match step {
            Step::Wait => self.phase,
            Step::Enter => Phase::Waiting,
            Step::Raise(_) => Phase::Agreeing,
            Step::Hold(_) => Phase::Held,
            Step::GiveUp(_) => Phase::Ended,
        };
    }

    /// Records a round of [`Step::Raise`]. With `moves_on`, the next round stops waiting for one
    /// more node, and aims at the next higher counter.
    pub fn raised(&mut self, moves_on: bool) {
        self.rounds += 1;
        self.silent += usize::from(moves_on);
    }

    /// Returns how many nodes with low counters the client has stopped waiting for.
    pub const fn silent(&self) -> usize {
        self.silent
    }

    /// Returns the current state.
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the next action of a client that holds the lock, and may still need a fence.
    fn agree(&self, leases: &Leases, now: Instant) -> Decision {
        if !self.is_fenced {
            return Decision::Hold(None);
        }

        match Fenced::by(self.quorum, &leases.fences(now), self.silent) {
            Fenced::Agreed(fence) => Decision::Hold(Some(fence)),
            Fenced::Diverged(number) if self.rounds <= 2 * self.quorum.nodes() => {
                Decision::Raise(number)
            }
            Fenced::Diverged(_) => Decision::GiveUp(Setback::Diverged),
            Fenced::Uncounted => Decision::GiveUp(Setback::Uncounted),
        }
    }
}

/// The retry state of a waiter: its backoff between failed attempts, and the rule for when it gives
/// up.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setbacks {
    /// When the current series of failed attempts began.
    since: Option<Instant>,
    /// The last backoff after a refusal or a failure to agree on a fence.
    pause: Duration,
    /// How often [`has_waited`](Self::has_waited) has reset the backoff.
    resets: u32,
}

impl Setbacks {
    /// Returns the backoff after attempt number `tries` failed with `setback`. `None` means giving
    /// up: the caller's deadline `end` has passed, or attempts have been failing for longer than
    /// the `expiry`. A caller with a deadline waits until then for nodes that fail.
    pub fn pause_after(
        &mut self,
        setback: Setback,
        tries: u32,
        expiry: Duration,
        end: Option<Instant>,
        now: Instant,
    ) -> Option<Duration> {
        let pause = match tries.checked_sub(TRIES_WITHOUT_BACKOFF) {
            Some(doublings) => (MIN_BACKOFF * (1 << doublings.min(10))).min(MAX_BACKOFF),
            None => Duration::ZERO,
        };

        let outlasts_failures = setback == Setback::Refused && end.is_some();
        match setback {
            Setback::LostYield => Some(pause),
            _ if end.is_some_and(|end| end <= now) => None,
            _ if now.saturating_since(*self.since.get_or_insert(now)) > expiry
                && !outlasts_failures =>
            {
                None
            }
            Setback::Expired => Some(pause),
            // The nodes may disagree for a while.
            Setback::Refused | Setback::Uncounted | Setback::Diverged => {
                self.pause = (self.pause * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
                Some(pause + self.pause)
            }
        }
    }

    /// Records that the client has waited in the queue for `time`. More than one expiry, and more
    /// than a second, resets the backoff. There are at most three resets, so that a caller whose
    /// grants always fail still gives up.
    pub fn has_waited(&mut self, time: Duration, expiry: Duration) {
        if time > expiry.max(Duration::from_secs(1)) && self.since.is_some() && self.resets < 3 {
            *self = Self {
                resets: self.resets + 1,
                ..Self::default()
            };
        }
    }
}

/// From this attempt on, every failure is followed by a backoff.
const TRIES_WITHOUT_BACKOFF: u32 = 16;
const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u32) -> Instant {
        Instant::default() + SECOND * seconds
    }

    /// Returns the backoff after a second failure at `now`. The first one was at zero, and the expiry is 8 s.
    fn second_pause(setback: Setback, end: Option<Instant>, now: Instant) -> Option<Duration> {
        let mut setbacks = Setbacks::default();
        setbacks.pause_after(setback, 1, SECOND * 8, end, at(0));
        setbacks.pause_after(setback, 2, SECOND * 8, end, now)
    }

    #[test]
    fn a_waiter_gives_up_after_failing_for_an_expiry() {
        for setback in [Setback::Refused, Setback::Expired, Setback::Diverged] {
            assert!(second_pause(setback, None, at(8)).is_some());
            assert_eq!(second_pause(setback, None, at(9)), None);
        }
    }

    #[test]
    fn a_waiter_with_a_limit_outlasts_failing_nodes_until_then() {
        assert!(second_pause(Setback::Refused, Some(at(60)), at(59)).is_some());
        assert_eq!(second_pause(Setback::Refused, Some(at(60)), at(60)), None);
        assert_eq!(second_pause(Setback::Expired, Some(at(60)), at(9)), None);
    }

    #[test]
    fn the_backoff_doubles_after_disagreements_and_after_many_attempts() {
        let pause =
            |setback, tries| Setbacks::default().pause_after(setback, tries, SECOND, None, at(0));

        assert_eq!(
            second_pause(Setback::Diverged, None, at(1)),
            Some(MIN_BACKOFF * 2)
        );
        assert_eq!(pause(Setback::Expired, 15), Some(Duration::ZERO));
        assert_eq!(pause(Setback::Expired, 18), Some(MIN_BACKOFF * 4));
        assert_eq!(pause(Setback::Diverged, 18), Some(MIN_BACKOFF * 5));
        assert_eq!(pause(Setback::LostYield, 100), Some(MAX_BACKOFF));
    }

    #[test]
    fn a_long_wait_in_the_queue_forgives_earlier_failures_three_times() {
        let mut setbacks = Setbacks::default();
        let mut fails_after = |waited, now| {
            setbacks.has_waited(waited, SECOND * 8);
            setbacks
                .pause_after(Setback::Expired, 1, SECOND * 8, None, at(now))
                .is_none()
        };

        assert!(!fails_after(SECOND * 9, 0));
        assert!(fails_after(SECOND * 8, 10));
        let failures = [20, 30, 40, 50].map(|now| fails_after(SECOND * 9, now));
        assert_eq!(failures, [false, false, false, true]);
    }
}
