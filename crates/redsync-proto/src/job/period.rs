//! Decides when a job that runs once per period is due.
//!
//! A *run record* on a majority of nodes says when the last run began. It is a lease that only the
//! next run releases. Its remaining TTL shows its age, so no wall clock has to be right. A second
//! lease, the *call record*, says that a caller recently skipped the job.
//!
//! A run begins when its caller arrives, however long that caller then waits for the lock. So a
//! late start does not delay the next run.
//!
//! SAFETY RULE (protocol §12): a recent record on one node is enough to skip the job. To run it, it
//! must be due on a majority.

use alloc::format;
use alloc::vec::Vec;
use core::fmt::Display;
use core::time::Duration;

use crate::{InvalidOption, LockName, PastRun, Quorum, ScheduledTime, Uptime};

/// How often a job runs: whole seconds, from 1 s to 1,000 days.
///
/// Nodes remember a run by a *run record*: a lease whose remaining
/// TTL shows how long ago the run began. Time is divided into numbered periods, and a record's name
/// contains the start time of one.
///
/// Nodes may also store *short records*, which redsync only reads. They last two periods at most,
/// and only their name shows when the job ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Period {
    seconds: u64,
}

impl Period {
    /// What follows a job's name in the names of its records.
    #[doc(hidden)]
    pub const INFIX: &'static str = ":done:";

    /// The longest period, 1,000 days.
    pub const LONGEST: Self = Self {
        seconds: Self::MAX_SECONDS,
    };

    const MAX_SECONDS: u64 = 1_000 * 24 * 3_600;

    /// How many periods a run record lasts, from the start of the run. More than two periods left
    /// distinguish it from a short record.
    const RECORD_PERIODS: u32 = 5;

    /// Returns a period of `length`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if it is not in the range above.
    pub fn new(length: Duration) -> Result<Self, InvalidOption> {
        let seconds = length.as_secs();
        if length.subsec_nanos() != 0 || !(1..=Self::MAX_SECONDS).contains(&seconds) {
            let reason =
                format!("{length:?} is not a whole number of seconds from 1 s to 1,000 days");
            return Err(InvalidOption::new("period", reason));
        }

        Ok(Self { seconds })
    }

    /// Returns the length of the period.
    pub const fn length(self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// Returns how long until the job is due, if its last run began `ago`. `is_called` is true if a
    /// caller has skipped it within the last [`silence`](Self::silence).
    ///
    /// A job that is called rarely is due after two thirds of the period. So a daily job still runs
    /// when it is called after 23 hours, because clocks went forward, or earlier still after random
    /// delays. A job that is called often (`is_called`) is due only after the whole period, less
    /// the [slack](Self::slack).
    ///
    /// Many schedules have a gap of exactly two thirds. The limit is one slack later, so that a
    /// scheduler's jitter does not decide.
    pub fn wait(self, ago: Duration, is_called: bool) -> Duration {
        let early = if is_called {
            self.slack()
        } else {
            self.third().saturating_sub(self.slack())
        };

        (self.length() - early).saturating_sub(ago)
    }

    /// Returns how far a remembered run may be ahead of the nodes' clock, and still count.
    pub(crate) fn lead(self) -> Duration {
        self.third().min(ScheduledTime::TOLERANCE)
    }

    /// Returns the tolerance for a scheduler's jitter: 1 % of the period, and at most 30 s. The job
    /// is due this much before a full period.
    ///
    /// Without it, hourly calls could miss a daily job by milliseconds, and run it every 25 hours.
    /// It is less than a minute, so that a call in every minute does not run a job a minute early.
    pub fn slack(self) -> Duration {
        (self.length() / 100).min(Duration::from_secs(30))
    }

    /// Returns how long nodes remember that a caller skipped the job: 2/7 of the period, plus the
    /// [slack](Self::slack).
    ///
    /// For a daily job, that is more than the 6 hours between four calls a day. It is less than the
    /// 7 hours from the last skipped call to the planned one on the day when clocks go forward.
    ///
    /// The slack is added because calls of a weekly job are often exactly two days apart.
    pub fn silence(self) -> Duration {
        self.length() * 2 / 7 + self.slack()
    }

    /// Returns a third of the period. A call within this time after the start of a run is not
    /// recorded as skipped, because it belongs to the same scheduled start, on another machine.
    pub fn third(self) -> Duration {
        self.length() / 3
    }

    /// Returns one node's vote: whether the job was due when the caller arrived. The caller has
    /// `waited` for the lock since.
    ///
    /// A node that has a record from before its restart has kept its data, but may have lost its
    /// last writes. Its record is trusted unless the job runs `at_most_once`.
    ///
    /// A node without a record that restarted before the current period began has forgotten no run
    /// of this period. Unless the job runs `at_most_once`, the node
    /// [presumes](JobVote::is_presumed_due) that the job is due: it votes `Unknown` with a wait of
    /// zero. That counts as due only once all nodes have replied or failed, and none has voted
    /// `Ran`.
    pub fn vote(self, known: KnownRun, waited: Duration, at_most_once: bool) -> JobVote {
        let remembered = match known.uptime {
            Uptime::Unbroken => Duration::MAX,
            Uptime::AtLeast(uptime) => uptime,
            Uptime::Contested(_) | Uptime::Unknown => Duration::ZERO,
        };

        let wait = |ago| {
            let run = PastRun {
                period: self,
                ago,
                is_called: known.is_called,
            };
            run.wait(waited)
        };
        let certain = known
            .ago
            .filter(|ago| *ago <= remembered || !at_most_once || !wait(*ago).is_zero());

        // A run that the node has forgotten began before the node started.
        let ago = certain.unwrap_or(remembered);
        match wait(ago) {
            Duration::ZERO => JobVote::Due,
            _ if certain.is_some() => JobVote::Ran,
            wait if at_most_once => JobVote::Unknown { wait },
            _ if remembered >= known.present => JobVote::Unknown {
                wait: Duration::ZERO,
            },
            wait => JobVote::Unknown {
                wait: wait.min(self.length().saturating_sub(known.present)),
            },
        }
    }

    /// Returns the TTL of a new record for a run that began `ago`. A run of more than two periods
    /// counts as two.
    pub fn record_expiry(self, ago: Duration) -> Duration {
        self.length() * Self::RECORD_PERIODS - ago.min(self.length() * 2)
    }

    /// Returns how long ago the run began whose record has the TTL `left`. `None` for a short
    /// record, and for a run that is long over.
    pub fn began(self, left: Duration) -> Option<Duration> {
        (left > self.length() * 2)
            .then(|| (self.length() * Self::RECORD_PERIODS).saturating_sub(left))
    }

    /// Returns the period numbers of all records that a node can have when its clock shows
    /// `micros`, the highest first.
    ///
    /// The next period is included, because a clock may be set back, and a promoted replica has
    /// another clock.
    pub fn numbers_of_records(self, micros: u64) -> impl Iterator<Item = u64> {
        let present = self.number_at(micros);
        (present.saturating_sub(Self::RECORD_PERIODS.into())..=present + 1).rev()
    }

    /// Reads the record of period `number`, which has the TTL `left` when a clock shows `micros`.
    /// Returns how long ago its run began, and true if the job is due only after a whole period.
    ///
    /// If the TTL does not show the age, as in a short record, the run counts from the start of
    /// period `number`.
    pub fn read_record(self, number: u64, left: Duration, micros: u64) -> (Duration, bool) {
        match self.began(left) {
            Some(ago) => (ago, false),
            None => (
                self.since_start_of(number, micros)
                    .saturating_sub(self.slack()),
                number.saturating_add(1) >= self.number_at(micros),
            ),
        }
    }

    /// Returns how long ago period `number` began, when a clock shows `micros`. Zero if it has not
    /// begun.
    pub fn since_start_of(self, number: u64, micros: u64) -> Duration {
        (self.time_of(self.number_at(micros)) + self.since_its_start(micros))
            .saturating_sub(self.time_of(number))
    }

    /// Returns the number of the period that contains `micros`, in microseconds since 1970.
    ///
    /// A period begins an eleventh of its length before its [nominal time](Self::time_of). So
    /// callers that are scheduled for that time agree on the period, even if their clocks differ
    /// slightly.
    pub const fn number_at(self, micros: u64) -> u64 {
        let length = self.seconds * 1_000_000;
        micros.saturating_add(length / 11) / length
    }

    /// Returns how long ago the current period began, when a clock shows `micros`.
    pub const fn since_its_start(self, micros: u64) -> Duration {
        let length = self.seconds * 1_000_000;
        Duration::from_micros(micros.saturating_add(length / 11) % length)
    }

    /// Returns the nominal time of period `number`, since 1970: the number times the length.
    pub const fn time_of(self, number: u64) -> Duration {
        Duration::from_secs(number.saturating_mul(self.seconds))
    }

    /// Returns the name of the run record of the job `name` in period `number`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the job's name leaves no room for it.
    pub fn record_of(self, name: &LockName, number: u64) -> Result<LockName, InvalidOption> {
        self.lease_name(name, self.time_of(number).as_secs())
    }

    /// Returns the name of the call record: the lease that says that a caller recently skipped the
    /// job `name`.
    ///
    /// # Errors
    ///
    /// As [`record_of`](Self::record_of).
    pub fn call_of(self, name: &LockName) -> Result<LockName, InvalidOption> {
        self.lease_name(name, "called")
    }

    /// Parses the name of a [run record](Self::record_of) or a [call record](Self::call_of). Returns
    /// the job, its period, and true for a run record.
    pub fn job_of(name: &LockName) -> Option<(&str, Self, bool)> {
        let (job, rest) = name.as_str().rsplit_once(Self::INFIX)?;
        let (seconds, end) = rest.split_once(':')?;
        let period = Self::new(Duration::from_secs(seconds.parse().ok()?)).ok()?;

        let is_run = end
            .parse::<u64>()
            .is_ok_and(|time| time % period.seconds == 0);

        (is_run || end == "called").then_some((job, period, is_run))
    }

    /// Returns the name of a record of the job `name`. An error describes `name`, because the user
    /// never sees the record's name.
    fn lease_name(self, name: &LockName, end: impl Display) -> Result<LockName, InvalidOption> {
        let suffix = format!("{}{}:{end}", Self::INFIX, self.seconds);
        LockName::new(format!("{name}{suffix}")).map_err(|_| {
let bytes = name.as_str().len();
let most = LockName::MAX_BYTES - suffix.len();
let reason = if bytes > most {
format!("it has {bytes} bytes; the maximum for a job with this period is {most}")
} else {
"a job's name cannot have \":redsync\" in this position, because such names are reserved for \
 redsync's own keys".into()
};
            InvalidOption::new("name", reason)
        })
    }
}

/// What a node knows about the last run of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownRun {
    /// How long ago it began. `None` if the node has no record of a run.
    pub ago: Option<Duration>,
    /// True if a caller has skipped the job within the last [`Period::silence`].
    pub is_called: bool,
    /// How long the node has run without losing data.
    pub uptime: Uptime,
    /// How long ago the current period began by the node's clock: [`Period::since_its_start`].
    pub present: Duration,
}

/// One node's vote on whether a job is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JobVote {
    /// The job is due.
    Due,
    /// The job has run recently, and is not due.
    Ran,
    /// The node has no record of a run, and may have lost one.
    Unknown {
        /// How long until the job is due even if a record was lost. Zero if it is
        /// [presumed](JobVote::is_presumed_due) to be due now.
        wait: Duration,
    },
}

impl JobVote {
    /// Combines the `votes` that have arrived so far: [`Ran`](Self::Ran) if any node says so,
    /// [`Due`](Self::Due) if a majority does, and `None` otherwise.
    pub fn decide(votes: &[Self], quorum: Quorum) -> Option<Self> {
        if votes.contains(&Self::Ran) {
            return Some(Self::Ran);
        }

        let due = votes.iter().filter(|vote| **vote == Self::Due).count();
        (due >= quorum.majority()).then_some(Self::Due)
    }

    /// Returns true if the job counts as due because no node has a recent record, although some
    /// nodes may have lost one.
    ///
    /// SAFETY RULE (protocol §12): pass the `votes` of all nodes that reply. Otherwise, nodes that
    /// lost their data could form a majority before the reply with a record arrives.
    pub fn is_presumed_due(votes: &[Self], quorum: Quorum) -> bool {
        let is_due = |vote: &&Self| {
            matches!(
                vote,
                Self::Due
                    | Self::Unknown {
                        wait: Duration::ZERO
                    }
            )
        };

        !votes.contains(&Self::Ran) && votes.iter().filter(is_due).count() >= quorum.majority()
    }

    /// Returns how long until the job is due, or presumed to be, on a majority of nodes. `None` if
    /// fewer have voted, or if it has run.
    pub fn wait_for_majority(votes: &[Self], quorum: Quorum) -> Option<Duration> {
        let wait = |vote: &Self| match vote {
            Self::Due => Some(Duration::ZERO),
            Self::Ran => None,
            Self::Unknown { wait } => Some(*wait),
        };

        let mut waits = votes.iter().map(wait).collect::<Option<Vec<_>>>()?;
        waits.sort_unstable();
        waits.get(quorum.majority() - 1).copied()
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
