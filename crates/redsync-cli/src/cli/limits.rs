//! Refuses arguments that exceed a limit, before redsync connects to a node.

use std::time::Duration;

use redsync::inspect::Slots;
use redsync::node::Payload;
use redsync::{Error, LockName};

use crate::cli::commands::Command;
use crate::cli::options::{AcquireArgs, LeadArgs, OnceArgs, RunArgs};
use crate::report::Failure;

pub(crate) fn check(command: &Command) -> Result<(), Failure> {
    if !matches!(command, Command::Ls(_)) {
        for name in command.names() {
            LockName::new(name).map_err(Error::from)?;
        }
    }
    match command {
        Command::Run(run)
        | Command::Lead(LeadArgs { run, .. })
        | Command::Once(OnceArgs { run, .. }) => {
            slots(run)?;
            max_hold(run.max_hold, run.at_least, &run.acquire)
        }
        Command::Hold(hold) => max_hold(hold.max_hold, None, &hold.lock.acquire),
        Command::Ask(ask) if ask.reason.len() > Payload::MAX_BYTES => Err(Failure::usage(format!(
            "invalid reason: it has {} bytes; the most is {}",
            ask.reason.len(),
            Payload::MAX_BYTES
        ))),
        _ => Ok(()),
    }
}

fn slots(run: &RunArgs) -> Result<(), Error> {
    let Some(slots) = run.slots else {
        return Ok(());
    };
    let last = Slots::new(slots)?.number() - 1;
    LockName::new(&run.name)?.slot(last)?;
    Ok(())
}

/// Refuses a limit that is shorter than the first lease, or than `--at-least`.
fn max_hold(
    max_hold: Option<Duration>,
    at_least: Option<Duration>,
    args: &AcquireArgs,
) -> Result<(), Failure> {
    let expiry = args.expiry();
    match (max_hold, at_least) {
        (Some(max_hold), _) if max_hold < expiry => Err(Failure::usage(format!(
            "--max-hold {max_hold:?} is shorter than the expiry of {expiry:?}; set a shorter --expiry too"
        ))),
        (Some(max_hold), Some(at_least)) if max_hold < at_least => Err(Failure::usage(format!(
            "--max-hold {max_hold:?} is shorter than --at-least {at_least:?}"
        ))),
        _ => Ok(()),
    }
}
