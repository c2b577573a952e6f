//! Holds what redsync says about a job against what it then does, in seeded histories on paused time.
//!
//! Two machines call the job with `run`, two with `repeat`, or all four take part. Runs fail and crash, new containers
//! call late, the schedule is edited, the nodes lose their data, and an operator gives orders, also in the middle of a run. Each
//! step begins with the job's state and ends with a check of all that was said.
//!
//! `REDSYNC_JOB_STATEMENTS` sets the number of seeds, and `REDSYNC_SEED` the first one, which is 0 by default.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redsync::inspect::{Job, JobState, next_times};
use redsync::{Once, Ordered, Redsync};
use redsync_testkit::secs;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::support::calendar::{Calendar, START, flush};
use crate::support::jobs::{DueGauge, Memory};
use crate::support::scripted::{Kind, Scripted};

/// Seeds whose histories have a rare order of edits, skips and flushes.
const RARE_SEEDS: [u64; 6] = [369, 379, 439, 925, 1117, 1984];

#[tokio::test(start_paused = true)]
async fn what_is_said_about_a_job_is_what_it_does() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first: u64 = number("REDSYNC_SEED", 0);
    let seeds = (first..first + number("REDSYNC_JOB_STATEMENTS", 6)).chain(RARE_SEEDS);

    // For each rule: how often it was broken, and the first time.
    let mut broken: BTreeMap<&str, (usize, String)> = BTreeMap::new();
    for seed in seeds {
        let mut history = History::new(seed);
        Box::pin(history.play()).await;
        for (rule, steps) in history.broken {
            let example = format!("seed {seed}: {steps}");
            broken.entry(rule).or_insert((0, example)).0 += 1;
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

struct History {
    calendar: Calendar,
    nodes: Vec<Scripted>,
    at_most_once: bool,
    has_cron: bool,
    /// Without one, a loop remembers only for as long as its process lives, so it is never restarted.
    has_memory: bool,
    memories: [Memory; 4],
    loops: Vec<Service>,
    schedules: [&'static str; 3],
    schedule: &'static str,
    work: Arc<Mutex<Work>>,
    facts: Facts,
    rng: StdRng,
    steps: Vec<String>,
    broken: Vec<(&'static str, String)>,
}

/// A process that runs the loop.
struct Service {
    task: JoinHandle<()>,
    gauge: DueGauge,
}

/// What the next runs do, and what the earlier ones have done.
#[derive(Default)]
struct Work {
    succeeds: bool,
    crashes_once: bool,
    /// The scheduled time and the machine of each start.
    starts: Vec<(u64, usize)>,
    /// True if the last run has failed or crashed, and no operator has called it off since.
    is_failing: bool,
    /// True if a pause was given after the last run had ended.
    is_silenced: bool,
}

/// What the operator has ordered, and what has happened to the nodes. Times are in seconds since 1970.
#[derive(Default)]
struct Facts {
    paused_until: u64,
    skip: Option<Skip>,
    /// When a retry was given. It frees the time that was current then from the earlier pause and skip, also under a
    /// later schedule.
    retried: Option<u64>,
    /// For each time, how many further starts retries and deployments allow.
    retries: BTreeMap<u64, usize>,
    deployments: BTreeMap<u64, usize>,
    /// Up to this time, the nodes cannot know what the machines will do: it precedes the job's schedule, or only
    /// the machines remember its run or its order.
    hidden_until: u64,
    restarted: u64,
    /// True once the nodes have lost their data.
    has_lost_data: bool,
    /// True if they have lost it since the last skip.
    has_lost_skip: bool,
    /// True once the schedule was edited.
    was_edited: bool,
    /// What the list or an order has last named as the next run.
    next: Option<u64>,
}

#[derive(Clone, Copy)]
struct Skip {
    given: u64,
    time: u64,
    schedule: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Retry,
    Skip,
    Pause,
    Resume,
}

/// # The steps
impl History {
    fn new(seed: u64) -> Self {
        // 10 March, so that the clocks change in New York and in Berlin.
        let calendar = Calendar::new().ahead_by(65 * 86_400_000 + 90_000);
        let schedules = if seed.is_multiple_of(3) {
            NIGHTLY
        } else {
            FREQUENT
        };
        let mut history = Self {
            nodes: calendar.nodes(if seed & 4 == 0 { 1 } else { 3 }),
            calendar,
            at_most_once: seed & 1 == 0,
            has_cron: seed % 3 != 1,
            has_memory: seed & 2 == 0 || schedules == NIGHTLY,
            memories: Default::default(),
            loops: Vec::new(),
            schedules,
            schedule: schedules[0],
            work: Arc::default(),
            facts: Facts::default(),
            rng: StdRng::seed_from_u64(seed),
            steps: Vec::new(),
            broken: Vec::new(),
        };
        history.facts.hidden_until = history.now();
        history
    }

    async fn play(&mut self) {
        self.deploy();
        for _ in 0..STEPS {
            {
                let mut work = self.work.lock().unwrap();
                work.succeeds = self.rng.random_ratio(3, 5);
                work.crashes_once = self.has_memory && self.rng.random_ratio(1, 8);
            }
            let is_time_near = self.following(self.now()) < self.now() + 3 * SETTLE;
            let step = self.rng.random_range(0..17);
            match step {
                _ if is_time_near => self.pass_next_time().await,
                0..4 => self.pass_next_time().await,
                4 | 5 => self.call_late().await,
                16 => self.call_from_a_new_container().await,
                6..12 => self.give_order().await,
                12 | 13 => self.lose_data(step == 13).await,
                _ if !self.has_memory => self.call_late().await,
                _ => self.redeploy(step == 15).await,
            }
            self.check_state().await;
        }
        self.loops.iter().for_each(|service| service.task.abort());
    }

    async fn pass_next_time(&mut self) {
        let time = self.following(self.now());
        sleep(secs(time - self.now())).await;
        let (before, next) = (self.starts(), self.facts.next.take());
        let is_called = self.has_cron && self.rng.random_ratio(5, 6);
        let calls = is_called.then(|| self.cron());
        self.steps.push(format!("time {time}, cron: {is_called}"));

        sleep(WORK / 2).await;
        let has_started = self.starts() > before;
        let is_certain = time > self.facts.hidden_until && !self.is_in_doubt();
        let has_caller = is_called || !self.loops.is_empty();
        match next {
            Some(next) if time < next && has_started => self.breaks("a time ran before the next"),
            Some(next) if time == next && !has_started && is_certain && has_caller => {
                self.breaks("the next time did not run");
            }
            _ => {}
        }
        self.check_starts(before);

        if has_started && self.rng.random_ratio(1, 3) {
            let action = *[Action::Pause, Action::Retry]
                .choose(&mut self.rng)
                .unwrap();
            if self.order(action).await.is_some() && action == Action::Retry {
                self.breaks("a retry of a running job was accepted");
            }
        }
        self.settle(calls).await;
    }

    async fn call_late(&mut self) {
        if !self.has_cron {
            return self.settle(None).await;
        }
        let said = self.job().await;
        let (has_started, was_refused) = self.call().await;

        let is_ok = said.is_some_and(|job| job.state(secs(SETTLE / 2)) == JobState::Ok);
        if is_ok && (has_started || was_refused) && self.current() > self.facts.hidden_until {
            self.breaks("the job was ok, and yet a run was due");
        }
    }

    /// It has no local record, so only the nodes can keep it from paying twice.
    async fn call_from_a_new_container(&mut self) {
        // After a flush, it would not know of a pause or a skip.
        let is_called_off =
            self.current() < self.facts.paused_until || self.current() <= self.skipped();
        if !self.at_most_once || self.now() <= self.current() + 300 || is_called_off {
            return self.settle(None).await;
        }
        self.work.lock().unwrap().crashes_once = false;
        let (before, mut container) = (self.starts(), self.machine(0));
        container.memory = None;

        let work = container.work(secs(self.current()));
        let result = container.start().0.run(work).await;
        self.steps.push(format!("container: {result:?}"));
        self.settle(None).await;
        self.check_starts(before);
        if result.is_err() && !self.is_in_doubt() {
            self.breaks("a call was refused without a reason");
        }
        if result.is_err() && self.job().await.is_none() {
            self.breaks("a job whose call was refused is not listed");
        }
    }

    async fn give_order(&mut self) {
        let actions = [Action::Retry, Action::Skip, Action::Pause, Action::Resume];
        let action = *actions.choose(&mut self.rng).unwrap();
        let is_listed = self.job().await.is_some();
        let before = self.starts();
        let Some(ordered) = self.order(action).await else {
            return;
        };

        let is_retry = action == Action::Retry;
        if is_retry && ordered.next.is_some() && !ordered.is_due {
            self.breaks("a retry was accepted, but nothing is due");
        }
        let mut was_refused = false;
        if self.loops.is_empty() {
            was_refused = self.call().await.1;
        } else {
            self.settle(None).await;
            self.check_starts(before);
        }

        let has_started = self.starts() > before;
        let is_known = is_listed && self.current() > self.facts.hidden_until;
        // A loop tries a time again only after a retry.
        let is_owed = is_retry || is_known && self.loops.is_empty() && !was_refused;
        if ordered.is_due && is_owed && !has_started {
            self.breaks("an order said due, but nothing ran");
        }
        if !ordered.is_due && is_known && has_started {
            self.breaks("an order said not due, but it ran");
        }
    }

    /// All machines have seen the job before the nodes lose it.
    async fn lose_data(&mut self, restarts: bool) {
        self.work.lock().unwrap().crashes_once = false;
        for _ in 0..2 * usize::from(self.has_cron) {
            self.call().await;
        }
        if self.following(self.now()) < self.now() + 2 * SETTLE {
            return;
        }

        self.steps.push(format!("flush, restart: {restarts}"));
        for node in &self.nodes {
            flush(node).await;
        }
        if restarts {
            self.nodes.iter().for_each(Scripted::restart);
            self.facts.restarted = self.now();
        }

        let (now, skipped) = (self.now(), self.skipped());
        let facts = &mut self.facts;
        facts.hidden_until = (facts.hidden_until.max(now)).max(facts.paused_until.max(skipped));
        (facts.next, facts.has_lost_data, facts.has_lost_skip) = (None, true, true);

        let before = self.starts();
        self.settle(None).await;
        self.check_starts(before);
        if !self.loops.is_empty() && self.job().await.is_none() {
            self.breaks("a job whose loop runs is not listed");
        }
    }

    async fn redeploy(&mut self, edits: bool) {
        // A machine's local record does not say which schedule a skip was for.
        if edits && !self.facts.has_lost_data {
            self.schedule = self.schedules.choose(&mut self.rng).unwrap();
            // Only a run or a loop tells the nodes of the new schedule.
            let called_off = self.facts.paused_until.max(self.skipped());
            self.facts.hidden_until = self.following(called_off.max(self.now()));
            self.facts.next = None;
            self.facts.was_edited = true;
        }
        if self.following(self.now()) < self.now() + 2 * SETTLE {
            sleep(secs(self.following(self.now()) - self.now() + 1)).await;
        }
        self.steps.push(format!("deploy {}", self.schedule));

        let before = self.starts();
        self.deploy();
        self.settle(None).await;
        self.check_starts(before);
    }
}

/// # The checks
impl History {
    async fn check_state(&mut self) {
        let Some(job) = self.job().await else { return };
        let (state, now) = (job.state(secs(SETTLE / 2)), self.now());
        let is_healthy = matches!(state, JobState::Ok | JobState::Running | JobState::Paused);
        self.steps.push(format!("{state:?}"));

        let Work {
            is_failing,
            is_silenced,
            ..
        } = *self.work.lock().unwrap();
        if is_failing && is_healthy {
            self.breaks("the job is healthy after a failure");
        }
        if is_silenced && state == JobState::Failed && job.paused_until.is_some() {
            self.breaks("a pause did not silence an earlier failure");
        }
        if is_healthy != (job.due.as_secs() > now) {
            self.breaks("the job's state and its due time disagree");
        }

        let gauges: Vec<u64> = self.loops.iter().map(|it| it.gauge.value()).collect();
        // While the job is behind, a gauge stays. The list may name a later time after a data loss or an edit.
        let may_be_older = !is_healthy && (self.facts.has_lost_data || self.facts.was_edited);
        let agrees = |gauge: &u64| match (may_be_older, self.facts.has_lost_data) {
            (true, _) => *gauge <= now,
            (false, true) => *gauge > now,
            (false, false) => *gauge == job.due.as_secs(),
        };
        // A loop takes up to a minute to see that a pause has ended.
        let is_fresh = !(now - 62..=now).contains(&self.facts.paused_until);
        if is_fresh && !gauges.iter().all(agrees) {
            self.breaks("a loop's gauge and the list disagree");
        }

        let has_schedule = job.schedule.as_deref() == Some(self.schedule);
        if has_schedule && job.next.as_secs() > now {
            if self.facts.next.is_some_and(|it| it != job.next.as_secs()) {
                self.breaks("an order and the list name different next times");
            }
            self.facts.next = Some(job.next.as_secs());
        }
    }

    /// Checks the starts since there were `before` of them.
    fn check_starts(&mut self, before: usize) {
        let starts = self.work.lock().unwrap().starts.clone();
        for &(time, machine) in &starts[before..] {
            let is_called_off = time < self.facts.paused_until || time == self.skipped();
            let was_current = |moment| (time..self.following(time)).contains(&moment);
            if is_called_off && !self.facts.retried.is_some_and(was_current) {
                self.breaks("a time ran that was called off");
            }

            let allowed = 1 + self.facts.retries.get(&time).unwrap_or(&0);
            let of_time = starts.iter().filter(|start| start.0 == time);
            if self.at_most_once && of_time.clone().count() > allowed {
                self.breaks("a payment started twice");
            }
            let allowed = allowed + self.facts.deployments.get(&time).unwrap_or(&0);
            // A loop that has crashed starts anew.
            if machine >= 2 && of_time.filter(|start| start.1 == machine).count() > 2 * allowed {
                self.breaks("a loop tried a time again");
            }
        }
    }

    fn breaks(&mut self, rule: &'static str) {
        let steps = &self.steps[self.steps.len().saturating_sub(24)..];
        self.broken.push((rule, steps.join("; ")));
    }
}

/// # The operator
impl History {
    async fn job(&self) -> Option<Job> {
        self.operator().job("job").await.unwrap()
    }

    async fn order(&mut self, action: Action) -> Option<Ordered> {
        let job = self.job().await;
        let is_paused = job.as_ref().is_some_and(|job| job.paused_until.is_some());
        let listed = job.and_then(|job| job.schedule);
        let gap = self.following(self.now()) - self.current();
        let length = secs(*[2, gap, 5 * gap / 2].choose(&mut self.rng).unwrap());
        let operator = self.operator();
        let answer = match action {
            Action::Retry => operator.retry_job("job").await.unwrap(),
            Action::Skip => operator.skip_job("job").await.unwrap(),
            Action::Pause => operator.pause_job("job", length).await.unwrap(),
            Action::Resume => Ok(operator.resume_job("job").await.unwrap()),
        };
        self.steps.push(format!("at {}, {action:?}", self.now()));
        self.steps.push(format!("{answer:?}"));
        let ordered = answer.ok()?;

        let (now, current, skipped) = (self.now(), self.current(), self.skipped());
        let facts = &mut self.facts;
        match action {
            Action::Retry => {
                *facts.retries.entry(current).or_default() += 1;
                facts.retried = Some(now);
            }
            Action::Skip => {
                let time = ordered.scheduled.unwrap().as_secs();
                let is_listed = |it: &&'static str| Some(*it) == listed.as_deref();
                let schedule = self.schedules.into_iter().find(is_listed);
                // A later skip stays, unless the nodes have lost it. The answer then names that time as the next.
                if std::mem::take(&mut facts.has_lost_skip) || time >= skipped {
                    facts.skip = Some(Skip {
                        given: now,
                        time,
                        schedule: schedule.unwrap_or(self.schedule),
                    });
                }
            }
            Action::Pause => facts.paused_until = now + length.as_secs(),
            Action::Resume => {
                // A resumption overrules the local records, so it keeps only a skip that the nodes have.
                if (!is_paused || facts.has_lost_skip) && skipped > now {
                    facts.skip = None;
                }
                facts.paused_until = facts.paused_until.min(now);
            }
        }
        if matches!(action, Action::Skip | Action::Pause) {
            facts.retried = None;
            let mut work = self.work.lock().unwrap();
            work.is_failing = false;
            work.is_silenced |= action == Action::Pause;
        }

        let has_schedule = listed.as_deref() == Some(self.schedule);
        let next = ordered.next.map(|next| next.as_secs());
        facts.next = next.filter(|next| has_schedule && *next > now);
        Some(ordered)
    }

    /// Returns the time that is skipped under the present schedule, or 0.
    fn skipped(&self) -> u64 {
        let Some(skip) = self.facts.skip else {
            return 0;
        };
        let first = self.following(skip.given);
        if self.following(skip.time - 1) == skip.time {
            skip.time
        } else if skip.given < skip.time && first < following(skip.schedule, skip.time) {
            first
        } else {
            0
        }
    }

    fn operator(&self) -> Redsync {
        self.calendar.client(&self.nodes)
    }
}

/// # The machines
impl History {
    /// Lets cron call the job. Returns whether a run started, and whether a call was refused.
    async fn call(&mut self) -> (bool, bool) {
        let before = self.starts();
        let calls = self.cron();
        sleep(secs(SETTLE)).await;
        self.check_starts(before);

        let mut was_refused = false;
        for call in calls {
            was_refused |= call.await.unwrap();
        }
        let runs = self.starts() - before;
        (self.steps).push(format!("call: {runs} runs, refused: {was_refused}"));
        if was_refused && !self.is_in_doubt() {
            self.breaks("a call was refused without a reason");
        }
        (runs > 0, was_refused)
    }

    /// Each task returns true if its call was refused.
    fn cron(&self) -> [JoinHandle<bool>; 2] {
        [0, 1].map(|index| {
            let (machine, time) = (self.machine(index), secs(self.current()));
            tokio::spawn(async move {
                let (job, links) = machine.start();
                let calling = async { job.run(machine.work(time)).await.map(drop) };
                machine.unless_crashed(&links, calling).await == Some(false)
            })
        })
    }

    fn deploy(&mut self) {
        if self.schedules == NIGHTLY {
            return;
        }
        *self.facts.deployments.entry(self.current()).or_default() += 1;
        self.loops.drain(..).for_each(|it| it.task.abort());

        for index in [2, 3] {
            let (machine, gauge) = (self.machine(index), DueGauge::default());
            let task = tokio::spawn(gauge.clone().record(async move {
                loop {
                    let (job, links) = machine.start();
                    let repeating = job.repeat(pending::<()>(), |time| machine.work(time));
                    assert_eq!(machine.unless_crashed(&links, repeating).await, None);
                }
            }));
            self.loops.push(Service { task, gauge });
        }
    }

    fn machine(&self, index: usize) -> Machine {
        Machine {
            index,
            calendar: self.calendar.clone(),
            nodes: self.nodes.clone(),
            schedule: self.schedule,
            at_most_once: self.at_most_once,
            memory: (self.has_memory || index < 2).then(|| self.memories[index].clone()),
            work: Arc::clone(&self.work),
            crash: Notify::new(),
        }
    }

    /// Waits until each machine has had its turn, and each loop has read the outcome.
    async fn settle(&mut self, calls: Option<[JoinHandle<bool>; 2]>) {
        sleep(secs(SETTLE)).await;
        for call in calls.into_iter().flatten() {
            call.await.unwrap();
        }
    }

    fn starts(&self) -> usize {
        self.work.lock().unwrap().starts.len()
    }

    fn is_in_doubt(&self) -> bool {
        let is_late = self.now() > self.current() + 300;
        let is_young = self.current() < self.facts.restarted + 301;
        self.at_most_once && (is_young || is_late && self.facts.has_lost_data)
    }

    fn now(&self) -> u64 {
        START + self.calendar.seconds()
    }

    fn following(&self, moment: u64) -> u64 {
        following(self.schedule, moment)
    }

    fn current(&self) -> u64 {
        let longest_gap = if self.schedules == NIGHTLY {
            90_000
        } else {
            1_800
        };
        let times = next_times(self.schedule, secs(self.now() - longest_gap), 2).unwrap();
        let times: BTreeSet<u64> = times.iter().map(|(time, _)| time.as_secs()).collect();
        *times.range(..=self.now()).next_back().unwrap()
    }
}

struct Machine {
    index: usize,
    calendar: Calendar,
    nodes: Vec<Scripted>,
    schedule: &'static str,
    at_most_once: bool,
    memory: Option<Memory>,
    work: Arc<Mutex<Work>>,
    crash: Notify,
}

impl Machine {
    /// Returns the job of a new process, and its links to the nodes.
    fn start(&self) -> (Once, Vec<Scripted>) {
        let link = |node: &Scripted| Scripted::around(node.clone(), self.calendar.clone());
        let links: Vec<_> = self.nodes.iter().map(link).collect();
        let mut job = self.calendar.client(&links).once_at("job", self.schedule);
        if self.at_most_once {
            job = job.at_most_once();
        }
        if let Some(memory) = &self.memory {
            job = job.memory(memory.clone());
        }
        (job.expiry(secs(8)), links)
    }

    async fn work(&self, time: Duration) -> Result<(), &'static str> {
        (self.work.lock().unwrap().starts).push((time.as_secs(), self.index));
        sleep(WORK).await;

        let (crashes, succeeds) = {
            let mut work = self.work.lock().unwrap();
            let crashes = std::mem::take(&mut work.crashes_once);
            (work.is_failing, work.is_silenced) = (crashes || !work.succeeds, false);
            (crashes, work.succeeds)
        };
        if crashes {
            self.crash.notify_one();
            pending::<()>().await;
        }
        if succeeds { Ok(()) } else { Err("it fails") }
    }

    /// Returns whether `process` has ended without an error, or `None` after a crash.
    async fn unless_crashed(
        &self,
        links: &[Scripted],
        process: impl Future<Output = Result<(), redsync::Error>>,
    ) -> Option<bool> {
        let mut process = Box::pin(process);
        tokio::select! {
            biased;
            ended = &mut process => return Some(ended.is_ok()),
            () = self.crash.notified() => {}
        }
        // A dead process releases nothing, so its lock must expire.
        for link in links {
            link.refuses_connection(&[Kind::Release]);
        }
        None
    }
}

fn following(schedule: &str, moment: u64) -> u64 {
    next_times(schedule, secs(moment), 1).unwrap()[0]
        .0
        .as_secs()
}

const STEPS: usize = 50;

/// A loop reads its job every minute, so these are only for cron.
const NIGHTLY: [&str; 3] = [
    "TZ=Europe/Berlin 30 2 * * *",
    "TZ=UTC 0 2 * * *",
    "TZ=America/New_York 30 2 * * *",
];
const FREQUENT: [&str; 3] = [
    "TZ=UTC */30 * * * *",
    "TZ=UTC 10,40 * * * *",
    "TZ=Asia/Kathmandu */30 * * * *",
];

const WORK: Duration = Duration::from_secs(4);

/// The seconds in which two loops read an order, run the job, and read each other's outcome.
const SETTLE: u64 = 150;
