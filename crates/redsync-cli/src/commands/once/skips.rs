//! Says why `once` does not run its command.

use std::time::Duration;

use redsync::Once;
use redsync::inspect::{Holder, LastRun};
use redsync_proto::words::in_words;
use serde_json::json;

use crate::cli::OnceArgs;
use crate::exit::Exit;
use crate::report::{Report, millis};
use crate::show::holder;
use crate::show::time::{ago, now_in_millis};
use crate::store::last_run::LastRunCopy;
use crate::store::nodes::Client;
use crate::store::risks;

/// A call that may skip its job.
pub(super) struct Skips<'a> {
    pub(super) job: &'a Once,
    pub(super) client: &'a Client,
    pub(super) args: &'a OnceArgs,
    pub(super) copy: Option<&'a LastRunCopy<'a>>,
    pub(super) report: &'a Report,
}

impl Skips<'_> {
    /// Reports that the nodes have told this call to skip the job.
    pub(super) async fn by_nodes(&self) -> Exit {
        let Self { job, args, .. } = *self;
        let name = &args.run.name;
        let last = job.last_run().await;
        let is_new = job.needs_trace() && matches!(last, Ok(None));
        let last = last.ok().flatten();
        let is_guess =
            last.is_none() && args.unknown == Some(false) && job.is_done().await.unwrap_or(true);

        let message = match &last {
            Some(last) if last.has_other_schedule => format!(
                "{name:?} is skipped, because it ran on {} under another schedule; if these are two jobs, give each its own name",
                holder::who(&last.holder)
            ),
            Some(LastRun { holder, due_in, .. }) => {
                let when = holder
                    .since()
                    .map(|since| format!(" {}", ago(since, now_in_millis())));
                let who = holder::who(holder);
                let due_in = in_words(*due_in);
                format!(
                    "{name:?} ran on {who}{}; it is due again in {due_in}",
                    when.unwrap_or_default()
                )
            }
            None if is_guess => format!(
                "{name:?} is skipped, because you passed --unknown skip and the nodes may have \
             forgotten that it has run"
            ),
            None if is_new => format!(
                "{name:?} is skipped, because the nodes know no earlier run and this is not its day; it \
             is due in {}, or now with --unknown run",
                in_words(job.time_until_next().unwrap_or_default())
            ),
            None => format!("{name:?} ran while this call waited; it is due again"),
        };

        if let Some((copy, last)) = self.copy.zip(last.as_ref()) {
            copy.record_seen(last);
        }
        // A guess may be wrong, a new job looks the same as a forgotten one, and an edited schedule
        // looks the same as two jobs with one name.
        let is_doubtful =
            is_guess || is_new || last.as_ref().is_some_and(|last| last.has_other_schedule);
        let doubt = is_doubtful.then(|| is_guess.to_string());
        let (holder, due_in) = last.as_ref().map(|it| (&it.holder, it.due_in)).unzip();
        self.say(&message, holder, due_in, doubt.as_deref())
    }

    /// Skips the job if only this machine remembers its run.
    pub(super) async fn by_copy(&self, has_lock: bool) -> Option<Exit> {
        let due_in = self.copy?.forgotten_run(has_lock).await?;
        let message = format!(
            "{:?} is skipped, because this machine remembers its run, which the nodes seem to have lost; it is due \
             again in {}, or now with --unknown run",
            self.args.run.name,
            in_words(due_in)
        );
        Some(self.say(&message, None, Some(due_in), Some("forgotten")))
    }

    /// Prints `message`. With `--quiet`, only a skip with a `doubt` is reported, once for each skipped run.
    fn say(
        &self,
        message: &str,
        holder: Option<&Holder>,
        due_in: Option<Duration>,
        doubt: Option<&str>,
    ) -> Exit {
        let Self {
            client,
            args,
            report,
            ..
        } = *self;
        let name = &args.run.name;
        let mut facts = json!({ "name": name, "due_in_ms": due_in.map(millis) });
        holder::add_json_fields(&mut facts, holder);

        let is_news = doubt.is_some_and(|doubt| {
            let subject = format!(
                "{} {}{name} {:?}",
                client.location(),
                client.prefix,
                args.schedule
            );
            let skip = format!("{doubt} {:?}", self.run_number());
            risks::is_new("skipped", &subject, &skip, report)
        });
        let report = Report {
            quiet: report.quiet && !is_news,
            ..*report
        };
        report.note_with("skipped", message, facts);
        args.skipped.map_or(Exit::Success, Exit::Conflict)
    }

    /// Identifies the run that this call is for: by its scheduled time, or by the count of periods
    /// since 1970.
    fn run_number(&self) -> Option<u64> {
        match self.args.every {
            Some(period) => (now_in_millis() / 1000).checked_div(period.as_secs()),
            None => self.job.time_of_call().map(|time| time.as_secs()),
        }
    }
}
