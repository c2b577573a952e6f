//! `redsync once`: a command that runs once in each period.

use crate::support::{Machine, SOON};
use redsync_testkit::{RedisServer, servers, wait_until};

/// Makes all that `server` keeps older.
fn age(server: &RedisServer, hours: i64) {
    for key in server.keys() {
        let left = server.pttl(&key) - hours * 3_600_000;
        server.command(&["PEXPIRE", &key, &left.to_string()]);
    }
}

#[test]
fn a_daily_command_runs_every_day_when_clocks_change() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let once = || {
        machine.redsync([
            "once",
            "-q",
            "--every",
            "24h",
            "backup",
            "-c",
            "echo ran >> log",
        ])
    };
    for hours_since in [0, 24, 23, 24, 25, 24] {
        age(&server, hours_since);
        assert_eq!(once().code, Some(0));
        // Another machine starts it three minutes later.
        assert_eq!(once().code, Some(0));
    }
    assert_eq!(machine.read("log").lines().count(), 6);
}

#[test]
fn a_skipped_command_names_the_machine_that_ran_it() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let once = |options: &str| {
        let words = format!("once {options} --every 24h --owner web-1:311 backup true");
        machine.redsync(words.split_whitespace())
    };
    let first = once("");
    assert_eq!(
        (first.code, first.stderr.as_str()),
        (Some(0), ""),
        "{first}"
    );

    let second = once("");

    assert_eq!(
        (second.code, second.stdout.as_str()),
        (Some(0), ""),
        "{second}"
    );
    assert!(
        second
            .stderr
            .starts_with("redsync: \"backup\" ran on web-1:311 "),
        "{second}"
    );
    assert!(
        second.stderr.contains(" ago (")
            && second.stderr.contains("; it is due again in 23 h 59 min"),
        "{second}"
    );
    assert_eq!(second.stderr.lines().count(), 1, "{second}");
    let event: serde_json::Value = serde_json::from_str(&once("--json").stderr).unwrap();
    assert_eq!(
        (&event["warning"], &event["owner"]),
        (&"skipped".into(), &"web-1:311".into()),
        "{event}"
    );
    assert!(
        (86_000_000..=86_400_000).contains(&event["due_in_ms"].as_u64().unwrap()),
        "{event}"
    );
    assert_eq!(once("--quiet").stderr, "");
}

#[test]
fn unknown_says_what_happens_after_all_nodes_have_lost_their_data() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_restart_guard();
    let once = |options: &str| {
        let words = format!(
            "once {options} --every 999d --expiry 500ms --timeout-factor 0.5 backup echo ran"
        );
        machine.redsync(words.split_whitespace())
    };
    let refused = once("");
    assert_eq!(
        (refused.code, refused.stdout.as_str()),
        (Some(69), ""),
        "{refused}"
    );
    assert!(
        refused
            .stderr
            .contains("pass --unknown run to run it now, or --unknown skip"),
        "{refused}"
    );
    let skipped = once("--unknown skip --skipped 9");
    assert_eq!(
        (skipped.code, skipped.stdout.as_str()),
        (Some(9), ""),
        "{skipped}"
    );
    assert!(
        skipped
            .stderr
            .contains("the nodes may have forgotten that it has run"),
        "{skipped}"
    );
    let guessed = once("-q --unknown run");
    assert!(
        guessed.stdout == "ran\n" && guessed.stderr.contains("may have run already"),
        "{guessed}"
    );
    let known = once("-q --unknown run");
    assert_eq!((known.stdout.as_str(), known.stderr.as_str()), ("", ""));
}

#[test]
fn a_refusal_that_is_certain_comes_at_once() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_restart_guard();
    for options in ["", "--wait 5m", "--at-most-once --wait 999d"] {
        // The lock would come only after its expiry.
        let words = format!("once {options} --every 999d --expiry 5m backup true");
        let refused = machine.redsync(words.split_whitespace());
        assert!(refused.code == Some(69) && refused.net < SOON, "{refused}");
        assert!(refused.stderr.contains("3 of 3 nodes are new"), "{refused}");
    }
}

#[test]
fn a_waiter_leaves_when_its_period_is_over_unless_it_has_a_wait() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let lease = machine.lock("--expiry 1h sync");
    let patient = machine.start([
        "once", "--every", "1s", "--wait", "1h", "sync", "echo", "ran",
    ]);
    wait_until("the first caller waits", SOON, || {
        server.waiting("sync") == 1
    });

    let left = machine.redsync(["once", "--every", "1s", "sync", "echo", "ran"]);

    assert_eq!((left.code, left.stdout.as_str()), (Some(75), ""), "{left}");
    assert!(
        left.stderr
            .contains("held its lock for a whole period of 1 s"),
        "{left}"
    );
    assert_eq!(machine.redsync(["unlock", lease.trim()]).code, Some(0));
    assert_eq!(patient.outcome().stdout, "ran\n");
}

#[test]
fn a_name_without_room_for_a_mark_is_refused_before_the_wait() {
    let (machine, name) = (Machine::new(), "n".repeat(1_010));
    machine.lock(&format!("--expiry 1h {name}"));
    let outcome = machine.redsync(["once", "--every", "1h", &name, "true"]);
    assert!(
        outcome.code == Some(64) && outcome.stderr.contains("it has 1010 bytes"),
        "{outcome}"
    );
}

#[test]
fn status_says_when_a_job_last_ran() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        machine.redsync([
            "once",
            "--every",
            "24h",
            "--owner",
            "web-1:311",
            "report[1]",
            "true",
        ]);

        let status = machine.redsync(["status", "report[1]"]);

        assert!(
            status
                .stdout
                .contains(" is free\n  the job last ran on web-1:311 "),
            "{status}"
        );
        assert!(
            status.stdout.contains("; it is due again in 23 h 5"),
            "{status}"
        );
        assert!(
            !machine
                .redsync(["status", "report*"])
                .stdout
                .contains("last ran")
        );
    }
}

#[test]
fn once_skips_a_command_that_has_run_and_says_so_by_its_exit_code() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let once = |options: &str, script: &str| {
            let words = format!("once -q --every 24000h {options} report");
            machine.redsync(words.split_whitespace().chain(["-c", script]))
        };
        assert_eq!(once("", "echo failed >> log; exit 4").code, Some(4));
        assert_eq!(once("--skipped 9", "echo done >> log").code, Some(0));
        assert_eq!(once("", "echo again >> log").code, Some(0));
        assert_eq!(once("--skipped 9", "echo again >> log").code, Some(9));
        assert_eq!(machine.read("log"), "failed\ndone\n");
        assert_eq!(
            machine.run_sh("-q --try report", "true").code,
            Some(0),
            "the lock is free"
        );
    }
}

#[test]
fn at_most_once_does_not_repeat_a_command_that_failed() {
    let machine = Machine::new();
    let once = [
        "once",
        "-q",
        "--every",
        "24000h",
        "--at-most-once",
        "mail",
        "-c",
        "echo sent >> log; exit 4",
    ];
    assert_eq!(machine.redsync(once).code, Some(4));
    assert_eq!(machine.redsync(once).code, Some(0));
    assert_eq!(machine.read("log"), "sent\n");
}

#[test]
fn an_operator_can_let_a_command_run_again() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let once = [
        "once",
        "--every",
        "24000h",
        "report",
        "-c",
        "echo ran >> log",
    ];
    assert_eq!(machine.redsync(once).code, Some(0));
    let listed = machine.redsync(["ls", "report:done:*"]);
    let mark = listed
        .stdout
        .split_whitespace()
        .find(|word| word.starts_with("report:done:"))
        .unwrap();
    assert_eq!(
        machine.redsync(["unlock", "--force", "--yes", mark]).code,
        Some(0),
        "{listed}"
    );
    assert_eq!(machine.redsync(once).code, Some(0));
    assert_eq!(machine.read("log"), "ran\nran\n");
}

#[test]
fn once_needs_a_period_in_whole_seconds() {
    let machine = Machine::new();
    let outcome = machine.redsync(["once", "--every", "1500ms", "report", "true"]);
    assert_eq!(outcome.code, Some(64), "{outcome}");
    assert!(
        outcome
            .stderr
            .contains("invalid period: 1.5s is not a whole number of seconds"),
        "{outcome}"
    );
    assert_eq!(machine.redsync(["once", "report", "true"]).code, Some(64));
}

#[test]
fn a_mistyped_option_gets_a_suggestion_of_its_own_command() {
    let outcome = Machine::new().redsync(["once", "--evry", "24h", "job", "true"]);
    assert!(
        outcome.stderr.contains("'--every'") && outcome.stderr.contains("once --help"),
        "{outcome}"
    );
}

#[test]
fn a_long_wait_does_not_sit_out_the_doubt_of_new_servers() {
    let servers = redsync_testkit::servers(3);
    let machine = Machine::with_nodes(&servers).with_restart_guard();
    let outcome = machine.redsync("once --every 2400h --wait 2400h job echo ran".split(' '));
    assert_eq!(
        (outcome.code, &*outcome.stdout),
        (Some(69), ""),
        "{outcome}"
    );
    // A short doubt ends within the wait, or with its period. The run is a guess either way.
    let outcome = machine.redsync("once -q --every 9s --expiry 5s job echo ran".split(' '));
    assert!(
        outcome.stdout == "ran\n" && outcome.stderr.contains("may have run already"),
        "{outcome}"
    );
}
