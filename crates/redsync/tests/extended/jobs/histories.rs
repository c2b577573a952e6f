//! Replicas repeat a job through seeded successes, failures, crashes, hangs and restarts, in paused
//! time. The job's state and all gauges must agree with what the work itself has recorded.
//!
//! `REDSYNC_JOB_HISTORIES` sets the number of seeds, and `REDSYNC_SEED` the first one.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redsync::inspect::{Job, JobState};
use redsync_testkit::secs;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::support::calendar::{Calendar, START};
use crate::support::jobs::DueGauge;
use crate::support::scripted::{Kind, Scripted};
use crate::support::seed::seed;

#[tokio::test(start_paused = true)]
async fn the_state_and_the_gauges_agree_with_what_happened() {
    let count = std::env::var("REDSYNC_JOB_HISTORIES").map_or(12, |count| count.parse().unwrap());
    let (first, _) = seed();

    for seed in first..first + count {
        println!("seed {seed}");
        let history = History::new(seed);
        tokio::select! {
            biased;
            () = Box::pin(history.replica(0)) => {}
            () = Box::pin(history.replica(1)) => {}
            () = Box::pin(history.monitor()) => {}
        }
    }
}

struct History {
    calendar: Calendar,
    nodes: Vec<Scripted>,
    at_most_once: bool,
    is_healthy: bool,
    rng: RefCell<StdRng>,
    facts: Cell<Facts>,
    /// The gauge of each replica that is up.
    gauges: RefCell<[Option<DueGauge>; 2]>,
}

/// What really happened. Times are in seconds since [`START`].
#[derive(Clone, Copy, Debug, Default)]
struct Facts {
    started: u64,
    succeeded: Option<u64>,
    is_failing: bool,
    is_running: bool,
    changed_at: u64,
}

impl History {
    fn new(seed: u64) -> Self {
        let calendar = Calendar::new();
        Self {
            nodes: calendar.nodes(if seed % 4 < 2 { 1 } else { 3 }),
            calendar,
            at_most_once: seed % 2 == 1,
            is_healthy: seed % 3 == 2,
            rng: RefCell::new(StdRng::seed_from_u64(seed)),
            facts: Cell::default(),
            gauges: RefCell::default(),
        }
    }

    /// Runs the loop, and restarts it after each stop or crash.
    async fn replica(&self, index: usize) {
        loop {
            let link = |node: &Scripted| Scripted::around(node.clone(), self.calendar.clone());
            let links: Vec<_> = self.nodes.iter().map(link).collect();
            let job = self
                .calendar
                .client(&links)
                .once_at("job", "TZ=UTC */10 * * * *");
            let job = job.expiry(secs(60));
            let job = if self.at_most_once {
                job.at_most_once()
            } else {
                job
            };

            let gauge = DueGauge::default();
            self.gauges.borrow_mut()[index] = Some(gauge.clone());
            self.record(|_| ());

            let crash = Notify::new();
            let repeating = job.repeat(self.pause(6 * GAP), |time| self.work(time, &crash));
            tokio::select! {
                biased;
                ended = gauge.clone().record(repeating) => ended.unwrap(),
                () = crash.notified() => {}
            }

            // A dead process releases nothing, so its lock must expire.
            for link in &links {
                link.refuses_connection(&[Kind::Release]);
            }
            self.gauges.borrow_mut()[index] = None;

            let is_quick = self.is_healthy || self.draw(2) == 1;
            self.pause(if is_quick { 5 } else { 2 * GAP }).await;
        }
    }

    async fn work(&self, time: Duration, crash: &Notify) -> Result<(), &'static str> {
        let time = time.as_secs() - START;
        self.record(|facts| (facts.started, facts.is_running) = (time, true));

        let hangs = !self.is_healthy && self.draw(6) == 1;
        self.pause(if hangs { 3 * GAP } else { GAP / 2 }).await;

        let succeeds = self.is_healthy || self.draw(3) == 1;
        self.record(|facts| (facts.is_failing, facts.is_running) = (!succeeds, false));
        if succeeds {
            self.record(|facts| facts.succeeded = Some(time));
            Ok(())
        } else if self.draw(3) == 1 {
            Err("it fails")
        } else {
            crash.notify_one();
            pending().await
        }
    }

    async fn monitor(&self) {
        let client = self.calendar.client(&self.nodes);
        for moment in (25..8 * GAP).step_by(50) {
            self.calendar.at(moment as f64 + 0.5).await;
            let job = client.job("job").await.unwrap().unwrap();
            self.judge(&job);
        }
    }

    fn judge(&self, job: &Job) {
        let now = self.calendar.seconds();
        let facts = self.facts.get();
        let state = job.state(secs(GRACE));
        let gauges: Vec<u64> = self
            .gauges
            .borrow()
            .iter()
            .flatten()
            .map(DueGauge::value)
            .collect();
        let seen = format!("at {now}: {facts:?}, gauges {gauges:?}, {job:?}");

        // No gauge ever passes a time without a success, and a healthy job never fails.
        let due = START + facts.succeeded.unwrap_or_default() + GAP;
        assert!(job.due.as_secs() <= due, "{seen}");
        assert!(gauges.iter().all(|gauge| *gauge <= due), "{seen}");
        assert!(!self.is_healthy || state != JobState::Failed, "{seen}");

        // A crashed run's lock takes a minute to expire, and a replica polls as rarely.
        if now < facts.changed_at + 65 {
            return;
        }

        let expected = if facts.is_failing {
            JobState::Failed
        } else if now > facts.started + GAP + GRACE {
            JobState::Overdue
        } else if facts.is_running {
            JobState::Running
        } else {
            JobState::Ok
        };
        assert_eq!(state, expected, "{seen}");

        let has_only_failed = facts.is_failing && facts.succeeded.is_none();
        assert_eq!(
            job.due.as_secs(),
            if has_only_failed { 0 } else { due },
            "{seen}"
        );

        // A replica whose own attempt has failed relies on the gauge of the one that took over.
        if state == JobState::Ok {
            let behind = gauges.iter().filter(|gauge| **gauge < due).count();
            assert!(
                behind <= usize::from(!self.is_healthy && !self.at_most_once),
                "{seen}"
            );
        }
    }

    fn record(&self, change: impl FnOnce(&mut Facts)) {
        let mut facts = self.facts.get();
        change(&mut facts);
        facts.changed_at = self.calendar.seconds();
        self.facts.set(facts);
    }

    async fn pause(&self, max_seconds: u64) {
        sleep(secs(self.draw(max_seconds))).await;
    }

    fn draw(&self, max: u64) -> u64 {
        self.rng.borrow_mut().random_range(1..=max)
    }
}

/// The seconds between two scheduled times.
const GAP: u64 = 600;
const GRACE: u64 = 300;
