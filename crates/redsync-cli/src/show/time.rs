//! Formats points in time, in UTC or relative to now. Times in tokens come from other machines'
//! clocks, so they may lie in the future.

use std::time::Duration;

use redsync::clock::{Clock, SystemClock};
use redsync_proto::words::in_words;

/// Returns the milliseconds since 1970 by this machine's wall clock. For messages only.
pub(crate) fn now_in_millis() -> u64 {
    SystemClock.wall_micros() / 1_000
}

/// Formats a point in time from another machine's clock: `3 min 2 s ago (2026-07-29T10:03:20Z)`.
pub(crate) fn ago(since: u64, now: u64) -> String {
    let utc = utc(since);
    match since.checked_sub(now) {
        Some(ahead) if ahead > CLOCK_TOLERANCE => {
            format!("at {utc} by its clock, which is ahead of this one")
        }
        _ => format!("{} ago ({utc})", elapsed(since, now)),
    }
}

/// Formats the time between `since` and `now`: `3 min 2 s`.
pub(crate) fn elapsed(since: u64, now: u64) -> String {
    in_words(Duration::from_millis(now.saturating_sub(since)))
}

/// Formats `time` relative to `now`: `in 16 h 59 min`, or `31 h ago`. Both count from 1970.
pub(crate) fn relative(time: Duration, now: Duration) -> String {
    let distance = roughly(time.abs_diff(now));
    if time > now {
        format!("in {distance}")
    } else {
        format!("{distance} ago")
    }
}

/// Formats a duration for a narrow column: `12 s`, `7 min`, `2 h 30 min`, `31 h` or `29 days`.
pub(crate) fn roughly(duration: Duration) -> String {
    let minutes = duration.as_secs() / 60;
    let hours = minutes / 60;
    match hours {
        0 if minutes == 0 => format!("{} s", duration.as_secs()),
        0 => format!("{minutes} min"),
        1..24 if !minutes.is_multiple_of(60) => format!("{hours} h {} min", minutes % 60),
        1..48 => format!("{hours} h"),
        _ => format!("{} days", hours / 24),
    }
}

/// As [`utc`], for a time since 1970.
pub(crate) fn moment(time: Duration) -> String {
    utc(time.as_secs().saturating_mul(1_000))
}

/// Formats a time as RFC 3339, to the second, in UTC.
pub(crate) fn utc(millis: u64) -> String {
    // It stops at the end of the year 9999. The times in tokens end in the year 5188.
    let epoch = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);
    let time = epoch.saturating_add(Duration::from_millis(millis));
    format!("{time:.0}Z")
}

/// If two clocks differ by more milliseconds than this, the text mentions it.
const CLOCK_TOLERANCE: u64 = 2_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utc_agrees_with_date() {
        // From `date -u -d @SECONDS`.
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_785_312_345, "2026-07-29T08:05:45Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
            (13_574_563_200, "2400-02-29T00:00:00Z"),
            (101_559_956_668, "5188-04-22T11:04:28Z"),
            (u64::MAX / 1_000, "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!(utc(seconds * 1_000), text);
        }
    }

    #[test]
    fn ago_shows_the_elapsed_time_and_reports_a_fast_clock() {
        let now = 1_785_312_345_678;
        assert_eq!(
            ago(now - 182_000, now),
            "3 min 2 s ago (2026-07-29T08:02:43Z)"
        );
        assert_eq!(ago(now + 900, now), "0 s ago (2026-07-29T08:05:46Z)");
        let ahead = ago(now + 60_000, now);
        assert_eq!(
            ahead,
            "at 2026-07-29T08:06:45Z by its clock, which is ahead of this one"
        );
    }
}
