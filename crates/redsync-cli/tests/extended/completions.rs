//! Runs the completion scripts in fish and zsh.

use std::process::Command;

use crate::support::completions::{COMMAND, machine, shell};

#[test]
fn fish_completes_a_command_where_one_begins() {
    assert_installed("fish");
    for (line, completed) in [
        ("redsync run job zebra-c", COMMAND),
        ("redsync run job -- zebra-c", COMMAND),
        ("redsync run -q --expiry 3s o:42 --try zebra-c", COMMAND),
        ("redsync --node x run -E 3 job zebra-c", COMMAND),
        ("redsync lead --once job zebra-c", COMMAND),
        ("redsync run job ls lease.t", "lease.txt"),
        ("redsync run job --exp", "--expiry"),
        ("redsync run zebra-c", ""),
        ("redsync unlock zebra-c", ""),
        ("redsync unl", "unlock"),
    ] {
        let machine = machine("fish");
        let script = format!("source ./script; complete -C '{line}'");
        let outcome = shell(&machine, &["fish", "--no-config", "-c", &script]);
        assert_eq!(outcome.stderr, "", "{line}: {outcome}");
        let first = outcome.stdout.split(['\t', '\n']).next().unwrap();
        assert_eq!(first, completed, "{line}: {outcome}");
    }
}

#[test]
fn zsh_completes_a_command_where_one_begins() {
    assert_installed("zsh");
    for (line, completed) in [
        ("redsync run job zebra-c", COMMAND),
        ("redsync run job -- zebra-c", COMMAND),
        ("redsync run -q --expiry 3s o:42 --try zebra-c", COMMAND),
        ("redsync lead --once job zebra-c", COMMAND),
        ("redsync run job ls lease.t", "lease.txt"),
        ("redsync run job -- ls lease.t", "lease.txt"),
        // As zsh completes it for `ls` itself.
        ("redsync run job ls --all --colo", "--color"),
        ("redsync run job --exp", "--expiry"),
        ("redsync unl", "unlock"),
    ] {
        let machine = machine("zsh");
        // Presses Tab in a zsh at a pseudo-terminal, and waits for the completed word.
        let script = format!(
            "zmodload zsh/zpty\n\
             zpty z zsh -f -i\n\
             zpty -w z \"PROMPT='> '; autoload -U compinit; compinit -D -u; source ./script; echo RE''ADY\"\n\
             zpty -r -m z out '*READY*'\n\
             zpty -w -n z '{line}'$'\\t'\n\
             zpty -r -m z out '*{completed}*'\n\
             print -r -- \"$out\"",
        );
        let outcome = shell(&machine, &["timeout", "60", "zsh", "-f", "-c", &script]);
        assert_eq!(outcome.code, Some(0), "{line}: {outcome}");
        assert!(outcome.stdout.contains(completed), "{line}: {outcome}");
    }
}

#[track_caller]
fn assert_installed(shell: &str) {
    assert!(
        Command::new(shell).arg("--version").output().is_ok(),
        "this test needs {shell}; install it with: apt-get install {shell}"
    );
}
