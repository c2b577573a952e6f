//! Calls that would take a lock in the wrong place are refused, and similar calls that are meant work.

use std::fs;

use redsync_testkit::RedisServer;

use crate::support::{Machine, Outcome, finish};

/// Runs `script` without REDSYNC_NODES_FILE, as a user without any setup does. `$file` is a node.
fn sh(machine: &Machine, script: &str) -> Outcome {
    let file = format!("sqlite://{}", machine.path("node.db").display());
    let mut shell = machine.shell(script);
    finish(shell.env_remove("REDSYNC_NODES_FILE").env("file", file))
}

#[track_caller]
fn assert_refused(outcome: &Outcome, cause: &str) {
    outcome.exits(64);
    outcome.stdout_is("");
    outcome.stderr_has(cause);
}

#[test]
fn once_and_lead_without_nodes_are_refused_each_time() {
    let machine = Machine::new();
    for command in ["once --every 1h", "once --every 1h", "lead --once"] {
        let outcome = sh(&machine, &format!("$redsync {command} -q job echo ran"));
        assert_refused(&outcome, "no nodes are configured");
    }

    let checked = sh(&machine, "$redsync doctor");
    checked.exits(0);
    checked.stdout_has("`once` and `lead` need them");
}

#[test]
fn run_needs_no_nodes_and_once_can_choose_the_user_s_store() {
    let machine = Machine::new();
    let once = "REDSYNC_NODES_FILE=none $redsync once -q --every 1h job echo ran";

    sh(&machine, "$redsync run hello -- echo held").stdout_is("held\n");
    sh(&machine, &format!("{once}; {once}")).stdout_is("ran\n");
    sh(&machine, "$redsync status job").stdout_has("job");
    machine.redsync(["doctor"]).stdout_lacks("need them");
}

#[test]
fn a_lock_that_has_lost_its_nodes_is_refused_until_it_names_its_place() {
    let machine = Machine::new();
    let run = "$redsync run -q backup-2026-12-25 echo ran";
    sh(
        &machine,
        "REDSYNC_NODES=$file $redsync run backup-2026-12-24 true",
    )
    .exits(0);

    assert_refused(&sh(&machine, run), "is REDSYNC_NODES missing?");
    sh(&machine, "$redsync run --node $file backup-2026-12-25 true").exits(0);
    assert_refused(&sh(&machine, run), "is REDSYNC_NODES missing?");

    sh(&machine, &format!("REDSYNC_NODES_FILE=none {run}; {run}")).stdout_is("ran\nran\n");
}

#[test]
fn a_name_whose_number_may_be_a_date_gets_a_warning_when_it_loses_its_place() {
    for (variable, value) in [("REDSYNC_NODES", "$file"), ("REDSYNC_PREFIX", "a:")] {
        let machine = Machine::new();
        let first = format!("{variable}={value} $redsync run dump-0105 true");
        sh(&machine, &first).exits(0);

        let next = sh(&machine, "$redsync run -q dump-0106 true");
        next.exits(0);
        next.stderr_has(&format!("is {variable} missing?"));

        sh(&machine, "$redsync run -q dump-0106 true").stderr_is("");
        sh(&machine, "$redsync run -q dump-0105 true").exits(64);
    }
}

#[test]
fn a_lock_that_has_lost_its_prefix_is_refused_each_time() {
    let machine = Machine::new();
    sh(&machine, "REDSYNC_PREFIX=prod: $redsync run job true").exits(0);

    for _ in 0..2 {
        let outcome = sh(&machine, "$redsync run -q job echo ran");
        assert_refused(&outcome, "is REDSYNC_PREFIX missing?");
        sh(&machine, "$redsync run --prefix '' job true").exits(0);
    }
}

#[test]
fn the_nodes_file_is_a_way_to_drop_the_prefix_only_if_the_nodes_are_from_it() {
    let machine = Machine::new();
    let from_file = "REDSYNC_NODES_FILE=nodes $redsync run job true";
    let trial = format!("echo $file > nodes; REDSYNC_PREFIX=t: {from_file}");
    sh(&machine, &trial).exits(0);

    let from_variable = sh(&machine, "REDSYNC_NODES=$file $redsync run job true");
    from_variable.exits(64);
    from_variable.stderr_lacks("nodes file");

    assert_refused(&sh(&machine, from_file), "write `REDSYNC_PREFIX=`");
    sh(
        &machine,
        &format!("echo REDSYNC_PREFIX= >> nodes; {from_file}"),
    )
    .exits(0);
}

#[test]
fn the_command_that_a_refusal_names_forgets_a_trial() {
    for variable in ["REDSYNC_PREFIX=t:", "REDSYNC_NODES=$file"] {
        let machine = Machine::new();
        let run = "$redsync run job true";
        sh(&machine, &format!("{variable} {run}")).exits(0);

        let refused = sh(&machine, run);
        assert_refused(&refused, "only a trial");
        let forget = refused.stderr.rsplit('`').nth(1).unwrap();

        sh(&machine, &format!("{forget} && {run}")).exits(0);
    }
}

#[test]
fn the_guide_s_trial_uses_no_name_from_the_examples_of_the_help() {
    let guide = include_str!("../../../docs/guides/command.md");
    let (_, call) = guide.split_once("$ redsync run ").unwrap();
    let (name, _) = call.split_once(" -- ").unwrap();

    let help = Machine::new().redsync(["run", "--help"]);

    help.stdout_lacks(&format!(" {name} -"));
}

#[test]
fn a_trial_that_got_no_lock_blocks_no_later_call() {
    let (server, machine) = (RedisServer::start(), Machine::new());
    server.kill();
    let trial = format!("REDSYNC_NODES={} $redsync run --try job true", server.url());
    sh(&machine, &trial).exits(69);

    sh(&machine, "$redsync run job echo ran").stdout_is("ran\n");
}

#[test]
fn a_call_that_found_the_lock_held_is_refused_without_its_nodes() {
    let (server, machine) = (RedisServer::start(), Machine::new());
    server.set("job", "q1Zx+/b4u0r3o0B3m9nD3A==", Some(600_000));
    let call = format!("REDSYNC_NODES={} $redsync run --try job true", server.url());
    sh(&machine, &call).exits(75);

    let outcome = sh(&machine, "$redsync run job echo ran");

    assert_refused(&outcome, "is REDSYNC_NODES missing?");
}

#[test]
fn a_job_that_was_found_done_under_a_prefix_is_refused_without_it() {
    let machine = Machine::new();
    let once = "REDSYNC_NODES=$file $redsync once -q --every 1d job echo ran";
    let elsewhere = format!("XDG_STATE_HOME=$PWD/other REDSYNC_PREFIX=a: {once}");
    sh(&machine, &elsewhere).stdout_is("ran\n");
    sh(&machine, &format!("REDSYNC_PREFIX=a: {once}")).stdout_is("");

    assert_refused(&sh(&machine, once), "is REDSYNC_PREFIX missing?");
}

#[test]
fn an_option_or_an_enclosing_call_leads_to_no_refusal() {
    for script in [
        "$redsync run --node $file job true && $redsync run job true",
        "$redsync run --prefix test: job true && $redsync run job true",
        "$redsync run --node $file --prefix a: outer $redsync run job true && $redsync run job true",
        "REDSYNC_NODES=$file $redsync run job true && $redsync run outer $redsync run job true",
        "REDSYNC_PREFIX='a # b' $redsync run --prefix 'a # b' outer $redsync run job true",
        "REDSYNC_NODES=$file $redsync run job true && $redsync run other true && $redsync ls",
    ] {
        sh(&Machine::new(), script).exits(0);
    }
}

#[test]
fn a_variable_that_would_be_ignored_is_refused() {
    let machine = Machine::new();
    // `doctor` cannot know whether the calls pass a variable on as an option.
    for (name, value, instead, doctor_code) in [
        ("REDSYNC_NODE", "$file", "REDSYNC_NODES", 64),
        ("REDSYNC_URL", "$file", "REDSYNC_NODES", 64),
        ("REDSYNC_PERFIX", "prod:", "REDSYNC_PREFIX", 64),
        ("REDSYNC_EXPIRY", "10m", "--expiry", 0),
        ("REDSYNC_WAIT", "10m", "--wait", 0),
        ("REDSYNC_OWNER", "web-1", "--owner", 0),
    ] {
        let with = |words: &str| sh(&machine, &format!("{name}={value} $redsync {words}"));

        let refused = with("lock -q job");
        assert_refused(&refused, &format!("{name} is set"));
        refused.stderr_has(instead);

        let checked = with("doctor");
        checked.exits(doctor_code);
        checked.stdout_has(name);
        with("status job").exits(0);
    }
}

#[test]
fn a_nested_call_and_a_call_that_takes_no_lock_warn_of_a_mistaken_variable() {
    for (variable, warning) in [
        ("REDSYNC_NODE=$file", "REDSYNC_NODE is set"),
        ("REDSYNC_PREFIX='${S}:'", "REDSYNC_PREFIX seems to contain"),
    ] {
        for (before, call, code) in [
            ("", "status job", 0),
            ("", "leader job", 1),
            ("$redsync run -q outer env", "run -q job true", 0),
        ] {
            let script = format!("{before} {variable} $redsync {call}");
            let outcome = sh(&Machine::new(), &script);
            outcome.exits(code);
            outcome.stderr_has(warning);
        }
    }
}

#[test]
fn a_variable_that_is_passed_on_or_belongs_to_others_is_accepted() {
    for script in [
        "REDSYNC_WAIT= $redsync run job true",
        "REDSYNC_EXPIRY=5 $redsync run --expiry 5s job true",
        "REDSYNC_QUIET=1 $redsync run -nq job true",
        "REDSYNC_WAIT=5 $redsync run --timeout 5s job true",
        "REDSYNC_VERBOSE=0 $redsync run job true",
        "REDSYNC_NODE1=other REDSYNC_NODES=$file $redsync run job true",
        "REDSYNC_PORT=1 REDSYNC_NODE_SERVICE_HOST=a REDSYNC_VERSION=1 $redsync run job true",
        "$redsync run outer env REDSYNC_WAIT=5s $redsync run job true",
    ] {
        sh(&Machine::new(), script).exits(0);
    }
}

#[test]
fn a_misread_line_of_the_nodes_file_is_refused_until_it_is_quoted() {
    let (server, machine) = (RedisServer::start(), Machine::new());
    let with = |prefix: &str, words: &str| {
        let text = format!("{}\nREDSYNC_PREFIX={prefix}\n", server.url());
        fs::write(machine.path("nodes"), text).unwrap();
        sh(
            &machine,
            &format!("REDSYNC_NODES_FILE=nodes $redsync {words}"),
        )
    };

    for _ in 0..2 {
        assert_refused(&with("${A}:", "lock -q job"), "nodes: line 2: a variable");
    }
    let checked = with("${A}:", "doctor -q");
    checked.exits(64);
    checked.stdout_has("nodes: line 2: a variable");

    with("'${A}:'", "lock --expiry 1h job").exits(0);
    assert!(server.get("${A}:job").is_some());
    let listed = with("${A}:", "ls");
    listed.stdout_has("job");
    listed.stderr_has("nodes: line 2: a variable");
    with("${A}:", "unlock --force --yes job").exits(0);
}

#[test]
fn single_quotes_also_keep_a_value_that_has_quotes_of_its_own() {
    let server = RedisServer::start();
    let machine = Machine::new();
    let lock = |value: &str| {
        let text = format!("{}\nREDSYNC_PREFIX={value}\n", server.url());
        fs::write(machine.path("nodes"), text).unwrap();
        sh(
            &machine,
            "REDSYNC_NODES_FILE=nodes $redsync lock --expiry 1h job",
        )
    };

    for value in [
        "'a:' REDSYNC_MAX_EXPIRY='30s'",
        "\"b:\" REDSYNC_MAX_EXPIRY='30s'",
        "'' REDSYNC_MAX_EXPIRY=''",
    ] {
        assert_refused(&lock(value), "put the value in single quotes");

        lock(&format!("'{value}'")).exits(0);
        let prefix = value.trim_matches(['\'', '"', ' ']);
        assert!(server.get(&format!("{prefix}job")).is_some(), "{value}");
    }
}

#[test]
fn the_option_that_a_refused_prefix_names_keeps_the_keys() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    for (variable, prefix) in [
        ("\"a:\" # live", "a:\" # live"),
        ("b:  # live\r", "b:  # live"),
        ("$c: # don't 'touch' ", "$c: # don't 'touch"),
    ] {
        let lock = |option: &str| {
            let script = format!("$redsync lock --expiry 1h {option} job");
            finish(machine.shell(&script).env("REDSYNC_PREFIX", variable))
        };

        let refused = lock("");
        refused.stderr_has("pass `--prefix ");
        let (_, advice) = refused.stderr.split_once("pass `").unwrap();
        let (option, _) = advice.split_once("` to keep").unwrap();

        lock(option).exits(0);
        assert!(server.get(&format!("{prefix}job")).is_some(), "{option}");
    }
}

#[test]
fn a_refused_prefix_is_not_shown_if_it_may_contain_a_password() {
    let script = "REDSYNC_PREFIX='a: REDSYNC_NODES=redis://:hunter2@127.0.0.1' $redsync lock job";
    let outcome = sh(&Machine::new(), script);
    assert_refused(&outcome, "without quotes, blanks and line ends");
    outcome.stderr_lacks("hunter2");
}

#[test]
fn a_nested_call_accepts_any_prefix_from_an_option() {
    let script = "$redsync run --prefix '$a: # b' outer $redsync run job true";
    sh(&Machine::new(), script).exits(0);
}

#[test]
fn at_most_16_nodes_may_be_files() {
    let ls = |count: usize| {
        let nodes: Vec<String> = (0..count).map(|n| format!("--node ${{file}}{n}")).collect();
        sh(&Machine::new(), &format!("$redsync ls {}", nodes.join(" ")))
    };

    assert_refused(&ls(17), "17 sqlite: nodes, but the maximum is 16");
    ls(16).stderr_lacks("maximum");
}

#[test]
fn another_program_s_database_is_refused_unless_it_is_a_store_already() {
    let add_table = |machine: &Machine| {
        let database = rusqlite::Connection::open(machine.path("node.db")).unwrap();
        database.execute_batch("CREATE TABLE orders (id)").unwrap();
    };
    let run = "$redsync run -q --node $file job true";
    let (foreign, shared) = (Machine::new(), Machine::new());
    sh(&shared, run).exits(0);

    add_table(&foreign);
    add_table(&shared);

    sh(&foreign, run).exits(73);
    sh(&shared, run).exits(0);
}

#[test]
fn a_version_in_a_name_is_no_date() {
    let machine = Machine::new();
    sh(
        &machine,
        "REDSYNC_NODES=$file $redsync run image-22.04 true",
    )
    .exits(0);

    sh(&machine, "$redsync run image-24.10 true").exits(0);
}

#[test]
fn a_variable_is_refused_only_if_its_option_would_change_this_call_s_lock() {
    let call = |line: &str| {
        sh(
            &Machine::new(),
            &format!("REDSYNC_NODES_FILE=none {line} job true"),
        )
    };
    for innocent in [
        "REDSYNC_WAIT=10m $redsync run --try",
        "REDSYNC_TRY=1 $redsync run -w5s",
        "REDSYNC_EVERY=1h $redsync once --schedule @yearly",
        "REDSYNC_QUIET=1 $redsync run",
    ] {
        call(innocent).exits(0);
    }

    let refused = call("REDSYNC_WAIT=10m $redsync run --json");
    assert_eq!(refused.stderr_json()["refusal"], "ignored_variable");
}

#[test]
fn a_path_or_a_value_stays_text_in_a_message() {
    let machine = Machine::new();
    fs::write(
        machine.path("a\x1b[31m"),
        format!("sqlite://{}", machine.path("node.db").display()),
    )
    .unwrap();
    fs::write(machine.path("my key;x"), b"0\x03\x02\x01\x03").unwrap();

    let doctor = finish(
        machine
            .command(["doctor"])
            .env("REDSYNC_NODES_FILE", "a\x1b[31m"),
    );
    doctor.stdout_has(r"a\u{1b}[31m");
    doctor.stdout_lacks("\x1b");
    let node = "rediss://127.0.0.1:1?ca=my%20key%3Bx";
    machine
        .redsync(["run", "--node", node, "job", "true"])
        .stderr_has("-in 'my key;x' -out");
    for option in [&["-wa\nsecond"][..], &["--expiry", "a\nsecond=1"]] {
        machine
            .redsync([&["run"], option, &["job", "true"]].concat())
            .stderr_lacks("\nsecond");
    }
}
