//! Refuses arguments that exceed a limit, before redsync connects to a node or looks at a lock.

use std::time::Duration;

use redsync::inspect::Slots;
use redsync::node::Payload;
use redsync::{Error, LockName};

use crate::cli::commands::Command;
use crate::cli::options::{AcquireArgs, RunArgs};
use crate::report::Failure;

pub(crate) fn check(command: &Command) -> Result<(), Failure> {
    if !matches!(command, Command::Ls(_)) {
        for name in command.names() {
            LockName::new(name).map_err(Error::from)?;
        }
    }
    match command {
        Command::Run(run) => slots(run).map_err(Failure::from),
        Command::Hold(hold) => max_hold(hold.max_hold, &hold.lock.acquire),
        Command::Ask(ask) if ask.reason.len() > Payload::MAX_BYTES => Err(Failure::usage(format!(
            "invalid reason: it has {} bytes; the most is {}",
            ask.reason.len(),
            Payload::MAX_BYTES
        ))),
        _ => Ok(()),
    }
}

fn slots(run: &RunArgs) -> Result<(), Error> {
    let Some(slots) = run.slots else { return Ok(()) };
    let last = Slots::new(slots)?.number() - 1;
    LockName::new(&run.name)?.slot(last)?;
    Ok(())
}

/// Refuses a limit that is shorter than the first lease.
pub(crate) fn max_hold(max_hold: Option<Duration>, args: &AcquireArgs) -> Result<(), Failure> {
    let expiry = args.expiry();
    match max_hold.filter(|max_hold| *max_hold < expiry) {
        Some(max_hold) => Err(Failure::usage(format!(
            "--max-hold {max_hold:?} is shorter than the expiry of {expiry:?}; set a shorter --expiry too"
        ))),
        None => Ok(()),
    }
}
