//! `once`: runs a command once in each period, over all machines.

use redsync::inspect::LastRun;
use redsync::{Error, Guards, NodeError, Once};
use redsync_proto::words::in_words;
use serde_json::json;

use crate::acquire::{Keeping, acquire};
use crate::cli::OnceArgs;
use crate::commands::run::{exit, release, run_under, watcher};
use crate::exit::Exit;
use crate::process::orphans::Orphans;
use crate::process::run_lock::{MaxHold, RunLock};
use crate::process::signals::Signals;
use crate::report::{Failure, Report, millis, with_next_step};
use crate::show::held;
use crate::show::moment::{ago, now_in_millis};
use crate::store::nodes::Fleet;

pub(crate) async fn once(
    fleet: &Fleet,
    args: &OnceArgs,
    orphans: &Orphans,
    signals: &mut Signals,
    report: &Report,
) -> Result<Exit, Failure> {
    let run = &args.run;
    MaxHold::check(run)?;
    for (is_given, why) in [
        (
            run.at_least.is_some(),
            "--at-least is for `run`; `once` already runs the command once in each period",
        ),
        (run.acquire.shared, "--shared is for `run`; `once` runs its command on one machine"),
        (!run.and.is_empty(), "--and is for `run`; `once` runs its command under one lock"),
        (run.slots.is_some(), "--slots is for `run`; `once` runs its command under one lock"),
    ] {
        if is_given {
            return Err(Failure::usage(why));
        }
    }
    let job = job(fleet, args);
    // A machine that comes later need not wait for the lock. An error shows again below.
    let came_in = match signals.or_signal(async { Ok(job.scheduled().await) }).await? {
        Ok(None) => return signals.or_signal(skipped(&job, args, report)).await,
        came_in => came_in.ok().flatten(),
    };
    let keeping = Keeping::Renewed { at_least: None, at_most: run.max_hold };
    let guard = acquire(fleet, &run.name, &run.acquire, keeping, signals, report).await?;
    let begun = async { job.begin_under(guard, came_in).await.map_err(refused) };
    let Some(turn) = signals.or_signal(begun).await? else {
        return signals.or_signal(skipped(&job, args, report)).await;
    };
    let variables = [(SCHEDULED, turn.scheduled().as_secs().to_string())];
    let (guard, record) = turn.split();
    let guards = Guards::from(guard);
    let held = RunLock::new(&guards, watcher(run, report), run, report);
    let ended = run_under(held, run, &variables, orphans, signals).await;
    let lost = guards.lost();
    let recorded = match &ended {
        // With --at-most-once, the command has had its turn, even if it failed.
        Ok(ended) if ended.is_success() || args.at_most_once => record.await,
        _ => Ok(()),
    };
    let released = match recorded {
        Ok(()) => release(guards, run, &ended).await,
        Err(error) => {
            let name = &run.name;
            let message = format!("{name:?} has succeeded, but may run again: {}", with_next_step(&error));
            report.warning("not_recorded", &message);
            Ok(())
        }
    };
    exit(lost, run, ended?, released, report).await
}

fn job(fleet: &Fleet, args: &OnceArgs) -> Once {
    let mut options = fleet.options(args.run.acquire.expiry());
    if let Some(owner) = &args.run.acquire.owner {
        options = options.owner(owner);
    }
    if let Some(factor) = args.run.acquire.timeout_factor {
        options = options.timeout_factor(factor);
    }
    let job = fleet.redsync.once(&args.run.name, args.every).with(options);
    let job = if args.at_most_once { job.at_most_once() } else { job };
    args.unknown.map_or(job.clone(), |runs| job.run_if_unknown(runs))
}

fn refused(error: Error) -> Failure {
    let is_unknown = error.nodes().iter().any(|node| matches!(node, NodeError::Withheld { .. }));
    let failure = Failure::from(error);
    match is_unknown {
        true => failure.advising("; they may have forgotten that the command has run: --unknown run runs it now, --unknown skip does not"),
        false => failure,
    }
}

/// Says why the command does not run.
async fn skipped(job: &Once, args: &OnceArgs, report: &Report) -> Result<Exit, Failure> {
    let (name, last) = (&args.run.name, job.last_run().await.ok().flatten());
    let message = match &last {
        Some(LastRun { holder, due_in, .. }) => {
            let when = holder.since().map(|since| format!(" {}", ago(since, now_in_millis())));
            let (who, due_in) = (held::who(holder), in_words(*due_in));
            format!("{name:?} ran on {who}{}; it is due again in {due_in}", when.unwrap_or_default())
        }
        None if job.is_done().await.unwrap_or(true) => {
            format!("{name:?} is skipped: the nodes may have forgotten that it has run")
        }
        None => format!("{name:?} ran while this call waited; it is due again"),
    };
    let holder = last.as_ref().map(|last| &last.holder);
    let mut facts = json!({ "name": name, "due_in_ms": last.as_ref().map(|last| millis(last.due_in)) });
    held::add_to(&mut facts, holder);
    report.note_of("skipped", &message, facts);
    Ok(args.skipped.map_or(Exit::Success, Exit::Conflict))
}

const SCHEDULED: &str = "REDSYNC_SCHEDULED";
