//! Defines the settings on which all clients of the same nodes must agree.
//!
//! A setting has the same name and syntax as an environment variable and as a line in the nodes
//! file. This module parses and merges the values; `settings_lookup` decides which source applies.

use std::time::Duration;

use clap::ValueEnum;
use redsync::Builder;
use redsync_proto::words::{Message, duration, quoted};

use crate::cli::Switch;
use crate::store::prefix;

/// The shared settings. `None` stands for the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) prefix: Option<String>,
    pub(crate) restart_guard: Option<bool>,
    /// True if no process will put this call's lease back after a restart. No file or variable sets this.
    pub(crate) is_unattended: bool,
    pub(crate) max_expiry: Option<Duration>,
    pub(crate) confirm_grants: Option<bool>,
}

/// The variables, in the order of the fields.
pub(crate) const NAMES: [&str; 4] = [prefix::VARIABLE, RESTART_GUARD, MAX_EXPIRY, CONFIRM_GRANTS];

const RESTART_GUARD: &str = "REDSYNC_RESTART_GUARD";
pub(super) const MAX_EXPIRY: &str = "REDSYNC_MAX_EXPIRY";
const CONFIRM_GRANTS: &str = "REDSYNC_CONFIRM_GRANTS";

impl Settings {
    /// Parses `value` into the setting `name`, which is one of [`NAMES`].
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), Message> {
        let is_on = || match Switch::from_str(value, true) {
            Ok(switch) => Ok(Some(switch == Switch::On)),
            Err(_) => Err(Message::new("it must be on or off")),
        };
        match name {
            RESTART_GUARD => self.restart_guard = is_on()?,
            CONFIRM_GRANTS => self.confirm_grants = is_on()?,
            MAX_EXPIRY => self.max_expiry = Some(duration::parse(value)?),
            _ => self.prefix = Some(value.to_owned()),
        }
        Ok(())
    }

    /// Returns these settings, with those of `other` in place of defaults.
    pub(crate) fn or(self, other: &Self) -> Self {
        Self {
            prefix: self.prefix.or_else(|| other.prefix.clone()),
            restart_guard: self.restart_guard.or(other.restart_guard),
            is_unattended: false,
            max_expiry: self.max_expiry.or(other.max_expiry),
            confirm_grants: self.confirm_grants.or(other.confirm_grants),
        }
    }

    /// Returns a client builder with these settings.
    pub(crate) fn builder(&self) -> Builder {
        let mut builder =
            redsync::Redsync::builder().prefix(self.prefix.as_deref().unwrap_or_default());
        if let Some(guard) = self.restart_guard {
            builder = builder.restart_guard(guard);
        }
        if self.is_unattended {
            builder = builder.unattended();
        }
        if let Some(expiry) = self.max_expiry {
            builder = builder.max_expiry(expiry);
        }
        if self.confirm_grants == Some(true) {
            builder = builder.confirm_grants(true);
        }
        builder
    }

    /// Returns each name with its value, written as in the nodes file.
    pub(super) fn entries(&self) -> [(&'static str, Option<String>); 4] {
        let switch = |is_on: bool| if is_on { "on" } else { "off" }.to_owned();
        [
            (
                prefix::VARIABLE,
                self.prefix
                    .as_ref()
                    .map(|prefix| format!("{}", quoted(prefix))),
            ),
            (RESTART_GUARD, self.restart_guard.map(switch)),
            (
                MAX_EXPIRY,
                self.max_expiry.map(|expiry| format!("{expiry:?}")),
            ),
            (CONFIRM_GRANTS, self.confirm_grants.map(switch)),
        ]
    }
}
