//! Runs bounded random tests of the command's parsers. `scripts/fuzz` runs them for longer.

use std::time::Duration;

use redsync_proto::words::duration;
use redsync_testkit::fuzz;

use crate::text::lease_text;

#[test]
fn durations() {
    fuzz("durations", include_str!("fuzz/durations.txt"), |input| {
        let text = String::from_utf8_lossy(input);
        match duration::parse(&text) {
            Ok(duration) => {
                assert!(!duration.is_zero());
                assert!(!redsync_proto::words::in_words(duration).is_empty());
                assert_eq!(
                    duration::parse(&format_duration(duration)),
                    Ok(duration),
                    "{}",
                    format_duration(duration)
                );
            }
            Err(reason) => assert!(!reason.cause().is_empty()),
        }
    });
}

/// Formats a duration as a user may write it: `1h2m3.000000004s`.
fn format_duration(duration: Duration) -> String {
    let hours = duration.as_secs() / 3600;
    let minutes = duration.as_secs() / 60 % 60;
    let seconds = duration.as_secs() % 60;
    let nanos = duration.subsec_nanos();
    format!("{hours}h{minutes}m{seconds}.{nanos:09}s")
}

/// The line that `unlock -` and `extend -` read.
#[test]
fn lease_lines() {
    fuzz(
        "lease lines",
        include_str!("fuzz/lease_lines.txt"),
        |input| {
            let line = String::from_utf8_lossy(input);
            match lease_text::parse_lease(&line) {
                Ok(lease) => assert_eq!(lease.to_string().parse(), Ok(lease)),
                // Errors must not contain the token, because it gives control of the lock.
                Err(failure) => assert!(!format!("{failure:?}").contains("hunter2"), "{failure:?}"),
            }
        },
    );
}
