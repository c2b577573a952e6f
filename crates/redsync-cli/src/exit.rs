//! Defines exit codes. [`codes`] explains them to users.
//!
//! The numbers from 64 to 78 follow `sysexits.h`; 126 and 127 follow the shell. redsync exits with
//! 73, 77 or 78 at once, because waiting does not help. It exits with 69 only at the end of the
//! wait. The command's own code may be any of these; only redsync's line on stderr tells them
//! apart.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use redsync::{Error, ErrorKind, Operation, Remedy};
use rustix::process::Signal;

/// The exit codes as `--help` and the manual page explain them. Each must fit on one line.
pub(crate) mod codes {
    use crate::help::{Row, Table};

    /// Every code, in numerical order. `help` lists the codes of each subcommand.
    pub(crate) const ALL: Table = &[
        SUCCESS,
        (
            "1",
            "Another error occurred, or a check such as `jobs --check` failed.",
        ),
        USAGE,
        NO_QUORUM,
        ("71", "A check could not write its output or open files."),
        NO_STORE,
        LOST,
        TAKEN,
        NO_ACCESS,
        WRONG_NODES,
        NOT_EXECUTABLE,
        NOT_FOUND,
        SIGNAL,
        COMMAND,
    ];

    pub(crate) const SUCCESS: Row = ("0", "Success.");
    pub(crate) const FAILURE: Row = ("1", "An error occurred that has no code of its own.");
    pub(crate) const USAGE: Row = (
        "64",
        "An argument, a variable or the nodes file is invalid.",
    );
    pub(crate) const NO_QUORUM: Row = (
        "69",
        "Too few nodes responded, or too many recently restarted.",
    );
    pub(crate) const SYSTEM: Row = ("71", "redsync could not write its output or open files.");
    pub(crate) const NO_STORE: Row = (
        "73",
        "The local lock file is inaccessible or damaged, or its disk is full.",
    );
    pub(crate) const LOST: Row = (
        "74",
        "The lock was lost during the work, or --max-hold ran out.",
    );
    pub(crate) const TAKEN: Row = (
        "75",
        "The lock was still held when the wait ended. -E changes this code.",
    );
    pub(crate) const NO_ACCESS: Row = (
        "77",
        "The user or password is wrong, or the user lacks permissions.",
    );
    pub(crate) const WRONG_NODES: Row = (
        "78",
        "The nodes cannot store locks: wrong service, scheme, TLS or database.",
    );
    pub(crate) const NOT_EXECUTABLE: Row =
        ("126", "The command was found, but could not be executed.");
    pub(crate) const NOT_FOUND: Row = ("127", "The command was not found.");
    pub(crate) const SIGNAL: Row = (
        "128+S",
        "Signal S ended the command, or the wait for the lock.",
    );
    pub(crate) const COMMAND: Row = (
        "other",
        "The command's own exit code, which can also be any of the above.",
    );
}

/// How redsync ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Success,
    Failure,
    Usage,
    /// Like `Failure`, for `status --exit-code` and `doctor`, where 1 has another meaning.
    System,
    NoQuorum,
    /// The local store is unusable.
    NoStore,
    /// Servers refuse this client.
    NoAccess,
    /// The nodes cannot hold locks.
    WrongNodes,
    Lost,
    Taken,
    /// Like `Taken`, with the code from `-E`.
    Conflict(u8),
    NotExecutable,
    NotFound,
    /// This signal arrived while redsync waited.
    Signal(Signal),
    /// Ctrl-C ended the wait or the command. redsync dies by SIGINT.
    CtrlC,
    /// The status of the command.
    Command(ExitStatus),
}

impl Exit {
    /// Returns the exit for a library error.
    pub(crate) fn from_error(error: &Error) -> Self {
        match error {
            Error::Taken {
                operation: Operation::Lock,
                ..
            } => Self::Taken,
            _ => match error.kind() {
                ErrorKind::NoQuorum if error.remedy().is_some() => {
                    Self::from_remedy(error.remedy())
                }
                // `ValidityExhausted`: the nodes replied too late, so they count as unreachable.
                ErrorKind::NoQuorum | ErrorKind::ValidityExhausted => Self::NoQuorum,
                ErrorKind::Invalid | ErrorKind::WouldDeadlock => Self::Usage,
                // Includes `Lost` for `extend` and `unlock`. `Self::Lost` is only for a command
                // that ran.
                _ => Self::Failure,
            },
        }
    }

    /// Returns the exit for a missing quorum. `remedy` is what a person has to change first.
    pub(crate) const fn from_remedy(remedy: Option<Remedy>) -> Self {
        match remedy {
            Some(Remedy::Access) => Self::NoAccess,
            Some(Remedy::Node) => Self::WrongNodes,
            Some(Remedy::Store) => Self::NoStore,
            _ => Self::NoQuorum,
        }
    }

    /// Replaces 1 by 71, for the subcommands where 1 is a result and not a failure.
    pub(crate) fn without_code_1(self) -> Self {
        if self == Self::Failure {
            Self::System
        } else {
            self
        }
    }

    /// Returns the signal that ended the wait or the command.
    pub(crate) fn signal(self) -> Option<Signal> {
        match self {
            Self::Signal(signal) => Some(signal),
            Self::Command(status) => Signal::from_named_raw(status.signal()?),
            _ => None,
        }
    }

    /// Returns true if a line on stderr explains this exit.
    pub(crate) const fn is_error(self) -> bool {
        !matches!(
            self,
            Self::Success | Self::Signal(_) | Self::CtrlC | Self::Command(_)
        )
    }

    fn code(self) -> i32 {
        match self {
            Self::Success => 0,
            Self::Failure => 1,
            Self::Usage => 64,
            Self::NoQuorum => 69,
            Self::System => 71,
            Self::NoStore => 73,
            Self::Lost => 74,
            Self::Taken => 75,
            Self::Conflict(code) => code.into(),
            Self::NoAccess => 77,
            Self::WrongNodes => 78,
            Self::NotExecutable => 126,
            Self::NotFound => 127,
            Self::CtrlC => 128 + Signal::INT.as_raw(),
            Self::Signal(signal) => 128 + signal.as_raw(),
            Self::Command(status) => match (status.code(), status.signal()) {
                (Some(code), _) => code,
                (None, Some(signal)) => 128 + signal,
                (None, None) => 1,
            },
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        u8::try_from(exit.code()).map_or(Self::FAILURE, Self::from)
    }
}
