//! Implements the `redsync` command: `flock(1)` across machines.
//!
//! `cli` parses the command line, `store` opens the nodes, and `dispatch` calls the subcommand,
//! which is a file in `commands`. `acquire` takes the lock, and `process` runs the user's program
//! under it; comments call that program *the command*. `report` formats all output, `log` writes to
//! stderr, and `exit` defines the exit codes. `sys` contains what differs between Linux and other
//! kinds of Unix.

#[cfg(unix)]
mod acquire;
#[cfg(unix)]
mod cli;
#[cfg(unix)]
mod commands;
#[cfg(unix)]
mod dispatch;
#[cfg(unix)]
mod exit;
#[cfg(all(unix, test, has_testkit))]
mod fuzz;
#[cfg(unix)]
mod help;
#[cfg(unix)]
mod log;
#[cfg(unix)]
mod nesting;
#[cfg(unix)]
mod process;
#[cfg(unix)]
mod refusals;
#[cfg(unix)]
mod report;
#[cfg(unix)]
mod show;
#[cfg(unix)]
mod store;
#[cfg(unix)]
mod sys;
#[cfg(unix)]
mod text;
#[cfg(unix)]
mod version;

use std::process::ExitCode;

#[cfg(unix)]
fn main() -> ExitCode {
    dispatch::main()
}

#[cfg(not(unix))]
fn main() -> ExitCode {
    eprintln!("redsync: the command needs Unix; on Windows, build and run it in WSL");
    // Not 1, which means "free" for `status --exit-code`.
    ExitCode::from(71)
}
