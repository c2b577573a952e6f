//! The options and habits of people who come from flock(1).

use std::time::Duration;

use crate::support::Machine;

#[test]
fn the_options_of_flock_mean_the_same() {
    let machine = Machine::new();
    machine.lock("-s --expiry 1h prices");
    for (options, code) in [
        ("-s -n", 0),
        ("-x -s --nb", 0),
        ("-xn", 75),
        ("-e --nb", 75),
        ("-s --exclusive --nonblock", 75),
        ("-x -x -w 0", 75),
        ("-w .2 -E 9", 9),
    ] {
        let outcome = machine.run_sh(&format!("{options} prices"), "true");
        outcome.exits(code);
    }
    let outcome = machine.run_sh("--timeout 1 prices", "true");
    outcome.exits(75);
    assert!(outcome.took >= Duration::from_secs(1), "{outcome}");
}

#[test]
fn a_line_without_a_subcommand_is_told_of_run() {
    let machine = Machine::new();
    for line in [
        "backup ./backup.sh",
        "-n backup ./backup.sh -v",
        "-w 5 backup -c true",
    ] {
        let outcome = machine.redsync(line.split(' '));
        outcome.exits(64);
        outcome.stderr_has("`redsync run [OPTIONS] backup COMMAND`");
    }
    assert!(
        machine
            .redsync(["stauts", "backup"])
            .stderr
            .contains("status")
    );
}

#[test]
fn a_name_may_begin_with_a_hyphen_after_two() {
    let machine = Machine::new();
    for (words, name) in [
        (&["--", "-a", "printenv", "REDSYNC_NAME"][..], "-a\n"),
        (
            &["--", "--try", "--", "printenv", "REDSYNC_NAME"],
            "--try\n",
        ),
        (&["--", "-a", "-c", "printenv REDSYNC_NAME"], "-a\n"),
        (&["--", "job", "--", "printenv", "REDSYNC_NAME"], "job\n"),
    ] {
        let outcome = machine.redsync([&["run"], words].concat());
        outcome.exits(0);
        outcome.stdout_is(name);
    }
    // Here the name is missing.
    machine.redsync(["run", "--", "echo", "true"]).exits(64);
}

#[test]
fn an_option_that_redsync_lacks_names_its_counterpart() {
    let machine = Machine::new();
    for (options, advice) in [
        ("-o --close -no", "never inherits the lock"),
        ("-F --no-fork", "to renew the lock"),
        ("-u --unlock", "`redsync unlock LEASE`"),
        ("--fcntl --start --length", "no part of a file"),
        ("-V --version", "`redsync --version`"),
        ("--ttl --ttl=5s", "--expiry DUR"),
    ] {
        for option in options.split(' ') {
            let outcome = machine.redsync(["run", option, "job", "true"]);
            outcome.exits(64);
            outcome.stderr_has(advice);
        }
    }
}
