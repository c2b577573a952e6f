//! The settings on which all clients of the same nodes must agree.
//!
//! Each comes from its option, else from its variable, else from an enclosing `run`, else from the
//! nodes file. A line in the file looks like the variable, and counts only if the nodes are from
//! that file.

use std::time::Duration;

use clap::ValueEnum;
use redsync::Builder;

use crate::cli::{Global, Switch};
use crate::report::{Failure, Report};
use crate::store::inherited::Inherited;
use crate::store::nodes::{Nodes, Source};
use crate::store::nodes_file::NodesFile;
use crate::store::{prefix, risks};
use crate::text::{duration, variables};

/// The shared settings. `None` stands for the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) prefix: Option<String>,
    pub(crate) restart_guard: Option<bool>,
    pub(crate) max_expiry: Option<Duration>,
    pub(crate) confirm_grants: Option<bool>,
}

/// The variables, in the order of the fields.
pub(crate) const NAMES: [&str; 4] = [prefix::VARIABLE, RESTART_GUARD, MAX_EXPIRY, CONFIRM_GRANTS];

const RESTART_GUARD: &str = "REDSYNC_RESTART_GUARD";
const MAX_EXPIRY: &str = "REDSYNC_MAX_EXPIRY";
const CONFIRM_GRANTS: &str = "REDSYNC_CONFIRM_GRANTS";

impl Settings {
    /// Returns the settings for `nodes`. Warns if they differ from what the file says about the
    /// same nodes.
    pub(crate) fn of(given: &Global, nodes: &Nodes, report: &Report) -> Result<Self, Failure> {
        let own = Self::without_file(given)?;
        match nodes {
            Nodes::Urls(_, Source::File(file)) => {
                let settings = own.or(&file.settings);
                if let Some(line) = settings.summary(nodes) {
                    report.detail("settings", &line);
                }
                settings.warn_of_differences(file, "", report);
                Ok(settings)
            }
            Nodes::Urls(urls, source) => {
                if let Some(file) = NodesFile::find_matching(urls) {
                    let why = format!("; the file's settings do not apply to nodes from {source}");
                    own.warn_of_differences(&file, &why, report);
                }
                Ok(own)
            }
            Nodes::Machine | Nodes::User => Ok(own),
        }
    }

    fn without_file(given: &Global) -> Result<Self, Failure> {
        let is_on = |switch| switch == Switch::On;
        let mut own = Self {
            prefix: prefix::get(given),
            restart_guard: given.restart_guard.map(is_on),
            max_expiry: given.max_expiry,
            confirm_grants: None,
        };

        for (name, current) in own.entries() {
            if current.is_some() {
                continue;
            }
            let Some(value) = variables::read(name) else {
                continue;
            };
            own.set(name, &value).map_err(|reason| {
                Failure::usage(match name {
                    MAX_EXPIRY => format!("{name}: {reason}"),
                    _ => format!("{name} is {value:?}; {reason}"),
                })
            })?;
        }

        let inherited = Inherited::for_args(given).map(|inherited| Self {
            restart_guard: inherited.restart_guard.map(is_on),
            max_expiry: inherited.max_expiry,
            ..Self::default()
        });
        Ok(own.or(&inherited.unwrap_or_default()))
    }

    /// Parses `value` into the setting `name`, which is one of [`NAMES`].
    pub(crate) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let is_on = || match Switch::from_str(value, true) {
            Ok(switch) => Ok(Some(switch == Switch::On)),
            Err(_) => Err("it must be on or off".to_owned()),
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
        if let Some(expiry) = self.max_expiry {
            builder = builder.max_expiry(expiry);
        }
        if self.confirm_grants == Some(true) {
            builder = builder.confirm_grants(true);
        }
        builder
    }

    /// Returns a line such as `settings: REDSYNC_PREFIX="prod:"` if the nodes file has any
    /// settings, because the user may not know about them.
    pub(crate) fn summary(&self, nodes: &Nodes) -> Option<String> {
        let Nodes::Urls(_, Source::File(file)) = nodes else {
            return None;
        };

        if file.settings == Self::default() {
            return None;
        }

        let assignments: Vec<String> = self
            .entries()
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", value?)))
            .collect();
        Some(format!("settings: {}", assignments.join(", ")))
    }

    /// Returns each name with its value, written as in the nodes file.
    fn entries(&self) -> [(&'static str, Option<String>); 4] {
        let switch = |is_on: bool| if is_on { "on" } else { "off" }.to_owned();
        [
            (
                prefix::VARIABLE,
                self.prefix.as_ref().map(|prefix| format!("{prefix:?}")),
            ),
            (RESTART_GUARD, self.restart_guard.map(switch)),
            (
                MAX_EXPIRY,
                self.max_expiry.map(|expiry| format!("{expiry:?}")),
            ),
            (CONFIRM_GRANTS, self.confirm_grants.map(switch)),
        ]
    }

    fn warn_of_differences(&self, file: &NodesFile, why: &str, report: &Report) {
        let path = file.path.display();
        for ((name, own), (_, agreed)) in self.entries().into_iter().zip(file.settings.entries()) {
            let Some(agreed) = agreed.filter(|agreed| own.as_deref().unwrap_or("\"\"") != agreed)
            else {
                continue;
            };

            let own = own.unwrap_or_else(|| "the default".to_owned());
            let message = format!(
                "{path} has {name}={agreed}, but this call uses {own}, so it may hold a lock beside other callers{why}"
            );
            risks::report(
                "overridden",
                &message,
                std::slice::from_ref(&message),
                report,
            );
        }
    }
}
