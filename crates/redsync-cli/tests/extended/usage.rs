//! Usage errors, the help, and secrets that redsync never prints.

use crate::help::subcommands;
use crate::support::{Machine, finish};
use redsync_testkit::RedisServer;
use serde_json::json;

#[test]
fn a_usage_error_exits_with_64_and_suggests_a_correction() {
    let machine = Machine::new();
    for (arguments, said) in [
        ("run --expiry 8 backup -- true", "8 has no unit; write 8s"),
        ("run --expiry 0s backup -- true", "zero"),
        ("run --expiry 1ms backup -- true", "invalid expiry"),
        ("run --wait soon backup -- true", "write 500ms, 8s"),
        ("run --try --wait 1s backup -- true", "--wait"),
        ("run", "<NAME>"),
        ("run", "Usage: redsync run "),
        ("run backup", "Usage: redsync run "),
        ("rum backup -- true", "try '--help'"),
        ("run -c true", "<NAME>"),
        (
            "run -- true",
            "there is no lock name before `--`; write `redsync run NAME -- true …`",
        ),
        (
            "run --try -- true -f x",
            "there is no lock name before `--`",
        ),
        (
            "run backup",
            "there is no command to run under lock \"backup\"; write `redsync run backup COMMAND`",
        ),
        (
            "run backup --",
            "there is no command to run under lock \"backup\"",
        ),
        (
            "run backup -c",
            "a value is required for '--command <TEXT>'",
        ),
        (
            "run backup -c true false",
            "\"false\" follows the lock's name, but -c TEXT is the whole command",
        ),
        (
            "run -c true backup -- false",
            "-c TEXT is the whole command",
        ),
        ("run --tyr backup -- true", "unexpected argument '--tyr'"),
        ("run --tyr backup true", "unexpected argument '--tyr'"),
        ("run backup --tyr true", "unexpected argument '--tyr' found"),
        (
            "run backup --exipry 1s true",
            "tip: a similar argument exists: '--expiry'",
        ),
        (
            "status --nod x backup",
            "tip: a similar argument exists: '--node'",
        ),
        ("run backup -f true", "unexpected argument '-f'"),
        ("run -E 256 backup true", "256 is not in 0..=255"),
        ("lock -E -1 backup", "unexpected argument '-1'"),
        ("lock --conflict-exit-code=taken backup", "'taken'"),
        (
            "run -q -v backup true",
            "--quiet and --verbose cannot be used together",
        ),
        (
            "-q run backup --verbose true",
            "--quiet and --verbose cannot be used together",
        ),
        ("run --owner= backup -- true", "invalid owner"),
        (
            "run {x}:redsync:line -- true",
            "invalid name: it contains \"}:redsync:\"",
        ),
        (
            "lock --no-fence {x}:redsync:fence",
            "invalid name: it contains \"}:redsync:\"",
        ),
        (
            "status {a}:1:redsync:tagged:line",
            "invalid name: it contains \":redsync:tagged:\"",
        ),
        (
            "unlock redsync:8000:%7Bx%7D%3Aredsync%3Afence:17",
            "invalid name: it contains \"}:redsync:\"",
        ),
        ("rum backup -- true", "did you mean `run`?"),
        ("lock", "<NAME>"),
        ("completions tcsh", "tcsh"),
        ("extend garbage", "invalid lease"),
        ("unlock redsync:8000:backup", "cut off"),
        ("unlock ", "the lease is empty; did `redsync lock` fail?"),
        ("extend ", "the lease is empty; did `redsync lock` fail?"),
        ("status --node 127.0.0.1:6379 backup", "it has no scheme"),
        (
            "status --node http://127.0.0.1 backup",
            "http:// is not a supported scheme; use redis://HOST, rediss://HOST, valkey://HOST, redis+unix:///PATH, \
             redis+sentinel://HOST,…/NAME, redis+cluster://HOST,… or sqlite:///PATH\n",
        ),
        (
            "status --node memory: backup",
            "exists only within one process",
        ),
        (
            "status --node Memory:x backup",
            "exists only within one process",
        ),
        (
            "status --node redis://127.0.0.1:1 --node redis://127.0.0.1:1 backup",
            "listed twice",
        ),
    ] {
        let outcome = machine.redsync(arguments.split(' '));
        outcome.exits(64);
        outcome.says(said);
        outcome.stdout_is("");
    }
    let nameless = machine.redsync(["run", "", "--", "true"]);
    nameless.exits(64);
    nameless.stderr_has("invalid name: it is empty");
}

#[test]
fn a_usage_error_forges_no_line_and_turns_no_option_into_a_name() {
    let machine = Machine::new();
    let forged = machine.redsync(["run", "--expiry", "a\nredsync: forged", "job", "true"]);
    forged.stderr_lacks("\nredsync: forged");
    let mistyped = machine.redsync(["run", "--bogus", "job", "--", "true"]);
    mistyped.stderr_lacks("-- --bogus");
}

#[test]
fn a_usage_error_is_one_json_object_under_json() {
    let outcome = Machine::new().redsync(["--json", "status", "--tyr", "backup"]);

    outcome.exits(64);
    let mut error = outcome.stderr_json();
    let message = error["message"].take();
    assert_eq!(message, "unexpected argument '--tyr' found");
    let rest = json!({ "error": "usage", "message": null, "nodes": [], "remedy": null });
    assert_eq!(error, rest);
}

#[test]
fn redsync_prints_its_help_on_stdout_and_without_arguments_on_stderr() {
    let machine = Machine::new();
    let bare = machine.redsync::<&str>([]);
    bare.exits(64);
    bare.stdout_is("");
    let help = machine.redsync(["--help"]);
    help.exits(0);
    help.stderr_is("");
    assert_eq!(bare.stderr, machine.redsync(["-h"]).stdout);
    for part in [
        "redsync run backup -- pg_dump",
        "Exit codes:",
        "Environment:",
    ] {
        assert!(help.stdout.contains(part), "no {part:?} in {help}");
    }
    let version = machine.redsync(["--version"]);
    version.exits(0);
    version.stdout_starts_with("redsync 0.");
}

#[test]
fn completions_and_the_manual_page_contain_the_commands() {
    let machine = Machine::new();
    for (arguments, entry) in [
        ("completions bash", "redsync,NAME)"),
        ("completions zsh", "'NAME:"),
        ("completions fish", "-a \"NAME\""),
        ("man", ".SS \"redsync NAME\""),
    ] {
        let outcome = machine.redsync(arguments.split(' '));
        outcome.exits(0);
        outcome.stderr_is("");
        for command in subcommands() {
            outcome.stdout_has(&entry.replace("NAME", &command));
        }
        for option in ["expiry", "barging", "fence"] {
            outcome.stdout_has(option);
        }
    }
}

#[test]
fn the_help_hides_the_watchdogs_argument() {
    let machine = Machine::new();
    for arguments in [
        "--help",
        "run --help",
        "man",
        "completions bash",
        "completions zsh",
        "completions fish",
        "__wat",
    ] {
        let outcome = machine.redsync(arguments.split(' '));
        let said = format!("{}{}", outcome.stdout, outcome.stderr);
        assert!(!said.contains("__watch"), "{arguments}: {outcome}");
    }
}

#[test]
fn run_reads_confirm_grants_from_the_environment() {
    let machine = Machine::new();
    for (value, code) in [("maybe", 64), ("on", 0), ("off", 0), ("", 0)] {
        let mut command = machine.command(["run", "-q", "backup", "--", "true"]);
        let outcome = finish(command.env("REDSYNC_CONFIRM_GRANTS", value));
        outcome.exits(code);
        let said = "redsync: REDSYNC_CONFIRM_GRANTS is \"maybe\"; it must be on or off\n";
        assert_eq!(
            outcome.stderr,
            if code == 64 { said } else { "" },
            "{value}: {outcome}"
        );
    }
}

#[test]
fn an_invalid_switch_in_the_environment_exits_with_64_and_lists_the_values() {
    let machine = Machine::new();
    for value in ["maybe", "1", "o n"] {
        let mut command = machine.command(["run", "backup", "--", "true"]);
        let outcome = finish(command.env("REDSYNC_RESTART_GUARD", value));
        outcome.exits(64);
        let said = format!("redsync: REDSYNC_RESTART_GUARD is {value:?}; it must be on or off\n");
        assert_eq!(outcome.stderr, said, "{outcome}");
        // The option overrides the variable, so redsync does not check the variable.
        let mut command =
            machine.command(["run", "-q", "--restart-guard", "on", "backup", "--", "true"]);
        finish(command.env("REDSYNC_RESTART_GUARD", value)).exits(0);
    }
    let option = machine.redsync(["status", "--restart-guard", "maybe", "backup"]);
    option.exits(64);
    option.stderr_has("[possible values: on, off]");
}

#[test]
fn redsync_never_prints_a_password() {
    const PASSWORD: &str = "hunter2";
    let server = RedisServer::builder().password("another").start();
    let wrong = format!("redis://:{PASSWORD}@127.0.0.1:{}", server.port());
    let lease = "redsync:8000:backup:5f1c@web-2%3A311";
    for url in [
        wrong.as_str(),
        "redis://:hunter2@127.0.0.1:1",
        "redis://:hunter2@127.0.0.1:notaport",
        "redis://user:hun@ter2hunter2@127.0.0.1:1",
        "rediss://:hunter2@127.0.0.1:1",
        "redis+unix:///no/such.sock?password=hunter2",
        "http://:hunter2@127.0.0.1",
        ":hunter2@127.0.0.1",
        "memory:hunter2@x",
    ] {
        let by_environment = Machine::with_urls(url);
        let by_option = Machine::new();
        for arguments in [
            vec!["run", "--try", "backup", "--", "true"],
            vec!["lock", "--wait", "200ms", "backup"],
            vec!["status", "backup"],
            vec!["status", "--json", "backup"],
            vec!["unlock", "--json", lease],
            vec!["--help"],
            vec!["run", "--help"],
        ] {
            let mut with_option = vec!["--node", url];
            with_option.extend(&arguments);
            for outcome in [
                by_environment.redsync(&arguments),
                by_option.redsync(&with_option),
            ] {
                let said = format!("{}{}", outcome.stdout, outcome.stderr);
                assert!(!said.contains(PASSWORD), "{url}, {arguments:?}: {outcome}");
                assert!(
                    !said.is_empty() && !said.contains("panic"),
                    "{url}, {arguments:?}: {outcome}"
                );
            }
        }
    }
}

#[test]
fn redsync_hides_a_password_in_a_misplaced_argument() {
    let machine = Machine::new();
    for url in [
        "redis://:hunter2@127.0.0.1",
        "redis+unix:///s?password=hunter2",
        "password=hunter2",
        "redis://:an  hunter2@x",
    ] {
        let option = format!("--nod={url}");
        for arguments in [
            vec![url],
            vec!["run", url],
            vec!["run", "backup", "-c", "true", url],
            vec!["run", "backup", "--tyr", url, "true"],
            vec!["run", &option, "backup", "--", "true"],
            vec!["run", "--expiry", url, "backup", "--", "true"],
            vec!["completions", url],
            vec!["unlock", url],
            vec!["--json", url],
        ] {
            let outcome = machine.redsync(&arguments);
            outcome.exits(64);
            outcome.stderr_lacks("hunter2");
        }
    }
}

#[test]
fn run_hides_the_password_of_a_url_in_the_commands_place() {
    let outcome =
        Machine::new().redsync(["run", "-q", "backup", "redis://:hunter2@127.0.0.1", "true"]);
    outcome.exits(127);
    outcome.stderr_has("not found");
    outcome.stderr_lacks("hunter2");
}

#[test]
fn a_password_may_contain_a_percent_encoded_comma() {
    let server = RedisServer::builder().password("a,b@c").start();
    assert!(server.url().contains(":a%2Cb%40c@"), "{}", server.url());
    let outcome = Machine::with_nodes([&server]).run_sh("--try backup", "exit 3");
    outcome.exits(3);
    assert!(Machine::new().redsync(["man"]).stdout.contains("%2C"));
}

#[test]
fn local_locks_follow_the_xdg_specification() {
    let machine = Machine::new();
    let mut command = machine.command(["lock", "backup"]);
    let outcome = finish(command.env("XDG_STATE_HOME", "relative"));
    outcome.exits(0);
    assert!(machine.path(".local/state/redsync/locks.db").exists());
    assert!(!machine.path("relative").exists());

    let mut command = machine.command(["lock", "backup"]);
    let outcome = finish(command.env_remove("HOME").env_remove("XDG_STATE_HOME"));
    outcome.exits(73);
    outcome.stderr_has("neither HOME nor XDG_STATE_HOME");

    let mut command = machine.command(["lock", "backup"]);
    let outcome = finish(command.env("XDG_STATE_HOME", "/dev/null/such"));
    outcome.exits(73);
    outcome.stderr_has("cannot create /dev/null/such/redsync");
}

#[test]
fn a_mistyped_subcommand_is_not_offered_as_a_lock() {
    let machine = Machine::new();
    for (typo, meant) in [
        ("rnu", "run"),
        ("stauts", "status"),
        ("unlok", "unlock"),
        ("oncee", "once"),
    ] {
        let outcome = machine.redsync([typo, "backup", "--", "true"]);
        outcome.exits(64);
        outcome.stderr_has(&format!("did you mean `{meant}`?"));
        outcome.stderr_has("[OPTIONS] NAME COMMAND");
    }
    machine
        .redsync(["job", "--", "true"])
        .stderr_has("[OPTIONS] job COMMAND");
}

#[test]
fn the_hint_for_a_pattern_that_looks_like_an_option_works() {
    let machine = Machine::new();
    machine
        .redsync(["status", "--", "-rf*"])
        .stderr_has("`redsync ls -- '-rf*'`");
    machine.redsync(["ls", "--", "-rf*"]).exits(0);
}
