//! `run`: takes the lock, runs a command under it, and releases it. `lead` and `once` use the same
//! steps.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::process::ExitStatus;
use std::task::Poll;

use redsync::{Error, ErrorKind, Guards, LockName, LostSignals, NodeError};
use redsync_proto::words::quoted;

use crate::acquire::{HoldPolicy, acquire, acquire_all, acquire_slots};
use crate::cli::{OnLost, RunArgs};
use crate::exit::Exit;
use crate::process::child::Child;
use crate::process::job_control::Job;
use crate::process::reaper::Reaper;
use crate::process::run_lock::{RunLock, cause};
use crate::process::signals::{JobSignals, Signals};
use crate::process::supervisor::{Ended, supervise};
use crate::process::watchdog::Watchdog;
use crate::report::{Failure, Report, with_next_step};
use crate::store::nodes::Client;

pub(crate) async fn run(
    client: &Client,
    args: &RunArgs,
    reaper: &Reaper,
    signals: &mut Signals,
    report: &Report,
) -> Result<Exit, Failure> {
    let (guards, watchdog) = lock(client, args, signals, report).await?;
    let held = RunLock::new(&guards, watchdog, args, report);
    let ended = run_under(held, args, reaper, signals).await;

    // redsync releases the locks only after the command has ended, or has not started.
    let lost = guards.lost();
    let released = match &ended {
        // The command has not run, so another machine may run it at once.
        Err(_) if args.at_least.is_some() => release_at_once(client, guards).await,
        _ => release(guards, args, &ended).await,
    };
    exit(lost, args, ended?, released, report).await
}

/// Releases the locks although `--at-least` would keep them closed.
async fn release_at_once(client: &Client, guards: Guards) -> Result<(), Error> {
    let mut released = Ok(());
    for lease in guards.into_leases() {
        released = released.and(client.redsync.mutex(lease.name()).release(&lease).await);
    }
    released
}

/// Releases the locks after their command has ended.
pub(crate) async fn release(
    guards: Guards,
    args: &RunArgs,
    ended: &Result<Ended, Failure>,
) -> Result<(), Error> {
    if args.acquire.has_lock_delay() && matches!(ended, Ok(Ended::ByRedsync(_))) {
        // The command's requests may still be in flight, and the lock delay covers those.
        drop(guards.into_leases());
        return Ok(());
    }

    guards.unlock().await
}

/// Runs the command while the client holds the locks.
pub(crate) async fn run_under(
    held: RunLock<'_>,
    args: &RunArgs,
    reaper: &Reaper,
    signals: &mut Signals,
) -> Result<Ended, Failure> {
    let started = Started::new(held, args, &[], reaper)?;
    started.supervise(reaper, signals).await
}

/// A command that has begun.
pub(crate) struct Started<'a> {
    held: RunLock<'a>,
    child: Child,
    job_signals: JobSignals,
}

impl<'a> Started<'a> {
    /// Starts the command, with `variables` in its environment. After an error, no part of it has run.
    pub(crate) fn new(
        mut held: RunLock<'a>,
        args: &RunArgs,
        variables: &[(&str, String)],
        reaper: &Reaper,
    ) -> Result<Self, Failure> {
        let job_signals = JobSignals::listen()?;
        if !held.expect_command() {
            // The watchdog ended while redsync waited for the lock.
            held.watchdog = watchdog(args, held.report);
            held.expect_command();
        }

        match Child::spawn(args, held.guards, variables, &held.watchdog, held.report) {
            Ok(child) => {
                reaper.exclude(child.group.leader);
                held.send_deadline();
                Ok(Self {
                    held,
                    child,
                    job_signals,
                })
            }
            Err(failure) => {
                held.watchdog.dismiss(reaper);
                Err(failure)
            }
        }
    }

    /// Waits for the command's end.
    pub(crate) async fn supervise(
        self,
        reaper: &Reaper,
        signals: &mut Signals,
    ) -> Result<Ended, Failure> {
        let held = self.held;
        let mut job = Job::new(self.child.tree.clone(), self.job_signals, &held);
        let ended = supervise(self.child, &mut job, &held, signals).await;
        job.finish();

        if ended.is_ok() {
            held.watchdog.dismiss(reaper);
        }
        ended
    }
}

/// Returns how redsync exits after its command has ended and the locks were released.
pub(crate) async fn exit(
    lost: LostSignals,
    args: &RunArgs,
    ended: Ended,
    released: Result<(), Error>,
    report: &Report,
) -> Result<Exit, Failure> {
    match (ended, released) {
        (Ended::ByRedsync(termination), _) => {
            report.warning("lost", &termination.last_line(&lost.await));
            Ok(Exit::Lost)
        }
        (Ended::WithoutLock(status), _) => Ok(exit_without_lock(status)),
        (Ended::ByItself(status), Ok(())) => Ok(Exit::Command(status)),
        (Ended::ByItself(status), Err(error)) if is_certain_loss(&error) => {
            let why = match &error {
                Error::Lost(lost) => cause(lost),
                error => error.message(),
            };
            let name = quoted(error.name().map_or(&*args.name, LockName::as_str));
            let message = format!("lock {name} was lost while the command ran: {why}");
            report.warning("lost", &message);
            Ok(match args.on_lost {
                OnLost::Terminate => Exit::Lost,
                OnLost::Warn => exit_without_lock(status),
            })
        }
        (Ended::ByItself(status), Err(error)) => {
            let name = quoted(error.name().map_or(&*args.name, LockName::as_str));
            let message = format!(
                "the command has ended, but lock {name} may stay taken until it expires: {}",
                with_next_step(&error)
            );
            report.warning("not_released", &message);
            Ok(Exit::Command(status))
        }
    }
}

/// Takes the locks. Starts the watchdog while the first request is in flight, because starting a
/// program takes about as long.
async fn lock(
    client: &Client,
    args: &RunArgs,
    signals: &mut Signals,
    report: &Report,
) -> Result<(Guards, Watchdog), Failure> {
    let policy = HoldPolicy::Renewed {
        at_least: args.at_least,
        at_most: args.max_hold,
    };
    let mut locking = pin!(signals.or_signal(async {
        match args.slots {
            Some(slots) => acquire_slots(client, args, slots, policy, report).await,
            None if args.and.is_empty() => {
                acquire(client, &args.name, &args.acquire, policy, report)
                    .await
                    .map(Guards::from)
            }
            None => acquire_all(client, args.names(), &args.acquire, policy, report).await,
        }
    }));

    // Poll once, so that the first request is under way before the watchdog starts.
    let early = match poll_fn(|context| Poll::Ready(locking.as_mut().poll(context))).await {
        Poll::Ready(locked) => Some(locked?),
        Poll::Pending => None,
    };

    // If redsync gets no lock, the watchdog ends with it.
    let watchdog = watchdog(args, report);
    let guards = match early {
        Some(guards) => guards,
        None => locking.await?,
    };
    Ok((guards, watchdog))
}

/// Starts the process that enforces the deadline if redsync stalls or is killed, unless the command
/// may outlive its lock.
pub(crate) fn watchdog(args: &RunArgs, report: &Report) -> Watchdog {
    match args.on_lost {
        OnLost::Terminate => Watchdog::start(args.acquire.expiry(), report),
        OnLost::Warn => Watchdog::none(),
    }
}

fn exit_without_lock(status: ExitStatus) -> Exit {
    if status.success() {
        Exit::Lost
    } else {
        Exit::Command(status)
    }
}

/// Returns true if a failed release proves that the lock was lost: the guard says so, or every node
/// that did not release it has replied.
pub(crate) fn is_certain_loss(error: &Error) -> bool {
    let silent =
        |node: &NodeError| matches!(node, NodeError::Timeout { .. } | NodeError::Failed { .. });
    match error.kind() {
        ErrorKind::Lost => true,
        ErrorKind::AlreadyExpired | ErrorKind::Taken => !error.nodes().iter().any(silent),
        _ => false,
    }
}
