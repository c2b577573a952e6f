//! Reads the records that `once` leaves on the nodes, for `status` and `ls`. A record is a lease
//! with a special name. Those of a scheduled job can be looked up by name, whereas those of
//! `--every` need a scan.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use redsync::inspect::{Holder, Inspection, ListedLock, Search, TimeLeft};
use redsync_proto::words::in_words;
use redsync_proto::{
    EntryKind, InvalidOption, LockName, Order, PastRun, Period, ScheduledTime, token_id,
};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::show::holder;
use crate::show::time::{now_in_millis, utc};
use crate::store::nodes::Client;
use crate::text::names;

/// A record of a job with a schedule, on at least one node.
pub(crate) struct ScheduledRun {
    pub(crate) name: LockName,
    pub(crate) holder: Holder,
    pub(crate) scheduled: ScheduledTime,
}

impl ScheduledRun {
    /// Returns the records of `job` that no retry has voided, the latest last. Skips nodes that fail.
    pub(crate) async fn all(client: &Client, job: &str) -> Vec<Self> {
        let mut runs = Vec::new();
        for (name, holder) in leases(client, job, ScheduledTime::names).await {
            if let Some(scheduled) = holder.payload().and_then(ScheduledTime::in_payload) {
                runs.push(Self {
                    name,
                    holder,
                    scheduled,
                });
            }
        }
        if !runs.is_empty() {
            let order = order_of(client, job).await;
            runs.retain(|run| !order.voids(token_id(run.holder.token())));
        }

        runs.sort_by_key(|run| run.scheduled.time);
        runs
    }

    /// Returns a line for `status`, which begins with a line break. `next` is the job's next time. The record of an
    /// at-most-once job precedes its work, so it does not show whether that `has_succeeded`.
    pub(crate) fn to_text(&self, next: u64, has_succeeded: bool) -> String {
        let [time, next] = [self.scheduled.time, next].map(|time| time.saturating_mul(1_000));
        let when = match next.checked_sub(now_in_millis()) {
            Some(left) => format!(
                "is {}, in {}",
                utc(next),
                in_words(Duration::from_millis(left))
            ),
            None => format!("was {}, and has no run on record", utc(next)),
        };

        format!(
            "\n  the job's last run was due at {}, and {} on {}; its next time {when}",
            utc(time),
            if has_succeeded { "ran" } else { "started" },
            holder::who(&self.holder)
        )
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({ "scheduled": self.scheduled.time, "next": self.scheduled.until, "owner": self.holder.owner() })
    }
}

async fn order_of(client: &Client, job: &str) -> Order {
    let leases = leases(client, job, Order::names).await;
    let orders = leases
        .iter()
        .filter_map(|(_, holder)| Order::in_payload(holder.payload()?));
    orders.fold(Order::default(), Order::merge)
}

/// Returns what the nodes have under the two `names` of `job`.
async fn leases(
    client: &Client,
    job: &str,
    names: fn(&LockName) -> Result<[LockName; 2], InvalidOption>,
) -> Vec<(LockName, Holder)> {
    let names = LockName::new(job).and_then(|job| names(&job));
    let inspect = async |name| (client.redsync.inspect(&name).await, name);
    let mut leases = Vec::new();
    for (inspection, name) in join_all(names.into_iter().flatten().map(inspect)).await {
        let nodes = inspection.iter().flat_map(Inspection::nodes);
        let holders = nodes.flat_map(|node| &node.answer).flatten();
        leases.extend(holders.map(|holder| (name.clone(), holder.clone())));
    }
    leases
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
    let job: String = name.chars().flat_map(escaped).collect();
    let Ok(search) = Search::matching(format!("{job}{}*", Period::INFIX)) else {
        return String::new();
    };
    let Ok(Ok(listing)) = timeout(SCAN_TIMEOUT, client.redsync.list(&search)).await else {
        return String::new();
    };

    let mut records: Vec<RunRecord<'_>> = listing
        .locks
        .iter()
        .filter_map(RunRecord::parse)
        .filter(|record| record.marks_run && record.job == name)
        .collect();
    if !records.is_empty() {
        let order = order_of(client, name).await;
        records.retain(|record| !order.voids(token_id(record.holder.token())));
    }
    records.sort_by_key(|record| time_left(record.holder));

    // Sorted by time left, so the latest record of each period wins.
    let latest: BTreeMap<Duration, RunRecord<'_>> = records
        .into_iter()
        .filter_map(|record| Some((record.period?.length(), record)))
        .collect();
    let line = |record: &RunRecord<'_>| {
        let (origin, next) = (record.origin(), record.next_run());
        format!("\n  the job last started {origin}{next}")
    };
    latest.values().map(line).collect()
}

/// A lease that records a run of a job, or a call of it. It blocks no client.
pub(crate) struct RunRecord<'a> {
    name: &'a str,
    job: &'a str,
    /// `None` for a job with a schedule.
    period: Option<Period>,
    marks_run: bool,
    pub(crate) is_note: bool,
    holder: &'a Holder,
}

impl<'a> RunRecord<'a> {
    /// Returns `None` for a real lock, even if its name has the form of a record's.
    pub(crate) fn parse(lock: &'a ListedLock) -> Option<Self> {
        let order = Order::job_of(&lock.name);
        let (job, period, marks_run) = match Period::job_of(&lock.name) {
            Some((job, period, marks_run)) => (job, Some(period), marks_run),
            None => (
                ScheduledTime::job_of(&lock.name).or(order)?,
                None,
                order.is_none(),
            ),
        };

        let holder = lock.holders.iter().max_by_key(|holder| time_left(holder))?;
        let is_lock = lock.fence.is_some() || lock.waiting > 0 || holder.renews() == Some(true);
        let is_note = EntryKind::job_of(&lock.name).is_some() || order.is_some();
        (!is_lock).then_some(Self {
            name: lock.name.as_str(),
            job,
            period,
            marks_run,
            is_note,
            holder,
        })
    }

    /// Returns a line for `ls`.
    pub(crate) fn to_text(&self) -> String {
        let name = names::shown(self.name);
        if self.is_note {
            format!("{name}  stores the status of a job")
        } else if self.marks_run {
            format!("{name}  recorded {}  marks a run of a job", self.origin())
        } else {
            format!("{name}  marks a call of a job")
        }
    }

    /// Says where and when it was written: `on web-1:20 3 min 2 s ago (2026-07-29T08:02:43Z)`.
    fn origin(&self) -> String {
        let (who, when) = (holder::who(self.holder), holder::when(self.holder));
        format!("on {who}{when}")
    }

    /// Returns `; it is due again in 5 min`, or nothing if the record does not show that.
    fn next_run(&self) -> String {
        let wait = self.period.and_then(|period| {
            let began = period.began(time_left(self.holder))?;
            Some(PastRun::uncalled(period, began).due_in())
        });
        match wait {
            None => String::new(),
            Some(Duration::ZERO) => "; it is due again".to_owned(),
            Some(wait) => format!("; it is due again in {}", in_words(wait)),
        }
    }
}

fn time_left(holder: &Holder) -> Duration {
    if let TimeLeft::For(left) = holder.time_left() {
        left
    } else {
        Duration::ZERO
    }
}

/// The timeout of the scan for records.
const SCAN_TIMEOUT: Duration = Duration::from_secs(2);
