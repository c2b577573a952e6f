//! The command line.
//!
//! The first line of a subcommand's or an option's comment is its help. Only the manual page shows
//! the rest.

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
