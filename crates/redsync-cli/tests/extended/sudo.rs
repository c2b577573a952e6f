//! Calls under sudo, which drops the variables of the user who calls it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use crate::support::{Machine, Outcome, finish};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn a_call_whose_nodes_sudo_has_dropped_is_refused() {
    let outcome = run_script(
        "user REDSYNC_NODES=$node $run job true
         sudo $run other echo other
         sudo REDSYNC_NODES_FILE=none $run job echo chosen
         sudo $run job echo dropped",
    );

    outcome.exits(64);
    outcome.stdout_is("other\nchosen\n");
    outcome.stderr_has("has sudo dropped REDSYNC_NODES?");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn a_call_whose_prefix_sudo_has_dropped_is_refused() {
    let outcome = run_script(
        "user REDSYNC_NODES=$node REDSYNC_PREFIX=shop: $run job true
         sudo REDSYNC_NODES=$node $run job echo dropped",
    );

    outcome.exits(64);
    outcome.stderr_has("has sudo dropped REDSYNC_PREFIX?");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn an_earlier_call_under_sudo_does_not_hide_the_users_record() {
    let outcome = run_script(
        "sudo $run job echo early
         user REDSYNC_NODES=$node $run job true
         sudo $run job echo dropped",
    );

    outcome.exits(64);
    outcome.stdout_is("early\n");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn a_lock_that_root_takes_in_its_own_store_works_under_sudo() {
    let outcome = run_script(
        "user REDSYNC_NODES=$node $run job true
         root $run job true
         sudo $run job echo ran",
    );

    outcome.exits(0);
    outcome.stdout_is("ran\n");
}

/// Runs `script` up to its first failure, on a machine that has an ordinary user.
fn run_script(script: &str) -> Outcome {
    assert!(
        rustix::process::geteuid().is_root(),
        "these tests mount a user database: run them as root, as CI does"
    );
    let machine = Machine::new().on_disk();
    fs::set_permissions(machine.path("."), Permissions::from_mode(0o755)).unwrap();
    machine.install(env!("CARGO_BIN_EXE_redsync"), "redsync", "755");

    let mut shell = machine.shell("exec unshare --mount sh -ec \"$script\"");
    finish(shell.env("script", format!("{SETUP}{script}")))
}

/// `user`, `root` and `sudo` each run a command with the environment that it would have there.
const SETUP: &str = r#"
    install -d -o 4242 -g 4242 home
    { cat /etc/passwd; echo "deploy:x:4242:4242::$PWD/home:/bin/sh"; } > passwd
    mount --bind passwd /etc/passwd
    run='./redsync run -q' node=sqlite://$PWD/home/node.db
    user() { setpriv --reuid 4242 --regid 4242 --clear-groups env -i HOME=$PWD/home "$@"; }
    root() { env -i HOME=$PWD "$@"; }
    sudo() { root SUDO_UID=4242 "$@"; }
"#;
