//! `jobs --retry`, `--skip`, `--pause` and `--resume`, and what calls and monitors then see.

use redsync_testkit::RedisServer;

use crate::support::{Machine, Outcome, finish};

/// Its next time is in 2032.
const RARELY: &str = "TZ=UTC 0 0 29 2 */7";

fn once(machine: &Machine, options: &[&str], name: &str, command: &str) -> Outcome {
    let once = ["once", "--unknown", "run", "--schedule", RARELY];
    machine.redsync([&once, options, &["-c", command, "--", name]].concat())
}

#[test]
fn a_failed_payment_says_so_and_runs_again_after_the_retry_that_it_names() {
    let server = RedisServer::start();
    let [payer, operator] = [(); 2].map(|()| Machine::with_nodes([&server]));
    let pay = |options: &[&str], command| {
        once(
            &payer,
            &[options, &["--at-most-once"]].concat(),
            "pay day",
            command,
        )
    };
    pay(&[], "exit 3").exits(3);

    let skipped = pay(&[], "echo paid");
    skipped.exits(0);
    skipped.stderr_has("\"pay day\" failed on ");
    skipped.stderr_has("`redsync jobs --retry 'pay day'`");
    pay(&["-q"], "echo paid").stderr_is("");

    let ordered = operator.redsync(["jobs", "--retry", "pay day"]);
    ordered.stdout_is(
        "the run of \"pay day\" for 2004-02-29T00:00:00Z is due again; its next call runs it\n",
    );
    pay(&[], "echo paid").stdout_is("paid\n");
    let refused = operator.redsync(["jobs", "--retry", "pay day"]);
    refused.exits(1);
    refused.stderr_has("has succeeded");
}

#[test]
fn a_payment_is_said_to_have_run_only_after_it_has_succeeded() {
    let server = RedisServer::start();
    let [payer, other] = [(); 2].map(|()| Machine::with_nodes([&server]));
    let call = || once(&other, &["--at-most-once"], "pay", "echo paid");
    let finish_payment = payer.fifo("finish");
    let payment = payer.start(
        "once --unknown run --at-most-once --expiry 10m --owner web-1 pay --schedule"
            .split(' ')
            .chain([RARELY, "-c", "echo > started; read _ < finish"]),
    );
    payer.wait_for_file("started");

    let meanwhile = call();

    meanwhile.exits(0);
    meanwhile.stdout_is("");
    meanwhile.stderr_has("\"pay\" started on web-1 ");
    meanwhile.stderr_has("has not succeeded yet");
    other
        .redsync(["status", "pay"])
        .stdout_has(", and started on web-1;");
    other
        .redsync(["ls", "pay:done:*"])
        .stdout_has("  recorded on web-1 ");

    std::fs::write(finish_payment, "\n").unwrap();
    payment.outcome().exits(0);
    call().stderr_has("\"pay\" ran on web-1 ");
    other
        .redsync(["status", "pay"])
        .stdout_has(", and ran on web-1;");
    let _unrelated_holder = other.hold("pay");
    call().stderr_has("\"pay\" ran on web-1 ");
}

#[test]
fn a_pause_shows_in_calls_in_the_list_and_in_metrics() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    once(&machine, &[], "job", "exit 3").exits(3);

    let ordered = machine
        .redsync(["jobs", "--pause", "job", "--for", "3d", "--json"])
        .json();

    let listed = machine.redsync(["jobs", "--check", "--json"]);
    listed.exits(0);
    let job = &listed.json()["jobs"][0];
    assert_eq!(
        (&job["state"], &job["paused"]["until"]),
        (&"paused".into(), &ordered["paused_until"])
    );
    let by = job["paused"]["by"].as_str().unwrap();
    machine
        .redsync(["jobs"])
        .stdout_has(&format!("\n  paused by {by} until 20"));
    let gauge = "redsync_job_paused_until_timestamp_seconds";
    let gauge = format!(
        "{gauge}{{name=\"job\",by=\"{by}\"}} {}\n",
        ordered["paused_until"]
    );
    machine.redsync(["jobs", "--prometheus"]).stdout_has(&gauge);
    machine.redsync(["ls"]).stdout_lacks("order");

    let skipped = once(&machine, &["--skipped", "7"], "job", "echo ran");
    skipped.exits(7);
    skipped.stderr_has(&format!("{by} has paused it until"));
    once(&machine, &["-q"], "job", "echo ran").stderr_is("");
    let resumed = machine.redsync(["jobs", "--resume", "job"]);
    resumed.stdout_starts_with("job \"job\" is not paused; it runs next at 2032-02-29T00:00:00Z");
}

#[test]
fn a_mistake_in_an_order_changes_nothing() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    once(&machine, &[], "job", "true").exits(0);

    for (words, code, cause) in [
        ("--skip jbo", 1, "there is no job \"jbo\""),
        ("--pause jbo --for 1h", 1, "there is no job \"jbo\""),
        ("--pause job", 64, "--for"),
        ("--pause job --for 1ms", 64, "1 s"),
        ("--skip job --for 1h", 64, "--for"),
        ("--skip job --resume job", 64, "--resume"),
        ("--skip job other", 64, "--skip"),
    ] {
        let refused = machine.redsync(["jobs"].into_iter().chain(words.split(' ')));
        refused.exits(code);
        refused.stderr_has(cause);
    }
    assert!(!server.keys().iter().any(|key| key.contains("order")));
}

#[test]
fn a_user_who_may_not_read_the_order_runs_the_job_and_is_told() {
    let server = RedisServer::start();
    let keys = ["~job", "~job:done:at:*", "~job:redsync-*", "~{*"];
    server.command(
        &[
            &["ACL", "SETUSER", "ann", "on", ">pw", "+@all", "&*"],
            &keys[..],
        ]
        .concat(),
    );
    let url = server.url().replace("://", "://ann:pw@");
    let machine = Machine::with_nodes([&server]);

    let call = once(&machine, &["--node", &url], "job", "echo ran");

    call.stdout_is("ran\n");
    call.stderr_has("may not read the keys that say so");
    machine
        .redsync(["jobs", "--check", "--node", &url, "job"])
        .exits(0);
    let doctor = machine.redsync(["doctor", "--node", &url]);
    doctor.stdout_has("ACL SETUSER ann '~job:done:*'");
}

#[test]
fn a_failed_payment_that_the_server_has_lost_is_unknown_until_a_retry() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let pay = || {
        machine.redsync([
            "once",
            "--at-most-once",
            "--schedule",
            RARELY,
            "job",
            "echo",
            "paid",
        ])
    };
    once(&machine, &["--at-most-once"], "job", "exit 3").exits(3);
    server.command(&["FLUSHALL"]);

    pay().stdout_is("");

    let listed = machine.redsync(["jobs", "--check", "--json"]);
    listed.exits(1);
    assert_eq!(listed.json()["jobs"][0]["state"], "unknown");
    machine
        .redsync(["jobs", "--prometheus"])
        .stdout_has("{name=\"job\"} 1078012800\n");
    machine.redsync(["jobs", "--retry", "job"]).exits(0);
    pay().stdout_is("paid\n");
    machine.redsync(["jobs", "--check"]).exits(0);
}

#[test]
fn the_machine_that_gives_a_pause_remembers_it_and_its_end() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let pay = || {
        machine.redsync([
            "once",
            "--at-most-once",
            "--unknown",
            "run",
            "--every",
            "1d",
            "job",
            "echo",
            "paid",
        ])
    };
    pay().exits(0);

    machine
        .redsync(["jobs", "--pause", "job", "--for", "3d"])
        .exits(0);
    server.command(&["FLUSHALL"]);
    pay().stderr_has("remembers that it is paused");

    machine.redsync(["jobs", "--resume", "job"]).exits(0);
    pay().stdout_is("paid\n");
}

#[test]
fn a_resumption_names_what_it_has_ended() {
    let machine = Machine::new();
    once(&machine, &[], "job", "true").exits(0);
    machine.redsync(["jobs", "--skip", "job"]).exits(0);
    machine
        .redsync(["jobs", "--pause", "job", "--for", "1d"])
        .exits(0);

    let [first, second] = [(); 2].map(|()| machine.redsync(["jobs", "--resume", "job"]));

    first.stdout_has("its pause until");
    first.stdout_lacks("skip");
    second.stdout_has("the skip of its run for 2032-02-29T00:00:00Z is taken back");
}

#[test]
fn an_order_for_a_pattern_fails_but_not_one_for_a_name_with_brackets() {
    let machine = Machine::new();
    once(&machine, &[], "report-a", "exit 3").exits(3);

    for order in ["--retry", "--resume"] {
        for pattern in ["report-*", "report-[ab]", "other-*"] {
            let refused = machine.redsync(["jobs", order, pattern]);
            refused.exits(1);
            refused.stderr_has("only the list takes a pattern");
        }
        machine.redsync(["jobs", order, "send[eu]"]).exits(0);
    }
    machine
        .redsync(["jobs", "--pause", "send[eu]", "--for", "1d"])
        .exits(1);
}

#[test]
fn without_scan_only_the_retry_of_a_job_with_a_period_fails() {
    let server = RedisServer::start();
    server.command(&["ACL", "SETUSER", "default", "-scan"]);
    let machine = Machine::with_nodes([&server]);
    machine
        .redsync(["once", "--every", "1d", "sweep", "true"])
        .exits(0);
    once(&machine, &[], "job", "exit 3").exits(3);

    let refused = machine.redsync(["jobs", "--retry", "sweep"]);

    refused.exits(1);
    refused.stderr_has("SCAN");
    machine.redsync(["jobs", "--retry", "job"]).exits(0);
    machine.redsync(["jobs", "--resume", "sweep"]).exits(0);
}

#[test]
fn status_shows_no_run_that_a_retry_has_voided() {
    let machine = Machine::new();
    once(&machine, &["--at-most-once"], "job", "exit 3").exits(3);
    let last_run = || machine.redsync(["status", "--json", "job"]).json()["last_run"].clone();
    assert!(!last_run().is_null());

    machine.redsync(["jobs", "--retry", "job"]).exits(0);

    assert!(last_run().is_null());
}

#[test]
fn an_order_goes_by_the_time_zone_of_the_jobs_callers() {
    let machine = Machine::new();
    // The first of these times is in winter, and the second in summer.
    let mut call = machine.command(["once", "--schedule", "0 12 1 2,8 *", "job", "true"]);
    finish(call.env("TZ", "Europe/Berlin")).exits(0);

    let mut skip = machine.command(["jobs", "--skip", "job", "--json"]);
    let ordered = finish(skip.env("TZ", "UTC")).json();

    let hour = |member: &str| ordered[member].as_u64().unwrap() % 86_400 / 3_600;
    assert_eq!(hour("scheduled") + hour("next"), 11 + 10);
}

#[test]
fn a_payment_that_a_signal_has_stopped_keeps_its_record_and_is_listed_as_failed() {
    let machine = Machine::new();
    let script = "trap 'exit 0' TERM; echo $$ > began; while sleep 0.05; do :; done";
    let paying = machine.start([
        "once",
        "--at-most-once",
        "--unknown",
        "run",
        "--schedule",
        RARELY,
        "job",
        "-c",
        script,
    ]);
    machine.wait_for_file("began");

    paying.signal(rustix::process::Signal::TERM);

    paying.outcome().exits(0);
    once(&machine, &["--at-most-once"], "job", "echo paid").stdout_is("");
    machine.redsync(["jobs"]).stdout_has("stopped by SIGTERM");
    machine.redsync(["jobs", "--retry", "job"]).exits(0);
}

#[test]
fn a_refused_order_names_the_key_that_holds_other_data() {
    for (key, command) in [("job:done:order", "LPUSH"), ("job:done:order:1", "SET")] {
        let server = RedisServer::start();
        let machine = Machine::with_nodes([&server]);
        once(&machine, &[], "job", "true").exits(0);
        machine.redsync(["jobs", "--resume", "job"]).exits(0);
        server.command(&["DEL", key]);
        server.command(&[command, key, "other"]);

        let refused = machine.redsync(["jobs", "--pause", "job", "--for", "1d"]);

        refused.stderr_has(&format!("\"{key}\" is already used for other data"));
    }
}

#[test]
fn without_nodes_a_retry_or_a_resumption_of_an_unknown_job_is_refused_and_stores_nothing() {
    let machine = Machine::new();
    let order = |order, name| {
        finish(
            machine
                .command(["jobs", order, name])
                .env_remove("REDSYNC_NODES_FILE"),
        )
    };
    once(&machine, &[], "known", "false").exits(1);

    for action in ["--retry", "--resume"] {
        order(action, "known").exits(0);
        let refused = order(action, "pay");

        refused.exits(1);
        refused.stderr_has("there is no job \"pay\"");
    }
    machine
        .redsync(["status", "--exit-code", "pay:done:order"])
        .exits(1);
    machine.redsync(["jobs", "--resume", "pay"]).exits(0);
}
