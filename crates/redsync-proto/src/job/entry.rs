//! Defines the *entries* that describe a scheduled job to its operators: its registered schedule, and the status
//! of its last attempts (protocol §12).
//!
//! Each kind of entry is one lease. The loss of an entry never repeats a run. Its name has the form of a run
//! record's, so that a local store keeps it through a reboot.

use alloc::format;
use alloc::string::String;
use core::str::FromStr;
use core::time::Duration;

use crate::{Holder, InvalidOption, LockName, ScheduledTime, TimeLeft, Timestamp, token_id};

/// A lease whose token has the payload `TIME UNTIL HASH KEY=VALUE... | TEXT`. Readers skip the keys that they do
/// not know. The run record of a scheduled time has this form too, without a text.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The time that it is about.
    pub scheduled: ScheduledTime,
    /// Who wrote it, and when the attempt began.
    pub holder: Holder,
}

impl Entry {
    /// The text of a failure that somebody else has stored, because the attempt left no outcome.
    pub const CRASH_REASON: &'static str = "it ended without an outcome";

    /// Returns `None` if the lease holds something else.
    pub fn parse(holder: Holder) -> Option<Self> {
        let scheduled = ScheduledTime::in_payload(holder.payload()?)?;
        Some(Self { scheduled, holder })
    }

    /// Returns the value of the word `key=VALUE`.
    pub fn value<T: FromStr>(&self, key: &str) -> Option<T> {
        let words = self.holder.payload()?.split(' ');
        words
            .take_while(|word| *word != "|")
            .find_map(|word| word.strip_prefix(key)?.strip_prefix('=')?.parse().ok())
    }

    /// Returns the free text: the schedule, or the reason for a failure.
    pub fn text(&self) -> Option<&str> {
        let (_, text) = self.holder.payload()?.split_once(" | ")?;
        Some(text)
    }

    /// Returns the [id](token_id) of the lease itself, by which an order voids a run record.
    pub fn id(&self) -> u32 {
        token_id(self.holder.token())
    }

    /// Returns the [id](token_id) of the lock that the attempt ran under.
    pub fn attempt(&self) -> Option<u32> {
        self.value("attempt")
    }

    /// For a tombstone, returns the last attempt before the job was taken off the list.
    pub(crate) fn forgotten_attempt(&self) -> Option<u32> {
        self.value("forgotten")
    }

    /// Returns true if the attempt wrote its run record before its work.
    pub fn is_at_most_once(&self) -> bool {
        self.value("at_most_once") == Some(true)
    }

    /// Returns true for a failure with the [reason of a crash](Self::CRASH_REASON).
    pub fn is_crash(&self) -> bool {
        self.value("crashed") == Some(true)
    }

    /// Returns when a failure was stored, by the node's clock. If the entry does not say that, returns
    /// when the attempt ended by its machine's clock.
    pub fn ended(&self) -> Option<Timestamp> {
        let took = self.value("took").unwrap_or(0);
        let by_machine = self.holder.since().map(|since| since.saturating_add(took));
        self.value("ended")
            .or(by_machine.map(Timestamp::from_millis))
    }

    /// Returns for how long its node has had it, at least. That follows from its TTL, so its writer's clock may be wrong.
    pub fn age(&self) -> Option<Duration> {
        let TimeLeft::For(left) = self.holder.time_left() else {
            return None;
        };
        let written = Duration::from_millis(self.holder.since()?);
        Some(self.scheduled.record_expiry(written).saturating_sub(left))
    }

    pub(crate) fn is_same_attempt(&self, other: &Self) -> bool {
        self.scheduled.time == other.scheduled.time && self.attempt() == other.attempt()
    }
}

/// What an [`Entry`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// The job's [`Registration`], or a tombstone that takes the job off the list.
    Registration,
    /// The last attempt that has started.
    Start,
    /// The last attempt that has succeeded.
    Success,
    /// The last attempt that has failed.
    Failure,
}

impl EntryKind {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 4] = [
        Self::Registration,
        Self::Start,
        Self::Success,
        Self::Failure,
    ];

    /// Returns the name of this entry of `job`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the job's name leaves no room for it. The job then runs without entries.
    pub fn name(self, job: &LockName) -> Result<LockName, InvalidOption> {
        LockName::new(format!("{job}{}:done:at:0", self.suffix()))
    }

    /// Returns the job, if `name` is that of an entry.
    pub fn job_of(name: &LockName) -> Option<&str> {
        let stem = ScheduledTime::job_of(name)?;
        let mut kinds = Self::ALL.iter();
        kinds.find_map(|kind| stem.strip_suffix(kind.suffix()))
    }

    const fn suffix(self) -> &'static str {
        match self {
            Self::Registration => ":redsync-planned",
            Self::Start => ":redsync-started",
            Self::Success => ":redsync-succeeded",
            Self::Failure => ":redsync-failed",
        }
    }
}

/// Tells the nodes that a job has a schedule, if no attempt does: the job is new, or they have lost it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The times after this one are expected to run.
    pub after: ScheduledTime,
    /// What the machine that registers the job knows about runs that the nodes have lost.
    pub lost: Option<LostRuns>,
}

/// Runs that the nodes know only from a [`Registration`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostRuns {
    /// The time that it names has succeeded.
    Succeeded,
    /// Nobody knows how the latest times ended, or whether they have run.
    Unknown {
        /// The first of these times, in seconds since 1970.
        since: u64,
        /// When they were registered, by the nodes' clock. None of them is later.
        noticed: Timestamp,
    },
}

impl Registration {
    /// Reads it from its entry.
    pub fn in_entry(entry: &Entry) -> Self {
        let unknown = entry.value("unknown").zip(entry.value("noticed"));
        let lost = match (unknown, entry.value("succeeded")) {
            (Some((since, noticed)), _) => Some(LostRuns::Unknown { since, noticed }),
            (None, Some(true)) => Some(LostRuns::Succeeded),
            (None, _) => None,
        };
        let after = entry.scheduled;
        Self { after, lost }
    }

    /// Returns the words of its entry, each followed by a space.
    pub fn words(&self) -> String {
        match self.lost {
            None => String::new(),
            Some(LostRuns::Succeeded) => "succeeded=true ".into(),
            Some(LostRuns::Unknown { since, noticed }) => {
                format!("unknown={since} noticed={noticed} ")
            }
        }
    }
}
