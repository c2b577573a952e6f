//! Keeps a copy of a job's run record on this machine, for the case that the nodes lose theirs (protocol §12).
//!
//! The copy counts only if the nodes have lost data since they last showed the record. So an operator who
//! removes the record still makes the job due.

use std::time::Duration;

use redsync::Once;
use redsync::inspect::{JobAttempt, JobOutcome, LastRun, NodeReport};
use redsync_proto::Period;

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

impl<'a> LastRunCopy<'a> {
    /// Returns `None` if the records are on this machine anyway, or if there is no place for the copy.
    pub(crate) fn open(client: &'a Client, args: &'a OnceArgs, job: &'a Once) -> Option<Self> {
        if client.is_local() {
            return None;
        }
        let (prefix, name) = (&client.prefix, &args.run.name);
        let cadence = match args.every {
            Some(period) => period.as_secs().to_string(),
            None => args.schedule.clone()?,
        };
        Some(Self {
            client,
            args,
            job,
            table: Table::open(LocalStore::user_directory()?.join("last-runs"))?,
            key: format!(
                "{}\n{prefix}\n{name}\n{cadence}",
                client.addresses().join(",")
            ),
            arrival: now(),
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
        self.record(self.job.time_of_call().unwrap_or(by_period));
    }

    /// Returns how long until the job is due, if this call must skip it although the nodes have no record. It
    /// sends requests only if the job is not due by the copy.
    pub(crate) async fn forgotten_run(&self) -> Option<Duration> {
        if self.args.unknown == Some(true) {
            return None;
        }
        let run = self.read()?;
        let due_in = self.due_in(run)?;
        if !self.have_nodes_lost_data(run).await || self.have_nodes_outcome(run).await {
            return None;
        }

        let called = self.arrival;
        self.write(Run { called, ..run });
        Some(due_in)
    }

    /// Applies the nodes' rule to `run`. Returns `None` if the job is due.
    fn due_in(&self, run: Run) -> Option<Duration> {
        let Some(period) = self.period() else {
            let is_same_time = self.job.time_of_call() == Some(run.began);
            return self.job.time_until_next().filter(|_| is_same_time);
        };

        let is_called = run.called.saturating_sub(run.began) >= period.third()
            && self.arrival.saturating_sub(run.called) < period.silence();
        let ago = self.arrival.checked_sub(run.began)?;
        Some(period.wait(ago, true)).filter(|_| !period.wait(ago, is_called).is_zero())
    }

    /// Returns true if so many nodes have restarted, failed over or been emptied that no majority is left.
    async fn have_nodes_lost_data(&self, run: Run) -> bool {
        let Ok(inspection) = self.client.redsync.inspect(&self.args.run.name).await else {
            return false;
        };
        let unseen = now().saturating_sub(run.seen + UPTIME_ROUNDING);
        // Each run leaves a fence counter, which outlasts its lock.
        let had_counter = !self.args.run.acquire.no_fence;
        let has_lost_data = |node: &&NodeReport| {
            // Tests empty their server, and expect the job to run again.
            let counts = node.answer.is_ok() && (self.args.at_most_once || !node.is_spared());
            counts && (node.is_younger_than(unseen) || had_counter && node.fence.is_none())
        };
        inspection.nodes().iter().filter(has_lost_data).count() > self.client.tolerated()
    }

    /// Returns true if the nodes know how `run` ended. That is stored after its record, which they therefore had.
    async fn have_nodes_outcome(&self, run: Run) -> bool {
        let Ok(Some(job)) = self.client.redsync.job(&self.args.run.name).await else {
            return false;
        };
        let follows_record = |attempt: &JobAttempt| match attempt.outcome {
            JobOutcome::Succeeded => true,
            JobOutcome::Failed => self.args.at_most_once,
            _ => false,
        };
        let mut attempts = job.last_success.iter().chain(&job.last_failure);
        attempts.any(|attempt| attempt.scheduled == run.began && follows_record(attempt))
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

fn now() -> Duration {
    Duration::from_millis(now_in_millis())
}

/// A server's uptime is in whole seconds, and the client takes one more off.
const UPTIME_ROUNDING: Duration = Duration::from_secs(2);
