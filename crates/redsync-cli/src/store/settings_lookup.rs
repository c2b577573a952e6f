//! Looks up the [`Settings`] that apply to a call.
//!
//! Each comes from its option, else from its variable, else from an enclosing `run`, else from the
//! nodes file. A line in the file counts only if the nodes are from that file.

use redsync_proto::words::quoted;

use crate::cli::{Global, Switch};
use crate::report::{Failure, Report};
use crate::store::inherited::Inherited;
use crate::store::nodes::{Nodes, Source};
use crate::store::nodes_file::NodesFile;
use crate::store::settings::{MAX_EXPIRY, Settings};
use crate::store::{prefix, risks};
use crate::text::variables;

impl Settings {
    /// Returns the settings for `nodes`. Warns if they differ from what the file says about the
    /// same nodes.
    pub(crate) fn resolve(given: &Global, nodes: &Nodes, report: &Report) -> Result<Self, Failure> {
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
            is_unattended: false,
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
                Failure::usage(reason.preceded_by(match name {
                    MAX_EXPIRY => format!("{name}: "),
                    _ => format!("{name} is {}; ", quoted(&value)),
                }))
            })?;
        }

        let inherited = Inherited::for_args(given).map(|inherited| Self {
            restart_guard: inherited.restart_guard.map(is_on),
            max_expiry: inherited.max_expiry,
            ..Self::default()
        });
        Ok(own.or(&inherited.unwrap_or_default()))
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

    fn warn_of_differences(&self, file: &NodesFile, why: &str, report: &Report) {
        let path = file.path.display();
        for ((name, own), (_, agreed)) in self.entries().into_iter().zip(file.settings.entries()) {
            let Some(agreed) = agreed.filter(|agreed| own.as_deref().unwrap_or("\"\"") != agreed)
            else {
                continue;
            };

            let own = own.unwrap_or_else(|| "the default".to_owned());
            let message = format!(
                "{path} has {name}={agreed}, but this call uses {own}, so it may hold a lock at \
                 the same time as other callers{why}"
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
