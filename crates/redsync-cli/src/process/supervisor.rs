//! Waits for the command to end, and after a signal for the rest of its *work*: all processes that
//! it started, except daemons such as an ssh agent. Meanwhile, it forwards signals, and ends the
//! command if the lock is about to expire.

use std::cell::Cell;
use std::os::unix::process::ExitStatusExt;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use rustix::process::Signal;
use tokio::time::timeout;

use redsync_proto::words::quoted;

use crate::process::child::Child;
use crate::process::group::describe_processes;
use crate::process::job_control::{Action, Cause, Job};
use crate::process::run_lock::{RunLock, cause, until_left};
use crate::process::signals::Signals;
use crate::process::terminate::{Termination, TerminationResult, terminate};
use crate::process::tree::Tree;
use crate::report::Failure;

/// How the command ended.
pub(crate) enum Ended {
    ByItself(ExitStatus),
    /// By itself, after its lock was lost. redsync has warned already.
    WithoutLock(ExitStatus),
    /// redsync ended it, because the lock was lost or about to expire.
    ByRedsync(Termination),
}

impl Ended {
    /// True if the command ended by itself, with success.
    pub(crate) fn is_success(&self) -> bool {
        matches!(self, Self::ByItself(status) | Self::WithoutLock(status) if status.success())
    }
}

/// Supervises the command, and returns when the lock may be released.
pub(crate) async fn supervise(
    mut child: Child,
    job: &mut Job,
    held: &RunLock<'_>,
    signals: &mut Signals,
) -> Result<Ended, Failure> {
    let has_warned = Cell::new(false);
    let ended = |status| {
        if has_warned.get() {
            Ended::WithoutLock(status)
        } else {
            Ended::ByItself(status)
        }
    };
    let mut supervisor = Supervisor {
        job,
        held,
        signals,
        side_tasks: side_tasks(held, &has_warned),
        warning: None,
    };

    let status = supervisor.while_held(child.ended()).await;
    supervisor.record_warning();
    let Some(status) = status else {
        // The command may have ended by itself while redsync stalled. Death by SIGKILL does not
        // count, because the watchdog may have sent it.
        let status = child
            .status()
            .filter(|status| status.signal() != Some(Signal::KILL.as_raw()));
        return match status {
            Some(status) => {
                supervisor.job.ended(status);
                supervisor.terminate_rest(child, status).await
            }
            None => supervisor.terminate(child).await,
        };
    };

    let status = status?;
    let cause = supervisor.job.ended(status);
    if let Some(Cause::Terminal { signal, is_ctrl_c }) = cause {
        supervisor.signals.record(signal, is_ctrl_c);
    }

    // `redsync lead` ends leftover processes: they could keep the lock forever, while no leader's
    // command runs. The other subcommands leave them alone, unless a signal has ended the command.
    let is_signalled = cause.is_some();
    if !is_signalled {
        if !held.ends_rest {
            return Ok(ended(status));
        }
        if !child.tree.living().is_empty() {
            supervisor
                .while_held(timeout(REST_GRACE, child.tree.gone()))
                .await;
            warn_of_rest(&child.tree, held);
        }
        return supervisor.terminate_rest(child, status).await;
    }
    if held.ends_rest && !supervisor.signals.requests_exit() {
        return supervisor.terminate_rest(child, status).await;
    }

    // SAFETY RULE (protocol §11): a signal may end a script at once, while its children still clean
    // up. The lock stays held until all of the work has ended.
    let may_run = !held.watchdog.is_overdue();
    supervisor.job.wake_rest(may_run);
    let rest = wait_for_rest(supervisor.job.work(), supervisor.job.has_terminal(), held);
    match supervisor.while_held(rest).await {
        Some(()) => Ok(ended(status)),
        None => supervisor.terminate(child).await,
    }
}

struct Supervisor<'a> {
    job: &'a mut Job,
    held: &'a RunLock<'a>,
    signals: &'a mut Signals,
    side_tasks: FuturesUnordered<SideTask<'a>>,
    /// The signal of `--warn-signal`, once it is sent.
    warning: Option<Signal>,
}

/// A task that runs beside the command. It may return a signal to send to the command.
type SideTask<'a> = LocalBoxFuture<'a, Option<Notice>>;

/// A signal that redsync sends to the command of its own accord.
enum Notice {
    AtRisk(Signal),
    Asked(Signal),
}

impl Supervisor<'_> {
    /// Waits for `event`. Returns `None` if the command has to end first, because its lock does.
    async fn while_held<T>(&mut self, event: impl Future<Output = T>) -> Option<T> {
        let held = self.held;
        let mut event = pin!(event);

        loop {
            tokio::select! {
                biased;
                // First, because the watchdog may have stopped or killed the command.
                () = held.watchdog.overdue() => self.resume().await?,
                result = &mut event => return Some(result),
                signal = self.signals.next() => {
                    self.job.forward(signal, self.signals.may_be_ctrl_c(signal));
                    if signal == Signal::TERM {
                        held.watchdog.send_terminated();
                    }
                }
                action = self.job.next() => self.stop_or_continue(action).await?,
                () = until_left(held.guards, held.margins.terminate), if held.ends_command => return None,
                Some(notice) = self.side_tasks.next() => match notice {
                    Some(Notice::AtRisk(signal)) => {
                        self.warning = Some(signal);
                        self.job.notify(signal);
                    }
                    Some(Notice::Asked(signal)) => {
                        self.signals.record_sent(signal);
                        self.job.notify(signal);
                    }
                    None => {}
                },
            }
        }
    }

    /// Records the warning if it may be why the command has just ended. A command that has outlasted
    /// the risk has only saved its state, unless the signal was TERM.
    fn record_warning(&mut self) {
        let Some(signal) = self.warning else { return };
        let is_at_risk = self.held.guards.at_risk().now_or_never().is_some();
        if signal == Signal::TERM || is_at_risk {
            self.signals.record_sent(signal);
        }
    }

    async fn stop_or_continue(&mut self, action: Action) -> Option<()> {
        let RunLock {
            guards, margins, ..
        } = *self.held;
        if action == Action::Stop {
            self.job.stop(until_left(guards, margins.terminate)).await;
        }

        self.resume().await?;
        if self.held.may_extend() {
            // The extension shows early whether the lock is lost. The guards record its result.
            let extending = guards.extend_without_retries().map(|_| None);
            self.side_tasks.push(Box::pin(extending));
        }
        Some(())
    }

    /// Continues the command after redsync was stopped or stalled. Returns `None` if the lock does
    /// not allow that: nothing renewed it meanwhile.
    async fn resume(&mut self) -> Option<()> {
        let held = self.held;
        if held.ends_command && !held.lasts_or_extends().await {
            return None;
        }

        held.send_deadline();
        if held.watchdog.take_missed_deadline() {
            self.job.expect_watchdog_resume();
        }
        self.job.resume();
        Some(())
    }

    /// Ends the command because its lock ends.
    async fn terminate(self, child: Child) -> Result<Ended, Failure> {
        let in_time = self.held.guards.is_valid();
        let max_hold = self.held.reached();

        let result = terminate(child, self.job, self.held, self.signals).await?;
        Ok(Ended::ByRedsync(Termination {
            in_time,
            max_hold,
            result,
        }))
    }

    /// Ends the processes that are left after the command itself has ended with `status`.
    async fn terminate_rest(self, child: Child, status: ExitStatus) -> Result<Ended, Failure> {
        // Twice, because a scan misses a process whose parent ends during it.
        if (0..2).all(|_| child.tree.is_gone()) {
            return Ok(Ended::ByItself(status));
        }

        Ok(match self.terminate(child).await? {
            ended @ Ended::ByRedsync(Termination {
                result: TerminationResult::StillRuns(_),
                ..
            }) => ended,
            _ => Ended::ByItself(status),
        })
    }
}

/// Creates the tasks that run beside the command from its start. They set `has_warned` if the lock
/// is lost under `--on-lost warn`.
fn side_tasks<'a>(
    held: &'a RunLock<'_>,
    has_warned: &'a Cell<bool>,
) -> FuturesUnordered<SideTask<'a>> {
    let RunLock { guards, report, .. } = *held;
    let side_tasks = FuturesUnordered::<SideTask<'a>>::new();

    side_tasks.push(Box::pin(held.update_watchdog().map(|never| never)));
    if let Some(signal) = held.warn_signal {
        side_tasks.push(Box::pin(
            guards.at_risk().map(move |()| Some(Notice::AtRisk(signal))),
        ));
    }
    if let Some(signal) = held.ask_signal {
        side_tasks.push(Box::pin(async move {
            report.note("asked", &guards.release_requested().await.to_string());
            Some(Notice::Asked(signal))
        }));
    }

    if !held.ends_command {
        side_tasks.push(Box::pin(async move {
            let lost = guards.lost().await;
            let name = lost.name();
            let message = match held.reached().filter(|_| lost.cause().is_none()) {
                Some(limit) => {
                    format!("lock {name:?} reached {limit}; the command continues without it")
                }
                None => format!(
                    "lock {name:?} was lost; the command continues without it: {}",
                    cause(&lost)
                ),
            };
            report.warning("lost", &message);
            has_warned.set(true);
            None
        }));
    }

    side_tasks
}

/// Warns if a leader's command has left processes behind, which redsync is about to stop.
fn warn_of_rest(tree: &Tree, held: &RunLock<'_>) {
    let rest = tree.living();
    if rest.is_empty() {
        return;
    }

    let message = format!(
        "the command has ended, so redsync stops the processes that it left behind: {}; run a \
         service in the foreground, not as a daemon",
        describe_processes(&rest)
    );
    held.report.warning("left_behind", &message);
}

/// Waits until the rest of the `work` has ended, and names it if that takes long.
async fn wait_for_rest(work: Tree, has_terminal: bool, held: &RunLock<'_>) {
    let mut gone = pin!(work.gone());
    let mut named = Vec::new();

    while timeout(SLOW_REST, &mut gone).await.is_err() {
        let rest = work.living();
        // Warns again if all that were named have ended, but have left others behind.
        let is_new = !rest.is_empty() && !rest.iter().any(|pid| named.contains(pid));
        if is_new && held.guards.is_valid() {
            let name = held.name;
            let processes = describe_processes(&rest);
            let keys = if has_terminal {
                "; Ctrl-C sends SIGTERM, and then SIGKILL"
            } else {
                ""
            };
            let message = format!(
                "lock {} stays held until the rest of the command has ended",
                quoted(name)
            );
            held.report
                .warning("still_held", &format!("{message}: {processes}{keys}"));
            named = rest;
        }
    }
}

/// redsync says what it waits for if the rest of a command takes longer than this to end.
const SLOW_REST: Duration = Duration::from_secs(1);

/// How long the rest of a leader's command has to end by itself, as a logger behind a pipe does.
const REST_GRACE: Duration = Duration::from_millis(200);
