//! Plays and judges one cell, and shows the result.

use std::fmt;

use redsync_simulation::simulate_with_seed;

use crate::Cell;
use crate::plan::Plan;
use crate::promises::PROMISES;
use crate::stage::{Play, Stage};

/// The result of one cell. It displays as one line for each broken promise.
pub struct Report {
    play: Play,
    /// Each broken promise, and how it was broken.
    pub(crate) faults: Vec<(&'static str, String)>,
}

impl Report {
    /// Plays `cell` with the durations of `seed`.
    pub fn new(cell: Cell, seed: u64) -> Self {
        Self::of(Self::play(cell, seed))
    }

    pub(crate) fn play(cell: Cell, seed: u64) -> Play {
        simulate_with_seed(seed, async |clock| {
            Stage::new(Plan::new(cell, seed), clock).play().await
        })
    }

    pub(crate) fn of(play: Play) -> Self {
        let mut faults = Vec::new();
        for (promise, check) in PROMISES {
            for trace in &play.traces {
                if let Err(fault) = check(&play, trace) {
                    faults.push((promise, format!("{:?} {fault}", trace.caller.role)));
                }
            }
        }
        Self { play, faults }
    }

    /// Returns true if the cell has kept all promises.
    pub fn passes(&self) -> bool {
        self.faults.is_empty()
    }

    /// Returns the plan, and a line for each caller.
    pub fn timeline(&self) -> String {
        let Play { plan, traces, .. } = &self.play;
        let callers = traces.iter().map(|trace| {
            let (caller, worked) = (trace.caller, &trace.worked);
            format!(
                "  {:?}: called at {}, worked {worked:?}, returned {:?} at {}\n",
                caller.role, caller.calls_at, trace.outcome, trace.returned
            )
        });
        format!("{plan:?}\n{}", String::from_iter(callers))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (promise, fault) in &self.faults {
            writeln!(f, "{} breaks \"{promise}\": {fault}", self.play.plan.cell)?;
        }
        Ok(())
    }
}
