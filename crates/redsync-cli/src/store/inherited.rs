//! Handles the nodes that a command inherits from the `run` that it works under.
//!
//! `run --node URL` sets REDSYNC_NODES for its command, and `run --machine` sets REDSYNC_MACHINE,
//! unless the user has set one of them. REDSYNC_INHERITED records which variable redsync set, so
//! that the user's own choice can override it. It also carries `--restart-guard` and
//! `--max-expiry`, which apply only to these nodes.

use std::env;
use std::time::Duration;

use clap::ValueEnum;
use serde_json::Value;

use crate::cli::{Global, Switch};
use crate::store::node_list::{self, MACHINE, NODES};
use crate::store::nodes_file::NodesFile;
use crate::store::origin::Origin;
use crate::text::variables;

pub(crate) const VARIABLE: &str = "REDSYNC_INHERITED";

/// The contents of REDSYNC_INHERITED.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Inherited {
    /// The variable that redsync set: REDSYNC_NODES or REDSYNC_MACHINE.
    pub(crate) variable: &'static str,
    pub(crate) restart_guard: Option<Switch>,
    pub(crate) max_expiry: Option<Duration>,
}

impl Inherited {
    /// Reads REDSYNC_INHERITED. Returns `None` if the variable that redsync set has changed since.
    pub(crate) fn from_environment() -> Option<Self> {
        let text: Value = serde_json::from_str(&env::var(VARIABLE).ok()?).ok()?;
        let is_same = |variable: &&str| {
            env::var(variable)
                .is_ok_and(|value| text[*variable].as_str() == Some(&fingerprint(&value)))
        };

        Some(Self {
            variable: [NODES, MACHINE].into_iter().find(is_same)?,
            restart_guard: text["restart_guard"]
                .as_str()
                .and_then(|text| Switch::from_str(text, false).ok()),
            max_expiry: text["max_expiry_ms"].as_u64().map(Duration::from_millis),
        })
    }

    /// Returns what a command with these arguments inherits, or `None` if it names its own nodes.
    pub(crate) fn for_args(given: &Global) -> Option<Self> {
        let names_own = !given.nodes.is_empty() || given.machine;
        Self::from_environment()
            .filter(|inherited| !names_own && !is_overridden(inherited.variable))
    }
}

/// Returns true if the user has chosen a store with the variable that redsync did not set, or with
/// a nodes file.
fn is_overridden(variable: &str) -> bool {
    is_set(if variable == MACHINE { NODES } else { MACHINE }) || NodesFile::find().is_some()
}

/// Returns true if this call runs under the lock of an enclosing one.
pub(crate) fn is_nested() -> bool {
    variables::read("REDSYNC_HELD").is_some()
}

pub(crate) fn is_set(variable: &str) -> bool {
    match variable {
        MACHINE => variables::read(MACHINE).is_some_and(|value| value != "0"),
        _ => env::var_os(variable).is_some(),
    }
}

/// Returns a hash that identifies a variable's value without revealing its secrets.
pub(crate) fn fingerprint(value: &str) -> String {
    Origin::from_urls(&node_list::split(value).unwrap_or_default()).to_string()
}
