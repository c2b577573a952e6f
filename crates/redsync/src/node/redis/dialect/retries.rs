//! Says when the client asks again for something that it can do without, such as a subscription or a
//! better connection. The cause of a refusal may pass, but it may also last for months.

use std::time::Duration;

pub(crate) const FIRST_PAUSE: Duration = Duration::from_secs(10);

/// Returns the pause after a further refusal.
pub(crate) fn next_pause(pause: Duration) -> Duration {
    (pause * 2).clamp(FIRST_PAUSE, MAX_PAUSE)
}

const MAX_PAUSE: Duration = Duration::from_mins(10);
