//! Three machines with copies call a nightly job through seeded failures, orders, losses of data and wrong clocks, in
//! paused time. A scheduled time runs once, or a call says that it has not. Only an order changes that.
//!
//! `REDSYNC_JOB_HISTORIES` sets the number of seeds, and `REDSYNC_SEED` the first one.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use redsync::inspect::Search;
use redsync::node::Node;
use redsync::{ErrorKind, Once, OrderRefusal, Redsync};
use redsync_testkit::secs;
use tokio::time::sleep;

use crate::support::calendar::{Calendar, START, remove};
use crate::support::jobs::Memory;
use crate::support::scripted::Scripted;
use crate::support::seed::seed;

#[tokio::test(start_paused = true)]
async fn a_time_runs_once_unless_a_call_or_an_order_says_otherwise() {
    let count = std::env::var("REDSYNC_JOB_HISTORIES").map_or(16, |count| count.parse().unwrap());
    let (first, _) = seed();

    for seed in first..first + count {
        println!("seed {seed}");
        let mut history = History::new(seed);
        for night in 0..NIGHTS {
            Box::pin(history.play(night)).await;
        }
    }
}

struct History {
    calendar: Calendar,
    nodes: Vec<Scripted>,
    copies: [Memory; 3],
    has_schedule: bool,
    at_most_once: bool,
    rng: StdRng,
    facts: Facts,
    log: Vec<String>,
}

/// What really happened. Times are in seconds since 1970.
#[derive(Debug, Default)]
struct Facts {
    tonight: u64,
    /// True if tonight's run counts: it has succeeded, or has started at most once.
    has_run: bool,
    has_failed: bool,
    paused_until: u64,
    skipped: u64,
    /// When the nodes restarted, unless a retry was ordered since.
    restarted: Option<u64>,
}

impl History {
    fn new(seed: u64) -> Self {
        let calendar = Calendar::new();
        Self {
            nodes: calendar.nodes(if seed & 1 == 0 { 1 } else { 3 }),
            calendar,
            copies: Default::default(),
            at_most_once: seed & 2 == 0,
            has_schedule: seed & 12 != 12,
            rng: StdRng::seed_from_u64(seed),
            facts: Facts::default(),
            log: Vec::new(),
        }
    }

    /// Cron fires at midnight, and again after each event.
    async fn play(&mut self, night: u64) {
        self.calendar.at((night * DAY + 1) as f64).await;
        self.facts.tonight = START + night * DAY;
        (self.facts.has_run, self.facts.has_failed) = (false, false);
        if self.rng.random_ratio(1, 5) {
            self.boot_in_a_wrong_year().await;
        }
        self.cron().await;

        for _ in 0..self.rng.random_range(0..5) {
            sleep(secs(1_800)).await;
            let event = self.rng.random_range(0..9);
            self.log.push(format!("night {night}: event {event}"));
            self.take_down_a_minority();
            match event {
                0 => self.lose(|_| true).await,
                1 => self.evict().await,
                2 => self.restart().await,
                3 | 4 => self.retry().await,
                // A call that fails in doubt copies no order.
                _ if self.may_be_in_doubt() => {}
                5 => self.skip().await,
                6 => self.pause().await,
                _ => self.resume().await,
            }
            sleep(secs(1)).await;
            self.cron().await;
        }
    }

    /// Each machine calls the job, until all have seen its last run.
    async fn cron(&mut self) {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            let mut machines = [0, 1, 2];
            machines.shuffle(&mut self.rng);
            for machine in machines {
                has_changed |= self.call(machine).await;
            }
        }
    }

    /// Returns true if the call has left a record.
    async fn call(&mut self, machine: usize) -> bool {
        self.take_down_a_minority();
        // Too little to move a call to another night.
        let clock = self.calendar.ahead_by([0, 7_000_000, 20_000][machine]);
        let job = self.job(&clock.client(&self.nodes), machine);
        let (succeeds, is_owed) = (self.rng.random_ratio(1, 2), self.is_owed());

        let result = job.run(async { succeeds.then_some(()).ok_or(()) }).await;
        self.log.push(format!("machine {machine}: {result:?}"));
        let seen = || format!("{:?} after\n{}", self.facts, self.log.join("\n"));
        match result {
            Ok(Some(_)) => assert!(is_owed, "a run too many: {}", seen()),
            Ok(None) => assert!(!is_owed, "a silent skip: {}", seen()),
            Err(ref error) => {
                let is_doubt = error.kind() == ErrorKind::NoQuorum && self.may_be_in_doubt();
                assert!(is_owed && is_doubt, "a needless error: {}", seen());
            }
        }

        let is_recorded = matches!(result, Ok(Some(_))) && (succeeds || self.at_most_once);
        if is_recorded {
            (self.facts.has_run, self.facts.has_failed) = (true, !succeeds);
        }
        // The outcome and the slower nodes' writes arrive.
        sleep(secs(1)).await;
        is_recorded
    }

    fn job(&self, client: &Redsync, machine: usize) -> Once {
        let job = match self.has_schedule {
            true => client.once_at("job", "TZ=UTC @daily"),
            false => client.once("job", secs(DAY)),
        };
        let job = job.memory(self.copies[machine].clone());
        if self.at_most_once {
            job.at_most_once()
        } else {
            job
        }
    }

    fn is_owed(&self) -> bool {
        !self.facts.has_run && !self.is_called_off()
    }

    fn is_called_off(&self) -> bool {
        let Facts {
            tonight,
            paused_until,
            skipped,
            ..
        } = self.facts;
        match self.has_schedule {
            true => tonight < paused_until || tonight <= skipped,
            false => self.now() < paused_until,
        }
    }

    fn may_be_in_doubt(&self) -> bool {
        let since = match self.has_schedule {
            true if self.at_most_once => self.facts.tonight,
            true => return false,
            false => self.now() - DAY,
        };
        self.facts.restarted.is_some_and(|at| at > since)
    }

    fn now(&self) -> u64 {
        START + self.calendar.seconds()
    }
}

/// # Faults
impl History {
    fn take_down_a_minority(&mut self) {
        let down = self.rng.random_range(0..4);
        for (index, node) in self.nodes.iter().enumerate() {
            node.is_down(self.nodes.len() == 3 && index == down);
        }
    }

    /// All nodes lose the keys whose names are `chosen`.
    async fn lose(&self, chosen: impl Fn(&str) -> bool) {
        for node in &self.nodes {
            node.is_down(false);
            let page = node
                .list(&Search::matching("*").unwrap(), "")
                .await
                .unwrap();
            let names = page.locks.iter().map(|lock| lock.name.as_str());
            remove(node, &names.filter(|name| chosen(name)).collect::<Vec<_>>()).await;
        }
    }

    /// Takes the notes, the records, or the records and the order. The ledger prevents worse.
    async fn evict(&mut self) {
        let choice = self.rng.random_range(0..3);
        self.lose(|name| match choice {
            0 => !name.starts_with("job:done:"),
            1 => name.starts_with("job:done:") && !name.contains("order"),
            _ => name.starts_with("job:done:"),
        })
        .await;
    }

    async fn restart(&mut self) {
        if self.rng.random() {
            self.lose(|_| true).await;
        }
        self.nodes.iter().for_each(Scripted::restart);
        self.facts.restarted = Some(self.now());
    }

    /// A machine and its own server start ten years ahead. Then its clock and its address are corrected.
    async fn boot_in_a_wrong_year(&mut self) {
        let machine = self.rng.random_range(0..3);
        self.log.push(format!("machine {machine}: a wrong year"));
        let future = self.calendar.ahead_by(3_650 * 86_400_000);
        let client = future.client(&future.nodes(1));
        let job = self.job(&client, machine);
        job.run(async { Ok::<_, ()>(()) })
            .await
            .unwrap()
            .unwrap()
            .unwrap();

        if self.facts.paused_until < self.now() {
            client.pause_job("job", secs(DAY)).await.unwrap().unwrap();
            assert!(job.begin().await.unwrap().is_none());
        }
    }
}

/// # Orders
impl History {
    fn operator(&self) -> Redsync {
        self.calendar.ahead_by(-9_000_000).client(&self.nodes)
    }

    async fn retry(&mut self) {
        if self.is_called_off() {
            return;
        }
        match self.operator().retry_job("job").await.unwrap() {
            Ok(_) => (self.facts.has_run, self.facts.restarted) = (false, None),
            Err(refusal) => {
                let has_succeeded = self.facts.has_run && !self.facts.has_failed;
                let seen = self.log.join("\n");
                assert!(
                    refusal == OrderRefusal::Succeeded && has_succeeded,
                    "{refusal} after\n{seen}"
                );
            }
        }
    }

    async fn skip(&mut self) {
        if let Ok(ordered) = self.operator().skip_job("job").await.unwrap() {
            self.facts.skipped = ordered.scheduled.unwrap().as_secs();
            assert!([0, DAY].contains(&(self.facts.skipped - self.facts.tonight)));
        }
    }

    async fn pause(&mut self) {
        let noon = self.facts.tonight + DAY / 2 + DAY * self.rng.random_range(0..3);
        let length = Duration::from_secs(noon - self.now());
        if self
            .operator()
            .pause_job("job", length)
            .await
            .unwrap()
            .is_ok()
        {
            self.facts.paused_until = noon;
        }
    }

    async fn resume(&mut self) {
        self.operator().resume_job("job").await.unwrap();
        self.facts.paused_until = self.facts.paused_until.min(self.now());
        // The first one may have ended only the pause.
        self.operator().resume_job("job").await.unwrap();
        self.facts.skipped = self.facts.skipped.min(self.facts.tonight);
    }
}

const NIGHTS: u64 = 12;
const DAY: u64 = 86_400;
