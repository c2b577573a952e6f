//! Shows the progress of a wait, in a status line or in log lines. It inspects the lock to say what
//! the caller waits for.

use std::future::pending;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use redsync::Token;
use redsync::inspect::{Inspection, LockState};
use redsync::{Error, NodeError};
use redsync_proto::words::{in_words, quoted};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{INSPECT_INTERVAL, LOG_DELAY, NOTICEABLE_WAIT, Waiting};
use crate::report::{Report, millis, one_line};
use crate::show::holder;
use crate::show::queue::{Position, Queue};
use crate::show::status_line::StatusLine;
use crate::show::withheld::Withheld;
use crate::store::watched_node::is_reply;
use crate::text::names;

impl Waiting<'_> {
    /// Reports what the client waits for, until it is dropped.
    pub(super) async fn show_progress(&self, report: &Report) -> ! {
        if report.quiet {
            pending().await
        } else if report.json || !io::stderr().is_terminal() {
            self.log(report).await
        } else {
            let delay = if report.verbose {
                FIRST_INSPECTION
            } else {
                NOTICEABLE_WAIT
            };
            self.show_status_line(delay).await
        }
    }

    /// Writes log lines about the wait: after 5 s and then every minute, or from the start with
    /// `--verbose`. Reports restarted nodes at once, because they keep the lock from every client.
    async fn log(&self, report: &Report) -> ! {
        let began = Instant::now();
        let guard = self.restart_guard();
        let mut has_reported_withheld = guard.is_none();
        let mut due = if report.verbose {
            Duration::ZERO
        } else {
            LOG_DELAY
        };

        sleep(FIRST_INSPECTION).await;
        loop {
            let waited = began.elapsed();
            let is_due = waited >= due;
            if is_due || !has_reported_withheld {
                let (name, inspection) = self.inspect().await;
                let token = inspection
                    .as_ref()
                    .map_or_default(|it| self.tokens.latest_in(it));
                let withheld = inspection.as_ref().ok().map(|inspection| {
                    Withheld::new(self.client, inspection, guard).seen_by(&token)
                });
                let blocking =
                    withheld.filter(|withheld| !has_reported_withheld && withheld.blocks_quorum());
                if let Some(withheld) = blocking {
                    has_reported_withheld = true;
                    let advice = self
                        .long_quarantine()
                        .map_or_default(|it| format!("{}; {}", it.reason, it.fix));
                    let message = format!("waiting for lock {}: {withheld}{advice}", quoted(name));
                    report.note("withheld", &message);
                } else if is_due {
                    self.log_obstacle(name, inspection, waited, report);
                }
            }

            if is_due {
                due = next_log_line(waited);
            }
            sleep(INSPECT_INTERVAL).await;
        }
    }

    fn log_obstacle(
        &self,
        name: &str,
        inspection: Result<Inspection, Error>,
        waited: Duration,
        report: &Report,
    ) {
        let so_far = in_words(waited);
        let why = match &inspection {
            Ok(inspection) => self.obstacle(inspection),
            Err(error) => error.to_string(),
        };

        let mut facts = json!({ "name": name, "waited_ms": millis(waited) });
        if let Ok(inspection) = inspection {
            holder::add_json_fields(&mut facts, inspection.holder().as_ref());
            let queue = Queue::from_inspection(&inspection);
            facts["place"] = match queue.position(&self.tokens.latest_in(&inspection)) {
                Some(Position::Nth(number)) => json!(number),
                Some(Position::Beyond(_)) | None => Value::Null,
            };
            facts["waiting"] = queue.waiting_to_json();
        }

        report.note_with(
            "waiting",
            &format!(
                "still waiting for lock {} after {so_far}: {why}",
                quoted(name)
            ),
            facts,
        );
    }

    /// Shows a status line at a terminal, after `delay`. Dropping the future clears the line.
    async fn show_status_line(&self, delay: Duration) -> ! {
        let began = Instant::now();
        sleep(delay).await;

        let line = StatusLine::default();

        let updating = async {
            loop {
                let (name, inspection) = self.inspect().await;
                let why = inspection
                    .map_or_else(|error| error.to_string(), |found| self.obstacle(&found));
                let name = names::shown(name);
                let so_far = began.elapsed().as_secs();
                line.set(one_line(&format!("waiting for {name} ({so_far} s): {why}")));
                sleep(INSPECT_INTERVAL).await;
            }
        };

        tokio::select! {
            never = updating => never,
            never = line.spin() => never,
        }
    }

    /// Describes what keeps the client from the lock.
    fn obstacle(&self, inspection: &Inspection) -> String {
        let token = self.tokens.latest_in(inspection);
        let guard = self.restart_guard();
        let withheld = Withheld::new(self.client, inspection, guard).seen_by(&token);
        let position = Queue::from_inspection(inspection)
            .position(&token)
            .map_or_default(|position| format!("{position}; "));

        if let Some(faults) = self.blocking_faults(inspection, &withheld) {
            return match inspection.state() {
                LockState::Held(holder) if !self.tokens.contains(holder.token()) => {
                    format!("{position}{}; {faults}", holder::describe_briefly(&holder))
                }
                _ if withheld.blocks_quorum() => format!("{withheld}; {faults}"),
                _ => faults,
            };
        }

        match inspection.state() {
            // The first waiter holds the lock with this name.
            LockState::Held(first)
                if self.slots.is_some() && !self.tokens.contains(first.token()) =>
            {
                format!(
                    "{position}behind {first}, who waits for a slot or holds the lock without --slots"
                )
            }
            LockState::Free | LockState::Held(_) | LockState::Contended
                if self.slots.is_some() && !withheld.blocks_quorum() =>
            {
                format!(
                    "not enough of {} slots are free",
                    self.slots.unwrap_or_default()
                )
            }
            LockState::Held(holder) if self.args.shared && holder.token() == Token::READERS => {
                format!(
                    "{position}{}; a writer in the queue goes first",
                    holder::describe_briefly(&holder)
                )
            }
            LockState::Held(holder) if holder.token() != token => {
                format!("{position}{}", holder::describe_briefly(&holder))
            }
            _ if withheld.blocks_quorum() => match self.long_quarantine() {
                // The reason comes first, because a terminal cuts off the rest.
                Some(long) => format!("because of {}, {withheld}", long.option),
                None => withheld.to_string(),
            },
            // `Held` here means that this client has just got the lock.
            LockState::Free | LockState::Held(_) => "free now, trying again".into(),
            _ => format!("{position}no client has a majority yet"),
        }
    }

    /// Describes the nodes that refuse or cannot be reached, if they keep the client from a quorum.
    fn blocking_faults(&self, inspection: &Inspection, withheld: &Withheld<'_>) -> Option<String> {
        let mut faults = Vec::new();
        let mut silent = Vec::new();
        let mut voters = 0;
        for report in inspection.nodes() {
            let node = report.node.as_str();
            match (&report.answer, self.client.refusal(node)) {
                (Err(error @ NodeError::Failed { source, .. }), _) if is_reply(source) => {
                    faults.push(error.to_string());
                }
                (Err(_), _) => silent.push(node),
                (Ok(_), Some(refusal)) => faults.push(format!("{node}: {refusal}")),
                (Ok(_), None) => voters += usize::from(withheld.abstention(report).is_none()),
            }
        }

        let is_refused = !faults.is_empty() && voters < self.client.majority();
        if !is_refused && !matches!(inspection.state(), LockState::Unknown) {
            return None;
        }

        let names = silent.join(", ");
        match (silent.len(), inspection.nodes().len()) {
            (0, _) => {}
            (_, 1) => faults.push(format!("cannot reach {names}")),
            (count, total) => {
                faults.insert(0, format!("cannot reach {count} of {total} nodes: {names}"));
            }
        }
        Some(faults.join("; "))
    }
}

/// Returns when the next log line is due: 5 s after the beginning, and then every minute. `waited`
/// is the time of the last one.
const fn next_log_line(waited: Duration) -> Duration {
    match waited.as_secs().checked_sub(LOG_DELAY.as_secs()) {
        None => LOG_DELAY,
        Some(more) => Duration::from_secs(LOG_DELAY.as_secs() + (more / 60 + 1) * 60),
    }
}

/// Taking a free lock takes less time than this. A shorter wait needs no report.
const FIRST_INSPECTION: Duration = Duration::from_millis(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_logs_a_line_after_five_seconds_and_then_every_minute() {
        let next = |millis| next_log_line(Duration::from_millis(millis)).as_secs();
        assert_eq!(next(300), 5);
        assert_eq!(next(5_300), 65);
        assert_eq!(next(65_300), 125);
        // A late line does not shift the next ones.
        assert_eq!(next(3_600_000), 3_605);
    }
}
