//! Ends the command before its lock expires: SIGTERM first, then SIGKILL at the deadline, repeated
//! until no process is left.
//!
//! redsync cannot end some commands: one that runs as another user, or one that waits for a disk.
//! It warns when the lock is lost, waits for [`LOSS_TIMEOUT`], and finally reports the state of the
//! command.

use std::pin::pin;
use std::time::Duration;

use redsync::clock::{Clock, Instant, SystemClock};
use redsync::{Guards, Lost};
use redsync_proto::words::{in_words, quoted};
use rustix::process::{Pid, Signal};
use tokio::time::sleep;

use crate::process::child::Child;
use crate::process::group::describe_command;
use crate::process::job_control::Job;
use crate::process::run_lock::{Margins, MaxHold, RunLock, cause, until_left};
use crate::process::signals::Signals;
use crate::process::tree::{MAX_POLL, Tree};
use crate::report::Failure;

/// Ends the command and all processes that it started, if possible before the lock expires.
///
/// Returns at most [`LOSS_TIMEOUT`] after the last lock is lost. If a late renewal succeeds, this
/// keeps waiting for processes that redsync may not signal, because the lock must not be released
/// while they run.
pub(crate) async fn terminate(
    mut child: Child,
    job: &mut Job,
    held: &RunLock<'_>,
    signals: &mut Signals,
) -> Result<TerminationResult, Failure> {
    let RunLock {
        guards,
        margins,
        report,
        ..
    } = *held;

    let in_time = guards.is_valid();
    let tree = child.tree.clone();
    job.begin_termination();

    // A late renewal does not move the deadline. Otherwise a command that ignores SIGTERM would
    // keep the lock.
    let deadline = in_time.then(|| guards.valid_until() - margins.kill);
    match deadline {
        Some(deadline) => held.watchdog.send_deadline(deadline),
        None => held
            .watchdog
            .shorten_deadline(SystemClock.now() + TERM_GRACE),
    }

    let outside = tree.send(Signal::TERM);
    held.watchdog.send_terminated();
    // A stopped process handles SIGTERM only after SIGCONT. After the deadline, it has to stay
    // stopped.
    if deadline.is_some_and(|deadline| SystemClock.now() < deadline) {
        tree.send(Signal::CONT);
    }

    let mut grace = pin!(grace(guards, margins, deadline));
    let mut loss_timeout = pin!(async {
        // The timeout starts only when all locks are lost: a lock that is still held keeps other
        // clients out.
        for guard in guards {
            guard.lost().await;
        }
        sleep(LOSS_TIMEOUT).await;
    });

    let mut is_killed = false;
    let mut has_warned_of_renewal = false;
    let mut pause = MAX_POLL;
    let mut unreached = Vec::new();
    let mut lost_at = None;
    let mut survivors = None;
    let all_ended = if tree.is_complete() {
        TerminationResult::AllEnded
    } else {
        TerminationResult::AllFoundEnded
    };

    loop {
        tokio::select! {
            biased;
            gone = child.all_gone() => {
                gone?;
                break;
            }
            signal = signals.next() => job.forward(signal, signals.may_be_ctrl_c(signal)),
            () = &mut grace, if !is_killed => {
                tree.group.send_with(&outside, Signal::STOP);
                // Checked before the signal, because processes may end quickly after it.
                unreached = tree.forbidden();
                tree.kill(&outside);
                is_killed = true;
            }
            // Repeats SIGKILL, because the first one misses a process that starts outside the group
            // at that moment.
            () = sleep(pause), if is_killed => {
                tree.kill(&outside);
                // The remaining processes wait for a disk, or redsync may not signal them. That may
                // last for hours.
                pause = (pause * 2).min(MAX_KILL_INTERVAL);
                if !unreached.is_empty() && !has_warned_of_renewal && guards.remaining() > margins.terminate {
                    let name = held.name;
                    let command = describe_command(&unreached);
                    let message = format!(
                        "cannot end {command}: no permission to signal it; lock {} was renewed and stays held until it ends", quoted(name));
                    report.warning("not_ended", &message);
                    has_warned_of_renewal = true;
                }
            }
            lost = guards.lost(), if lost_at.is_none() => {
                lost_at = Some(SystemClock.now());
                survivors = Survivors::find(&tree, is_killed && in_time);
                if let Some(survivors) = &survivors {
                    let name = lost.name();
                    let still_runs = survivors.describe();
                    report.warning("not_ended", &format!("lock {name:?} is lost, but {still_runs}"));
                }
            }
            () = &mut loss_timeout => {
                return Ok(Survivors::find(&tree, true).map_or(all_ended, TerminationResult::StillRuns));
            }
        }
    }

    Ok(match (survivors, lost_at) {
        (Some(survivors), Some(lost_at)) => {
            TerminationResult::EndedLate(survivors, SystemClock.now().saturating_since(lost_at))
        }
        _ if !unreached.is_empty() => TerminationResult::EndedByItself(unreached),
        _ => all_ended,
    })
}

/// Completes when SIGKILL is due.
async fn grace(guards: &Guards, margins: Margins, deadline: Option<Instant>) {
    // If the lock is lost, another client may hold it already.
    let Some(end) = deadline else {
        return sleep(TERM_GRACE).await;
    };
    tokio::select! {
        () = SystemClock.sleep_until(end) => {}
        () = until_left(guards, margins.kill) => {}
    }
}

/// The result of ending the command.
#[derive(Debug)]
pub(crate) enum TerminationResult {
    /// All processes ended.
    AllEnded,
    /// All processes that redsync found have ended. The system may hide others.
    AllFoundEnded,
    /// redsync could not signal these processes. They ended while the client still held the lock.
    EndedByItself(Vec<Pid>),
    /// These processes ended this long after the loss of the lock.
    EndedLate(Survivors, Duration),
    /// These processes still run.
    StillRuns(Survivors),
}

/// Processes of the command that run on after the loss of the lock.
#[derive(Debug)]
pub(crate) struct Survivors {
    pids: Vec<Pid>,
    /// True if redsync may not signal them. False if SIGKILL has not ended them.
    is_forbidden: bool,
}

impl Survivors {
    /// Finds processes that redsync may not signal. If there are none, and redsync has sent
    /// SIGKILL, finds those that still run.
    fn find(tree: &Tree, is_killed: bool) -> Option<Self> {
        let forbidden = tree.forbidden();
        let is_forbidden = !forbidden.is_empty();
        let pids = if is_forbidden {
            forbidden
        } else if is_killed {
            tree.living()
        } else {
            Vec::new()
        };
        (!pids.is_empty()).then_some(Self { pids, is_forbidden })
    }

    fn describe(&self) -> String {
        let command = describe_command(&self.pids);
        if self.is_forbidden {
            format!("{command} still runs: no permission to signal it")
        } else {
            format!("{command} still runs: SIGKILL has not ended it yet")
        }
    }
}

/// Why redsync ended a command, and the result.
#[derive(Debug)]
pub(crate) struct Termination {
    /// True if the client still held the lock when it sent SIGTERM.
    pub(crate) in_time: bool,
    /// `--max-hold`, if that was the reason.
    pub(crate) max_hold: Option<MaxHold>,
    pub(crate) result: TerminationResult,
}

impl Termination {
    /// Returns the last message that `run` prints.
    pub(crate) fn last_line(&self, lost: &Lost) -> String {
        let name = lost.name();
        let why = match &self.max_hold {
            Some(max_hold) => format!("lock {name:?} reached {max_hold}"),
            None if self.in_time => format!("lock {name:?} could not be renewed in time"),
            None => format!("lock {name:?} was lost"),
        };

        let what = match &self.result {
            TerminationResult::AllEnded => "so redsync ended the command".to_owned(),
            TerminationResult::AllFoundEnded => {
                "so redsync ended the command, except for any processes that this system hides"
                    .to_owned()
            }
            TerminationResult::EndedByItself(pids) => {
                format!(
                    "and {} ended by itself: no permission to signal it",
                    describe_command(pids)
                )
            }
            TerminationResult::EndedLate(survivors, after) => {
                let command = describe_command(&survivors.pids);
                let after = in_words(*after);
                if survivors.is_forbidden {
                    format!("and {command} ran without it for {after}: no permission to signal it")
                } else {
                    format!("and {command} ran without it for {after}, in spite of SIGKILL")
                }
            }
            TerminationResult::StillRuns(survivors) => {
                let command = describe_command(&survivors.pids);
                if survivors.is_forbidden {
                    format!(
                        "and {command} still runs: no permission to signal it; end it as root or as its own user"
                    )
                } else {
                    format!("and {command} still runs, in spite of SIGKILL")
                }
            }
        };

        let cause = if self.max_hold.is_some() || (self.in_time && lost.cause().is_none()) {
            String::new()
        } else {
            format!(": {}", cause(lost))
        };
        format!("{why}, {what}{cause}")
    }
}

/// The time from SIGTERM to SIGKILL if the lock is already lost: enough to write a log line, but
/// not to work.
const TERM_GRACE: Duration = Duration::from_millis(20);

/// The longest interval between repeated SIGKILLs.
const MAX_KILL_INTERVAL: Duration = Duration::from_secs(1);

/// How long redsync waits, after the loss, for a command that it cannot end. The manual page states
/// this value.
///
/// Another client may hold the lock by then, so waiting protects nothing. It only lets the last
/// line report how long a command ran without the lock.
const LOSS_TIMEOUT: Duration = Duration::from_secs(5);
