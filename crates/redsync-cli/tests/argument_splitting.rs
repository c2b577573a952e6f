//! The border between redsync's own arguments and the command's.

use crate::support::{Machine, finish};
use redsync_testkit::RedisServer;

#[test]
fn the_command_begins_at_the_first_word_after_the_name_that_is_no_option() {
    let machine = Machine::new();
    for arguments in [
        "run -q job printf %s. --try -q -f x --node y -- z -h",
        "run job -q printf %s. --try -q -f x --node y -- z -h",
        "run -q job --expiry 9s --owner me printf %s. --try -q -f x --node y -- z -h",
        "-q run job -- printf %s. --try -q -f x --node y -- z -h",
        "run --try job -q -- printf %s. --try -q -f x --node y -- z -h",
    ] {
        let outcome = machine.redsync(arguments.split(' '));
        outcome.exits(0);
        outcome.stderr_is("");
        outcome.stdout_is("--try.-q.-f.x.--node.y.--.z.-h.");
    }
}

#[test]
fn after_two_dashes_the_command_may_begin_with_a_dash() {
    let outcome = Machine::new().redsync(["run", "-q", "job", "--", "--try"]);
    outcome.exits(127);
    outcome.stderr_is("redsync: command \"--try\" not found\n");
}

#[test]
fn help_after_the_commands_name_belongs_to_the_command() {
    let machine = Machine::new();
    let outcome = machine.redsync(["run", "-q", "job", "echo", "--help", "me"]);
    outcome.exits(0);
    outcome.stdout_is("--help me\n");
    let outcome = machine.redsync(["run", "-q", "job", "--help"]);
    outcome.stdout_has("Usage: redsync run [OPTIONS] NAME [--] COMMAND [ARGS]...");
}

#[test]
fn run_accepts_a_shell_text_before_or_after_the_name() {
    let machine = Machine::new();
    let text = "echo \"$REDSYNC_NAME $#\"; exit 3";
    for arguments in [
        vec!["run", "-q", "job", "-c", text],
        vec!["run", "-c", text, "-q", "job"],
        vec!["run", "-q", "job", "--command", text],
    ] {
        let outcome = machine.redsync(&arguments);
        outcome.exits(3);
        outcome.stdout_is("job 0\n");
    }
}

#[test]
fn a_wait_of_zero_means_try() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let held = machine.lock("--expiry 10m --owner web-2 job");
    // `-n` and `-w` as with flock(1).
    for wait in ["--wait=0s", "--wait=0ms", "-w0m0s", "-n"] {
        let outcome = machine.redsync(["run", wait, "job", "true"]);
        outcome.exits(75);
        assert!(outcome.net.as_secs() < 5, "{outcome}");
    }
    machine.redsync(["unlock", &held]).exits(0);
    machine
        .redsync(["run", "--wait", "0s", "job", "true"])
        .exits(0);
}

#[test]
fn conflict_exit_code_sets_the_code_of_a_taken_lock() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    machine.lock("--expiry 10m --owner web-2 job");
    for (arguments, code) in [
        ("run --try -E 9 job true", 9),
        ("run -E 255 --wait 1s job true", 255),
        ("lock --conflict-exit-code 0 --try job", 0),
        ("run --try job true", 75),
    ] {
        let outcome = machine.redsync(arguments.split(' '));
        outcome.exits(code);
        outcome.stdout_is("");
        outcome.stderr_has("is held by web-2");
    }
    // The code applies only to a taken lock.
    server.kill();
    let outcome = machine.redsync(["run", "--try", "-E", "9", "job", "true"]);
    outcome.exits(69);
}

#[test]
fn quiet_reports_a_taken_lock_only_by_the_exit_code() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    machine.lock("--expiry 10m job");
    for (arguments, code) in [
        ("run -q --try job true", 75),
        ("run -q --wait 1s -E 9 job true", 9),
        ("lock --json -q --try job", 75),
    ] {
        let outcome = machine.redsync(arguments.split(' '));
        outcome.exits(code);
        outcome.stdout_is("");
        outcome.stderr_is("");
    }
    server.kill();
    let outcome = machine.redsync(["run", "-q", "--try", "job", "true"]);
    outcome.stderr_has("cannot connect");
}

#[test]
fn verbose_lists_the_nodes() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let outcome = machine.redsync(["run", "-v", "job", "true"]);
    let said = format!(
        "redsync: locking on 1 node: {} (from REDSYNC_NODES)\n",
        server.url()
    );
    outcome.exits(0);
    assert_eq!(outcome.stderr, said);
}

#[test]
fn the_subcommand_help_prints_the_same_help() {
    let machine = Machine::new();
    let all = finish(&mut machine.command(["help"]));
    all.exits(0);
    assert_eq!(&all.stdout, &machine.redsync(["--help"]).stdout, "{all}");
    let run = machine.redsync(["help", "run"]);
    run.exits(0);
    assert_eq!(
        &run.stdout,
        &machine.redsync(["run", "--help"]).stdout,
        "{run}"
    );
}
