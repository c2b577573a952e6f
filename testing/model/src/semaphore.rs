//! A semaphore: two slots on three nodes, and callers that want one or both.
//!
//! Each slot is a lock on a majority of the nodes. A caller first asks for the *door*, the lock at
//! which callers queue, and for as many slots as it needs, all at once. If it gets the door and not
//! all of the slots, it keeps the door and waits for any slot on each node. Without the door, it
//! gives everything back and waits for the door. Otherwise A and B could each keep one slot and
//! wait forever for the other.
//!
//! The door is a lock with a queue ordered by ticket, a caller's arrival time: the other models
//! check that. A client may lose it while it waits for slots.
//!
//! A node may also reserve a slot that it sees as free for a waiting caller of one permit, who then
//! leaves the door. Any node may do so for any such caller here, because clients may disagree on
//! which node is the *dispatcher*, the one that makes reservations, and its view may be wrong.

use std::array::from_fn;

use redsync_proto::Quorum;
use stateright::{Model, Path, Property};

use crate::rules::Rule;

const NODES: usize = 3;
const MAJORITY: usize = Quorum::majority_of(NODES);
const SLOTS: usize = 2;
const CALLERS: usize = 3;

/// How often the door, the lock at which a semaphore's callers queue, may be lost in one execution.
const LOSSES: u8 = 1;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Semaphore {
    pub(crate) name: &'static str,
    pub(crate) words: &'static str,
    /// True if the search takes some seconds at most.
    pub(crate) is_quick: bool,
    /// The slots that each caller asks for first. It needs as many, and takes any.
    first: [&'static [usize]; CALLERS],
    /// How many reservations there are in all. With any, the callers begin in the door's queue.
    reservations: u8,
    broken: Option<Rule>,
}

/// All configurations of this model.
pub(crate) const ALL: [Semaphore; 4] = [
    Semaphore {
        name: "semaphore",
        words: "three callers that want one of two slots on three nodes",
        is_quick: true,
        first: [&[0], &[0], &[1]],
        reservations: 0,
        broken: None,
    },
    Semaphore {
        name: "semaphore-both",
        words: "the same, but two of them want both slots",
        is_quick: false,
        first: [&[0], &[0, 1], &[0, 1]],
        reservations: 0,
        broken: None,
    },
    Semaphore {
        name: "semaphore-offers-both",
        words: "nodes reserve a slot for a caller of one permit, beside two callers of both",
        is_quick: true,
        first: [&[0, 1], &[0], &[0, 1]],
        reservations: 1,
        broken: None,
    },
    Semaphore {
        name: "semaphore-offers",
        words: "nodes reserve slots for two callers of one permit, beside a caller of both",
        is_quick: false,
        first: [&[0], &[0, 1], &[0]],
        reservations: 2,
        broken: None,
    },
];

/// Returns the configuration with this name, optionally with one rule broken.
pub(crate) fn named(name: &str, broken: Option<Rule>) -> Option<Semaphore> {
    ALL.into_iter()
        .find(|semaphore| semaphore.name == name)
        .map(|semaphore| Semaphore {
            broken,
            ..semaphore
        })
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    door: Option<usize>,
    nodes: [[Lease; SLOTS]; NODES],
    /// The caller with the lower number has the lower ticket.
    callers: [Caller; CALLERS],
    losses: u8,
    reservations: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Lease {
    holder: Option<usize>,
    /// True if the holder has sent its release.
    release_sent: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Caller {
    stage: Stage,
    /// How often it has begun to wait for slots.
    rounds: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    /// It asks for the door and for its first slots. Each flag is true once that node has answered.
    /// The last flag is for the door's queue.
    Asks([bool; NODES + 1]),
    /// It waits for the door.
    Waits,
    /// It waits for slots.
    WaitsForSlots,
    /// It waits for the slot that was reserved for it, without the door.
    WaitsForReserved(usize),
    /// A rival has that slot, so it waits for any, without the door.
    WaitsForAny,
    Works,
    #[default]
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The door's queue answers the first request of a caller.
    AskForDoor(usize),
    /// A node answers the first requests of a caller.
    Ask(usize, usize),
    /// A caller that waits gets the door.
    Enter(usize),
    /// A node grants a slot to a caller that waits for slots.
    Grant(usize, usize, usize),
    /// A release arrives at a node.
    Release(usize, usize),
    /// A caller gives back the slot that it has on fewer nodes, and asks for all again.
    Yield(usize),
    Finish(usize),
    LoseDoor(usize),
    /// A node reserves a slot for a caller.
    Reserve(usize, usize, usize),
    Widen(usize),
    /// Each node has granted this slot to another caller. None has a majority, so they give it
    /// back, and the nodes grant it to the lowest ticket.
    Converge(usize),
}

impl Semaphore {
    fn keeps(self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// True if the caller has as many slots as it needs.
    fn is_complete(self, state: &State, caller: usize) -> bool {
        let has = |node: usize, slot: usize| state.nodes[node][slot].is_of(caller);
        let needed = self.first[caller].len();
        if self.keeps(Rule::PermitsAreLocks) {
            let is_held =
                |slot: &usize| (0..NODES).filter(|node| has(*node, *slot)).count() >= MAJORITY;
            return (0..SLOTS).filter(is_held).count() >= needed;
        }
        let admits = |node: &usize| (0..SLOTS).filter(|slot| has(*node, *slot)).count() >= needed;
        (0..NODES).filter(admits).count() >= MAJORITY
    }

    /// Lets a caller work if it has what it needs. It gives back what it does not need, and leaves
    /// the door.
    fn start_if_complete(self, state: &mut State, caller: usize) {
        if !self.is_complete(state, caller) {
            return;
        }
        state.callers[caller].stage = Stage::Works;
        state.leave_door(caller);
        if self.keeps(Rule::PermitsAreLocks) {
            let is_held = |slot: &usize| {
                (0..NODES)
                    .filter(|node| state.nodes[*node][*slot].is_of(caller))
                    .count()
                    >= MAJORITY
            };
            let kept: Vec<usize> = (0..SLOTS)
                .filter(is_held)
                .take(self.first[caller].len())
                .collect();
            (0..SLOTS)
                .filter(|slot| !kept.contains(slot))
                .for_each(|slot| state.give_back(caller, slot));
        }
    }

    fn collect(self, state: &mut State, caller: usize) {
        state.callers[caller].stage = Stage::WaitsForSlots;
        if !self.keeps(Rule::DoorsAreKept) {
            state.leave_door(caller);
        }
        self.start_if_complete(state, caller);
        let it = &mut state.callers[caller];
        if it.stage == Stage::WaitsForSlots {
            it.rounds = (it.rounds + 1).min(MAX_ROUNDS);
        }
    }

    /// Handles the last answer to a caller's first requests.
    fn finish_first_requests(self, state: &mut State, caller: usize) {
        if state.door == Some(caller) || !self.keeps(Rule::CollectorsHaveTheDoor) {
            return self.collect(state, caller);
        }
        (0..SLOTS).for_each(|slot| state.give_back(caller, slot));
        state.callers[caller].stage = Stage::Waits;
    }

    fn answer(self, state: &mut State, caller: usize, who: usize) {
        if let Stage::Asks(answered) = &mut state.callers[caller].stage {
            answered[who] = true;
            if answered.iter().all(|it| *it) {
                self.finish_first_requests(state, caller);
            }
        }
    }
}

impl Lease {
    fn is_of(self, caller: usize) -> bool {
        self.holder == Some(caller) && !self.release_sent
    }
}

impl State {
    fn give_back(&mut self, caller: usize, slot: usize) {
        for node in &mut self.nodes {
            node[slot].release_sent |= node[slot].is_of(caller);
        }
    }

    fn leave_door(&mut self, caller: usize) {
        self.door = self.door.filter(|holder| *holder != caller);
    }

    fn take(&mut self, caller: usize, node: usize, slot: usize) {
        let lease = &mut self.nodes[node][slot];
        if lease.holder.is_none() {
            lease.holder = Some(caller);
        }
    }

    fn is_any_free(&self) -> bool {
        self.nodes
            .iter()
            .flatten()
            .any(|lease| lease.holder.is_none() || lease.release_sent)
    }
}

impl Model for Semaphore {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let caller = Caller {
            stage: if self.reservations == 0 {
                Stage::Asks([false; NODES + 1])
            } else {
                Stage::Waits
            },
            rounds: 0,
        };
        vec![State {
            callers: [caller; CALLERS],
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let first_waiter = state
            .callers
            .iter()
            .position(|caller| caller.stage == Stage::Waits);
        steps.extend(
            first_waiter
                .filter(|_| state.door.is_none())
                .map(Step::Enter),
        );
        let free = || {
            let all = (0..NODES).flat_map(|node| (0..SLOTS).map(move |slot| (node, slot)));
            all.filter(|(node, slot)| state.nodes[*node][*slot].holder.is_none())
        };
        for (number, caller) in state.callers.iter().enumerate() {
            let grant = |(node, slot)| Step::Grant(number, node, slot);
            if matches!(caller.stage, Stage::Waits | Stage::WaitsForSlots)
                && state.reservations < self.reservations
                && (self.first[number].len() == 1 || !self.keeps(Rule::ReservationsAreSingle))
            {
                steps.extend(free().map(|(node, slot)| Step::Reserve(number, node, slot)));
            }
            match caller.stage {
                Stage::WaitsForReserved(reserved) => {
                    steps.extend(free().filter(|(_, slot)| *slot == reserved).map(grant));
                    let is_held_by = |rival: usize| {
                        let nodes = state
                            .nodes
                            .iter()
                            .filter(|node| node[reserved].is_of(rival));
                        rival != number && nodes.count() >= MAJORITY
                    };
                    if (0..CALLERS).any(is_held_by) || self.first[number].len() > 1 {
                        steps.push(Step::Widen(number));
                    }
                }
                Stage::WaitsForAny => steps.extend(free().map(grant)),
                Stage::Asks(answered) => {
                    let open = (0..NODES).filter(|node| !answered[*node]);
                    steps.extend(open.map(|node| Step::Ask(number, node)));
                    steps.extend((!answered[NODES]).then_some(Step::AskForDoor(number)));
                }
                Stage::WaitsForSlots => {
                    steps.extend(free().map(grant));
                    if state.door == Some(number) && state.losses < LOSSES {
                        steps.push(Step::LoseDoor(number));
                    }
                    if !self.keeps(Rule::CollectorsHaveTheDoor) && !state.is_any_free() {
                        steps.push(Step::Yield(number));
                    }
                }
                Stage::Works => steps.push(Step::Finish(number)),
                Stage::Waits | Stage::Done => {}
            }
        }
        let is_split = |slot: &usize| {
            (0..CALLERS).all(|caller| state.nodes.iter().any(|node| node[*slot].is_of(caller)))
        };
        if state.reservations > 0 {
            steps.extend((0..SLOTS).filter(is_split).map(Step::Converge));
        }
        for (node, slots) in state.nodes.iter().enumerate() {
            let returned = (0..SLOTS).filter(|slot| slots[*slot].release_sent);
            steps.extend(returned.map(|slot| Step::Release(node, slot)));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        match step {
            Step::AskForDoor(caller) => {
                state.door = state.door.or(Some(caller));
                self.answer(&mut state, caller, NODES);
            }
            Step::Ask(caller, node) => {
                self.first[caller]
                    .iter()
                    .for_each(|slot| state.take(caller, node, *slot));
                self.answer(&mut state, caller, node);
            }
            Step::Enter(caller) => {
                state.door = Some(caller);
                self.collect(&mut state, caller);
            }
            Step::Grant(caller, node, slot) => {
                state.take(caller, node, slot);
                self.start_if_complete(&mut state, caller);
            }
            Step::Reserve(caller, node, slot) => {
                state.reservations += 1;
                state.leave_door(caller);
                (0..SLOTS).for_each(|slot| state.give_back(caller, slot));
                if self.keeps(Rule::ReservationsAreNoPermits) {
                    // It ends at any time, and the caller then competes for the lease.
                    state.nodes[node][slot] = Lease {
                        holder: Some(caller),
                        release_sent: true,
                    };
                    state.callers[caller].stage = Stage::WaitsForReserved(slot);
                } else {
                    state.take(caller, node, slot);
                    state.callers[caller].stage = Stage::Works;
                }
            }
            Step::Converge(slot) => {
                for node in &mut state.nodes {
                    node[slot].holder = Some(0);
                }
                self.start_if_complete(&mut state, 0);
            }
            Step::Widen(caller) => state.callers[caller].stage = Stage::WaitsForAny,
            Step::Release(node, slot) => state.nodes[node][slot] = Lease::default(),
            Step::Yield(caller) => {
                let count = |slot: &usize| {
                    state
                        .nodes
                        .iter()
                        .filter(|node| node[*slot].is_of(caller))
                        .count()
                };
                let fewer = (0..SLOTS)
                    .filter(|slot| count(slot) > 0)
                    .min_by_key(count)?;
                state.give_back(caller, fewer);
                self.collect(&mut state, caller);
            }
            Step::Finish(caller) => {
                (0..SLOTS).for_each(|slot| state.give_back(caller, slot));
                state.callers[caller].stage = Stage::Done;
            }
            Step::LoseDoor(caller) => {
                state.losses += 1;
                state.leave_door(caller);
                if self.keeps(Rule::LostDoorsEndTheWait) {
                    (0..SLOTS).for_each(|slot| state.give_back(caller, slot));
                    state.callers[caller].stage = Stage::Waits;
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // SAFETY: the limit.
            Property::always(
                "no more permits than slots are in use",
                |world: &Self, state: &State| {
                    let working =
                        (0..CALLERS).filter(|caller| state.callers[*caller].stage == Stage::Works);
                    working
                        .map(|caller| world.first[caller].len())
                        .sum::<usize>()
                        <= SLOTS
                },
            ),
            Property::always(
                "some caller can go on until all are done",
                |world: &Self, state: &State| {
                    let mut steps = Vec::new();
                    world.actions(state, &mut steps);
                    steps
                        .iter()
                        .any(|step| !matches!(step, Step::LoseDoor(..) | Step::Reserve(..)))
                        || state
                            .callers
                            .iter()
                            .all(|caller| caller.stage == Stage::Done)
                },
            ),
            // With the property above, everybody gets a permit in the end.
            Property::always(
                "a caller waits for slots once, and again after a loss",
                |_, state: &State| {
                    state
                        .callers
                        .iter()
                        .all(|caller| caller.rounds <= 1 + state.losses)
                },
            ),
            Property::sometimes(
                "gets its slots without waiting for all",
                |_, state: &State| {
                    state
                        .callers
                        .iter()
                        .any(|caller| caller.stage == Stage::Works && caller.rounds == 0)
                },
            ),
            Property::sometimes("works after a loss of the door", |_, state: &State| {
                state
                    .callers
                    .iter()
                    .any(|caller| caller.stage == Stage::Works && caller.rounds == 2)
            }),
        ]
    }
}

/// The round counter stops here, so that the state space stays finite when a rule is broken.
const MAX_ROUNDS: u8 = 4;

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let caller = |number: usize| ["A", "B", "C"][number];
    let states = path.clone().into_states();
    let words = |(step, after): (Step, &State)| {
        let what = match step {
            Step::AskForDoor(number) => format!("{} asks for the door", caller(number)),
            Step::Ask(number, node) => {
                format!(
                    "{} asks node {} for its first slots",
                    caller(number),
                    node + 1
                )
            }
            Step::Enter(number) => format!("{} gets the door", caller(number)),
            Step::Grant(number, node, slot) => {
                format!(
                    "node {} grants slot {} to {}",
                    node + 1,
                    slot + 1,
                    caller(number)
                )
            }
            Step::Release(node, slot) => {
                format!("slot {} is released on node {}", slot + 1, node + 1)
            }
            Step::Yield(number) => {
                format!(
                    "{} gives back the slot of which it has fewer leases",
                    caller(number)
                )
            }
            Step::Finish(number) => format!(
                "{} has done its work, and releases its slots",
                caller(number)
            ),
            Step::Reserve(number, node, slot) => {
                format!(
                    "node {} reserves slot {} for {}",
                    node + 1,
                    slot + 1,
                    caller(number)
                )
            }
            Step::Converge(slot) => format!("the callers yield slot {} to A", slot + 1),
            Step::Widen(number) => format!("{} waits for any slot", caller(number)),
            Step::LoseDoor(number) => format!("{} loses the door", caller(number)),
        };
        let holders: [String; NODES] = from_fn(|node| {
            after.nodes[node]
                .iter()
                .map(|lease| lease.holder.map_or("-", caller))
                .collect()
        });
        format!("{what} [{}]", holders.join(" "))
    };
    path.into_actions()
        .into_iter()
        .zip(&states[1..])
        .map(words)
        .collect()
}
