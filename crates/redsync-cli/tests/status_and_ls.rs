//! `status`, `ls` and `--version`.

use crate::support::{Machine, finish};
use redsync::clock::{Clock, SystemClock};
use redsync_testkit::{RedisServer, servers};
use serde_json::Value;

#[test]
fn status_shows_the_holder_its_request_time_and_whether_it_renews() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let _holder =
            machine.start_sh("--owner web-1:20 backup", "echo held > held; exec sleep 60");
        machine.wait_for_file("held");
        let text = machine.redsync(["status", "backup"]);
        let begin = "backup is held by web-1:20, renewing (free in ";
        text.stdout_starts_with(begin);
        text.stdout_has(" unless renewed), requested ");
        text.stdout_has(" s ago (20");
        text.stdout_has("Z)");
        let json = machine.redsync(["status", "--json", "backup"]).json();
        assert_eq!(
            (&json["state"], &json["renews"], &json["owner"]),
            (&"held".into(), &true.into(), &"web-1:20".into())
        );
        let (since, now) = (
            json["since_ms"].as_u64().unwrap(),
            SystemClock.wall_micros() / 1000,
        );
        assert!(since <= now && now - since < 60_000, "{json}");
        assert!(
            json["since"].as_str().unwrap().ends_with('Z') && json["time_left_ms"].is_u64(),
            "{json}"
        );

        machine.lock("--owner web-2:7 --expiry 1h report");
        let text = machine.redsync(["status", "report"]);
        text.stdout_starts_with("report is held by web-2:7 for another 59 min ");
        text.stdout_has(", not renewed automatically, requested ");
        assert_eq!(
            machine.redsync(["status", "--json", "report"]).json()["renews"],
            false
        );
    }
}

#[test]
fn status_omits_unknown_facts_of_another_librarys_lock() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    server.set("backup", "q1Zx+/b4u0r3o0B3m9nD3A==", Some(60_000));
    let text = machine.redsync(["status", "backup"]);
    text.stdout_starts_with("backup is held by token q1Zx+/b4u0r3o0B3… for another 5");
    text.stdout_lacks("renewing");
    text.stdout_lacks("requested");
    let json = machine.redsync(["status", "--json", "backup"]).json();
    for member in ["since_ms", "since", "renews", "owner"] {
        assert_eq!(json[member], Value::Null, "{member}");
    }
}

#[test]
fn status_exit_code_reports_the_state() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    for (server, token) in servers.iter().zip(["ann", "bob", "cem"]) {
        server.set("contended", token, Some(600_000));
    }
    machine.lock("--expiry 1h held");
    for (name, code, state) in [
        ("held", 0, "held"),
        ("free", 1, "free"),
        ("contended", 75, "contended"),
    ] {
        let plain = machine.redsync(["status", name]);
        plain.exits(0);
        let as_json = machine.redsync(["status", "--exit-code", "--json", name]);
        as_json.exits(code);
        assert_eq!(as_json.json()["state"], state, "{as_json}");
    }
    servers[0].kill();
    servers[1].kill();
    let unknown = machine.redsync(["status", "--exit-code", "held"]);
    unknown.exits(69);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /dev/full")]
fn a_failed_status_exit_code_differs_from_every_answer() {
    let machine = Machine::new();
    machine.lock("--expiry 1h held");
    for (script, said) in [
        (
            "exec $redsync status --exit-code held > /dev/full",
            "cannot write to stdout: ",
        ),
        (
            "ulimit -n 8; exec $redsync status --exit-code held",
            "raise the limit (ulimit -n)",
        ),
    ] {
        let outcome = finish(&mut machine.shell(script));
        outcome.exits(71);
        outcome.stderr_has(said);
        let plain = finish(&mut machine.shell(&script.replace(" --exit-code", "")));
        plain.exits(1);
    }
}

#[test]
fn status_does_not_claim_renewal_if_max_hold_is_one_expiry() {
    let machine = Machine::new();
    let _limited = machine.start_sh(
        "--expiry 20s --max-hold 20s limited",
        "echo in > limited; exec sleep 60",
    );
    let _longer = machine.start_sh(
        "--expiry 20s --max-hold 40s longer",
        "echo in > longer; exec sleep 60",
    );
    for (name, said) in [
        ("limited", ", not renewed automatically, "),
        ("longer", ", renewing (free in "),
    ] {
        machine.wait_for_file(name);
        let text = machine.redsync(["status", "-q", name]);
        text.stdout_has(said);
        let json = machine.redsync(["status", "-q", "--json", name]).json();
        assert_eq!(json["renews"], name == "longer", "{json}");
    }
}

#[test]
fn status_reports_a_free_lock_as_withheld_after_a_restart() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    let text = machine.redsync(["status", "--exit-code", "backup"]);
    text.stdout_starts_with("backup is free, but cannot be taken yet");
    text.exits(75);
    let as_json = machine.redsync(["status", "--json", "backup"]);
    assert_eq!(as_json.json()["state"], "withheld", "{as_json}");
    as_json.exits(0);
}

#[test]
fn ls_prints_one_line_for_each_held_lock() {
    let nodes = servers(3);
    for machine in [Machine::new(), Machine::with_nodes(&nodes)] {
        let none = machine.redsync(["ls", "--quiet"]);
        none.exits(0);
        none.stdout_is("");
        none.stderr_is("");
        assert!(
            machine
                .redsync(["ls"])
                .stderr
                .contains("redsync: no lock is held; redsync asked ")
        );
        let none = machine.redsync(["ls", "nightly-*"]);
        none.stderr_has("redsync: no held lock matches; redsync asked ");

        let _holder = machine.start_sh(
            "--owner web-1:20 nightly-a",
            "echo held > held; exec sleep 60",
        );
        machine.wait_for_file("held");
        machine.lock("--owner web-2:7 --expiry 1h --no-fence nightly-bb");
        machine.lock("--expiry 1h other");
        let released = machine.lock("--expiry 1h released");
        machine.redsync(["unlock", &released]).exits(0);
        // `unlock` does not wait for a slow node, and `ls --json` would list the lease there.
        nodes
            .iter()
            .for_each(|node| drop(node.command(&["DEL", "released"])));

        let text = machine.redsync(["ls", "nightly-*"]);
        let lines: Vec<&str> = text.stdout.lines().collect();
        text.exits(0);
        assert_eq!(lines.len(), 2, "{text}");
        assert!(
            lines[0].starts_with("nightly-a   web-1:20  requested ")
                && lines[0].contains("  renewing (")
                && lines[0].contains(" s left)  fence "),
            "{text}"
        );
        assert!(
            lines[0].contains("  fence 1") && lines[0].ends_with("  no waiters"),
            "{text}"
        );
        assert!(
            lines[1].starts_with("nightly-bb  web-2:7   requested ")
                && lines[1].contains("  59 min "),
            "{text}"
        );
        assert!(
            lines[1].contains(" left  ") && lines[1].contains("  no fence "),
            "{text}"
        );

        let json = machine.redsync(["ls", "--json"]).json();
        let names: Vec<&str> = json["locks"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|lock| lock["name"].as_str())
            .collect();
        assert_eq!(names, ["nightly-a", "nightly-bb", "other"], "{json}");
        assert_eq!(
            (&json["complete"], &json["failed"]),
            (&true.into(), &Value::Array(Vec::new())),
            "{json}"
        );
        let first = &json["locks"][0];
        assert_eq!(
            (&first["renews"], &first["state"], &first["waiting"]),
            (&true.into(), &"held".into(), &0.into())
        );
        assert!(
            first["fence"].is_u64() && json["locks"][1]["fence"].is_null(),
            "{json}"
        );
    }
}

#[test]
fn ls_shows_the_number_of_waiters() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let _holder = machine.hold("backup");
    let _waiters = [
        machine.start_sh("backup", "true"),
        machine.start_sh("backup", "true"),
    ];
    redsync_testkit::wait_until("both wait", crate::support::SOON, || {
        server.waiting("backup") == 2
    });
    let text = machine.redsync(["ls"]);
    assert!(text.stdout.trim_end().ends_with("  2 waiters"), "{text}");
}

#[test]
fn ls_says_what_leases_mean_that_are_no_locks() {
    let machine = Machine::new();
    machine
        .redsync(["once", "--every", "1h", "report", "--", "true"])
        .exits(0);
    let _holder = machine.hold("backup");
    machine.redsync(["ask", "backup"]).exits(0);

    let text = machine.redsync(["ls"]);

    let lines: Vec<&str> = text.stdout.lines().collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert!(
        lines[0].starts_with("backup  ") && lines[0].ends_with("  no waiters"),
        "{text}"
    );
    assert!(
        lines[1].starts_with("backup:asked:") && lines[1].ends_with("  asks to release the lock"),
        "{text}"
    );
}

#[test]
fn ls_shows_the_run_records_of_jobs_only_on_request() {
    let machine = Machine::new();
    machine.redsync([
        "once", "--every", "1h", "--owner", "web-1", "report", "--", "true",
    ]);

    let plain = machine.redsync(["ls"]);

    plain.stdout_is("");
    plain.stderr_has("no lock is held");
    for request in ["report:done:*", "--all", "-v"] {
        let records = machine.redsync(["ls", request]);
        records.stdout_starts_with("report:done:3600:");
        records.stdout_has("  recorded on web-1 ");
    }
    assert!(
        machine
            .redsync(["ls", "--json"])
            .stdout
            .contains("report:done:3600:")
    );
}

#[test]
fn one_long_name_does_not_widen_the_other_lines_of_ls() {
    let machine = Machine::new();
    for name in ["a", "bb", &"n".repeat(1_000)] {
        machine.lock(&format!("--expiry 1h {name}"));
    }

    let text = machine.redsync(["ls"]);

    text.stdout_starts_with("a   ");
    assert_eq!(
        text.stdout.lines().filter(|line| line.len() < 200).count(),
        2,
        "{text}"
    );
}

#[test]
fn ls_hides_other_keys_and_all_shows_possible_locks() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    machine.lock("--expiry 1h ours");
    server.set("session", "user=42", Some(600_000));
    server.set("setting", "on", None);
    server.set("cached page", &"x".repeat(100_000), Some(600_000));
    server.command(&["RPUSH", "list", "a"]);
    server.command(&["ZADD", "{list}:redsync:line", "1", "a"]);
    // A redsync client waits for another library's lock, which has no expiry.
    server.set("foreign", "token", None);
    let _waiter = machine.start_sh("foreign", "true");
    redsync_testkit::wait_until("it waits", crate::support::SOON, || {
        server.waiting("foreign") == 1
    });

    let names = |arguments: &[&str]| -> Vec<String> {
        let outcome = machine.redsync(arguments);
        outcome.exits(0);
        let first = |line: &str| line.split_once("  ").unwrap().0.to_owned();
        outcome.stdout.lines().map(first).collect()
    };
    assert_eq!(names(&["ls"]), ["foreign", "ours"]);
    assert_eq!(names(&["ls", "--all"]), ["foreign", "ours", "session"]);
    assert!(
        machine
            .redsync(["ls", "foreign"])
            .stdout
            .contains("  never expires  ")
    );
}

#[test]
fn ls_shows_contended_locks_only_with_verbose() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    let lease = machine.lock_on_all(&servers, "--owner web-1 --expiry 1h backup");
    let token = servers[0].get("backup").unwrap();
    servers[1].command(&["DEL", "backup"]);
    servers[2].set("backup", &token.replace("web-1", "web-2"), Some(600_000));
    let quiet = machine.redsync(["ls"]);
    assert_eq!(
        (quiet.code, quiet.stdout.as_str()),
        (Some(0), ""),
        "{lease}: {quiet}"
    );
    quiet.stderr_has("redsync: 1 name has leases on a minority of nodes only; -v shows them");
    let all = machine.redsync(["ls", "-v"]);
    all.stdout_is("backup  contended: web-1, web-2\n");
    let json = machine.redsync(["ls", "--json"]).json();
    assert_eq!(
        (&json["locks"][0]["state"], &json["locks"][0]["holder"]),
        (&"contended".into(), &Value::Null)
    );
}

#[test]
fn ls_needs_a_majority_and_reports_failed_nodes() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    machine.lock_on_all(&servers, "--expiry 1h backup");
    servers[0].kill();
    let outcome = machine.redsync(["ls"]);
    outcome.exits(0);
    assert_eq!(outcome.stdout.lines().count(), 1, "{outcome}");
    outcome.stderr_has(&servers[0].url());
    servers[1].kill();
    let outcome = machine.redsync(["ls"]);
    outcome.exits(69);
    outcome.stdout_is("");
    let as_json = machine.redsync(["ls", "--json"]);
    as_json.exits(69);
    assert_eq!(
        as_json.json()["failed"].as_array().unwrap().len(),
        2,
        "{as_json}"
    );
}

#[test]
fn ls_escapes_control_characters_in_names_and_owners() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let digits = "0123456789abcdef0123456789abcdef01234567";
    server.set(
        "\x1b[31mred\r\n",
        &format!("{digits}@web\x1b]0;x\x07"),
        Some(600_000),
    );
    let outcome = machine.redsync(["ls"]);
    outcome.stdout_starts_with(r"$'\033[31mred\r\n'  web\u{1b}]0;x\u{7}  ");
    assert_eq!(outcome.stdout.lines().count(), 1, "{outcome}");
}

#[test]
fn ls_refuses_an_empty_pattern_with_64() {
    let outcome = Machine::new().redsync(["ls", ""]);
    outcome.exits(64);
    outcome.stderr_has("invalid pattern: it is empty; * matches every name");
}

#[test]
fn ls_searches_many_keys_without_blocking_the_server() {
    let server = RedisServer::builder()
        .config("enable-debug-command", "yes")
        .start();
    let machine = Machine::with_nodes([&server]);
    server.command(&["DEBUG", "POPULATE", "3000", "session"]);
    machine.lock("--expiry 1h backup");
    let before = server.command_counts(["keys", "scan", "evalsha"]);
    let outcome = machine.redsync(["ls"]);
    outcome.stdout_starts_with("backup  ");
    outcome.exits(0);
    let after = server.command_counts(["keys", "scan", "evalsha"]);
    assert!(
        after[0] == before[0] && after[1] >= before[1] + 5,
        "small steps, and never KEYS: {after:?}"
    );
    assert!(
        after[2] >= before[2] + 30,
        "few keys in each script: {after:?}"
    );
}

#[test]
fn version_shows_what_a_bug_report_needs() {
    let machine = Machine::new();
    for flag in ["--version", "-V"] {
        let outcome = machine.redsync([flag]);
        let lines: Vec<&str> = outcome.stdout.lines().collect();
        outcome.exits(0);
        assert_eq!(lines.len(), 2, "{outcome}");
        assert!(
            lines[0].starts_with(concat!("redsync ", env!("CARGO_PKG_VERSION"), " (")),
            "{outcome}"
        );
        assert!(lines[0].contains(std::env::consts::ARCH), "{outcome}");
        assert!(
            lines[1].contains("tls") && lines[1].contains("SQLite 3."),
            "{outcome}"
        );
    }
}
