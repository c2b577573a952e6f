//! `redsync jobs` and `redsync schedule`, and the warnings about schedules.

use std::fs;

use redsync_testkit::{RedisServer, wait_until};
use serde_json::{Value, json};

use crate::support::{Machine, Outcome, SOON, finish, kill_outright};

/// No test runs across a time of this schedule.
const RARELY: &str = "TZ=UTC 0 0 29 2 */7";

fn once(machine: &Machine, options: &str, name: &str, script: &str) -> Outcome {
    let words = ["once", "--schedule", RARELY]
        .into_iter()
        .chain(options.split_whitespace());
    machine.redsync(words.chain([name, "-c", script]))
}

fn jobs_in_json(machine: &Machine) -> Value {
    let list = machine.redsync(["jobs", "--json"]).json();
    list["jobs"].clone()
}

fn check(machine: &Machine, patterns: &str) -> Option<i32> {
    machine
        .redsync(
            ["jobs", "--check"]
                .into_iter()
                .chain(patterns.split_whitespace()),
        )
        .code
}

#[test]
fn a_failure_shows_first_with_its_machine_and_exit_code_but_without_its_command() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    once(&machine, "--owner web-1", "bill", "true").exits(0);
    once(&machine, "--owner web-2", "dump", "echo secret; exit 3").exits(3);

    let table = machine.redsync(["jobs"]).stdout;
    let lines: Vec<&str> = table.lines().collect();
    assert!(
        lines.len() == 3 && lines[0].starts_with("JOB   STATE   SCHEDULE"),
        "{table}"
    );
    assert!(
        lines[1].starts_with("dump  failed") && lines[1].ends_with("on web-2: exit code 3"),
        "{table}"
    );
    assert!(
        lines[2].starts_with("bill  ok") && lines[2].contains(RARELY),
        "{table}"
    );

    let failure = &jobs_in_json(&machine)[0]["last_failure"];
    assert_eq!(
        (&failure["exit_code"], &failure["scheduled"]),
        (&json!(3), &json!(1_078_012_800))
    );
    assert!(
        machine
            .redsync(["status", "dump"])
            .stdout
            .contains("on web-2: exit code 3")
    );
    assert!(
        server
            .keys()
            .iter()
            .all(|key| !server.get(key).unwrap().contains("secret"))
    );
    machine.redsync(["ls"]).stdout_is("");
    assert!(
        !machine
            .redsync(["ls", "--json", "--all"])
            .stdout
            .contains(":redsync-")
    );
    assert!(
        machine
            .redsync(["ls", "dump:redsync-*"])
            .stdout
            .contains("stores the status of a job")
    );
}

#[test]
fn a_wrong_password_says_that_the_jobs_cannot_be_listed() {
    let server = RedisServer::builder().password("right").start();
    let machine = Machine::with_urls(&format!("redis://:wrong@{}", server.address()));

    let outcome = machine.redsync(["jobs"]);

    outcome.exits(77);
    let cause = "redsync: no quorum to list the jobs: ";
    outcome.stderr_starts_with(cause);
}

#[test]
fn the_reason_of_a_failure_says_what_ended_the_command() {
    for (options, script, reason) in [
        ("", "kill -9 $$", "killed by signal 9"),
        ("--at-most-once", "exit 1", "exit code 1"),
        (
            "--expiry 2s --max-hold 2s --timeout-factor 0.25",
            "sleep 60",
            "it reached its --max-hold limit",
        ),
    ] {
        let machine = Machine::new();
        once(&machine, options, "job", script);

        let job = &jobs_in_json(&machine)[0];
        assert_eq!(
            (&job["state"], &job["last_failure"]["reason"]),
            (&json!("failed"), &json!(reason))
        );
    }
}

#[test]
fn a_check_fails_for_trouble_for_a_vanished_job_and_without_nodes() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    assert_eq!(check(&machine, ""), Some(1));

    once(&machine, "", "bill", "true").exits(0);
    once(&machine, "", "dump", "false");
    let codes = ["", "bill", "b*", "bill dump", "bill sync", "bill s*"]
        .map(|patterns| check(&machine, patterns));
    assert_eq!(codes, [1, 0, 0, 1, 1, 1].map(Some));
    assert!(
        machine
            .redsync(["jobs", "-q", "--check", "bill", "sync"])
            .stderr
            .contains("matches \"sync\"")
    );

    let forget = || machine.redsync(["jobs", "--forget", "dump"]).code;
    assert_eq!(
        [forget(), check(&machine, ""), forget()],
        [0, 0, 1].map(Some)
    );

    assert_eq!(
        check(&Machine::with_urls("redis://127.0.0.1:1"), "bill"),
        Some(69)
    );
}

#[test]
fn a_name_with_the_characters_of_a_pattern_finds_its_job_and_the_matches() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for name in [r"App\Jobs\Mail", "send[eu]"] {
        once(&machine, "", name, "true").exits(0);
        assert_eq!(check(&machine, name), Some(0), "{name}");
    }

    once(&machine, "", "sende", "false");
    assert_eq!(check(&machine, "send[eu]"), Some(1));
}

#[test]
fn a_job_whose_key_holds_other_data_hides_no_other_job() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for name in ["bill", "dump"] {
        once(&machine, "", name, "true").exits(0);
    }
    server.command(&["LPUSH", "bill", "other"]);

    for words in ["jobs", "jobs --check bill dump", "jobs --prometheus"] {
        let outcome = machine.redsync(words.split(' '));

        outcome.stdout_has("dump");
        outcome.stderr_has("bill");
        assert!(outcome.code > Some(1), "{outcome}");
    }
}

#[test]
fn a_running_job_shows_how_long_it_has_run() {
    let machine = Machine::new();
    let script = "echo > began; exec sleep 60";
    let _job = machine.start([
        "once",
        "--at-most-once",
        "--owner",
        "web-1",
        "--schedule",
        RARELY,
        "job",
        "-c",
        script,
    ]);
    machine.wait_for_file("began");

    let table = machine.redsync(["jobs"]).stdout;

    assert!(
        table.contains("job  running")
            && table.contains("\n  running for ")
            && table.ends_with(" s on web-1\n"),
        "{table}"
    );
    assert!(jobs_in_json(&machine)[0]["running"]["for_ms"].is_u64());
}

#[test]
fn the_table_fits_120_columns_with_the_names_of_pods() {
    let machine = Machine::new();
    for script in ["exit 101", "true"] {
        once(
            &machine,
            "--owner nightly-report-28934712-x7k2p:1",
            "lock:nightly-report",
            script,
        );
    }

    let table = machine.redsync(["jobs"]).stdout;

    assert!(table.lines().all(|line| line.len() <= 120), "{table}");
    assert!(
        table.contains("\n  last failure: ") && table.contains("exit code 101"),
        "{table}"
    );
}

#[test]
fn schedule_prints_the_next_times_without_nodes() {
    let machine = Machine::with_urls("redis://127.0.0.1:1");

    let outcome = machine.redsync(["schedule", "--count", "2", "TZ=Asia/Tokyo 0 0 29 2 */7"]);

    let lines: Vec<&str> = outcome.stdout.lines().collect();
    assert!(
        lines.len() == 2
            && lines[0].starts_with("Sun 2032-02-29 00:00:00 JST  2032-02-28T15:00:00Z  in "),
        "{outcome}"
    );
}

#[test]
fn only_schedules_that_are_likely_mistakes_are_refused() {
    let machine = Machine::new();
    for (schedule, said) in [
        ("0 12 * * ? *", "year"),
        ("0/15 8-17 ? * MON-FRI *", "year"),
        ("0 12 * * ? 2027-2030", "year"),
        ("@every 5m", "--every"),
    ] {
        let outcome = machine.redsync(["schedule", schedule]);
        outcome.exits(64);
        outcome.stderr_has(said);
    }

    for schedule in [
        "0 30 2 * ? *",
        "0 0 12 * ? MON",
        "0 0 12 * * ?",
        "0 0 12 ? * *",
        "0 12 * * ?",
    ] {
        assert_eq!(
            machine.redsync(["schedule", schedule]).code,
            Some(0),
            "{schedule}"
        );
    }
}

#[test]
fn a_zone_comes_from_the_system_and_else_from_the_bundled_database() {
    let machine = Machine::new();
    fs::create_dir_all(machine.path("zones/Europe")).unwrap();
    // A TZif file (RFC 8536) without transitions: the header, six counts, and one local time type.
    let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let offset = i32::to_be_bytes(9 * 3600);
    let tokyo = [&b"TZif"[..], &[0; 16], &counts, &offset, b"\0\0JST\0"];
    fs::write(machine.path("zones/Europe/Berlin"), tokyo.concat()).unwrap();
    let first_time = |schedule, zone| {
        let mut command = machine.command(["schedule", schedule]);
        finish(command.env("TZDIR", machine.path("zones")).env("TZ", zone)).stdout
    };

    assert!(first_time("TZ=Europe/Berlin @daily", "").contains("00:00:00 JST"));
    assert!(first_time("TZ=Asia/Kolkata @daily", "").contains("00:00:00 IST"));
    assert!(first_time("@daily", "Asia/Kolkata").contains("00:00:00 IST"));
}

#[test]
fn a_skip_because_of_another_schedule_is_said_once_under_quiet() {
    let machine = Machine::new();
    machine
        .redsync(["once", "--schedule", "@yearly", "job", "true"])
        .exits(0);

    let [first, second] = [(); 2].map(|()| once(&machine, "-q", "job", "echo ran"));

    first.exits(0);
    first.stdout_is("");
    first.stderr_has("under another schedule");
    second.stderr_lacks("schedule");
}

#[test]
fn a_scheduled_call_that_gives_up_during_an_outage_names_wait() {
    let machine = Machine::with_urls("redis://127.0.0.1:1");

    let outcome = once(&machine, "--expiry 1s", "job", "true");

    outcome.exits(69);
    outcome.stderr_has("--wait");
}

#[test]
fn a_long_name_does_not_widen_the_other_rows() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let long = "x".repeat(80);
    once(&machine, "", "bill", "true").exits(0);
    once(&machine, "", &long, "true").exits(0);

    let table = machine.redsync(["jobs"]);

    table.stdout_has("\nbill  ok ");
    table.stdout_has(&format!("\n{long}  ok "));
}

#[test]
fn a_killed_run_is_shown_as_a_crash_or_a_kill() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "echo in > started; exec sleep 60";
    let running = machine.start([
        "once",
        "--schedule",
        RARELY,
        "--expiry",
        "2s",
        "bill",
        "-c",
        script,
    ]);
    machine.wait_for_file("started");

    // redsync writes the note while the command starts.
    wait_until("the start is noted", SOON, || {
        let note = "bill:redsync-started:done:at:0";
        machine.redsync(["status", "--json", note]).json()["state"] == "held"
    });

    kill_outright(running);

    wait_until("the lock has expired, and the crash shows", SOON, || {
        machine
            .redsync(["jobs"])
            .stdout
            .contains("crashed or was killed")
    });
}

#[test]
fn a_check_fails_if_the_user_may_not_list_evicted_jobs() {
    let server = RedisServer::builder()
        .config("maxmemory", "64mb")
        .config("maxmemory-policy", "volatile-lru")
        .start();
    let machine = Machine::with_nodes([&server]);
    once(&machine, "", "bill", "true").exits(0);
    assert_eq!(check(&machine, ""), Some(0));

    server.command(&["ACL", "SETUSER", "default", "-zscan"]);

    assert_eq!(check(&machine, ""), Some(1));
    let list = machine.redsync(["jobs", "--json"]).json();
    assert_eq!(list["complete"], false);
}
