//! Waits for an event instead of sleeping.

use std::thread;
use std::time::Duration;

use crate::stopwatch::Stopwatch;

/// Polls `condition` every 3 ms until it is true.
///
/// # Panics
///
/// If the condition is still false at the `deadline`, not counting stalls. The message contains
/// `what`, so phrase it as the event: `wait_until("the lease expires", …)`.
#[track_caller]
pub fn wait_until(what: &str, deadline: Duration, mut condition: impl FnMut() -> bool) {
    let began = Stopwatch::start();
    // Reads the clock before the condition, so that a slow machine gets one check after the
    // deadline.
    loop {
        let late = began.net() >= deadline;
        if condition() {
            return;
        }
        assert!(!late, "not within {deadline:?}: {what}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Polls `answers` until there are some and all are the same, and returns that one.
#[track_caller]
pub(crate) fn wait_for_agreement<T: PartialEq>(
    what: &str,
    deadline: Duration,
    mut answers: impl FnMut() -> Vec<T>,
) -> T {
    let mut agreed = None;
    wait_until(what, deadline, || {
        let mut answers = answers().into_iter();
        agreed = answers
            .next()
            .filter(|first| answers.all(|other| other == *first));
        agreed.is_some()
    });
    agreed.unwrap_or_else(|| unreachable!("`wait_until` returned"))
}

const POLL_INTERVAL: Duration = Duration::from_millis(3);
