//! Manages notes about a scheduled job for its operators: its plan, and its last start, success and
//! failure (protocol §12).
//!
//! Each kind of note is one lease, which a writer releases and acquires again. The loss of a note
//! never repeats a run, so all writes are best effort. A note's name has the form of a run record,
//! so that a local store keeps it through a reboot.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::run_records::{Rule, RunRecords, or_name_fault};
use crate::engine::Engine;
use crate::engine::broadcast::NodeResult;
use crate::error::Error;
use crate::events::RequestKind;
use crate::jobs::job_state::JobNotes;
use crate::node::{Acquired, Claim, Holder, Node, NodeFault, Succession, drawn_token};
use crate::protocol::{
    Expiry, Instant, InvalidOption, LockName, OwnerLabel, Payload, ScheduledTime, Token, token_id,
};

/// Writes the notes of one attempt to run a scheduled time. It is public because the `redsync`
/// command uses it.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct AttemptLog {
    writer: NoteWriter,
    id: u32,
    at_most_once: bool,
    schedule: Arc<str>,
    began: Instant,
}

impl AttemptLog {
    /// Begins the log of an attempt that runs under the lock with `token`.
    pub(super) fn new(
        records: &RunRecords,
        time: ScheduledTime,
        schedule: &Arc<str>,
        token: &Token,
    ) -> Self {
        Self {
            writer: NoteWriter::for_job(records, time),
            id: token_id(token.as_str()),
            at_most_once: records.at_most_once,
            schedule: Arc::clone(schedule),
            began: records.engine.clock.now(),
        }
    }

    /// Begins to read the job's notes in the background, so that this does not delay the note of
    /// the start. A job with a period has none.
    pub(super) fn read_earlier(records: &RunRecords) -> EarlierNotes {
        let (sender, notes) = oneshot::channel();
        if let Rule::Time(_) = records.rule {
            let (engine, job) = (Arc::clone(&records.engine), records.job.clone());
            // As long as the write that replaces them may take.
            let timeout = records.config.timing.timeout * 3;
            records.engine.tasks.run_uncounted(async move {
                drop(sender.send(JobNotes::read(&engine, &job, timeout).await));
            });
        }
        notes
    }

    /// Stores the previous start as the job's failure, if it has no outcome. Otherwise this
    /// attempt's start would hide that crash.
    pub(super) async fn keep_crash(&self, earlier: EarlierNotes) {
        let Ok(Ok(mut notes)) = earlier.await else {
            return;
        };
        let Some(start) = notes.crash_before(self.writer.time) else {
            return;
        };

        let owner = start
            .holder
            .owner()
            .and_then(|owner| OwnerLabel::new(owner).ok());
        let writer = NoteWriter {
            time: start.scheduled,
            owner: owner.unwrap_or_else(|| self.writer.owner.clone()),
            since_millis: start.holder.since().unwrap_or(self.writer.since_millis),
            ..self.writer.clone()
        };
        let crashed = start.attempt().unwrap_or_default();
        let words = format!(
            "attempt={crashed} at_most_once={} crashed=true | {CRASH_REASON}",
            start.value("at_most_once").unwrap_or(false)
        );

        // Either attempt may have reported a failure since the notes were read.
        let attempts = [Some(crashed), Some(self.id)];
        let is_newer = move |note: &Note| attempts.contains(&note.attempt());
        let _ = writer
            .write_unless(NoteKind::Failed, &words, is_newer)
            .await;
    }

    /// Notes the start, on each node that lacks that note. Returns true if it is stored.
    pub(super) async fn started(&self) -> bool {
        let words = self.with_attempt(&format!("| {}", self.schedule));
        let start = (
            Some(self.id),
            self.writer.time.time,
            Some(self.writer.since_millis),
        );
        let is_own = move |it: &Note| (it.attempt(), it.scheduled.time, it.holder.since()) == start;
        let noting = self.writer.write_unless(NoteKind::Started, &words, is_own);
        // A missing note must not change anything for the job.
        noting.await.is_ok()
    }

    /// Notes that the attempt has succeeded.
    pub async fn succeeded(&self) {
        let words = format!("took={}", self.took().as_millis());
        if self.write(NoteKind::Succeeded, &words).await {
            // The next attempt may already have taken this one for a crash.
            let _ = self.writer.withdraw_crash(self.id).await;
        }
    }

    /// Notes that the attempt has failed. All clients can read `reason`, so it must not quote the
    /// job.
    pub async fn failed(&self, exit_code: Option<i32>, reason: &str) {
        let mut words = format!("took={}", self.took().as_millis());
        if let Some(code) = exit_code {
            words.push_str(&format!(" code={code}"));
        }

        self.write(NoteKind::Failed, &format!("{words} | {reason}"))
            .await;
    }

    #[cfg(feature = "schedule")]
    pub(super) const fn time(&self) -> ScheduledTime {
        self.writer.time
    }

    pub(super) fn took(&self) -> Duration {
        self.writer.engine.clock.now().saturating_since(self.began)
    }

    /// Returns true if the note was stored.
    async fn write(&self, kind: NoteKind, words: &str) -> bool {
        let words = self.with_attempt(words);
        self.writer.write(kind, &words).await.is_ok()
    }

    fn with_attempt(&self, words: &str) -> String {
        let (id, at_most_once) = (self.id, self.at_most_once);
        format!("attempt={id} at_most_once={at_most_once} {words}")
    }
}

/// The notes from before an attempt.
pub(super) type EarlierNotes = oneshot::Receiver<Result<JobNotes, Error>>;

/// Writes notes about one scheduled time of a job.
#[derive(Clone, Debug)]
pub(crate) struct NoteWriter {
    engine: Arc<Engine>,
    job: LockName,
    time: ScheduledTime,
    owner: OwnerLabel,
    /// The wall clock when this writer was created. All its notes carry this time.
    since_millis: u64,
    request_timeout: Duration,
    /// The notes last as if the job's next time came no sooner than this.
    lasts_until: u64,
}

impl NoteWriter {
    pub(crate) fn new(
        engine: &Arc<Engine>,
        job: &LockName,
        time: ScheduledTime,
        request_timeout: Duration,
    ) -> Self {
        Self {
            engine: Arc::clone(engine),
            job: job.clone(),
            time,
            owner: engine.defaults.owner.clone(),
            since_millis: engine.clock.wall_micros() / 1_000,
            request_timeout,
            lasts_until: 0,
        }
    }

    pub(super) fn lasting_until(self, lasts_until: u64) -> Self {
        Self {
            lasts_until,
            ..self
        }
    }

    /// Creates a writer with the owner and the timeout from the job's own options.
    pub(super) fn for_job(records: &RunRecords, time: ScheduledTime) -> Self {
        let mut writer = Self::new(
            &records.engine,
            &records.job,
            time,
            records.config.timing.timeout,
        );

        if let Some(Ok(owner)) = records.config.claim.token.owner().map(OwnerLabel::new) {
            writer.owner = owner;
        }

        writer
    }

    /// Notes that the job has this schedule.
    pub(super) async fn planned(&self, schedule: &str) -> Result<(), Error> {
        self.write(NoteKind::Planned, &format!("| {schedule}"))
            .await
    }

    /// Replaces the note of this `kind`, and waits for a majority of the nodes.
    pub(crate) async fn write(&self, kind: NoteKind, words: &str) -> Result<(), Error> {
        self.write_unless(kind, words, |_| false).await
    }

    /// As [`write`](Self::write), but a node keeps a note that `is_newer`.
    async fn write_unless(
        &self,
        kind: NoteKind,
        words: &str,
        is_newer: impl Fn(&Note) -> bool + Copy + Send + Sync + 'static,
    ) -> Result<(), Error> {
        let claim = self.claim(kind, words)?;
        self.send(&claim.name, |node| {
            replace_note(node, claim.clone(), is_newer)
        })
        .await
    }

    /// Removes the note which says that `attempt` has crashed, if there is one.
    async fn withdraw_crash(&self, attempt: u32) -> Result<(), Error> {
        let name = NoteKind::Failed.name(&self.job)?;
        self.send(&name, |node| {
            let name = name.clone();
            async move {
                match Note::read(&*node, &name).await? {
                    Some(note) if note.is_crash() && note.attempt() == Some(attempt) => {
                        note.remove(&*node, &name).await
                    }
                    _ => Ok(()),
                }
            }
        })
        .await
    }

    /// Applies `change` to all nodes, and waits for a majority.
    async fn send<F: Future<Output = Result<(), NodeFault>> + Send + 'static>(
        &self,
        name: &LockName,
        change: impl Fn(Arc<dyn Node>) -> F,
    ) -> Result<(), Error> {
        // Each node gets about three requests in a row.
        let timeout = self.request_timeout * 3;
        let engine = &self.engine;
        let answers = engine.ask_all(RequestKind::Acquire, timeout, change);
        let vote = |_, result: NodeResult<()>| result;
        engine
            .await_majority(name, answers.may_be_denied(), vote)
            .await
    }

    fn claim(&self, kind: NoteKind, words: &str) -> Result<Claim, Error> {
        let name = kind.name(&self.job)?;
        self.engine.defaults.check_name(&name)?;

        // Truncate the payload to fit. Only a very long schedule needs that.
        let mut payload = format!("{} {words}", self.time.payload());
        payload.truncate(payload.floor_char_boundary(Payload::MAX_BYTES));

        let token = drawn_token(&self.owner, self.since_millis, false)
            .with_payload(&Payload::new(payload)?);
        let until = self.time.until.max(self.lasts_until);
        let time = ScheduledTime { until, ..self.time };
        let expiry = Expiry::new(time.record_expiry(Duration::from_millis(self.since_millis)))?;
        Ok(Claim::new(name, token, expiry).for_record())
    }
}

async fn replace_note(
    node: Arc<dyn Node>,
    claim: Claim,
    is_newer: impl Fn(&Note) -> bool,
) -> Result<(), NodeFault> {
    // A key that is not a note belongs to someone else, so leave it alone.
    let mut stored = Note::read(&*node, &claim.name).await?;

    // The second round is for a late outcome, whose key a crash note has taken in the meantime.
    for _ in 0..2 {
        match &stored {
            Some(note) if is_newer(note) => return Ok(()),
            Some(note) => note.remove(&*node, &claim.name).await?,
            None => {}
        }
        if let Acquired::Granted(_) = node.acquire(&claim).await? {
            return Ok(());
        }

        stored = Note::read(&*node, &claim.name).await?;
        if !stored.as_ref().is_some_and(Note::is_crash) {
            break;
        }
    }

    Err(NodeFault::refused(
        "NAME",
        "the key for the job's status is already used for other data",
    ))
}

/// A note or a run record. Its payload is `TIME UNTIL HASH KEY=VALUE... | TEXT`, and a run record
/// has only the key `zone`. Readers skip the keys that they do not know.
#[derive(Clone, Debug)]
pub(crate) struct Note {
    pub(crate) scheduled: ScheduledTime,
    /// Who wrote it, and when the attempt began.
    pub(crate) holder: Holder,
}

impl Note {
    pub(crate) fn parse(holder: Holder) -> Option<Self> {
        let scheduled = ScheduledTime::in_payload(holder.payload()?)?;
        Some(Self { scheduled, holder })
    }

    pub(crate) fn value<T: FromStr>(&self, key: &str) -> Option<T> {
        let mut words = self
            .holder
            .payload()?
            .split(' ')
            .take_while(|word| *word != "|");
        words.find_map(|word| word.strip_prefix(key)?.strip_prefix('=')?.parse().ok())
    }

    /// Returns the free text: the schedule, or the reason for a failure.
    pub(crate) fn text(&self) -> Option<&str> {
        let (_, text) = self.holder.payload()?.split_once(" | ")?;
        Some(text)
    }

    /// Returns the [id](token_id) of the attempt that wrote this.
    pub(crate) fn attempt(&self) -> Option<u32> {
        self.value("attempt")
    }

    /// Returns true for a failure that the next attempt has stored, because it found no outcome.
    pub(crate) fn is_crash(&self) -> bool {
        self.value("crashed") == Some(true)
    }

    async fn read(node: &dyn Node, name: &LockName) -> Result<Option<Self>, NodeFault> {
        Ok(node.inspect(name).await?.holder.and_then(Self::parse))
    }

    async fn remove(&self, node: &dyn Node, name: &LockName) -> Result<(), NodeFault> {
        let token = or_name_fault(Token::from_text(self.holder.token()))?;
        node.release(name, &token, Succession::HandOver).await?;
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum NoteKind {
    /// A loop has started with this schedule, or an operator has taken the job off the list.
    Planned,
    Started,
    Succeeded,
    Failed,
}

impl NoteKind {
    const ALL: [Self; 4] = [Self::Planned, Self::Started, Self::Succeeded, Self::Failed];

    pub(crate) fn name(self, job: &LockName) -> Result<LockName, InvalidOption> {
        LockName::new(format!("{job}{}:done:at:0", self.suffix()))
    }

    /// Returns the job's name, if `name` belongs to one of its notes or run records.
    pub(crate) fn job_of(name: &LockName) -> Option<&str> {
        let job = ScheduledTime::job_of(name)?;
        let stripped = Self::ALL
            .iter()
            .find_map(|kind| job.strip_suffix(kind.suffix()));
        Some(stripped.unwrap_or(job))
    }

    const fn suffix(self) -> &'static str {
        match self {
            Self::Planned => ":redsync-planned",
            Self::Started => ":redsync-started",
            Self::Succeeded => ":redsync-succeeded",
            Self::Failed => ":redsync-failed",
        }
    }
}

/// Returns true if `name` belongs to a note about a job. The `redsync` command uses this.
#[doc(hidden)]
pub fn is_job_note(name: &LockName) -> bool {
    NoteKind::job_of(name) != ScheduledTime::job_of(name)
}

/// Returns true if the notes of `job` have names that fit with this `prefix`. Otherwise the job runs
/// without notes. The `redsync` command uses this.
#[doc(hidden)]
pub fn has_room_for_notes(job: &LockName, prefix: &str) -> bool {
    let key = |kind: &NoteKind| kind.name(job)?.with_prefix(prefix);
    NoteKind::ALL.iter().all(|kind| key(kind).is_ok())
}

pub(crate) const CRASH_REASON: &str = "it ended without an outcome";
