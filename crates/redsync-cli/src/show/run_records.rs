//! The records that `once` leaves on the nodes, for `status` and `ls`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use redsync::inspect::{Holder, Inspection, ListedLock, Search, TimeLeft, is_job_note};
use redsync_proto::words::in_words;
use redsync_proto::{LockName, Period, ScheduledTime};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::show::holder;
use crate::show::time::{ago, now_in_millis, utc};
use crate::store::nodes::Client;
use crate::text::names;

/// A record of a job with a schedule, on at least one node.
pub(crate) struct ScheduledRun {
    pub(crate) name: LockName,
    pub(crate) holder: Holder,
    pub(crate) time: ScheduledTime,
}

impl ScheduledRun {
    /// The records of `job`, the latest last. Leaves out those of nodes that fail.
    pub(crate) async fn all(client: &Client, job: &str) -> Vec<Self> {
        let names = LockName::new(job).and_then(|job| ScheduledTime::names(&job));
        let mut runs = Vec::new();
        let inspections = join_all(
            names
                .into_iter()
                .flatten()
                .map(async |name| (client.redsync.inspect(&name).await, name)),
        );
        for (inspection, name) in inspections.await {
            let nodes = inspection.iter().flat_map(Inspection::nodes);
            for holder in nodes.filter_map(|node| node.answer.as_ref().ok()?.as_ref()) {
                let time = holder.payload().and_then(ScheduledTime::in_payload);
                runs.extend(time.map(|time| Self {
                    name: name.clone(),
                    holder: holder.clone(),
                    time,
                }));
            }
        }
        runs.sort_by_key(|run| run.time.time);
        runs
    }

    /// A line of `status`, after a line break. `next` is the job's next time.
    pub(crate) fn in_text(&self, next: u64) -> String {
        let [time, next] = [self.time.time, next].map(|time| time.saturating_mul(1_000));
        let when = match next.checked_sub(now_in_millis()) {
            Some(left) => format!(
                "is {}, in {}",
                utc(next),
                in_words(Duration::from_millis(left))
            ),
            None => format!("was {}, and has no run on record", utc(next)),
        };
        format!(
            "\n  the job last ran for {}, on {}; its next time {when}",
            utc(time),
            holder::who(&self.holder)
        )
    }

    pub(crate) fn in_json(&self) -> Value {
        json!({ "scheduled": self.time.time, "next": self.time.until, "owner": self.holder.owner() })
    }
}

/// Returns a line about the last run of the job `name`, for each period that it is used with. Each
/// line begins with a line break.
///
/// The period is only in the records' names, so this scans the keys. It returns nothing if the scan
/// fails or times out.
pub(crate) async fn last_runs(client: &Client, name: &str) -> String {
    let escaped = |c: char| {
        matches!(c, '*' | '?' | '[' | ']' | '\\')
            .then_some('\\')
            .into_iter()
            .chain([c])
    };
    let Ok(search) = Search::matching(format!(
        "{}{}*",
        name.chars().flat_map(escaped).collect::<String>(),
        Period::INFIX
    )) else {
        return String::new();
    };
    let Ok(Ok(listing)) = timeout(LONGEST_SCAN, client.redsync.list(&search)).await else {
        return String::new();
    };
    let mut records: Vec<RunRecord<'_>> = listing
        .locks
        .iter()
        .filter_map(RunRecord::of)
        .filter(|record| record.is_of_run && record.job == name)
        .collect();
    records.sort_by_key(|record| left_of(record.holder));
    // Sorted by time left, so the latest record of each period wins.
    let latest: BTreeMap<Duration, RunRecord<'_>> = records
        .into_iter()
        .filter_map(|record| Some((record.period?.length(), record)))
        .collect();
    let line =
        |record: &RunRecord<'_>| format!("\n  the job last {}{}", record.run(), record.next_run());
    latest.values().map(line).collect()
}

/// A lease that records a run of a job, or a call of it. It blocks no client.
pub(crate) struct RunRecord<'a> {
    name: &'a str,
    job: &'a str,
    /// `None` for a job with a schedule.
    period: Option<Period>,
    is_of_run: bool,
    pub(crate) is_note: bool,
    holder: &'a Holder,
}

impl<'a> RunRecord<'a> {
    /// Returns `None` for a real lock, even if its name has the form of a record's.
    pub(crate) fn of(lock: &'a ListedLock) -> Option<Self> {
        let (job, period, is_of_run) = match Period::job_of(&lock.name) {
            Some((job, period, is_of_run)) => (job, Some(period), is_of_run),
            None => (ScheduledTime::job_of(&lock.name)?, None, true),
        };
        let holder = lock.holders.iter().max_by_key(|holder| left_of(holder))?;
        let is_lock = lock.fence.is_some() || lock.waiting > 0 || holder.renews() == Some(true);
        let is_note = is_job_note(&lock.name);
        (!is_lock).then_some(Self {
            name: lock.name.as_str(),
            job,
            period,
            is_of_run,
            is_note,
            holder,
        })
    }

    /// A line of `ls`.
    pub(crate) fn in_text(&self) -> String {
        let name = names::shown(self.name);
        if self.is_note {
            format!("{name}  is a note about a job")
        } else if self.is_of_run {
            format!("{name}  {}  marks a run of a job", self.run())
        } else {
            format!("{name}  marks a call of a job")
        }
    }

    /// `ran on web-1:20 3 min 2 s ago (2026-07-29T08:02:43Z)`.
    fn run(&self) -> String {
        let when = self
            .holder
            .since()
            .map(|since| format!(" {}", ago(since, now_in_millis())));
        format!(
            "ran on {}{}",
            holder::who(self.holder),
            when.unwrap_or_default()
        )
    }

    /// `; it is due again in 5 min`, or nothing if the record does not show that.
    fn next_run(&self) -> String {
        match self
            .period
            .and_then(|period| Some(period.wait(period.began(left_of(self.holder))?, true)))
        {
            None => String::new(),
            Some(Duration::ZERO) => "; it is due again".to_owned(),
            Some(wait) => format!("; it is due again in {}", in_words(wait)),
        }
    }
}

fn left_of(holder: &Holder) -> Duration {
    if let TimeLeft::For(left) = holder.time_left() {
        left
    } else {
        Duration::ZERO
    }
}

/// The time-out of the scan for records.
const LONGEST_SCAN: Duration = Duration::from_secs(2);
