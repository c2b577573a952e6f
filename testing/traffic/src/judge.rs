//! Compares the calls that a lock has served with those of the ideal lock, phase by phase. A
//! shortfall may be bad luck, so it counts only if it recurs with one of two other sets of callers.

use std::fmt;
use std::ops::Range;

use crate::Millis;
use crate::clients::Clients;
use crate::ideal::Ideal;
use crate::simulation::{Lock, Record, Simulation};
use crate::workload::{Resource, WaitMode, Workload};

/// The result of one workload. It displays as one line.
pub struct Verdict {
    /// The most severe fault that the workload shows.
    pub fault: Option<Fault>,
    workload: Workload,
    ideal: Record,
    actual: Record,
}

impl Verdict {
    /// Runs `workload` on redsync and on the ideal lock.
    pub fn new(workload: &Workload) -> Self {
        Self::of::<Clients>(workload)
    }

    pub(crate) fn of<L: Lock>(workload: &Workload) -> Self {
        let simulate = |sample, end| Self {
            fault: None,
            workload: workload.clone(),
            ideal: Simulation::run::<Ideal>(workload, sample, end),
            actual: Simulation::run::<L>(workload, sample, end),
        };
        let first = simulate(0, workload.afterwards.end);
        let mut suspected = Fault::ALL.into_iter().filter(|it| first.shows(*it));
        let fault = suspected.find_map(|fault| match fault {
            Fault::Unsafe => Some(fault),
            _ => (1..=2).find_map(|sample| {
                let again = simulate(sample, first.window(fault).end);
                [Fault::Unsafe, fault]
                    .into_iter()
                    .find(|it| again.shows(*it))
            }),
        });
        Self { fault, ..first }
    }

    /// Returns a table of the calls made and served in each quarter of each phase.
    pub fn timeline(&self) -> String {
        let workload = &self.workload;
        let mut table = String::from("phase        from ms  calls  ideal served  by client\n");
        for (phase, Range { start, end }) in [
            ("calm", workload.calm.clone()),
            ("disturbed", workload.disturbed.clone()),
            (
                "recovery",
                workload.disturbed.end..workload.afterwards.start,
            ),
            ("afterwards", workload.afterwards.clone()),
        ] {
            let time = |quarter| start + (end - start) * quarter / 4;
            for window in (0..4).map(|quarter| time(quarter)..time(quarter + 1)) {
                let (from, calls) = (window.start, self.actual.calls(&window));
                let ((served, ideal), clients) = (self.served(&window), self.by_client(&window));
                table += &format!("{phase:10}{from:10}{calls:7}{ideal:7}{served:7}  {clients:?}\n");
            }
        }
        table
    }

    fn shows(&self, fault: Fault) -> bool {
        let (workload, window) = (&self.workload, self.window(fault));
        let (served, ideal) = self.served(&window);
        let is_below = |percent| 100 * (served + SLACK) < percent * ideal;
        let calls = self.ideal.calls(&window);
        let ideal_keeps_up = 10 * calls.abs_diff(ideal) <= calls;
        // If the work takes over 90 % of a timeout that includes it, a millisecond can decide
        // whether all calls succeed or none. Shortfalls in the disturbed phase then do not count.
        let work_fills_timeout = workload.wait_mode == WaitMode::RunTimeout
            && workload.work_time(workload.disturbed.start, workload.mean_work)
                > workload.limits[0] * 9 / 10;

        match fault {
            Fault::Unsafe => self.actual.is_unsafe,
            Fault::Calm | Fault::Afterwards if ideal_keeps_up => is_below(CALM_PERCENT),
            Fault::During | Fault::Starved if work_fills_timeout => false,
            Fault::Calm | Fault::Afterwards | Fault::During => is_below(OVERLOAD_PERCENT),
            Fault::Starved => {
                let starves = |served| 100 * served * workload.clients < CLIENT_PERCENT * ideal;
                ideal >= MIN_CALLS_PER_CLIENT * workload.clients
                    && self.by_client(&window).into_iter().any(starves)
            }
        }
    }

    fn window(&self, fault: Fault) -> Range<Millis> {
        let Range { start, end } = self.workload.disturbed;
        match fault {
            Fault::Unsafe => 0..self.workload.afterwards.end,
            Fault::Calm => self.workload.calm.clone(),
            Fault::Afterwards => self.workload.afterwards.clone(),
            // In the first half, the queue is still growing.
            Fault::During | Fault::Starved => start.midpoint(end)..end,
        }
    }

    fn served(&self, window: &Range<Millis>) -> (usize, usize) {
        (self.actual.served(window), self.ideal.served(window))
    }

    fn by_client(&self, window: &Range<Millis>) -> Vec<usize> {
        let mut served = vec![0; self.workload.clients];
        for client in self.actual.clients_served(window) {
            served[client] += 1;
        }
        served
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fault {
            Some(fault) => write!(f, "seed {} fails ({fault}):", self.workload.seed)?,
            None => write!(f, "seed {} passes:", self.workload.seed)?,
        }
        for phase in [Fault::Calm, Fault::During, Fault::Afterwards] {
            let (served, ideal) = self.served(&self.window(phase));
            write!(f, " {served}/{ideal} {phase};")?;
        }
        write!(f, " {}", self.workload)
    }
}

/// A way in which a lock fails, the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Holders that exclude each other overlap, or a fence does not rise.
    Unsafe,
    /// It serves too few calls before the disturbance.
    Calm,
    /// It does not recover from the disturbance.
    Afterwards,
    /// It serves too few calls in the disturbance.
    During,
    /// It hardly serves one of the clients in the disturbance.
    Starved,
}

impl Fault {
    const ALL: [Self; 5] = [
        Self::Unsafe,
        Self::Calm,
        Self::Afterwards,
        Self::During,
        Self::Starved,
    ];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The result of a search.
#[derive(Default)]
pub struct Summary {
    seeds: usize,
    faults: Vec<Fault>,
    /// The calls that redsync and the ideal served before the disturbance, for small and for large
    /// semaphores.
    semaphores: [Vec<(usize, usize)>; 2],
}

impl Summary {
    /// Counts one seed.
    pub fn add(&mut self, verdict: &Verdict) {
        self.seeds += 1;
        self.faults.extend(verdict.fault);
        if let Resource::Semaphore { slots } = verdict.workload.resource {
            self.semaphores[usize::from(slots >= 10)].push(verdict.served(&verdict.workload.calm));
        }
    }

    /// True if at most 2 % of the seeds fail, all by serving too few calls in the disturbance.
    pub fn passes(&self) -> bool {
        let is_tolerated = |fault: &Fault| matches!(fault, Fault::During | Fault::Starved);
        self.faults.iter().all(is_tolerated) && 100 * self.faults.len() <= 2 * self.seeds
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} seeds fail", self.faults.len(), self.seeds)?;
        for fault in Fault::ALL {
            let count = self.faults.iter().filter(|it| **it == fault).count();
            write!(f, ", {count} {fault}")?;
        }
        let percent = |&(served, ideal): &(usize, usize)| 100 * served / ideal.max(1);
        for (seeds, slots) in self.semaphores.iter().zip(["under 10", "10 or more"]) {
            if let Some(lowest) = seeds.iter().map(percent).min() {
                let sum = seeds.iter().fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
                write!(f, "\ncalm share with {slots} slots: ")?;
                write!(f, "lowest {lowest} %, total {} %", percent(&sum))?;
            }
        }
        Ok(())
    }
}

/// The share of the ideal lock's calls that a lock must serve outside the disturbance, if the ideal
/// lock keeps up with the load.
const CALM_PERCENT: usize = 95;
/// The required share during the disturbance, or if the ideal lock is overloaded too.
const OVERLOAD_PERCENT: usize = 60;
/// The calls that may be missing beyond that.
const SLACK: usize = 2;
/// A client starves if it gets less than this percentage of its fair share of the ideal lock's
/// calls.
const CLIENT_PERCENT: usize = 15;
/// Starvation is checked only if a client's fair share is at least this many calls.
const MIN_CALLS_PER_CLIENT: usize = 8;
