//! `redsync` within `redsync run`: it refuses to wait for a lock that the outer command holds.

use crate::support::{Machine, Running, finish, is_alive};
use redsync_testkit::RedisServer;

#[test]
fn run_and_lock_refuse_a_lock_that_an_enclosing_run_holds() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        for script in [
            "$redsync run -q backup -- $redsync run -q backup -- true",
            "$redsync run -q backup -- $redsync lock -q backup",
            "$redsync run -q backup -- sh -c '$redsync run -q other -- $redsync run -q backup -- true'",
            "$redsync run -q 'a \"b]' -- sh -c '$redsync run -q other -- $redsync run -q \"a \\\"b]\" -- true'",
        ] {
            let outcome = finish(&mut machine.shell(script));
            outcome.exits(64);
            outcome
                .stderr_has("is held by an enclosing `redsync run`: waiting for it would deadlock");
            assert_eq!(outcome.stderr.lines().count(), 1, "{script}: {outcome}");
        }
    }
}

#[test]
fn an_inner_run_may_take_the_same_name_on_other_nodes() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for script in [
        "$redsync run -q backup -- $redsync run -q other -- true",
        "env -u REDSYNC_NODES $redsync run -q backup -- env REDSYNC_NODES=$REDSYNC_NODES $redsync run -q backup -- true",
    ] {
        finish(&mut machine.shell(script)).exits(0);
    }
}

#[test]
fn an_inner_try_reports_that_the_lock_is_taken() {
    let machine = Machine::new();
    let outcome = finish(
        &mut machine.shell("$redsync run -q backup -- $redsync run -q --try backup -- true"),
    );
    outcome.exits(75);
}

#[test]
fn an_inner_run_may_wait_with_a_limit() {
    let machine = Machine::new();
    let script = "$redsync run -q backup -- $redsync run --wait 1s backup -- true";
    let outcome = finish(&mut machine.shell(script));
    outcome.exits(75);
    outcome.stderr_has("lock \"backup\" is held by ");
}

#[test]
fn a_process_that_outlived_its_lock_may_wait_for_it() {
    let machine = Machine::new();
    let _holder = machine.hold("backup");
    let mut command = machine.command(["run", "-q", "--wait", "1s", "backup", "--", "true"]);
    command.env("REDSYNC_HELD", "[[\"backup\",\"an older token\"]]");
    command
        .env("REDSYNC_NAME", "backup")
        .env("REDSYNC_TOKEN", "an older token");
    finish(&mut command).exits(75);
}

#[test]
fn redsync_detects_a_deadlock_without_redsync_held() {
    let machine = Machine::new();
    let script = "$redsync run -q backup -- env -u REDSYNC_HELD $redsync run -q backup -- true";
    finish(&mut machine.shell(script)).exits(64);
    let unset = "$redsync run -q backup -- env -u REDSYNC_HELD -u REDSYNC_TOKEN $redsync run -q --wait 1s backup -- true";
    finish(&mut machine.shell(unset)).exits(75);
}

#[test]
fn an_outer_run_ends_the_command_of_an_inner_run() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "exec $redsync run -q --expiry 1s --timeout-factor 0.25 backup -- \
                  env -u REDSYNC_NODES $redsync run -q --expiry 1h other -- \
                  sh -c 'trap : TERM; echo $$ > pid; while :; do sleep 0.02; done'";
    let running = Running::start(&mut machine.shell(script));
    let pid = machine.wait_for_file("pid");
    server.flushall();
    let outcome = running.outcome();
    let is_left = is_alive(&pid);
    outcome.exits(74);
    assert!(!is_left, "{outcome}");
    outcome.stderr_has("so redsync ended the command");
}
