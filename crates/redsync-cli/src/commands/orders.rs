//! `jobs --retry`, `--skip`, `--pause` and `--resume`: gives a job an order, and says what follows from it.

use std::sync::Arc;
use std::time::Duration;

use redsync::{JobMemory, OrderRefusal, Ordered};
use redsync_proto::Action;
use redsync_proto::words::shell::for_shell;
use redsync_proto::words::{in_words, quoted};
use serde_json::json;

use crate::cli::JobsArgs;
use crate::exit::Exit;
use crate::report::{Failure, Report};
use crate::show::time::{moment, now_in_millis};
use crate::store::job_files::{Cadence, JobFiles};
use crate::store::local_store::Scope;
use crate::store::nodes::Client;
use crate::store::nodes_file::NodesFile;

/// Returns the action that `args` ask for, with the name of its job.
pub(super) fn action_in(args: &JobsArgs) -> Option<(Action, &str)> {
    let actions = [
        (Action::Retry, &args.retry),
        (Action::Skip, &args.skip),
        (Action::Pause(args.length.unwrap_or_default()), &args.pause),
        (Action::Resume, &args.resume),
    ];
    (actions.into_iter()).find_map(|(action, name)| Some((action, name.as_deref()?)))
}

/// Returns the command that performs `action` for the job `name`.
pub(super) fn command_for(action: Action, client: &Client, name: &str) -> String {
    let option = |option: &str, value: &str| {
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        format!(" --{option}{separator}{}", for_shell(value))
    };
    let prefix = (!client.prefix.is_empty()).then(|| option("prefix", &client.prefix));
    let (order, prefix) = (option(name_of(action), name), prefix.unwrap_or_default());
    format!("`redsync jobs{order}{prefix}`{}", client.same_nodes())
}

const fn name_of(action: Action) -> &'static str {
    match action {
        Action::Retry => "retry",
        Action::Skip => "skip",
        Action::Pause(_) => "pause",
        Action::Resume => "resume",
    }
}

pub(super) async fn order(
    client: &Client,
    action: Action,
    name: &str,
    report: &Report,
) -> Result<Exit, Failure> {
    let files = JobFiles::open(client, name, Cadence::Unknown);
    let memory = files.clone().map(|it| Arc::new(it) as Arc<dyn JobMemory>);
    // This user's store is never flushed. If it lacks the job, this shell probably lacks the job's nodes.
    let may_lose_jobs = client.store_scope() != Some(Scope::User) || NodesFile::is_turned_off();
    let ordered = client
        .redsync
        .control_job(name, action, memory, may_lose_jobs)
        .await?;
    let ordered = ordered.map_err(|refusal| explain(refusal, client, name))?;
    if let Some(files) = files {
        files.finish(report);
    }

    if ordered.next.is_none() {
        let message = format!(
            "the nodes know no job {name}; unless it is new or they have lost their data, check the name; redsync asked {}",
            client.location(),
            name = quoted(name)
        );
        report.warning("no_job", &message);
    }
    if report.json || !report.quiet {
        report.result(describe(action, name, &ordered), || {
            let mut object = json!(ordered);
            object["name"] = json!(name);
            object["order"] = json!(name_of(action));
            object
        })?;
    }
    Ok(Exit::Success)
}

fn describe(action: Action, name: &str, ordered: &Ordered) -> String {
    let name = quoted(name);
    let run = match ordered.scheduled {
        Some(time) => format!("the run of {name} for {}", moment(time)),
        None => format!("the last run of {name}"),
    };
    let pause = (ordered.paused_until).map(|until| format!("is paused until {}", moment(until)));

    let mut parts = vec![match (action, &pause) {
        _ if ordered.next.is_none() => {
            format!("the change is stored, in case a machine remembers a job {name}")
        }
        (Action::Retry, _) if ordered.is_due && ordered.scheduled.is_none() => {
            format!("job {name} is due")
        }
        (Action::Retry, _) if ordered.is_due => format!("{run} is due again"),
        (Action::Retry, _) => format!("{run} no longer counts, but the job is not due"),
        (Action::Skip, _) => format!("{run} is skipped"),
        (Action::Pause(_), Some(pause)) => format!("job {name} {pause}"),
        (Action::Pause(_) | Action::Resume, _) => format!("job {name} is not paused"),
    }];
    if let (Action::Retry | Action::Skip, Some(pause)) = (action, pause) {
        parts.push(format!("otherwise the job {pause}"));
    }
    if ordered.is_running && matches!(action, Action::Skip | Action::Pause(_)) {
        parts.push("it is running now, and redsync does not stop that".to_owned());
    }

    let now = Duration::from_millis(now_in_millis());
    parts.extend(ordered.next.map(|next| match ordered.is_due {
        true => "its next call runs it".to_owned(),
        false => format!(
            "it runs next at {}, in {}",
            moment(next),
            in_words(next.saturating_sub(now))
        ),
    }));
    if let Some(until) = ordered.ended_pause {
        parts.push(format!("its pause until {} has ended", moment(until)));
    }
    if let Some(time) = ordered.ended_skip {
        parts.push(format!(
            "the skip of its run for {} is taken back",
            moment(time)
        ));
    }
    parts.join("; ")
}

fn explain(refusal: OrderRefusal, client: &Client, name: &str) -> Failure {
    let is_pattern = name.contains(['*', '?', '[']);
    let name = quoted(name);
    let failure = |kind, message: String| Failure::new(Exit::Failure, kind, message);
    match refusal {
        OrderRefusal::NoSchedule => {
            let cause = format!("job {name} uses --every, so it has no scheduled run to skip");
            failure("no_schedule", cause).with_fix("use --pause with --for")
        }
        OrderRefusal::Running => {
            let cause = format!("job {name} is running, and may yet succeed");
            failure("running", cause).with_fix("retry it when it has failed")
        }
        OrderRefusal::Succeeded => {
            failure("succeeded", format!("the last run of {name} has succeeded"))
                .with_fix("to do its work once more, use `redsync run` with the same name")
        }
        OrderRefusal::CannotScan => {
            let cause = format!(
                "no job with --schedule is called {name}, and the nodes refuse SCAN, which it takes to find one with --every"
            );
            failure("no_scan", cause)
                .with_fix("check the name, or use a user and an address that allow SCAN")
        }
        _ if is_pattern => failure("no_job", format!("there is no job {name}"))
            .with_fix("name each job, because only the list takes a pattern"),
        _ => client.with_location(failure("no_job", format!("there is no job {name}"))),
    }
}
