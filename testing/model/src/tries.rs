//! Callers that try a free lock at the same moment.
//!
//! Three callers ask three nodes, of which one may be down. The vote can split: A, B and C each get
//! one node. A caller without a majority releases what it got. The library's [`Race`] then decides
//! if it asks again. The winner keeps the lock. Pauses are left out, so a caller may ask again any
//! number of times.

use std::sync::LazyLock;
use std::time::Duration;

use redsync_proto::{Outlook, OwnerLabel, Quorum, Race, Token};
use stateright::{Model, Path, Property};

use crate::rules::Rule;

const CALLERS: usize = 3;
const NODES: usize = 3;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tries {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// The number of the token that has each node's lease.
    leases: [Option<usize>; NODES],
    is_last_down: bool,
    /// A caller with a lower number began earlier.
    callers: [Caller; CALLERS],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Caller {
    stage: Stage,
    has_repeated: bool,
    /// The tokens that nodes have named in answer to its present request.
    refusals: [Option<usize>; NODES],
    /// How many nodes have got its present request or release. Each caller is nearest to another
    /// node.
    reached: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Asks,
    Releases {
        asks_again: bool,
    },
    Holds,
    GaveUp,
}

/// The next request of the caller with this number reaches its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step(usize);

/// The first token of each caller, then the one of its latest repeat, then one for each node in
/// place of those between. A token's number is its time.
static TOKENS: LazyLock<Vec<Token>> = LazyLock::new(|| {
    let owner = OwnerLabel::of_process("model", 1);
    (0..((2 + NODES) * CALLERS) as u64)
        .map(|time| Token::drawn([0; Token::RANDOM_BYTES], &owner, time, true))
        .collect()
});

impl Tries {
    pub(crate) const NAME: &str = "simultaneous-tries";
    pub(crate) const WORDS: &str =
        "three callers try a free lock on three nodes, of which one may be down";

    /// Returns a caller's next stage once all nodes have answered.
    fn judge(self, state: &State, number: usize) -> Option<Stage> {
        let (caller, quorum) = (state.callers[number], Quorum::of(NODES).ok()?);
        let named = caller
            .refusals
            .into_iter()
            .flatten()
            .map(|token| Some(TOKENS[token].as_str()));
        let refusals: Vec<_> = named.chain(state.is_last_down.then_some(None)).collect();
        if refusals.len() <= quorum.tolerated() {
            return Some(Stage::Holds);
        }
        let began = match self.broken {
            Some(Rule::TriesKeepTheirAge) => state.token(number),
            _ => number,
        };
        let outlook = Race::new(began as u64, false, Duration::ZERO).outlook(quorum, &refusals);
        let asks_again =
            outlook == Outlook::Split && self.broken != Some(Rule::SplitVotesAreSettled);
        Some(Stage::Releases { asks_again })
    }
}

impl State {
    fn token(&self, number: usize) -> usize {
        number
            + if self.callers[number].has_repeated {
                CALLERS
            } else {
                0
            }
    }

    /// Renames `token` in all answers, so that its number can stand for a new token. That keeps the
    /// world finite.
    fn retire(&mut self, token: usize) {
        for (node, refusal) in self
            .callers
            .iter_mut()
            .flat_map(|caller| caller.refusals.iter_mut().enumerate())
        {
            if *refusal == Some(token) {
                *refusal = Some(token + (1 + node) * CALLERS);
            }
        }
    }

    fn count(&self, stage: Stage) -> usize {
        self.callers
            .iter()
            .filter(|caller| caller.stage == stage)
            .count()
    }

    fn next_node(&self, number: usize) -> usize {
        (number + self.callers[number].reached) % NODES
    }
}

impl Model for Tries {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        [false, true]
            .map(|is_last_down| State {
                is_last_down,
                ..State::default()
            })
            .into()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let is_busy =
            |number: &usize| !matches!(state.callers[*number].stage, Stage::Holds | Stage::GaveUp);
        steps.extend((0..CALLERS).filter(is_busy).map(Step));
    }

    fn next_state(&self, before: &State, Step(number): Step) -> Option<State> {
        let mut state = *before;
        let (token, node) = (state.token(number), state.next_node(number));
        let (caller, lease) = (&mut state.callers[number], &mut state.leases[node]);
        match (caller.stage, *lease) {
            _ if state.is_last_down && node == NODES - 1 => {}
            (Stage::Asks, None) => *lease = Some(token),
            (Stage::Asks, other) => caller.refusals[node] = other,
            _ => *lease = lease.filter(|holder| *holder != token),
        }
        caller.reached += 1;
        if caller.reached == NODES {
            let Caller {
                stage,
                has_repeated,
                ..
            } = *caller;
            let (stage, has_repeated) = match stage {
                Stage::Asks => (self.judge(&state, number)?, has_repeated),
                Stage::Releases { asks_again: true } => (Stage::Asks, true),
                _ => (Stage::GaveUp, false),
            };
            if stage == Stage::Asks {
                state.retire(number + CALLERS);
            }
            state.callers[number] = Caller {
                stage,
                has_repeated,
                ..Caller::default()
            };
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a free lock has a winner", |_, state: &State| {
                state.count(Stage::GaveUp) < CALLERS
            }),
            // SAFETY: mutual exclusion.
            Property::always("at most one caller wins", |_, state: &State| {
                state.count(Stage::Holds) <= 1
            }),
            Property::sometimes("wins after a split vote", |_, state: &State| {
                state
                    .callers
                    .iter()
                    .any(|caller| caller.stage == Stage::Holds && caller.has_repeated)
            }),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let words = |(state, step): (State, Option<Step>)| {
        let Step(number) = step?;
        let what = if state.callers[number].stage == Stage::Asks {
            "asks"
        } else {
            "releases on"
        };
        Some(format!(
            "{} {what} node {}",
            ["A", "B", "C"][number],
            state.next_node(number) + 1
        ))
    };
    path.into_vec().into_iter().filter_map(words).collect()
}
