//! Runs and judges one seed, and shows the result.

use std::fmt;

use redsync_simulation::simulate_with_seed;

use crate::history::History;
use crate::log::Log;
use crate::nested;
use crate::promises::PROMISES;
use crate::scenario::Scenario;
use crate::world::World;

/// The result of one seed. It displays as its trace, and one line for each broken promise.
pub struct Report {
    seed: u64,
    trace: String,
    /// Each broken promise, and how it was first broken.
    broken: Vec<(&'static str, String)>,
}

impl Report {
    /// Runs `seed`.
    pub fn new(seed: u64) -> Self {
        Self::of(&simulate(seed, None)).with_nested_calls()
    }

    /// Runs `seed`, and records each call, request and fault.
    pub fn with_trace(seed: u64) -> Self {
        Self::of(&simulate(
            seed,
            Some(format!("{:?}\n", Scenario::new(seed))),
        ))
        .with_nested_calls()
    }

    pub(crate) fn of(history: &History) -> Self {
        let broken = PROMISES
            .into_iter()
            .filter_map(|(promise, check)| Some((promise, check(history).err()?)));
        Self {
            seed: history.scenario.seed,
            trace: history.trace.clone().unwrap_or_default(),
            broken: broken.collect(),
        }
    }

    fn with_nested_calls(mut self) -> Self {
        self.broken.extend(nested::play(self.seed));
        self
    }

    /// Returns true if the seed has kept all promises.
    pub fn passes(&self) -> bool {
        self.broken.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.trace)?;
        for (promise, how) in &self.broken {
            writeln!(f, "seed {} breaks \"{promise}\": {how}", self.seed)?;
        }
        Ok(())
    }
}

pub(crate) fn simulate(seed: u64, trace: Option<String>) -> History {
    let history = History::new(Scenario::new(seed), trace);
    Log::record(|| {
        simulate_with_seed(seed, async |clock| {
            Log::begin(clock);
            World::new(history, clock).simulate().await
        })
    })
}
