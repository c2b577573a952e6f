//! The pause of one plain server after its restart or promotion, with no option set.

use redsync::Redsync;
use redsync_testkit::{RedisServer, wait_until};

use crate::support::{Machine, SOON};

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: abstract sockets")]
async fn a_short_pause_does_not_count_against_try_or_wait() {
    let server = RedisServer::start();
    let _living_client = Redsync::connect(server.url()).await.unwrap();
    let machine = machine(&server);
    server.restart();

    let calls = [
        "--try a",
        "--wait 200ms b",
        "--try --slots 2 c",
        "--try --and d e",
        "--try -q f",
    ]
    .map(|options| machine.start_sh(&format!("--expiry 4s {options}"), "echo ran"));

    for call in calls {
        let outcome = call.outcome();
        outcome.exits(0);
        outcome.stdout_is("ran\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: abstract sockets")]
async fn a_long_lease_waits_for_its_whole_expiry_after_a_start_without_data() {
    let server = RedisServer::start();
    let lock = |url: &str, name| {
        let machine = Machine::with_urls(url).with_default_restart_guard();
        machine.redsync(["lock", "--try", "--expiry", "1h", name])
    };
    lock(&server.url(), "first").exits(0);
    let _living_client = Redsync::connect(server.url()).await.unwrap();
    server.restart();

    let outcome = lock(&server.url(), "job");

    outcome.exits(69);
    outcome.stderr_has("recently restarted or failed over, so it grants no lock for 1 h");
    outcome.stderr_has("?restart_guard=off");
    outcome.stderr_lacks("restart_guard(false)");
    lock(&format!("{}?restart_guard=off", server.url()), "other").exits(0);
}

#[test]
fn a_pause_does_not_prolong_the_wait_for_a_living_holder() {
    let server = promoted();
    server.set("job", &"a".repeat(40), Some(600_000));

    let outcome = machine(&server).run_sh("--wait 300ms --expiry 60s job", "echo ran");

    outcome.exits(75);
    let status = machine(&server).redsync(["status", "other"]);
    status.stdout_has("recently restarted or failed over");
}

#[test]
fn the_date_of_an_old_promotion_outlasts_a_flush_in_the_users_state() {
    let server = promoted();
    let machine = machine(&server);
    machine.redsync(["status", "job"]);
    server.age_markers();
    machine.redsync(["status", "job"]);

    server.command(&["FLUSHALL"]);

    let status = machine.redsync(["status", "job"]);
    assert!(!status.stdout.contains("failed over"), "{}", status.stdout);
}

#[test]
fn a_try_that_waits_says_why() {
    let server = promoted();
    let machine = machine(&server);
    let waiting = machine.start_sh("--try job", "echo ran");

    waiting.wait_for_stderr("this node grants no lock for another");
}

#[test]
fn status_and_doctor_show_the_pause() {
    let server = promoted();
    let machine = machine(&server);

    let status = machine.redsync(["status", "job"]);
    let doctor = machine.redsync(["doctor", "--expiry", "55s"]);

    status.stdout_has("recently restarted or failed over");
    doctor.exits(69);
    doctor.stdout_has("no lock can be taken for another");
}

#[test]
fn doctor_notes_the_records_of_jobs_and_warns_only_with_the_guard_off() {
    let server = RedisServer::start();

    let default = machine(&server).redsync(["doctor"]);
    let off = machine(&server).redsync(["doctor", "--restart-guard", "off"]);

    default.exits(0);
    for part in [
        "note: a restart can erase the records of jobs",
        "appendonly yes",
        "redsync explain persistence",
    ] {
        default.stdout_has(part);
    }
    off.exits(1);
    off.stdout_has("warning: a restart makes it forget who holds its locks");
}

#[test]
fn a_periodic_job_on_a_young_server_runs_with_a_warning_even_under_quiet() {
    let server = RedisServer::start();
    let call = || machine(&server).redsync(["once", "-q", "--every", "1d", "job", "echo", "ran"]);

    let (first, second) = (call(), call());

    first.stdout_is("ran\n");
    first.stderr_has("may have run already");
    second.stdout_is("");
    second.stderr_is("");
}

fn machine(server: &RedisServer) -> Machine {
    Machine::with_urls(&server.url()).with_default_restart_guard()
}

fn promoted() -> RedisServer {
    let primary = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&primary).start();
    wait_until("the replica follows", SOON, || {
        replica.info("replication").contains("link_status:up")
    });
    replica.command(&["REPLICAOF", "NO", "ONE"]);
    replica
}

#[test]
fn a_command_outlasts_a_flush_and_says_so() {
    let server = RedisServer::start();
    let machine = machine(&server);
    let holder = machine.start_sh("--expiry 10m job", "exec sleep 600");
    wait_until("it holds the lock", SOON, || server.get("job").is_some());

    server.command(&["FLUSHALL"]);

    holder.wait_for_stderr("had lost in a flush");
    assert!(server.get("job").is_some());
}
