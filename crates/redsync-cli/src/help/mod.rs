//! The parts of the help that clap does not know: examples, variables and exit codes. They are
//! plain data, so that `--help` and the manual page can each lay them out in their own way.

mod man_sections;
mod schedules;
mod topics;
mod variables;

pub(crate) use man_sections::{FILES, LOCAL_STORES, MORE_UNITS, SEE_ALSO, SUBSECTIONS};
pub(crate) use schedules::{ON_CALENDAR, SAMPLE_SCHEDULES, SCHEDULE_RULES};
pub(crate) use topics::{MAIN_EXAMPLES, MORE_EXAMPLES, TOPICS};
pub(crate) use variables::{VARIABLES_READ, VARIABLES_SET};

/// A word and its meaning.
pub(crate) type Row = (&'static str, &'static str);

pub(crate) type Table = &'static [Row];

/// A table and its title.
pub(crate) type Section = (&'static str, Table);

/// What the help says about one subcommand, besides its description and options.
pub(crate) struct Topic {
    pub(crate) name: &'static str,
    pub(crate) group: Group,
    /// Where or when the examples work, if they do not work on their own. `tests/extended/help.rs` runs such
    /// examples, and `tests/extended/examples.rs` runs all others.
    pub(crate) situation: Option<&'static str>,
    /// `-h` shows only the first example.
    pub(crate) examples: &'static [Example],
    /// The variables that the subcommand reads.
    pub(crate) reads: &'static [Table],
    /// The variables that it sets for its command.
    pub(crate) sets: &'static [Table],
    pub(crate) exit_codes: Table,
}

impl Topic {
    /// Returns true if the subcommand connects to nodes.
    pub(crate) fn uses_nodes(&self) -> bool {
        self.reads.contains(&variables::NODE_VARIABLES)
    }
}

/// The groups in which `redsync --help` lists the subcommands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    Run,
    Hold,
    Inspect,
    Other,
}

impl Group {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::Run => "Run under a lock",
            Self::Hold => "Hold a lock by hand",
            Self::Inspect => "Inspect",
            Self::Other => "Other",
        }
    }
}

/// A script, and what it does. Both are already broken into lines that fit the screen.
pub(crate) struct Example {
    pub(crate) purpose: &'static str,
    pub(crate) script: &'static str,
}

/// The syntax of the options that take a DUR.
pub(crate) const DURATIONS: &str =
    "DUR is a number with a unit (ms, s, m, h or d), such as 500ms, 1.5s or 1m30s.";
