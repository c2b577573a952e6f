//! `redsync run --slots K NAME`: up to K commands at a time.

use std::thread;

use crate::support::{Machine, SOON, finish};
use redsync_testkit::{RedisServer, servers, wait_until};
use rustix::process::Signal;

#[test]
fn up_to_k_commands_run_at_a_time_and_each_knows_its_slot() {
    let servers = servers(3);
    for machine in [Machine::new(), Machine::with_nodes(&servers)] {
        // A directory for each slot shows whether another command uses it.
        let script = "mkdir busy.$REDSYNC_SLOT || exit 9; echo $REDSYNC_SLOT >> log; sleep 0.05; rmdir busy.$REDSYNC_SLOT";
        thread::scope(|scope| {
            for _ in 0..6 {
                scope.spawn(|| {
                    let outcome = machine.run_sh("-q --slots 3 render", script);
                    outcome.exits(0);
                    outcome.stderr_is("");
                });
            }
        });
        let log = machine.read("log");
        assert!(
            log.lines().count() == 6 && log.lines().all(|slot| ["0", "1", "2"].contains(&slot)),
            "{log}"
        );
    }
}

#[test]
fn a_command_may_take_several_slots_and_others_give_up() {
    let machine = Machine::new();
    let script =
        "echo \"$REDSYNC_NAME $REDSYNC_SLOT\"; echo ${REDSYNC_FENCE:?} ${REDSYNC_FENCE_2:?} > /dev/null
        $redsync run -q --try --slots 3 render true; echo $?
        $redsync run --try --slots 3 --permits 2 render true; echo $?
        $redsync run --slots 4 render true; echo $?";
    let mut command =
        machine.shell("exec $redsync run -q --slots 3 --permits 2 render -- sh -c \"$script\"");
    let outcome = finish(command.env("script", script));

    let lines: Vec<&str> = outcome.stdout.lines().collect();
    let [known, one, two, other] = lines[..] else {
        panic!("{outcome}")
    };
    assert!(
        ["render 0 1", "render 0 2", "render 1 2"].contains(&known),
        "{outcome}"
    );
    assert_eq!([one, two, other], ["0", "75", "64"], "{outcome}");
    outcome.stderr_has("semaphore \"render\" does not have enough free slots");
    outcome.stderr_has("is in use with a slot count of 3, not 4");
}

#[test]
fn a_nested_command_without_slots_does_not_see_the_slot_of_the_enclosing_one() {
    let script = "$redsync run -q --slots 2 render -- $redsync run -q other -c 'echo \"slot ${REDSYNC_SLOT-none}\"'";
    let outcome = finish(&mut Machine::new().shell(script));
    outcome.stdout_is("slot none\n");
}

#[test]
fn run_refuses_to_wait_for_slots_that_enclosing_commands_hold() {
    let machine = Machine::new();
    let script =
        "$redsync run -q --slots 2 render -- $redsync run -q --slots 2 --permits 2 render -- true";
    let outcome = finish(&mut machine.shell(script));
    outcome.exits(64);
    outcome.stderr_has("hold 1 of the 2 slots of \"render\"");
}

#[test]
fn status_shows_each_slot_and_who_waits() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let script = "echo > running; read line < go";
    machine.fifo("go");
    let holder = machine.start_sh("-q --owner ann --slots 1 render", script);
    wait_until("the command runs", SOON, || {
        machine.path("running").exists()
    });
    let alone = machine.redsync(["status", "--json", "render"]);
    alone.stdout_has("\"state\":\"held\"");
    let waiter = machine.start_sh("-v --owner bob --slots 1 render", "echo done");
    waiter.wait_for_stderr("not enough of 1 slots are free");

    let behind = machine.start_sh("-v --owner cem --slots 1 render", "true");
    behind.wait_for_stderr("behind bob");

    let status = machine.redsync(["status", "render"]);
    let json = machine.redsync(["status", "--json", "--exit-code", "render"]);

    status.stdout_starts_with(
        "render: 1 of 1 slots are taken; bob waits for one; behind it, 1 waiter: cem\n",
    );
    status.stdout_has("\n  slot 0: held by ann, renewing");
    json.exits(0);
    json.stdout_has("\"slots\":[{");
    json.stdout_has("\"owner\":\"ann\"");
    std::fs::write(machine.path("go"), "\n").unwrap();
    holder.outcome().exits(0);
    waiter.outcome().stdout_is("done\n");
    behind.outcome().exits(0);
    machine
        .redsync(["status", "--exit-code", "render"])
        .exits(1);
}

#[test]
fn a_killed_waiter_keeps_others_from_free_slots_for_a_few_seconds_only() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    machine.fifo("go");
    let holder = machine.start_sh(
        "--expiry 60s --slots 1 render",
        "echo > running; read line < go",
    );
    machine.wait_for_file("running");
    let waiter = machine.start_sh("-v --expiry 60s --slots 1 render", "true");
    waiter.wait_for_stderr("not enough of 1 slots are free");
    waiter.signal(Signal::KILL);
    waiter.outcome();
    std::fs::write(machine.path("go"), "\n").unwrap();
    holder.outcome().exits(0);

    let next = machine.run_sh("--expiry 60s --wait 30s --slots 1 render", "true");

    next.exits(0);
}

#[test]
fn slots_are_refused_where_they_make_no_sense() {
    for arguments in [
        ["once", "--every", "1h", "--slots", "2", "a", "--", "true"].as_slice(),
        &["lead", "--slots", "2", "a", "--", "true"],
        &["run", "--slots", "2", "--and", "b", "a", "--", "true"],
        &["run", "--slots", "2", "--shared", "a", "--", "true"],
        &["run", "--permits", "2", "a", "--", "true"],
        &["run", "--slots", "0", "a", "--", "true"],
    ] {
        let outcome = Machine::new().redsync(arguments);
        outcome.exits(64);
        outcome.stderr_has("slots");
    }
}

#[test]
fn a_plain_holder_that_keeps_waiters_from_free_slots_is_named() {
    let machine = Machine::new();
    machine.lock("--owner ann --expiry 1h render");
    let refused = machine.run_sh("--expiry 1m --wait 2s --slots 2 render", "true");
    refused.exits(75);
    refused.stderr_has("has free slots, but ann holds the lock of this name");
    let status = machine.redsync(["status", "render"]);
    status.stdout_has("0 of 2 slots are taken; ann holds the lock of this name");
}

#[test]
fn a_waiter_knows_its_position_and_never_waits_behind_itself() {
    let servers = servers(1);
    let machine = Machine::with_nodes(&servers);
    let start =
        |options: &str| machine.start_sh(&format!("{options} --slots 2 render"), "exec sleep 600");
    let _holder = start("-q --permits 2");
    wait_until("the holder has both slots", SOON, || {
        let keys = servers[0].keys();
        keys.iter()
            .filter(|key| key.ends_with("slot:0") || key.ends_with("slot:1"))
            .count()
            == 2
            && servers[0].get("render").is_none()
    });
    let first = start("--json -v");
    wait_until("the first waits for a slot", SOON, || {
        servers[0].get("render").is_some()
    });
    first.wait_for_stderr("\"place\"");

    let second = start("--json -v");

    // With a slow server, the first line comes before the queue entry.
    second.wait_for_stderr("\"place\":1");
    assert!(!first.stderr().contains("behind"), "{}", first.stderr());
}

#[test]
fn ls_lists_the_slots_of_a_semaphore_whose_name_matches() {
    let server = RedisServer::start();
    for (prefix, name) in [("", "render"), ("prod:", "render"), ("", "{gpu}render")] {
        let machine = Machine::with_nodes([&server]);
        let options = format!("--prefix={prefix} --slots 2 {name}");
        let _holder = machine.start_sh(&options, "echo > held; exec sleep 60");
        machine.wait_for_file("held");

        let slots = |pattern: &str| {
            let ls = machine.redsync(["ls", "--prefix", prefix, pattern]);
            ls.stdout.matches(":slot:").count()
        };
        let patterns = [name, &format!("{name}*"), "*render", "*end*", "other*"];
        assert_eq!(patterns.map(slots), [1, 1, 1, 1, 0], "{prefix}{name}");
    }
}
