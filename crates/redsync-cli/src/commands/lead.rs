//! `lead`: keeps a command running while this client leads. It is `run` in a loop, with a backoff
//! after the command ends by itself.

use std::process::ExitStatus;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use redsync::Guards;
use redsync_proto::words::{in_words, quoted};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::acquire::{HoldPolicy, acquire};
use crate::cli::LeadArgs;
use crate::commands::run::{exit, release, run_under, watchdog};
use crate::exit::Exit;
use crate::process::reaper::Reaper;
use crate::process::run_lock::RunLock;
use crate::process::signals::{Signals, StopRequests};
use crate::process::supervisor::Ended;
use crate::process::terminal::restore_signal_mask;
use crate::process::terminate::TerminationResult;
use crate::report::{Failure, Report};
use crate::store::nodes::Client;

/// Campaigns and runs the command, in a loop. See
/// `docs/internals/decisions.md#a-leader-whose-command-ends`.
pub(crate) async fn lead(
    client: &Client,
    args: &LeadArgs,
    reaper: &Reaper,
    signals: &mut Signals,
    report: &Report,
) -> Result<Exit, Failure> {
    let run = &args.run;
    let policy = HoldPolicy::Renewed {
        at_least: None,
        at_most: run.max_hold,
    };
    let mut backoff = Backoff::default();
    let mut stop_requests = StopRequests::default();

    loop {
        // A candidate may wait for months, so the progress stays out of logs.
        let progress = report.if_interactive();
        let campaign = acquire(client, &run.name, &run.acquire, policy, &progress);
        let campaign = signals.or_signal(campaign);
        let guard = match stop_requests.obey_during(campaign).await {
            // A candidate keeps campaigning through an outage of the nodes.
            Err(failure) if failure.exit == Exit::NoQuorum && !args.once => {
                report.failure(&client.advise(failure));
                stop_requests
                    .obey_during(wait(Backoff::SHORTEST, signals))
                    .await?;
                continue;
            }
            guard => guard?,
        };

        let term = guard
            .lease()
            .fence()
            .map_or_default(|term| format!(" in term {term}"));
        report.outcome(
            "leads",
            &format!("this candidate leads {}{term}", quoted(&run.name)),
        );

        restore_signal_mask();
        let began = Instant::now();
        let guards = Guards::from(guard);
        let mut held = RunLock::new(&guards, watchdog(run, report), run, report);
        // The next leader's command must not run beside processes that this one left behind.
        held.ends_rest = true;
        let ended = run_under(held, run, reaper, signals).await;
        stop_requests = StopRequests::listen();

        // redsync releases the lock only after the command has ended, or has not started.
        let lost = guards.lost();
        let released = release(guards, run, &ended).await;
        let ended = match ended {
            // The lock was lost before the command started, as after a suspension of the machine.
            Err(failure) if failure.exit == Exit::Lost && !args.once => {
                report.failure(&failure);
                continue;
            }
            ended => ended?,
        };

        let next = if args.once || signals.requests_exit() {
            Next::End
        } else {
            Next::from_ended(&ended)
        };
        let exit = exit(lost, run, ended, released, report).await?;
        match next {
            Next::End => return Ok(exit),
            Next::Campaign => {}
            Next::Pause(status) => {
                // Checks for a signal that came during the release. It ends this candidate, and the
                // note below would be false.
                wait(Duration::ZERO, signals).await?;

                let pause = backoff.next_pause(began.elapsed());
                let message = format!(
                    "the command has ended ({status}), so the next candidate leads {}; this one campaigns \
                     again in {}",
                    quoted(&run.name),
                    in_words(pause)
                );
                if status.success() {
                    report.outcome("ended", &message);
                } else {
                    report.warning("ended", &message);
                }

                stop_requests.obey_during(wait(pause, signals)).await?;
            }
        }
    }
}

async fn wait(pause: Duration, signals: &mut Signals) -> Result<(), Failure> {
    signals.or_signal(sleep(pause).map(Ok)).await
}

/// What a candidate does after its command has ended.
enum Next {
    End,
    /// The leadership was lost, so another candidate may have it.
    Campaign,
    /// The command ended by itself.
    Pause(ExitStatus),
}

impl Next {
    fn from_ended(ended: &Ended) -> Self {
        match ended {
            // A second command must not start beside the first.
            Ended::ByRedsync(termination)
                if matches!(termination.result, TerminationResult::StillRuns(_)) =>
            {
                Self::End
            }
            Ended::ByRedsync(_) => Self::Campaign,
            // The terminal was closed.
            Ended::ByItself(status) | Ended::WithoutLock(status) if is_hang_up(*status) => {
                Self::End
            }
            Ended::ByItself(status) | Ended::WithoutLock(status) => Self::Pause(*status),
        }
    }
}

fn is_hang_up(status: ExitStatus) -> bool {
    std::os::unix::process::ExitStatusExt::signal(&status) == Some(Signal::HUP.as_raw())
}

/// The pause before a candidate whose command has ended campaigns again. It doubles while commands
/// end early.
#[derive(Default)]
struct Backoff(Duration);

impl Backoff {
    const SHORTEST: Duration = Duration::from_secs(1);
    const LONGEST: Duration = Duration::from_mins(1);

    /// Returns the pause after a command that ran for `ran`.
    fn next_pause(&mut self, ran: Duration) -> Duration {
        self.0 = if ran < Self::LONGEST {
            (self.0 * 2).clamp(Self::SHORTEST, Self::LONGEST)
        } else {
            Self::SHORTEST
        };
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_always_ends_early_runs_once_a_minute_in_the_end() {
        let mut backoff = Backoff::default();
        let pauses: Vec<u64> = (0..8)
            .map(|_| backoff.next_pause(Duration::ZERO).as_secs())
            .collect();
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(backoff.next_pause(Duration::from_secs(60)).as_secs(), 1);
    }
}
