//! Grants that count once the replicas have them.
//!
//! A client can let `WAIT` tell it how many replicas have a write. `WAIT` looks at the last write
//! of its own connection. Suppose that B queues, the replicas copy that, and A's release grants B
//! the lease. The grant is A's write, so B's `WAIT` succeeds even if no replica has it. B therefore
//! writes something first: a replica that has this write also has the earlier grant.
//!
//! There is one primary with two replicas, two clients, and one failover. There is no time: the
//! lease of a client that does not hold the lock may expire at any moment.

use stateright::{Model, Path, Property};

use crate::rules::Rule;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// Who has the lease on the primary, and on each replica.
    lease: Option<usize>,
    replicas: [Option<usize>; 2],
    clients: [Client; 2],
    has_failed_over: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Client {
    stage: Stage,
    /// Which replicas have the last write of the client's connection.
    copied: [bool; 2],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Stage {
    #[default]
    Idle,
    /// In the queue.
    Waits,
    /// It has the lease, which does not count yet.
    Granted,
    Holds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A client asks for the lease, or for a place in the queue.
    Ask(usize),
    /// `WAIT` tells a client that enough replicas have its last write.
    Acknowledge(usize),
    /// A client releases the lease. The primary grants it to the other client if that one waits.
    Release(usize),
    Expire,
    /// A replica catches up with the primary.
    CatchUp(usize),
    /// A replica becomes the primary. The former primary takes its place, with the same data.
    Promote(usize),
}

impl State {
    fn holders(&self) -> usize {
        self.clients
            .iter()
            .filter(|client| client.stage == Stage::Holds)
            .count()
    }
}

impl Acknowledgement {
    pub(crate) const NAME: &str = "replicas";
    pub(crate) const WORDS: &str = "two replicas, which acknowledge grants, and one failover";

    fn keeps(self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    fn is_acknowledged(self, client: Client) -> bool {
        let needed = if self.keeps(Rule::AllReplicasAcknowledge) {
            2
        } else {
            1
        };
        client.copied.iter().filter(|is_copied| **is_copied).count() >= needed
    }

    fn release(self, state: &mut State, client: usize) {
        let (next, is_leased) = (1 - client, state.lease == Some(client));
        state.clients[client] = Client::default();
        if !is_leased {
            return;
        }
        state.lease = None;
        let waiter = &mut state.clients[next];
        if waiter.stage == Stage::Waits {
            (state.lease, waiter.stage) = (Some(next), Stage::Granted);
            if self.keeps(Rule::WaitsFollowAWrite) {
                waiter.copied = [false; 2];
            }
        }
    }
}

impl Model for Acknowledgement {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, client) in state.clients.iter().enumerate() {
            match client.stage {
                Stage::Idle | Stage::Waits => steps.push(Step::Ask(number)),
                Stage::Granted if self.is_acknowledged(*client) => {
                    steps.push(Step::Acknowledge(number));
                }
                Stage::Granted => {}
                Stage::Holds => steps.push(Step::Release(number)),
            }
        }
        steps.extend([Step::Expire, Step::CatchUp(0), Step::CatchUp(1)]);
        if !state.has_failed_over {
            steps.extend([Step::Promote(0), Step::Promote(1)]);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        match step {
            Step::Ask(client) => {
                let is_free = state.lease.is_none_or(|holder| holder == client);
                let stage = if is_free {
                    Stage::Granted
                } else {
                    Stage::Waits
                };
                state.lease = state.lease.or(Some(client));
                state.clients[client] = Client {
                    stage,
                    copied: [false; 2],
                };
            }
            Step::Acknowledge(client) => state.clients[client].stage = Stage::Holds,
            Step::Release(client) => self.release(&mut state, client),
            Step::Expire => {
                let is_kept = |holder: &usize| {
                    matches!(state.clients[*holder].stage, Stage::Granted | Stage::Holds)
                };
                state.lease = state.lease.filter(is_kept);
            }
            Step::CatchUp(replica) => {
                state.replicas[replica] = state.lease;
                state
                    .clients
                    .iter_mut()
                    .for_each(|client| client.copied[replica] = true);
            }
            Step::Promote(replica) => {
                (state.lease, state.has_failed_over) = (state.replicas[replica], true);
                // Their connections end. A holder trusts its lease for a while.
                for client in state
                    .clients
                    .iter_mut()
                    .filter(|client| client.stage != Stage::Holds)
                {
                    *client = Client::default();
                }
            }
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // SAFETY: mutual exclusion.
            Property::always("one client holds at a time", |_, state: &State| {
                state.holders() <= 1
            }),
            Property::sometimes("holds after the failover", |_, state: &State| {
                state.has_failed_over && state.holders() == 1
            }),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let name = |client: usize| ["A", "B"][client];
    let words = |step: Step| match step {
        Step::Ask(client) => format!("{} asks for the lease", name(client)),
        Step::Acknowledge(client) => {
            format!(
                "WAIT tells {} that enough replicas have its last write: it holds",
                name(client)
            )
        }
        Step::Release(client) => format!("{} releases the lease; a waiter gets it", name(client)),
        Step::Expire => "the lease expires".to_owned(),
        Step::CatchUp(replica) => format!("replica {} catches up", replica + 1),
        Step::Promote(replica) => format!("replica {} becomes the primary", replica + 1),
    };
    path.into_actions().into_iter().map(words).collect()
}
