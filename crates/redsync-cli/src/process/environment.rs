//! Builds the command's environment: the names, tokens, fences and slots of its locks. Fences and
//! slots that an enclosing `run` has set are removed first.

use std::env;
use std::process::Command;

use redsync::Guards;

use crate::cli::RunArgs;
use crate::nesting::{Enclosing, HELD, NAME, TOKEN};

/// The fence of the first lock. Each further lock has a variable of its own: `REDSYNC_FENCE_2`, …
const FENCE: &str = "REDSYNC_FENCE";

/// The numbers of the slots that the command holds, separated by blanks.
const SLOT: &str = "REDSYNC_SLOT";

/// Sets the variables for `command`, which runs under these locks.
pub(crate) fn set_variables(args: &RunArgs, guards: &Guards, command: &mut Command) {
    // The fences and slots of enclosing locks do not apply to these.
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with(FENCE) || name == SLOT {
            command.env_remove(name);
        }
    }

    let in_order = args.ordered_guards(guards);
    if let Some(first) = in_order.first() {
        command
            .env(NAME, &args.name)
            .env(TOKEN, first.token().as_str());
    }

    let slots: Vec<String> = guards
        .iter()
        .filter_map(|guard| Some(guard.name().slot_number()?.to_string()))
        .collect();
    if !slots.is_empty() {
        command.env(SLOT, slots.join(" "));
    }

    for (number, guard) in in_order.into_iter().enumerate() {
        let fence = guard.lease().fence();
        let variable = if number == 0 {
            FENCE.to_owned()
        } else {
            format!("{FENCE}_{}", number + 1)
        };
        if let Some(fence) = fence {
            command.env(variable, fence.to_string());
        }
    }

    for (variable, value) in &args.inherited {
        match value {
            Some(value) => command.env(variable, value),
            None => command.env_remove(variable),
        };
    }

    let locks = guards.iter().map(|guard| (guard.name(), guard.token()));
    command.env(HELD, Enclosing::from_environment().and(locks));
}
