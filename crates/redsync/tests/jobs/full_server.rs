//! Jobs on a server that has reached its `maxmemory`.

use std::time::Duration;

use redsync::{Once, Redsync, Turn, Wait};
use redsync_testkit::{RedisServer, secs, wait_until};

use crate::support::{DEADLINE, assert_contains, client_for};

const PERIOD: Duration = secs(1_000 * 24 * 3_600);

/// Creates a job on a client of its own.
type Job<'a> = &'a dyn Fn() -> Once;

/// Runs `test` for each kind of record, as the default user and as one with few permissions.
async fn for_each_kind(test: impl AsyncFn(&RedisServer, Job<'_>)) {
    for bits in 0..8 {
        let [has_schedule, at_most_once, has_acl] = [1, 2, 4].map(|bit| bits & bit > 0);
        println!("schedule: {has_schedule}, at most once: {at_most_once}, ACL: {has_acl}");
        let server = RedisServer::start();
        let url = if has_acl {
            add_user(&server)
        } else {
            server.url()
        };

        let job = || {
            let client = client_for([url.clone()]);
            let job = if has_schedule {
                client.once_at("job", "TZ=UTC 0 0 29 2 *")
            } else {
                client.once("job", PERIOD)
            };
            let job = job.expiry(secs(60)).run_if_unknown(true);
            if at_most_once {
                job.at_most_once()
            } else {
                job
            }
        };
        test(&server, &job).await;
    }
}

/// Returns the URL of a new user.
fn add_user(server: &RedisServer) -> String {
    let command = "ACL SETUSER app on >secret ~job* ~{job* +hello +info +eval +evalsha +time +set +get +del \
                   +pexpire +pttl +zadd +zrem +zrank +zscore +zrange +zrangebyscore +zcard +zremrangebyrank";
    server.command(&command.split(' ').collect::<Vec<_>>());
    server.url().replace("://", "://app:secret@")
}

fn fill(server: &RedisServer) {
    server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    let reply = server.try_command(&["SET", "more", "data"]).unwrap();
    assert_contains(reply.error().unwrap(), &["OOM"]);
}

async fn turn(job: Job<'_>) -> Turn {
    job().begin().await.unwrap().expect("the job is due")
}

async fn wait_for_waiters(observer: &Redsync, count: u64) {
    let queued = async {
        while observer.inspect("job").await.unwrap().waiting() < count {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, queued).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_runs_once_if_the_server_fills_up_before_its_turn() {
    for_each_kind(async |server, job| {
        let other = client_for([server.url()]);
        let guard = other.mutex("job").lock().await.unwrap();
        let callers = [job(), job(), job()].map(|job| {
            tokio::spawn(async move { job.run(async { Ok::<(), ()>(()) }).await.unwrap() })
        });
        wait_for_waiters(&other, 3).await;

        fill(server);
        guard.unlock().await.unwrap();

        let mut runs = 0;
        for caller in callers {
            runs += caller.await.unwrap().iter().count();
        }
        assert_eq!(runs, 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_runs_once_if_the_server_fills_up_during_its_run() {
    for_each_kind(async |server, job| {
        let turn = turn(job).await;

        fill(server);
        turn.guard().extend().await.unwrap();
        turn.finish().await.unwrap();

        assert!(job().begin().await.unwrap().is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_records_the_run_of_a_user_who_may_not_read_its_time() {
    for_each_kind(async |server, job| {
        server.command(&["ACL", "SETUSER", "app", "-time"]);
        let turn = turn(job).await;

        fill(server);
        turn.finish().await.unwrap();

        server.command(&["CONFIG", "SET", "maxmemory", "0"]);
        assert!(job().begin().await.unwrap().is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_runs_once_if_the_server_fills_up_at_the_end_of_its_run() {
    for_each_kind(async |server, job| {
        let (guard, record) = turn(job).await.split();

        fill(server);
        record.await.unwrap();
        guard.unlock().await.unwrap();

        assert!(job().begin().await.unwrap().is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_stays_due_while_a_full_server_refuses_its_lock() {
    for_each_kind(async |server, job| {
        fill(server);
        let refused = job().wait(Wait::tries(1)).begin().await.unwrap_err();
        assert_contains(&refused, &["out of memory"]);

        server.command(&["CONFIG", "SET", "maxmemory", "0"]);
        turn(job).await.finish().await.unwrap();

        assert!(job().begin().await.unwrap().is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_stores_the_outcome_of_a_job() {
    let server = RedisServer::start();
    let job = client_for([server.url()]).once_at("job", "TZ=UTC 0 0 29 2 *");
    let turn = job.begin().await.unwrap().unwrap();

    fill(&server);
    turn.finish().await.unwrap();

    wait_until("the success is noted", DEADLINE, || {
        server.get("job:redsync-succeeded:done:at:0").is_some()
    });
}

/// Without the record of these calls, the job would be due early.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_records_and_renews_a_skipped_call() {
    let server = RedisServer::start();
    let job = client_for([server.url()]).once("job", PERIOD);
    job.begin().await.unwrap().unwrap().finish().await.unwrap();
    let record = server.keys().pop().unwrap();
    let older = server.pttl(&record) - PERIOD.as_millis() as i64 / 2;
    server.command(&["PEXPIRE", &record, &older.to_string()]);
    let calls = format!("job:done:{}:called", PERIOD.as_secs());
    fill(&server);

    for _ in 0..2 {
        assert!(job.begin().await.unwrap().is_none());

        assert!(server.pttl(&calls) > 600_000);
        server.command(&["PEXPIRE", &calls, "600000"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_refuses_a_lock_that_is_named_like_a_record() {
    let server = RedisServer::start();
    let mutex = client_for([server.url()]).mutex("job:done:at:0");
    fill(&server);

    assert_contains(&mutex.try_lock().await.unwrap_err(), &["out of memory"]);
}
