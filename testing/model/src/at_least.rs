//! A lock that stays closed after an early release: `hold_at_least`.
//!
//! Three callers start the same short job. The first one releases the lock early. Until its
//! shortest hold (`AT_LEAST` ticks from its grant) is over, the lock is *closed*: no other caller
//! gets the lock, even if the node restarts without its data. The lock is on one node, with a
//! queue: the other models check majorities.

use stateright::{Model, Path, Property};

use crate::rules::Rule;
use crate::time::{self, TICK};

const CALLERS: usize = 3;

/// The shortest time between the starts of two holders.
const AT_LEAST: u8 = 4;

/// How long a crashed holder keeps its lease. A holder that works renews it.
const EXPIRY: u8 = 2;

/// The longest time that the work takes.
const LONGEST_WORK: u8 = 5;

/// The end of the search, late enough for each caller to get the lock.
const LAST_TICK: u8 = CALLERS as u8 * LONGEST_WORK + AT_LEAST;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AtLeast {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    now: u8,
    /// The first tick at which the node can grant the lock again, unless a caller still holds it.
    free_from: u8,
    has_restarted: bool,
    /// The caller with the lower number is first in the queue.
    callers: [Caller; CALLERS],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Caller {
    #[default]
    Waits,
    /// It got the lock at this time.
    Works(u8),
    /// It got the lock at this time, and has released it.
    Done(u8),
    Crashed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Time passes.
    Tick,
    /// The node grants the lock to the first waiter.
    Grant(usize),
    /// A holder releases the lock.
    Release(usize),
    /// A holder crashes.
    Crash(usize),
    /// The node restarts, and forgets that the lock is closed.
    Restart,
}

impl AtLeast {
    pub(crate) const NAME: &str = "at-least";
    pub(crate) const WORDS: &str =
        "three callers of a short job; each keeps the lock closed for a while";

    /// Returns the first tick at which a lock that is released now can be granted again. `since` is
    /// when its holder acquired it.
    fn next_grant_time(self, since: u8, now: u8) -> u8 {
        match self.broken {
            Some(Rule::QueuesStayClosed) => now,
            Some(Rule::LocksCloseForTheRest) => now + EXPIRY,
            _ => now.max(since + AT_LEAST),
        }
    }

    /// For how many ticks the library ignores the restarted node.
    fn quarantine(self) -> u8 {
        let longest = match self.broken {
            Some(Rule::QuarantinesCoverClosedLocks) => EXPIRY,
            _ => AT_LEAST.max(EXPIRY),
        };
        let wait = time::quarantine_length(longest).as_duration();
        (wait.as_millis() / TICK.as_millis()) as u8
    }
}

impl State {
    fn worker(&self) -> Option<(usize, u8)> {
        let works = |(number, caller): (usize, &Caller)| match caller {
            Caller::Works(since) => Some((number, *since)),
            _ => None,
        };
        self.callers.iter().enumerate().find_map(works)
    }

    /// Returns the acquisition times of the callers that have not crashed.
    fn starts(&self) -> Vec<u8> {
        let started = |caller: &Caller| match caller {
            Caller::Works(since) | Caller::Done(since) => Some(*since),
            Caller::Waits | Caller::Crashed => None,
        };
        self.callers.iter().filter_map(started).collect()
    }

    /// The waiter that the node grants the lock to now.
    fn next(&self) -> Option<usize> {
        let is_free = self.worker().is_none() && self.free_from <= self.now;
        self.callers
            .iter()
            .position(|caller| *caller == Caller::Waits)
            .filter(|_| is_free)
    }
}

impl Model for AtLeast {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if let Some((worker, since)) = state.worker() {
            steps.extend([Step::Release(worker), Step::Crash(worker)]);
            if state.now < since + LONGEST_WORK {
                steps.push(Step::Tick);
            }
        } else if let Some(next) = state.next() {
            steps.push(Step::Grant(next));
        } else if state.now < LAST_TICK {
            steps.push(Step::Tick);
        }
        if state.worker().is_none() && !state.has_restarted {
            steps.push(Step::Restart);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        match (step, before.worker()) {
            (Step::Tick, _) => state.now += 1,
            (Step::Grant(caller), _) => state.callers[caller] = Caller::Works(state.now),
            (Step::Release(caller), Some((_, since))) => {
                state.callers[caller] = Caller::Done(since);
                state.free_from = self.next_grant_time(since, state.now);
            }
            (Step::Crash(caller), Some(_)) => {
                state.callers[caller] = Caller::Crashed;
                state.free_from = state.now + EXPIRY;
            }
            (Step::Restart, _) => {
                (state.free_from, state.has_restarted) = (state.now + self.quarantine(), true);
            }
            (Step::Release(_) | Step::Crash(_), None) => return None,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // Callers get the lock in the order of their numbers.
            Property::always(
                "nobody gets a lock before its shortest hold is over",
                |_, state: &State| {
                    state
                        .starts()
                        .windows(2)
                        .all(|pair| pair[1] >= pair[0] + AT_LEAST)
                },
            ),
            Property::always("everybody gets the lock in the end", |_, state: &State| {
                state.now < LAST_TICK || !state.callers.contains(&Caller::Waits)
            }),
            Property::sometimes(
                "a waiter gets the lock when the hold ends",
                |_, state: &State| {
                    state
                        .starts()
                        .windows(2)
                        .any(|pair| pair[1] == pair[0] + AT_LEAST)
                },
            ),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let caller = |number: usize| ["A", "B", "C"][number];
    let words = |step: Step| match step {
        Step::Tick => "time passes".to_owned(),
        Step::Grant(number) => format!("the node grants the lock to {}", caller(number)),
        Step::Release(number) => format!("{} releases the lock", caller(number)),
        Step::Crash(number) => format!("{} crashes", caller(number)),
        Step::Restart => "the node restarts without its data".to_owned(),
    };
    path.into_actions().into_iter().map(words).collect()
}
