//! Tests the overload rule on a simulated lock: one node, several clients, and callers that arrive
//! at random. Each run follows from its seed.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// What ends a caller's wait.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Limit {
    /// A deadline that the client knows.
    Deadline,
    /// A cancellation, unless the caller has the lock by then.
    CancelWait,
    /// A cancellation, also of the work.
    CancelAll,
    /// The same, and a much later deadline.
    CancelAllBeforeDeadline,
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    seed: u64,
    /// The offered load, as a multiple of the capacity.
    load: f64,
    limit: Limit,
    clients: usize,
    round_trip: Duration,
    work: Duration,
    patience: Duration,
    has_rule: bool,
}

/// An event for one caller, at its client or at the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrive,
    Leave,
    GiveUp,
    ReceiveGrant,
    Finish,
    ReceiveMiss,
    NodeEnter,
    NodeRelease,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Waiting,
    Away,
    Working(Instant),
    Served,
    Failed,
}

struct World {
    scenario: Scenario,
    /// The events by time, then in the order in which they were planned.
    events: BTreeMap<(Instant, usize), (Event, usize)>,
    planned: usize,
    monitors: Vec<LoadMonitor>,
    /// In the order of arrival.
    callers: Vec<(Caller, State)>,
    holder: Option<usize>,
    queue: BTreeSet<usize>,
    /// The callers whose work was finished, with the time.
    served: Vec<(usize, Instant)>,
}

impl World {
    fn new(scenario: Scenario) -> Self {
        let mut world = Self {
            scenario,
            events: BTreeMap::new(),
            planned: 0,
            monitors: (0..scenario.clients)
                .map(|_| LoadMonitor::default())
                .collect(),
            callers: Vec::new(),
            holder: None,
            queue: BTreeSet::new(),
            served: Vec::new(),
        };

        let mean_gap = (scenario.work + scenario.round_trip).div_f64(scenario.load);
        let mut random = scenario.seed;
        let mut arrived = Instant::default();
        while arrived < Instant::default() + END {
            arrived = arrived + mean_gap.mul_f64(-uniform(&mut random).ln());
            world.add_caller(arrived);
        }
        world
    }

    fn add_caller(&mut self, arrived: Instant) {
        let deadline = match self.scenario.limit {
            Limit::Deadline => Some(arrived + self.scenario.patience),
            Limit::CancelAllBeforeDeadline => Some(arrived + self.scenario.patience * 10),
            Limit::CancelWait | Limit::CancelAll => None,
        };
        let ticket = Ticket::from_micros(arrived.as_nanos() / 1_000);
        let caller = Caller {
            ticket,
            arrived,
            deadline,
            needs_another_lock: false,
            has_returned: false,
        };

        let number = self.callers.len();
        self.callers.push((caller, State::Waiting));
        self.plan(arrived, Event::Arrive, number);
        self.plan(arrived + self.scenario.patience, Event::GiveUp, number);
    }

    /// Runs to the end, and returns the goodput after the warm-up, as a share of the capacity.
    fn run(&mut self) -> f64 {
        while let Some(((now, _), (event, number))) = self.events.pop_first() {
            self.handle(event, number, now);
        }

        let measured = Instant::default() + WARM_UP..Instant::default() + END;
        let served = self
            .served
            .iter()
            .filter(|(_, at)| measured.contains(at))
            .count();
        let capacity =
            (END - WARM_UP).div_duration_f64(self.scenario.work + self.scenario.round_trip);
        served as f64 / capacity
    }

    fn handle(&mut self, event: Event, number: usize, now: Instant) {
        let one_way = now + self.scenario.round_trip / 2;
        let (caller, state) = self.callers[number];

        match (event, state) {
            (Event::Arrive, _) => {
                self.plan(one_way, Event::NodeEnter, number);
                let round_trip = self.scenario.round_trip;
                let departure = self.monitor(number).departure(&caller, round_trip, now);
                // All callers are equally patient, so none is alive when it could return.
                if let Some(departure) = departure.filter(|_| self.scenario.has_rule) {
                    self.plan(departure.at, Event::Leave, number);
                }
            }
            (Event::Leave, State::Waiting) => self.release(number, State::Away, now),
            (Event::GiveUp, _) => self.give_up(number, now),
            (Event::ReceiveGrant, State::Waiting) => {
                self.callers[number].1 = State::Working(now);
                self.monitor(number)
                    .record_grant(now.saturating_since(caller.arrived), now);
                self.plan(now + self.scenario.work, Event::Finish, number);
            }
            (Event::Finish, State::Working(_)) => {
                self.served.push((number, now));
                self.release(number, State::Served, now);
            }
            (Event::ReceiveMiss, _) => self.monitor(number).record_missed_hand_over(now),
            (Event::NodeEnter, _) => {
                self.queue.insert(number);
                self.hand_over(one_way);
            }
            (Event::NodeRelease, _) => {
                self.queue.remove(&number);
                if self.holder.take_if(|holder| *holder == number).is_some()
                    && state != State::Served
                {
                    self.plan(one_way, Event::ReceiveMiss, number);
                }
                self.hand_over(one_way);
            }
            (Event::Leave | Event::ReceiveGrant | Event::Finish, _) => {}
        }
    }

    fn give_up(&mut self, number: usize, now: Instant) {
        let (caller, state) = self.callers[number];
        let waited = now.saturating_since(caller.arrived);

        match (state, self.scenario.limit) {
            (State::Waiting | State::Away, Limit::Deadline) => {
                self.monitor(number).record_timeout(waited, now);
            }
            (State::Waiting | State::Away, _) => {
                self.monitor(number).record_cancellation(waited, now);
            }
            (State::Working(since), Limit::CancelAll | Limit::CancelAllBeforeDeadline) => {
                let worked = now.saturating_since(since);
                self.monitor(number)
                    .record_cancelled_work(waited - worked, worked, now);
            }
            _ => return,
        }
        self.release(number, State::Failed, now);
    }

    fn release(&mut self, number: usize, state: State, now: Instant) {
        self.callers[number].1 = state;
        self.plan(
            now + self.scenario.round_trip / 2,
            Event::NodeRelease,
            number,
        );
    }

    fn hand_over(&mut self, grant_arrives: Instant) {
        if self.holder.is_none()
            && let Some(first) = self.queue.pop_first()
        {
            self.holder = Some(first);
            self.plan(grant_arrives, Event::ReceiveGrant, first);
        }
    }

    fn monitor(&mut self, number: usize) -> &mut LoadMonitor {
        &mut self.monitors[number % self.scenario.clients]
    }

    fn plan(&mut self, at: Instant, event: Event, number: usize) {
        self.planned += 1;
        self.events.insert((at, self.planned), (event, number));
    }
}

/// Returns a number above 0 and at most 1, by a linear congruential generator.
fn uniform(state: &mut u64) -> f64 {
    *state = state
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    ((*state >> 11) + 1) as f64 / (1_u64 << 53) as f64
}

/// Each kind of limit, with one client and with four, for three seeds or for `REDSYNC_SEED`.
fn scenarios(load: f64) -> Vec<Scenario> {
    let seeds = std::env::var("REDSYNC_SEED").map_or(vec![1, 2, 3], |seed| {
        vec![seed.parse().expect("REDSYNC_SEED is a number")]
    });
    let limits = [
        Limit::Deadline,
        Limit::CancelWait,
        Limit::CancelAll,
        Limit::CancelAllBeforeDeadline,
    ];

    let mut scenarios = Vec::new();
    for seed in seeds {
        for limit in limits {
            for clients in [1, 4] {
                scenarios.push(Scenario {
                    seed,
                    load,
                    limit,
                    clients,
                    round_trip: Duration::from_millis(10),
                    work: Duration::from_millis(15),
                    patience: Duration::from_millis(300),
                    has_rule: true,
                });
            }
        }
    }
    scenarios
}

#[test]
fn goodput_stays_near_capacity_and_callers_are_served_in_order() {
    for scenario in [2.0, 5.0, 20.0].into_iter().flat_map(scenarios) {
        let mut world = World::new(scenario);
        let goodput = world.run();

        assert!(goodput >= 0.85, "{goodput:.2} in {scenario:?}");
        assert!(world.served.is_sorted(), "{scenario:?}");
    }
}

#[test]
fn work_that_takes_many_round_trips_is_not_cut_off() {
    for scenario in [2.0, 5.0, 20.0].into_iter().flat_map(scenarios) {
        let scenario = Scenario {
            round_trip: Duration::from_micros(500),
            work: Duration::from_millis(50),
            patience: Duration::from_secs(1),
            ..scenario
        };
        let goodput = World::new(scenario).run();

        assert!(goodput >= 0.85, "{goodput:.2} in {scenario:?}");
    }
}

#[test]
fn without_the_rule_the_lock_collapses() {
    for scenario in scenarios(20.0) {
        let goodput = World::new(Scenario {
            has_rule: false,
            ..scenario
        })
        .run();

        assert!(goodput < 0.05, "{goodput:.2} in {scenario:?}");
    }
}

#[test]
fn below_capacity_the_rule_changes_nothing() {
    for scenario in scenarios(0.5) {
        let mut with_rule = World::new(scenario);
        let mut without_rule = World::new(Scenario {
            has_rule: false,
            ..scenario
        });
        with_rule.run();
        without_rule.run();

        assert_eq!(with_rule.served, without_rule.served, "{scenario:?}");
    }
}

const WARM_UP: Duration = Duration::from_secs(5);
const END: Duration = Duration::from_secs(30);
