//! A job that runs once at each time of a schedule.
//!
//! A caller may ask to run any scheduled time at any moment, which covers every error of its clock.
//! Each node keeps up to two *records* of scheduled times that have run. They decide by the
//! library's [`ScheduledTime`] and [`JobVote`]. A lock may be lost unnoticed, and a write may
//! arrive after its caller has gone on. A node may restart, or be replaced in a failover: it then
//! has none of its records, or lacks its last one.

use std::time::Duration;

use redsync_proto::{JobVote, Quorum, ScheduledRuns, ScheduledTime, Uptime};
use stateright::{Model, Path, Property};

use crate::rules::Rule;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    pub(crate) name: &'static str,
    pub(crate) words: &'static str,
    at_most_once: bool,
    /// By how many ticks the clock of each node is behind.
    clocks: &'static [u8],
    /// The tick that each caller comes for, and the gap after it in seconds.
    calls: &'static [(u8, u64)],
    /// The first and the last tick.
    ticks: (u8, u8),
    /// How often the lock may be lost, and how often a node may restart.
    losses: u8,
    restarts: u8,
    broken: Option<Rule>,
}

/// As long as the longest *lead*: how long before a scheduled time a node starts to vote on it and
/// to accept its record.
const TICK: u64 = ScheduledTime::TOLERANCE.as_secs();

const TWICE: Schedule = Schedule {
    name: "",
    words: "",
    at_most_once: true,
    clocks: &[0],
    calls: &[(4, 2 * TICK); 2],
    ticks: (2, 5),
    losses: 0,
    restarts: 1,
    broken: None,
};

/// All configurations of this model.
pub(crate) const ALL: [Schedule; 5] = [
    Schedule {
        name: "schedule",
        words: "a job at two scheduled times, recorded after the work; one node restarts, and the lock is lost",
        at_most_once: false,
        calls: &[(3, 2 * TICK), (3, 2 * TICK), (5, 2 * TICK)],
        losses: 1,
        ..TWICE
    },
    Schedule {
        name: "schedule-late-writes",
        words: "a job at three times, recorded before the work; the lock is lost twice",
        calls: &[(2, 2 * TICK), (2, 2 * TICK), (4, 2 * TICK), (6, 2 * TICK)],
        ticks: (6, 6),
        losses: 2,
        restarts: 0,
        ..TWICE
    },
    Schedule {
        name: "schedule-short",
        words: "a job in each minute, recorded before the work; one node restarts twice",
        calls: &[(3, 60), (4, 60), (4, 60)],
        restarts: 2,
        ..TWICE
    },
    Schedule {
        name: "schedule-three",
        words: "a job that is recorded before the work; of three nodes, one restarts, and one has a slow clock",
        clocks: &[0, 0, 1],
        ticks: (3, 4),
        ..TWICE
    },
    Schedule {
        name: "schedule-three-doubt",
        words: "a job that is recorded after the work; of three nodes, one restarts",
        at_most_once: false,
        clocks: &[0, 0, 0],
        ticks: (4, 4),
        ..TWICE
    },
];

pub(crate) fn named(name: &str, broken: Option<Rule>) -> Option<Schedule> {
    ALL.into_iter()
        .find(|world| world.name == name)
        .map(|world| Schedule { broken, ..world })
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    now: u8,
    nodes: Vec<Node>,
    callers: Vec<Caller>,
    holder: Option<usize>,
    losses: u8,
    restarts: u8,
    /// What went wrong first.
    fault: Option<Fault>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    runs: ScheduledRuns,
    /// The tick of its last restart.
    started: Option<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Caller {
    phase: Phase,
    /// Its requests, one for each node.
    requests: Vec<Request>,
    has_started: bool,
    has_succeeded: bool,
    is_recorded: bool,
    has_guessed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Waits,
    Reads,
    /// It may start, if it still holds the lock.
    Ready,
    Works,
    Writes,
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Request {
    Idle,
    /// A query reads the two records, and then the uptime. These are the number of steps done, and
    /// the results.
    Query(u8, Node),
    Voted(Option<JobVote>),
    /// A write looks at the records, releases the one at its place if there is one, and acquires
    /// that name.
    Look,
    Release(usize, ScheduledTime),
    Acquire(usize),
    Written(bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fault {
    Repeated,
    Skipped,
    Forgot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    Lock(usize),
    LoseLock,
    /// A node applies the next request of a caller.
    Answer {
        caller: usize,
        node: usize,
    },
    Start(usize),
    End {
        caller: usize,
        succeeds: bool,
    },
    Restart {
        node: usize,
        keeps_older: bool,
    },
}

impl Schedule {
    fn keeps(self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    fn time_of(self, caller: usize) -> ScheduledTime {
        let (tick, mut gap) = self.calls[caller];
        if !self.keeps(Rule::CallersShareTheLead) && caller == 1 {
            gap = 2 * TICK;
        }
        let time = u64::from(tick) * TICK;
        ScheduledTime {
            time,
            until: time + gap,
            schedule: 0,
            offsets: None,
        }
    }

    fn clock(self, state: &State, node: usize) -> Duration {
        Duration::from_secs(u64::from(state.now - self.clocks[node]) * TICK)
    }

    fn vote(self, state: &State, caller: usize, node: usize, mut read: Node) -> Option<JobVote> {
        let (call, mut clock) = (self.time_of(caller), self.clock(state, node));
        // A node that restarted in a tick did so after the start of that tick.
        let up = |started: u8| {
            Duration::from_secs((u64::from(state.now - started) * TICK).saturating_sub(1))
        };
        // One that has just started has not been up for any time, but then the clock has moved on a
        // little.
        if read.started == Some(state.now) {
            clock += Duration::from_secs(1);
        }
        let mut uptime = read
            .started
            .map_or(Uptime::Unbroken, |started| Uptime::AtLeast(up(started)));
        match (self.broken, uptime) {
            (Some(Rule::RestartedNodesDoubt), _) => uptime = Uptime::Unbroken,
            (Some(Rule::OlderRecordsRemoveNoDoubt), _) if read.runs != [None; 2] => {
                uptime = Uptime::Unbroken;
            }
            (Some(Rule::DoubtCoversTheLead), Uptime::AtLeast(up)) => {
                uptime = Uptime::AtLeast(up + call.lead(self.at_most_once));
            }
            (Some(Rule::LaterRunsCoverEarlierTimes), _) => {
                read.runs = read.runs.map(|run| run.filter(|run| run.time <= call.time));
            }
            _ => {}
        }
        // The library's `Timeline` finds the same obstacle in the records of all nodes together.
        match ScheduledTime::latest(read.runs) {
            Some((_, last)) if last.covers(call) => Some(JobVote::Ran),
            _ => call.vote(clock, uptime, self.at_most_once),
        }
    }

    /// Applies the next request of `caller` on `node`.
    fn answer(self, state: &mut State, caller: usize, node: usize) {
        let (call, present) = (self.time_of(caller), state.nodes[node]);
        let uptime_step = if self.keeps(Rule::UptimeFollowsTheRecords) {
            2
        } else {
            0
        };
        let runs = &mut state.nodes[node].runs;
        let request = match state.callers[caller].requests[node] {
            Request::Query(step, mut read) => {
                match step == uptime_step {
                    true => read.started = present.started,
                    false => {
                        let index = usize::from(step - u8::from(step > uptime_step));
                        read.runs[index] = present.runs[index];
                    }
                }
                match step {
                    2 => Request::Voted(self.vote(state, caller, node, read)),
                    _ => Request::Query(step + 1, read),
                }
            }
            Request::Look => {
                let is_early = !call
                    .too_early_by(self.clock(state, node), self.at_most_once)
                    .is_zero();
                let place = match self.broken {
                    Some(Rule::RecordsAlternate) => call.place_among(present.runs).map(|_| 0),
                    Some(Rule::LateWritesLeaveLaterRecords) => {
                        call.place_among(present.runs).or_else(|| {
                            ScheduledTime::latest(present.runs)
                                .filter(|(_, last)| *last != call)
                                .map(|(at, _)| at)
                        })
                    }
                    _ => call.place_among(present.runs),
                };
                match place {
                    _ if is_early && self.keeps(Rule::NodesRefuseEarlyRecords) => {
                        Request::Written(false)
                    }
                    Some(at) => present.runs[at]
                        .map_or(Request::Acquire(at), |older| Request::Release(at, older)),
                    None => Request::Written(true),
                }
            }
            Request::Release(at, older) => {
                runs[at].take_if(|run| *run == older);
                Request::Acquire(at)
            }
            Request::Acquire(at) if runs[at].is_some() => Request::Look,
            Request::Acquire(at) => {
                runs[at] = Some(call);
                Request::Written(true)
            }
            done => done,
        };
        state.callers[caller].requests[node] = request;
        let last = |node: Node| ScheduledTime::latest(node.runs).map(|(_, run)| run.time);
        if last(state.nodes[node]) < last(present) {
            state.fault = Some(Fault::Forgot);
        }
    }

    /// Lets `caller` go on if it has the answers that it needs.
    fn decide(self, state: &mut State, number: usize) -> Option<()> {
        let quorum = Quorum::of(self.clocks.len()).ok()?;
        let is_covered = state.callers.iter().enumerate().any(|(other, caller)| {
            let has_had_turn =
                caller.has_succeeded || self.at_most_once && caller.phase != Phase::Waits;
            has_had_turn && other != number && self.time_of(other).time >= self.time_of(number).time
        });
        let caller = &mut state.callers[number];
        let vote = |request: &Request| {
            if let Request::Voted(vote) = request {
                Some(*vote)
            } else {
                None
            }
        };
        let replies: Vec<Option<JobVote>> = caller.requests.iter().filter_map(vote).collect();
        let votes: Vec<JobVote> = replies.iter().flatten().copied().collect();
        let has_all = replies.len() == self.clocks.len();
        let written = caller
            .requests
            .iter()
            .filter(|request| **request == Request::Written(true))
            .count();
        let is_guess = JobVote::is_presumed_due(&votes, quorum)
            && (has_all || !self.keeps(Rule::DoubtAwaitsAllNodes));
        let phase = match (caller.phase, JobVote::decide(&votes, quorum)) {
            (Phase::Reads, Some(JobVote::Ran)) => {
                state.fault = state.fault.or((!is_covered).then_some(Fault::Skipped));
                Phase::Gone
            }
            (Phase::Reads, due) if due.is_some() || is_guess => {
                caller.has_guessed = due.is_none();
                let is_first =
                    self.at_most_once == self.keeps(Rule::RecordsPrecedeOnlyIfAtMostOnce);
                if is_first {
                    Phase::Writes
                } else {
                    Phase::Ready
                }
            }
            (Phase::Reads, _) if has_all => Phase::Gone,
            (Phase::Writes, _) if written >= quorum.majority() => {
                caller.is_recorded = true;
                // The other nodes may get the write later.
                caller.phase = if caller.has_started {
                    Phase::Gone
                } else {
                    Phase::Ready
                };
                return Some(());
            }
            _ => return None,
        };
        caller.phase = phase;
        caller.requests.fill(if phase == Phase::Writes {
            Request::Look
        } else {
            Request::Idle
        });
        Some(())
    }

    fn start(self, state: &mut State, number: usize) {
        let (time, has_guessed) = (self.time_of(number).time, state.callers[number].has_guessed);
        let is_known = state
            .nodes
            .iter()
            .flat_map(|node| node.runs)
            .flatten()
            .any(|run| run.time >= time);
        let is_repeated = state.callers.iter().enumerate().any(|(other, caller)| {
            let counts = self.at_most_once || caller.is_recorded && (!has_guessed || is_known);
            caller.has_started && self.time_of(other).time == time && counts
        });
        // After a lost lock, a job that is recorded after the work may run twice: A loses the lock
        // while it works, and B takes it, finds no record yet, and starts.
        if is_repeated && (self.at_most_once || state.losses == 0) {
            state.fault = Some(Fault::Repeated);
        }
        (
            state.callers[number].phase,
            state.callers[number].has_started,
        ) = (Phase::Works, true);
    }
}

impl Model for Schedule {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let caller = Caller {
            phase: Phase::Waits,
            requests: vec![Request::Idle; self.clocks.len()],
            has_started: false,
            has_succeeded: false,
            is_recorded: false,
            has_guessed: false,
        };
        let (nodes, callers) = (
            vec![Node::default(); self.clocks.len()],
            vec![caller; self.calls.len()],
        );
        vec![State {
            now: self.ticks.0,
            nodes,
            callers,
            holder: None,
            losses: 0,
            restarts: 0,
            fault: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend((state.now < self.ticks.1).then_some(Step::Tick));
        steps.extend(
            (state.holder.is_some() && state.losses < self.losses).then_some(Step::LoseLock),
        );
        for node in (0..self.clocks.len()).filter(|_| state.restarts < self.restarts) {
            steps.extend([true, false].map(|keeps_older| Step::Restart { node, keeps_older }));
        }
        for (
            caller,
            Caller {
                phase, requests, ..
            },
        ) in state.callers.iter().enumerate()
        {
            let is_open = |request: &Request| {
                !matches!(
                    request,
                    Request::Idle | Request::Voted(_) | Request::Written(_)
                )
            };
            let open = (0..requests.len()).filter(|node| is_open(&requests[*node]));
            steps.extend(open.map(|node| Step::Answer { caller, node }));
            match phase {
                Phase::Waits if state.holder.is_none() => steps.push(Step::Lock(caller)),
                Phase::Ready => steps.push(Step::Start(caller)),
                Phase::Works => {
                    steps.extend([true, false].map(|succeeds| Step::End { caller, succeeds }));
                }
                _ => {}
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Tick => state.now += 1,
            Step::LoseLock => (state.holder, state.losses) = (None, state.losses + 1),
            Step::Lock(caller) => {
                (state.holder, state.callers[caller].phase) = (Some(caller), Phase::Reads);
                state.callers[caller]
                    .requests
                    .fill(Request::Query(0, Node::default()));
            }
            Step::Answer { caller, node } => {
                self.answer(&mut state, caller, node);
                self.decide(&mut state, caller);
            }
            Step::Start(caller)
                if state.holder == Some(caller) || !self.keeps(Rule::TimesStartWhileHeld) =>
            {
                self.start(&mut state, caller);
            }
            Step::Start(caller) => state.callers[caller].phase = Phase::Gone,
            Step::End { caller, succeeds } => {
                let caller = &mut state.callers[caller];
                (caller.has_succeeded, caller.phase) = (succeeds, Phase::Gone);
                if !caller.is_recorded && (succeeds || !self.keeps(Rule::FailuresAreNotRecorded)) {
                    caller.phase = Phase::Writes;
                    caller.requests.fill(Request::Look);
                }
            }
            Step::Restart { node, keeps_older } => {
                let mut runs = if keeps_older {
                    state.nodes[node].runs
                } else {
                    [None; 2]
                };
                if let Some((last, _)) = ScheduledTime::latest(runs) {
                    runs[last] = None;
                }
                (state.nodes[node], state.restarts) = (
                    Node {
                        runs,
                        started: Some(state.now),
                    },
                    state.restarts + 1,
                );
            }
        }
        state
            .holder
            .take_if(|holder| state.callers[*holder].phase == Phase::Gone);
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "no time runs twice, except on a guess that no node can refute",
                |_, state: &State| state.fault != Some(Fault::Repeated),
            ),
            Property::always(
                "a time is skipped only if it or a later one has had its run",
                |_, state: &State| state.fault != Some(Fault::Skipped),
            ),
            Property::always(
                "no write takes the latest record from a node",
                |_, state: &State| state.fault != Some(Fault::Forgot),
            ),
            Property::sometimes(
                "the last time runs and is recorded, despite all faults",
                |world: &Self, state: &State| {
                    let has_all_faults =
                        state.restarts == world.restarts && state.losses == world.losses;
                    has_all_faults
                        && state
                            .callers
                            .last()
                            .is_some_and(|last| last.has_succeeded && last.is_recorded)
                },
            ),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let name = |caller: usize| ["A", "B", "C", "D"][caller];
    let words = |step: Step| match step {
        Step::Tick => "five minutes pass".to_owned(),
        Step::Lock(caller) => format!("{} gets the lock, and reads the records", name(caller)),
        Step::LoseLock => "the lock is lost".to_owned(),
        Step::Answer { caller, node } => {
            format!("node {node} applies a request of {}", name(caller))
        }
        Step::Start(caller) => format!("{} starts the job, if it holds the lock", name(caller)),
        Step::End {
            caller,
            succeeds: true,
        } => format!("the job of {} succeeds", name(caller)),
        Step::End {
            caller,
            succeeds: false,
        } => format!("the job of {} fails", name(caller)),
        Step::Restart {
            node,
            keeps_older: true,
        } => {
            format!("node {node} is replaced, and lacks its last record")
        }
        Step::Restart {
            node,
            keeps_older: false,
        } => format!("node {node} restarts without its data"),
    };
    path.into_actions().into_iter().map(words).collect()
}
