//! The command line.

mod commands;
mod options;
mod parsing;

pub(crate) use self::commands::{Cli, Command};
pub(crate) use self::options::{
    AcquireArgs, AskArgs, ExtendArgs, Global, LeadArgs, LeaderArgs, LockArgs, LsArgs, OnLost, OnceArgs,
    RunArgs, Shell, StatusArgs, Switch, UnlockArgs,
};
pub(crate) use self::parsing::{explain, masked, parse};
