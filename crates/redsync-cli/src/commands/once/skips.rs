//! Says why `once` does not run its command.

use std::time::Duration;

use redsync::inspect::{Holder, LastRun, RunStatus, SkipReason};
use redsync_proto::Action;
use redsync_proto::words::{clean, in_words, quoted};
use serde_json::json;

use super::other_doubt;
use crate::cli::OnceArgs;
use crate::commands::orders::command_for;
use crate::exit::Exit;
use crate::report::{Report, millis};
use crate::show::holder;
use crate::show::time::{moment, now_in_millis};
use crate::store::nodes::Client;
use crate::store::risks;

/// A call that skips its job.
pub(super) struct Skips<'a> {
    pub(super) client: &'a Client,
    pub(super) args: &'a OnceArgs,
    pub(super) report: &'a Report,
    /// The call's scheduled time, in seconds since 1970.
    pub(super) time: Option<u64>,
}

/// What is said about a skipped call.
#[derive(Default)]
struct Skip {
    /// Its reason in JSON.
    kind: &'static str,
    message: String,
    /// Who has made the run on record.
    holder: Option<Holder>,
    due_in: Option<Duration>,
    /// True if the job may be due after all, or if `redsync jobs` does not show the reason.
    is_doubtful: bool,
}

impl Skip {
    fn doubtful(self) -> Self {
        Self {
            is_doubtful: true,
            ..self
        }
    }
}

impl Skips<'_> {
    /// Says why this call has skipped the job.
    pub(super) fn explain(&self, reason: SkipReason) -> Exit {
        let Self { client, args, .. } = *self;
        let name = &args.run.name;
        let retry = command_for(Action::Retry, client, name);
        let skipped = |kind, why: String| Skip {
            kind,
            message: format!("{} is skipped, because {why}", quoted(name)),
            ..Skip::default()
        };
        let remembered = |kind, what: &str| {
            let resume = command_for(Action::Resume, client, name);
            let why = format!(
                "this machine remembers that {what}; the nodes have lost that pause, so other machines may run the job; to end it, run {resume}"
            );
            skipped(kind, why).doubtful()
        };

        let skip = match reason {
            SkipReason::Ran(last) if args.every.is_none() || !last.due_in.is_zero() => {
                self.after_run(last)
            }
            SkipReason::Remembered {
                due_in,
                has_read_orders,
                ..
            } => {
                let way_out = if has_read_orders {
                    format!("after {retry}, or now with --unknown run")
                } else {
                    "now with --unknown run; a retry does not help, because this user may not read the key that stores it".to_owned()
                };
                let why = format!(
                    "this machine remembers its run, which the nodes seem to have lost; it is due again in {}, or {way_out}",
                    in_words(due_in)
                );
                Skip {
                    due_in: Some(due_in),
                    ..skipped("remembered", why).doubtful()
                }
            }
            SkipReason::Paused {
                until,
                by,
                is_remembered,
                ..
            } => {
                let has_ended = until <= Duration::from_millis(now_in_millis());
                let (until, by) = (
                    moment(until),
                    clean(by.as_deref().unwrap_or("an operator"), usize::MAX),
                );
                match (is_remembered, has_ended) {
                    (_, true) => skipped(
                        "paused",
                        format!("its time fell into a pause, which ended at {until}"),
                    ),
                    (true, _) => remembered("paused", &format!("it is paused until {until}")),
                    _ => skipped("paused", format!("{by} has paused it until {until}")),
                }
            }
            SkipReason::CalledOff { is_remembered, .. } => match is_remembered {
                true => {
                    let why =
                        "this machine remembers a skip of this run, which the nodes have lost";
                    skipped("called_off", why.to_owned()).doubtful()
                }
                false => skipped(
                    "called_off",
                    "an operator has asked to skip this run".to_owned(),
                ),
            },
            SkipReason::NotItsDay { due_in, .. } => {
                let why = format!(
                    "the nodes know no earlier run and this is not its day; it is due in {}, or after {retry}, or now with --unknown run",
                    in_words(due_in)
                );
                // A new job looks the same as a forgotten one.
                skipped("not_its_day", why).doubtful()
            }
            SkipReason::InDoubt => {
                let why = format!(
                    "you passed --unknown skip and the nodes may have forgotten that it has run{}; if it has not run, use {retry}",
                    other_doubt(args)
                );
                skipped("in_doubt", why).doubtful()
            }
            _ => Skip {
                kind: "ran",
                message: format!(
                    "{} {} while this call waited; it is due again",
                    quoted(name),
                    if args.at_most_once { "started" } else { "ran" }
                ),
                ..Skip::default()
            },
        };
        self.say(&skip)
    }

    /// Explains a skip because of the `last` run.
    fn after_run(&self, last: LastRun) -> Skip {
        let Self { client, args, .. } = *self;
        let (name, who) = (quoted(&args.run.name), holder::who(&last.holder));
        let (when, due_in) = (holder::when(&last.holder), in_words(last.due_in));
        let retry = command_for(Action::Retry, client, &args.run.name);
        let next = match last.is_next_called_off {
            true => "an operator has skipped its next run".to_owned(),
            false => format!("it is due again in {due_in}"),
        };

        let verb = match last.status {
            RunStatus::Succeeded => "ran",
            RunStatus::Failed => "failed",
            _ => "started",
        };
        let run = format!("{name} {verb} on {who}{when}");
        let (kind, message) = match last.status {
            _ if last.has_other_schedule => {
                let why = format!("it {verb} on {who} under another schedule");
                let fix = "if these are two jobs, give each its own name";
                ("ran", format!("{name} is skipped, because {why}; {fix}"))
            }
            RunStatus::Succeeded => ("ran", format!("{run}; {next}")),
            RunStatus::Running => ("ran", format!("{run}, and has not succeeded yet")),
            RunStatus::Failed => {
                let why = "--at-most-once does not repeat it";
                let fix = format!("to retry it, run {retry}, and then call it again");
                ("failed", format!("{run}, and {why}; {fix}"))
            }
            _ => {
                let fix = format!("if that run has failed, retry it with {retry}");
                ("ran", format!("{run}; {next}; {fix}"))
            }
        };
        Skip {
            kind,
            message,
            holder: Some(last.holder),
            due_in: (!last.is_next_called_off).then_some(last.due_in),
            // An edited schedule looks the same as two jobs with one name.
            is_doubtful: last.has_other_schedule,
        }
    }

    /// Prints the message. With `--quiet`, only a doubtful skip is reported, once for each skipped run.
    fn say(&self, skip: &Skip) -> Exit {
        let Self {
            client,
            args,
            report,
            ..
        } = *self;
        let name = &args.run.name;
        let mut facts =
            json!({ "name": name, "reason": skip.kind, "due_in_ms": skip.due_in.map(millis) });
        holder::add_json_fields(&mut facts, skip.holder.as_ref());

        let is_news = skip.is_doubtful && {
            let subject = format!(
                "{} {}{name} {:?}",
                client.location(),
                client.prefix,
                args.schedule
            );
            let skip = format!("{} {:?}", skip.kind, self.run_number());
            risks::is_new_skip(&subject, &skip, report)
        };
        let report = Report {
            quiet: report.quiet && !is_news,
            ..*report
        };
        report.note_with("skipped", &skip.message, facts);
        args.skipped.map_or(Exit::Success, Exit::Conflict)
    }

    /// Identifies the run that this call is for: by its scheduled time, or by the count of periods
    /// since 1970.
    fn run_number(&self) -> Option<u64> {
        match self.args.every {
            Some(period) => (now_in_millis() / 1000).checked_div(period.as_secs()),
            None => self.time,
        }
    }
}
