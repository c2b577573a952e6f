//! Nodes from a file.

use std::fs;

use crate::support::{Machine, Outcome, Running, finish};
use redsync_testkit::{RedisServer, servers};
use rustix::process::Signal;
use serde_json::{Value, json};

#[test]
fn redsync_reads_the_file_as_people_save_it() {
    let servers = servers(2);
    let [a, b] = [0, 1].map(|at| servers[at].url());
    let windows = format!("\u{feff}# nodes\r\n{a}\r\n\r\n{b}\r\n");
    for bytes in [
        format!("{a}\n{b}").into_bytes(),
        format!("{a}\r{b}\r").into_bytes(),
        format!("  \"{a}\" # ops@work's\n“{b}”,\t#was {a}\n#{b}\n").into_bytes(),
        format!("export REDSYNC_NODES='{a},{b}'\n").into_bytes(),
        [b"# Z\xfcrich\n", format!("{a}\n{b}\n").as_bytes()].concat(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into_bytes(),
    ] {
        let outcome = with_file(&bytes, "$redsync ls --json");
        let listed: Value = serde_json::from_str(&outcome.stdout).unwrap_or_default();
        assert_eq!(
            listed["asked"],
            json!([a, b]),
            "{}: {outcome}",
            bytes.escape_ascii()
        );
    }
}

#[test]
fn a_file_in_another_encoding_is_refused_with_the_cause() {
    let text = "redis://127.0.0.1:1\n";
    let utf_32 = "\u{feff}".chars().chain(text.chars()).map(u32::from);
    for bytes in [
        b"redis://:Z\xfcrich@127.0.0.1:1\n".to_vec(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        utf_32.flat_map(u32::to_le_bytes).collect(),
    ] {
        let outcome = with_file(&bytes, "$redsync ls");
        outcome.exits(64);
        outcome.stderr_has("line 1 is neither UTF-8 nor UTF-16 with a byte order mark");
    }
}

#[test]
fn a_faulty_file_runs_no_command_and_shows_no_password() {
    // Root reads every file, unless it gives up its capabilities.
    let unreadable = if rustix::process::geteuid().is_root() {
        "chmod 0 nodes; setpriv --bounding-set=-all --inh-caps=-all"
    } else {
        "chmod 0 nodes;"
    };
    for (text, before, said) in [
        ("", "", "nodes: it names no node"),
        (
            "127.0.0.1:1,password=hunter2 #b,ssl=True\n",
            "",
            "may belong to a path or password",
        ),
        (
            "# redis://:hunter2@127.0.0.1:1\n",
            "",
            "nodes: it names no node",
        ),
        (
            "\n'redis://:hunter2@127.0.0.1:1",
            "",
            "nodes: line 2: it has an unclosed quote",
        ),
        ("redis://:hunter2@127.0.0.1:port", "", "nodes: line 1: "),
        ("hunter2", "", "nodes: line 1: "),
        ("REDSYNC_PREFIX=a:", "", "nodes: it names no node"),
        ("prefix=hunter2", "", "write REDSYNC_PREFIX=VALUE"),
        ("--max-expiry 30s", "", "write REDSYNC_MAX_EXPIRY=VALUE"),
        ("REDSYNC_PREFIX='hunter2 #b'", "", "an unclosed quote"),
        (
            "REDSYNC_PREFIX=a redis://:hunter2@127.0.0.1:1",
            "",
            "has a space",
        ),
        (
            "REDSYNC_PREFIX=a\nREDSYNC_PREFIX=b",
            "",
            "line 2: an earlier line",
        ),
        (
            "REDSYNC_PASSWORD=hunter2",
            "",
            "line 1: it is not a setting",
        ),
        ("REDSYNC_RESTART_GUARD=hunter2", "", "it must be on or off"),
        ("", "rm nodes;", "cannot read the nodes in nodes"),
        (
            "",
            "rm nodes; mkdir nodes;",
            "cannot read the nodes in nodes",
        ),
        ("", unreadable, "add this user to the file's group"),
        ("", "truncate -s 1M nodes;", "longer than 64 KiB"),
        ("", "REDSYNC_NODES_FILE=", "does not name a readable file"),
        (
            "",
            "REDSYNC_NODES_FILE=redis://:hunter2@127.0.0.1:1",
            "does not name a readable file",
        ),
    ] {
        for command in ["run -q job echo ran", "doctor"] {
            let outcome = with_file(text, &format!("{before} $redsync {command}"));
            assert_eq!(
                (outcome.code, &*outcome.stdout),
                (Some(64), ""),
                "{text} {before}: {outcome}"
            );
            assert!(
                outcome.stderr.contains(said) && !outcome.stderr.contains("hunter2"),
                "{said}: {outcome}"
            );
        }
    }
}

#[test]
fn a_command_uses_the_file_without_a_password_in_its_environment() {
    let server = RedisServer::builder().password("hunter2").start();
    for script in [
        "$redsync run job -c 'env; cd /; $redsync status other'",
        "$redsync run --node sqlite://$PWD/a.db job $redsync status other",
        "REDSYNC_NODES_FILE=none $redsync run --node sqlite://$PWD/a.db job env REDSYNC_NODES_FILE=$PWD/nodes $redsync status other",
    ] {
        let outcome = with_file(server.url(), script);
        assert!(
            outcome
                .stdout
                .contains(&format!("{} (from /", server.address())),
            "{script}: {}",
            outcome.stderr
        );
        assert!(!outcome.stdout.contains("hunter2"), "{script}");
    }
}

#[test]
fn doctor_names_the_file_and_warns_if_all_can_read_its_password() {
    let closed = RedisServer::builder()
        .persistent()
        .password("hunter2")
        .start();
    let open = RedisServer::builder().persistent().start();
    for (server, mode, quiet, code) in [
        (&closed, 644, "-q", 1),
        (&closed, 640, "", 0),
        (&open, 644, "", 0),
    ] {
        let outcome = with_file(
            server.url(),
            &format!("chmod {mode} nodes; $redsync doctor {quiet}"),
        );
        outcome.exits(code);
        outcome.stdout_starts_with("nodes from nodes\n");
        outcome.stdout_lacks("hunter2");
        assert_eq!(
            outcome.stdout.contains("chmod 0640 nodes"),
            code == 1,
            "{outcome}"
        );
    }
}

#[test]
fn the_settings_of_the_file_apply_to_its_nodes_as_people_write_them() {
    let server = RedisServer::start();
    for line in [
        "REDSYNC_PREFIX=prod:",
        "export REDSYNC_PREFIX='prod:' # ours",
        "\u{feff} REDSYNC_PREFIX = “prod:”\r",
    ] {
        server.flushall();
        let file = format!(
            "{line}\n{}\nREDSYNC_MAX_EXPIRY=30s\nREDSYNC_CONFIRM_GRANTS=on\n",
            server.url()
        );
        let outcome = with_file(
            file,
            "$redsync lock -v job && $redsync doctor; $redsync lock --restart-guard on --expiry 1m other",
        );
        assert!(server.pttl("prod:job") > 0, "{line}: {outcome}");
        let shown = "settings: REDSYNC_PREFIX=\"prod:\", REDSYNC_RESTART_GUARD=off, REDSYNC_MAX_EXPIRY=30s, \
                     REDSYNC_CONFIRM_GRANTS=on\n";
        outcome.stderr_has(shown);
        outcome.stdout_has(shown);
        assert_eq!(
            outcome.code,
            Some(64),
            "the last expiry is too long: {outcome}"
        );
    }
}

#[test]
fn a_call_that_departs_from_the_settings_of_the_file_warns() {
    let [server, other] = [(); 2].map(|()| RedisServer::start());
    let file = format!("{}\nREDSYNC_PREFIX=prod:\n", server.url());
    for (call, on, key, warns) in [
        (
            "$redsync lock --prefix test:".to_owned(),
            &server,
            "test:job",
            true,
        ),
        (
            "REDSYNC_PREFIX=test: $redsync lock".to_owned(),
            &server,
            "test:job",
            true,
        ),
        (
            "REDSYNC_PREFIX=prod: $redsync lock".to_owned(),
            &server,
            "prod:job",
            false,
        ),
        ("$redsync lock --prefix ''".to_owned(), &server, "job", true),
        (
            format!("$redsync lock --node {}", server.url()),
            &server,
            "job",
            true,
        ),
        (
            format!("$redsync lock --node {}", other.url()),
            &other,
            "job",
            false,
        ),
    ] {
        on.flushall();
        let outcome = with_file(&file, &format!("{call} -q job"));
        assert!(on.pttl(key) > 0, "{call}: {outcome}");
        assert_eq!(
            outcome
                .stderr
                .contains("nodes has REDSYNC_PREFIX=\"prod:\", but"),
            warns,
            "{call}: {outcome}"
        );
    }
}

#[test]
fn unlock_with_another_prefix_does_not_claim_that_the_lease_has_ended() {
    let machine = Machine::new();
    let outcome = machine.redsync(["unlock", &machine.lock("--expiry 10m --prefix prod: job")]);
    outcome.exits(1);
    outcome.stderr_has("with another --prefix");
}

/// Runs `script` on a machine whose file `nodes` has these bytes.
fn with_file(bytes: impl AsRef<[u8]>, script: &str) -> Outcome {
    let machine = Machine::new();
    fs::write(machine.path("nodes"), bytes).unwrap();
    finish(machine.shell(script).env("REDSYNC_NODES_FILE", "nodes"))
}

#[test]
fn a_signal_ends_the_wait_for_a_file_that_is_a_pipe() {
    let machine = Machine::new();
    let pipe = machine.fifo("nodes");
    let running = Running::start(
        machine
            .command(["run", "job", "true"])
            .env("REDSYNC_NODES_FILE", "nodes"),
    );
    // This returns when redsync has opened the other end.
    let _writer = fs::OpenOptions::new().write(true).open(pipe).unwrap();

    running.signal(Signal::TERM);

    running.outcome().exits(143);
}
