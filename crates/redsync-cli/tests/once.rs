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
        once().exits(0);
        // Another machine starts it three minutes later.
        once().exits(0);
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
    first.exits(0);
    first.stderr_is("");

    let second = once("");

    second.exits(0);
    second.stdout_is("");
    second.stderr_starts_with("redsync: \"backup\" ran on web-1:311 ");
    second.stderr_has(" ago (");
    second.stderr_has("; it is due again in 23 h 59 min");
    assert_eq!(second.stderr.lines().count(), 1, "{second}");
    let event = once("--json").stderr_json();
    assert_eq!(
        (&event["warning"], &event["owner"]),
        (&"skipped".into(), &"web-1:311".into()),
        "{event}"
    );
    assert!(
        (86_000_000..=86_400_000).contains(&event["due_in_ms"].as_u64().unwrap()),
        "{event}"
    );
    once("--quiet").stderr_is("");
}

#[test]
fn unknown_says_what_happens_after_all_nodes_have_lost_their_data() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let once = |options: &str| {
        let words =
            format!("once {options} --every 999d --expiry 1s --timeout-factor 0.5 backup echo ran");
        machine.redsync(words.split_whitespace())
    };
    let refused = once("");
    refused.exits(69);
    refused.stdout_is("");
    refused.stderr_has("pass --unknown run to run it now, or --unknown skip");
    let skipped = once("--unknown skip --skipped 9");
    skipped.exits(9);
    skipped.stdout_is("");
    skipped.stderr_has("the nodes may have forgotten that it has run");
    let guessed = once("-q --unknown run");
    guessed.stdout_is("ran\n");
    guessed.stderr_has("may have run already");
    let known = once("-q --unknown run");
    known.stdout_is("");
    known.stderr_is("");
}

#[test]
fn a_refusal_that_is_certain_comes_at_once() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    for options in ["", "--wait 5m", "--at-most-once --wait 999d"] {
        // The lock would come only after its expiry.
        let words = format!("once {options} --every 999d --expiry 5m backup true");
        let refused = machine.redsync(words.split_whitespace());
        refused.exits(69);
        assert!(refused.net < SOON, "{refused}");
        refused.stderr_has("3 of 3 nodes are new");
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

    left.exits(75);
    left.stdout_is("");
    left.stderr_has("held its lock for a whole period of 1 s");
    machine.redsync(["unlock", lease.trim()]).exits(0);
    patient.outcome().stdout_is("ran\n");
}

#[test]
fn a_name_without_room_for_a_run_record_is_refused_before_the_wait() {
    let (machine, name) = (Machine::new(), "n".repeat(1_010));
    machine.lock(&format!("--expiry 1h {name}"));
    let outcome = machine.redsync(["once", "--every", "1h", &name, "true"]);
    outcome.exits(64);
    outcome.stderr_has("it has 1010 bytes");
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

        status.stdout_has(" is free\n  the job last started on web-1:311 ");
        status.stdout_has("; it is due again in 23 h 5");
        assert!(
            !machine
                .redsync(["status", "report*"])
                .stdout
                .contains("last started")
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
        once("", "echo failed >> log; exit 4").exits(4);
        once("--skipped 9", "echo done >> log").exits(0);
        once("", "echo again >> log").exits(0);
        once("--skipped 9", "echo again >> log").exits(9);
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
    machine.redsync(once).exits(4);
    machine.redsync(once).exits(0);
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
    machine.redsync(once).exits(0);
    let listed = machine.redsync(["ls", "report:done:*"]);
    let record = listed
        .stdout
        .split_whitespace()
        .find(|word| word.starts_with("report:done:"))
        .unwrap();
    assert_eq!(
        machine.redsync(["unlock", "--force", "--yes", record]).code,
        Some(0),
        "{listed}"
    );
    machine.redsync(once).exits(0);
    assert_eq!(machine.read("log"), "ran\nran\n");
}

#[test]
fn once_needs_a_period_in_whole_seconds() {
    let machine = Machine::new();
    let outcome = machine.redsync(["once", "--every", "1500ms", "report", "true"]);
    outcome.exits(64);
    outcome.stderr_has("invalid period: 1.5s is not a whole number of seconds");
    machine.redsync(["once", "report", "true"]).exits(64);
}

#[test]
fn a_mistyped_option_gets_a_suggestion_of_its_own_command() {
    let outcome = Machine::new().redsync(["once", "--evry", "24h", "job", "true"]);
    outcome.stderr_has("'--every'");
    outcome.stderr_has("Usage: redsync once ");
}

#[test]
fn a_long_wait_does_not_sit_out_the_doubt_of_new_servers() {
    let servers = redsync_testkit::servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let outcome = machine.redsync("once --every 2400h --wait 2400h job echo ran".split(' '));
    outcome.exits(69);
    outcome.stdout_is("");
    // A short doubt ends within the wait, or with its period. The run is a guess either way.
    let outcome = machine.redsync("once -q --every 9s --expiry 5s job echo ran".split(' '));
    outcome.stdout_is("ran\n");
    outcome.stderr_has("may have run already");
}

#[test]
fn the_short_help_says_that_an_outage_ends_the_default_wait_early() {
    let help = Machine::new().redsync(["once", "-h"]);
    help.stdout_has("[default: until next due, 8s in an outage]");
    help.stdout_has("unless renewed [default: 8s]");
}

#[test]
fn a_record_has_the_machine_s_offsets_from_utc_unless_the_schedule_names_a_zone() {
    let machine = Machine::new();
    for (job, schedule, has_offsets) in [
        ("local", "@yearly", true),
        ("named", "TZ=UTC @yearly", false),
    ] {
        let mut once = machine.command(["once", "--schedule", schedule, job, "true"]);
        crate::support::finish(once.env("TZ", "Asia/Tokyo")).exits(0);

        let record = machine
            .redsync(["status", "--json", &format!("{job}:done:at:0")])
            .json();
        let payload = record["payload"].as_str().unwrap();
        assert_eq!(
            payload.ends_with(" zone=32400,32400"),
            has_offsets,
            "{payload}"
        );
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: ETXTBSY")]
fn a_payment_whose_program_is_just_being_written_stays_due() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    machine.install("/bin/true", "pay", "755");
    let pay = || machine.redsync("once --every 1d --at-most-once pay ./pay".split(' '));
    let writing = std::fs::File::options()
        .append(true)
        .open(machine.path("pay"));

    pay().exits(126);

    drop(writing.unwrap());
    pay().stderr_is("");
    pay().stderr_has("started on");
}
