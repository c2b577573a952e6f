//! Refusals name their cause, are short, and are safe to paste.

use std::fs;

use crate::support::{Machine, finish};
use redsync_testkit::{RedisServer, ms, servers};

#[test]
fn a_long_expiry_is_refused_with_the_documented_phrase_and_the_commands_option() {
    let outcome = Machine::new().run_sh(
        "--restart-guard on --expiry 1h --max-expiry 10s backup",
        "true",
    );

    outcome.exits(64);
    for phrase in ["longer than max_expiry", "raise --max-expiry", "--max-hold"] {
        outcome.stderr_has(phrase);
    }
}

#[test]
fn a_refusal_by_young_servers_names_the_option_that_prolongs_it() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers).with_default_restart_guard();
    for option in ["--expiry", "--lock-delay", "--max-expiry"] {
        let outcome = machine.redsync(["lock", "--try", option, "1h", "deploy"]);
        let lines: Vec<&str> = outcome.stderr.lines().collect();
        outcome.exits(69);
        assert_eq!(lines.len(), 2, "{outcome}");
        assert!(
            lines[0].contains(&format!("because of {option},")) && lines[1].contains("shorter"),
            "{outcome}"
        );
        assert!(
            outcome.stderr.matches("failed over").count() == 1
                && !outcome.stderr.contains("doctor"),
            "{outcome}"
        );
    }
}

#[test]
fn a_refusal_says_that_a_server_may_only_be_new_to_redsync() {
    let server = RedisServer::start();
    let machine =
        Machine::with_urls(&format!("{}?failover=1s", server.url())).with_default_restart_guard();
    let outcome = machine.run_sh("--try job", "true");
    outcome.exits(69);
    assert_eq!(
        outcome.stderr.matches("new to redsync").count(),
        1,
        "{outcome}"
    );
    outcome.stderr_has("is new to redsync, or recently restarted or failed over, so it grants");
}

#[test]
fn a_habit_from_another_tool_gets_the_right_advice() {
    let machine = Machine::new();
    for (line, code, advice) in [
        ("release job", 64, "`redsync unlock LEASE`"),
        ("run -n 9", 64, r#"exec redsync run -n job -- "$0" "$@""#),
        ("status d*", 0, "`redsync ls 'd*'`"),
    ] {
        let outcome = machine.redsync(line.split(' '));
        outcome.exits(code);
        outcome.stderr_has(advice);
    }
    machine.redsync(["status", "-q", "d*"]).stderr_is("");
}

#[test]
fn doctor_names_the_option_of_the_restart_guard() {
    let cluster = redsync_testkit::Cluster::start();
    let url = format!("{}?failover=off", cluster.url());
    let machine = Machine::with_urls(&url).with_default_restart_guard();
    machine.redsync(["doctor"]).stderr_has("--restart-guard on");
}

#[test]
fn a_refusal_names_the_line_of_the_nodes_file() {
    let machine = Machine::new();
    fs::write(
        machine.path("nodes"),
        "# nodes\r\nredis://127.0.0.1:1\r\n\r\nredsi://127.0.0.1:2\r\n",
    )
    .unwrap();
    for command in ["ls", "doctor"] {
        let outcome = finish(
            machine
                .command([command])
                .env("REDSYNC_NODES_FILE", "nodes"),
        );
        outcome.exits(64);
        outcome.stderr_starts_with("redsync: nodes: line 4: ");
    }
}

#[test]
fn calls_that_take_no_lock_check_no_expiry() {
    let machine = Machine::new();
    let lease = machine.lock("--expiry 1h --lock-delay 1m long");
    machine.lock("--expiry 1h job");
    for words in [
        &["ask", "job"][..],
        &["status", "job"],
        &["ls"],
        &["unlock", "--force", "--yes", "job"],
        &["unlock", &lease],
    ] {
        let mut command = machine.command(words);
        let outcome = finish(
            command
                .env("REDSYNC_MAX_EXPIRY", "1s")
                .env("REDSYNC_RESTART_GUARD", "on"),
        );
        assert_eq!(outcome.code, Some(0), "{words:?}: {outcome}");
    }
    machine
        .redsync(["run", "--try", "long", "--and", "job", "true"])
        .exits(0);
}

#[test]
fn a_suggested_command_quotes_the_name() {
    let (machine, name) = (Machine::new(), "a $(touch x)");
    let _holder = machine.start([
        "run",
        "--slots",
        "2",
        name,
        "-c",
        "echo > held; exec sleep 60",
    ]);
    machine.wait_for_file("held");
    for (words, word) in [
        (&["run", name][..], "`redsync run 'a $(touch x)' COMMAND`"),
        (&["run", "--", name], "NAME -- 'a $(touch x)' "),
        (
            &[name, "true"],
            "`redsync run [OPTIONS] 'a $(touch x)' COMMAND`",
        ),
        (&["ask", name], " '{a $(touch x)}:redsync:slot:0' "),
    ] {
        machine.redsync(words).stderr_has(word);
    }
}

#[test]
fn each_variable_may_have_blanks_and_quotes_around_it() {
    let machine = Machine::new();
    fs::write(
        machine.path("nodes"),
        format!("sqlite://{}\n", machine.path("named.db").display()),
    )
    .unwrap();
    for form in ["X\r", " X ", "\"X\"", "\u{feff}'X'\n"] {
        let mut command = machine.command(["run", "-v", "--expiry", "9s", "job", "true"]);
        for (variable, value) in [
            ("REDSYNC_NODES_FILE", "nodes"),
            ("REDSYNC_MACHINE", "0"),
            ("REDSYNC_RESTART_GUARD", "on"),
            ("REDSYNC_CONFIRM_GRANTS", "ON"),
            ("REDSYNC_MAX_EXPIRY", "5s"),
        ] {
            command.env(variable, form.replace('X', value));
        }
        let outcome = finish(&mut command);
        outcome.stderr_has("named.db");
        outcome.stderr_has("max_expiry (5s)");
    }
}

#[test]
fn limits_are_checked_before_any_node_is_asked() {
    let server = RedisServer::start();
    server.pause();
    let (machine, long) = (Machine::with_nodes([&server]), "x".repeat(1020));
    let nodes: Vec<String> = (0..257)
        .map(|number| format!("--node={}/{number}", server.url()))
        .collect();
    let many: Vec<&str> = ["ls"]
        .into_iter()
        .chain(nodes.iter().map(String::as_str))
        .collect();
    for (words, cause) in [
        (
            &["run", "--slots", "2147483647", "a", "true"][..],
            "more than 256",
        ),
        (
            &["run", "--slots", "3", &long, "true"],
            "it has 1020 bytes; for a semaphore, the maximum is 1007",
        ),
        (&["ask", "a", &long], "invalid reason: it has 1020 bytes"),
        (&many, "257 nodes, but the maximum is 256"),
    ] {
        let outcome = machine.redsync(words);
        outcome.exits(64);
        outcome.stderr_has(cause);
        assert!(
            outcome.net < ms(2500),
            "a connection takes 3 s to fail: {outcome}"
        );
    }
    server.resume();
}

#[test]
fn a_refusal_shortens_long_input() {
    let machine = Machine::new();
    for long in ["x".repeat(50_000), "x y".repeat(20_000)] {
        for line in [
            "run --expiry X a true",
            "run --owner=X a true",
            "run -q a X",
            "X",
            "X true",
            "run X",
        ] {
            let outcome = machine.redsync(line.split(' ').map(|word| word.replace('X', &long)));
            assert!(
                outcome.code != Some(0) && (20..2_400).contains(&outcome.stderr.len()),
                "{line}: {outcome}"
            );
        }
    }
}

#[test]
fn a_usage_error_hides_a_password_that_it_would_quote_or_cut() {
    let machine = Machine::new();
    for password in ["hunter\"2", "hunter\\2", "hunter'$2", &"hunter".repeat(99)] {
        let url = format!("redis://:{password}@127.0.0.1:1");
        for line in ["X status job", "run X", "run job -c true X", "run -- X job"] {
            let outcome = machine.redsync(line.split(' ').map(|word| word.replace('X', &url)));
            outcome.exits(64);
            outcome.stderr_lacks("hunter");
        }
    }
}

#[test]
fn a_usage_error_hides_a_password_that_it_would_trim_or_escape() {
    let machine = Machine::new();
    for url in [
        "redis://:hunter2@127.0.0.1:1\r",
        "redis://:hunter\"2@127.0.0.1:1",
        "redis://:hunter\u{1}2@127.0.0.1:1",
        "redis://:hunter\n'2@127.0.0.1:1",
        "redis://:hunter\u{ff12}@127.0.0.1:1",
    ] {
        let outcome = machine.redsync(["run", "--expiry", url, "job", "true"]);
        outcome.exits(64);
        outcome.stderr_lacks("hunter");
    }
}

#[test]
fn nodes_that_fail_for_one_reason_share_one_sentence() {
    let servers = servers(3);
    servers[1..].iter().for_each(RedisServer::kill);
    let machine = Machine::with_nodes(&servers);

    for command in [
        "run --try job true",
        "leader job",
        "ask job",
        "unlock --force job",
    ] {
        let outcome = machine.redsync(command.split(' '));

        outcome.exits(69);
        // The nodes are listed in the order of their failures.
        let has_sentence = [(1, 2), (2, 1)].iter().any(|&(first, second)| {
            outcome.stderr.contains(&format!(
                " {} and {} have the same error (cannot connect: connection refused)\n",
                servers[first].url(),
                servers[second].url()
            ))
        });
        assert!(has_sentence, "{outcome}");
    }
}

#[test]
fn jobs_says_why_it_does_not_list_a_job_without_a_schedule() {
    let machine = Machine::new();
    machine
        .redsync(["once", "--every", "1h", "cleanup", "true"])
        .exits(0);

    machine
        .redsync(["jobs"])
        .stderr_has("only jobs with --schedule are listed");
}
