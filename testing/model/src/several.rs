//! Several names at once.
//!
//! A caller first asks for all its names at once. If some are taken, it keeps the names before the
//! first of them, in their order, and gives the others back. It then waits in the queue for each
//! missing name in turn. So it only waits for a name that comes after all that it keeps, and no
//! circle of waiting callers can arise.
//!
//! Three callers want two of three names each. Each name is a lock on one node, with a queue by
//! tickets: the other models check that. A client may lose one name while it waits for another.

use std::array::from_fn;

use stateright::{Model, Path, Property};

use crate::rules::Rule;

/// The lock names that each caller requests, in its own order.
const WANTED_NAMES: [[usize; 2]; CALLERS] = [[0, 1], [1, 2], [2, 0]];
const CALLERS: usize = 3;
const NAMES: usize = 3;

/// The maximum number of locks that are lost in one execution.
const LOSSES: u8 = 1;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MultiLockModel {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    locks: [Lock; NAMES],
    /// The caller with the lower number has the lower ticket.
    callers: [Caller; CALLERS],
    losses: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Lock {
    holder: Option<usize>,
    /// True if the holder has sent its release.
    release_sent: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Caller {
    stage: Stage,
    /// The locks that the caller believes it holds.
    has: [bool; NAMES],
    /// How often it has asked for each name.
    requests: [u8; NAMES],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    /// It asks for all names. Each flag is true once that name's node has answered.
    Asks([bool; NAMES]),
    /// It is about to ask for its next name.
    AboutToRequest,
    /// It waits in the queue for its next name.
    Waits,
    Works,
    #[default]
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A name's node answers the first request of a caller.
    Ask(usize, usize),
    /// A caller asks for its next name, and for a place in the queue.
    Enter(usize),
    /// A release arrives. The first waiter gets the name.
    Release(usize),
    /// A caller has done its work, and releases all names.
    Finish(usize),
    /// A caller loses a name while it waits for another.
    Lose(usize, usize),
}

impl MultiLockModel {
    pub(crate) const NAME: &str = "several-names";
    pub(crate) const WORDS: &str = "three callers that want two of three names each";

    fn keeps(self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// The names of a caller, in the order in which it waits for them.
    fn names(self, caller: usize) -> [usize; 2] {
        let mut names = WANTED_NAMES[caller];
        if self.keeps(Rule::NamesAreSorted) {
            names.sort_unstable();
        }
        names
    }

    fn next_name(self, state: &State, caller: usize) -> Option<usize> {
        self.names(caller)
            .into_iter()
            .find(|name| !state.callers[caller].has[*name])
    }

    /// Gives back the names that a caller has after its first missing one.
    fn keep_prefix(self, state: &mut State, caller: usize) {
        let has = state.callers[caller].has;
        let later = self.names(caller).into_iter().skip_while(|name| has[*name]);
        later.for_each(|name| state.give_back(caller, name));
    }

    /// Lets a caller that got an answer work, or go on with its next name.
    fn advance(self, state: &mut State, caller: usize) {
        let is_complete = self.next_name(state, caller).is_none();
        state.callers[caller].stage = if is_complete {
            Stage::Works
        } else {
            Stage::AboutToRequest
        };
    }

    /// Frees `name`, or hands it to the waiter with the lowest ticket.
    fn free(self, state: &mut State, name: usize) {
        let waits = |caller: &usize| {
            state.callers[*caller].stage == Stage::Waits
                && self.next_name(state, *caller) == Some(name)
        };
        let next = (0..CALLERS).find(waits);
        state.locks[name] = Lock {
            holder: next,
            release_sent: false,
        };
        if let Some(next) = next {
            state.callers[next].has[name] = true;
            self.advance(state, next);
        }
    }

    /// Handles the last answer to a caller's first requests.
    fn finish_first_requests(self, state: &mut State, caller: usize) {
        if self.next_name(state, caller).is_some() {
            if !self.keeps(Rule::ConflictsKeepAPrefix) {
                WANTED_NAMES[caller]
                    .into_iter()
                    .for_each(|name| state.give_back(caller, name));
                state.callers[caller].stage = Stage::Asks([false; NAMES]);
                return;
            }
            if self.keeps(Rule::OnlyAPrefixIsKept) {
                self.keep_prefix(state, caller);
            }
        }
        self.advance(state, caller);
    }
}

impl State {
    /// True if the caller gets `name`, which it asks for.
    fn acquire(&mut self, caller: usize, name: usize) -> bool {
        self.callers[caller].requests[name] += 1;
        let is_free = self.locks[name].holder.is_none();
        if is_free {
            self.locks[name].holder = Some(caller);
            self.callers[caller].has[name] = true;
        }
        is_free
    }

    fn give_back(&mut self, caller: usize, name: usize) {
        let lock = &mut self.locks[name];
        lock.release_sent |=
            std::mem::take(&mut self.callers[caller].has[name]) && lock.holder == Some(caller);
    }

    fn works_under(&self, caller: usize, name: usize) -> bool {
        self.callers[caller].stage == Stage::Works && WANTED_NAMES[caller].contains(&name)
    }
}

impl Model for MultiLockModel {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let caller = Caller {
            stage: Stage::Asks([false; NAMES]),
            ..Caller::default()
        };
        vec![State {
            callers: [caller; CALLERS],
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, caller) in state.callers.iter().enumerate() {
            match caller.stage {
                Stage::Asks(answered) => {
                    let open = WANTED_NAMES[number]
                        .into_iter()
                        .filter(|name| !answered[*name]);
                    steps.extend(open.map(|name| Step::Ask(number, name)));
                }
                Stage::AboutToRequest => steps.push(Step::Enter(number)),
                Stage::Works => steps.push(Step::Finish(number)),
                Stage::Waits | Stage::Done => {}
            }
            if matches!(caller.stage, Stage::AboutToRequest | Stage::Waits) && state.losses < LOSSES
            {
                steps.extend(
                    (0..NAMES)
                        .filter(|name| caller.has[*name])
                        .map(|name| Step::Lose(number, name)),
                );
            }
        }
        steps.extend(
            (0..NAMES)
                .filter(|name| state.locks[*name].release_sent)
                .map(Step::Release),
        );
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        match step {
            Step::Ask(caller, name) => {
                state.acquire(caller, name);
                if let Stage::Asks(answered) = &mut state.callers[caller].stage {
                    answered[name] = true;
                    if WANTED_NAMES[caller].iter().all(|name| answered[*name]) {
                        self.finish_first_requests(&mut state, caller);
                    }
                }
            }
            Step::Enter(caller) => {
                let name = self.next_name(&state, caller)?;
                match state.acquire(caller, name) {
                    true => self.advance(&mut state, caller),
                    false => state.callers[caller].stage = Stage::Waits,
                }
            }
            Step::Release(name) => self.free(&mut state, name),
            Step::Finish(caller) => {
                WANTED_NAMES[caller]
                    .into_iter()
                    .for_each(|name| state.give_back(caller, name));
                state.callers[caller].stage = Stage::Done;
            }
            Step::Lose(caller, name) => {
                state.losses += 1;
                if self.keeps(Rule::LostNamesAreTakenAgain) {
                    state.callers[caller].has[name] = false;
                    state.callers[caller].stage = Stage::AboutToRequest;
                    self.keep_prefix(&mut state, caller);
                }
                self.free(&mut state, name);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // SAFETY: mutual exclusion.
            Property::always(
                "one caller works under a name at a time",
                |_, state: &State| {
                    let workers = |name| {
                        (0..CALLERS)
                            .filter(|caller| state.works_under(*caller, name))
                            .count()
                    };
                    (0..NAMES).all(|name| workers(name) <= 1)
                },
            ),
            Property::always(
                "some caller can go on until all are done",
                |world: &Self, state: &State| {
                    let mut steps = Vec::new();
                    world.actions(state, &mut steps);
                    steps.iter().any(|step| !matches!(step, Step::Lose(..)))
                        || state
                            .callers
                            .iter()
                            .all(|caller| caller.stage == Stage::Done)
                },
            ),
            // With the property above, every call ends.
            Property::always(
                "a caller asks for a name twice, and again after a loss",
                |_, state: &State| {
                    state
                        .callers
                        .iter()
                        .flat_map(|caller| caller.requests)
                        .all(|times| times <= 2 + state.losses)
                },
            ),
            Property::sometimes("gets all names at once", |_, state: &State| {
                state
                    .callers
                    .iter()
                    .any(|it| it.stage == Stage::Works && it.requests.iter().all(|it| *it < 2))
            }),
            Property::sometimes(
                "keeps a name while it waits for another",
                |_, state: &State| {
                    state
                        .callers
                        .iter()
                        .any(|caller| caller.stage == Stage::Waits && caller.has.contains(&true))
                },
            ),
            Property::sometimes("works after a loss", |_, state: &State| {
                let has_lost = |caller: &Caller| caller.requests.contains(&3);
                state
                    .callers
                    .iter()
                    .any(|caller| caller.stage == Stage::Works && has_lost(caller))
            }),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let caller = |number: usize| ["A", "B", "C"][number];
    let states = path.clone().into_states();
    let words = |(step, after): (Step, &State)| {
        let what = match step {
            Step::Ask(number, name) => format!("{} asks for name {}", caller(number), name + 1),
            Step::Enter(number) => format!("{} asks for its next name", caller(number)),
            Step::Release(name) => {
                format!("name {} is released; the first waiter gets it", name + 1)
            }
            Step::Finish(number) => format!(
                "{} has done its work, and releases its names",
                caller(number)
            ),
            Step::Lose(number, name) => format!("{} loses name {}", caller(number), name + 1),
        };
        let holders: [&str; NAMES] = from_fn(|name| after.locks[name].holder.map_or("-", caller));
        format!("{what} [{}]", holders.join(" "))
    };
    path.into_actions()
        .into_iter()
        .zip(&states[1..])
        .map(words)
        .collect()
}
