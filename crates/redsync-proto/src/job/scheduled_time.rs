//! Decides when a job that runs once at each scheduled time is due. The caller evaluates the
//! calendar.
//!
//! A call belongs to one [`ScheduledTime`]. The job's *run record* on a majority of nodes stores
//! the time of the last run. A node cannot replace a lease in one step, so there are two record
//! names, and a new record takes the place of the older one.
//!
//! SAFETY RULE (protocol §12): a node takes no record of a time until its own clock is within the
//! [lead](ScheduledTime::lead) of that time. So a node that has been up since then has seen every
//! run of it, whatever the callers' clocks say.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use crate::{InvalidOption, JobVote, LockName, Period, Uptime};

/// One time of a schedule: what a call is for, and what a run record says. Times are seconds
/// since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ScheduledTime {
    /// The time itself, and the id of its run.
    pub time: u64,
    /// The next time of the same schedule.
    pub until: u64,
    /// A hash of the schedule's text.
    pub schedule: u32,
    /// The time zone's offsets from UTC at `time` and at `until`, in seconds. `None` if the schedule names its zone, or if
    /// 0.2.0 has written the record.
    pub offsets: Option<[i32; 2]>,
}

/// The records that a node stores under a job's two record [names](ScheduledTime::names).
pub type ScheduledRuns = [Option<ScheduledTime>; 2];

impl ScheduledTime {
    /// How far a caller's clock may be ahead of a node's.
    pub const TOLERANCE: Duration = Duration::from_mins(5);

    const MAX_EARLY: Duration = Duration::from_secs(30);

    /// Servers report their uptime in whole seconds.
    const MIN_LEAD: Duration = Duration::from_secs(2);

    /// How long a record lasts after the next time.
    const RETENTION: Duration = Duration::from_hours(30 * 24);

    /// Returns true if a call at `now`, which is between this time and the next, is an early call
    /// for the next.
    pub fn is_early_for_next(self, now: Duration) -> bool {
        Duration::from_secs(self.until).saturating_sub(now)
            <= (self.gap() / 10).min(Self::MAX_EARLY)
    }

    /// Returns how long before this time a node accepts a run of it.
    ///
    /// After its start, a node is in doubt about the times within a lead. A job that runs
    /// `at_most_once` loses those, so it has a shorter lead if its times are close together.
    pub fn lead(self, at_most_once: bool) -> Duration {
        if at_most_once {
            self.gap().clamp(Self::MIN_LEAD, Self::TOLERANCE)
        } else {
            Self::TOLERANCE
        }
    }

    /// Returns how long until a node accepts a run of this time, given the node's `clock`. Zero if
    /// it already does.
    pub fn too_early_by(self, clock: Duration, at_most_once: bool) -> Duration {
        Duration::from_secs(self.time).saturating_sub(clock + self.lead(at_most_once))
    }

    /// Returns true if this time is so far after `clock` that one of the two must come from a wrong clock.
    pub fn is_far_ahead_of(self, clock: Duration) -> bool {
        Duration::from_secs(self.time) > clock + Self::TOLERANCE
    }

    /// Returns true if a record of this time means that `call` does not need to run.
    ///
    /// A machine in another time zone has other times for the same text. It shares the run of this
    /// one, unless its wall clock already shows the next time.
    pub fn covers(self, call: Self) -> bool {
        let is_shared = call.schedule == self.schedule && call.time < self.until;
        call.time <= self.time || is_shared && !self.is_followed_by(call)
    }

    /// Returns true if `call` is at the same local time as this one's next, each in its own time zone.
    fn is_followed_by(self, call: Self) -> bool {
        let (Some([_, at_next]), Some([at_call, _])) = (self.offsets, call.offsets) else {
            return false;
        };
        let local = |time: u64, offset: i32| time.saturating_add_signed(offset.into());
        local(call.time, at_call) == local(self.until, at_next)
    }

    /// Returns one node's vote on a call for this time, which no record [covers](Self::covers). `None` if the call
    /// is [too early](Self::too_early_by).
    ///
    /// An older record does not show that a restarted node has kept its last writes, so it removes
    /// no doubt.
    pub fn vote(self, clock: Duration, uptime: Uptime, at_most_once: bool) -> Option<JobVote> {
        if !self.too_early_by(clock, at_most_once).is_zero() {
            return None;
        }

        let accepted_for =
            (clock + self.lead(at_most_once)).saturating_sub(Duration::from_secs(self.time));
        Some(match uptime {
            Uptime::Unbroken => JobVote::Due,
            Uptime::AtLeast(uptime) if uptime >= accepted_for => JobVote::Due,
            // The doubt about this time never ends.
            _ if at_most_once => JobVote::Unknown {
                wait: Duration::MAX,
            },
            _ => JobVote::Unknown {
                wait: Duration::ZERO,
            },
        })
    }

    /// Returns the record of the last run, and the index of its name.
    pub fn latest(runs: ScheduledRuns) -> Option<(usize, Self)> {
        let runs = runs
            .into_iter()
            .enumerate()
            .filter_map(|(index, run)| Some((index, run?)));
        runs.max_by_key(|(_, run)| run.time)
    }

    /// Returns the index of the name that a record of this time gets. `None` if the node has this
    /// time, or a later one.
    ///
    /// SAFETY RULE (protocol §12): never the name of the latest record, because the writer may
    /// crash between its release and its write.
    pub fn place_among(self, runs: ScheduledRuns) -> Option<usize> {
        match Self::latest(runs) {
            Some((index, last)) => (last.time < self.time).then_some(1 - index),
            None => Some(0),
        }
    }

    /// Returns the TTL for a record of this time, given the node's `clock`.
    pub fn record_expiry(self, clock: Duration) -> Duration {
        Duration::from_secs(self.until).saturating_sub(clock) + Self::RETENTION
    }

    /// Returns the two names of the records of `job`.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] if the job's name leaves no room for them.
    pub fn names(job: &LockName) -> Result<[LockName; 2], InvalidOption> {
        let name = |end| {
            job.derive(
                format!("{job}{}{end}", Period::INFIX),
                "for a job with a schedule",
            )
        };
        Ok([name(NAME_SUFFIXES[0])?, name(NAME_SUFFIXES[1])?])
    }

    /// Returns the job, if `name` has the form of one of these [names](Self::names).
    pub fn job_of(name: &LockName) -> Option<&str> {
        let (job, end) = name.as_str().rsplit_once(Period::INFIX)?;
        NAME_SUFFIXES.contains(&end).then_some(job)
    }

    /// Returns the payload of a record's token: `TIME UNTIL HASH zone=OFFSET,OFFSET`.
    pub fn payload(self) -> String {
        let times = format!("{} {} {:08x}", self.time, self.until, self.schedule);
        match self.offsets {
            Some([first, second]) => format!("{times} zone={first},{second}"),
            None => times,
        }
    }

    /// Reads a [payload](Self::payload). Later versions may add words.
    pub fn in_payload(payload: &str) -> Option<Self> {
        let mut words = payload.split(' ');
        Some(Self {
            time: words.next()?.parse().ok()?,
            until: words.next()?.parse().ok()?,
            schedule: u32::from_str_radix(words.next()?, 16).ok()?,
            offsets: words.next().and_then(|word| {
                let (first, second) = word.strip_prefix("zone=")?.split_once(',')?;
                Some([first.parse().ok()?, second.parse().ok()?])
            }),
        })
    }

    /// Returns the interval to the next time.
    pub const fn gap(self) -> Duration {
        Duration::from_secs(self.until.saturating_sub(self.time))
    }
}

const NAME_SUFFIXES: [&str; 2] = ["at:0", "at:1"];

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    const fn at(time: u64, gap: u64) -> ScheduledTime {
        ScheduledTime {
            time,
            until: time + gap,
            schedule: 7,
            offsets: None,
        }
    }

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_call_may_be_early_by_thirty_seconds_and_a_tenth_of_the_gap() {
        for (gap, most) in [(DAY, 30), (60, 6)] {
            let is_early = |by| at(DAY, gap).is_early_for_next(seconds(DAY + gap - by));
            assert!(is_early(most) && !is_early(most + 1), "{gap}");
        }
    }

    #[test]
    fn a_recorded_run_covers_the_same_day_in_another_zone_but_not_the_next() {
        // 02:30 in UTC on 2 March 2027, and that time in other zones.
        let stored = "1803954600 1804041000 00000007 zone=0,0";
        let record = ScheduledTime::in_payload(stored).unwrap();
        let call = |day: u64, offset: i32| ScheduledTime {
            offsets: Some([offset; 2]),
            ..at(
                (record.time + day * DAY).saturating_add_signed((-offset).into()),
                DAY,
            )
        };

        assert_eq!(record.payload(), stored);
        assert!(record.covers(call(0, 3_600)) && record.covers(call(0, -18_000)));
        assert!(!record.covers(call(1, 3_600)));
        let of_0_2_0 = ScheduledTime::in_payload("1803954600 1804041000 00000007").unwrap();
        assert!(of_0_2_0.covers(call(0, -18_000)) && !of_0_2_0.covers(call(1, 0)));
    }

    #[test]
    fn a_record_covers_earlier_times_and_those_of_its_text_before_the_next() {
        let (record, edited) = (at(DAY, DAY), |time| ScheduledTime {
            schedule: 8,
            ..at(time, DAY)
        });
        assert_eq!(
            [0, DAY, 2 * DAY - 1, 2 * DAY].map(|time| record.covers(at(time, DAY))),
            [true, true, true, false]
        );
        assert_eq!(
            [DAY, DAY + 1].map(|time| record.covers(edited(time))),
            [true, false]
        );
    }

    #[test]
    fn a_node_is_in_doubt_unless_it_has_been_up_since_a_lead_before_the_time() {
        for (gap, at_most_once, lead) in [
            (DAY, true, 300),
            (60, false, 300),
            (60, true, 60),
            (1, true, 2),
        ] {
            let vote = |clock, up| {
                at(DAY, gap).vote(seconds(clock), Uptime::AtLeast(seconds(up)), at_most_once)
            };
            assert_eq!(vote(DAY, lead), Some(JobVote::Due));
            assert!(
                matches!(vote(DAY, lead - 1), Some(JobVote::Unknown { wait }) if wait.is_zero() != at_most_once)
            );
            assert_eq!(
                (vote(DAY - lead, 0), vote(DAY - lead - 1, DAY)),
                (Some(JobVote::Due), None)
            );
        }
    }

    #[test]
    fn a_record_has_this_format_in_all_versions() {
        let job = LockName::new("report").unwrap();
        let names = ScheduledTime::names(&job).unwrap();
        assert_eq!(
            names.each_ref().map(LockName::as_str),
            ["report:done:at:0", "report:done:at:1"]
        );
        assert_eq!(
            (ScheduledTime::job_of(&names[1]), Period::job_of(&names[1])),
            (Some("report"), None)
        );
        assert_eq!(at(60, 60).payload(), "60 120 00000007");
        assert_eq!(
            ScheduledTime::in_payload("60 120 00000007 more"),
            Some(at(60, 60))
        );
        assert_eq!(
            at(60, 60).record_expiry(seconds(100)),
            seconds(20 + 30 * DAY)
        );
    }
}
