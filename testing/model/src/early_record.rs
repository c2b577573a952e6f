//! The record of an at-most-once job, which is written before the job starts.
//!
//! Two callers want one scheduled time from a primary with one replica, and a third runs the job again if it can.
//! A request takes effect at once, or it times out and arrives at any later time, or never. The lock is taken to
//! be exclusive, which other models check. The second caller may adopt a record that it finds, as a
//! holder does that restores its own.

use std::mem;

use stateright::{Model, Path, Property};

use crate::rules::Rule;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EarlyRecord {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    callers: [Caller; 2],
    holder: Option<usize>,
    primary: Server,
    replica: Server,
    link: Link,
    /// The requests that have timed out, and may still arrive.
    late: Vec<Request>,
    /// Timeouts, failures of the link, flushes and failovers.
    faults: u8,
    /// True after the one flush or failover.
    has_lost_data: bool,
    /// True until the holder has acted on a flush.
    is_told: bool,
    /// The removed record that the failover has brought back.
    revived: Option<Token>,
    starts: u8,
    /// Why the job may start twice.
    may_repeat: Option<Limit>,
    /// Why a record may remain without a start.
    may_remain: Option<Limit>,
    /// True from when the server loses the start note until a holder has had the chance to write it again.
    is_note_lost: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Caller {
    phase: Phase,
    adopts: bool,
    tries: u8,
    /// The record on which it means to start.
    token: Option<Token>,
    /// The records that it knows to have been stored while it held the lock.
    stored: Vec<Token>,
    /// True while its connection leads to the demoted primary.
    is_on_replica: bool,
    /// True if the replica has been stalled since before it got the lock.
    waits_long: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Phase {
    #[default]
    Probing,
    StandingBy,
    ProbingAgain,
    Reading,
    Writing,
    Confirming,
    Rereading,
    Starting,
    Running,
    Removing,
    Returned,
    Dead,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Server {
    record: Option<Token>,
    has_note: bool,
}

/// The caller, and the number of its try.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Token(usize, u8);

/// Removes the record if it has one of some tokens, and then stores one if there is none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Request {
    removes: Vec<Token>,
    stores: Option<Token>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Link {
    #[default]
    Live,
    Stalled,
    Unlisted,
}

/// The known limitations, each of which excuses one property.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Limit {
    UnansweredFlush,
    UnlistedReplica,
    AdoptedRecordRemoved,
    RevivedRecordAdopted,
    LateWrite,
    UnansweredWrite,
    UnreplicatedRemoval,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Proceed(usize, Phase),
    TimeOut(usize, Phase),
    GiveUp(usize),
    Die(usize),
    Reconnect(usize),
    PutBack(usize),
    Expire,
    Arrive(usize),
    Replicate,
    Fail(Link),
    Flush,
    FailOver,
    RunAgain,
}

impl EarlyRecord {
    pub(crate) const NAME: &str = "early-record";
    pub(crate) const WORDS: &str = "an at-most-once job is recorded on a primary and its replica";

    fn keeps(self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// Takes the next step of a call. Returns `None` if the caller has to wait, or can only give up.
    fn proceed(self, state: &mut State, who: usize) -> Option<()> {
        let (is_stalled, is_free) = (state.link == Link::Stalled, state.holder.is_none());
        let holds = state.holder == Some(who);
        let caller = &mut state.callers[who];
        caller.phase = match caller.phase {
            Phase::Probing if is_stalled && self.keeps(Rule::ProbesPrecedeTheLock) => return None,
            Phase::Probing if !is_free => Phase::StandingBy,
            Phase::Probing | Phase::StandingBy if is_free => {
                (state.holder, caller.waits_long) = (Some(who), is_stalled);
                if caller.phase == Phase::StandingBy && self.keeps(Rule::StandbysProbeAgain) {
                    Phase::ProbingAgain
                } else {
                    Phase::Reading
                }
            }
            Phase::ProbingAgain if holds && !is_stalled => Phase::Reading,
            Phase::Reading if holds => {
                if state.primary.record.is_some() && self.keeps(Rule::HoldersReadTheRecord) {
                    state.end(who, Phase::Returned);
                    return Some(());
                }
                state.primary.has_note |= self.keeps(Rule::StartNotesComeFirst);
                state.is_note_lost = false;
                Phase::Writing
            }
            Phase::Writing => return self.write(state, who, false),
            Phase::Confirming if holds => {
                let is_confirmed = match state.link {
                    _ if caller.is_on_replica => !self.keeps(Rule::DemotedPrimariesConfirmNothing),
                    Link::Live => state.replica == state.primary,
                    Link::Stalled => false,
                    Link::Unlisted => true,
                };
                if is_confirmed || !self.keeps(Rule::ErrorsConfirmNothing) {
                    Phase::Rereading
                } else {
                    Phase::Writing
                }
            }
            Phase::Rereading if holds => {
                let server = if caller.is_on_replica {
                    state.replica
                } else {
                    state.primary
                };
                let is_own = server.record == caller.token;
                let is_enough = server.record.is_some() && !self.keeps(Rule::RereadsCheckTheToken);
                if is_own || is_enough || !self.keeps(Rule::ConfirmedRecordsAreReread) {
                    Phase::Starting
                } else {
                    Phase::Writing
                }
            }
            Phase::Starting if holds || !self.keeps(Rule::RecordedJobsStartWhileHeld) => {
                state.starts += 1;

                Phase::Running
            }
            Phase::Running if !(holds && state.is_told) => {
                if holds && !self.keeps(Rule::RecordsArePutBackAtOnce) {
                    state.primary.record = caller.token;
                }
                state.end(who, Phase::Returned);
                return Some(());
            }
            Phase::Removing => return self.remove(state, who, false),
            _ => return None,
        };
        Some(())
    }

    fn write(self, state: &mut State, who: usize, times_out: bool) -> Option<()> {
        let may_send = state.holder == Some(who) || !self.keeps(Rule::WritesNeedTheLock);
        let (caller, found) = (&mut state.callers[who], state.primary.record);
        if !may_send || caller.tries == TRIES {
            return None;
        }
        let number = if self.keeps(Rule::RecordTokensAreFresh) {
            caller.tries
        } else {
            0
        };
        let token = Token(who, number);
        caller.tries += 1;
        if found.is_some() && (caller.adopts || !self.keeps(Rule::RecordsAreNotAdopted)) {
            if caller.adopts && found == state.revived {
                state.may_repeat = Some(Limit::RevivedRecordAdopted);
            }
            (caller.token, caller.phase) = (found, Phase::Confirming);
            return Some(());
        }

        // It withdraws the record of its own last try first.
        if found.is_some_and(|Token(owner, _)| owner != who) {
            return None;
        }
        let request = Request {
            removes: Vec::from_iter(found),
            stores: Some(token),
        };
        if times_out {
            state.late.push(request);
        } else {
            (caller.token, caller.phase) = (Some(token), Phase::Confirming);
            caller.stored.push(token);
            self.apply(&mut state.primary, &request);
        }
        Some(())
    }

    fn remove(self, state: &mut State, who: usize, times_out: bool) -> Option<()> {
        let (caller, holds) = (&state.callers[who], state.holder == Some(who));
        let own = Vec::from_iter((0..caller.tries).map(|number| Token(who, number)));
        let is_unanswered = |token: Token| own.contains(&token) && !caller.stored.contains(&token);
        if !holds && state.primary.record.is_some_and(is_unanswered) {
            state.may_remain.get_or_insert(Limit::UnansweredWrite);
        }

        let removes = if holds || !self.keeps(Rule::LateWritesAreLeft) {
            own
        } else if self.keeps(Rule::FormerHoldersRemoveToo) {
            caller.stored.clone()
        } else {
            Vec::new()
        };
        let request = Request {
            removes,
            stores: None,
        };
        if !times_out {
            self.apply(&mut state.primary, &request);
        } else if request.removes.is_empty() {
            return None;
        } else {
            state.late.push(request);
        }
        if !times_out || !self.keeps(Rule::RemovalsAreRetried) {
            state.end(who, Phase::Returned);
        }
        Some(())
    }

    fn apply(self, server: &mut Server, request: &Request) {
        let removes_any = match request.stores {
            Some(_) => !self.keeps(Rule::RecordsAreNotReplaced),
            None => !self.keeps(Rule::RemovalsNameTheToken),
        };
        server
            .record
            .take_if(|token| removes_any || request.removes.contains(token));
        server.record = server.record.or(request.stores);
    }

    fn arrive(self, state: &mut State, index: usize) {
        let (request, before) = (state.late.remove(index), state.primary.record);
        self.apply(&mut state.primary, &request);
        if state.primary.record == before {
            return;
        }
        if request
            .stores
            .is_some_and(|Token(who, _)| state.holder != Some(who))
        {
            state.may_remain = Some(Limit::LateWrite);
        }
        let second = &state.callers[1];
        if second.adopts && matches!(before, Some(Token(0, _))) && second.token == before {
            state.may_repeat = Some(Limit::AdoptedRecordRemoved);
        }
    }

    fn put_back(self, state: &mut State, who: usize) {
        let Caller { phase, token, .. } = state.callers[who];
        state.is_told = false;
        if phase >= Phase::Writing {
            state.primary.has_note |= self.keeps(Rule::StartNotesArePutBack);
            state.is_note_lost = false;
        }
        let is_confirmed = matches!(phase, Phase::Starting | Phase::Running);
        if is_confirmed && self.keeps(Rule::RecordsArePutBackAtOnce) {
            state.primary.record = token;
        }
    }
}

impl State {
    /// Forgets what no longer matters, so that there are fewer states.
    fn forget(&mut self) {
        for (who, caller) in self.callers.iter_mut().enumerate() {
            if !(Phase::Confirming..=Phase::Running).contains(&caller.phase) {
                caller.token.take_if(|Token(owner, _)| *owner == who);
            }
            if caller.phase >= Phase::Running && caller.phase != Phase::Removing {
                caller.stored.clear();
            }
            caller.is_on_replica &= matches!(caller.phase, Phase::Confirming | Phase::Rereading);
            caller.waits_long &= caller.phase == Phase::Dead || self.link == Link::Stalled;
        }
        if self.starts > 0 {
            (self.may_remain, self.is_note_lost) = (None, false);
            (self.primary.has_note, self.replica.has_note) = (true, true);
        }
        if self.has_lost_data && !self.callers.iter().any(|caller| caller.is_on_replica) {
            self.replica = self.primary;
        }
        self.late.sort();
    }

    fn end(&mut self, who: usize, phase: Phase) {
        if self.holder == Some(who) {
            self.free_lock();
        }
        let caller = &mut self.callers[who];
        (caller.phase, caller.tries) = (phase, 0);
        caller.waits_long &= phase == Phase::Dead;
    }

    fn free_lock(&mut self) {
        if self.is_told && self.is_holder_running() {
            self.may_repeat = Some(Limit::UnansweredFlush);
        }
        (self.holder, self.is_told) = (None, false);
    }

    fn flush(&mut self) {
        if self.starts > 0 && !self.is_holder_running() {
            self.may_repeat = Some(Limit::UnansweredFlush);
        }
        self.is_note_lost = mem::take(&mut self.primary).has_note;
        (self.is_told, self.has_lost_data) = (self.holder.is_some(), true);
    }

    /// The demoted primary keeps its data, and is not listed, until it has synchronised.
    fn fail_over(&mut self) {
        if self.primary.record != self.replica.record {
            if self.link == Link::Unlisted {
                self.may_repeat = Some(Limit::UnlistedReplica);
            }
            if self.replica.record.is_some() {
                self.revived = self.replica.record;
                self.may_remain = Some(Limit::UnreplicatedRemoval);
            }
        }
        self.is_note_lost = self.primary.has_note && !self.replica.has_note;
        mem::swap(&mut self.primary, &mut self.replica);
        (self.link, self.has_lost_data) = (Link::Unlisted, true);
        for caller in &mut self.callers {
            caller.is_on_replica = true;
        }
    }

    fn is_holder_running(&self) -> bool {
        self.holder
            .is_some_and(|who| self.callers[who].phase == Phase::Running)
    }

    fn has_record_without_start(&self) -> bool {
        self.starts == 0 && self.primary.record.is_some()
    }

    fn has_returned(&self) -> bool {
        self.callers
            .iter()
            .all(|caller| caller.phase == Phase::Returned)
    }

    fn repeats(&self, limit: Option<Limit>) -> bool {
        self.starts > 1 && self.may_repeat == limit
    }

    fn leaves_record(&self, limit: Option<Limit>) -> bool {
        self.has_returned() && self.has_record_without_start() && self.may_remain == limit
    }

    fn lacks_note(&self) -> bool {
        self.has_record_without_start() && !self.primary.has_note
    }
}

impl Model for EarlyRecord {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut mixed = State::default();
        mixed.callers[1].adopts = true;
        vec![State::default(), mixed]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.starts == 1 && state.holder.is_none() && state.primary.record.is_none() {
            steps.push(Step::RunAgain);
        }
        steps.push(Step::Expire);
        // Nothing else can change a verdict then.
        if state.starts > 1 || (state.starts == 1 && state.may_repeat.is_some()) {
            return;
        }

        let may_fail = state.faults < FAULTS;
        for (who, caller) in state.callers.iter().enumerate() {
            let phase = caller.phase;
            let sends = matches!(phase, Phase::Writing | Phase::Removing);
            steps.push(Step::Proceed(who, phase));
            steps.extend((sends && may_fail).then_some(Step::TimeOut(who, phase)));
            steps.extend((phase < Phase::Running).then_some(Step::GiveUp(who)));
            // Before its first write, a caller that dies is the same as one that gives up.
            steps.extend((caller.tries > 0).then_some(Step::Die(who)));
            steps.extend(caller.is_on_replica.then_some(Step::Reconnect(who)));
        }
        steps.extend(state.holder.filter(|_| state.is_told).map(Step::PutBack));
        steps.extend((0..state.late.len()).map(Step::Arrive));
        steps.push(Step::Replicate);
        if may_fail && !state.has_lost_data {
            steps.extend([Step::Flush, Step::FailOver]);
            if state.link == Link::Live {
                steps.extend([Link::Stalled, Link::Unlisted].map(Step::Fail));
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        if let Step::TimeOut(..) | Step::Fail(_) | Step::Flush | Step::FailOver = step {
            state.faults += 1;
        }
        match step {
            Step::Proceed(who, _) => self.proceed(&mut state, who)?,
            Step::TimeOut(who, Phase::Writing) => self.write(&mut state, who, true)?,
            Step::TimeOut(who, _) => self.remove(&mut state, who, true)?,
            Step::GiveUp(who) => {
                let caller = &mut state.callers[who];
                let forgets =
                    caller.phase == Phase::Starting && !self.keeps(Rule::EachReturnRemoves);
                if caller.tries == 0 || forgets {
                    state.end(who, Phase::Returned);
                } else {
                    caller.phase = Phase::Removing;
                }
            }
            Step::Die(who) => state.end(who, Phase::Dead),
            Step::Reconnect(who) => state.callers[who].is_on_replica = false,
            Step::PutBack(who) => self.put_back(&mut state, who),
            Step::Expire => state.free_lock(),
            Step::Arrive(index) => self.arrive(&mut state, index),
            Step::Replicate => (state.replica, state.link) = (state.primary, Link::Live),
            Step::Fail(link) => state.link = link,
            Step::Flush => state.flush(),
            Step::FailOver => state.fail_over(),
            Step::RunAgain => state.starts += 1,
        }
        state.forget();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        type It = Property<EarlyRecord>;
        vec![
            It::always("the job starts at most once", |_, it| !it.repeats(None)),
            It::always(
                "calls that return leave no record without a start",
                |_, it| !it.leaves_record(None),
            ),
            It::always("a record without a start has a start note", |_, it| {
                !it.lacks_note() || it.is_note_lost
            }),
            It::always("a death in the long wait leaves no record", |_, it| {
                let writer = it.primary.record.map(|Token(who, _)| &it.callers[who]);
                !writer.is_some_and(|caller| caller.phase == Phase::Dead && caller.waits_long)
            }),
            It::sometimes("the job runs, and its record stays", |_, it| {
                it.has_returned() && it.starts == 1 && it.replica.record.is_some()
            }),
            // The known limitations.
            It::sometimes("a flush that no holder acts on repeats the job", |_, it| {
                it.repeats(Some(Limit::UnansweredFlush))
            }),
            It::sometimes("an unlisted replica repeats the job", |_, it| {
                it.repeats(Some(Limit::UnlistedReplica))
            }),
            It::sometimes(
                "a late removal repeats the job of an adopted record",
                |_, it| it.repeats(Some(Limit::AdoptedRecordRemoved)),
            ),
            It::sometimes(
                "a caller adopts a revived record, and the job repeats",
                |_, it| it.repeats(Some(Limit::RevivedRecordAdopted)),
            ),
            It::sometimes("a write after the lock has ended remains", |_, it| {
                it.leaves_record(Some(Limit::LateWrite))
            }),
            It::sometimes("an unanswered write remains", |_, it| {
                it.leaves_record(Some(Limit::UnansweredWrite))
            }),
            It::sometimes("a failover undoes a removal", |_, it| {
                it.leaves_record(Some(Limit::UnreplicatedRemoval))
            }),
            It::sometimes("a record outlives its start note", |_, it| it.lacks_note()),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let steps = path.into_actions();
    steps.iter().map(|step| format!("{step:?}")).collect()
}

/// How often a caller tries to write its record.
const TRIES: u8 = 2;

/// How many faults one run may have. Deaths, cancellations and expiries of the lock do not count.
const FAULTS: u8 = 2;
