//! Defines the command line: clap's definitions, the parser, and the checks that need no node.
//!
//! The first line of the doc comment on a subcommand or an option is its help. Only the manual page
//! shows the rest.

mod commands;
mod help_screens;
pub(crate) mod limits;
mod options;
mod parsing;

pub(crate) use self::commands::{Cli, Command};
pub(crate) use self::options::{
    AcquireArgs, AskArgs, ExtendArgs, Global, HoldArgs, JobsArgs, LeadArgs, LeaderArgs, LockArgs,
    LsArgs, OnLost, OnceArgs, RunArgs, ScheduleArgs, Shell, StatusArgs, Switch, UnlockArgs,
};
pub(crate) use self::parsing::{explain, parse};
