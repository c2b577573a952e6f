//! Finds the scheduled times of a cron expression in its time zone.
//!
//! When the clocks change, this behaves like Vixie cron. A fixed time that is skipped runs at the
//! end of the gap, and one that is repeated runs only the first time. A schedule with `*` for its
//! minute or hour follows the clocks.

mod cron;

use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use self::cron::{Cron, LONGEST_GAP_DAYS, conflict_with_quartz};
use crate::error::Error;
use crate::jobs::store::entries::ScheduleLabel;
use crate::protocol::words::{Message, quoted};
use crate::protocol::{Calendar, InvalidOption, ScheduledTime, StoredRuns};

/// Returns the first `count` times of `schedule` after `now`, each also formatted in the schedule's
/// time zone. The `redsync` command uses this.
///
/// # Errors
///
/// [`Error::InvalidOption`] for an invalid schedule.
pub fn next_times(
    schedule: &str,
    now: Duration,
    count: usize,
) -> Result<Vec<(Duration, String)>, Error> {
    let schedule = Schedule::parse(schedule)?;
    let times = std::iter::successors(Some(schedule.latest(now)?), |time| {
        schedule.after(*time).ok()
    });
    let with_local_time = |time: ScheduledTime| {
        (
            Duration::from_secs(time.until),
            schedule.local_time(time.until),
        )
    };

    Ok(times.take(count).map(with_local_time).collect())
}

/// A parsed schedule. Its methods count time in seconds since 1970.
#[derive(Debug)]
pub(super) struct Schedule {
    cron: Cron,
    zone: TimeZone,
    /// True if the text names no zone, so that other machines may read it in another.
    is_local: bool,
    /// A hash of the text that ignores spacing and case.
    hash: u32,
    /// The normalized text, for display.
    text: String,
}

impl Schedule {
    pub(super) fn parse(text: &str) -> Result<Self, InvalidOption> {
        let is_blank = |c: char| c.is_whitespace() || "\"'“”‘’\u{feff}".contains(c);
        let words: Vec<&str> = text
            .split(is_blank)
            .filter(|word| !word.is_empty())
            .collect();

        let zone = words
            .first()
            .and_then(|word| word.trim_prefix("CRON_").strip_prefix("TZ="));
        let (zone, fields) = match (zone, &words[..]) {
            // The zone had quotes around it.
            (Some(""), [_, zone, fields @ ..]) => (Some(*zone), fields),
            (Some(_), [_, fields @ ..]) => (zone, fields),
            _ => (None, &words[..]),
        };
        let cron = Cron::parse(fields).map_err(invalid)?;
        if let Some(readings) = conflict_with_quartz(fields) {
            return Err(invalid(readings));
        }

        let normalized = [zone.as_slice(), fields].concat().join(" ").to_lowercase();
        let hash = const_fnv1a_hash::fnv1a_hash_str_32(&normalized);
        let text = match zone {
            Some(zone) => format!("TZ={zone} {}", fields.join(" ")),
            None => fields.join(" "),
        };

        Ok(Self {
            cron,
            zone: find_time_zone(zone).map_err(invalid)?,
            is_local: zone.is_none(),
            hash,
            text,
        })
    }

    /// Returns the schedule that a job's entries name, in the time zone of its callers.
    pub(super) fn in_entries(runs: &StoredRuns) -> Option<Arc<dyn Calendar>> {
        let (text, zone) = runs.schedule()?;
        let mut schedule = Self::parse(text).ok()?;
        if let Some(Ok(zone)) = zone.map(|name| find_time_zone(Some(&name))) {
            schedule.zone = zone;
        }

        // Of a zone that has no name, the entries have only the offset from UTC.
        let time = runs.baseline()?.scheduled;
        let own = schedule.offsets(time.time.cast_signed(), time.until.cast_signed());
        if own != time.offsets
            && let Some([_, offset]) = time.offsets
        {
            schedule.zone = TimeZone::fixed(jiff::tz::Offset::from_seconds(offset).ok()?);
        }
        Some(Arc::new(schedule))
    }

    pub(super) fn label(&self) -> ScheduleLabel {
        let zone = match self.zone.iana_name() {
            Some(name) if self.is_local && !name.contains(' ') => Some(name.to_owned()),
            _ => None,
        };
        let text = self.text.clone();
        ScheduleLabel { text, zone }
    }

    /// Returns the time that a call at `now` belongs to.
    pub(super) fn time_of_call(&self, now: Duration) -> Result<ScheduledTime, InvalidOption> {
        let latest = self.latest(now)?;
        if latest.is_early_for_next(now) {
            self.after(latest)
        } else {
            Ok(latest)
        }
    }

    /// Returns true if the schedule has `L` or `#`, and a call at `now` comes on a later day than
    /// its `time`.
    pub(super) fn is_off_day(&self, time: ScheduledTime, now: Duration) -> bool {
        // When the clocks go forward, the next day's call comes after 23 hours.
        const SHORTEST_DAY: Duration = Duration::from_hours(23);
        self.cron.counts_within_month() && now >= Duration::from_secs(time.time) + SHORTEST_DAY
    }

    /// Returns the latest time that is not after `now`.
    pub(super) fn latest(&self, now: Duration) -> Result<ScheduledTime, InvalidOption> {
        let now = i64::try_from(now.as_secs()).map_err(|_| never())?;
        let until = self.next_match(now + 1).ok_or_else(never)?;

        // The search only goes forward, so bisect for the last second whose next match is not after
        // `now`.
        let mut early = now - LONGEST_GAP_DAYS * 86_400;
        let mut late = now + 1;
        while late - early > 1 {
            let middle = early.midpoint(late);
            if self.next_match(middle).is_some_and(|time| time <= now) {
                early = middle;
            } else {
                late = middle;
            }
        }

        Ok(ScheduledTime {
            time: early.max(0).unsigned_abs(),
            until: until.unsigned_abs(),
            schedule: self.hash,
            offsets: self.offsets(early, until),
        })
    }

    /// Returns the time that follows `time`.
    pub(super) fn after(&self, time: ScheduledTime) -> Result<ScheduledTime, InvalidOption> {
        let until = i64::try_from(time.until)
            .ok()
            .and_then(|until| self.next_match(until + 1))
            .ok_or_else(never)?;
        Ok(ScheduledTime {
            time: time.until,
            until: until.unsigned_abs(),
            offsets: self.offsets(time.until.cast_signed(), until),
            ..time
        })
    }

    fn offsets(&self, time: i64, until: i64) -> Option<[i32; 2]> {
        if !self.is_local {
            return None;
        }
        let at = |second| Some(self.zone.to_offset(Timestamp::from_second(second).ok()?));
        Some([at(time)?.seconds(), at(until)?.seconds()])
    }

    /// Formats `time` in the schedule's time zone.
    fn local_time(&self, time: u64) -> String {
        let time = Timestamp::from_second(time.cast_signed()).unwrap_or_default();
        time.to_zoned_datetime(self.zone.clone())
            .strftime("%a %F %T %Z")
            .to_string()
    }

    /// Returns the first time at or after `from`.
    fn next_match(&self, from: i64) -> Option<i64> {
        let at = |second| Timestamp::from_second(second).ok();
        let offset_at = |second| Some(i64::from(self.zone.to_offset(at(second)?).seconds()));

        // Local time is counted in seconds too, as if it were UTC.
        let first_match = |local| {
            let found = self
                .cron
                .next_match(TimeZone::UTC.to_datetime(at(local)?))?;
            Some(TimeZone::UTC.to_timestamp(found).ok()?.as_second())
        };

        let mut start = from;
        // Each round searches up to the next clock change.
        while start - from < LONGEST_GAP_DAYS * 86_400 {
            let offset = offset_at(start)?;
            let mut local = start + offset;

            // A fixed time must not be lost in a gap, or match again in a repeated hour.
            if self.cron.is_fixed
                && let Some(change) = self.zone.preceding(at(start + 1)?).next()
            {
                let change = change.timestamp().as_second();
                let local_before = change + offset_at(change - 1)?;
                local = if change == start {
                    local_before
                } else {
                    local.max(local_before)
                };
            }

            let time = start.max(first_match(local)? - offset);
            let next_change = self
                .zone
                .following(at(start)?)
                .next()
                .map(|change| change.timestamp().as_second());
            match next_change {
                Some(change) if change <= time => start = change,
                _ => return Some(time),
            }
        }
        None
    }
}

impl Calendar for Schedule {
    fn time_at(&self, moment: u64) -> Option<ScheduledTime> {
        self.latest(Duration::from_secs(moment)).ok()
    }
}

/// Returns the time zone called `name`. Without a name, uses the variable TZ, then the system's
/// zone, then UTC.
///
/// The system's database comes first, because cron follows it and it gets updates. The bundled one
/// is for containers whose database is missing or incomplete.
fn find_time_zone(name: Option<&str>) -> Result<TimeZone, Message> {
    let refuse = |cause: String| Message::new(cause).with_fix("write a name such as Europe/Berlin");
    let bundled = |name: &str| TimeZoneDatabase::bundled().get(name);

    if let Some(name) = name {
        let zone = TimeZone::get(name).or_else(|_| bundled(name));
        return zone.map_err(|_| refuse(format!("its time zone {} is unknown", quoted(name))));
    }
    let Some(variable) = env::var_os("TZ").filter(|name| !name.is_empty()) else {
        return Ok(TimeZone::try_system().unwrap_or(TimeZone::UTC));
    };

    let variable = variable.to_string_lossy();
    let (name, shown) = (variable.trim_start_matches(':'), quoted(&variable));
    if is_special_file(name) {
        return Err(refuse(format!("{shown} in TZ is not a regular file")));
    }
    let zone = TimeZone::try_system().or_else(|_| bundled(name));
    zone.map_err(|_| refuse(format!("the time zone {shown} in TZ is unknown")))
}

/// Returns true for a pipe or a device. Reading one may never end.
fn is_special_file(path: &str) -> bool {
    fs::metadata(path).is_ok_and(|file| !file.is_file() && !file.is_dir())
}

fn invalid(reason: impl Into<Message>) -> InvalidOption {
    InvalidOption::from_message("schedule", reason.into())
}

fn never() -> InvalidOption {
    invalid("it never matches, because no date has this combination of day and month".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The latest time at `now`, and the `count` times after it, in UTC.
    fn times(text: &str, now: &str, count: usize) -> Vec<String> {
        let schedule = Schedule::parse(text).unwrap();
        let now = format!("{now}Z")
            .parse::<Timestamp>()
            .unwrap()
            .as_second()
            .unsigned_abs();
        let times = std::iter::successors(schedule.latest(Duration::from_secs(now)).ok(), |time| {
            schedule.after(*time).ok()
        });
        let to_text = |time: ScheduledTime| {
            Timestamp::from_second(time.time.cast_signed())
                .unwrap()
                .to_string()
        };
        times
            .take(count + 1)
            .map(|time| to_text(time).trim_end_matches(":00Z").to_owned())
            .collect()
    }

    #[test]
    fn a_schedule_means_what_it_means_in_a_crontab() {
        // A Wednesday.
        let now = "2027-03-10T12:00";
        for (text, latest, next) in [
            ("@daily", "2027-03-10T00:00", "2027-03-11T00:00"),
            ("@WEEKLY", "2027-03-07T00:00", "2027-03-14T00:00"),
            ("0 12 * * *", "2027-03-10T12:00", "2027-03-11T12:00"),
            (
                "\t“00  6 * * 7”\r\n",
                "2027-03-07T06:00",
                "2027-03-14T06:00",
            ),
            ("0 18 * * Sat-sun", "2027-03-07T18:00", "2027-03-13T18:00"),
            ("0 0 1 JAN,july ?", "2027-01-01T00:00", "2027-07-01T00:00"),
            ("0 0 31 * *", "2027-01-31T00:00", "2027-03-31T00:00"),
            (
                "5-50/20,59 9/2 * * *",
                "2027-03-10T11:59",
                "2027-03-10T13:05",
            ),
            ("0 0 9 * 5", "2027-03-09T00:00", "2027-03-12T00:00"),
            ("0 0 */2 * 1", "2027-03-01T00:00", "2027-03-15T00:00"),
            ("0 0 * * MON#1,fril", "2027-03-01T00:00", "2027-03-26T00:00"),
            ("0 0 * * 7#2,tue", "2027-03-09T00:00", "2027-03-14T00:00"),
            ("0 0 11 * 1#1", "2027-03-01T00:00", "2027-03-11T00:00"),
            ("0 0 * 2 mon#5", "2016-02-29T00:00", "2044-02-29T00:00"),
            ("0 0 6 ? * friL *", "2027-02-26T06:00", "2027-03-26T06:00"),
            ("0 0 29 2 */7", "2004-02-29T00:00", "2032-02-29T00:00"),
            (
                "30 */5 * * * *",
                "2027-03-10T11:55:30Z",
                "2027-03-10T12:00:30Z",
            ),
        ] {
            assert_eq!(
                times(&format!("TZ=UTC {text}"), now, 1),
                [latest, next],
                "{text}"
            );
        }
        assert_eq!(
            times("CRON_TZ='Asia/Kolkata' @daily", now, 0),
            ["2027-03-09T18:30"]
        );
    }

    #[test]
    fn a_fixed_time_comes_once_when_the_clocks_change_and_a_star_follows_them() {
        for (text, now, expected) in [
            (
                "30 2 * * *",
                "2027-03-27T12:00",
                ["2027-03-27T01:30", "2027-03-28T01:00", "2027-03-29T00:30"],
            ),
            (
                "30 2 * * *",
                "2027-03-28T01:00",
                ["2027-03-28T01:00", "2027-03-29T00:30", "2027-03-30T00:30"],
            ),
            (
                "0,30 2,3 * * *",
                "2027-03-28T01:10",
                ["2027-03-28T01:00", "2027-03-28T01:30", "2027-03-29T00:00"],
            ),
            (
                "30 2 * * *",
                "2027-10-31T01:45",
                ["2027-10-31T00:30", "2027-11-01T01:30", "2027-11-02T01:30"],
            ),
            (
                "0 2,3 * * *",
                "2027-10-31T01:00",
                ["2027-10-31T00:00", "2027-10-31T02:00", "2027-11-01T01:00"],
            ),
            (
                "@hourly",
                "2027-10-31T00:00",
                ["2027-10-31T00:00", "2027-10-31T01:00", "2027-10-31T02:00"],
            ),
            (
                "*/60 2 * * *",
                "2027-03-27T12:00",
                ["2027-03-27T01:00", "2027-03-29T00:00", "2027-03-30T00:00"],
            ),
        ] {
            assert_eq!(
                times(&format!("TZ=Europe/Berlin {text}"), now, 2),
                expected,
                "{text} at {now}"
            );
        }
    }

    #[test]
    fn an_error_names_the_field() {
        for (text, said) in [
            ("", "it has 0 fields"),
            ("*", "it has 1 field;"),
            ("30 2 * * * root backup", "it has 7 fields"),
            (
                "60 2 * * *",
                "the minute is \"60\", but a value must be from 0 to 59",
            ),
            ("0 22-2 * * *", "the hour is \"22-2\", but a range"),
            ("0 0 L-1 * *", "the day of month is"),
            ("0 0 * * L", "the day of week is"),
            ("0 0 * * mon#6", "the number after # must be from 1 to 5"),
            ("0 0 * * mon-fri#1", "# and L must follow a single day"),
            ("0 0 * * 8L", "a value must be from 0 to 7"),
            ("0 0 15W * *", "the nearest weekday, is not supported"),
            (
                "0 0 0 1 1 * 2030",
                "the year is \"2030\", but a schedule applies",
            ),
            ("0 10 ? * 6L *", "it seems to end with a year, as for AWS"),
            ("0 0 1 0 *", "the month is"),
            ("0 0 * * mo", "the day of week is"),
            ("*/0 * * * * *", "the second is \"*/0\", but a step"),
            ("0 0 25 * * *", "the first of six fields is the second"),
            ("1,,2 * * * *", "the minute is"),
            ("@reboot", "is not a supported schedule"),
            (
                "TZ=Europe/Berln @daily",
                "time zone \"Europe/Berln\" is unknown",
            ),
            ("0 0 30 2 *", "never matches"),
            ("TZ=Europe/Berlin * 2 25-31 3 */7", "never matches"),
        ] {
            let error = Schedule::parse(text)
                .and_then(|schedule| schedule.latest(Duration::from_secs(1 << 31)));
            assert!(
                error
                    .as_ref()
                    .is_err_and(|error| error.to_string().contains(said)),
                "{text}: {error:?}"
            );
        }
    }

    #[test]
    fn the_hash_is_the_same_in_all_versions_and_for_other_blanks() {
        let hash = |text| Schedule::parse(text).unwrap().hash;
        assert_eq!(
            [hash("30 2 * * mon"), hash(" 30\t2 *  * MON")],
            [0x6861_3fb2; 2]
        );
        assert_ne!(hash("30 2 * * mon"), hash("TZ=UTC 30 2 * * mon"));
    }
}
