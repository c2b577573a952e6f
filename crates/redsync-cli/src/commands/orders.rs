//! `jobs --retry`, `--skip`, `--pause` and `--resume`: gives a job an order, and says what follows from it.

use std::time::Duration;

use redsync::{OrderRefusal, Ordered};
use redsync_proto::words::shell::for_shell;
use redsync_proto::words::{in_words, quoted};
use serde_json::json;

use crate::cli::JobsArgs;
use crate::exit::Exit;
use crate::report::{Failure, Report};
use crate::show::time::{moment, now_in_millis};
use crate::store::nodes::Client;

/// What an operator asks for.
#[derive(Clone, Copy)]
pub(super) enum Wish {
    Retry,
    Skip,
    Pause(Duration),
    Resume,
}

impl Wish {
    /// Returns the wish in `args`, with the name of its job.
    pub(super) fn of(args: &JobsArgs) -> Option<(Self, &str)> {
        let wishes = [
            (Self::Retry, &args.retry),
            (Self::Skip, &args.skip),
            (Self::Pause(args.length.unwrap_or_default()), &args.pause),
            (Self::Resume, &args.resume),
        ];
        (wishes.into_iter()).find_map(|(wish, name)| Some((wish, name.as_deref()?)))
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Skip => "skip",
            Self::Pause(_) => "pause",
            Self::Resume => "resume",
        }
    }

    /// Returns the command that gives this order for the job `name`.
    pub(super) fn command(self, client: &Client, name: &str) -> String {
        let option = |option: &str, value: &str| {
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            format!(" --{option}{separator}{}", for_shell(value))
        };
        let prefix = (!client.prefix.is_empty()).then(|| option("prefix", &client.prefix));
        let (order, prefix) = (option(self.name(), name), prefix.unwrap_or_default());
        format!("`redsync jobs{order}{prefix}`{}", client.same_nodes())
    }
}

pub(super) async fn order(
    client: &Client,
    wish: Wish,
    name: &str,
    report: &Report,
) -> Result<Exit, Failure> {
    let redsync = &client.redsync;
    let ordered = match wish {
        Wish::Retry => redsync.retry_job(name).await?,
        Wish::Skip => redsync.skip_job(name).await?,
        Wish::Pause(length) => redsync.pause_job(name, length).await?,
        Wish::Resume => Ok(redsync.resume_job(name).await?),
    };
    let ordered = ordered.map_err(|refusal| explain(refusal, client, name))?;

    if ordered.next.is_none() {
        let message = format!(
            "the nodes know no job {name}; unless it is new or they have lost their data, check the name; redsync asked {}",
            client.location(),
            name = quoted(name)
        );
        report.warning("no_job", &message);
    }
    if report.json || !report.quiet {
        report.result(describe(wish, name, &ordered), || {
            let seconds = |time: Option<Duration>| time.map(|time| time.as_secs());
            json!({
                "name": name,
                "order": wish.name(),
                "scheduled": seconds(ordered.scheduled),
                "paused_until": seconds(ordered.paused_until),
                "next": seconds(ordered.next),
                "is_due": ordered.is_due,
            })
        })?;
    }
    Ok(Exit::Success)
}

fn describe(wish: Wish, name: &str, ordered: &Ordered) -> String {
    let name = quoted(name);
    let run = match ordered.scheduled {
        Some(time) => format!("the run of {name} for {}", moment(time)),
        None => format!("the last run of {name}"),
    };
    let pause = (ordered.paused_until).map(|until| format!("is paused until {}", moment(until)));

    let mut parts = vec![match (wish, &pause) {
        _ if ordered.next.is_none() => {
            format!("the order is stored, in case a machine remembers a job {name}")
        }
        (Wish::Retry, _) if ordered.is_due && ordered.scheduled.is_none() => {
            format!("job {name} is due")
        }
        (Wish::Retry, _) if ordered.is_due => format!("{run} is due again"),
        (Wish::Retry, _) => format!("{run} no longer counts, but the job is not due"),
        (Wish::Skip, _) => format!("{run} is skipped"),
        (Wish::Pause(_), Some(pause)) => format!("job {name} {pause}"),
        (Wish::Pause(_) | Wish::Resume, _) => format!("job {name} is not paused"),
    }];
    if let (Wish::Retry | Wish::Skip, Some(pause)) = (wish, pause) {
        parts.push(format!("otherwise the job {pause}"));
    }
    if ordered.is_running && matches!(wish, Wish::Skip | Wish::Pause(_)) {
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
    parts.join("; ")
}

fn explain(refusal: OrderRefusal, client: &Client, name: &str) -> Failure {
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
        _ => client.with_location(failure("no_job", format!("there is no job {name}"))),
    }
}
