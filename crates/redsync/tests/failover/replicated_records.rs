//! The record of a job that runs at most once must outlast a promotion and a flush.

use std::future::{pending, ready};
use std::time::Duration;

use futures_util::future::join_all;
use redsync::clock::{DrivenClock, TokioClock};
use redsync::node::{Expiry, Node};
use redsync::redis::{Finding, RedisNode};
use redsync::{ErrorKind, LockName, Once, Redsync, Wait};
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, ms, secs, wait_until};
use tokio::task::JoinHandle;

use crate::support::put_back::{EVENTS, LONG, still_client};
use crate::support::scripted::{Kind, Scripted};
use crate::support::{
    DEADLINE, Held, assert_contains, client_for, client_on, soon, wait_for_release,
};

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
    let is_record = |key: &String| {
        key.contains(":done:") && !key.contains(":redsync") && !key.contains(":order")
    };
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

    for turn in join_all(refused).await {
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
    let turn = stalled_after_the_probe(address.url(), &primary, &replica).await;

    address.lead_to(&successor);
    primary.kill();

    soon(turn).await.unwrap();
    assert!(has_record(&successor));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ordinary_job_needs_no_replica() {
    let (primary, replica) = with_replica(RedisServer::start());
    let job = client_for([primary.url()]).once("ordinary", DAY);
    replica.pause();

    assert!(job.run(ready(Ok::<_, ()>(()))).await.unwrap().is_some());

    assert_eq!(primary.command_count("wait"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_wait_is_confirmed_by_the_offsets() {
    let primary = RedisServer::builder().user("app", "secret", "~* &* +@all -wait");
    let (primary, replica) = with_replica(primary.start());
    let [job, _] = payments(&client_for([primary
        .url()
        .replace("://", "://app:secret@")]));

    replica.pause();
    let error = job.clone().wait(ms(100)).begin().await.unwrap_err();
    assert_contains(&error, &["0 of its 1 replicas"]);
    replica.resume();

    assert!(job.wait(DEADLINE).begin().await.unwrap().is_some());
    assert!(has_record(&replica));
}

/// Each error that Redis 7.0, Redis 8 and Valkey 9 can give to the three commands of a confirmation, by their
/// source. Each is listed with those that can get it: `W`AIT, the `S`ET of the probe, and `I`NFO.
#[rustfmt::skip]
const ERRORS: [(&str, &str); 28] = [
    ("W", "ERR WAIT cannot be used with replica instances."),
    ("W", "ERR value is not an integer or out of range"),
    ("W", "ERR value is out of range, value must between 0 and 2147483647"),
    ("W", "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"),
    ("W", "UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ("WSI", "NOPERM this user has no permissions to run the 'x' command"),
    ("WSI", "NOPERM User app has no permissions to run the 'x' command"),
    ("WSI", "ERR unknown command 'x', with args beginning with: "),
    ("WSI", "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."),
    ("WSI", "BUSY Redis is busy running a module command."),
    ("WSI", "ERR Can't execute 'x': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"),
    ("WSI", "NOAUTH Authentication required."),
    ("WS", "LOADING Redis is loading the dataset in memory"),
    ("WS", "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."),
    ("S", "NOPERM this user has no permissions to access one of the keys used as arguments"),
    ("S", "NOPERM No permissions to access a key"),
    ("S", "NOPERM No permissions to access database"),
    ("S", "READONLY You can't write against a read only replica."),
    ("S", "NOREPLICAS Not enough good replicas to write."),
    ("S", "OOM command not allowed when used memory > 'maxmemory'."),
    ("S", "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk."),
    ("S", "MISCONF Errors writing to the AOF file: No space left on device"),
    ("S", "MOVED 1 127.0.0.1:1"),
    ("S", "ASK 1 127.0.0.1:1"),
    ("S", "CLUSTERDOWN The cluster is down"),
    ("S", "TRYAGAIN Slot is being trimmed"),
    ("S", "REDIRECT 127.0.0.1:1"),
    ("S", "ERR Replica can't interact with the keyspace"),
];

#[tokio::test(flavor = "multi_thread")]
async fn no_error_confirms_a_record_unless_it_hides_the_replicas() {
    let (primary, replica) = with_replica(RedisServer::start());
    replica.pause();
    primary.set("record", "", None);

    let confirm = async |command: &'static str, error: &'static str| {
        let front = Front::before(&primary, &[]);
        let node = RedisNode::open(&front.url()).unwrap();
        node.identity().await.unwrap();
        front.refuse_from_now(command, error);

        let name = LockName::new("record").unwrap();
        let confirmed = node.replicate(&name).unwrap().await;

        let is_barred = error.starts_with("NOPERM") || error.starts_with("ERR unknown");
        let hides_replicas = command == "INFO" && is_barred;
        assert_eq!(confirmed.is_ok(), hides_replicas, "{command}: {error}");
    };
    let mut confirming = Vec::new();
    for (commands, error) in ERRORS {
        let is_listed = |command: &&str| commands.contains(&command[..1]);
        let commands = ["WAIT", "SET", "INFO"].into_iter().filter(is_listed);
        confirming.extend(commands.map(|command| confirm(command, error)));
    }
    join_all(confirming).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_is_demoted_during_the_wait_confirms_nothing() {
    let (primary, replica) = with_replica(RedisServer::start());
    let (node, successor) = (
        RedisNode::open(&primary.url()).unwrap(),
        RedisServer::start(),
    );
    replica.pause();
    primary.set("record", "", None);
    let name = LockName::new("record").unwrap();
    let confirm = async move || node.replicate(&name).unwrap().await;

    let (confirmed, ()) = tokio::join!(confirm(), async {
        while primary.command_count("wait") == 0 {
            tokio::task::yield_now().await;
        }
        primary.command(&["REPLICAOF", "127.0.0.1", &successor.port().to_string()]);
    });

    confirmed.unwrap_err();
    confirm().await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_waits_for_a_replica_without_the_lock_and_without_a_record() {
    let (primary, replica) = with_replica(RedisServer::start());
    let redsync = client_for([primary.url()]);
    replica.pause();

    let turns = payments(&redsync).map(|job| tokio::spawn(job.wait(DEADLINE).begin()));

    wait_until("they wait", DEADLINE, || primary.command_count("wait") >= 4);
    let keys = primary.keys();
    let is_harmless = |key: &String| key.ends_with(":replicated") || key.contains("marker");
    assert!(keys.iter().all(is_harmless), "{keys:?}");
    replica.resume();
    for turn in turns {
        assert!(soon(turn).await.unwrap().unwrap().is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_probes_again_before_it_writes_the_record() {
    let (primary, replica) = with_replica(RedisServer::start());
    let clock = DrivenClock::new();
    let builder = Redsync::builder().urls(primary.url()).expiry(LONG);
    let redsync = builder.clock(clock.clone()).build().unwrap();
    let [job, _] = payments(&redsync);
    let call = job.call().await.unwrap().unwrap();
    clock.advance(secs(1));
    let guard = redsync.mutex("period").held().await;
    replica.pause();
    let waits = primary.command_count("wait");

    let turn = tokio::spawn(call.begin_under(guard));

    wait_until("it waits", DEADLINE, || {
        primary.command_count("wait") > waits + 1
    });
    assert!(!has_record(&primary));
    replica.resume();
    assert!(soon(turn).await.unwrap().unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_finds_the_lock_taken_does_not_wait_for_a_replica() {
    let (primary, replica) = with_replica(RedisServer::start());
    let redsync = client_for([primary.url()]);
    let [job, _] = payments(&redsync);
    let _guard = redsync.mutex("period").held().await;
    replica.pause();

    let error = job.wait(Wait::tries(1)).begin().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Taken);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_replicas_gets_no_probe() {
    let server = RedisServer::start();
    let [job, _] = payments(&client_for([server.url()]));
    job.is_done().await.unwrap();
    let before = server.command_counts(["set", "info"]);

    let _call = job.call().await.unwrap().unwrap();

    // The count itself is an INFO.
    assert_eq!(
        server.command_counts(["set", "info"]),
        [before[0], before[1] + 1]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_loads_its_snapshot_is_not_awaited() {
    let primary = RedisServer::builder()
        .config("enable-debug-command", "yes")
        .start();
    primary.command(&["DEBUG", "POPULATE", "100000"]);
    let replica = RedisServer::builder()
        .config("key-load-delay", "10000")
        .config("loading-process-events-interval-bytes", "1024")
        .start();
    replica.command(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    wait_until("it loads", DEADLINE, || {
        primary.info("replication").contains("state=online")
    });
    let [job, _] = payments(&client_for([primary.url()]));

    assert!(job.wait(DEADLINE).begin().await.unwrap().is_some());

    assert!(replica.info("persistence").contains("\nloading:1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_with_required_replicas_does_not_take_its_own_record_for_confirmed() {
    let (primary, replica) = with_replica(RedisServer::start());
    let redsync = client_for([primary.url() + "?replicas=1"]);
    redsync.inspect("time").await.unwrap();
    primary.age_markers();
    let [_, job] = payments(&redsync);
    let call = job.call().await.unwrap().unwrap();
    let guard = redsync.mutex("time").held().await;
    replica.pause();

    let begun = call.begin_under(guard).await;

    begun.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_record_and_the_start_return_with_the_lock() {
    for event in EVENTS {
        let server = RedisServer::start();
        let redsync = still_client([server.url()]);
        let [_, job] = payments(&redsync);
        let _guard = job.begin().await.unwrap().unwrap().into_guard();

        event(&server);

        wait_until("both are back", DEADLINE, || {
            has_record(&server) && server.get("time:redsync-started:done:at:0").is_some()
        });
    }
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

/// Starts a call whose replica stalls between the probe and the record.
async fn stalled_after_the_probe(
    url: String,
    primary: &RedisServer,
    replica: &RedisServer,
) -> JoinHandle<()> {
    let redsync = Redsync::builder().urls(url).expiry(LONG).build().unwrap();
    let [job, _] = payments(&redsync);
    let call = job.call().await.unwrap().unwrap();
    let guard = redsync.mutex("period").held().await;
    replica.pause();

    let turn = tokio::spawn(async { drop(call.begin_under(guard).await.unwrap()) });
    wait_until("the record is written", DEADLINE, || has_record(primary));
    turn
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_is_cancelled_while_it_waits_for_a_replica_leaves_the_job_due() {
    let (primary, replica) = with_replica(RedisServer::start());
    let turn = stalled_after_the_probe(primary.url(), &primary, &replica).await;

    turn.abort();

    wait_until("the lock is free", DEADLINE, || {
        primary.get("period").is_none()
    });
    assert!(!has_record(&primary));
}

#[test]
fn a_runtime_that_ends_while_a_call_waits_for_a_replica_leaves_the_job_due() {
    let (primary, replica) = with_replica(RedisServer::start());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    drop(runtime.block_on(stalled_after_the_probe(primary.url(), &primary, &replica)));

    drop(runtime);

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

/// Returns an address at which `primary` lists no offsets, as Dragonfly does.
fn without_offsets(primary: &RedisServer) -> Front {
    let quirks = [Quirk::LagInWrites, Quirk::InfoWithout("master_repl_offset")];
    Front::before(primary, &quirks)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_replica_confirms_the_record_on_a_server_without_offsets() {
    let primary = RedisServer::start();
    let link = Proxy::before(&primary);
    let replica = RedisServer::start();
    replica.command(&["REPLICAOF", "127.0.0.1", &link.port().to_string()]);
    wait_until("the replica has an offset", DEADLINE, || {
        primary.set("data", "", None);
        primary.command(&["WAIT", "1", "100"]).int() == 1
    });
    link.delay(ms(600));
    let front = without_offsets(&primary);
    let [job, _] = payments(&client_for([front.url()]));

    assert!(job.wait(DEADLINE).begin().await.unwrap().is_some());

    assert!(has_record(&replica));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_of_replicas_is_read_during_a_long_round_of_wait() {
    let (primary, replica) = with_replica(RedisServer::start());
    let front = without_offsets(&primary);
    let [job, _] = payments(&client_for([front.url()]));
    replica.pause();
    let _turn = tokio::spawn(job.wait(secs(3_600)).begin());
    wait_until("it waits", DEADLINE, || front.command_count("WAIT") > 0);
    let counts = || ["INFO", "WAIT"].map(|command| front.command_count(command));
    let [infos, waits] = counts();

    // Between the rounds alone, there would be one reading for each.
    wait_until("it reads more often than it waits", DEADLINE, || {
        let [later_infos, later_waits] = counts();
        later_infos - infos > later_waits - waits + 4
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_wait_without_offsets_notices_a_replica_that_is_dropped() {
    let (primary, replica) = with_replica(RedisServer::start());
    let front = without_offsets(&primary);
    let [job, _] = payments(&client_for([front.url()]));
    replica.pause();
    let turn = tokio::spawn(job.wait(secs(3_600)).begin());
    wait_until("it waits", DEADLINE, || front.command_count("WAIT") > 0);

    replica.kill();

    let turn = tokio::time::timeout(secs(60), turn).await.unwrap();
    assert!(turn.unwrap().unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_lags_by_seconds_confirms_the_record() {
    let primary = RedisServer::start();
    let link = Proxy::before(&primary);
    let replica = RedisServer::start();
    replica.command(&["REPLICAOF", "127.0.0.1", &link.port().to_string()]);
    // A replica that reports offset 0 would pass for one that loads.
    wait_until("the replica has an offset", DEADLINE, || {
        primary.set("data", "", None);
        primary.command(&["WAIT", "1", "100"]).int() == 1
    });
    link.delay(secs(3));
    let [job, _] = payments(&client_for([primary.url()]));

    assert!(job.wait(secs(60)).begin().await.unwrap().is_some());
}

/// Returns a provider's address, at which `INFO` lists a placeholder whether or not there is a replica.
fn with_placeholder(primary: &RedisServer) -> Front {
    let quirks = [
        Quirk::InfoShows("connected_slaves", "1"),
        Quirk::InfoWithout("slave0"),
        Quirk::InfoAdds("slave0:ip=0.0.0.0,port=0,state=online,offset=0,lag=0"),
    ];
    Front::before(primary, &quirks)
}

async fn finding(url: &str, kind: &str) -> Option<Finding> {
    let node = RedisNode::open(url).unwrap();
    let examined = node.examine(Expiry::new(secs(8)).unwrap(), None, false);
    let findings = examined.await.unwrap().findings;
    findings.into_iter().find(|it| it.kind == kind)
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_placeholder_only_wait_confirms_the_record() {
    let (primary, replica) = with_replica(RedisServer::start());
    let front = with_placeholder(&primary);
    let [job, _] = payments(&client_for([front.url()]));

    replica.pause();
    // In this time, a replica at offset 0 passes for one that loads.
    let error = job.clone().wait(secs(3)).begin().await.unwrap_err();
    assert_contains(&error, &["0 of its 1 replicas"]);
    replica.resume();

    assert!(job.wait(DEADLINE).begin().await.unwrap().is_some());
    assert!(has_record(&replica));
    assert_eq!(finding(&front.url(), "unconfirmed_jobs").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_placeholder_is_not_awaited_if_wait_is_missing_or_denied() {
    for refusal in [
        "ERR unknown command 'wait', with args beginning with: ",
        "NOPERM User app has no permissions to run the 'wait' command",
    ] {
        let server = RedisServer::start();
        let front = with_placeholder(&server);
        front.refuse_from_now("WAIT", refusal);
        let [job, _] = payments(&client_for([front.url()]));

        assert!(job.begin().await.unwrap().is_some(), "{refusal}");
        assert_eq!(finding(&front.url(), "unconfirmed_jobs").await, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_placeholder_without_a_replica_stops_the_job_until_the_url_says_so() {
    let server = RedisServer::start();
    let front = with_placeholder(&server);
    let [job, _] = payments(&client_for([front.url()]));

    let error = job.wait(secs(3)).begin().await.unwrap_err();
    assert_contains(&error, &["add replicas=0"]);
    let note = finding(&front.url(), "unconfirmed_jobs").await.unwrap();
    assert_contains(&note.fix.unwrap(), &["add replicas=0"]);

    let url = front.url() + "?replicas=0";
    let [job, _] = payments(&client_for([url.clone()]));
    assert!(job.begin().await.unwrap().is_some());
    for kind in [
        "unconfirmed_jobs",
        "unawaited_replica",
        "unguarded_failover",
    ] {
        assert_eq!(finding(&url, kind).await, None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_warns_of_a_replica_that_the_url_denies() {
    let (primary, _replica) = with_replica(RedisServer::start());

    let warning = finding(&(primary.url() + "?replicas=0"), "unawaited_replica").await;

    assert_contains(&warning.unwrap().fix.unwrap(), &["remove replicas=0"]);
}
