//! A server forgets a lock, and its holder puts it back.
//!
//! The holder has the lock from the start, with a fence. A *prompt* one acts within a tick, and has a longer
//! expiry than the rival, so that the quarantine alone does not protect it. Any other may stall, and its put-back may
//! overtake its release. The real [`QuarantineRule`] decides whether the rival gets a grant.
//!
//! Before a promotion, the holder may meet the replica. After it, the former primary may grant one more fence.
//! Before a flush, the rival may begin one request that arrives after it.

use std::time::Duration;

use redsync_proto::{QuarantineMode, QuarantineRule, ServerRun, Uptime};
use stateright::{Model, Path, Property};

use crate::rules::Rule;
use crate::time::{self, ticks};

/// The rival's expiry, and that of a holder that may stall.
const EXPIRY: u8 = 2;

/// For how long a former primary may go on granting.
const RIVAL_TIME: u8 = QuarantineRule::RIVAL_TIME.as_secs() as u8;

const LAST_TICK: u8 = RIVAL_TIME + EXPIRY + 2;

/// What clocks show at tick 0, as a fence. It is above the holder's fence.
const EPOCH: u8 = 2;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PutBack {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    now: u8,
    is_prompt: bool,
    renews: bool,
    key: Option<Owner>,
    /// The holder's fence is 1. 0 says that there is no counter.
    counter: u8,
    /// The fence that the former primary has granted since the promotion.
    former_fence: Option<u8>,
    event: Option<(u8, Event)>,
    is_forced_open: bool,
    holder: Holder,
    has_met_replica: bool,
    /// True until the holder has acted on the event.
    is_told: bool,
    /// True while its put-back is on the way.
    is_sent: bool,
    /// True while it has yet to send a release, or to repeat one.
    must_release: bool,
    /// True if the rival was in the queue before the event, so that its requests are renewals.
    is_rival_waiting: bool,
    /// True from a flush until the rival's next request re-creates its queue entry.
    is_entry_gone: bool,
    /// Why a request that the rival began before the flush has yet to arrive.
    delay: Option<Delay>,
    /// The fence that the rival proposes. Without one, it proposes the time of its next request.
    proposal: Option<u8>,
    rival_holds: bool,
    has_rival_held: bool,
    has_missed_turn: bool,
    is_undone: bool,
    has_fence_fallen: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Owner {
    Holder,
    Rival,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Holder {
    #[default]
    Holds,
    Stopped,
    Released,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    Restart,
    Promotion,
    Flush,
    FlushOfAnotherDatabase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Delay {
    /// The request was sent, so the client can no longer change it.
    InTransit,
    /// The request waits for a connection, whose handshake finds the flush.
    Dialling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    Happen(Event),
    ForceOpen,
    MeetReplica,
    FormerPrimaryGrants,
    Send,
    Arrive,
    Release,
    RivalAsks,
    RivalBegins(Delay),
    DelayedRequestArrives,
    RivalLeaves,
}

impl Event {
    const fn is_flush(self) -> bool {
        matches!(self, Self::Flush | Self::FlushOfAnotherDatabase)
    }
}

impl PutBack {
    pub(crate) const NAME: &str = "put-back";
    pub(crate) const WORDS: &str = "one server forgets a lock, whose holder puts it back";

    fn keeps(self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// Returns true if the holder learns of `event` in time, and may act on it.
    fn is_told_of(self, event: Event, state: &State) -> bool {
        let is_noticed = if event.is_flush() {
            self.keeps(Rule::FlushesAreAnnounced)
                && (state.renews || !self.keeps(Rule::StillHoldersIgnoreFlushes))
        } else {
            // A holder that renews dials for its next renewal.
            let has_stopped_dialling = state.has_met_replica
                && !state.renews
                && !self.keeps(Rule::HoldersDialPastReplicas);
            self.keeps(Rule::HoldersDialAgain) && !has_stopped_dialling
        };
        is_noticed && self.keeps(Rule::HoldersPutBack)
    }

    fn arrive(self, state: &mut State) {
        state.is_sent = false;
        let is_flush = state.event.is_some_and(|(_, event)| event.is_flush());
        // A holder that does not renew is taken to have no fence, as in Go's interface.
        let is_outnumbered =
            state.renews && (state.counter > 1 || (is_flush && state.counter == 1));
        if state.key.is_none() && !(is_outnumbered && self.keeps(Rule::PutBacksCheckTheCounter)) {
            (state.key, state.counter) = (Some(Owner::Holder), state.counter.max(1));
            state.has_missed_turn |= state.has_rival_held && state.renews;
            state.is_undone |= state.is_forced_open && is_flush;
        }

        match state.holder {
            Holder::Holds if state.key != Some(Owner::Holder) => state.holder = Holder::Stopped,
            Holder::Released => state.must_release |= self.keeps(Rule::ReleasesFollowPutBacks),
            Holder::Holds | Holder::Stopped => {}
        }
    }

    /// Applies a request of the rival. It has a `delay` if it began before the event.
    fn rival_asks(self, state: &mut State, delay: Option<Delay>) -> Option<()> {
        let (at, event) = state.event?;
        let age = Some(ticks(state.now - at));
        let run = ServerRun {
            age: age.filter(|_| event == Event::Restart),
            since_promotion: age.filter(|_| event == Event::Promotion),
            ..ServerRun::default()
        };
        let rule = QuarantineRule::new(
            QuarantineMode::Default,
            time::expiry(EXPIRY).into(),
            None,
            time::drift,
        );
        let is_in_quarantine = rule
            .quarantine(Some(run), Uptime::Unbroken)
            .vote(Duration::ZERO)
            .is_err();

        let asks_for_grant = match delay {
            Some(Delay::InTransit) => true,
            Some(Delay::Dialling) => !self.keeps(Rule::UnsentRequestsHoldBack),
            // The stated limit: a new caller may beat the holder after a flush. Here it comes a tick later.
            None if event.is_flush() && at == state.now => {
                state.is_rival_waiting && !self.keeps(Rule::WaitersHoldBack)
            }
            None => true,
        };
        let is_refused = state.is_entry_gone && self.keeps(Rule::RenewalsNeedTheirEntry);
        let writes = !is_in_quarantine || !self.keeps(Rule::HeldBackCallersWriteNothing);
        let proposal = state.proposal.unwrap_or(state.clock());

        state.is_entry_gone = false;
        state.proposal = if is_in_quarantine && self.keeps(Rule::HeldBackWaitersProposeAgain) {
            None
        } else {
            Some(proposal)
        };
        if state.key != Some(Owner::Holder) && asks_for_grant && writes && !is_refused {
            state.key = Some(Owner::Rival);
            if !is_in_quarantine {
                state.grant_to_rival(proposal);
            }
        }
        Some(())
    }
}

impl State {
    /// Returns true if the rules promise that the holder is alone.
    fn is_protected(&self) -> bool {
        let is_flushed = self.event.is_some_and(|(_, event)| event.is_flush());
        !self.is_forced_open && (!is_flushed || (self.is_prompt && self.renews))
    }

    fn clock(&self) -> u8 {
        EPOCH + self.now
    }

    /// Returns true if `event` fits the steps that have led up to it.
    fn allows(&self, event: Event) -> bool {
        match event {
            // The stated limit: nothing is left of a forced unlock if the server forgets.
            _ if self.is_forced_open && event != Event::FlushOfAnotherDatabase => false,
            _ if self.has_met_replica => event == Event::Promotion,
            _ if self.delay.is_some() => event.is_flush(),
            _ => true,
        }
    }

    fn may_former_primary_grant(&self) -> bool {
        let is_in_time =
            matches!(self.event, Some((at, Event::Promotion)) if self.now <= at + RIVAL_TIME);
        is_in_time && self.former_fence.is_none()
    }

    /// Protocol §9: a grant from the queue starts a missing counter at the server's time.
    fn grant_to_rival(&mut self, proposal: u8) {
        let least = match self.counter {
            0 => self.clock(),
            counter => counter + 1,
        };
        self.counter = least.max(proposal);
        self.has_fence_fallen |= self.former_fence.is_some_and(|it| self.counter <= it);
        (self.rival_holds, self.has_rival_held, self.proposal) = (true, true, None);
    }

    fn tick(&mut self) -> Option<()> {
        let is_busy = self.is_told || self.is_sent;
        if self.now >= LAST_TICK || (self.is_prompt && is_busy) {
            return None;
        }

        self.now += 1;
        // A holder that stalls stays valid only while the server has its key.
        let has_expired = self.event.is_some_and(|(at, _)| self.now >= at + EXPIRY);
        if !self.is_prompt
            && has_expired
            && self.holder == Holder::Holds
            && self.key != Some(Owner::Holder)
        {
            self.holder = Holder::Stopped;
        }
        Some(())
    }
}

impl Model for PutBack {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let state = |number: u8| State {
            is_prompt: number & 1 == 0,
            renews: number & 2 == 0,
            is_rival_waiting: number & 4 == 0,
            key: Some(Owner::Holder),
            counter: 1,
            ..State::default()
        };
        (0..8).map(state).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.push(Step::Tick);
        if state.event.is_none() && state.now == 0 {
            let events = [
                Event::Restart,
                Event::Promotion,
                Event::Flush,
                Event::FlushOfAnotherDatabase,
            ];
            let events = events.into_iter().filter(|event| state.allows(*event));
            steps.extend(events.map(Step::Happen));
            steps.push(Step::ForceOpen);
            if !state.has_met_replica && state.delay.is_none() {
                steps.extend([Step::MeetReplica, Step::RivalBegins(Delay::Dialling)]);
                // A first request that is in transit is that of a new caller.
                if state.is_rival_waiting {
                    steps.push(Step::RivalBegins(Delay::InTransit));
                }
            }
        }
        if state.may_former_primary_grant() {
            steps.push(Step::FormerPrimaryGrants);
        }

        if state.is_told {
            steps.push(Step::Send);
        }
        if state.is_sent {
            steps.push(Step::Arrive);
        }
        if state.holder == Holder::Holds || state.must_release {
            steps.push(Step::Release);
        }

        // A connection keeps the order of its requests, so none overtakes one that is in transit.
        if !state.has_rival_held && state.delay != Some(Delay::InTransit) {
            steps.push(Step::RivalAsks);
        }
        if !state.has_rival_held && state.delay.is_some() {
            steps.push(Step::DelayedRequestArrives);
        }
        if state.rival_holds {
            steps.push(Step::RivalLeaves);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Tick => state.tick()?,
            Step::Happen(event) => {
                (state.event, state.is_told) =
                    (Some((state.now, event)), self.is_told_of(event, before));
                if event != Event::FlushOfAnotherDatabase {
                    (state.key, state.counter) = (None, 0);
                }
                state.is_entry_gone = event == Event::Flush && state.is_rival_waiting;
            }
            Step::MeetReplica => state.has_met_replica = true,
            Step::FormerPrimaryGrants => state.former_fence = Some(state.clock()),
            Step::ForceOpen => (state.key, state.is_forced_open) = (None, true),
            Step::Send => {
                state.is_told = false;
                state.is_sent = state.holder == Holder::Holds;
            }
            Step::Arrive => self.arrive(&mut state),
            Step::Release => {
                (state.holder, state.must_release) = (Holder::Released, false);
                state.key.take_if(|owner| *owner == Owner::Holder);
            }
            Step::RivalAsks => self.rival_asks(&mut state, None)?,
            Step::RivalBegins(delay) => state.delay = Some(delay),
            Step::DelayedRequestArrives => {
                let delay = state.delay.take();
                self.rival_asks(&mut state, delay)?;
            }
            Step::RivalLeaves => (state.key, state.rival_holds) = (None, false),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a protected holder is alone", |_, it: &State| {
                !(it.is_protected() && it.holder == Holder::Holds && it.rival_holds)
            }),
            Property::always("a prompt holder keeps its lock", |_, it: &State| {
                !(it.is_protected() && it.is_prompt && it.holder == Holder::Stopped)
            }),
            Property::always("no put-back outlives the release", |_, it: &State| {
                it.holder != Holder::Released || it.must_release || it.key != Some(Owner::Holder)
            }),
            Property::always("a fenced holder misses no rival's turn", |_, it: &State| {
                !it.has_missed_turn
            }),
            Property::always(
                "another database's flush undoes no forced unlock",
                |_, it: &State| !it.is_undone,
            ),
            Property::always("fences rise", |_, it: &State| !it.has_fence_fallen),
            Property::sometimes(
                "the rival's fence follows one of the former primary",
                |_, it: &State| it.rival_holds && it.former_fence.is_some(),
            ),
            Property::sometimes(
                "the rival gets the lock after a promotion",
                |_, it: &State| it.rival_holds && matches!(it.event, Some((_, Event::Promotion))),
            ),
            // The known limitation.
            Property::sometimes(
                "a rival beats a stalled holder after a flush",
                |_, it: &State| {
                    it.holder == Holder::Holds && it.rival_holds && !it.is_forced_open && it.renews
                },
            ),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let words = |step: Step| match step {
        Step::Tick => "time passes",
        Step::Happen(Event::Restart) => "the server restarts without its data",
        Step::Happen(Event::Promotion) => "a replica without the lock is promoted",
        Step::Happen(Event::Flush) => "the database is flushed",
        Step::Happen(Event::FlushOfAnotherDatabase) => "another database is flushed",
        Step::ForceOpen => "an operator forces the lock open",
        Step::MeetReplica => "the holder dials again, and meets a replica",
        Step::FormerPrimaryGrants => "the former primary grants a fence",
        Step::Send => "the holder sends its put-back",
        Step::Arrive => "the server applies the put-back",
        Step::Release => "the holder releases the lock",
        Step::RivalAsks => "the rival asks for the lock",
        Step::RivalBegins(Delay::InTransit) => "the rival sends a renewal of its queue entry",
        Step::RivalBegins(Delay::Dialling) => "a request of the rival waits for its connection",
        Step::DelayedRequestArrives => "that request of the rival arrives",
        Step::RivalLeaves => "the rival releases the lock",
    };
    path.into_actions()
        .into_iter()
        .map(words)
        .map(str::to_owned)
        .collect()
}
