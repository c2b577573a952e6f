//! A single server evicts a lock's keys at any time, and the ledger brings the lease back.
//!
//! A and B keep the ledger: each of their scripts first restores an evicted lease, and afterwards copies
//! the lease into the ledger. C does neither. This checks the design of `with_ledger.lua`, and does not run
//! it. Requests and pushes take no time: the main model checks their delays.

use stateright::{Model, Path, Property};

use crate::rules::Rule;

const NAMES: [&str; 3] = ["A", "B", "C"];

/// The client without the ledger.
const OUTSIDER: usize = 2;

const EXPIRY: u8 = 3;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Eviction {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// The lock's key: its owner, and the ticks that it has left.
    key: Option<(usize, u8)>,
    /// The ledger's copy of the key.
    entry: Option<(usize, u8)>,
    queue: Vec<usize>,
    clients: [Client; 3],
    /// The documented limit: true once a script of C has granted the lock in place of an evicted lease,
    /// or has handed it to A or B without an entry.
    is_bypassed: bool,
    /// True once the server has refused the renewal or the release of A or B.
    has_loss: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Client {
    #[default]
    Idle,
    Waiting,
    /// It believes that it holds the lock for so many ticks.
    Holding(u8),
    Crashed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    EvictLease,
    EvictQueue,
    /// A client enters the queue, or a waiter asks again.
    Request(usize),
    Renew(usize),
    Release(usize),
    Crash(usize),
}

impl Eviction {
    pub(crate) const NAME: &str = "one-evicts";
    pub(crate) const WORDS: &str = "one server evicts keys; two of three clients keep the ledger";

    /// Runs the script of `step` for the client `index`, with the ledger if that client keeps it.
    fn run_script(self, state: &mut State, index: usize, step: Step) {
        if index == OUTSIDER {
            let before = state.owner();
            state.serve(index, step);
            let grantee = state.owner().filter(|owner| Some(*owner) != before);
            state.is_bypassed |= grantee.is_some_and(|it| it != OUTSIDER || state.entry.is_some());
            return;
        }

        if self.broken != Some(Rule::EvictedLeasesAreRestored) {
            state.key = state.key.or(state.entry);
        }
        state.serve(index, step);
        state.entry = match (self.broken, step) {
            (Some(Rule::RenewalsMoveTheEntry), Step::Renew(_)) => state.entry,
            (Some(Rule::HandoversAreCopied), Step::Release(_)) => None,
            (Some(Rule::ReleasesRemoveTheEntry), Step::Release(_)) if state.key.is_none() => {
                state.entry
            }
            (Some(Rule::OnlyKeepersAreCopied), _) => state.key,
            _ => state.key.filter(|(owner, _)| *owner != OUTSIDER),
        };
    }
}

impl State {
    fn owner(&self) -> Option<usize> {
        self.key.map(|(owner, _)| owner)
    }

    fn holds(&self, index: usize) -> bool {
        matches!(self.clients[index], Client::Holding(_))
    }

    /// Does what a script does without the ledger, and applies the reply and the push.
    fn serve(&mut self, index: usize, step: Step) {
        if step == Step::Request(index) {
            self.clients[index] = Client::Waiting;
            if !self.queue.contains(&index) {
                self.queue.push(index);
            }
        } else if self.owner() != Some(index) {
            self.has_loss |= index != OUTSIDER;
            self.clients[index] = Client::Idle;
        } else if step == Step::Renew(index) {
            self.grant(index);
        } else {
            self.key = None;
            self.clients[index] = Client::Idle;
        }

        if step != Step::Renew(index) && self.key.is_none() && !self.queue.is_empty() {
            let first = self.queue.remove(0);
            self.grant(first);
        }
    }

    fn grant(&mut self, index: usize) {
        self.key = Some((index, EXPIRY));
        self.clients[index] = Client::Holding(EXPIRY);
    }

    fn tick(&mut self) {
        for lease in [&mut self.key, &mut self.entry] {
            *lease = lease.and_then(|(owner, left)| (left > 1).then_some((owner, left - 1)));
        }
        for client in &mut self.clients {
            *client = match *client {
                Client::Holding(1) => Client::Idle,
                Client::Holding(left) => Client::Holding(left - 1),
                other => other,
            };
        }
    }
}

impl Model for Eviction {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend([Step::Tick, Step::EvictLease, Step::EvictQueue]);
        for (index, client) in state.clients.iter().enumerate() {
            match client {
                Client::Idle => steps.push(Step::Request(index)),
                Client::Waiting => steps.extend([Step::Request(index), Step::Crash(index)]),
                Client::Holding(_) => {
                    steps.extend([Step::Renew(index), Step::Release(index), Step::Crash(index)]);
                }
                Client::Crashed => {}
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Tick => state.tick(),
            Step::EvictLease => state.key = None,
            Step::EvictQueue => state.queue.clear(),
            Step::Request(index) | Step::Renew(index) | Step::Release(index) => {
                self.run_script(&mut state, index, step);
            }
            Step::Crash(index) => {
                // A node skips dead waiters.
                state.queue.retain(|waiter| *waiter != index);
                state.clients[index] = Client::Crashed;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "clients that keep the ledger never hold together",
                |_, state: &State| state.is_bypassed || !(state.holds(0) && state.holds(1)),
            ),
            Property::always(
                "no client that keeps the ledger loses its lock",
                |_, state: &State| state.is_bypassed || !state.has_loss,
            ),
            Property::always("a released lock never comes back", |_, state: &State| {
                let may_own = |it: usize| state.holds(it) || state.clients[it] == Client::Crashed;
                state.owner().is_none_or(may_own)
            }),
            Property::sometimes(
                "only the ledger has the lease of a holder, while another client waits",
                |_, state: &State| {
                    let is_evicted = state.key.is_none() && state.entry.is_some();
                    is_evicted && state.holds(0) && state.queue == [1]
                },
            ),
            // The known limitation.
            Property::sometimes(
                "a client without the ledger lets two others hold together",
                |_, state: &State| state.holds(0) && state.holds(1),
            ),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let words = |step: Step| match step {
        Step::Tick => "time passes".to_owned(),
        Step::EvictLease => "the server evicts the lease".to_owned(),
        Step::EvictQueue => "the server evicts the queue".to_owned(),
        Step::Request(index) => format!("{} requests the lock", NAMES[index]),
        Step::Renew(index) => format!("{} renews the lock", NAMES[index]),
        Step::Release(index) => format!("{} releases the lock", NAMES[index]),
        Step::Crash(index) => format!("{} crashes", NAMES[index]),
    };
    path.into_actions().into_iter().map(words).collect()
}
