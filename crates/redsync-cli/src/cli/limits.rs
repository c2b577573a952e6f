//! Refuses arguments that exceed a limit, before redsync connects to a node. The checks cover lock
//! names, the number of slots, `--max-hold`, and the reason given to `ask`.

use std::time::Duration;

use redsync::inspect::Slots;
use redsync::node::Payload;
use redsync::{Error, LockName};

use crate::cli::commands::Command;
use crate::cli::options::{AcquireArgs, LeadArgs, OnceArgs, RunArgs};
use crate::report::Failure;

/// Fails if an argument of `command` exceeds its limit.
pub(crate) fn check(command: &Command) -> Result<(), Failure> {
    // `ls` takes a pattern, not a lock name.
    if !matches!(command, Command::Ls(_)) {
        for name in command.names() {
            LockName::new(name).map_err(Error::from)?;
        }
    }

    match command {
        Command::Run(run)
        | Command::Lead(LeadArgs { run, .. })
        | Command::Once(OnceArgs { run, .. }) => {
            check_slots(run)?;
            check_max_hold(run.max_hold, run.at_least, &run.acquire)
        }
        Command::Hold(hold) => check_max_hold(hold.max_hold, None, &hold.lock.acquire),
        Command::Ask(ask) if ask.reason.len() > Payload::MAX_BYTES => Err(Failure::usage(format!(
            "invalid reason: it has {} bytes",
            ask.reason.len()
        ))
        .with_fix(format!("shorten it to at most {}", Payload::MAX_BYTES))),
        _ => Ok(()),
    }
}

/// Refuses an invalid number of slots, and a name that leaves no room for the last slot's suffix.
fn check_slots(run: &RunArgs) -> Result<(), Error> {
    let Some(slots) = run.slots else {
        return Ok(());
    };

    let last = Slots::new(slots)?.number() - 1;
    LockName::new(&run.name)?.slot(last)?;
    Ok(())
}

/// Refuses a limit that is shorter than the first lease, or than `--at-least`.
fn check_max_hold(
    max_hold: Option<Duration>,
    at_least: Option<Duration>,
    args: &AcquireArgs,
) -> Result<(), Failure> {
    let expiry = args.expiry();
    match (max_hold, at_least) {
        (Some(max_hold), _) if max_hold < expiry => Err(Failure::usage(format!(
            "--max-hold {max_hold:?} is shorter than the expiry of {expiry:?}"
        ))
        .with_fix("set a shorter --expiry too")),
        (Some(max_hold), Some(at_least)) if max_hold < at_least => Err(Failure::usage(format!(
            "--max-hold {max_hold:?} is shorter than --at-least {at_least:?}"
        ))
        .with_fix("raise --max-hold, or shorten --at-least")),
        _ => Ok(()),
    }
}
