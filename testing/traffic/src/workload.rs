//! Draws a workload from a seed: a lock, its deployment, its callers, and one disturbance between
//! two calm phases. Rates and limits are scaled to what the ideal lock can serve. A change in the
//! order of the draws changes the workload of every seed.

use std::fmt;
use std::ops::Range;

use redsync_simulation::Random;

use crate::Millis;
use crate::ideal::poll_interval;

/// The kind of lock that callers contend for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// One mutex.
    Mutex,
    /// One mutex with fencing tokens.
    Fenced,
    /// One lock with readers and writers.
    ReadWrite,
    /// One permit of a semaphore.
    Semaphore,
    /// Two of several names.
    LockAll,
}

/// The traffic of one seed.
#[derive(Clone, Debug)]
pub struct Workload {
    pub(crate) seed: u64,
    pub(crate) resource: Resource,
    pub(crate) nodes: usize,
    pub(crate) clients: usize,
    pub(crate) has_pushes: bool,
    /// The time that a message takes in one direction.
    pub(crate) latency: Millis,
    pub(crate) slow_node: Option<SlowNode>,
    pub(crate) arrivals: Arrivals,
    /// The mean time between two calls in a calm phase.
    pub(crate) mean_interval: f64,
    pub(crate) work: Work,
    pub(crate) mean_work: f64,
    pub(crate) wait_mode: WaitMode,
    /// Each call has one of these limits. They ascend.
    pub(crate) limits: Vec<Millis>,
    pub(crate) disturbance: Disturbance,
    pub(crate) calm: Range<Millis>,
    pub(crate) disturbed: Range<Millis>,
    pub(crate) afterwards: Range<Millis>,
}

impl Workload {
    /// Returns the workload of `seed`.
    pub fn new(kind: Kind, seed: u64) -> Self {
        use WaitMode::{Forever, LockTimeout, RunTimeout, Try, Wait};

        let mut random = Random(seed.wrapping_mul(5).wrapping_add(kind as u64));
        let resource = Resource::draw(kind, &mut random);
        let holders = resource.mean_holders();
        // Chance alone rarely finds the two hardest cases: a crowd at a distant lock, and bursts
        // that only just fit their limit. A fifth of each case, and of the rest, has no pushes.
        let is_crowd = seed % 5 == 3 && holders <= 5.0;
        let is_tight = seed % 5 == 4;
        let has_pushes = !matches!(seed % 25, 2 | 9 | 11 | 18 | 20);

        let (latencies, most_work): (&[Millis], _) = if is_crowd {
            (&[5, 10, 20], 80.0 * holders)
        } else {
            (&[1, 1, 1, 2, 5, 10, 20], 400.0 * holders.sqrt())
        };
        let latency = random.choose(latencies);
        let mean_work = random.log_uniform(8.0 * holders, most_work).round();
        let mut handover = latency * if kind == Kind::LockAll { 4 } else { 2 };
        if !has_pushes {
            handover += poll_interval(mean_work as Millis, 2 * latency);
        }
        let turn = mean_work + handover as f64;
        let utilisations = [0.3, 0.5, 0.6, 0.7, 0.8];
        let utilisation = random.choose(&utilisations[if is_tight { 3 } else { 0 }..]);
        let mean_interval = turn / holders / utilisation;

        let mut limit = turn * (random.log_uniform(4.0, 20.0) / holders.sqrt()).max(1.5);
        let pattern = random.index(5);
        let arrivals = if is_tight || (pattern > 2 && !is_crowd) {
            let size = (limit / turn * holders).ceil();
            let (low, high) = if is_tight { (1.02, 1.3) } else { (1.15, 2.0) };
            let margin = random.log_uniform(low, high);
            limit = (size / holders).ceil() * turn * margin + 4.0 * latency as f64;
            Arrivals::Bursts {
                period: (size * mean_interval) as Millis,
            }
        } else if pattern == 2 && !is_crowd {
            Arrivals::Workers((holders * random.log_uniform(5.0, 20.0)) as usize)
        } else {
            Arrivals::Poisson
        };
        let limit = (limit as Millis).max(20 * latency).max(100);
        let patiences = [
            Forever,
            Try,
            Wait,
            Wait,
            LockTimeout,
            RunTimeout,
            RunTimeout,
            RunTimeout,
        ];
        let wait_mode = random.choose(&patiences[if is_tight || is_crowd { 3 } else { 0 }..]);
        let limits = if random.index(4) == 0 && !is_tight && wait_mode.has_limit() {
            vec![limit * 2 / 3, limit, limit * 3 / 2]
        } else {
            vec![limit]
        };
        let longest_limit = limits[limits.len() - 1];

        // A large semaphore on three nodes costs too much processor time.
        let nodes = if random.index(3) == 2 && holders <= 10.0 {
            3
        } else {
            1
        };
        let factor = random.log_uniform(1.5, 4.0) / utilisation;
        let slow_latency = random.log_uniform(10.0, 100.0) as Millis;
        let disturbance = match (is_crowd, random.index(10)) {
            (true, 0..7) => Disturbance::Peak(2.0 * factor),
            (true, _) | (_, 3..6) => Disturbance::SlowWork(factor),
            (_, 0..3) => Disturbance::Peak(factor),
            (_, 6) => Disturbance::Latency(slow_latency.max(4 * latency).min(limit / 10)),
            (_, 7) => Disturbance::Stall,
            (_, 8) if nodes == 3 => Disturbance::OneNodeDown,
            _ => Disturbance::AllNodesDown,
        };
        let many = |turn: f64| {
            let turns = (50.0 * turn / holders).min(250.0 * mean_interval);
            turns.max(4.0 * longest_limit as f64)
        };
        let disturbed_for = match disturbance {
            Disturbance::Peak(_) => many(turn),
            Disturbance::SlowWork(factor) => many(turn * factor),
            Disturbance::Latency(latency) => many(mean_work + 2.0 * latency as f64),
            Disturbance::OneNodeDown => 60.0 * mean_interval,
            Disturbance::Stall | Disturbance::AllNodesDown => random.log_uniform(300.0, 2000.0),
        };

        let period = match arrivals {
            Arrivals::Bursts { period } => period,
            _ => 1,
        };
        let calm_from = |earliest: Millis| {
            let start = earliest.next_multiple_of(period);
            let length = (100.0 * mean_interval).max(2.0 * turn) as Millis;
            start..start + length.next_multiple_of(period)
        };
        let calm = calm_from(2 * turn as Millis);
        let onset = calm.end + random.index(period as usize) as Millis;
        let disturbed = onset..onset + disturbed_for as Millis;
        let afterwards = calm_from(disturbed.end + longest_limit + RECOVERY);

        let (clients, work) = if is_tight {
            (random.choose(&[1, 1, 2]), Work::Constant)
        } else {
            let works = [
                Work::Constant,
                Work::Constant,
                Work::Exponential,
                Work::LongTail,
            ];
            (random.choose(&[1, 1, 2, 3, 4, 8]), random.choose(&works))
        };
        let slow_node = (nodes > 1 && random.index(3) == 0).then(|| SlowNode {
            // Otherwise no fast majority would be left.
            index: if disturbance == Disturbance::OneNodeDown {
                0
            } else {
                random.index(nodes)
            },
            latency: random.log_uniform(4.0 * latency as f64, 300.0) as Millis,
            from: calm.start + (calm.end - calm.start) / 8,
        });

        Self {
            seed,
            resource,
            nodes,
            clients,
            has_pushes,
            latency,
            slow_node,
            arrivals,
            mean_interval,
            work,
            mean_work,
            wait_mode,
            limits,
            disturbance,
            calm,
            disturbed,
            afterwards,
        }
    }

    /// Returns true if one of several nodes is slow.
    pub const fn has_slow_node(&self) -> bool {
        self.slow_node.is_some()
    }

    pub(crate) fn draw_call(&self, random: &mut Random) -> Call {
        let (mut names, mut permits) = (vec![0], self.resource.permits());
        match self.resource {
            Resource::Semaphore { .. } => permits = 1,
            Resource::ReadWrite { readers } if random.fraction() < readers => permits = 1,
            Resource::LockAll { names: count } => {
                let first = random.index(count);
                names = vec![first, (first + 1 + random.index(count - 1)) % count];
                names.sort_unstable();
            }
            _ => {}
        }
        Call {
            names,
            permits,
            client: random.index(self.clients),
            limit: random.choose(&self.limits),
            work_quantile: random.fraction(),
        }
    }

    /// Returns how long work takes from `start`, if it takes `usual` in a calm phase.
    pub(crate) fn work_time(&self, start: Millis, usual: f64) -> Millis {
        let slow = match self.disturbance {
            Disturbance::SlowWork(factor) => usual * factor,
            _ => usual,
        };
        self.duration(start, usual.ceil() as Millis, slow.ceil() as Millis)
    }

    /// Returns how long a message takes from `start`, if it takes `usual` in a calm phase.
    pub(crate) fn message_time(&self, start: Millis, usual: Millis) -> Millis {
        let slow = match self.disturbance {
            Disturbance::Latency(latency) => latency,
            Disturbance::Stall => Millis::MAX,
            _ => usual,
        };
        self.duration(start, usual, slow)
    }

    /// Nothing outlasts the disturbance by more than its usual duration.
    pub(crate) fn duration(&self, start: Millis, usual: Millis, slow: Millis) -> Millis {
        if self.disturbed.contains(&start) {
            slow.min(self.disturbed.end - start + usual)
        } else {
            usual
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (nodes, clients, round_trip) = (self.nodes, self.clients, 2 * self.latency);
        let pushes = if self.has_pushes { "" } else { ", no pushes" };
        write!(f, "{:?}; nodes {nodes}, clients {clients}, ", self.resource)?;
        write!(f, "round trip {round_trip} ms{pushes}; ")?;
        if let Some(SlowNode { index, latency, .. }) = self.slow_node {
            write!(f, "slow node {index} at {} ms; ", 2 * latency)?;
        }
        write!(
            f,
            "{:?}, a call per {:.0} ms; ",
            self.arrivals, self.mean_interval
        )?;
        write!(f, "{:?} work of {} ms; ", self.work, self.mean_work)?;
        write!(f, "{:?}", self.wait_mode)?;
        if self.wait_mode.has_limit() {
            write!(f, " {:?} ms", self.limits)?;
        }
        write!(f, "; {:.1?} at {:?} ms", self.disturbance, self.disturbed)
    }
}

/// One of several nodes, which turns slow early in the first calm phase. The ideal lock ignores it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlowNode {
    pub(crate) index: usize,
    pub(crate) latency: Millis,
    pub(crate) from: Millis,
}

/// A [`Kind`] with its parameters.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    Mutex,
    Fenced,
    ReadWrite { readers: f64 },
    Semaphore { slots: u32 },
    LockAll { names: usize },
}

impl Resource {
    fn draw(kind: Kind, random: &mut Random) -> Self {
        let readers = random.choose(&[0.5, 0.8, 0.9]);
        let slots = random.choose(&[2, 2, 3, 3, 4, 5, 5, 8, 10, 10, 20, 20, 50, 100]);
        let names = random.choose(&[2, 3, 5, MAX_NAMES]);
        match kind {
            Kind::Mutex => Self::Mutex,
            Kind::Fenced => Self::Fenced,
            Kind::ReadWrite => Self::ReadWrite { readers },
            Kind::Semaphore => Self::Semaphore { slots },
            Kind::LockAll => Self::LockAll { names },
        }
    }

    /// Returns the permits of each name. A reader takes one, and an exclusive holder takes all.
    pub(crate) fn permits(self) -> u32 {
        match self {
            Self::Semaphore { slots } => slots,
            _ => 100_000,
        }
    }

    /// Estimates how many callers hold a busy lock at once.
    fn mean_holders(self) -> f64 {
        match self {
            Self::Mutex | Self::Fenced => 1.0,
            Self::ReadWrite { readers } => (1.0 - readers * readers).recip(),
            Self::Semaphore { slots } => slots.into(),
            Self::LockAll { names } => names.max(5) as f64 / 5.0,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Arrivals {
    Poisson,
    Bursts {
        period: Millis,
    },
    /// A closed loop: each worker pauses between its calls.
    Workers(usize),
}

/// The distribution of the time under the lock.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    Constant,
    Exponential,
    /// One call in twenty takes ten times as long as the others.
    LongTail,
}

impl Work {
    /// Returns the time at `quantile`, as a multiple of the mean.
    pub(crate) fn at(self, quantile: f64) -> f64 {
        match self {
            Self::Constant => 1.0,
            Self::Exponential => -(1.0 - quantile).ln(),
            Self::LongTail if quantile < 0.95 => 1.0 / 1.45,
            Self::LongTail => 10.0 / 1.45,
        }
    }
}

/// How a caller gives up.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum WaitMode {
    Forever,
    Try,
    /// The library knows the limit.
    Wait,
    /// A timeout cancels the wait.
    LockTimeout,
    /// A timeout cancels the wait or the work.
    RunTimeout,
}

impl WaitMode {
    pub(crate) fn has_limit(self) -> bool {
        !matches!(self, Self::Forever | Self::Try)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Disturbance {
    /// Calls are more frequent by this factor.
    Peak(f64),
    /// Work is longer by this factor.
    SlowWork(f64),
    Latency(Millis),
    /// The network holds back all messages.
    Stall,
    /// A node that is down refuses requests, and keeps its data.
    OneNodeDown,
    AllNodesDown,
}

/// One call, which needs `permits` of each of its `names`.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) names: Vec<usize>,
    pub(crate) permits: u32,
    pub(crate) client: usize,
    pub(crate) limit: Millis,
    pub(crate) work_quantile: f64,
}

pub(crate) const MAX_NAMES: usize = 8;

/// The time that a lock gets to recover, beyond the callers' longest limit.
const RECOVERY: Millis = 2000;
