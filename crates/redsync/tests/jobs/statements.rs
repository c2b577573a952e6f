//! Holds what redsync says about a job against what it then does, in seeded histories on paused time.
//!
//! Two machines call the job with `run`, two with `repeat`, or all four take part. Runs fail and crash, new containers
//! call late, the schedule is edited, and the nodes lose their data. An operator gives orders, also in the middle of a
//! run, and takes the job off the list. Each step begins with the job's state and ends with a check of all that was said.
//! `periods` does the same for a job with a period.
//!
//! `REDSYNC_JOB_STATEMENTS` sets the number of seeds, and `REDSYNC_SEED` the first one, which is 0 by default.

mod machine;
mod periods;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use redsync::inspect::{Job, JobState, SkipReason, next_times};
use redsync::{Ordered, Redsync};
use redsync_testkit::secs;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::machine::{Cadence, Machine, Start, WORK, Work};
use crate::support::calendar::{Calendar, START, flush};
use crate::support::jobs::{DueGauge, Memory};
use crate::support::scripted::Scripted;

/// Seeds whose histories have a rare order of edits, skips and flushes.
const RARE_SEEDS: [u64; 6] = [369, 379, 439, 925, 1117, 1984];

#[tokio::test(start_paused = true)]
async fn what_is_said_about_a_job_is_what_it_does() {
    check_seeds(&RARE_SEEDS, async |seed| {
        let mut history = History::new(seed);
        Box::pin(history.play()).await;
        history.broken
    })
    .await;
}

/// Plays the usual seeds and the `rare` ones. `play` returns each rule that was broken, with the steps before.
async fn check_seeds(rare: &[u64], play: impl AsyncFn(u64) -> Vec<(&'static str, String)>) {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first: u64 = number("REDSYNC_SEED", 0);
    let seeds = first..first + number("REDSYNC_JOB_STATEMENTS", 6);

    // For each rule: how often it was broken, and the first time.
    let mut broken: BTreeMap<&str, (usize, String)> = BTreeMap::new();
    for seed in seeds.chain(rare.iter().copied()) {
        for (rule, steps) in play(seed).await {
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
    /// Decides when the job is taken off the list. That would change the histories of the rare seeds.
    forgetting: Option<StdRng>,
    steps: Vec<String>,
    broken: Vec<(&'static str, String)>,
}

/// A process that runs the loop.
struct Service {
    task: JoinHandle<()>,
    gauge: DueGauge,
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
    /// The number of starts when the job was taken off the list, until a deployment or a loss of data.
    forgotten_at: Option<usize>,
    /// The number of starts at the last retry.
    retried_starts: usize,
    /// The number of starts at the last retry or loss of data. Those runs no longer stand in the way of a later time.
    void_starts: usize,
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
            forgetting: (!RARE_SEEDS.contains(&seed)).then(|| StdRng::seed_from_u64(!seed)),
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
            self.check_skip_reason().await;
            if self
                .forgetting
                .as_mut()
                .is_some_and(|rng| rng.random_ratio(1, 16))
            {
                self.forget().await;
            }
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
        if has_started {
            self.check_skip_reason().await;
        }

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
        if result.is_err() && self.job().await.is_none() && !self.is_forgotten() {
            self.breaks("a job whose call was refused is not listed");
        }
    }

    async fn give_order(&mut self) {
        let actions = [Action::Retry, Action::Skip, Action::Pause, Action::Resume];
        let action = *actions.choose(&mut self.rng).unwrap();
        let is_listed = self.job().await.is_some();
        let (before, was_forgotten) = (self.starts(), self.is_forgotten() && !is_listed);
        let Some(ordered) = self.order(action).await else {
            return;
        };
        if was_forgotten && self.job().await.is_some() && self.starts() == before {
            self.breaks("an order put a forgotten job back on the list");
        }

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
        let is_known = (is_listed || was_forgotten && ordered.next.is_some())
            && self.current() > self.facts.hidden_until;
        // A loop tries a time again only after a retry.
        let is_owed = is_retry || is_known && self.loops.is_empty() && !was_refused;
        if ordered.is_due && is_owed && !has_started {
            self.breaks("an order said due, but nothing ran");
        }
        if !ordered.is_due && is_known && has_started {
            self.breaks("an order said not due, but it ran");
        }
    }

    async fn forget(&mut self) {
        if self.operator().forget_job("job").await.unwrap() {
            self.facts.forgotten_at = Some(self.starts());
            self.steps.push("forget".to_owned());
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

        // A limit: a loop does not remember the failure of a job that is off the list.
        if self.is_forgotten() {
            self.work.lock().unwrap().is_failing = false;
        }
        let (now, skipped, starts) = (self.now(), self.skipped(), self.starts());
        let facts = &mut self.facts;
        (facts.forgotten_at, facts.void_starts) = (None, starts);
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

    /// Asks a machine why it would skip the job.
    async fn check_skip_reason(&mut self) {
        let (job, _links) = self.machine(0).start();
        let Ok(Some(reason)) = job.skip_reason().await else {
            return;
        };
        self.steps.push(format!("reason: {reason}"));

        let work = self.work.lock().unwrap().clone();
        if self.at_most_once && !work.has_succeeded && reason.to_string().contains("has run") {
            self.breaks("a payment that has not succeeded is said to have run");
        }

        let own = work.starts[self.facts.retried_starts..].iter();
        let has_paid = own
            .clone()
            .any(|it| it.machine == 0 && it.time == self.current());
        let is_said_off = matches!(
            reason,
            SkipReason::Paused { .. } | SkipReason::CalledOff { .. }
        );
        if self.at_most_once && has_paid && is_said_off && self.facts.paused_until <= self.now() {
            self.breaks("a payment that was made is said to be called off");
        }
    }

    /// Checks the starts since there were `before` of them.
    fn check_starts(&mut self, before: usize) {
        let starts = self.work.lock().unwrap().starts.clone();
        for (index, &Start { time, machine, .. }) in starts.iter().enumerate().skip(before) {
            if self.has_moved(&starts[..index], time) {
                self.breaks("a payment started again under another schedule");
            }

            let is_called_off = time < self.facts.paused_until || time == self.skipped();
            let was_current = |moment| (time..self.following(time)).contains(&moment);
            if is_called_off && !self.facts.retried.is_some_and(was_current) {
                self.breaks("a time ran that was called off");
            }

            let allowed = 1 + self.facts.retries.get(&time).unwrap_or(&0);
            let of_time = starts.iter().filter(|start| start.time == time);
            if self.at_most_once && of_time.clone().count() > allowed {
                self.breaks("a payment started twice");
            }
            let allowed = allowed + self.facts.deployments.get(&time).unwrap_or(&0);
            // A loop that has crashed starts anew.
            if machine >= 2
                && of_time.filter(|start| start.machine == machine).count() > 2 * allowed
            {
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
        let is_listed_as_paused = job.as_ref().map(|job| job.paused_until.is_some());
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
        if let Some(next) = ordered.next.map(|next| next.as_secs())
            && self
                .schedules
                .iter()
                .all(|it| following(it, next - 1) != next)
            && !self.facts.was_edited
            && !self.facts.has_lost_data
        {
            self.breaks("an order named a next time that the schedule does not have");
        }

        let starts = self.starts();
        let facts = &mut self.facts;
        match action {
            Action::Retry => {
                *facts.retries.entry(current).or_default() += 1;
                facts.retried = Some(now);
                (facts.retried_starts, facts.void_starts) = (starts, starts);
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
                let is_paused = is_listed_as_paused.unwrap_or(ordered.ended_pause.is_some());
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
        self.facts.forgotten_at = None;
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
            cadence: Cadence::Schedule(self.schedule),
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
        let starts = self.work.lock().unwrap().starts.clone();
        self.at_most_once && (is_young || is_late && self.facts.has_lost_data)
            || self.is_close_to_last(&starts, self.current())
    }

    /// Returns true if a payment for `time` would repeat the last of the `earlier` ones.
    fn has_moved(&self, earlier: &[Start], time: u64) -> bool {
        earlier.len() > self.facts.void_starts && self.is_close_to_last(earlier, time)
    }

    /// Returns true if the last of the `earlier` payments was under another schedule, less than half an interval before
    /// `time`.
    fn is_close_to_last(&self, earlier: &[Start], time: u64) -> bool {
        let interval = if self.schedules == NIGHTLY {
            23 * 3_600
        } else {
            1_800
        };
        earlier.last().is_some_and(|last| {
            let is_edited = last.cadence != Cadence::Schedule(self.schedule);
            self.at_most_once
                && is_edited
                && (last.time + 1..last.time + interval / 2).contains(&time)
        })
    }

    fn is_forgotten(&self) -> bool {
        self.facts.forgotten_at == Some(self.starts())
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

/// The seconds in which two loops read an order, run the job, and read each other's outcome.
const SETTLE: u64 = 150;
