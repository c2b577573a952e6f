//! A client's only server restarts or is replaced by a replica, under the default settings.
//!
//! Two processes take the lock again and again. One that leaves is followed by a new one, which has met
//! no server. A former primary serves its connected clients for as long as the rules assume. The real
//! [`QuarantineRule`] decides whether a grant counts. Requests take no time: the main model checks their delays.

use std::time::Duration;

use redsync_proto::{QuarantineMode, QuarantineRule, ServerRun, Uptime};
use stateright::{Model, Path, Property};

use crate::rules::Rule;
use crate::time::{self, ticks};

const NAMES: [&str; 2] = ["A", "B"];

const EXPIRY: u8 = 3;

const RIVAL_TICKS: u8 = QuarantineRule::RIVAL_TIME.as_secs() as u8;

/// The last tick at which the server may be replaced.
const LAST_CHANGE: u8 = EXPIRY;

/// The search ends after this tick.
const LAST_TICK: u8 = LAST_CHANGE + RIVAL_TICKS + EXPIRY + 1;

/// The age of a replica at tick 0.
const OLD: u8 = 100;

/// The model. It can break one protocol rule on purpose, to show that the checker notices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restart {
    pub(crate) broken: Option<Rule>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    now: u8,
    /// True if the address is loopback.
    is_local: bool,
    hides_uptime: bool,
    /// True if B's expiry is shorter than A's, and both have set `max_expiry`.
    has_max_expiry: bool,
    /// The lock's key on the first and the second server: its owner, and the tick at which it expires.
    keys: [Option<(usize, u8)>; 2],
    /// When and how the second server took the address.
    change: Option<(u8, Change)>,
    /// When a client first saw the promoted server.
    marker: Option<u8>,
    clients: [Client; 2],
    /// True once a client has started beside a holder, although the limits do not allow for that.
    has_second_holder: bool,
    /// True once a client has ignored a grant of the first local server.
    has_needless_wait: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Change {
    Restart { keeps_data: bool },
    Promotion,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Client {
    /// The server that it is connected to.
    server: Option<usize>,
    /// True if it has been connected to the first server. Its presence socket shows that to the other client.
    has_met_first: bool,
    /// When it found the second server in place of the first.
    reconnected_at: Option<u8>,
    /// It believes that it holds the lock until this tick.
    valid_until: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    Connect(usize),
    /// A waiter requests the lock, or a holder renews it.
    Request(usize),
    /// A client releases the lock, and its process ends.
    Leave(usize),
    Change(Change),
}

impl Restart {
    pub(crate) const NAME: &str = "one-restarts";
    pub(crate) const WORDS: &str =
        "one server restarts, or a replica replaces it; no option is set";

    /// Returns what the handshakes of `client` have shown of its server.
    fn evidence(self, state: &State, client: Client) -> ServerRun {
        let ago = |tick: u8| ticks(state.now - tick);
        let change = state.change.filter(|_| client.server == Some(1));
        let uptime = match change {
            None => ago(0),
            Some((at, Change::Restart { .. })) => ago(at),
            Some((_, Change::Promotion)) => ago(0) + ticks(OLD),
        };
        let uptime = (!state.hides_uptime).then_some(uptime);
        let is_other_met = change.is_some() && state.clients.iter().any(|it| it.has_met_first);

        let mut run = ServerRun {
            age: uptime
                .into_iter()
                .chain(client.reconnected_at.map(ago))
                .min(),
            is_first: state.is_local && !is_other_met,
            since_promotion: change.and(state.marker).map(ago),
            ..ServerRun::default()
        };
        match self.broken {
            Some(Rule::YoungServersAreQuarantined) => run.age = client.reconnected_at.map(ago),
            Some(Rule::OnlyFirstServersAreSpared) => run.is_first = state.is_local,
            Some(Rule::PromotedServersAreQuarantined) => run.since_promotion = None,
            Some(Rule::FormerPrimariesAreAwaited) => {
                run.since_promotion = run
                    .since_promotion
                    .map(|it| it + QuarantineRule::RIVAL_TIME);
            }
            Some(Rule::OtherRunIdsAreQuarantined) => run.age = uptime,
            _ => {}
        }
        run
    }

    /// Sends one client's request to its `server`, and applies the reply.
    fn request(self, state: &mut State, index: usize, server: usize) {
        let expiry = EXPIRY - u8::from(state.has_max_expiry && index == 1);
        let (client, until) = (state.clients[index], state.now + expiry);
        let owner = state.keys[server].map(|(owner, _)| owner);
        if client.valid_until.is_some() {
            // Renewals never wait. A holder whose renewal is refused has lost the lock.
            let is_renewed = owner == Some(index);
            state.clients[index].valid_until = is_renewed.then_some(until);
            if is_renewed {
                state.keys[server] = Some((index, until));
            }
            return;
        }
        if owner.is_some_and(|owner| owner != index) {
            return;
        }

        // A waiter keeps the key even if it ignores the grant.
        state.keys[server] = Some((index, until));
        let (lease, max_expiry) = match self.broken {
            Some(Rule::QuarantinesOutlastLeases) => (EXPIRY - 1, None),
            Some(Rule::QuarantinesCoverMaxExpiry) => (expiry, None),
            _ => (expiry, state.has_max_expiry.then_some(EXPIRY)),
        };
        let (lease, max_expiry) = (time::expiry(lease).into(), max_expiry.map(time::expiry));
        let rule = QuarantineRule::new(QuarantineMode::Default, lease, max_expiry, time::drift);
        let quarantine = rule.quarantine(Some(self.evidence(state, client)), Uptime::Unbroken);
        if quarantine.vote(Duration::ZERO).is_err() {
            state.has_needless_wait |= state.is_local && server == 0;
            return;
        }

        // The documented limit: a new client cannot know of a restart that the server hides.
        let is_hidden = state.hides_uptime && !client.has_met_first && !state.is_promoted();
        state.has_second_holder |= state.holders() > 0 && !is_hidden;
        state.clients[index].valid_until = Some(until);
    }
}

impl State {
    fn holders(&self) -> usize {
        let holders = self.clients.iter().filter(|it| it.valid_until.is_some());
        holders.count()
    }

    fn is_promoted(&self) -> bool {
        matches!(self.change, Some((_, Change::Promotion)))
    }

    /// Returns the server that answers this client's requests, if any does.
    fn server_of(&self, index: usize) -> Option<usize> {
        let is_up = |server: &usize| match self.change {
            Some((at, Change::Promotion)) if *server == 0 => self.now <= at + RIVAL_TICKS,
            Some(_) => *server == 1,
            None => true,
        };
        self.clients[index].server.filter(is_up)
    }

    fn tick(&mut self) {
        self.now += 1;
        for key in &mut self.keys {
            key.take_if(|(_, until)| *until <= self.now);
        }
        for client in &mut self.clients {
            client.valid_until.take_if(|until| *until <= self.now);
        }
    }

    fn connect(&mut self, index: usize) {
        if self.is_promoted() {
            self.marker.get_or_insert(self.now);
        }

        let client = &mut self.clients[index];
        client.server = Some(self.change.is_some().into());
        if self.change.is_none() {
            client.has_met_first = true;
        } else if client.has_met_first {
            client.reconnected_at = Some(self.now);
        }
    }
}

impl Model for Restart {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let state = |is_local, hides_uptime| State {
            is_local,
            hides_uptime,
            ..State::default()
        };
        let mixed = State {
            has_max_expiry: true,
            ..State::default()
        };
        vec![
            state(false, false),
            state(true, false),
            state(false, true),
            mixed,
        ]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend((state.now < LAST_TICK).then_some(Step::Tick));
        for (index, client) in state.clients.iter().enumerate() {
            if client.server != Some(state.change.is_some().into()) {
                steps.push(Step::Connect(index));
            }
            steps.extend([Step::Request(index), Step::Leave(index)]);
        }
        if state.change.is_none() && state.now <= LAST_CHANGE {
            let restarts = [true, false].map(|keeps_data| Change::Restart { keeps_data });
            steps.extend(restarts.map(Step::Change));
            steps.push(Step::Change(Change::Promotion));
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        match step {
            Step::Tick => state.tick(),
            Step::Connect(index) => state.connect(index),
            Step::Request(index) => self.request(&mut state, index, before.server_of(index)?),
            Step::Leave(index) => {
                // The next process has another token, so it cannot use a key that is left behind.
                for key in &mut state.keys {
                    key.take_if(|(owner, _)| *owner == index);
                }
                state.clients[index] = Client::default();
            }
            Step::Change(change) => {
                state.change = Some((state.now, change));
                if change == (Change::Restart { keeps_data: true }) {
                    state.keys.swap(0, 1);
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "only a hidden restart gives a second holder",
                |_, state: &State| !state.has_second_holder,
            ),
            Property::always(
                "the first local server grants at once",
                |_, state: &State| !state.has_needless_wait,
            ),
            Property::sometimes(
                "a client gets the lock from a promoted server",
                |_, state: &State| {
                    let holds = |it: &Client| it.server == Some(1) && it.valid_until.is_some();
                    state.is_promoted() && state.now == LAST_TICK && state.clients.iter().any(holds)
                },
            ),
            // The known limitation.
            Property::sometimes(
                "a new client misses a hidden restart",
                |_, state: &State| state.holders() > 1,
            ),
        ]
    }
}

/// Describes each step of `path` for the report.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let words = |step: Step| match step {
        Step::Tick => "time passes".to_owned(),
        Step::Connect(index) => format!("{} connects", NAMES[index]),
        Step::Request(index) => format!("{} requests or renews the lock", NAMES[index]),
        Step::Leave(index) => format!("{} ends, and a new process follows", NAMES[index]),
        Step::Change(Change::Restart { keeps_data: true }) => {
            "the server restarts with its data".to_owned()
        }
        Step::Change(Change::Restart { keeps_data: false }) => {
            "the server restarts without its data".to_owned()
        }
        Step::Change(Change::Promotion) => "a replica without the lock is promoted".to_owned(),
    };
    path.into_actions().into_iter().map(words).collect()
}
