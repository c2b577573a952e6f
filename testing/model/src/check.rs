//! Running the checker.

use std::hash::Hash;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model, Path, UniformChooser};

use crate::acknowledgement::{self, Acknowledgement};
use crate::at_least::{self, AtLeast};
use crate::configuration::Search;
use crate::early_record::{self, EarlyRecord};
use crate::eviction::{self, Eviction};
use crate::failover::{self, Deployment, Resharding};
use crate::once::{self, Once};
use crate::put_back::{self, PutBack};
use crate::restart::{self, Restart};
use crate::rules::Rule;
use crate::schedule::{self, Schedule};
use crate::semaphore::{self, Semaphore};
use crate::several::{self, MultiLockModel};
use crate::tries::{self, Tries};
use crate::world::World;
use crate::{catalogue, trace};

/// The result of searching one world.
#[derive(Clone, Debug)]
pub struct Checked {
    /// The world's name.
    pub name: &'static str,
    /// The world in words.
    pub words: &'static str,
    /// How many different states the checker saw.
    pub states: usize,
    /// The number of steps to the last of them.
    pub depth: usize,
    /// How many properties it checked.
    pub properties: usize,
    /// How long it took.
    pub took: Duration,
    /// The properties that do not hold, each with the steps that lead to a counterexample.
    pub broken: Vec<(&'static str, Vec<String>)>,
    /// What should have happened and did not.
    pub unseen: Vec<&'static str>,
}

impl Checked {
    /// True if every property holds.
    pub fn holds(&self) -> bool {
        self.broken.is_empty() && self.unseen.is_empty()
    }
}

/// The names of all worlds, or of those that take some seconds at most.
pub fn configurations(is_quick: bool) -> Vec<&'static str> {
    let worlds = catalogue::all()
        .into_iter()
        .map(|world| (world.name, world.is_quick));
    let deployments = failover::all()
        .into_iter()
        .map(|deployment| (deployment.name, deployment.is_quick));
    let jobs = once::ALL.into_iter().map(|once| (once.name, once.is_quick));
    let others = [
        Restart::NAME,
        PutBack::NAME,
        Eviction::NAME,
        Acknowledgement::NAME,
        MultiLockModel::NAME,
        Tries::NAME,
        AtLeast::NAME,
        EarlyRecord::NAME,
    ]
    .map(|name| (name, true));
    let semaphores = semaphore::ALL
        .into_iter()
        .map(|semaphore| (semaphore.name, semaphore.is_quick));
    let schedules = schedule::ALL
        .into_iter()
        .map(|schedule| (schedule.name, true));
    let all = worlds
        .chain(deployments)
        .chain(Resharding::ALL.map(|world| (world.name, world.is_quick)))
        .chain(others)
        .chain(semaphores)
        .chain(jobs)
        .chain(schedules);
    all.filter(|(_, is_short)| *is_short || !is_quick)
        .map(|(name, _)| name)
        .collect()
}

/// Searches the world of this name. `seed` is for worlds that are searched at random.
pub fn check(name: &str, threads: usize, seed: u64) -> Option<Checked> {
    search(name, None, threads, seed)
}

/// Breaks `rule`, and searches for a property that does not hold any more.
pub fn hunt(rule: Rule, threads: usize) -> Checked {
    search(rule.world(), Some(rule), threads, 1).expect("the worlds of rules exist")
}

fn search(name: &str, broken: Option<Rule>, threads: usize, seed: u64) -> Option<Checked> {
    if let Some(configuration) = catalogue::named(name) {
        return Some(run(&World::new(configuration, broken), threads, seed));
    }
    if let Some(deployment) = failover::named(name, broken) {
        return Some(run(&deployment, threads, seed));
    }
    if let Some(cluster) = Resharding::named(name, broken) {
        return Some(run(&cluster, threads, seed));
    }
    if let Some(once) = once::named(name, broken) {
        return Some(run(&once, threads, seed));
    }
    if let Some(schedule) = schedule::named(name, broken) {
        return Some(run(&schedule, threads, seed));
    }
    if let Some(semaphore) = semaphore::named(name, broken) {
        return Some(run(&semaphore, threads, seed));
    }
    match name {
        Acknowledgement::NAME => Some(run(&Acknowledgement { broken }, threads, seed)),
        Restart::NAME => Some(run(&Restart { broken }, threads, seed)),
        PutBack::NAME => Some(run(&PutBack { broken }, threads, seed)),
        Eviction::NAME => Some(run(&Eviction { broken }, threads, seed)),
        MultiLockModel::NAME => Some(run(&MultiLockModel { broken }, threads, seed)),
        Tries::NAME => Some(run(&Tries { broken }, threads, seed)),
        AtLeast::NAME => Some(run(&AtLeast { broken }, threads, seed)),
        EarlyRecord::NAME => Some(run(&EarlyRecord { broken }, threads, seed)),
        _ => None,
    }
}

/// A model of any kind, as the checker needs it.
trait Searched:
    Model<State: Hash + PartialEq + Clone + Send + Sync, Action: PartialEq + Clone>
    + Clone
    + Send
    + Sync
{
    /// Its name, and what it is in words.
    fn title(&self) -> (&'static str, &'static str);

    fn search(&self) -> Search {
        Search::Exhaustive
    }

    /// Describes each step of `path` for the report.
    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String>;
}

impl Searched for World {
    fn title(&self) -> (&'static str, &'static str) {
        (self.configuration.name, self.configuration.words)
    }

    fn search(&self) -> Search {
        self.configuration.search
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        trace::steps(self, path)
    }
}

impl Searched for Deployment {
    fn title(&self) -> (&'static str, &'static str) {
        (self.name, self.words)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        failover::steps(path)
    }
}

impl Searched for Resharding {
    fn title(&self) -> (&'static str, &'static str) {
        (self.name, self.words)
    }

    fn search(&self) -> Search {
        if self.is_quick {
            Search::Exhaustive
        } else {
            Search::Depth(21)
        }
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        let steps = path.into_actions();
        steps.iter().map(|step| format!("{step:?}")).collect()
    }
}

impl Searched for Acknowledgement {
    fn title(&self) -> (&'static str, &'static str) {
        (Self::NAME, Self::WORDS)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        acknowledgement::steps(path)
    }
}

impl Searched for Restart {
    fn title(&self) -> (&'static str, &'static str) {
        (Self::NAME, Self::WORDS)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        restart::steps(path)
    }
}

impl Searched for PutBack {
    fn title(&self) -> (&'static str, &'static str) {
        (Self::NAME, Self::WORDS)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        put_back::steps(path)
    }
}

impl Searched for Eviction {
    fn title(&self) -> (&'static str, &'static str) {
        (Self::NAME, Self::WORDS)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        eviction::steps(path)
    }
}

impl Searched for MultiLockModel {
    fn title(&self) -> (&'static str, &'static str) {
        (Self::NAME, Self::WORDS)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        several::steps(path)
    }
}

impl Searched for Tries {
    fn title(&self) -> (&'static str, &'static str) {
        (Self::NAME, Self::WORDS)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        tries::steps(path)
    }
}

impl Searched for AtLeast {
    fn title(&self) -> (&'static str, &'static str) {
        (Self::NAME, Self::WORDS)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        at_least::steps(path)
    }
}

impl Searched for EarlyRecord {
    fn title(&self) -> (&'static str, &'static str) {
        (Self::NAME, Self::WORDS)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        early_record::steps(path)
    }
}

impl Searched for Semaphore {
    fn title(&self) -> (&'static str, &'static str) {
        (self.name, self.words)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        semaphore::steps(path)
    }
}

impl Searched for Schedule {
    fn title(&self) -> (&'static str, &'static str) {
        (self.name, self.words)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        schedule::steps(path)
    }
}

impl Searched for Once {
    fn title(&self) -> (&'static str, &'static str) {
        (self.name, self.words)
    }

    fn steps(&self, path: Path<Self::State, Self::Action>) -> Vec<String> {
        once::steps(path)
    }
}

fn run<W: Searched + 'static>(world: &W, threads: usize, seed: u64) -> Checked {
    let began = Instant::now();
    let checker = world
        .clone()
        .checker()
        .threads(threads)
        .finish_when(HasDiscoveries::AnyFailures);
    match world.search() {
        Search::Exhaustive => judge(world, &checker.spawn_bfs().join(), began),
        Search::Depth(depth) => judge(
            world,
            &checker.target_max_depth(depth).spawn_bfs().join(),
            began,
        ),
        Search::Random { states } => {
            let checker = checker
                .target_state_count(states)
                .spawn_simulation(seed, UniformChooser);
            judge(world, &checker.join(), began)
        }
    }
}

fn judge<W: Searched>(world: &W, checker: &impl Checker<W>, began: Instant) -> Checked {
    let (found, properties) = (checker.discoveries(), world.properties());
    let (mut broken, mut unseen) = (Vec::new(), Vec::new());
    for property in &properties {
        match (
            property.expectation.discovery_is_failure(),
            found.get(property.name),
        ) {
            (true, Some(path)) => broken.push((property.name, world.steps(path.clone()))),
            (false, None) => unseen.push(property.name),
            _ => {}
        }
    }
    broken.sort_by_key(|(_, steps)| steps.len());
    let (name, words) = world.title();
    Checked {
        name,
        words,
        states: checker.unique_state_count(),
        depth: checker.max_depth(),
        properties: properties.len(),
        took: began.elapsed(),
        broken,
        unseen,
    }
}
