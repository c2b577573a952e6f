//! A job that runs once in each period: when it is due.
//!
//! A *mark* on a majority of nodes says when the last run began. It is a lease that no client releases. The time that it has left tells its
//! age, so no clock has to be right. A second lease says that the job was called a short time ago.
//!
//! SAFETY RULE (protocol §12): one mark is enough to skip the job. To run it takes a majority of nodes, on which it is due.

use alloc::format;
use core::time::Duration;

use super::{InvalidOption, LockName, Quorum, Uptime};

/// How often a job runs: whole seconds, from 1 s to 1,000 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Period {
    seconds: u64,
}

impl Period {
    const MOST_SECONDS: u64 = 1_000 * 24 * 3_600;

    /// How many periods the mark of a run lasts, from the start of the run. The marks of 5d0a0db last for two at most.
    const MARKED: u32 = 5;

    /// A period of `length`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if it is not in the range above.
    pub fn new(length: Duration) -> Result<Self, InvalidOption> {
        let seconds = length.as_secs();
        if length.subsec_nanos() != 0 || !(1..=Self::MOST_SECONDS).contains(&seconds) {
            let reason = format!("{length:?} is not in whole seconds from 1 s to 1,000 days");
            return Err(InvalidOption::new("period", reason));
        }
        Ok(Self { seconds })
    }

    /// The length.
    pub const fn length(self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// How long until the job is due, if its last run began `ago`. `is_called` is true if a caller has skipped it within
    /// the last [`silence`](Self::silence).
    ///
    /// A daily job is called after 23 hours when clocks go forward, and earlier than that after random delays. It is due then, because
    /// nobody has called it for hours. Callers that ask all the time wait for the whole period, less the [slack](Self::slack).
    pub fn wait(self, ago: Duration, is_called: bool) -> Duration {
        let early = if is_called { self.slack() } else { self.third() };
        (self.length() - early).saturating_sub(ago)
    }

    /// How much earlier than a period after the last run the job is due, because no call takes as long as the last one to begin a run.
    /// Without it, an hourly call runs a daily job every 25 hours. It is less than a minute, so calls of each minute run no job early.
    pub fn slack(self) -> Duration {
        (self.length() / 100).min(Duration::from_secs(30))
    }

    /// How long a skipped call counts. For a daily job, that is longer than the 6 hours between four calls a day. And it is less than the 7
    /// hours from the last skipped call to the planned one on a short day.
    pub fn silence(self) -> Duration {
        self.length() * 2 / 7
    }

    /// A call in the first third after the start of a run does not count: it is of the same group of callers.
    pub fn third(self) -> Duration {
        self.length() / 3
    }

    /// What a node says about the job to a caller that has `waited` for its lock: whether the job was due when the caller came.
    ///
    /// A node that restarted and has an older mark has kept its data. It may still lack the marks of its last moments. That is good enough
    /// unless the job runs `at_most_once`.
    ///
    /// A node without a mark that restarted before the present period began has forgotten no run of this period. Unless the job runs
    /// `at_most_once`, the node [presumes](JobVote::is_presumed_due) that it is due.
    pub fn vote(self, known: KnownRun, waited: Duration, at_most_once: bool) -> JobVote {
        let remembered = match known.uptime {
            Uptime::Unbroken => Duration::MAX,
            Uptime::AtLeast(uptime) => uptime,
            Uptime::Contested(_) | Uptime::Unknown => Duration::ZERO,
        };
        let wait = |ago: Duration| self.wait(ago.saturating_sub(waited), known.is_called);
        let certain = known.ago.filter(|ago| *ago <= remembered || !at_most_once || !wait(*ago).is_zero());
        // A forgotten run began before the node did.
        let ago = certain.unwrap_or(remembered);
        match wait(ago) {
            Duration::ZERO => JobVote::Due,
            _ if certain.is_some() => JobVote::Ran,
            wait if at_most_once => JobVote::Unknown { wait },
            _ if remembered >= known.present => JobVote::Unknown { wait: Duration::ZERO },
            wait => JobVote::Unknown { wait: wait.min(self.length().saturating_sub(known.present)) },
        }
    }

    /// How long a mark lasts that is written now, for a run that began `ago`. Longer work counts as two periods.
    pub fn mark_expiry(self, ago: Duration) -> Duration {
        self.length() * Self::MARKED - ago.min(self.length() * 2)
    }

    /// How long ago the run of a mark began that has this time `left`. `None` for a mark of 5d0a0db, and for a run that is long over.
    pub fn began(self, left: Duration) -> Option<Duration> {
        (left > self.length() * 2).then(|| (self.length() * Self::MARKED).saturating_sub(left))
    }

    /// The number of the period in which a clock shows `micros` since 1970. Marks are named after it.
    ///
    /// It begins an eleventh of its length before the time that it belongs to.
    pub const fn number_at(self, micros: u64) -> u64 {
        let length = self.seconds * 1_000_000;
        micros.saturating_add(length / 11) / length
    }

    /// How long ago the present period began, when a clock shows `micros`.
    pub const fn since_its_start(self, micros: u64) -> Duration {
        let length = self.seconds * 1_000_000;
        Duration::from_micros(micros.saturating_add(length / 11) % length)
    }

    /// The time that period `number` belongs to, since 1970.
    pub const fn time_of(self, number: u64) -> Duration {
        Duration::from_secs(number.saturating_mul(self.seconds))
    }

    /// The name of the mark of the job `name` for a run that was recorded in period `number`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the job's name leaves no room for it.
    pub fn mark_of(self, name: &LockName, number: u64) -> Result<LockName, InvalidOption> {
        LockName::new(format!("{name}:done:{}:{}", self.seconds, self.time_of(number).as_secs()))
    }

    /// The name of the lease that says that the job `name` was called, and skipped.
    ///
    /// # Errors
    ///
    /// As [`mark_of`](Self::mark_of).
    pub fn call_of(self, name: &LockName) -> Result<LockName, InvalidOption> {
        LockName::new(format!("{name}:done:{}:called", self.seconds))
    }
}

/// What a node knows about the last run of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownRun {
    /// How long ago it began. `None` if the node has no mark.
    pub ago: Option<Duration>,
    /// True if a caller has skipped the job within the last [`Period::silence`].
    pub is_called: bool,
    /// How long the node has remembered all marks.
    pub uptime: Uptime,
    /// How long ago the present period began by the node's clock: [`Period::since_its_start`].
    pub present: Duration,
}

/// What a node says about a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JobVote {
    /// It is to be done.
    Due,
    /// It has run.
    Ran,
    /// The node has no mark, and may have lost one.
    Unknown {
        /// How long until the job is due even then. Zero if it is [presumed](JobVote::is_presumed_due) to be due now.
        wait: Duration,
    },
}

impl JobVote {
    /// What the `votes` of several nodes tell so far: [`Due`](Self::Due), [`Ran`](Self::Ran) or nothing yet.
    pub fn decide(votes: &[Self], quorum: Quorum) -> Option<Self> {
        if votes.contains(&Self::Ran) {
            return Some(Self::Ran);
        }
        let due = votes.iter().filter(|vote| **vote == Self::Due).count();
        (due >= quorum.majority()).then_some(Self::Due)
    }

    /// True if the job is to be done because no node has a mark that is too young, although some may have lost one.
    ///
    /// SAFETY RULE (protocol §12): this needs the `votes` of all nodes that answer. Else a minority's loss of data hides the others' marks.
    pub fn is_presumed_due(votes: &[Self], quorum: Quorum) -> bool {
        let is_due = |vote: &&Self| matches!(vote, Self::Due | Self::Unknown { wait: Duration::ZERO });
        !votes.contains(&Self::Ran) && votes.iter().filter(is_due).count() >= quorum.majority()
    }
}

#[cfg(test)]
mod tests;
