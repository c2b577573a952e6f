//! A scheduled time is either run, or visibly missed: the loop goes on, and each attempt leaves its
//! outcome.

use std::cell::RefCell;
use std::future::{pending, ready};
use std::time::Duration;

use redsync::inspect::{Job, JobOutcome, JobState, Search};
use redsync::node::NodeFault;
use redsync::{ErrorKind, LockOptions, Once, Redsync};
use redsync_testkit::{Cluster, Sentinels, ms, secs, servers};
use tokio::time::sleep;

use crate::support::calendar::{Calendar, START, remove};
use crate::support::scripted::{Kind, Scripted};
use crate::support::stores::Stores;
use crate::support::wrong_clock::{WrongClock, YEAR_MICROS};
use crate::support::{assert_contains, client_for, client_on, connect};

const HOUR: f64 = 3_600.0;
const GRACE: Duration = secs(300);

/// No test runs across a time of this schedule.
const RARELY: &str = "TZ=UTC 0 0 29 2 */7";

/// Three nodes in paused time, and a client that watches them.
struct Site {
    calendar: Calendar,
    nodes: Vec<Scripted>,
    monitor: Redsync,
}

impl Site {
    fn new() -> Self {
        let calendar = Calendar::new();
        let nodes = calendar.nodes(3);
        Self {
            monitor: calendar.client(&nodes),
            calendar,
            nodes,
        }
    }

    /// The hourly job "job" on a machine of its own.
    fn hourly(&self) -> Once {
        self.calendar
            .client(&self.nodes)
            .once_at("job", "TZ=UTC @hourly")
            .expiry(secs(600))
    }

    async fn at(&self, hour: f64) {
        self.calendar.at(hour * HOUR).await;
    }

    async fn job(&self) -> Job {
        // Notes that are written in the background arrive meanwhile.
        sleep(ms(10)).await;
        self.monitor.job("job").await.unwrap().unwrap()
    }

    /// The job's state, and the hours of its next time and of the first since its last success.
    async fn summary(&self) -> (JobState, i64, i64) {
        let job = self.job().await;
        (job.state(GRACE), hour_of(job.next), hour_of(job.due))
    }

    async fn remove(&self, names: &[&str]) {
        for node in &self.nodes {
            remove(node, names).await;
        }
    }
}

const RECORDS: &[&str] = &["job:done:at:0", "job:done:at:1"];
const NOTES: &[&str] = &[
    "job:redsync-started:done:at:0",
    "job:redsync-succeeded:done:at:0",
];

fn hour_of(time: Duration) -> i64 {
    (time.as_secs().cast_signed() - START.cast_signed()) / 3_600
}

async fn succeeds(job: &Once) {
    assert_eq!(
        job.run(ready(Ok::<_, &str>(()))).await.unwrap(),
        Some(Ok(()))
    );
}

async fn fails(job: &Once) {
    assert_eq!(
        job.run(ready(Err::<(), _>("secret"))).await.unwrap(),
        Some(Err("secret"))
    );
}

/// Fails, succeeds, and checks what another client sees each time.
async fn assert_outcomes_show(job: Once, monitor: &Redsync) {
    let job = job.owner("web-1");
    fails(&job).await;
    let failed = monitor.job("job").await.unwrap().unwrap();
    assert_eq!(failed.state(GRACE), JobState::Failed);
    let failure = failed.last_failure.unwrap();
    assert_eq!(
        (failure.holder.owner(), failure.reason.as_deref()),
        (Some("web-1"), Some("it returned an error"))
    );

    succeeds(&job).await;
    let listed = monitor.jobs(&Search::everything()).await.unwrap();
    let [job] = &listed[..] else {
        panic!("{listed:?}")
    };
    assert_eq!(
        (job.name.as_str(), job.state(Duration::ZERO)),
        ("job", JobState::Ok)
    );
    assert_eq!(
        job.last_success.as_ref().unwrap().outcome,
        JobOutcome::Succeeded
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_show_on_each_kind_of_store() {
    for stores in Stores::of_each_kind() {
        assert_outcomes_show(
            stores.client().await.once_at("job", RARELY),
            &stores.client().await,
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_show_under_sentinel_and_in_a_cluster() {
    let sentinels = Sentinels::start();
    let cluster = Cluster::start();

    for url in [sentinels.url("mymaster"), cluster.url()] {
        let redsync = client_for([format!("{url}?failover=off")]);
        assert_outcomes_show(redsync.once_at("job", RARELY), &redsync).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_is_failed_until_it_succeeds_and_its_due_time_stands_still_meanwhile() {
    let site = Site::new();
    succeeds(&site.hourly()).await;
    assert_eq!(site.summary().await, (JobState::Ok, 1, 1));

    for hour in [1, 2] {
        site.at(hour as f64).await;
        fails(&site.hourly()).await;
        assert_eq!(site.summary().await, (JobState::Failed, hour + 1, 1));
    }

    succeeds(&site.hourly()).await;
    assert_eq!(site.summary().await, (JobState::Ok, 3, 3));
    assert_eq!(hour_of(site.job().await.last_failure.unwrap().scheduled), 2);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_nobody_calls_is_overdue_after_the_grace() {
    let site = Site::new();
    succeeds(&site.hourly()).await;

    site.at(1.08).await;
    assert_eq!(site.summary().await, (JobState::Ok, 1, 1));
    site.at(1.09).await;
    assert_eq!(site.summary().await, (JobState::Overdue, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn an_attempt_without_an_outcome_has_crashed_once_its_lock_is_gone() {
    for job in [|job: Once| job, Once::at_most_once] {
        let site = Site::new();
        let turn = job(site.hourly()).begin().await.unwrap().unwrap();
        assert_eq!(site.summary().await, (JobState::Running, 1, 0));

        drop(turn);

        let job = site.job().await;
        assert_eq!(
            (job.state(GRACE), job.due),
            (JobState::Failed, Duration::ZERO)
        );
        assert_eq!(job.last_failure.unwrap().outcome, JobOutcome::Crashed);
        assert!(job.last_success.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn an_outcome_that_arrives_after_the_release_is_no_crash() {
    let site = Site::new();
    let turn = site.hourly().at_most_once().begin().await.unwrap().unwrap();
    for node in &site.nodes {
        node.applies_after(&[Kind::Acquire], || sleep(ms(500)));
    }

    let (finished, summary) = tokio::join!(turn.finish(), site.summary());

    finished.unwrap();
    assert_eq!(summary, (JobState::Ok, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_crash_keeps_its_time_and_holder_during_the_next_attempt() {
    for options in [|job: Once| job, Once::at_most_once] {
        let site = Site::new();
        drop(options(site.hourly()).owner("web-1").begin().await.unwrap());
        site.at(1.0).await;

        let _turn = options(site.hourly()).begin().await.unwrap();

        let crash = site.job().await.last_failure.unwrap();
        assert_eq!(
            (crash.outcome, hour_of(crash.scheduled)),
            (JobOutcome::Crashed, 0)
        );
        assert_eq!(
            (crash.holder.owner(), crash.holder.since()),
            (Some("web-1"), Some(START * 1_000))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_outcome_replaces_the_crash_that_the_next_attempt_stored() {
    for failure in [None, Some(JobOutcome::Failed)] {
        let site = Site::new();
        let job = site.hourly().at_most_once();
        let (guard, attempt) = job.begin().await.unwrap().unwrap().into_parts();
        drop(guard);
        site.at(1.0).await;
        let next = job.begin().await.unwrap().unwrap();

        let reason = failure.map(|_| (None, "late"));
        attempt.end(reason, async {}).await.unwrap();
        next.finish().await.unwrap();

        assert_eq!(
            site.job().await.last_failure.map(|last| last.outcome),
            failure
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_that_a_success_record_covers_is_not_stored_as_a_crash() {
    let site = Site::new();
    succeeds(&site.hourly()).await;
    site.at(1.0).await;
    site.remove(&NOTES[1..]).await;

    let _turn = site.hourly().begin().await.unwrap();

    assert!(site.job().await.last_failure.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_monitor_whose_clock_is_behind_sees_a_failure() {
    let site = Site::new();
    succeeds(&site.hourly()).await;
    site.at(1.0).await;
    fails(&site.hourly()).await;
    let monitor = site.calendar.ahead_by(-1_800_000).client(&site.nodes);

    let job = monitor.job("job").await.unwrap().unwrap();

    assert_eq!(job.state(GRACE), JobState::Failed);
}

#[test]
fn l_is_the_last_day_of_the_month() {
    for (days, expected) in [
        ("L *", ["2027-01-31", "2027-02-28"]),
        ("l feb", ["2027-02-28", "2028-02-29"]),
        ("15,L apr", ["2027-04-15", "2027-04-30"]),
    ] {
        let schedule = format!("TZ=UTC 0 0 {days} *");
        let times = redsync::inspect::next_times(&schedule, secs(START), 2).unwrap();

        assert_eq!([0, 1].map(|index| &times[index].1[4..14]), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_just_after_a_shutdown_ends_the_loop_without_an_error() {
    let site = Site::new();
    let job = site.monitor.once_at("job", "TZ=UTC @daily");
    let stop = async {
        site.at(0.5).await;
        site.monitor.shutdown().await;
        sleep(ms(100)).await;
    };

    job.repeat(stop, |_| ready(Ok::<(), &str>(())))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn of_two_attempts_for_one_time_the_later_decides_whatever_their_clocks_say() {
    for options in [|job: Once| job, Once::at_most_once] {
        let site = Site::new();
        let machine = |ahead_millis| {
            options(
                site.calendar
                    .ahead_by(ahead_millis)
                    .client(&site.nodes)
                    .once_at("job", "TZ=UTC @hourly"),
            )
        };
        site.at(0.5).await;

        succeeds(&machine(60_000)).await;
        site.remove(RECORDS).await;
        fails(&machine(0)).await;
        assert_eq!(site.summary().await, (JobState::Failed, 1, 0));

        site.remove(RECORDS).await;
        succeeds(&machine(-60_000)).await;
        assert_eq!(site.summary().await, (JobState::Ok, 1, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_run_shows_its_length_and_keeps_the_job_due() {
    let site = Site::new();
    succeeds(&site.hourly()).await;
    site.at(1.0).await;
    let _turn = site.hourly().begin().await.unwrap().unwrap();

    for (hour, state) in [(1.5, JobState::Running), (3.0, JobState::Overdue)] {
        site.at(hour).await;

        assert_eq!(site.summary().await, (state, 2, 1));
        assert_eq!(
            site.job().await.running_for.unwrap().as_secs() as f64,
            (hour - 1.0) * HOUR
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_without_notes_counts_as_a_run_whose_outcome_is_unknown() {
    let site = Site::new();
    succeeds(&site.hourly()).await;
    site.job().await;
    site.remove(NOTES).await;

    let job = site.job().await;

    assert_eq!((job.state(GRACE), &job.schedule), (JobState::Ok, &None));
    assert_eq!(job.last_success.unwrap().outcome, JobOutcome::Unknown);
}

#[tokio::test(start_paused = true)]
async fn a_record_for_a_future_time_is_a_failure() {
    let site = Site::new();
    site.at(24.0).await;
    succeeds(&site.hourly()).await;
    let corrected = site.calendar.ahead_by(-23 * 3_600_000).client(&site.nodes);

    let job = corrected.job("job").await.unwrap().unwrap();

    assert_eq!(job.state(GRACE), JobState::Failed);
    assert_contains(&job.last_failure.unwrap().reason.unwrap(), &["future time"]);
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_job_stays_done_and_returns_at_its_next_start() {
    let site = Site::new();
    succeeds(&site.hourly()).await;
    site.job().await;

    assert!(site.monitor.forget_job("job").await.unwrap());

    assert!(
        site.monitor
            .jobs(&Search::everything())
            .await
            .unwrap()
            .is_empty()
    );
    assert!(!site.monitor.forget_job("job").await.unwrap());
    assert!(site.hourly().is_done().await.unwrap());
    site.at(1.0).await;
    fails(&site.hourly()).await;
    assert_eq!(site.summary().await, (JobState::Failed, 2, 1));
}

#[tokio::test(start_paused = true)]
async fn the_times_while_a_job_was_forgotten_do_not_count_as_missed() {
    let site = Site::new();
    fails(&site.hourly()).await;
    site.job().await;
    assert!(site.monitor.forget_job("job").await.unwrap());
    site.remove(&["job:redsync-failed:done:at:0"]).await;
    site.remove(NOTES).await;

    site.at(5.0).await;
    let _turn = site.hourly().begin().await.unwrap().unwrap();

    assert_eq!(site.summary().await, (JobState::Running, 6, 5));
}

#[tokio::test(start_paused = true)]
async fn a_job_runs_once_on_nodes_that_refuse_or_ignore_its_notes() {
    for hangs in [false, true] {
        let site = Site::new();
        for node in &site.nodes {
            node.on(&[Kind::Acquire], move |request, apply| {
                let is_note = request.name.as_str().contains(":redsync-");
                async move {
                    match (is_note, hangs) {
                        (false, _) => apply.await,
                        (true, false) => Err(NodeFault::refused("NOPERM", "no such right")),
                        (true, true) => pending().await,
                    }
                }
            });
        }
        let job = site.hourly().at_most_once();

        succeeds(&job).await;

        assert_eq!(job.run(ready(Ok::<_, ()>(()))).await.unwrap(), None);
        assert_eq!(
            site.job().await.last_success.unwrap().outcome,
            JobOutcome::Unknown
        );
    }
}

#[tokio::test(start_paused = true)]
async fn slow_notes_leave_most_of_the_locks_validity_to_the_work() {
    let site = Site::new();
    // After this crash, the next attempt has two notes to write.
    drop(site.hourly().begin().await.unwrap());
    site.at(1.0).await;
    for node in &site.nodes {
        node.on(&[Kind::Acquire], |request, apply| {
            if request.name.as_str().contains(":redsync-") {
                Box::pin(pending())
            } else {
                apply
            }
        });
    }
    let expiry = secs(1);
    let options = LockOptions::new()
        .expiry(expiry)
        .timeout_factor(0.5)
        .renew(false);
    let job = site.hourly().with(options).at_most_once();

    let turn = job.begin().await.unwrap().unwrap();

    let left = turn.guard().remaining();
    assert!(left < expiry * 3 / 4, "it did not wait for both notes");
    assert!(left > expiry / 2, "{left:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_costs_the_same_requests_for_each_job_and_no_note_has_an_errors_text() {
    let servers = servers(1);
    let redsync = connect(&servers).await;
    for number in 0..100 {
        fails(&redsync.once_at(format!("job-{number}"), RARELY)).await;
    }
    assert!(redsync.drain(secs(10)).await);
    let server = &servers[0];
    assert!(
        server
            .keys()
            .iter()
            .all(|key| !server.get(key).unwrap().contains("secret"))
    );
    let scripts = || server.command_count("evalsha");

    for (pattern, expected) in [("job-1?", 10), ("job-*", 100)] {
        let before = scripts();
        let jobs = redsync
            .jobs(&Search::matching(pattern).unwrap())
            .await
            .unwrap();

        assert_eq!(jobs.len(), expected);
        assert!((scripts() - before) as usize <= 9 * expected + 5);
    }
}

#[tokio::test(start_paused = true)]
async fn the_loop_goes_on_after_a_panic() {
    let site = Site::new();
    let hours = RefCell::new(Vec::new());
    let work = async |time| {
        hours.borrow_mut().push(hour_of(time));
        assert_ne!(hour_of(time), 1, "the job has a bug");
        Ok::<(), &str>(())
    };

    site.hourly().repeat(site.at(2.5), work).await.unwrap();

    assert_eq!(hours.take(), [1, 2]);
    assert_eq!(
        site.job().await.last_failure.unwrap().reason.unwrap(),
        "it panicked"
    );
}

#[test]
fn the_blocking_loop_goes_on_after_a_panic_and_ends_at_a_shutdown() {
    let redsync = redsync::blocking::Redsync::connect("memory:").unwrap();
    let (ran, has_run) = std::sync::mpsc::channel();
    let mut calls = 0;
    let work = move |_, _: &redsync::LostSignal| {
        calls += 1;
        assert!(calls > 1, "the job has a bug");
        ran.send(())
    };
    let job = redsync.once_at("job", "* * * * * *");
    let looping = std::thread::spawn(move || job.repeat(pending::<()>(), work));

    has_run.recv().unwrap();
    assert_eq!(
        redsync
            .job("job")
            .unwrap()
            .unwrap()
            .last_failure
            .unwrap()
            .reason
            .unwrap(),
        "it panicked"
    );
    redsync.shutdown();

    assert_eq!(
        looping.join().unwrap().unwrap_err().kind(),
        ErrorKind::ShutDown
    );
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_loop_ends_at_a_shutdown_and_its_plan_shows() {
    let site = Site::new();
    let job = site.monitor.once_at("job", "CRON_TZ='UTC'  @daily");
    let shutdown = async {
        assert_eq!(site.summary().await, (JobState::Ok, 24, 24));
        assert_eq!(site.job().await.schedule.unwrap(), "TZ=UTC @daily");
        site.monitor.shutdown().await;
    };

    let (ended, ()) = tokio::join!(
        job.repeat(pending::<()>(), |_| ready(Ok::<(), &str>(()))),
        shutdown
    );

    assert_eq!(
        (ended.unwrap_err().kind(), site.calendar.seconds()),
        (ErrorKind::ShutDown, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_restarts_catches_up_on_a_missed_first_time() {
    let site = Site::new();
    let work = |_| ready(Ok::<(), &str>(()));
    site.hourly().repeat(site.at(0.5), work).await.unwrap();

    site.at(1.5).await;
    assert_eq!(site.summary().await, (JobState::Overdue, 1, 1));
    site.hourly().repeat(site.at(1.6), work).await.unwrap();

    assert_eq!(site.summary().await, (JobState::Ok, 2, 2));
}

#[tokio::test(start_paused = true)]
async fn a_standby_takes_over_despite_the_clients_default_wait_but_not_despite_its_own() {
    let short = secs(2);
    for (has_own_wait, expected) in [(false, 2), (true, 1)] {
        let site = Site::new();
        let attempts = RefCell::new(0);
        let replica = async || {
            let builder = Redsync::builder()
                .clock(site.calendar.clone())
                .nodes(site.nodes.clone());
            let client = builder
                .lock_options(LockOptions::new().wait(short))
                .build()
                .unwrap();
            let job = client.once_at("job", "TZ=UTC @hourly");
            let job = if has_own_wait { job.wait(short) } else { job };
            let work = async |_| {
                *attempts.borrow_mut() += 1;
                sleep(secs(10)).await;
                Err::<(), _>("it fails")
            };
            job.repeat(site.at(1.5), work).await.unwrap();
        };

        tokio::join!(replica(), replica());

        assert_eq!(attempts.take(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_that_max_hold_ends_names_that_option() {
    let site = Site::new();
    let job = site.hourly().max_hold(secs(600));

    job.run(pending::<Result<(), ()>>()).await.unwrap_err();

    assert_contains(
        &site.job().await.last_failure.unwrap().reason.unwrap(),
        &["max_hold"],
    );
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_stops_during_a_lost_run_returns_only_after_its_note_is_stored() {
    let site = Site::new();
    for node in &site.nodes {
        node.applies_after(&[Kind::Acquire], || sleep(secs(5)));
    }
    let job = site.hourly().max_hold(secs(600));

    job.repeat(site.at(1.1), |_| pending::<Result<(), &str>>())
        .await
        .unwrap();

    assert_contains(
        &site.job().await.last_failure.unwrap().reason.unwrap(),
        &["max_hold"],
    );
}

#[tokio::test(start_paused = true)]
async fn the_loop_makes_up_for_the_latest_time_after_a_wrong_clock_is_corrected() {
    let site = Site::new();
    let clock = WrongClock::new(site.calendar.clone(), 0);
    let client = client_on(&clock, site.nodes.clone());
    let job = client.once_at("job", "TZ=UTC @hourly");
    let hours = RefCell::new(Vec::new());
    let work = async |time| {
        hours.borrow_mut().push(hour_of(time));
        Ok::<(), &str>(())
    };
    let operator = async {
        site.at(1.5).await;
        clock.set_ahead(YEAR_MICROS);
        let error = job.begin().await.unwrap_err().to_string();
        assert!(
            error.starts_with("a wrong clock keeps job \"job\" from running"),
            "{error}"
        );

        site.at(2.5).await;
        clock.set_ahead(0);
        site.at(3.5).await;
    };

    job.repeat(operator, work).await.unwrap();

    assert_eq!(hours.take(), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_fails_under_a_new_schedule_is_due_since_its_last_success() {
    let site = Site::new();
    site.at(1.25).await;
    succeeds(&site.hourly()).await;

    site.at(3.25).await;
    fails(&site.monitor.once_at("job", "TZ=UTC */30 * * * *")).await;

    assert_eq!(hour_of(site.job().await.due), 1);
}

#[tokio::test(start_paused = true)]
async fn the_last_run_says_how_soon_the_job_is_due_again() {
    let site = Site::new();
    site.at(1.25).await;
    succeeds(&site.hourly()).await;

    let due_in = site.hourly().last_run().await.unwrap().unwrap().due_in;

    assert_eq!(due_in.as_secs().div_ceil(60), 45);
}

#[tokio::test]
async fn an_outage_fails_the_whole_list_and_not_each_job() {
    let servers = servers(1);
    servers[0].kill();
    let client = client_for([servers[0].url()]);

    let listed = client.each_job(&Search::matching("job").unwrap()).await;

    assert_eq!(listed.unwrap_err().kind(), ErrorKind::NoQuorum);
}
