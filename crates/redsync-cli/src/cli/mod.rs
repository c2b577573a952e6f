//! Defines the command line: clap's definitions, the parser, and the checks that need no node.
//!
//! The doc comments on subcommands and options are their help. `-h` shows the first paragraph,
//! which should fit on one line. `--help` and the manual page show all of it.

mod commands;
mod help_screens;
pub(crate) mod limits;
mod options;
mod parsing;

pub(crate) use self::commands::{Cli, Command};
pub(crate) use self::options::{
    AcquireArgs, AskArgs, DoctorArgs, ExtendArgs, Global, HoldArgs, JobsArgs, LeadArgs, LeaderArgs,
    LockArgs, LsArgs, OnLost, OnceArgs, RunArgs, ScheduleArgs, Shell, StatusArgs, Switch,
    UnlockArgs,
};
pub(crate) use self::parsing::{explain, parse};
