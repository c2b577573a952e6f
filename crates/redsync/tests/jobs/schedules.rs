//! `Redsync::once_at`, and the loop `Once::repeat`.

use std::cell::RefCell;
use std::future::{pending, ready};
use std::time::Duration;

use redsync::clock::Clock;
use redsync::inspect::JobState;
use redsync::node::{SqliteNode, Uptime};
use redsync::{ErrorKind, Guess, Once, Redsync};
use redsync_testkit::{ms, secs, temporary_directory};
use tokio::time::sleep;

use crate::support::calendar::{Calendar, START, flush, remove, wipe};
use crate::support::scripted::{Kind, Scripted};
use crate::support::stores::Stores;
use crate::support::{assert_contains, client_on};

const HOUR: f64 = 3_600.0;

fn hourly(calendar: &Calendar, nodes: &[Scripted]) -> Once {
    calendar.client(nodes).once_at("job", "TZ=UTC @hourly")
}

/// Calls the job, and returns the hour that it has run for.
async fn runs(job: &Once) -> Option<f64> {
    let turn = job.begin().await.unwrap()?;
    let time = turn.scheduled().as_secs() - START;
    turn.finish().await.unwrap();
    Some(time as f64 / HOUR)
}

/// Runs the loop until the hour `end`, with work that `takes` so many hours. Returns the hours that
/// it ran for.
async fn repeats(job: &Once, calendar: &Calendar, end: f64, takes: f64) -> Vec<f64> {
    let hours = RefCell::new(Vec::new());
    let work = async |time: Duration| {
        sleep(Duration::from_secs_f64(takes * HOUR)).await;
        hours
            .borrow_mut()
            .push((time.as_secs() - START) as f64 / HOUR);
        Ok::<(), &str>(())
    };
    job.repeat(calendar.at(end * HOUR), work).await.unwrap();
    hours.take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_runs_once_on_each_kind_of_store() {
    for stores in Stores::of_each_kind() {
        let job = |client: Redsync| {
            client
                .once_at("job", "TZ=UTC 0 0 29 2 *")
                .timeout_factor(0.25)
        };
        let (first, second) = (
            job(stores.client().await).owner("web-1"),
            job(stores.client().await),
        );
        assert_eq!(
            first.run(ready(Err::<(), _>("fails"))).await.unwrap(),
            Some(Err("fails"))
        );
        assert_eq!(first.run(ready(Ok::<_, ()>(1))).await.unwrap(), Some(Ok(1)));
        assert_eq!(
            second.run(ready(Ok::<_, ()>(2))).await.unwrap(),
            None,
            "{}",
            stores.kind
        );
        assert_eq!(
            second.last_run().await.unwrap().unwrap().holder.owner(),
            Some("web-1")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_belongs_to_the_time_of_its_arrival_and_waits_until_the_next() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(3);
    let job = hourly(&calendar, &nodes);
    calendar.at(HOUR - 31.0).await;
    assert_eq!(runs(&job).await, Some(0.0));
    calendar.at(HOUR - 29.0).await;
    let turn = job.begin().await.unwrap().unwrap();
    assert_eq!(turn.scheduled().as_secs(), START + 3_600);

    let (waiter, patient) = (
        hourly(&calendar, &nodes),
        hourly(&calendar, &nodes).wait(secs(9_000)),
    );
    let (waited, late) = tokio::join!(
        async {
            let waited = (waiter.begin().await.unwrap_err().kind(), calendar.seconds());
            drop(turn);
            waited
        },
        runs(&patient)
    );

    assert_eq!((waited, late), ((ErrorKind::Taken, 7_200), Some(1.0)));
}

#[tokio::test(start_paused = true)]
async fn after_an_edit_each_new_time_is_due_and_a_common_one_runs_once() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let (old, new) = (
        hourly(&calendar, &nodes),
        calendar
            .client(&nodes)
            .once_at("job", "TZ=UTC 0,30 * * * *"),
    );
    assert_eq!([runs(&old).await, runs(&new).await], [Some(0.0), None]);
    calendar.at(0.5 * HOUR).await;
    assert_eq!([runs(&new).await, runs(&old).await], [Some(0.5), None]);
}

#[tokio::test(start_paused = true)]
async fn an_error_tells_a_job_in_doubt_from_an_outage() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let job = hourly(&calendar, &nodes).at_most_once().wait(secs(1));
    runs(&job).await;
    calendar.at(1.5 * HOUR).await;

    nodes[0].is_down(true);
    let outage = job.begin().await.unwrap_err();
    nodes[0].is_down(false);
    nodes[0].restart();
    calendar.at(1.6 * HOUR).await;
    let doubt = job.begin().await.unwrap_err();

    assert_eq!(
        [outage, doubt].map(|error| (error.kind(), error.is_in_doubt())),
        [(ErrorKind::NoQuorum, false), (ErrorKind::NoQuorum, true)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_restart_puts_the_times_until_five_minutes_later_in_doubt() {
    for (before, is_in_doubt) in [(301.0, false), (299.0, true)] {
        let calendar = Calendar::new();
        let nodes = calendar.nodes(1);
        let job = hourly(&calendar, &nodes);
        runs(&job).await;
        calendar.at(HOUR - before).await;
        nodes[0].restart();
        calendar.at(1.5 * HOUR).await;

        let guess = async |job: Once| job.begin().await.map(|turn| turn.map(|turn| turn.guess()));
        assert_eq!(
            guess(job.clone()).await.unwrap(),
            Some(is_in_doubt.then_some(Guess::Restarted))
        );
        assert_eq!(
            guess(job.clone().run_if_unknown(false))
                .await
                .unwrap()
                .is_none(),
            is_in_doubt
        );
        let payment = guess(job.clone().at_most_once()).await;
        assert_eq!((payment.is_err(), calendar.seconds()), (is_in_doubt, 5_400));
        if let Err(error) = payment {
            assert_contains(&error, &["job \"job\" is in doubt", "use run_if_unknown"]);
            assert_eq!(
                guess(job.at_most_once().run_if_unknown(true))
                    .await
                    .unwrap(),
                Some(Some(Guess::RunIfUnknown))
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hides_its_uptime_is_trusted_only_without_the_restart_guard() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    nodes[0].reports_uptime(|| ready(Ok(Uptime::Unknown)));
    let job = hourly(&calendar, &nodes).at_most_once();
    assert!(job.clone().restart_guard(true).is_done().await.is_err());
    assert_eq!(runs(&job).await, Some(0.0));
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_far_ahead_runs_nothing_and_blocks_no_later_time() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(3);
    calendar.at(HOUR - 301.0).await;

    let error = hourly(&calendar.ahead_by(301_000), &nodes)
        .begin()
        .await
        .unwrap_err();

    assert_contains(&error, &["2027-01-04T01:00:00Z", "2027-01-04T00:54:59Z"]);
    assert_eq!(
        (error.remedy(), runs(&hourly(&calendar, &nodes)).await),
        (None, Some(0.0))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_from_a_day_when_all_clocks_were_ahead_is_an_error_and_not_a_skip() {
    let (calendar, directory) = (Calendar::new(), temporary_directory());
    let job = |calendar: Calendar| {
        let node = SqliteNode::with_clock(directory.path().join("locks"), calendar.clone());
        let client = client_on(&calendar, [node]);
        client.once_at("job", "TZ=UTC @hourly").timeout_factor(0.25)
    };
    assert_eq!(runs(&job(calendar.ahead_by(86_400_000))).await, Some(24.0));

    let error = job(calendar).begin().await.unwrap_err();

    assert_contains(&error, &["2027-01-05T00:00:00Z", "unlock job:done:at:"]);
}

#[tokio::test(start_paused = true)]
async fn at_most_once_waits_for_nodes_whose_clocks_are_a_little_behind() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(3);
    calendar.at(HOUR - 120.0).await;
    let job = calendar
        .ahead_by(120_000)
        .client(&nodes)
        .once_at("job", "TZ=UTC * * * * *")
        .at_most_once();

    assert_eq!(runs(&job).await, Some(1.0));

    assert_eq!(
        calendar.seconds(),
        3_600 - 60,
        "the nodes accept a run one gap of the schedule early"
    );
}

#[tokio::test(start_paused = true)]
async fn a_write_that_fails_halfway_loses_no_earlier_record_and_is_called_a_record() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let job = hourly(&calendar, &nodes);
    for hour in [0.0, 1.0, 2.0] {
        calendar.at(hour * HOUR).await;
        assert_eq!(runs(&job).await, Some(hour));
    }
    calendar.at(3.0 * HOUR).await;
    let turn = job.begin().await.unwrap().unwrap();
    nodes[0].refuses_connection(&[Kind::Acquire]);

    assert_contains(
        &turn.finish().await.unwrap_err().to_string(),
        &["no quorum to record a run of job \"job\""],
    );

    assert!(
        hourly(&calendar.ahead_by(-3_000_000), &nodes)
            .is_done()
            .await
            .unwrap()
    );
}

#[tokio::test(start_paused = true)]
async fn the_loop_makes_up_for_the_latest_time_only_if_the_same_schedule_has_run() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(3);
    let job = hourly(&calendar, &nodes);
    calendar.at(0.5 * HOUR).await;
    assert_eq!(
        repeats(&job, &calendar, 2.5, 0.0).await,
        [1.0, 2.0],
        "a new job waits"
    );
    calendar.at(700.5 * HOUR).await;
    assert_eq!(repeats(&job, &calendar, 701.5, 0.0).await, [700.0, 701.0]);
    calendar.at(703.5 * HOUR).await;
    let edited = calendar.client(&nodes).once_at("job", "TZ=UTC 15 * * * *");
    assert_eq!(repeats(&edited, &calendar, 704.5, 0.0).await, [704.25]);
}

#[tokio::test(start_paused = true)]
async fn the_loop_never_overlaps_and_finishes_its_run_after_the_stop() {
    let calendar = Calendar::new();
    let job = calendar
        .client(&calendar.nodes(1))
        .once_at("job", "TZ=UTC @hourly")
        .expiry(secs(600));
    assert_eq!(repeats(&job, &calendar, 4.0, 2.5).await, [1.0, 3.0]);
    assert_eq!(calendar.seconds(), 6 * 3_600);
}

#[tokio::test(start_paused = true)]
async fn the_loop_retries_failed_nodes_until_the_next_time_but_not_its_own_work() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let job = hourly(&calendar, &nodes);
    let calls = RefCell::new(Vec::new());
    let work = async |time: Duration| {
        calls
            .borrow_mut()
            .push(((time.as_secs() - START) / 3_600, calendar.seconds() / 1_800));
        Err::<(), _>("it fails")
    };
    let outages = async {
        for (from, to) in [(0.9, 1.6), (1.9, 3.1)] {
            calendar.at(from * HOUR).await;
            nodes[0].refuses_connection(Kind::ALL);
            calendar.at(to * HOUR).await;
            nodes[0].answers(Kind::ALL);
        }
        calendar.at(4.5 * HOUR).await;
    };

    job.repeat(outages, work).await.unwrap();

    // The hour, and the half hour in which it ran.
    assert_eq!(calls.take(), [(1, 3), (3, 6), (4, 8)]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_does_not_cost_a_run_that_is_being_recorded() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    nodes[0].answers_after(&[Kind::Acquire], || sleep(ms(100)));
    let job = hourly(&calendar, &nodes).at_most_once();
    assert_eq!(
        repeats(&job, &calendar, 1.0 + 0.15 / HOUR, 0.0).await,
        [1.0]
    );
}

#[tokio::test(start_paused = true)]
async fn the_loop_goes_on_after_a_time_in_doubt() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let job = hourly(&calendar, &nodes).at_most_once();
    let restart = async {
        calendar.at(1.99 * HOUR).await;
        wipe(&nodes[0]).await;
    };
    assert_eq!(
        tokio::join!(repeats(&job, &calendar, 3.5, 0.0), restart).0,
        [1.0, 3.0]
    );
}

#[tokio::test(start_paused = true)]
async fn a_test_on_memory_runs_a_month() {
    let redsync = Redsync::connect("memory:").await.unwrap();
    let count = RefCell::new(0);
    let work = async |_| Ok::<_, &str>(count.replace_with(|count| *count + 1));
    redsync
        .once_at("job", "TZ=UTC @daily")
        .repeat(sleep(secs(30 * 86_400)), work)
        .await
        .unwrap();
    assert_eq!(count.take(), 30);
}

#[tokio::test]
async fn the_loop_fails_at_once_without_a_valid_schedule() {
    let redsync = Redsync::connect("memory:").await.unwrap();
    let jobs = ["61 * * * *", "0 0 30 2 *"].map(|schedule| redsync.once_at("job", schedule));
    for job in jobs
        .into_iter()
        .chain([redsync.once("job", secs(60)), redsync.once_at("", "@daily")])
    {
        let error = job
            .repeat(pending::<()>(), |_| ready(Ok::<(), &str>(())))
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }
}

#[test]
fn the_blocking_loop_runs_on_the_callers_thread_until_the_stop() {
    let redsync = redsync::blocking::Redsync::connect("memory:").unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let (mut stop, mut times) = (Some(stop), Vec::new());
    let work = |time: Duration, _: &redsync::LostSignal| {
        times.push(time.as_secs());
        assert!(
            time.as_micros() <= redsync::clock::SystemClock.wall_micros().into(),
            "it is early"
        );
        stop.take_if(|_| times.len() == 2);
        if times.len() == 1 {
            Err("the first fails")
        } else {
            Ok(())
        }
    };

    redsync
        .once_at("job", "* * * * * *")
        .repeat(stopped, work)
        .unwrap();

    assert!(
        times.len() >= 2 && times.is_sorted_by(|one, next| one < next),
        "{times:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn without_a_record_and_a_start_the_later_of_two_outcomes_for_one_time_decides() {
    for (outcomes, state) in [
        ([Err(()), Ok(())], JobState::Ok),
        ([Ok(()), Err(())], JobState::Failed),
    ] {
        let calendar = Calendar::new();
        let nodes = calendar.nodes(1);
        for outcome in outcomes {
            let ran = hourly(&calendar, &nodes).run(ready(outcome)).await;
            assert_eq!(ran.unwrap(), Some(outcome));
            sleep(secs(60)).await;
            let start = "job:redsync-started:done:at:0";
            remove(&nodes[0], &["job:done:at:0", "job:done:at:1", start]).await;
        }

        let job = calendar.client(&nodes).job("job").await.unwrap().unwrap();

        assert_eq!(job.state(secs(300)), state);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_job_for_one_day_of_the_month_runs_on_another_day_only_if_told_to() {
    let client = Redsync::connect(["memory:"]).await.unwrap();
    // The fifth Monday of February: 2016, and then 2044.
    let job = client.once_at("job", "TZ=UTC 0 0 * 2 mon#5");
    assert_eq!(job.run(ready(Ok::<_, ()>(1))).await.unwrap(), None);

    let job = job.run_if_unknown(true);
    assert_eq!(job.run(ready(Ok::<_, ()>(2))).await.unwrap(), Some(Ok(2)));
}

#[tokio::test(start_paused = true)]
async fn a_new_job_for_one_day_of_the_month_makes_up_only_the_times_after_its_first_call() {
    let calendar = Calendar::new();
    let client = calendar.client(&calendar.nodes(1));
    let job = client.once_at("job", "TZ=UTC 0 0 L * *");
    assert_eq!(
        runs(&client.once_at("job", "TZ=UTC 0 0 * * mon#4")).await,
        None
    );

    // Each night at 23:30, from 4 January to 2 February.
    let mut hours = Vec::new();
    for day in 0..30 {
        calendar.at((f64::from(day) * 24.0 + 23.5) * HOUR).await;
        hours.extend(runs(&job).await);
        assert!(client.job("job").await.unwrap().is_some());
    }

    assert_eq!(hours, [27.0 * 24.0]);
}

#[tokio::test(start_paused = true)]
async fn a_new_job_for_one_day_of_the_month_makes_up_its_time_under_two_spellings() {
    let calendar = Calendar::new();
    let client = calendar.client(&calendar.nodes(1));
    let jobs = ["TZ=UTC 0 0 L * *", "TZ=Etc/UTC 0 0 L * *"].map(|it| client.once_at("job", it));

    let mut hours = Vec::new();
    for day in [0.0, 1.0, 28.25] {
        calendar.at(day * 24.0 * HOUR).await;
        for job in &jobs {
            hours.extend(runs(job).await);
        }
    }

    assert_eq!(hours, [27.0 * 24.0]);
}

#[tokio::test(start_paused = true)]
async fn a_standby_doubts_a_payment_whose_holder_has_vanished_in_a_flush() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let client = calendar.client(&nodes);
    let job = client.once_at("job", "TZ=UTC @daily").at_most_once();
    let holder = client.mutex("job").renew(false).lock().await.unwrap();

    let flushing = async {
        calendar.at(1.0).await;
        flush(&nodes[0]).await;
    };
    let (standby, ()) = tokio::join!(job.begin(), flushing);

    assert!(standby.unwrap_err().to_string().contains("retry_job"));
    drop(holder);
    calendar.at(60.0).await;
    client.retry_job("job").await.unwrap().unwrap();
    assert!(job.begin().await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_month_end_payment_that_was_refused_on_its_day_stays_in_doubt_on_the_next() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let job = calendar
        .client(&nodes)
        .once_at("job", "TZ=UTC 0 0 L * *")
        .at_most_once();
    flush(&nodes[0]).await;
    assert!(job.begin().await.unwrap().is_none());

    calendar.at(27.0 * 86_400.0).await;
    job.run(async { Ok::<_, ()>(()) })
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    flush(&nodes[0]).await;

    for day in [27.5, 28.5] {
        calendar.at(day * 86_400.0).await;
        assert!(job.begin().await.is_err(), "{day}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_timely_payment_that_has_split_a_free_lock_is_not_in_doubt_after_a_flush() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(3);
    for node in &nodes {
        flush(node).await;
    }
    nodes[2].is_down(true);
    let rival = calendar
        .client(&nodes[..1])
        .mutex("job")
        .lock()
        .await
        .unwrap();
    let job = calendar
        .client(&nodes)
        .once_at("job", "TZ=UTC @daily")
        .at_most_once();

    let yielding = async {
        calendar.at(0.005).await;
        rival.unlock().await.unwrap();
    };
    let (turn, ()) = tokio::join!(job.begin(), yielding);

    assert!(turn.unwrap().is_some());
}
