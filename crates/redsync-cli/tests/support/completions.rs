//! Runs a shell beside its completion script.

use std::fs;

use super::{Machine, Outcome, finish};

/// A command with a unique name.
pub(crate) const COMMAND: &str = "zebra-crossing-job";

/// A machine with the shell's completion script, a command and a file.
pub(crate) fn machine(shell: &str) -> Machine {
    let machine = Machine::new();
    fs::write(
        machine.path("script"),
        machine.redsync(["completions", shell]).stdout,
    )
    .unwrap();
    fs::write(machine.path("lease.txt"), "").unwrap();
    let install =
        format!("mkdir bin && printf '#!/bin/sh\\n' >bin/{COMMAND} && chmod +x bin/{COMMAND}");
    finish(&mut machine.shell(&install)).exits(0);
    machine
}

pub(crate) fn shell(machine: &Machine, words: &[&str]) -> Outcome {
    let mut command = machine.shell("exec \"$@\"");
    command.arg("sh").args(words);
    let path = std::env::var("PATH").unwrap();
    finish(
        command
            .env("PATH", format!("{}:{path}", machine.path("bin").display()))
            .env("TERM", "dumb"),
    )
}
