//! Draws the scenario of one seed: the deployment, the kind of lock, its options and the faults.

use std::ops::Range;
use std::time::Duration;

use redsync::{LockName, LockOptions};
use redsync_simulation::rules::Terms;
use redsync_simulation::{Millis, Random};

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) clients: usize,
    /// The number of callers, which are spread evenly over the clients.
    pub(crate) callers: usize,
    /// The longest delay of a message without a fault.
    pub(crate) latency: Millis,
    pub(crate) has_pushes: bool,
    pub(crate) kind: Kind,
    pub(crate) is_fenced: bool,
    pub(crate) terms: Terms,
    pub(crate) renew: bool,
    pub(crate) barging: bool,
    pub(crate) confirm_grants: bool,
    pub(crate) fail_fast: bool,
    pub(crate) has_restart_guard: bool,
    /// The longest usual work, and the longest pause between two calls.
    pub(crate) work: Millis,
    /// False if each caller waits in the queue for as long as it takes.
    pub(crate) has_limits: bool,
    /// True if the first client never queues, and so never learns the nodes' time.
    pub(crate) has_polling_client: bool,
    pub(crate) cancels_calls: bool,
    pub(crate) polls_calls_late: bool,
    pub(crate) extends: bool,
    pub(crate) wrong_clock: Option<WrongClock>,
    /// True if the nodes begin with different fence counters, some of them far ahead of the time.
    pub(crate) has_uneven_counters: bool,
    pub(crate) faults: Vec<Fault>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Mutex,
    ReadWrite,
    /// Calls of `lock_all`, beside readers and writers of single names.
    LockAll,
    Semaphore {
        slots: u32,
        takes_many: bool,
    },
    Election,
    Once,
}

/// A wall clock that is ahead by this many milliseconds, or behind.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WrongClock {
    FirstClient(i64),
    FirstNode(i64),
}

#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) effect: Effect,
    /// Empty for a fault that happens at one moment.
    pub(crate) during: Range<Millis>,
    pub(crate) clients: Range<usize>,
    pub(crate) nodes: Range<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Each message takes up to this much longer.
    Delay(Millis),
    /// The same, and messages overtake each other.
    Reorder(Millis),
    /// Each message takes exactly this much longer.
    Slow(Millis),
    /// The client's process is stopped for this long at a time, and runs only briefly in between.
    Stops(Millis),
    /// Messages wait until the fault ends.
    Stall,
    /// This percentage of the messages is lost.
    Loss(usize),
    /// Requests arrive, but no reply does.
    NoReplies,
    /// Connections break while requests are in flight, which may still arrive.
    Resets,
    /// Connections are refused.
    Down,
    Restart,
    /// The nodes lose their data, and no connection breaks.
    Flush,
    /// The client's process dies.
    Crash,
}

const RUN_BETWEEN_STOPS: Millis = 5;

/// The name of the only lock, or of the first one.
pub(crate) const NAME: &str = "a";
/// The names that calls of `lock_all` choose from.
pub(crate) const NAMES: [&str; 4] = [NAME, "b", "c", "d"];

impl Scenario {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random(seed).fork();
        let expiry = random.choose(&[1_000, 2_000, 8_000]);
        let nodes = random.choose(&[1, 1, 2, 3, 3, 3, 3, 5]);
        let semaphore = Kind::Semaphore {
            slots: random.choose(&[1, 3, 6, 18]),
            takes_many: random.chance(50),
        };
        let kind = random.choose(&[
            Kind::Mutex,
            Kind::Mutex,
            Kind::ReadWrite,
            Kind::LockAll,
            Kind::LockAll,
            semaphore,
            semaphore,
            semaphore,
            Kind::Election,
            Kind::Once,
        ]);
        let renew = random.chance(75);
        let terms = Terms {
            expiry,
            cap: match renew {
                true => random.choose(&[None, None, None, Some(expiry), Some(expiry * 2)]),
                false => Some(expiry),
            },
            at_least: random.choose(&[0, 0, 0, 0, expiry / 4, expiry, expiry * 3 / 2]),
            lock_delay: random.choose(&[0, 0, 0, 0, expiry / 3]),
        };
        let offset = random.choose(&[-86_400_000, -300_000, -400, 400, 300_000, 86_400_000]);

        let mut scenario = Self {
            seed,
            nodes,
            clients: random.within(1..4) as usize,
            callers: random.within(2..7) as usize,
            latency: random.choose(&[0, 1, 2, 6, 12]),
            has_pushes: random.chance(85),
            kind,
            is_fenced: kind == Kind::Election || (kind != Kind::Once && random.chance(70)),
            terms,
            renew,
            barging: random.chance(10),
            confirm_grants: random.chance(10),
            fail_fast: random.chance(90),
            has_restart_guard: nodes > 1 || random.chance(30),
            work: expiry / random.choose(&[20, 8, 2]),
            has_limits: random.chance(60),
            has_polling_client: random.chance(40),
            cancels_calls: random.chance(50),
            polls_calls_late: random.chance(25),
            extends: random.chance(60),
            wrong_clock: match random.index(10) {
                0 | 1 => Some(WrongClock::FirstClient(offset)),
                2 if nodes > 2 && kind != Kind::Once => Some(WrongClock::FirstNode(offset)),
                _ => None,
            },
            has_uneven_counters: random.chance(10),
            faults: Vec::new(),
        };
        if let Kind::Semaphore { slots, .. } = kind {
            scenario.callers += random.choose(&[0, slots as usize]);
        }
        if let Some(max_hold) = terms.cap.filter(|_| renew) {
            scenario.terms.at_least = terms.at_least.min(max_hold);
        }
        scenario.faults = scenario.draw_faults(&mut random);
        if seed % 4 == 3 {
            scenario.faults = scenario.draw_strain(&mut random);
            scenario.work = expiry * random.choose(&[1, 4]);
        }
        scenario
    }

    /// Draws long faults that no holder may lose its lock to.
    fn draw_strain(&self, random: &mut Random) -> Vec<Fault> {
        let (expiry, duration) = (self.terms.expiry, self.duration());
        let start = random.within(0..expiry * 2);
        let spare = (expiry / 4 - self.round_trip()) * random.within(30..100) / 100;
        let (effect, nodes) = match random.index(if self.nodes > 2 { 5 } else { 3 }) {
            0 => (Effect::Slow(spare / 2), part_of(self.nodes, random)),
            1 => (Effect::Delay(spare / 2), part_of(self.nodes, random)),
            2 => (Effect::Stops(spare), 0..self.nodes),
            _ => {
                // A rolling restart.
                let restart = |node: usize| {
                    let at = start + node as Millis * (self.terms.quarantine() + expiry / 4);
                    Fault {
                        effect: Effect::Restart,
                        during: at..at,
                        clients: 0..self.clients,
                        nodes: node..node + 1,
                    }
                };
                return (0..self.nodes).map(restart).collect();
            }
        };
        vec![Fault {
            effect,
            during: start..start + duration * 2,
            clients: part_of(self.clients, random),
            nodes,
        }]
    }

    /// Returns the first moment from `time` on at which the process of `client` runs.
    pub(crate) fn next_run(&self, client: usize, time: Millis) -> Millis {
        let resumes = |fault: &Fault| match fault.effect {
            Effect::Stops(stop)
                if fault.clients.contains(&client) && fault.during.contains(&time) =>
            {
                let phase = (time - fault.during.start) % (stop + RUN_BETWEEN_STOPS);
                Some(time + stop.saturating_sub(phase))
            }
            _ => None,
        };
        self.faults.iter().find_map(resumes).unwrap_or(time)
    }

    fn draw_faults(&self, random: &mut Random) -> Vec<Fault> {
        let expiry = self.terms.expiry;
        let network = [
            Effect::Delay(expiry / 30),
            Effect::Delay(expiry / 5),
            Effect::Delay(expiry),
            Effect::Reorder(expiry / 30),
            Effect::Reorder(expiry / 2),
            Effect::Stall,
            Effect::Loss(20),
            Effect::Loss(100),
            Effect::NoReplies,
            Effect::Resets,
            Effect::Down,
        ];
        let others = [
            Effect::Restart,
            Effect::Restart,
            Effect::Flush,
            Effect::Crash,
        ];
        // The fewer kinds of fault a seed has, the more promises apply to it.
        let (effects, hits_one_node) = match random.index(12) {
            0 | 1 => return Vec::new(),
            2 => (network.to_vec(), self.nodes > 2),
            3..=5 => (network.to_vec(), false),
            6 => (vec![Effect::Down, Effect::Resets], false),
            7 => (vec![Effect::Restart], false),
            8 | 9 => (vec![Effect::Flush], false),
            _ => ([&network[..], &others, &others].concat(), false),
        };

        // Many short faults are more likely to hit one particular request.
        let are_short = random.chance(40) && effects != [Effect::Restart];
        let count = random.within(if are_short { 15..40 } else { 2..8 });
        let fault = |_| {
            let effect = random.choose(&effects);
            let start = random.within(0..self.duration());
            let length = match effect {
                Effect::Restart | Effect::Flush | Effect::Crash => 0,
                _ if are_short => expiry / 20,
                _ => expiry * random.choose(&[1, 5, 10, 20, 30]) / 20,
            };
            let clients = match effect {
                Effect::Restart | Effect::Flush => 0..self.clients,
                Effect::Crash => self.clients - 1..self.clients,
                _ => part_of(self.clients, random),
            };
            let nodes = match effect {
                _ if hits_one_node => 0..1,
                Effect::Crash => 0..self.nodes,
                _ => part_of(self.nodes, random),
            };
            Fault {
                effect,
                during: start..start + length,
                clients,
                nodes,
            }
        };
        (0..count).map(fault).collect()
    }

    /// Returns the length of the period in which new calls and faults start.
    pub(crate) const fn duration(&self) -> Millis {
        // Many callers take more processor time.
        self.terms.expiry * if self.callers > 8 { 2 } else { 5 }
    }

    /// Returns the period of the job.
    pub(crate) const fn period(&self) -> Millis {
        self.terms.expiry
    }

    pub(crate) const fn majority(&self) -> usize {
        self.nodes / 2 + 1
    }

    pub(crate) const fn round_trip(&self) -> Millis {
        self.latency * 2
    }

    pub(crate) fn request_timeout(&self) -> Millis {
        (self.terms.expiry / 20).max(50)
    }

    /// Returns true if a node's fence counters may be far from those of the others.
    pub(crate) const fn has_far_counters(&self) -> bool {
        self.has_uneven_counters || matches!(self.wrong_clock, Some(WrongClock::FirstNode(_)))
    }

    pub(crate) fn options(&self) -> LockOptions {
        let Terms {
            expiry,
            cap,
            at_least,
            lock_delay,
        } = self.terms;
        let mut options = LockOptions::new()
            .expiry(millis(expiry))
            .renew(self.renew)
            .barging(self.barging)
            .confirm_grants(self.confirm_grants)
            .fail_fast(self.fail_fast);
        if let Some(max_hold) = cap.filter(|_| self.renew) {
            options = options.max_hold(millis(max_hold));
        }
        if at_least > 0 {
            options = options.hold_at_least(millis(at_least));
        }
        if lock_delay > 0 {
            options = options.lock_delay(millis(lock_delay));
        }
        if self.has_restart_guard {
            options = options.restart_guard(true);
        }
        options
    }

    /// Returns the names of all locks that the callers may hold or wait for.
    pub(crate) fn names(&self) -> Vec<LockName> {
        let mut names = NAMES
            .map(|name| LockName::new(name).expect("it is a name"))
            .to_vec();
        if let Kind::Semaphore { slots, .. } = self.kind {
            let door = names[0].clone();
            names.extend((0..slots).map(|slot| door.slot(slot).expect("the name is short")));
        }
        names
    }
}

impl Fault {
    pub(crate) fn overlaps(&self, time: &Range<Millis>) -> bool {
        self.during.start <= time.end && time.start <= self.during.end
    }

    /// Returns by how much the fault lengthens a round trip at most, if that is all it does.
    pub(crate) const fn delay(&self) -> Option<Millis> {
        match self.effect {
            Effect::Delay(most) | Effect::Slow(most) => Some(most * 2),
            Effect::Stops(stop) => Some(stop),
            _ => None,
        }
    }

    pub(crate) const fn loses_data(&self) -> bool {
        matches!(self.effect, Effect::Restart | Effect::Flush)
    }
}

/// Returns all of `0..count`, or a random part of it.
fn part_of(count: usize, random: &mut Random) -> Range<usize> {
    let first = random.index(count);
    match random.chance(40) {
        true => 0..count,
        false => first..first + 1 + random.index(count - first),
    }
}

pub(crate) const fn millis(time: Millis) -> Duration {
    Duration::from_millis(time)
}
