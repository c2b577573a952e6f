//! `redsync once --schedule`, and what it shares with `--every`.

use std::fs;

use redsync::clock::{Clock, SystemClock};
use redsync_testkit::{RedisServer, servers};

use crate::support::{Machine, Outcome, finish};

/// No test runs across a time of this schedule.
const RARELY: &str = "0 0 29 2 */7";

fn once(machine: &Machine, options: &str, script: &str) -> Outcome {
    let words = ["once", "--schedule", RARELY]
        .into_iter()
        .chain(options.split_whitespace());
    finish(
        machine
            .command(words.chain(["job", "-c", script]))
            .env("TZ", "UTC"),
    )
}

#[test]
fn a_time_runs_once_with_its_id_and_status_shows_it_without_a_scan() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let outcomes = ["exit 3", "echo $REDSYNC_SCHEDULED", "echo again"]
        .map(|script| once(&machine, "--owner web-1", script));
    let results = outcomes
        .each_ref()
        .map(|outcome| (outcome.code, outcome.stdout.as_str()));
    assert_eq!(
        results,
        [(Some(3), ""), (Some(0), "1078012800\n"), (Some(0), "")]
    );
    assert!(
        outcomes[1].stderr.contains("may have run already")
            && outcomes[2].stderr.contains("ran on web-1")
    );

    server.command(&["ACL", "SETUSER", "default", "-scan"]);
    let status = machine.redsync(["status", "job"]).stdout;
    let line = "last run was due at 2004-02-29T00:00:00Z, and ran on web-1; \
                its next time is 2032-02-29T00:00:00Z";
    assert!(status.contains(line), "{status}");
    let status = machine.redsync(["status", "--json", "job"]).json();
    assert_eq!(status["last_run"]["scheduled"], 1_078_012_800);
    server.command(&["ACL", "SETUSER", "default", "+scan"]);
    machine.redsync(["ls"]).stdout_is("");
}

#[test]
fn machines_in_other_time_zones_share_a_run() {
    let machine = Machine::new();
    // Each of these zones is hours away from the scheduled time.
    let schedule = format!(
        "0 {} * * *",
        (SystemClock.wall_micros() / 3_600_000_000 + 12) % 24
    );
    let runs = ["UTC", "Etc/GMT+6", "Etc/GMT-6"].map(|zone| {
        let mut command = machine.command(["once", "--schedule", &schedule, "job", "echo", "ran"]);
        finish(command.env("TZ", zone)).stdout
    });
    assert_eq!(runs, ["ran\n", "", ""]);
}

#[test]
fn a_wrong_schedule_is_a_usage_error_that_names_the_field() {
    let machine = Machine::with_urls("redis://127.0.0.1:1");
    for (words, zone, said) in [
        (
            &["--schedule", "30 24 * * *"][..],
            "UTC",
            "the hour is \"24\"",
        ),
        (&["--schedule", "0 0 30 2 *"], "UTC", "never matches"),
        (
            &["--schedule", "@daily"],
            "Europe/Berln",
            "\"Europe/Berln\" in TZ is unknown",
        ),
        (
            &["--schedule", "@daily", "--every", "24h"],
            "UTC",
            "cannot be used with",
        ),
        (&["--every", "@daily"], "UTC", "write --schedule"),
        (&["--every", "30 2 * * *"], "UTC", "write --schedule"),
        (&[], "UTC", "--schedule"),
    ] {
        let outcome = finish(
            machine
                .command([&["once"], words, &["job", "true"]].concat())
                .env("TZ", zone),
        );
        outcome.exits(64);
        outcome.stderr_has(said);
    }
}

#[test]
fn a_doubt_refuses_a_payment_and_a_skip_on_a_guess_is_said_under_quiet() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let refused = once(&machine, "-q --at-most-once", "echo paid");
    refused.exits(69);
    refused.stdout_is("");
    refused.says("for this scheduled time");
    refused.says("--unknown run");

    let by_period = machine
        .redsync("once -q --at-most-once --unknown skip --every 24h job echo paid".split(' '));
    for skipped in [
        once(&machine, "-q --at-most-once --unknown skip", "echo paid"),
        by_period,
    ] {
        skipped.exits(0);
        skipped.stdout_is("");
        skipped.stderr_has("is skipped, because you passed --unknown skip");
    }
}

#[test]
fn quiet_reports_a_skip_on_a_guess_once_for_each_run() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let by_schedule = || once(&machine, "-q --at-most-once --unknown skip", "true");
    let by_period = || {
        machine.redsync("once -q --at-most-once --unknown skip --every 24000h pay true".split(' '))
    };

    let calls = [by_schedule(), by_period(), by_schedule(), by_period()];
    let without_quiet = once(&machine, "--at-most-once --unknown skip", "true");

    let reports = calls
        .each_ref()
        .map(|call| call.stderr.contains("is skipped"));
    assert_eq!(reports, [true, true, false, false], "{calls:?}");
    without_quiet.stderr_has("is skipped");
}

#[test]
fn a_program_that_cannot_start_does_not_use_up_the_run_of_at_most_once() {
    for when in [["--schedule", RARELY], ["--every", "24h"]] {
        let machine = Machine::new();
        fs::write(machine.path("text"), "#!/no/such/shell\n").unwrap();
        machine.install(machine.path("text"), "script", "755");
        let code = |program| {
            machine
                .redsync([&["once", "--at-most-once"], &when[..], &["job", program]].concat())
                .code
        };
        let codes = [
            "no-such-program",
            "./text",
            "./script",
            "false",
            "no-such-program",
        ]
        .map(code);
        assert_eq!(codes, [127, 126, 127, 1, 0].map(Some), "{when:?}");
    }
}

#[test]
fn a_waiter_gives_up_at_the_next_time() {
    let machine = Machine::new();
    let _holder = machine.hold("job");
    let outcome = machine.redsync(["once", "--schedule", "*/2 * * * * *", "job", "true"]);
    outcome.exits(75);
    outcome.stderr_has("until the next scheduled time");
}

#[test]
fn a_job_whose_record_is_forced_is_due_again() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let by_period = || machine.redsync("once --every 24h daily echo ran".split(' '));
    assert_eq!(
        [once(&machine, "", "echo ran").stdout, by_period().stdout],
        ["ran\n"; 2]
    );
    // This node has it under the other name.
    let token = servers
        .iter()
        .find_map(|server| server.get("job:done:at:0"))
        .unwrap();
    servers[..2]
        .iter()
        .for_each(|server| server.set("job:done:at:0", &token, Some(600_000)));
    servers[2].command(&["DEL", "job:done:at:0"]);
    servers[2].set("job:done:at:1", &token, Some(600_000));
    let daily = servers
        .iter()
        .flat_map(RedisServer::keys)
        .find(|key| key.starts_with("daily:done"))
        .unwrap();

    for record in ["job:done:at:0", &daily] {
        let outcome = machine.redsync(["unlock", "--force", "--yes", record]);
        outcome.stdout_has("the job is due again");
    }

    assert_eq!(
        [once(&machine, "", "echo ran").stdout, by_period().stdout],
        ["ran\n"; 2]
    );
}

#[test]
fn a_pipe_is_refused_as_the_time_zone() {
    let machine = Machine::new();
    let pipe = machine.fifo("zone");

    let outcome = finish(
        machine
            .command(["once", "--schedule", RARELY, "job", "true"])
            .env("TZ", pipe),
    );

    outcome.exits(64);
    outcome.stderr_has("in TZ is not a regular file");
}

#[test]
fn a_schedule_without_its_at_sign_or_its_quotes_gets_a_hint() {
    let machine = Machine::new();
    for (line, hint) in [
        ("once --schedule daily job true", "write @daily"),
        ("schedule weekly", "write @weekly"),
        ("once --schedule 30 2 * * * job true", "quotes"),
        ("once --schedule TZ=UTC 30 2 * * * job true", "quotes"),
        ("once --schedule a.txt b.txt a.txt b.txt job true", "quotes"),
        ("schedule 30 2 a.txt a.txt a.txt", "quotes"),
    ] {
        let outcome = machine.redsync(line.split(' '));
        outcome.exits(64);
        outcome.stderr_has(hint);
    }
}
