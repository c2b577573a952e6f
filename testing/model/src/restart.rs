//! A single server that restarts while callers wait, without the restart guard, which makes every
//! client ignore a restarted server's grants until earlier leases have expired.
//!
//! A holds the lock, and B and C ask for it again and again. The server restarts once, with all its
//! data or with none. Each caller's [`Witness`] remembers the holder that it saw. After the
//! restart, such a caller ignores grants until that holder's lease must have expired, unless it
//! sees the same holder again. A "newcomer" saw no holder before the restart, so it trusts any
//! grant. Requests take no time: the main model checks their delays.

use std::time::Duration;

use redsync_proto::{ServerRun, Witness};
use stateright::{Model, Path, Property};

use crate::rules::Rule;
use crate::time::{self, TICK};

const NAMES: [&str; 3] = ["A", "B", "C"];

const EXPIRY: u8 = 3;

/// The search ends after this tick.
const LAST_TICK: u8 = 2 * EXPIRY + 1;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restart {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    now: u8,
    /// The lock's key on the server: the index of its owner, and the tick at which it expires.
    key: Option<(usize, u8)>,
    /// When the server restarted, and whether it kept its data.
    restart: Option<(u8, bool)>,
    callers: [Caller; 3],
    /// True once a caller that saw a holder before the restart has taken the lock while another
    /// still held it.
    has_witness_overlapped: bool,
    /// True once a caller has ignored a grant without a reason: it saw no holder before the
    /// restart, or saw the same one afterwards.
    ignored_valid_grant: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Caller {
    is_done: bool,
    /// The caller believes that it holds the lock until this tick.
    valid_until: Option<u8>,
    witness: Witness,
    /// The last holder that the caller saw before the restart.
    seen_holder: Option<SeenHolder>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SeenHolder {
    index: usize,
    /// True if the caller saw it again after the restart, which shows that the data survived.
    seen_after_restart: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    /// A waiter requests the lock, or a holder renews it.
    Request(usize),
    /// A holder releases the lock, or a waiter gives up.
    Leave(usize),
    Restart {
        keeps_data: bool,
    },
}

impl Restart {
    pub(crate) const NAME: &str = "one-restarts";
    pub(crate) const WORDS: &str =
        "one server restarts under a holder and two waiters; no restart guard";

    /// Sends one caller's request for the lock, and applies the reply.
    fn request(self, state: &mut State, index: usize) {
        let run = ServerRun {
            number: state.restart.is_some().into(),
            uptime: TICK * u32::from(state.now - state.restart.map_or(0, |(at, _)| at)),
        };
        let (holder, has_rival) = (state.holder(), state.active_holders() > 0);
        let caller = &mut state.callers[index];
        if let Some(holder) = holder.filter(|holder| *holder != index) {
            caller.seen_holder = match state.restart {
                None => Some(SeenHolder {
                    index: holder,
                    seen_after_restart: false,
                }),
                Some(_) => caller.seen_holder.map(|seen| SeenHolder {
                    seen_after_restart: seen.seen_after_restart || seen.index == holder,
                    ..seen
                }),
            };
            match self.broken {
                Some(Rule::WitnessesDoubtRestarts) => return,
                Some(Rule::OnlyTheSameHolderEndsDoubt) => caller.witness = Witness::default(),
                Some(Rule::TheSameHolderEndsDoubt) if state.restart.is_some() => return,
                _ => {}
            }
            return caller.witness.saw(NAMES[holder], run);
        }
        // A caller keeps the key even if it ignores the grant.
        state.key = Some((index, state.now + EXPIRY));
        let uptime = caller.witness.uptime(run);
        if time::quarantine(EXPIRY)
            .vote(uptime, Duration::ZERO)
            .is_ok()
        {
            caller.valid_until = Some(state.now + EXPIRY);
            state.has_witness_overlapped |= has_rival && caller.seen_holder.is_some();
        } else {
            state.ignored_valid_grant |= caller
                .seen_holder
                .is_none_or(|seen| seen.seen_after_restart);
        }
    }
}

impl State {
    fn holder(&self) -> Option<usize> {
        self.key
            .filter(|(_, until)| self.now < *until)
            .map(|(holder, _)| holder)
    }

    fn believes_it_holds(&self, index: usize) -> bool {
        self.callers[index]
            .valid_until
            .is_some_and(|until| self.now < until)
    }

    fn active_holders(&self) -> usize {
        (0..NAMES.len())
            .filter(|index| self.believes_it_holds(*index))
            .count()
    }

    /// True if a caller that never saw a holder before the restart has got the lock since. Only the
    /// restart guard would have stopped it.
    fn has_newcomer(&self) -> bool {
        self.restart.is_some()
            && self.callers[1..]
                .iter()
                .any(|it| it.seen_holder.is_none() && it.valid_until.is_some())
    }

    fn leave(&mut self, index: usize) {
        self.key.take_if(|(holder, _)| *holder == index);
        self.callers[index] = Caller {
            is_done: true,
            ..Caller::default()
        };
    }
}

impl Model for Restart {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        self.request(&mut state, 0);
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend((state.now < LAST_TICK).then_some(Step::Tick));
        for index in (0..NAMES.len()).filter(|index| !state.callers[*index].is_done) {
            steps.extend([Step::Request(index), Step::Leave(index)]);
        }
        if state.restart.is_none() {
            steps.extend([true, false].map(|keeps_data| Step::Restart { keeps_data }));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Tick => state.now += 1,
            Step::Request(index) if state.callers[index].valid_until.is_none() => {
                self.request(&mut state, index);
            }
            Step::Request(index)
                if state.believes_it_holds(index) && state.holder() == Some(index) =>
            {
                let until = state.now + EXPIRY;
                (state.key, state.callers[index].valid_until) = (Some((index, until)), Some(until));
            }
            // A holder whose renewal fails has lost the lock.
            Step::Request(index) | Step::Leave(index) => state.leave(index),
            Step::Restart { keeps_data } => {
                (state.restart, state.key) = (
                    Some((state.now, keeps_data)),
                    state.key.filter(|_| keeps_data),
                );
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "a caller that saw a holder never starts beside one",
                |_, state: &State| !state.has_witness_overlapped,
            ),
            Property::always(
                "only a newcomer makes a second holder",
                |_, state: &State| state.active_holders() < 2 || state.has_newcomer(),
            ),
            Property::always(
                "no caller doubts a server without a reason",
                |_, state: &State| !state.ignored_valid_grant,
            ),
            Property::sometimes(
                "a waiter gets the lock after the server lost its data",
                |_, state: &State| {
                    matches!(state.restart, Some((_, false)))
                        && state.believes_it_holds(1)
                        && state.callers[1].seen_holder.is_some()
                },
            ),
            // The known limitation: without the restart guard, two holders remain possible.
            Property::sometimes("a newcomer starts beside the holder", |_, state: &State| {
                state.active_holders() > 1
            }),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let words = |step: Step| match step {
        Step::Tick => "time passes".to_owned(),
        Step::Request(index) => format!("{} requests or renews the lock", NAMES[index]),
        Step::Leave(index) => format!("{} releases the lock, or gives up", NAMES[index]),
        Step::Restart { keeps_data: true } => "the server restarts with its data".to_owned(),
        Step::Restart { keeps_data: false } => "the server restarts without its data".to_owned(),
    };
    path.into_actions().into_iter().map(words).collect()
}
