//! Which nodes a command uses, and how it says so.

use crate::support::{Machine, finish};
use redsync_testkit::RedisServer;
use serde_json::json;

#[test]
fn a_lease_from_other_nodes_has_not_ended() {
    let (server, other) = (RedisServer::start(), RedisServer::start());
    let lease = Machine::with_nodes([&server]).lock("--expiry 1h stage");
    for machine in [Machine::new(), Machine::with_nodes([&other])] {
        for command in ["unlock", "extend"] {
            let text = machine.redsync([command, "-q", &lease]);
            text.exits(1);
            text.stderr_has("it is from other nodes");
            text.stderr_lacks("ended");
            let json = machine
                .redsync([command, "-q", "--json", &lease])
                .stderr_json();
            assert_eq!(json["from_other_nodes"], true, "{json}");
            assert_eq!(json["asked"].as_array().map(Vec::len), Some(1), "{json}");
        }
    }
    let localhost = server.url().replace("127.0.0.1", "localhost");
    let renamed = Machine::with_urls(&localhost).redsync(["unlock", &lease]);
    assert_eq!(
        renamed.code,
        Some(0),
        "another address of the same server: {renamed}"
    );
}

#[test]
fn an_answer_names_the_nodes_if_nothing_is_there() {
    let server = RedisServer::start();
    let (local, remote) = (Machine::new(), Machine::with_nodes([&server]));
    let path = local.path("state/redsync/locks.db");
    for (machine, place) in [(&local, path.to_str().unwrap()), (&remote, &server.url())] {
        let lease = machine.lock("-q stage");
        machine.redsync(["unlock", &lease]).exits(0);
        for words in [
            &["unlock", &lease][..],
            &["extend", &lease],
            &["ask", "stage"],
            &["unlock", "--force", "stage"],
            &["ls"],
        ] {
            let answer = machine.redsync(words);
            answer.stderr_has("redsync asked ");
            answer.stderr_has(place);
        }
        let status = machine.redsync(["status", "stage"]);
        status.stdout_has(place);
        let listed = machine.redsync(["ls", "--json"]).json();
        assert!(
            listed["asked"][0].as_str().unwrap().contains(place),
            "{listed}"
        );
        let refused = machine.redsync(["ask", "--json", "stage"]).stderr_json();
        assert_eq!(refused["asked"], json!(listed["asked"]), "{refused}");
    }
}

/// Runs a script that ends with a command of redsync, and returns the names of the locks that `ls`
/// prints there.
fn names(script: &str, machine: &Machine, urls: [&str; 2]) -> Vec<String> {
    let outcome = finish(
        machine
            .shell(script)
            .env("here", urls[0])
            .env("there", urls[1]),
    );
    outcome.exits(0);
    outcome
        .stdout
        .lines()
        .map(|line| line.split("  ").next().unwrap().to_owned())
        .collect()
}

#[test]
fn a_command_uses_the_nodes_of_its_run_unless_it_names_others() {
    let servers = [RedisServer::start(), RedisServer::start()];
    let urls = [&*servers[0].url(), &*servers[1].url()];
    let machine = Machine::new();
    for (script, expected) in [
        (
            "$redsync run --node $here outer -- $redsync run inner -- $redsync ls",
            &["inner", "outer"][..],
        ),
        (
            "$redsync run --node $here outer -- $redsync run --node $there inner -- $redsync ls",
            &["inner"],
        ),
        (
            "$redsync run --node $here outer -- env REDSYNC_NODES=$there $redsync run inner -- $redsync ls",
            &["inner"],
        ),
        (
            "REDSYNC_NODES=$there $redsync run --node $here outer -- $redsync run inner -- $redsync ls",
            &["inner"],
        ),
        (
            "$redsync run --node $here outer -- env -u REDSYNC_NODES $redsync run inner -- $redsync ls",
            &["inner"],
        ),
        (
            "$redsync lead --once --node $here outer -- $redsync ls",
            &["outer"],
        ),
    ] {
        assert_eq!(names(script, &machine, urls), expected, "{script}");
    }
    let script = "$redsync run --node $here outer -- sh -c 'unset REDSYNC_NODES; $redsync doctor'";
    assert!(
        finish(machine.shell(script).env("here", urls[0]))
            .stdout
            .contains("locks.db"),
        "{script}"
    );
}

#[test]
fn the_options_of_nodes_are_inherited_with_them() {
    let servers = [RedisServer::start(), RedisServer::start()];
    let machine = Machine::new();
    let inner = |options: &str| {
        let run = "$redsync run -q --node $here --max-expiry 2s --restart-guard on --expiry 2s --timeout-factor 0.4 outer";
        let script = format!(
            "unset REDSYNC_RESTART_GUARD; {run} -- $redsync run {options} --expiry 8s inner -- true"
        );
        finish(
            machine
                .shell(&script)
                .env("here", servers[0].url())
                .env("there", servers[1].url()),
        )
    };
    let refused = inner("");
    refused.exits(64);
    refused.stderr_has("invalid expiry");
    let other = inner("--node $there");
    other.exits(0);
}

#[test]
fn a_lease_of_this_users_store_is_released_under_a_run_on_servers() {
    let server = RedisServer::start();
    let machine = Machine::new();
    let lease = machine.lock("-q --expiry 1h stage");
    let script = "$redsync run --node $here outer -- sh -c '$redsync extend $lease && $redsync unlock $lease'";
    let outcome = finish(
        machine
            .shell(script)
            .env("here", server.url())
            .env("lease", &lease),
    );
    outcome.exits(0);
    assert_eq!(outcome.stdout.trim(), &*lease, "{outcome}");
}

#[test]
fn a_lock_that_follows_the_run_around_it_to_other_nodes_says_so() {
    let server = RedisServer::start();
    let machine = Machine::new();
    let script =
        "$redsync run disk -- true; $redsync run --node $here nightly -- $redsync run disk -- true";
    let outcome = finish(machine.shell(script).env("here", server.url()));
    outcome.stderr_has("the enclosing `redsync run` uses these nodes");
    outcome.stderr_lacks("is REDSYNC_NODES missing?");
}
