//! Runs and judges one case, and shows the result.

use std::fmt;

use redsync_simulation::simulate_with_seed;

use crate::Case;
use crate::plan::Plan;
use crate::promises::PROMISES;
use crate::runner::{Outcome, Runner};

/// The result of one case. It displays as one line for each broken promise.
pub struct Report {
    outcome: Outcome,
    /// Each broken promise, and how it was broken.
    pub(crate) faults: Vec<(&'static str, String)>,
}

impl Report {
    /// Runs `case` with the durations of `seed`.
    pub fn new(case: Case, seed: u64) -> Self {
        Self::of(Self::run(case, seed))
    }

    pub(crate) fn run(case: Case, seed: u64) -> Outcome {
        simulate_with_seed(seed, async |clock| {
            Runner::new(Plan::new(case, seed), clock).run().await
        })
    }

    pub(crate) fn of(outcome: Outcome) -> Self {
        let mut faults = Vec::new();
        for (promise, check) in PROMISES {
            for trace in &outcome.traces {
                if let Err(fault) = check(&outcome, trace) {
                    faults.push((promise, format!("{:?} {fault}", trace.caller.role)));
                }
            }
        }
        Self { outcome, faults }
    }

    /// Returns true if the case has kept all promises.
    pub fn passes(&self) -> bool {
        self.faults.is_empty()
    }

    /// Returns the plan, and a line for each caller.
    pub fn timeline(&self) -> String {
        let Outcome { plan, traces, .. } = &self.outcome;
        let callers = traces.iter().map(|trace| {
            let (caller, work_period) = (trace.caller, &trace.work_period);
            format!(
                "  {:?}: called at {}, worked {work_period:?}, returned {:?} at {}\n",
                caller.role, caller.calls_at, trace.result, trace.returned_at
            )
        });
        format!("{plan:?}\n{}", String::from_iter(callers))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (promise, fault) in &self.faults {
            writeln!(
                f,
                "{} breaks \"{promise}\": {fault}",
                self.outcome.plan.case
            )?;
        }
        Ok(())
    }
}
