//! Operators retry, skip, pause and resume a job.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use redsync::inspect::{JobState, SkipReason};
use redsync::node::{Claim, Expiry, Node, Uptime};
use redsync::{Error, ErrorKind, LockName, Once, OrderRefusal, Redsync, Token};
use redsync_testkit::secs;
use tokio::time::sleep;

use crate::support::calendar::{Calendar, START, remove};
use crate::support::scripted::{Kind, Scripted};
use crate::support::stores::Stores;

const DAY: u64 = 86_400;

fn nightly(client: &Redsync) -> Once {
    client.once_at("job", "TZ=UTC @daily")
}

/// Returns true if the call has run the work.
async fn call(job: &Once, succeeds: bool) -> bool {
    let work = async { succeeds.then_some(()).ok_or(()) };
    job.run(work).await.unwrap().is_some()
}

fn world(nodes: usize) -> (Calendar, Vec<Scripted>, Redsync) {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(nodes);
    let client = calendar.client(&nodes);
    (calendar, nodes, client)
}

async fn state(client: &Redsync) -> JobState {
    client.job("job").await.unwrap().unwrap().state(secs(300))
}

#[tokio::test]
async fn each_order_works_on_each_kind_of_store() {
    for stores in Stores::of_each_kind() {
        let (machine, operator) = (stores.client().await, stores.client().await);
        let job = machine.once_at("job", "TZ=UTC 0 0 29 2 */7");
        let job = job.at_most_once().run_if_unknown(true);
        assert!(call(&job, false).await && !call(&job, true).await);

        assert!(operator.retry_job("job").await.unwrap().unwrap().is_due);
        operator.skip_job("job").await.unwrap().unwrap();
        assert!(!call(&job, true).await, "{}", stores.kind);

        operator.pause_job("job", secs(DAY)).await.unwrap().unwrap();
        assert_eq!(state(&operator).await, JobState::Paused);
        operator.resume_job("job").await.unwrap();
        assert_eq!(state(&operator).await, JobState::Ok);

        operator.retry_job("job").await.unwrap().unwrap();
        assert!(call(&job, true).await && !call(&job, true).await);
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_that_is_refused_changes_nothing() {
    let (_, nodes, client) = world(1);
    assert!(call(&nightly(&client), true).await);
    assert!(call(&client.once("sweep", secs(DAY)), true).await);
    let _turn = client.once_at("busy", "@daily").begin().await.unwrap();
    sleep(secs(1)).await;
    assert!(client.forget_job("job").await.unwrap());
    let writes = nodes[0].count(Kind::Acquire);

    let refusals = [
        client.retry_job("job").await,
        client.retry_job("busy").await,
        client.skip_job("sweep").await,
        client.skip_job("jbo").await,
        client.pause_job("jbo", secs(DAY)).await,
    ];

    use OrderRefusal::{NoSchedule, Running, Succeeded, UnknownJob};
    assert_eq!(
        refusals.map(|refusal| refusal.unwrap().unwrap_err()),
        [Succeeded, Running, NoSchedule, UnknownJob, UnknownJob]
    );
    let empty = client.pause_job("job", Duration::ZERO).await.unwrap_err();
    assert_eq!(empty.kind(), ErrorKind::Invalid);
    assert_eq!(nodes[0].count(Kind::Acquire), writes);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_converts_into_an_error_that_keeps_its_reason() {
    let (_, _, client) = world(1);
    let skip = async || -> Result<_, Error> { Ok(client.skip_job("jbo").await??) };

    let error = skip().await.unwrap_err();

    assert!(matches!(
        error,
        Error::OrderRefused(OrderRefusal::UnknownJob)
    ));
    assert_eq!(error.kind(), ErrorKind::OrderRefused);
    assert_eq!(error.kind().to_string(), "order_refused");
    assert_eq!(
        format!("{error:?}"),
        "OrderRefused(the job was not changed: there is no such job)"
    );
}

#[tokio::test(start_paused = true)]
async fn a_retry_outvotes_the_record_on_a_node_that_has_missed_it() {
    for has_schedule in [true, false] {
        let (_, nodes, client) = world(3);
        let job = match has_schedule {
            true => nightly(&client).at_most_once(),
            false => client.once("job", secs(DAY)).at_most_once(),
        };
        assert!(call(&job, false).await);
        sleep(secs(1)).await;

        // The first node to answer misses two retries.
        nodes[0].is_down(true);
        client.retry_job("job").await.unwrap().unwrap();
        assert!(call(&job, false).await);
        client.retry_job("job").await.unwrap().unwrap();
        nodes[0].is_down(false);
        nodes[2].is_down(true);

        assert!(call(&job, true).await && !call(&job, true).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_finds_a_pause_at_each_step_of_its_replacement() {
    let (calendar, nodes, client) = world(1);
    assert!(call(&nightly(&client), false).await);
    client.pause_job("job", secs(DAY)).await.unwrap().unwrap();

    let (observer, steps) = (
        nightly(&calendar.client(&nodes)),
        Arc::new(AtomicU32::new(0)),
    );
    let counted = Arc::clone(&steps);
    nodes[0].on(&[Kind::Acquire, Kind::Release], move |_, apply| {
        let (observer, counted) = (observer.clone(), Arc::clone(&counted));
        async move {
            apply.await?;
            counted.fetch_add(observer.is_done().await.unwrap().into(), Ordering::Relaxed);
            Ok(())
        }
    });
    let requests = || nodes[0].count(Kind::Acquire) + nodes[0].count(Kind::Release);
    let before = requests();

    for days in 2..5 {
        client
            .pause_job("job", secs(days * DAY))
            .await
            .unwrap()
            .unwrap();
    }

    assert!(requests() >= before + 5);
    assert_eq!(steps.load(Ordering::Relaxed) as usize, requests() - before);
}

#[tokio::test(start_paused = true)]
async fn two_operators_at_once_lose_no_order() {
    let (_, nodes, client) = world(3);
    assert!(call(&nightly(&client).at_most_once(), false).await);
    for node in &nodes {
        node.applies_after(&[Kind::Acquire], || sleep(Duration::from_millis(5)));
    }

    let (paused, skipped) = tokio::join!(client.pause_job("job", secs(60)), client.skip_job("job"));

    assert!(paused.unwrap().is_ok() && skipped.unwrap().is_ok());
    let job = client.job("job").await.unwrap().unwrap();
    assert_eq!(
        (job.paused_until.is_some(), job.next),
        (true, secs(START + 2 * DAY))
    );
}

#[tokio::test(start_paused = true)]
async fn a_loop_obeys_each_order() {
    let (calendar, _, client) = world(1);
    let runs = RefCell::new(Vec::new());
    let operator = async {
        let noon = |day: u64| calendar.at((day * DAY + DAY / 2) as f64);
        noon(1).await;
        client.retry_job("job").await.unwrap().unwrap();
        noon(2).await;
        client.skip_job("job").await.unwrap().unwrap();
        noon(4).await;
        client
            .pause_job("job", secs(30 * DAY))
            .await
            .unwrap()
            .unwrap();
        noon(6).await;
        client.resume_job("job").await.unwrap();
        noon(7).await;
    };

    // The first run fails, and so does its retry.
    let work = async |time: Duration| {
        let day = (time.as_secs() - START) / DAY;
        runs.borrow_mut().push(day);
        if day == 1 { Err("it fails") } else { Ok(()) }
    };
    let job = nightly(&client).at_most_once();
    job.repeat(operator, work).await.unwrap();

    assert_eq!(runs.into_inner(), [1, 1, 2, 4, 7]);
}

#[tokio::test(start_paused = true)]
async fn a_long_pause_keeps_the_job_on_the_list_and_raises_no_alarm() {
    let (calendar, _, client) = world(1);
    let job = client.once_at("job", "TZ=UTC 0 0 * * mon-fri");
    assert!(call(&job, false).await);
    sleep(secs(1)).await;

    let ordered = client
        .pause_job("job", secs(89 * DAY))
        .await
        .unwrap()
        .unwrap();

    // The pause ends on a Saturday.
    let monday = secs(START + 91 * DAY);
    assert_eq!(ordered.next, Some(monday));
    for (day, expected) in [
        (88, JobState::Paused),
        (90, JobState::Ok),
        (92, JobState::Overdue),
    ] {
        calendar.at((day * DAY) as f64).await;
        let listed = client.job("job").await.unwrap().unwrap();
        assert_eq!((listed.state(secs(300)), listed.due), (expected, monday));
    }
}

#[tokio::test(start_paused = true)]
async fn a_recorded_order_opens() {
    let (_, nodes, client) = world(1);
    let token = "0123456789abcdef0123456789abcdef.01a2d1c4c400@ann:7 order=1799020700002 \
        pause=1799020700000,1799107300000 skip=1799020700001,1799193600/1799280000/1c9f0f3e \
        retry=1799020700002,0 removed=abcdef12";
    let (name, expiry) = (
        LockName::new("job:done:order:1"),
        Expiry::new(secs(9 * DAY)),
    );
    let claim = Claim::new(
        name.unwrap(),
        Token::from_text(token).unwrap(),
        expiry.unwrap(),
    );
    nodes[0].acquire(&claim).await.unwrap();
    let job = nightly(&client);

    let Some(SkipReason::Paused { until, by, .. }) = job.skip_reason().await.unwrap() else {
        panic!("it is not paused");
    };
    assert_eq!(
        (until, by.as_deref()),
        (secs(START + DAY + 100), Some("ann:7"))
    );
    sleep(secs(2 * DAY)).await;
    let reason = job.skip_reason().await.unwrap();
    assert!(matches!(reason, Some(SkipReason::CalledOff { .. })));
    sleep(secs(DAY)).await;
    assert!(call(&job, true).await);
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_either_name_of_an_order_revives_no_pause() {
    for name in ["job:done:order", "job:done:order:1"] {
        let (calendar, nodes, client) = world(1);
        assert!(call(&nightly(&client), true).await);
        client
            .pause_job("job", secs(9 * DAY))
            .await
            .unwrap()
            .unwrap();
        client.resume_job("job").await.unwrap();

        remove(&nodes[0], &[name]).await;

        calendar.at(DAY as f64).await;
        assert!(call(&nightly(&client), true).await, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_skip_lasts_until_the_next_time_however_far_that_is() {
    let (calendar, _, client) = world(1);
    let job = client.once_at("job", "TZ=UTC 0 0 4,5,6 1 *");
    assert!(call(&job, true).await);
    calendar.at(DAY as f64).await;
    assert!(call(&job, true).await);

    client.skip_job("job").await.unwrap().unwrap();

    calendar.at(300.0 * DAY as f64).await;
    assert!(!call(&job, true).await);
    assert_eq!(state(&client).await, JobState::Ok);
}

#[tokio::test(start_paused = true)]
async fn a_retry_waits_until_a_failover_is_over() {
    let (calendar, nodes, client) = world(1);
    let left = move || secs(20_u64.saturating_sub(calendar.seconds()));
    let contested = left.clone();
    nodes[0].reports_uptime(move || std::future::ready(Ok(Uptime::Contested(contested()))));

    client.retry_job("job").await.unwrap().unwrap();

    assert_eq!(left(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_turn_names_a_missed_time_but_not_one_that_has_failed_or_was_skipped() {
    let (calendar, _, client) = world(1);
    let job = nightly(&client);
    let missed_on = async |day: u64| {
        calendar.at((day * DAY) as f64).await;
        let turn = job.begin().await.unwrap().unwrap();
        let missed = turn.missed().map(|time| (time.as_secs() - START) / DAY);
        turn.finish().await.unwrap();
        missed
    };
    assert_eq!([missed_on(0).await, missed_on(3).await], [None, Some(2)]);

    calendar.at((4 * DAY) as f64).await;
    assert!(call(&job, false).await);
    assert_eq!(missed_on(5).await, None);

    client.skip_job("job").await.unwrap().unwrap();
    assert_eq!(missed_on(7).await, None);
}

#[tokio::test(start_paused = true)]
async fn an_idle_loop_reads_its_job_once_a_minute() {
    let (calendar, nodes, client) = world(1);
    let counting = async {
        calendar.at(1.0).await;
        let before = nodes[0].inspections();
        calendar.at(601.0).await;
        assert_eq!(nodes[0].inspections() - before, 10 * 9);
    };
    let job = nightly(&client);
    job.repeat(counting, async |_| Ok::<_, &str>(()))
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_has_seen_a_payment_does_not_repeat_it_when_its_record_is_lost() {
    for is_retried in [false, true] {
        let (calendar, nodes, client) = world(1);
        let job = nightly(&client).at_most_once();
        assert!(call(&job, false).await);
        if is_retried {
            client.retry_job("job").await.unwrap().unwrap();
            assert!(call(&job, true).await);
        }

        let losing = async {
            calendar.at(100.0).await;
            remove(&nodes[0], &["job:done:at:0", "job:done:at:1"]).await;
            calendar.at(300.0).await;
        };
        let mut runs = 0;
        let work = |_| {
            runs += 1;
            async { Ok::<_, &str>(()) }
        };
        job.repeat(losing, work).await.unwrap();
        assert_eq!(runs, 0, "{is_retried}");
    }
}
