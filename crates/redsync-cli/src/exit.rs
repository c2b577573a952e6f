//! Defines exit codes. [`CODES`] explains them to users.
//!
//! The numbers from 64 to 78 follow `sysexits.h`; 126 and 127 follow the shell. redsync exits with
//! 73, 77 or 78 at once, because waiting does not help. It exits with 69 only at the end of the
//! wait. The command's own code may be any of these; only redsync's line on stderr tells them
//! apart.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use redsync::{Error, ErrorKind, Operation, Remedy};
use rustix::process::Signal;

/// The table of exit codes in `--help` and the manual page.
pub(crate) const CODES: &[(&str, &str)] = &[
    (
        "0",
        "Success. For `run`: the command exited with 0. For `once`: it did, or it has already run and is not due again. For `status`: redsync printed an answer. For \
         `doctor`: no errors or warnings.",
    ),
    (
        "64",
        "Usage error: bad arguments, node URL, name or lease. Also a wait without limit that would deadlock, because an \
         enclosing `run` holds the lock.",
    ),
    (
        "69",
        "redsync could not reach a quorum of nodes, or too many nodes have restarted recently. For `once`: also if they may have forgotten a run.",
    ),
    (
        "71",
        "`status --exit-code` or `doctor` failed on this machine: it could not write its output or open files.",
    ),
    (
        "73",
        "redsync cannot use the local store: no directory, no permission, a damaged file, or a full disk.",
    ),
    (
        "74",
        "The lock was lost under `hold`, or while the command ran. redsync ended the command, unless --on-lost warn.",
    ),
    (
        "75",
        "The lock was still taken when the wait ended. -E sets another code.",
    ),
    (
        "77",
        "Servers refuse this client: wrong password or user, or missing permissions.",
    ),
    (
        "78",
        "The nodes cannot hold locks: not Redis, a Sentinel, a cluster member, wrong TLS setting, no such database.",
    ),
    ("126", "redsync found the command but cannot execute it."),
    ("127", "redsync did not find the command."),
    (
        "128+S",
        "Signal S ended the command, or arrived while redsync waited. After Ctrl-C, redsync dies by SIGINT.",
    ),
    (
        "1",
        "Any other failure, such as `unlock` after the lease has expired. For `status --exit-code`: the lock is free. For \
         `leader`: no candidate leads. For `doctor`: a majority of nodes can keep locks, but there are errors or warnings.",
    ),
    (
        "other",
        "For `run`: the command's own code. The command may also exit with a code of this table.",
    ),
];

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
