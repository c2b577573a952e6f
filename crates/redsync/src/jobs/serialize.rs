//! Serialises jobs and orders. The command's `--json` prints these forms, so `docs/reference/json.md` describes
//! them, and their members must stay.

use std::time::Duration;

use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

use super::{Job, JobAttempt, JobOutcome, JobState, Ordered};

/// A job has the members that `redsync jobs --json` prints; see `docs/reference/json.md` in
/// [the manual](crate#the-manual). Its `state` is that for [`Job::DEFAULT_GRACE`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// # redsync.once_at("lock:report", "@daily").run(async { Ok::<_, ()>(()) }).await?;
/// let job = serde_json::to_value(redsync.job("lock:report").await?)?;
/// assert_eq!(job["last_success"]["outcome"], "succeeded");
/// # Ok(())
/// # }
/// ```
impl Serialize for Job {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let running = self.running.as_ref().map(|holder| Running {
            owner: holder.owner(),
            for_ms: self.running_for.map(millis),
        });
        let paused = self.paused_until.map(|until| Paused {
            by: self.paused_by.as_deref(),
            until: until.as_secs(),
        });

        let mut job = serializer.serialize_struct("Job", 9)?;
        job.serialize_field("name", self.name.as_str())?;
        job.serialize_field("state", &self.state(Self::DEFAULT_GRACE))?;
        job.serialize_field("schedule", &self.schedule)?;
        job.serialize_field("next", &self.next.as_secs())?;
        job.serialize_field("due", &self.due.as_secs())?;
        job.serialize_field("running", &running)?;
        job.serialize_field("paused", &paused)?;
        job.serialize_field("last_success", &self.last_success)?;
        job.serialize_field("last_failure", &self.last_failure)?;
        job.end()
    }
}

#[derive(Serialize)]
struct Running<'a> {
    owner: Option<&'a str>,
    for_ms: Option<u64>,
}

#[derive(Serialize)]
struct Paused<'a> {
    by: Option<&'a str>,
    until: u64,
}

/// A state is the word that it displays as.
impl Serialize for JobState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// An attempt has the same members as in a serialised [`Job`].
impl Serialize for JobAttempt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let outcome = match self.outcome {
            JobOutcome::Succeeded => "succeeded",
            JobOutcome::Failed => "failed",
            JobOutcome::Crashed => "crashed",
            JobOutcome::Unknown => "unknown",
        };

        let mut attempt = serializer.serialize_struct("JobAttempt", 7)?;
        attempt.serialize_field("scheduled", &self.scheduled.as_secs())?;
        attempt.serialize_field("started", &self.holder.since().map(|since| since / 1_000))?;
        attempt.serialize_field("owner", &self.holder.owner())?;
        attempt.serialize_field("outcome", outcome)?;
        attempt.serialize_field("took_ms", &self.took.map(millis))?;
        attempt.serialize_field("exit_code", &self.exit_code)?;
        attempt.serialize_field("reason", &self.reason)?;
        attempt.end()
    }
}

/// Each field is a member, and times are seconds since 1970. For a retry, a skip, a pause or a
/// resumption, `redsync jobs --json` prints these members, and adds `name` and `order`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// # let day = std::time::Duration::from_secs(86_400);
/// # redsync.once("lock:pay", day).run(async { Ok::<_, ()>(()) }).await?;
/// let ordered = redsync.retry_job("lock:pay").await??;
/// assert_eq!(serde_json::to_value(ordered)?["is_due"], true);
/// # Ok(())
/// # }
/// ```
impl Serialize for Ordered {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let seconds = |time: Option<Duration>| time.map(|time| time.as_secs());

        let mut ordered = serializer.serialize_struct("Ordered", 7)?;
        ordered.serialize_field("scheduled", &seconds(self.scheduled))?;
        ordered.serialize_field("paused_until", &seconds(self.paused_until))?;
        ordered.serialize_field("next", &seconds(self.next))?;
        ordered.serialize_field("is_due", &self.is_due)?;
        ordered.serialize_field("is_running", &self.is_running)?;
        ordered.serialize_field("ended_pause", &seconds(self.ended_pause))?;
        ordered.serialize_field("ended_skip", &seconds(self.ended_skip))?;
        ordered.end()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
