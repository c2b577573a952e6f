//! A server forgets a lock, and its holder puts it back.
//!
//! The holder has the lock from the start, with a fence. A *prompt* one acts within a tick, and has a longer
//! expiry than the rival, so that the pause alone does not protect it. Any other may stall, and its put-back may
//! overtake its release. The real [`PauseRule`] decides whether the rival gets a grant.

use std::time::Duration;

use redsync_proto::{PauseMode, PauseRule, ServerRun, Uptime};
use stateright::{Model, Path, Property};

use crate::rules::Rule;
use crate::time::{self, ticks};

/// The rival's expiry, and that of a holder that may stall.
const EXPIRY: u8 = 2;

const LAST_TICK: u8 = PauseRule::RIVAL_TIME.as_secs() as u8 + EXPIRY + 2;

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
    event: Option<(u8, Event)>,
    is_forced_open: bool,
    holder: Holder,
    /// True until the holder has acted on the event.
    is_told: bool,
    /// True while its put-back is on the way.
    is_sent: bool,
    /// True while it has yet to send a release, or to repeat one.
    must_release: bool,
    is_rival_waiting: bool,
    rival_holds: bool,
    has_rival_held: bool,
    has_missed_turn: bool,
    is_undone: bool,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    Happen(Event),
    ForceOpen,
    Send,
    Arrive,
    Release,
    RivalAsks,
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
            self.keeps(Rule::HoldersDialAgain)
        };
        is_noticed && self.keeps(Rule::HoldersPutBack)
    }

    fn arrive(self, state: &mut State) {
        state.is_sent = false;
        let is_flush = state.event.is_some_and(|(_, event)| event.is_flush());
        // A holder that does not renew is taken to have no fence, as in Go's interface.
        let is_outnumbered = state.renews && state.counter + u8::from(is_flush) > 1;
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

    fn rival_asks(self, state: &mut State) -> Option<()> {
        let (at, event) = state.event?;
        let age = Some(ticks(state.now - at));
        let run = ServerRun {
            age: age.filter(|_| event == Event::Restart),
            since_promotion: age.filter(|_| event == Event::Promotion),
            ..ServerRun::default()
        };
        let rule = PauseRule::new(
            PauseMode::Default,
            (time::expiry(EXPIRY), None),
            None,
            time::drift,
        );
        let is_paused = rule
            .pause(Some(run), Uptime::Unbroken)
            .vote(Duration::ZERO)
            .is_err();

        // The stated limit: a new caller may beat the holder after a flush. Here it comes a tick later.
        let may_beat = state.is_rival_waiting && !self.keeps(Rule::WaitersHoldBack);
        let is_held_back = event.is_flush() && at == state.now && !may_beat;
        let writes = !is_paused || !self.keeps(Rule::PausedCallersWriteNothing);
        (state.key != Some(Owner::Holder) && writes && !is_held_back).then_some(())?;

        state.key = Some(Owner::Rival);
        if !is_paused {
            (state.rival_holds, state.has_rival_held, state.counter) = (true, true, 2);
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

    fn tick(&mut self) -> Option<()> {
        let is_busy = self.is_told || self.is_sent;
        (self.now < LAST_TICK && !(self.is_prompt && is_busy)).then_some(())?;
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
            steps.extend(events.map(Step::Happen));
            steps.push(Step::ForceOpen);
        }
        steps.extend(state.is_told.then_some(Step::Send));
        steps.extend(state.is_sent.then_some(Step::Arrive));
        steps
            .extend((state.holder == Holder::Holds || state.must_release).then_some(Step::Release));
        steps.extend((!state.has_rival_held).then_some(Step::RivalAsks));
        steps.extend(state.rival_holds.then_some(Step::RivalLeaves));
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
                    // The stated limit: nothing is left of a forced unlock then.
                    (!state.is_forced_open).then_some(())?;
                }
            }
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
            Step::RivalAsks => self.rival_asks(&mut state)?,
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
        Step::Send => "the holder sends its put-back",
        Step::Arrive => "the server applies the put-back",
        Step::Release => "the holder releases the lock",
        Step::RivalAsks => "the rival asks for the lock",
        Step::RivalLeaves => "the rival releases the lock",
    };
    path.into_actions()
        .into_iter()
        .map(words)
        .map(str::to_owned)
        .collect()
}
