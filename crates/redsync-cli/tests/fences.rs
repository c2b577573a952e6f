//! Fences: in the command's environment, in leases, in `status`, and with broken counters.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::support::{Machine, Outcome, SOON, finish};
use redsync_testkit::{RedisServer, secs, servers, wait_until};
use rustix::process::Signal;
use serde_json::Value;

/// A lock whose lease outlasts the test without a renewal.
const LONG: &str = "--expiry 1h backup";

const COUNTER: &str = "{backup}:redsync:fence";

#[test]
fn each_run_gets_a_larger_fence() {
    let servers = servers(3);
    for machine in Machine::each_store(&servers) {
        let fences: Vec<u64> = (0..5)
            .map(|_| number(&machine.run_sh("-q backup", "echo $REDSYNC_FENCE").stdout))
            .collect();
        assert!(
            fences.windows(2).all(|pair| pair[0] < pair[1]),
            "{fences:?}"
        );
    }
}

#[test]
fn a_waiter_gets_a_larger_fence_by_a_hand_over() {
    let servers = servers(3);
    for machine in [Machine::new(), Machine::with_nodes(&servers)] {
        let go = machine.fifo("go");
        let holder = machine.start_sh(
            &format!("-q {LONG}"),
            "echo $REDSYNC_FENCE > first; read line < go",
        );
        let first = number(&machine.wait_for_file("first"));
        let waiter = machine.start_sh(&format!("-q {LONG}"), "echo $REDSYNC_FENCE");
        wait_until("it waits in the queue", SOON, || {
            status(&machine)["waiting"] == 1
        });
        fs::write(go, "go\n").unwrap();
        holder.outcome().exits(0);
        let second = waiter.outcome();
        assert!(number(&second.stdout) > first, "{first}, and then {second}");
    }
}

#[test]
fn a_majority_of_nodes_stores_the_commands_fence() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let outcome = machine.run_sh("backup", "echo $REDSYNC_FENCE");
    outcome.exits(0);
    outcome.stderr_is("");
    let agree =
        |server: &&RedisServer| server.get(COUNTER).as_deref() == Some(outcome.stdout.trim());
    assert!(servers.iter().filter(agree).count() >= 2, "{outcome}");
}

#[test]
fn no_fence_hides_an_outer_fence_from_the_command() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let script = "echo ${REDSYNC_FENCE-none}";
        let mut command = machine.command(crate::support::run_arguments(
            "-q --no-fence backup",
            script,
        ));
        let outcome = finish(command.env("REDSYNC_FENCE", "5"));
        outcome.exits(0);
        outcome.stdout_is("none\n");

        let within = "exec $redsync run -q backup -- \
                      $redsync run -q --no-fence other -- sh -c 'echo ${REDSYNC_FENCE-none}'";
        let outcome = finish(&mut machine.shell(within));
        outcome.exits(0);
        outcome.stdout_is("none\n");
    }
    assert_eq!(
        server.keys(),
        [COUNTER],
        "an unfenced lock creates no counter"
    );
}

#[test]
fn an_inner_run_gets_its_own_fence() {
    let machine = Machine::new();
    fs::write(machine.path("tell"), "echo $REDSYNC_FENCE\n").unwrap();
    let within =
        "exec $redsync run -q backup -- sh -c '. ./tell; exec $redsync run -q other -- sh ./tell'";
    let outcome = finish(&mut machine.shell(within));
    let fences: Vec<u64> = outcome.stdout.lines().map(number).collect();
    assert_eq!(fences.len(), 2, "{outcome}");
    assert_ne!(fences[0], fences[1], "{outcome}");
}

#[test]
fn extend_keeps_the_fence_of_a_lease() {
    let servers = servers(3);
    for machine in Machine::each_store(&servers) {
        let locked = machine.lock_json(&format!("-q {LONG}"));
        let (lease, fence) = (
            locked["lease"].as_str().unwrap(),
            locked["fence"].as_u64().unwrap(),
        );
        assert!(lease.ends_with(&format!(":{fence}")), "{locked}");

        let extended = machine
            .redsync(["extend", "-q", "--json", "--expiry", "2h", lease])
            .json();
        assert_eq!(extended["fence"], fence, "{extended}");
        let longer = extended["lease"].as_str().unwrap();
        assert!(longer.ends_with(&format!(":{fence}")), "{extended}");
        assert_eq!(status(&machine)["fence"], fence);

        machine.redsync(["unlock", "-q", longer]).exits(0);
        let next = machine.lock_json(&format!("-q {LONG}"));
        assert!(next["fence"].as_u64().unwrap() > fence, "{next}");
    }
}

#[test]
fn extend_adds_no_fence_to_a_lease() {
    let machine = Machine::new();
    let locked = machine.lock_json(&format!("-q --no-fence {LONG}"));
    let (lease, token) = (
        locked["lease"].as_str().unwrap(),
        locked["token"].as_str().unwrap(),
    );
    assert_eq!(locked["fence"], Value::Null, "{locked}");
    assert!(lease.ends_with(&token.replace(':', "%3A")), "{locked}");
    let extended = machine.redsync(["extend", "-q", "--json", lease]).json();
    assert_eq!(
        (&extended["fence"], &extended["lease"]),
        (&Value::Null, &locked["lease"])
    );
    machine.redsync(["unlock", "-q", lease]).exits(0);
}

#[test]
fn status_shows_the_holders_fence() {
    let servers = servers(3);
    // Without nodes, the machine uses its local store.
    for nodes in [&servers[..0], &servers[..1], &servers] {
        let machine = Machine::with_nodes(nodes);
        let locked = serde_json::from_str::<Value>(
            &machine.lock_on_all(nodes, &format!("-q --json {LONG}")),
        )
        .unwrap();
        let fence = &locked["fence"];
        let text = machine.redsync(["status", "-q", "backup"]);
        assert!(
            first_line(&text).ends_with(&format!("Z); latest fence {fence}")),
            "{text}"
        );
        assert_eq!(
            text.stdout.matches("fence").count(),
            1,
            "a node reports another fence: {text}"
        );
        let answer = status(&machine);
        assert_eq!(
            (&answer["fence"], &answer["holder"]),
            (fence, &locked["token"]),
            "{answer}"
        );
        let counters = answer["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|node| node["fence"] == *fence);
        assert!(
            counters.count() > answer["nodes"].as_array().unwrap().len() / 2,
            "{answer}"
        );

        machine
            .redsync(["unlock", locked["lease"].as_str().unwrap()])
            .exits(0);
        let free = status(&machine);
        assert_eq!(
            (&free["fence"], &free["nodes"][0]["fence"]),
            (&Value::Null, fence),
            "{free}"
        );
        let free = machine.redsync(["status", "-q", "backup"]);
        free.stdout_lacks("fence");
    }
}

#[test]
fn status_shows_a_fence_only_if_a_majority_agrees() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let locked = machine.lock_on_all(&servers, &format!("--json {LONG}"));
    let fence = number(locked.split("\"fence\":").nth(1).unwrap());
    // Simulates a failed attempt that raised one node's counter.
    let counted = |server: &RedisServer, fence: u64| server.set(COUNTER, &fence.to_string(), None);
    counted(&servers[0], fence + 9);
    servers[1..]
        .iter()
        .for_each(|server| counted(server, fence));
    let sure = machine.redsync(["status", "backup"]);
    assert!(
        first_line(&sure).ends_with(&format!("; latest fence {fence}")),
        "{sure}"
    );

    counted(&servers[1], fence + 5);
    servers[2].command(&["DEL", COUNTER]);
    let unclear = machine.redsync(["status", "backup"]);
    assert!(
        first_line(&unclear).ends_with("; fence unknown, because the nodes' counters differ"),
        "{unclear}"
    );
    for (server, said) in servers.iter().zip([
        format!("; fence counter at {}", fence + 9),
        format!("; fence counter at {}", fence + 5),
        "; no fence counter".to_owned(),
    ]) {
        let is_said = |line: &str| line.contains(&server.url()) && line.ends_with(&said);
        assert!(unclear.stdout.lines().any(is_said), "{said}: {unclear}");
    }
    let answer = status(&machine);
    assert_eq!(
        (&answer["state"], &answer["fence"]),
        (&"held".into(), &Value::Null),
        "{answer}"
    );
    assert_eq!(answer["nodes"][1]["fence"], fence + 5, "{answer}");
}

#[test]
fn status_omits_the_fence_of_an_unfenced_lock() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    machine.lock(&format!("--no-fence {LONG}"));
    let text = machine.redsync(["status", "backup"]);
    text.stdout_lacks("fence");
    let answer = status(&machine);
    assert_eq!(
        (&answer["fence"], &answer["nodes"][0]["fence"]),
        (&Value::Null, &Value::Null),
        "{answer}"
    );
}

#[test]
fn run_names_the_node_and_the_key_of_a_broken_counter() {
    let servers = servers(3);
    for servers in [&servers[..1], &servers] {
        let machine = Machine::with_nodes(servers);
        for (name, counter) in [
            ("backup", COUNTER),
            ("{jobs}:backup", "{jobs}:backup:redsync:tagged:fence"),
        ] {
            servers
                .iter()
                .for_each(|server| server.set(counter, "junk", None));
            for options in ["--try", "--wait 5s", ""] {
                let outcome = machine.run_sh(&format!("{options} {name}"), "echo in");
                outcome.exits(69);
                outcome.stdout_is("");
                assert_eq!(outcome.said().lines().count(), 1, "{outcome}");
                outcome.stderr_has(" is not a number, or has reached its maximum");
                assert!(
                    servers
                        .iter()
                        .any(|server| outcome.stderr.contains(&server.url())),
                    "{outcome}"
                );
                let advice = format!("\n  delete the key '{counter}' if its value is damaged");
                outcome.stderr_has(&advice);
                assert!(outcome.net < SOON, "{outcome}");
            }
            let without = machine.run_sh(&format!("--no-fence --try {name}"), "true");
            without.exits(0);
            without.stderr_is("");
            servers
                .iter()
                .for_each(|server| drop(server.command(&["DEL", counter])));
            let healed = machine.run_sh(&format!("--try {name}"), "echo $REDSYNC_FENCE");
            assert!(number(&healed.stdout) > 1, "{healed}");
        }
    }
}

#[test]
fn run_tolerates_one_broken_counter_of_three() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let before = number(&machine.run_sh("backup", "echo $REDSYNC_FENCE").stdout);
    servers[1].set(COUNTER, "junk", None);
    let after = machine.run_sh("backup", "echo $REDSYNC_FENCE");
    after.exits(0);
    after.stderr_is("");
    assert!(number(&after.stdout) > before, "{before}, and then {after}");
}

#[test]
fn a_node_keeps_a_counter_as_long_as_its_lock() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let days = |days: u64| i64::try_from(secs(days * 86_400).as_millis()).unwrap();
    let lease = machine.lock("--expiry 1000h backup");
    assert!(server.pttl(COUNTER) > days(41), "a lock of 41 days");
    let outcome = machine.redsync(["extend", "--expiry", "2000h", &lease]);
    outcome.exits(0);
    assert!(server.pttl(COUNTER) > days(83), "a lock of 83 days");
    machine.redsync(["unlock", outcome.stdout.trim()]).exits(0);
    machine.lock("--expiry 10m other");
    assert!((days(29)..=days(30)).contains(&server.pttl("{other}:redsync:fence")));
}

#[test]
fn the_documented_script_rejects_a_late_write_of_a_former_holder() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        fs::write(machine.path("publish"), recipe()).unwrap();
        fs::set_permissions(machine.path("publish"), fs::Permissions::from_mode(0o755)).unwrap();
        let go = machine.fifo("go");
        let script = "echo former > former; echo $$ > pid; read line < go; exec ./publish former";
        let former = machine.start_sh("-q --on-lost warn --expiry 1s backup", script);
        machine.wait_for_file("pid");
        // The stopped redsync neither renews its lock nor signals its command.
        former.signal(Signal::STOP);
        let present = machine.run_sh(
            "-q backup",
            "echo present > present; exec ./publish present",
        );
        present.exits(0);

        fs::write(go, "go\n").unwrap();
        former.wait_for_stderr("is stale");
        assert_eq!(machine.read("published"), "present\n");
        former.signal(Signal::CONT);
        former.outcome().exits(1);

        let script = "echo once > once; echo twice > twice; ./publish once && exec ./publish twice";
        let twice = machine.run_sh("-q backup", script);
        twice.exits(0);
        assert_eq!(&*machine.read("published"), "twice\n", "{twice}");
        let unfenced = machine.run_sh("-q --no-fence backup", "exec ./publish present");
        assert_ne!(unfenced.code, Some(0), "{unfenced}");
        unfenced.stderr_has("REDSYNC_FENCE");
    }
}

/// The script in `recipes/fencing.md`.
fn recipe() -> String {
    let page = fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../recipes/fencing.md"
    ))
    .unwrap();
    let (_, from) = page
        .split_once("```sh\n#!/bin/sh\n")
        .expect("the page has a script");
    let (script, _) = from.split_once("```").unwrap();
    format!("#!/bin/sh\n{script}")
}

/// Parses the number at the beginning of `text`.
#[track_caller]
fn number(text: &str) -> u64 {
    let digits: String = text.chars().take_while(char::is_ascii_digit).collect();
    digits
        .parse()
        .unwrap_or_else(|error| panic!("{error}: {text:?}"))
}

#[track_caller]
fn status(machine: &Machine) -> Value {
    machine
        .redsync(["status", "--quiet", "--json", "backup"])
        .json()
}

fn first_line(outcome: &Outcome) -> &str {
    outcome.stdout.lines().next().unwrap_or_default()
}
