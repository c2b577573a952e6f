//! Writes a scheduled job's [entries](Entry): its registered schedule, and the status of each attempt (protocol §12).
//!
//! The loss of an entry never repeats a run, so a write that fails is not retried.

use std::sync::Arc;
use std::time::Duration;

use super::JobStore;
use super::lease::{self, ALWAYS};
use crate::engine::broadcast::NodeResult;
use crate::error::Error;
use crate::events::RequestKind;
use crate::node::{Claim, Holder, Node, NodeFault, TimeLeft, drawn_token};
use crate::protocol::{
    Entry, EntryKind, Expiry, Instant, InvalidOption, LockName, OwnerLabel, Payload, Registration,
    ScheduledTime, Token, token_id,
};

/// How entries describe a schedule.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScheduleLabel {
    pub(crate) text: String,
    /// The caller's time zone, if the text names none.
    pub(crate) zone: Option<String>,
}

impl ScheduleLabel {
    fn words(&self) -> String {
        match &self.zone {
            Some(zone) => format!("tz={zone} | {}", self.text),
            None => format!("| {}", self.text),
        }
    }
}

impl JobStore {
    /// Stores `registration`, so that it lasts as if the job's next time came no sooner than `lasts_until`. Returns
    /// its entry, even if the nodes have failed.
    pub(crate) async fn register(
        &self,
        registration: Registration,
        schedule: &ScheduleLabel,
        lasts_until: u64,
    ) -> Option<Entry> {
        let words = format!("{}{}", registration.words(), schedule.words());
        let mut entry = self.new_entry(EntryKind::Registration, registration.after, words);
        entry.lasts_until = lasts_until;

        _ = self.write_entry(entry.clone(), |_| false).await;
        let token = entry.token(None).ok()?;
        Entry::parse(Holder::new(token.as_str(), TimeLeft::Unknown))
    }

    /// Stores the [tombstone](crate::protocol::StoredRuns::tombstone) of `time` and `attempt`.
    pub(crate) async fn forget(&self, time: ScheduledTime, attempt: u32) -> Result<(), Error> {
        let words = format!("forgotten={attempt}");
        let tombstone = self.new_entry(EntryKind::Registration, time, words);
        self.write_entry(tombstone, |_| false).await
    }

    /// Stores that the attempt of `start` had crashed when the nodes' clock showed `now`. `successor` is the
    /// attempt that has found the crash.
    pub(crate) async fn store_crash(&self, start: &Entry, now: Duration, successor: Option<u32>) {
        let crashed = start.attempt().unwrap_or(0);
        let words = format!(
            "attempt={crashed} at_most_once={} crashed=true ended={} | {}",
            start.is_at_most_once(),
            now.as_millis(),
            Entry::CRASH_REASON
        );
        let mut crash = self.new_entry(EntryKind::Failure, start.scheduled, words);
        crash.since = start.holder.since().unwrap_or(crash.since);
        if let Some(Ok(owner)) = start.holder.owner().map(OwnerLabel::new) {
            crash.owner = owner;
        }

        // Either attempt may have stored a failure of its own since the start was read.
        let is_newer = move |stored: &Entry| {
            stored
                .attempt()
                .is_some_and(|id| id == crashed || Some(id) == successor)
        };
        _ = self.write_entry(crash, is_newer).await;
    }

    fn new_entry(&self, kind: EntryKind, time: ScheduledTime, words: String) -> NewEntry {
        NewEntry {
            kind,
            time,
            words,
            owner: self.owner.clone(),
            since: self.engine.clock.wall_micros() / 1_000,
            lasts_until: 0,
            is_dated: false,
        }
    }

    /// Replaces the entry of the same kind on a majority. A node keeps a stored entry that `is_newer`.
    async fn write_entry(
        &self,
        entry: NewEntry,
        is_newer: impl Fn(&Entry) -> bool + Copy + Send + Sync + 'static,
    ) -> Result<(), Error> {
        self.change_entry(entry.kind, |node, name| {
            let entry = entry.clone();
            async move { entry.write_to(&*node, name, is_newer).await }
        })
        .await
    }

    /// Applies `change` to the entry of this `kind` on all nodes, and waits for a majority.
    async fn change_entry<F: Future<Output = Result<(), NodeFault>> + Send + 'static>(
        &self,
        kind: EntryKind,
        change: impl Fn(Arc<dyn Node>, LockName) -> F,
    ) -> Result<(), Error> {
        let name = self.entry_name(kind)?;
        // Each node gets about three requests in a row.
        let timeout = self.timeout * 3;
        let send = |node| change(node, name.clone());
        let answers = self.engine.ask_all(RequestKind::Acquire, timeout, send);
        let vote = |_, result: NodeResult<()>| result;
        (self
            .engine
            .await_majority(&name, answers.may_be_denied(), vote))
        .await
    }

    pub(super) fn entry_name(&self, kind: EntryKind) -> Result<LockName, Error> {
        let name = kind.name(&self.job)?;
        self.engine.defaults.check_name(&name)?;
        Ok(name)
    }
}

/// Writes the status of one attempt to run a scheduled time.
#[derive(Clone, Debug)]
pub(crate) struct AttemptLog {
    store: JobStore,
    /// The entry of its start. Those of its outcome have the same time and owner.
    start: NewEntry,
    pub(crate) id: u32,
    at_most_once: bool,
    began: Instant,
}

impl AttemptLog {
    /// Begins the log of an attempt that runs under the lock with `token`.
    pub(crate) fn new(
        store: &JobStore,
        time: ScheduledTime,
        schedule: &ScheduleLabel,
        at_most_once: bool,
        token: &Token,
    ) -> Self {
        Self {
            store: store.clone(),
            start: store.new_entry(EntryKind::Start, time, schedule.words()),
            id: token_id(token.as_str()),
            at_most_once,
            began: store.engine.clock.now(),
        }
    }

    /// Stores the start, on each node that lacks it. Returns true if a majority has it.
    pub(crate) async fn started(&self) -> bool {
        let entry = self.entry(EntryKind::Start, &self.start.words);
        let own = (Some(self.id), entry.time.time, Some(entry.since));
        let is_own = move |it: &Entry| (it.attempt(), it.scheduled.time, it.holder.since()) == own;
        self.store.write_entry(entry, is_own).await.is_ok()
    }

    pub(crate) async fn succeeded(&self) {
        let words = format!("took={}", self.took().as_millis());
        let entry = self.entry(EntryKind::Success, &words);
        if self.store.write_entry(entry, |_| false).await.is_err() {
            return;
        }

        // The next attempt may already have taken this one for a crash.
        let id = self.id;
        let remove_crash = |node: Arc<dyn Node>, name: LockName| async move {
            match node.inspect(&name).await?.holder.and_then(Entry::parse) {
                Some(it) if it.is_crash() && it.attempt() == Some(id) => {
                    lease::release(&*node, &name, &it.holder).await
                }
                _ => Ok(()),
            }
        };
        _ = self
            .store
            .change_entry(EntryKind::Failure, remove_crash)
            .await;
    }

    /// All clients can read `reason`, so it must not quote the job.
    pub(crate) async fn failed(&self, exit_code: Option<i32>, reason: &str) {
        let code = exit_code.map_or_default(|code| format!(" code={code}"));
        let words = format!("took={}{code} | {reason}", self.took().as_millis());
        let mut entry = self.entry(EntryKind::Failure, &words);
        entry.is_dated = true;
        _ = self.store.write_entry(entry, |_| false).await;
    }

    pub(crate) fn took(&self) -> Duration {
        self.store.engine.clock.now().saturating_since(self.began)
    }

    fn entry(&self, kind: EntryKind, words: &str) -> NewEntry {
        let (id, at_most_once) = (self.id, self.at_most_once);
        NewEntry {
            kind,
            words: format!("attempt={id} at_most_once={at_most_once} {words}"),
            ..self.start.clone()
        }
    }
}

/// An entry on its way to the nodes.
#[derive(Clone, Debug)]
struct NewEntry {
    kind: EntryKind,
    time: ScheduledTime,
    words: String,
    owner: OwnerLabel,
    /// The time in its token, in milliseconds since 1970.
    since: u64,
    lasts_until: u64,
    /// True if it gets the word `ended`, with the node's clock. Pauses go by that clock too.
    is_dated: bool,
}

impl NewEntry {
    async fn write_to(
        &self,
        node: &dyn Node,
        name: LockName,
        is_newer: impl Fn(&Entry) -> bool,
    ) -> Result<(), NodeFault> {
        let look = node.inspect(&name).await?;
        let until = self.time.until.max(self.lasts_until);
        let time = ScheduledTime { until, ..self.time };
        let expiry = Expiry::new(time.record_expiry(Duration::from_millis(self.since)));
        let token = self.token(look.micros).map_err(lease::invalid)?;
        let claim = Claim::new(name, token, expiry.map_err(lease::invalid)?).for_record();

        // A lease that is not an entry belongs to someone else, so it stays.
        let mut stored = look.holder.and_then(Entry::parse);
        // The second round is for a late outcome, whose name a crash entry has taken in the meantime.
        for _ in 0..2 {
            let old = stored.as_ref().map(|entry| &entry.holder);
            if stored.as_ref().is_some_and(&is_newer)
                || lease::replace(node, old, &claim, ALWAYS).await?
            {
                return Ok(());
            }

            stored = node
                .inspect(&claim.name)
                .await?
                .holder
                .and_then(Entry::parse);
            if !stored.as_ref().is_some_and(Entry::is_crash) {
                break;
            }
        }
        Err(lease::in_use(&claim.name))
    }

    fn token(&self, node_micros: Option<u64>) -> Result<Token, InvalidOption> {
        let date = match node_micros {
            Some(micros) if self.is_dated => format!("ended={} ", micros / 1_000),
            _ => String::new(),
        };
        let mut payload = format!("{} {date}{}", self.time.payload(), self.words);
        // Only a very long schedule is cut.
        payload.truncate(payload.floor_char_boundary(Payload::MAX_BYTES));
        Ok(drawn_token(&self.owner, self.since, false).with_payload(&Payload::new(payload)?))
    }
}
