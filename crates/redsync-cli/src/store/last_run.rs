//! Keeps a copy of a job's run record on this machine, for the case that the nodes lose theirs (protocol §12).
//!
//! The copy counts only if the nodes have lost data since they last showed the record. So an operator who
//! removes the record still makes the job due.

use std::cell::Cell;
use std::time::Duration;

use redsync::inspect::{JobAttempt, JobOutcome, LastRun, NodeReport, has_room_for_notes};
use redsync::{LockName, Once};
use redsync_proto::{Period, ScheduledTime};

use crate::cli::OnceArgs;
use crate::show::time::now_in_millis;
use crate::store::local_store::LocalStore;
use crate::store::nodes::Client;
use crate::store::table::Table;

/// This user's copy for one job.
pub(crate) struct LastRunCopy<'a> {
    client: &'a Client,
    args: &'a OnceArgs,
    job: &'a Once,
    table: Table<24>,
    key: String,
    /// When this call arrived.
    arrival: Duration,
    /// True once a majority has shown whether it has lost the record.
    is_settled: Cell<bool>,
}

/// What is stored: three little-endian counts of milliseconds since 1970.
#[derive(Clone, Copy)]
struct Run {
    /// The scheduled time, or with a period the start of the run.
    began: Duration,
    /// When the nodes were last known to have the record.
    seen: Duration,
    /// The latest call, which decides whether a job with a period is called often.
    called: Duration,
}

/// What the notes for `redsync jobs` say of a run.
#[derive(Clone, Copy)]
enum Notes {
    /// They have its outcome. That is stored after its record, which the nodes therefore had.
    Outcome,
    /// The nodes do not know the job.
    Missing,
    Unknown,
}

impl<'a> LastRunCopy<'a> {
    /// Returns `None` if the records are on this machine anyway, or if there is no place for the copy.
    pub(crate) fn open(client: &'a Client, args: &'a OnceArgs, job: &'a Once) -> Option<Self> {
        Some(Self {
            client,
            args,
            job,
            table: table(client)?,
            key: key(client, &args.run.name, args.every),
            arrival: now(),
            is_settled: Cell::new(false),
        })
    }

    /// Records the run of this call.
    pub(crate) fn record_own(&self) {
        self.record(self.job.time_of_call().unwrap_or(self.arrival));
    }

    /// Records the run that the nodes have just shown.
    pub(crate) fn record_seen(&self, last: &LastRun) {
        let ago = |period: Period| {
            period
                .wait(Duration::ZERO, true)
                .saturating_sub(last.due_in)
        };
        let by_period = now().saturating_sub(self.period().map(ago).unwrap_or_default());
        // A call with another schedule may have recorded a later time.
        let latest = |time: Duration| self.read().map_or(time, |run| time.max(run.began));
        self.record(self.job.time_of_call().map_or(by_period, latest));
    }

    /// Returns how long until the job is due, if this call must skip it although the nodes have no record. It
    /// sends requests only if the job is not due by the copy.
    pub(crate) async fn forgotten_run(&self, has_lock: bool) -> Option<Duration> {
        if self.args.unknown == Some(true) {
            return None;
        }
        let run = self.read()?;
        let due_in = self.due_in(run)?;
        if self.is_settled.get() || !self.have_nodes_lost(run, has_lock).await {
            return None;
        }

        let called = self.arrival;
        self.write(Run { called, ..run });
        Some(due_in)
    }

    /// Applies the nodes' rule to `run`. Returns `None` if the job is due.
    fn due_in(&self, run: Run) -> Option<Duration> {
        let Some(period) = self.period() else {
            let is_done = self.job.time_of_call()? <= run.began;
            return self.job.time_until_next().filter(|_| is_done);
        };

        let is_called = run.called.saturating_sub(run.began) >= period.third()
            && self.arrival.saturating_sub(run.called) < period.silence();
        let ago = self.arrival.checked_sub(run.began)?;
        (!period.wait(ago, is_called).is_zero()).then(|| period.wait(ago, true))
    }

    /// Returns true if the nodes have lost the record of `run`, and false if somebody has removed it.
    async fn have_nodes_lost(&self, run: Run, has_lock: bool) -> bool {
        let Ok(inspection) = self.client.redsync.inspect(&self.args.run.name).await else {
            return false;
        };
        let answered = || inspection.nodes().iter().filter(|node| node.answer.is_ok());
        self.is_settled
            .set(answered().count() >= self.client.majority());

        let notes = self.notes_on(run).await;
        // The run has raised the lock's fence counter to its time. This call's own lock does so too.
        let has_counter = !self.args.run.acquire.no_fence && !has_lock;
        let unseen = now().saturating_sub(run.seen + UPTIME_ROUNDING);
        let has_lost = |node: &NodeReport| {
            let counter = node
                .fence
                .map(|fence| Duration::from_micros(fence.as_u64()));
            match notes {
                Notes::Outcome => false,
                Notes::Missing => true,
                Notes::Unknown if has_counter && self.args.every.is_some() => {
                    counter.is_none_or(|counter| counter + ScheduledTime::TOLERANCE < run.began)
                }
                Notes::Unknown => node.is_younger_than(unseen) || has_counter && counter.is_none(),
            }
        };

        // Tests empty their server, and expect the job to run again.
        let counted = answered().filter(|node| self.args.at_most_once || !node.is_spared());
        counted.filter(|node| has_lost(node)).count() > self.client.tolerated()
    }

    async fn notes_on(&self, run: Run) -> Notes {
        let name = &self.args.run.name;
        let has_room = |job: LockName| has_room_for_notes(&job, &self.client.prefix);
        if self.args.every.is_some() || !LockName::new(name).is_ok_and(has_room) {
            return Notes::Unknown;
        }
        let job = match self.client.redsync.job(name).await {
            Ok(Some(job)) => job,
            Ok(None) if matches!(self.job.has_trace().await, Ok(false)) => return Notes::Missing,
            _ => return Notes::Unknown,
        };

        let follows_record = |attempt: &JobAttempt| match attempt.outcome {
            JobOutcome::Succeeded => true,
            JobOutcome::Failed => self.args.at_most_once,
            _ => false,
        };
        let mut attempts = job.last_success.iter().chain(&job.last_failure);
        if attempts.any(|attempt| attempt.scheduled == run.began && follows_record(attempt)) {
            Notes::Outcome
        } else {
            Notes::Unknown
        }
    }

    fn period(&self) -> Option<Period> {
        Period::new(self.args.every?).ok()
    }

    fn record(&self, began: Duration) {
        self.write(Run {
            began,
            seen: now(),
            called: self.arrival,
        });
    }

    fn read(&self) -> Option<Run> {
        let bytes = self.table.get(&self.key)?;
        let time = |index: usize| {
            let field = bytes.as_chunks().0[index];
            Duration::from_millis(u64::from_le_bytes(field))
        };
        Some(Run {
            began: time(0),
            seen: time(1),
            called: time(2),
        })
    }

    fn write(&self, run: Run) {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let fields = [run.began, run.seen, run.called].map(|time| millis(time).to_le_bytes());
        let mut bytes = [0; 24];
        bytes.copy_from_slice(fields.as_flattened());
        self.table.set(&self.key, bytes);
    }
}

/// Forgets the last run of `job`, whose record an operator has removed. A job with a schedule has no `period`.
pub(crate) fn forget(client: &Client, job: &str, period: Option<Duration>) {
    if let Some(table) = table(client) {
        // A run in 1970.
        table.set(&key(client, job, period), [0; 24]);
    }
}

fn table(client: &Client) -> Option<Table<24>> {
    if client.is_local() {
        return None;
    }
    Table::open(LocalStore::user_directory()?.join("last-runs"))
}

fn key(client: &Client, job: &str, period: Option<Duration>) -> String {
    let (addresses, prefix) = (client.addresses().join(","), &client.prefix);
    let seconds = period.unwrap_or_default().as_secs();
    format!("{addresses}\n{prefix}\n{job}\n{seconds}")
}

fn now() -> Duration {
    Duration::from_millis(now_in_millis())
}

/// A server's uptime is in whole seconds, and the client takes one more off.
const UPTIME_ROUNDING: Duration = Duration::from_secs(2);
