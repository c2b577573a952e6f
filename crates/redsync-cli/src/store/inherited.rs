//! The nodes that a command inherits from the `run` that it works under.
//!
//! `run --node URL` sets REDSYNC_NODES for its command, and `run --machine` sets REDSYNC_MACHINE,
//! unless the user has set one of them. REDSYNC_INHERITED records which variable redsync set, so
//! that the user's own choice can override it. It also carries `--restart-guard` and
//! `--max-expiry`, which apply only to these nodes.

use std::env;
use std::time::Duration;

use clap::ValueEnum;
use redsync::node::redacted;
use serde_json::Value;

use crate::cli::{Global, Switch};
use crate::store::node_list::{self, MACHINE, NODES};
use crate::store::nodes_file::NodesFile;
use crate::store::origin::Origin;
use crate::text::variables;

pub(crate) const VARIABLE: &str = "REDSYNC_INHERITED";

/// What REDSYNC_INHERITED says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Inherited {
    /// The variable that redsync set: REDSYNC_NODES or REDSYNC_MACHINE.
    pub(crate) variable: &'static str,
    pub(crate) restart_guard: Option<Switch>,
    pub(crate) max_expiry: Option<Duration>,
}

impl Inherited {
    /// Returns `None` if the variable that redsync set has been changed since.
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

    /// What a command with these arguments inherits. `None` if it names its own nodes.
    pub(crate) fn by(given: &Global) -> Option<Self> {
        let names_own = !given.nodes.is_empty() || given.machine;
        Self::from_environment()
            .filter(|inherited| !names_own && !is_set_beside(inherited.variable))
    }
}

/// True if the user has chosen a store by the variable that redsync did not set, or by a file.
fn is_set_beside(variable: &str) -> bool {
    is_set(if variable == MACHINE { NODES } else { MACHINE }) || NodesFile::find().is_some()
}

pub(crate) fn is_set(variable: &str) -> bool {
    match variable {
        MACHINE => variables::read(MACHINE).is_some_and(|value| value != "0"),
        _ => env::var_os(variable).is_some(),
    }
}

/// A hash that identifies a variable's value without revealing its secrets.
pub(crate) fn fingerprint(value: &str) -> String {
    let addresses: Vec<String> = node_list::split(value)
        .unwrap_or_default()
        .into_iter()
        .map(redacted)
        .collect();
    Origin::of(&addresses).to_string()
}
