//! The record of a job that runs at most once must outlast a promotion and a flush.

use std::future::{pending, ready};
use std::time::Duration;

use redsync::clock::TokioClock;
use redsync::{ErrorKind, Once, Redsync};
use redsync_testkit::{Proxy, RedisServer, ms, secs, wait_until};

use crate::support::put_back::still_client;
use crate::support::scripted::{Kind, Scripted};
use crate::support::{DEADLINE, assert_contains, client_for, client_on, soon, wait_for_release};

const DAY: Duration = secs(24 * 3_600);

fn with_replica(primary: RedisServer) -> (RedisServer, RedisServer) {
    let replica = RedisServer::builder().replica_of(&primary).start();
    wait_until("the replica follows", DEADLINE, || {
        primary.info("replication").contains("state=online")
    });
    (primary, replica)
}

fn payments(redsync: &Redsync) -> [Once; 2] {
    let jobs = [
        redsync.once("period", DAY),
        redsync.once_at("time", "TZ=UTC @yearly"),
    ];
    jobs.map(|job| job.at_most_once().run_if_unknown(true))
}

fn has_record(server: &RedisServer) -> bool {
    let is_record = |key: &String| key.contains(":done:") && !key.contains(":redsync");
    let mut records = server.keys().into_iter().filter(is_record);
    records.any(|key| key.ends_with(|c: char| c.is_ascii_digit()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_begins_only_when_the_replica_has_its_record() {
    let (primary, replica) = with_replica(RedisServer::start());
    let [job, _] = payments(&client_for([primary.url()]));
    replica.pause();

    let turn = tokio::spawn(job.wait(DEADLINE).begin());

    wait_for_release("it asks for the replica again", || {
        assert!(!turn.is_finished(), "the replica lacks the record");
        primary.command_count("wait") >= 2
    });
    replica.resume();
    let _turn = soon(turn).await.unwrap().unwrap().unwrap();
    assert!(has_record(&replica));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_whose_record_is_not_confirmed_stays_due() {
    let (primary, replica) = with_replica(RedisServer::start());
    let redsync = Redsync::connect(primary.url()).await.unwrap();
    replica.pause();

    let refused = payments(&redsync).map(|job| job.wait(ms(100)).begin());

    for turn in futures_util::future::join_all(refused).await {
        let error = turn.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NoQuorum);
        assert_contains(&error, &["0 of its 1 replicas"]);
    }
    assert!(!has_record(&primary));
    replica.kill();
    for job in payments(&redsync) {
        assert!(job.begin().await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_whose_record_gets_no_reply_stays_due() {
    let clock = TokioClock::new();
    let node = Scripted::with_clock(clock.clone());
    node.on(&[Kind::Acquire], |request, apply| {
        let is_record = request.name.as_str().contains(":done:");
        async move {
            apply.await?;
            if is_record { pending().await } else { Ok(()) }
        }
    });
    let [job, _] = payments(&client_on(&clock, [node.clone()]));

    let error = job.clone().wait(ms(100)).begin().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::NoQuorum);
    assert!(!job.is_done().await.unwrap(), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_refuses_a_second_connection_confirms_without_blocking_the_first() {
    let primary = RedisServer::builder().user("app", "old", "~* &* +@all");
    let (primary, replica) = with_replica(primary.start());
    let redsync = client_for([primary.url().replace("://", "://app:old@")]);
    redsync.inspect("period").await.unwrap();
    primary.command(&["ACL", "SETUSER", "app", "<old", ">new"]);
    let [job, _] = payments(&redsync);

    replica.pause();
    let error = job.clone().wait(ms(100)).begin().await.unwrap_err();
    assert_contains(&error, &["0 of its 1 replicas"]);
    replica.resume();

    assert!(job.wait(DEADLINE).begin().await.unwrap().is_some());
    assert!(has_record(&replica));
    assert_eq!(primary.command_count("wait"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_takes_over_meanwhile_gets_the_record() {
    let (primary, replica) = with_replica(RedisServer::start());
    let successor = RedisServer::start();
    let address = Proxy::before(&primary);
    let [job, _] = payments(&Redsync::connect(address.url()).await.unwrap());
    replica.pause();
    let turn = tokio::spawn(job.expiry(secs(60)).begin());
    wait_until("it waits", DEADLINE, || primary.command_count("wait") > 0);

    address.lead_to(&successor);
    primary.kill();

    let _turn = soon(turn).await.unwrap().unwrap().unwrap();
    assert!(has_record(&successor));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordinary_job_and_a_user_without_wait_need_no_replica() {
    let primary = RedisServer::builder().user("app", "secret", "~* &* +@all -wait");
    let (primary, replica) = with_replica(primary.start());
    let narrow = client_for([primary.url().replace("://", "://app:secret@")]);
    let ordinary = client_for([primary.url()]).once("ordinary", DAY);
    replica.pause();

    for job in payments(&narrow).into_iter().chain([ordinary]) {
        assert!(job.run(ready(Ok::<_, ()>(()))).await.unwrap().is_some());
    }

    assert_eq!(primary.command_count("wait"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_is_flushed_during_the_work_is_back_before_the_release() {
    for outcome in [Ok(()), Err(())] {
        let server = RedisServer::start();
        let [job, _] = payments(&still_client([server.url()]));

        let work = async {
            server.command(&["FLUSHDB"]);
            wait_until("the lock is back", DEADLINE, || {
                server.get("period").is_some()
            });
            outcome
        };
        job.run(work).await.unwrap();

        assert!(has_record(&server), "{outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_is_cancelled_while_it_waits_for_a_replica_leaves_the_job_due() {
    let (primary, replica) = with_replica(RedisServer::start());
    let redsync = client_for([primary.url()]);
    let [job, _] = payments(&redsync);
    replica.pause();
    let turn = tokio::spawn(job.begin());
    wait_until("it waits", DEADLINE, || primary.command_count("wait") > 0);

    turn.abort();

    wait_until("the record is gone", DEADLINE, || !has_record(&primary));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_replica_confirms_the_record() {
    let primary = RedisServer::start();
    let link = Proxy::before(&primary);
    let replica = RedisServer::start();
    replica.command(&["REPLICAOF", "127.0.0.1", &link.port().to_string()]);
    wait_until("the replica follows", DEADLINE, || {
        primary.info("replication").contains("state=online")
    });
    link.delay(ms(600));
    let [job, _] = payments(&client_for([primary.url()]));

    assert!(job.wait(DEADLINE).begin().await.unwrap().is_some());
}
