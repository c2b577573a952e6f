//! A job that runs once in each period.
//!
//! The job runs under the exclusive lock. A *mark* is a node's record of when the last run began.
//! Clients write it to a majority of nodes. The rules:
//!
//! - (a) One node's mark of a recent run is enough to skip the job. To run it takes a majority of
//!   nodes on which it is due.
//! - (b) A node that lost its data may have lost the latest mark. If the job must not run twice, an
//!   older mark proves nothing. Otherwise a node without a mark may *presume* that the job is due:
//!   its vote counts only after all nodes have answered, because another may still have the mark.
//! - (c) A mark holds the time at which the caller arrived, before it waited for the lock. The job
//!   must have been due at that time, or a caller that waited through a long run would repeat it.
//! - (d) A client starts the job only while it holds the lock.
//! - (e) A client writes the mark after the job has succeeded; or, for a job that must not run
//!   twice, before it starts. It never overwrites a later mark. Otherwise: A loses the lock while
//!   it works, B runs and writes its mark, A writes its older mark, and the job is due too soon.
//!
//! A period has three ticks. A lock may be lost at any moment, and its client does not notice at
//! once. The library makes a job due after about two thirds of its period if no call was skipped
//! recently. The model never records skipped calls, so its job is due after two ticks.

use std::time::Duration;

use redsync_proto::{JobVote, KnownRun, Period, Quorum, Uptime};
use stateright::{Model, Path, Property};

use crate::rules::Rule;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Once {
    pub(crate) name: &'static str,
    pub(crate) words: &'static str,
    /// True if clients write the mark before the work.
    at_most_once: bool,
    /// How often the lock may be lost, and how often a node may lose its data.
    losses: u8,
    wipes: u8,
    /// How long the search goes on.
    ticks: u8,
    /// True if the search takes some seconds at most.
    pub(crate) is_quick: bool,
    broken: Option<Rule>,
}

/// All configurations of this model.
pub(crate) const ALL: [Once; 4] = [
    Once {
        name: "once",
        words: "a job once in each period, marked after the work; its lock is lost",
        losses: 1,
        ticks: 3,
        is_quick: false,
        ..JOB
    },
    Once {
        name: "once-wiped",
        words: "the same; a node loses its data, and the lock is not lost",
        wipes: 1,
        ..JOB
    },
    Once {
        name: "at-most-once",
        words: "a job marked before the work; its lock is lost",
        at_most_once: true,
        losses: 1,
        ..JOB
    },
    Once {
        name: "at-most-once-restored",
        words: "the same; nodes go back to older data, and the lock is not lost",
        at_most_once: true,
        wipes: 2,
        is_quick: false,
        ..JOB
    },
];

const JOB: Once = Once {
    name: "",
    words: "",
    at_most_once: false,
    losses: 0,
    wipes: 0,
    ticks: 2,
    is_quick: true,
    broken: None,
};

/// Returns the configuration with this name, optionally with one rule broken.
pub(crate) fn named(name: &str, broken: Option<Rule>) -> Option<Once> {
    ALL.into_iter()
        .find(|once| once.name == name)
        .map(|once| Once { broken, ..once })
}

const NODES: usize = 3;
const MAJORITY: usize = 2;
const PERIOD: u8 = 3;
const TICK: Duration = Duration::from_secs(100);

/// After how many ticks the job is due again.
const DUE: u8 = 2;

/// All nodes have the mark of a run that began at 0. The search begins a period later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    tick: u8,
    nodes: [Node; NODES],
    holder: Option<usize>,
    clients: [Client; 2],
    losses: u8,
    wipes: u8,
    /// The start times of the last recorded run, the last successful run and the last started run.
    recorded: u8,
    succeeded: u8,
    started: u8,
    has_run_again: bool,
    has_started_twice: bool,
    has_skipped_wrongly: bool,
    has_skipped: bool,
    /// True once a caller that arrived just `DUE` ticks after the previous run's caller has run the
    /// job. That is less than a period, but allowed: the checker must reach this case.
    has_run_early: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    /// The start time of the run that this node has recorded.
    mark: Option<u8>,
    /// When it lost its data, if it did.
    wiped: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Client {
    #[default]
    Idle,
    Waits {
        called_at: u8,
    },
    Asks {
        called_at: u8,
        answers: [Option<JobVote>; NODES],
    },
    Works {
        began: u8,
    },
    Marks {
        called_at: u8,
        began: u8,
        written: [bool; NODES],
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    Come(usize),
    Lock(usize),
    Ask {
        client: usize,
        node: usize,
    },
    Skip(usize),
    Start(usize),
    Succeed(usize),
    /// The client writes the mark to one node.
    Mark {
        client: usize,
        node: usize,
    },
    Finish(usize),
    Crash(usize),
    Lose,
    Wipe(usize),
}

impl Once {
    fn keeps(self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// What `node` answers about the job. `called_at` is when the client's call began.
    fn answer(self, state: &State, node: usize, called_at: u8) -> JobVote {
        let ticks = |since: u8| TICK * u32::from(state.tick - since);
        let Node { mark, wiped } = state.nodes[node];
        // (b)
        let uptime = match wiped.filter(|_| self.keeps(Rule::ForgetfulNodesDenyNothing)) {
            Some(wiped) => Uptime::AtLeast(ticks(wiped)),
            None => Uptime::Unbroken,
        };
        // (c)
        let waited = if self.keeps(Rule::JobsAreDueWhenCallersCome) {
            ticks(called_at)
        } else {
            Duration::ZERO
        };
        // `is_called` says whether a call was skipped recently. `present` is the time since the
        // current period began. Zero puts every data loss before this period, so no mark of this
        // period seems lost, and a node without a mark presumes that the job is due (rule b).
        let known = KnownRun {
            ago: mark.map(ticks),
            is_called: false,
            uptime,
            present: Duration::ZERO,
        };
        // A job is due only after slightly more than two thirds of its period. With a period of 2.9
        // ticks, two ticks are enough.
        let period = Period::new(TICK * u32::from(PERIOD) * 29 / 30).expect("whole seconds");
        period.vote(
            known,
            waited,
            self.at_most_once && self.keeps(Rule::OldMarksProveLittle),
        )
    }

    /// (a) Whether the job is due, as the library decides it.
    fn verdict(self, answers: &[Option<JobVote>]) -> Option<JobVote> {
        let votes: Vec<JobVote> = answers.iter().flatten().copied().collect();
        let nodes = if self.keeps(Rule::DenialsNeedAMajority) {
            NODES
        } else {
            1
        };
        let quorum = Quorum::of(nodes).expect("there are nodes");
        // (b)
        let have_all_answered =
            votes.len() == NODES || !self.keeps(Rule::PresumptionsAwaitAllNodes);
        let is_presumed_due = have_all_answered && JobVote::is_presumed_due(&votes, quorum);
        JobVote::decide(&votes, quorum).or(is_presumed_due.then_some(JobVote::Due))
    }

    fn is_written(self, written: &[bool]) -> bool {
        let needed = if self.keeps(Rule::MarksNeedAMajority) {
            MAJORITY
        } else {
            1
        };
        written.iter().filter(|is_written| **is_written).count() >= needed
    }

    /// (e) True if the mark comes before the work. That is `at_most_once` if the rule is kept, and
    /// its opposite if the rule is broken.
    fn marks_first(self) -> bool {
        self.at_most_once == self.keeps(Rule::MarksFollowTheWork)
    }

    fn client_steps(self, state: &State, client: usize, steps: &mut Vec<Step>) {
        let holds = state.holder == Some(client);
        // (d)
        let may_start = holds || !self.keeps(Rule::JobsStartWhileHeld);
        match state.clients[client] {
            Client::Idle => steps.push(Step::Come(client)),
            Client::Waits { .. } if state.holder.is_none() => steps.push(Step::Lock(client)),
            Client::Waits { .. } => {}
            Client::Asks { answers, .. } => {
                let silent = (0..NODES).filter(|node| answers[*node].is_none());
                steps.extend(silent.map(|node| Step::Ask { client, node }));
                match self.verdict(&answers) {
                    Some(JobVote::Ran) => steps.push(Step::Skip(client)),
                    Some(_) if may_start => steps.push(Step::Start(client)),
                    _ => {}
                }
            }
            Client::Works { .. } => steps.extend([Step::Succeed(client), Step::Crash(client)]),
            Client::Marks { written, .. } => {
                let others = (0..NODES).filter(|node| !written[*node]);
                steps.extend(others.map(|node| Step::Mark { client, node }));
                if self.is_written(&written) && (may_start || !self.marks_first()) {
                    steps.push(Step::Finish(client));
                }
                steps.push(Step::Crash(client));
            }
        }
    }

    fn take(self, state: &mut State, step: Step) {
        let now = state.tick;
        match step {
            Step::Tick => state.tick += 1,
            Step::Come(client) => state.clients[client] = Client::Waits { called_at: now },
            Step::Lock(client) => {
                let Client::Waits { called_at } = state.clients[client] else {
                    return;
                };
                state.holder = Some(client);
                state.clients[client] = Client::Asks {
                    called_at,
                    answers: [None; NODES],
                };
            }
            Step::Lose => (state.holder, state.losses) = (None, state.losses + 1),
            Step::Wipe(node) => {
                // A node that is restored has the mark of the first run.
                let mark = self.at_most_once.then_some(0);
                state.nodes[node] = Node {
                    mark,
                    wiped: Some(now),
                };
                state.wipes += 1;
            }
            Step::Ask { client, node } => {
                let Client::Asks {
                    called_at,
                    mut answers,
                } = state.clients[client]
                else {
                    return;
                };
                answers[node] = Some(self.answer(state, node, called_at));
                state.clients[client] = Client::Asks { called_at, answers };
            }
            Step::Skip(client) => {
                if let Client::Asks { called_at, .. } = state.clients[client] {
                    state.has_skipped = true;
                    state.has_skipped_wrongly |= called_at >= state.succeeded + PERIOD;
                }
                state.leave(client);
            }
            Step::Start(client) => {
                let Client::Asks { called_at, .. } = state.clients[client] else {
                    return;
                };
                match self.marks_first() {
                    true => {
                        state.clients[client] = Client::Marks {
                            called_at,
                            began: called_at,
                            written: [false; NODES],
                        };
                    }
                    false => state.start(client, called_at, called_at),
                }
            }
            Step::Succeed(client) => {
                let Client::Works { began } = state.clients[client] else {
                    return;
                };
                state.succeeded = state.succeeded.max(began);
                match self.marks_first() {
                    true => state.leave(client),
                    false => {
                        let began = if self.keeps(Rule::MarksCountFromTheStart) {
                            began
                        } else {
                            now
                        };
                        state.clients[client] = Client::Marks {
                            called_at: began,
                            began,
                            written: [false; NODES],
                        };
                    }
                }
            }
            Step::Mark { client, node } => {
                let Client::Marks { began, written, .. } = &mut state.clients[client] else {
                    return;
                };
                written[node] = true;
                let mark = &mut state.nodes[node].mark;
                if mark.is_none_or(|there| there <= *began) || !self.keeps(Rule::LaterMarksStay) {
                    *mark = Some(*began);
                }
            }
            Step::Finish(client) => {
                let Client::Marks {
                    called_at, began, ..
                } = state.clients[client]
                else {
                    return;
                };
                // A client that has lost the lock gets an error: another may be at work.
                let is_recorded = state.holder == Some(client);
                match self.marks_first() {
                    true => state.start(client, called_at, began),
                    false => state.leave(client),
                }
                if is_recorded {
                    state.recorded = state.recorded.max(began);
                }
            }
            Step::Crash(client) => state.leave(client),
        }
    }
}

impl State {
    fn start(&mut self, client: usize, called_at: u8, began: u8) {
        self.has_run_again |= called_at < self.recorded + DUE;
        self.has_started_twice |= called_at < self.started + DUE;
        self.has_run_early |= self.started > 0 && called_at == self.started + DUE;
        self.started = began;
        self.clients[client] = Client::Works { began };
    }

    /// The client ends. If it holds the lock, the lock is free.
    fn leave(&mut self, client: usize) {
        self.clients[client] = Client::Idle;
        self.holder = self.holder.filter(|holder| *holder != client);
    }
}

impl Model for Once {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            tick: PERIOD,
            nodes: [Node {
                mark: Some(0),
                wiped: None,
            }; NODES],
            holder: None,
            clients: [Client::Idle; 2],
            losses: 0,
            wipes: 0,
            recorded: 0,
            succeeded: 0,
            started: 0,
            has_run_again: false,
            has_started_twice: false,
            has_skipped_wrongly: false,
            has_skipped: false,
            has_run_early: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.tick < PERIOD + self.ticks {
            steps.push(Step::Tick);
        }
        (0..state.clients.len()).for_each(|client| self.client_steps(state, client, steps));
        if state.holder.is_some() && state.losses < self.losses {
            steps.push(Step::Lose);
        }
        if state.wipes < self.wipes {
            steps.extend((0..NODES).map(Step::Wipe));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = *before;
        self.take(&mut state, step);
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let again = Property::always(
            "a recorded job does not start again before it is due",
            |_, state: &State| !state.has_run_again,
        );
        let own = match self.at_most_once {
            true => Property::always(
                "a job never starts twice before it is due",
                |_, state: &State| !state.has_started_twice,
            ),
            false => Property::always(
                "a client skips only a job that has run in the last period",
                |_, state: &State| !state.has_skipped_wrongly,
            ),
        };
        let skipped = Property::sometimes("skips a job", |_, state: &State| state.has_skipped);
        let early = Property::sometimes("runs as soon as it is due", |_, state: &State| {
            state.has_run_early
        });
        vec![again, own, skipped, early]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let name = |client: usize| ["A", "B"][client];
    let words = |step: Step| match step {
        Step::Tick => "a tick passes".to_owned(),
        Step::Come(client) => format!("{} comes", name(client)),
        Step::Lock(client) => format!("{} gets the lock", name(client)),
        Step::Ask { client, node } => {
            format!("{} asks node {} for the mark", name(client), node + 1)
        }
        Step::Skip(client) => format!("{} skips the job", name(client)),
        Step::Start(client) => format!("{} finds that the job is due, and goes on", name(client)),
        Step::Succeed(client) => format!("{} has done the job", name(client)),
        Step::Mark { client, node } => {
            format!("{} writes the mark to node {}", name(client), node + 1)
        }
        Step::Finish(client) => format!("{} has written the mark to enough nodes", name(client)),
        Step::Crash(client) => format!("{} crashes", name(client)),
        Step::Lose => "the lock is lost, and its client does not notice yet".to_owned(),
        Step::Wipe(node) => format!("node {} loses its latest data", node + 1),
    };
    path.into_actions().into_iter().map(words).collect()
}
