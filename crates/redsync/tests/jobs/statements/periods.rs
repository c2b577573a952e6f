//! Holds what redsync says about a job with a period against what it then does.
//!
//! Two machines call a daily job, at times each hour and at times once a day. Runs fail and crash, the nodes are flushed,
//! and an operator gives orders.

use std::sync::{Arc, Mutex};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redsync::inspect::SkipReason;
use redsync_testkit::secs;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::machine::{Cadence, Machine, WORK, Work};
use super::{Action, STEPS, check_seeds};
use crate::support::calendar::{Calendar, START, flush};
use crate::support::jobs::Memory;
use crate::support::scripted::Scripted;

#[tokio::test(start_paused = true)]
async fn what_is_said_about_a_job_with_a_period_is_what_it_does() {
    check_seeds(&[], async |seed| {
        let mut days = Days::new(seed);
        Box::pin(days.play()).await;
        days.broken
    })
    .await;
}

/// All times are in seconds since 1970.
struct Days {
    calendar: Calendar,
    nodes: Vec<Scripted>,
    at_most_once: bool,
    memories: [Memory; 2],
    work: Arc<Mutex<Work>>,
    paused_until: u64,
    /// The start of the last run that counts, unless a retry has followed.
    last_run: Option<u64>,
    /// Until then, only the machines remember the last run or the pause.
    hidden_until: u64,
    /// When the job was last said to be due at the latest.
    due: Option<u64>,
    rng: StdRng,
    steps: Vec<String>,
    broken: Vec<(&'static str, String)>,
}

/// # The steps
impl Days {
    fn new(seed: u64) -> Self {
        let calendar = Calendar::new();
        Self {
            nodes: calendar.nodes(if seed & 2 == 0 { 1 } else { 3 }),
            calendar,
            at_most_once: seed & 1 == 0,
            memories: Default::default(),
            work: Arc::default(),
            paused_until: 0,
            last_run: None,
            hidden_until: 0,
            due: None,
            rng: StdRng::seed_from_u64(seed),
            steps: Vec::new(),
            broken: Vec::new(),
        }
    }

    async fn play(&mut self) {
        for _ in 0..STEPS {
            {
                let mut work = self.work.lock().unwrap();
                work.succeeds = self.rng.random_ratio(4, 5);
                work.crashes_once = self.rng.random_ratio(1, 8);
            }
            let hours = *[1, 1, 3, 5, 5, 9, 17, 23].choose(&mut self.rng).unwrap();
            sleep(secs(hours * 3_600)).await;
            match self.rng.random_range(0..12) {
                0..6 => _ = self.call().await,
                6 => self.call_when_due().await,
                7 => self.flush().await,
                _ => self.give_order().await,
            }
        }
    }

    /// Lets both machines call, one after the other. Returns true if a run has started.
    async fn call(&mut self) -> bool {
        let is_owed = self.due.is_some_and(|due| due < self.now());
        let has_started = self.call_from(0).await | self.call_from(1).await;
        if is_owed && !has_started {
            self.breaks("the job did not run when it was said to be due");
        }
        has_started
    }

    async fn call_from(&mut self, index: usize) -> bool {
        let (machine, now, before) = (self.machine(index), self.now(), self.starts());
        let (job, links) = machine.start();
        let reason = job.skip_reason().await.unwrap();
        self.steps.push(format!("at {now}, {index}: {reason:?}"));
        if let Some(reason) = &reason {
            self.hear(reason);
        }

        let calling = async { job.run(machine.work(secs(now))).await.map(drop) };
        if machine.unless_crashed(&links, calling).await == Some(false) {
            self.breaks("a call was refused without a reason");
        }
        // The lock of a crashed call expires.
        sleep(WORK * 3).await;

        let has_started = self.starts() > before;
        if has_started != reason.is_none() {
            self.breaks("a call did not do what its forecast said");
        }
        if has_started {
            self.check_start(now);
        }
        has_started
    }

    async fn call_when_due(&mut self) {
        if let Some(due) = self.due {
            sleep(secs((due + 2).saturating_sub(self.now()))).await;
        }
        self.call().await;
    }

    /// Both machines have seen the job before the nodes lose it.
    async fn flush(&mut self) {
        self.call().await;
        self.call().await;
        for node in &self.nodes {
            flush(node).await;
        }
        self.steps.push("flush".to_owned());
        self.hidden_until = (self.now() + DAY).max(self.paused_until);
    }

    async fn give_order(&mut self) {
        let actions = [Action::Retry, Action::Pause, Action::Resume, Action::Resume];
        let action = *actions.choose(&mut self.rng).unwrap();
        let length = *[60, DAY / 2, 3 * DAY].choose(&mut self.rng).unwrap();
        let (operator, now) = (self.calendar.client(&self.nodes), self.now());
        let answer = match action {
            Action::Retry => operator.retry_job("job").await.unwrap(),
            Action::Pause => operator.pause_job("job", secs(length)).await.unwrap(),
            _ => Ok(operator.resume_job("job").await.unwrap()),
        };
        self.steps.push(format!("at {now}, {action:?}: {answer:?}"));
        let Ok(ordered) = answer else { return };
        match action {
            Action::Retry => self.last_run = None,
            Action::Pause => self.paused_until = now + length,
            _ => self.paused_until = 0,
        }

        let is_known = ordered.next.is_some() && now > self.hidden_until;
        self.due = match ordered.next {
            Some(next) if is_known && !ordered.is_due => Some(next.as_secs()),
            _ => None,
        };
        match (ordered.is_due, self.call().await) {
            (true, false) if is_known => self.breaks("an order said due, but nothing ran"),
            (false, true) if is_known => self.breaks("an order said not due, but it ran"),
            _ => {}
        }
    }
}

/// # The checks
impl Days {
    /// Checks the `reason` for a skip, and keeps its promise for later.
    fn hear(&mut self, reason: &SkipReason) {
        let has_succeeded = self.work.lock().unwrap().has_succeeded;
        if self.at_most_once && !has_succeeded && reason.to_string().contains("has run") {
            self.breaks("a payment that has not succeeded is said to have run");
        }

        let due_in = match reason {
            SkipReason::Ran(last) if !last.is_next_called_off => last.due_in,
            SkipReason::Remembered { due_in, .. } => *due_in,
            _ => return,
        };
        self.due = Some(self.now() + due_in.as_secs() + 1);
    }

    fn check_start(&mut self, time: u64) {
        if time < self.paused_until {
            self.breaks("the job ran during a pause");
        }
        if self.last_run.is_some_and(|last| time < last + DAY * 2 / 3) {
            self.breaks("the job ran twice in one period");
        }
        if self.at_most_once || self.work.lock().unwrap().has_succeeded {
            self.last_run = Some(time);
        }
        self.due = None;
    }

    fn breaks(&mut self, rule: &'static str) {
        let steps = &self.steps[self.steps.len().saturating_sub(10)..];
        self.broken.push((rule, steps.join("; ")));
    }
}

impl Days {
    fn machine(&self, index: usize) -> Machine {
        Machine {
            index,
            calendar: self.calendar.clone(),
            nodes: self.nodes.clone(),
            cadence: Cadence::Period(secs(DAY)),
            at_most_once: self.at_most_once,
            memory: Some(self.memories[index].clone()),
            work: Arc::clone(&self.work),
            crash: Notify::new(),
        }
    }

    fn starts(&self) -> usize {
        self.work.lock().unwrap().starts.len()
    }

    fn now(&self) -> u64 {
        START + self.calendar.seconds()
    }
}

const DAY: u64 = 86_400;
