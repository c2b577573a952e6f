//! `--prefix` and `REDSYNC_PREFIX`, and keys that are no locks.

use redsync_testkit::RedisServer;

use crate::support::{Machine, finish};

const REDSYNC: &str = env!("CARGO_BIN_EXE_redsync");

#[test]
fn a_lease_is_listed_extended_and_released_under_its_prefix() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let lease = machine.lock("--prefix p: --expiry 1m job");
    let with =
        |prefix, words: &[&str]| finish(machine.command(words).env("REDSYNC_PREFIX", prefix));

    assert!(server.get("p:job").is_some());
    assert!(with("p:", &["ls"]).stdout.starts_with("job "));
    with("q:", &["ls"]).stdout_is("");
    let wrong = with("q:", &["unlock", &lease]);
    assert!(
        wrong.code != Some(0) && wrong.stderr.contains("with the prefix \"q:\""),
        "{wrong}"
    );
    with("p:", &["extend", &lease]).exits(0);
    with("q:", &["unlock", "--prefix", "p:", &lease]).exits(0);
    assert_eq!(server.get("p:job"), None);
}

#[test]
fn a_nested_command_inherits_the_innermost_prefix() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);

    let inner = format!(
        "{REDSYNC} run --prefix q: b -- {REDSYNC} lock --expiry 1m c; {REDSYNC} run a true"
    );
    let outcome = machine.run_sh("--prefix p: a", &inner);

    assert!(server.get("q:c").is_some(), "{outcome}");
    outcome.stderr_has("would deadlock");
}

#[test]
fn a_waiter_behind_other_data_says_so() {
    let server = RedisServer::start();
    server.command(&["SET", "p:orders", r#"{"id":42}"#]);

    let outcome = Machine::with_nodes([&server]).run_sh("-q --prefix p: --wait 3s orders", "true");

    outcome.exits(75);
    outcome.stderr_has("the key \"p:orders\" seems to be no lock");
}

#[test]
fn a_try_on_other_data_says_so_and_does_not_show_it() {
    let server = RedisServer::start();
    server.command(&["SET", "orders", "ann@secret.example"]);

    let outcome = Machine::with_nodes([&server]).run_sh("--json --try orders", "true");

    outcome.exits(75);
    outcome.stderr_has(r#""warning":"no_lock""#);
    outcome.stderr_lacks("secret");
    let error: serde_json::Value =
        serde_json::from_str(outcome.stderr.lines().last().unwrap()).unwrap();
    assert_eq!(error["nodes"][0]["error"], "taken", "{outcome}");
}

#[test]
fn quiet_warns_of_other_data_once_and_again_when_it_changes() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);

    let warnings = ["one", "one", "two"].map(|value| {
        server.command(&["SET", "orders", value]);
        machine
            .run_sh("-q --try orders", "true")
            .stderr
            .contains("seems to be no lock")
    });

    assert_eq!(warnings, [true, false, true]);
}

#[test]
fn a_try_without_a_fence_notices_a_key_that_never_expires() {
    let server = RedisServer::start();
    server.command(&["SET", "orders", "secret"]);

    let outcome = Machine::with_nodes([&server]).run_sh("--no-fence --try orders", "true");

    outcome.stderr_has("the key \"orders\" seems to be no lock");
    outcome.stderr_lacks("secret");
}

#[test]
fn a_quiet_try_is_silent_behind_a_simple_lock_that_expires() {
    let server = RedisServer::start();
    for value in ["4711", "pid 4711 on web-7"] {
        server.command(&["SET", "job", value, "EX", "3600"]);
        for options in ["-q --try job", "-q --no-fence --try job"] {
            let outcome = Machine::with_nodes([&server]).run_sh(options, "true");

            outcome.exits(75);
            outcome.stderr_is("");
        }
    }
}

#[test]
fn a_variable_that_no_shell_has_read_is_refused() {
    let server = RedisServer::start();
    for (prefix, is_suspect) in [
        ("${STAGE}:", true),
        ("prod: # shop", true),
        // As systemd reads `"prod:" # live`.
        ("prod:# live", true),
        ("prod:; live", true),
        ("my shop:", false),
        ("a: REDSYNC_MAX_EXPIRY=9s", true),
        ("{locks}:", false),
        ("shop#1:", false),
    ] {
        let machine = Machine::with_nodes([&server]);
        let with = |words: &[&str]| finish(machine.command(words).env("REDSYNC_PREFIX", prefix));

        with(&["lock", "-q", "--prefix", prefix, "meant"]).stderr_is("");
        let first = with(&["lock", "-q", "--expiry", "1m", "job"]);

        assert_eq!(
            first.stderr.contains("REDSYNC_PREFIX"),
            is_suspect,
            "{first}"
        );
        first.exits(if is_suspect { 64 } else { 0 });
        assert_eq!(server.get(&format!("{prefix}job")).is_none(), is_suspect);
        with(&["ls"]).exits(0);
        with(&["doctor", "-v"]).stdout_has(&format!("prefix: {prefix:?}"));
    }
}
