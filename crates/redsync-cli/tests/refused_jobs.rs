//! Mistakes in a job's name, command or schedule that redsync refuses, and similar calls that work.

use redsync::clock::{Clock, SystemClock};
use redsync_testkit::RedisServer;
use rustix::process::Signal;

use crate::support::{Machine, Outcome, finish};

/// Calls `once` with a schedule whose next time no test reaches.
fn once(machine: &Machine, words: &[&str]) -> Outcome {
    let start = ["once", "-q", "--schedule", "TZ=UTC 0 0 29 2 */7"];
    machine.redsync([&start[..], words].concat())
}

#[test]
fn a_name_with_an_invisible_edge_takes_no_lock() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for (name, cause) in [
        ("job\r", "ends with a carriage return"),
        ("\u{feff}job", "begins with a byte order mark"),
        ("job ", "ends with a blank"),
    ] {
        let job = once(&machine, &[name, "true"]);
        job.stderr_has("just before the next scheduled time");
        let second_name = machine.redsync(["run", "--and", name, "other", "true"]);
        for outcome in [job, second_name, machine.redsync(["lock", name])] {
            outcome.exits(64);
            outcome.stderr_has(cause);
        }
    }
    assert_eq!(server.keys(), Vec::<String>::new());
}

#[test]
fn a_blank_may_be_inside_a_name_and_a_refused_name_can_be_released() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    machine.redsync(["run", "two words", "true"]).exits(0);

    server.set("job\r", "q1Zx+/b4u0r3o0B3m9nD3A==", Some(600_000));
    machine.redsync(["status", "--exit-code", "job\r"]).exits(0);
    machine
        .redsync(["unlock", "--force", "--yes", "job\r"])
        .exits(0);
}

#[test]
fn a_program_in_place_of_the_name_is_refused() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for outcome in [
        once(&machine, &["--", "sh", "-c", "true"]),
        once(&machine, &["--", "python3.11", "-c", "true"]),
        once(&machine, &["/bin/bash", "-c", "true"]),
        machine.redsync(["run", "--", "sh", "-c", "true"]),
    ] {
        outcome.exits(64);
        outcome.stderr_has("the lock's name seems to be missing");
    }
}

#[test]
fn a_job_may_be_named_after_its_program() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for outcome in [
        once(&machine, &["psql", "-c", "echo ran"]),
        once(&machine, &["flush", "-c", "echo ran"]),
        once(&machine, &["prices/fish", "-c", "echo ran"]),
        once(&machine, &["--", "node1", "-c", "echo ran"]),
        once(&machine, &["sh", "--", "sh", "-c", "echo ran"]),
        machine.redsync(["run", "sh", "-c", "echo ran"]),
    ] {
        outcome.stdout_is("ran\n");
    }
}

#[test]
fn a_redirection_of_bash_is_refused_under_dash() {
    let outcome =
        Machine::new().redsync(["run", "-q", "job", "dash", "-c", "echo ran; true &>log"]);
    outcome.exits(64);
    outcome.stdout_is("");
    outcome.stderr_has("write `>FILE 2>&1`");
}

#[test]
fn that_redirection_works_under_bash_and_as_quoted_text() {
    let machine = Machine::new();
    for (shell, text) in [("bash", "true &>log"), ("dash", "echo '&>' >log 2>&1")] {
        machine.redsync(["run", "job", shell, "-c", text]).exits(0);
    }
}

#[test]
fn an_empty_shell_text_is_refused_but_an_empty_argument_is_not() {
    let machine = Machine::new();
    for text in ["", " \n"] {
        let outcome = machine.redsync(["run", "job", "-c", text]);
        outcome.exits(64);
        outcome.stderr_has("the text of -c is empty");
    }
    machine.redsync(["run", "job", "echo", "-c", ""]).exits(0);
}

/// Sends `signal` to a job that then exits with 0. Returns that call, and whether the next one runs.
fn interrupt(option: &str, signal: Signal) -> (Outcome, bool) {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "trap 'exit 0' TERM USR1; echo yes > began; while :; do sleep 0.05; done";
    let call = [
        "once",
        option,
        "--schedule",
        "TZ=UTC 0 0 29 2 */7",
        "--unknown",
        "run",
        "job",
        "-c",
    ];

    let running = machine.start(call.into_iter().chain([script]));
    machine.wait_for_file("began");
    running.signal(signal);
    let outcome = running.outcome();

    let next = machine.redsync(call.into_iter().chain(["echo ran"]));
    (outcome, next.stdout == "ran\n")
}

#[test]
fn a_job_that_exits_with_0_on_sigterm_runs_again() {
    let (outcome, runs_again) = interrupt("-q", Signal::TERM);
    outcome.exits(143);
    outcome.stderr_has("exited with 0 after SIGTERM, so it counts as failed");
    assert!(runs_again);
}

#[test]
fn a_job_that_is_asked_to_stop_by_sigterm_runs_again() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "trap 'exit 0' TERM; echo yes > began; while :; do sleep 0.05; done";
    let schedule = "--schedule=TZ=UTC 0 0 29 2 */7";
    let call = [
        "once",
        "--ask-signal=TERM",
        schedule,
        "--unknown=run",
        "job",
        "-c",
    ];

    let running = machine.start(call.into_iter().chain([script]));
    machine.wait_for_file("began");
    machine.redsync(["ask", "job"]).exits(0);
    running.outcome().exits(143);

    let next = machine.redsync(call.into_iter().chain(["echo ran"]));
    next.stdout_is("ran\n");
}

#[test]
fn a_job_stays_done_after_another_signal_or_with_at_most_once() {
    for (option, signal) in [("-q", Signal::USR1), ("--at-most-once", Signal::TERM)] {
        let (outcome, runs_again) = interrupt(option, signal);
        outcome.exits(0);
        assert!(!runs_again, "{option}");
    }
}

/// The fifth Monday of February: 2016, and then 2044.
const FIFTH_MONDAY: &str = "TZ=UTC 0 0 * 2 mon#5";

#[test]
fn a_new_job_for_one_day_of_the_month_waits_for_that_day() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let call = || {
        machine.redsync([
            "once",
            "-q",
            "--schedule",
            FIFTH_MONDAY,
            "job",
            "echo",
            "ran",
        ])
    };

    let (first, second) = (call(), call());

    first.stderr_has("this is not its day");
    second.stderr_lacks("this is not its day");
    for outcome in [first, second] {
        outcome.exits(0);
        outcome.stdout_is("");
    }
}

#[test]
fn such_a_job_runs_with_unknown_run_and_its_failure_is_made_up() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let call =
        |words: &[&str]| machine.redsync([&["once", "--schedule", FIFTH_MONDAY], words].concat());

    call(&["--unknown", "run", "job", "-c", "exit 3"]).exits(3);
    call(&["job", "echo", "ran"]).stdout_is("ran\n");
}

#[test]
fn weekdays_that_quartz_counts_otherwise_are_refused_with_both_readings() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let schedule = "0 0 9 ? * 2-6";
    for outcome in [
        machine.redsync(["schedule", schedule]),
        machine.redsync(["once", "-q", "--schedule", schedule, "job", "true"]),
    ] {
        outcome.exits(64);
        outcome.stderr_has("2-6 is tue-sat in cron, and mon-fri in Quartz");
    }
}

#[test]
fn weekdays_work_as_names_and_as_the_numbers_of_a_crontab() {
    let machine = Machine::new();
    for schedule in ["0 0 9 ? * sat", "0 9 * * 6"] {
        machine
            .redsync(["schedule", schedule])
            .stdout_starts_with("Sat ");
    }
}

/// Calls a job that is due in each minute of this hour and the next in UTC, and in no other.
fn call_in_zones(prefix: &str, zone: &str, cron_zone: &str) -> Outcome {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let hour = SystemClock.wall_micros() / 3_600_000_000;
    let schedule = format!("{prefix}* {},{} * * *", hour % 24, (hour + 1) % 24);
    let mut command = machine.command(["once", "--schedule", &schedule, "job", "true"]);
    finish(command.env("TZ", zone).env("CRON_TZ", cron_zone))
}

#[test]
fn a_call_at_a_time_that_only_cron_tz_has_is_refused() {
    let outcome = call_in_zones("", "Asia/Tokyo", "UTC");
    outcome.exits(64);
    outcome.stderr_has("write --schedule 'TZ=UTC * ");
    outcome.stderr_has("if your cron ignores CRON_TZ, as Debian's does, unset it");
}

#[test]
fn cron_tz_may_be_empty_or_ignored_or_repeated_in_the_schedule() {
    call_in_zones("", "Asia/Tokyo", "").exits(0);
    call_in_zones("", "UTC", "Asia/Tokyo").exits(0);
    call_in_zones("TZ=UTC ", "Asia/Tokyo", "UTC").exits(0);
}

#[test]
fn a_call_at_a_time_that_only_a_year_as_the_sixth_field_gives_is_refused() {
    let call = |schedule: &str| {
        Machine::new().redsync(["once", "--json", "--schedule", schedule, "job", "true"])
    };
    // With a year, this is every minute. With seconds, it is one distant hour.
    let hour = ((SystemClock.wall_micros() / 3_600_000_000 + 12) % 24).max(1);
    let ambiguous = format!("TZ=UTC * * {hour} * 1-7 *");

    for year in ["*", "?", "2027"] {
        let refused = call(&format!("TZ=UTC * * {hour} * 1-7 {year}"));
        assert_eq!(refused.stderr_json()["refusal"], "year_as_sixth_field");
    }
    for meant in [
        ambiguous.trim_end_matches('*'),
        &format!("{ambiguous} *"),
        &format!("TZ=UTC * * {hour} * 1-7 0-6"),
        "*/10 * * * * *",
    ] {
        call(meant).exits(0);
    }
}

#[test]
fn force_with_yes_leaves_the_data_of_an_application() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for (value, expiry) in [
        ("41", None),
        (r#"{"paid":true}"#, Some(600_000)),
        ("md5:0123456789abcdef0123456789abcdef", None),
    ] {
        server.set("order", value, expiry);

        let outcome = machine.redsync(["unlock", "--force", "--yes", "order"]);

        outcome.exits(64);
        outcome.stderr_has("at a terminal without --yes");
        assert_eq!(server.get("order").as_deref(), Some(value));
    }
}

#[test]
fn force_with_yes_removes_a_value_from_the_go_module() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let value = r#"{"host": "web-1"}:0123456789abcdef0123456789abcdef"#;
    server.set("job", value, Some(600_000));

    machine
        .redsync(["unlock", "--force", "--yes", "job"])
        .exits(0);

    assert_eq!(server.get("job"), None);
}

#[test]
fn force_with_yes_removes_any_value_that_is_in_the_ledger() {
    let server = RedisServer::builder()
        .config("maxmemory", "100mb")
        .config("maxmemory-policy", "volatile-lru")
        .start();
    let machine = Machine::with_nodes([&server]);
    let client = redsync::Redsync::builder().urls(server.url()).build();
    let mutex = client
        .unwrap()
        .mutex("job")
        .expiry(redsync_testkit::secs(600));
    let mutex = mutex.token_fn(|| "worker-7".to_owned());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let _ = runtime.block_on(async { mutex.lock().await.unwrap().into_lease() });
    server.set("order", "worker-7", Some(600_000));

    let force = |name| machine.redsync(["unlock", "--force", "--yes", name]);

    // On a majority, the name is data.
    let others = redsync_testkit::servers(2);
    for other in &others {
        other.set("job", "41", None);
    }
    Machine::with_nodes([&server, &others[0], &others[1]])
        .redsync(["unlock", "--force", "--yes", "job"])
        .exits(64);
    force("job").exits(0);
    force("order").exits(64);
    assert_eq!(server.keys(), ["order"]);
}

#[test]
fn a_url_with_a_password_is_refused_as_a_name_and_not_shown() {
    let machine = Machine::new();
    let calls = [
        "run URL true",
        "run a --and URL true",
        "lead URL true",
        "once --every 1h URL true",
        "lock URL",
        "hold URL",
        "leader URL",
        "ask URL",
        "status URL",
        "ls URL",
        "unlock --force URL",
        "jobs URL",
        "jobs --retry URL",
        "jobs --forget URL",
    ];
    for url in [
        "redis://app:hunter2@127.0.0.1:1",
        "valkeys://127.0.0.1:1?password=hunter2",
    ] {
        for call in calls {
            let refused = machine.redsync(call.split(' ').map(|word| word.replace("URL", url)));
            refused.exits(64);
            refused.stderr_has("--node");
            refused.stderr_lacks("hunter2");
        }
    }
    for name in ["redis://app@127.0.0.1:1", "https://app:x@127.0.0.1:1"] {
        machine.redsync(["run", name, "true"]).exits(0);
    }
}
