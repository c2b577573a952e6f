//! Remembers that a server answers after the timeout (protocol §3).
//!
//! After a late reply, the server counts as late for a while. That may have been a single stall, so the
//! next timely reply ends this. But if the server is then late again, timely replies no longer end it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::protocol::Instant;
use crate::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct RecentLateness {
    /// When the record is forgotten, in nanoseconds. Replies of a healthy server read nothing else.
    until: AtomicU64,
    record: Mutex<Record>,
}

#[derive(Debug, Default)]
struct Record {
    longest: Duration,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Once,
    /// The request that was sent at this time has shown that the server is no longer late.
    Ended(Instant),
    Again,
}

impl RecentLateness {
    /// If the server counts as late, returns how long its longest recent reply took.
    pub(crate) fn longest_reply(&self, now: Instant) -> Option<Duration> {
        let record = self.is_remembered(now).then(|| self.record.lock())?;
        (!matches!(record.phase, Phase::Ended(_))).then_some(record.longest)
    }

    pub(crate) fn is_late(&self, now: Instant) -> bool {
        self.longest_reply(now).is_some()
    }

    /// Records a late reply. It is remembered for four times the `patience`, which is about one expiry.
    pub(crate) fn record_late(&self, sent: Instant, now: Instant, patience: Duration) {
        let mut record = self.record.lock();
        if !self.is_remembered(now) {
            *record = Record::default();
        }
        if matches!(record.phase, Phase::Ended(at) if at <= sent) {
            record.phase = Phase::Again;
        }
        record.longest = record.longest.max(now.saturating_since(sent));
        self.until
            .fetch_max((now + patience * 4).as_nanos(), Relaxed);
    }

    #[inline]
    pub(crate) fn record_timely(&self, sent: Instant) {
        if self.is_remembered(sent) {
            let phase = &mut self.record.lock().phase;
            if *phase == Phase::Once {
                *phase = Phase::Ended(sent);
            }
        }
    }

    /// Records that waiting longer has brought no reply. The server may be dead now.
    pub(crate) fn record_silence(&self, sent: Instant) {
        self.record.lock().phase = Phase::Ended(sent);
    }

    #[inline]
    pub(crate) fn is_remembered(&self, now: Instant) -> bool {
        now.as_nanos() < self.until.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timely_reply_ends_the_lateness_only_once_in_an_expiry() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let server = RecentLateness::default();

        let stays_late = [0, 3, 20].map(|sent| {
            server.record_late(at(sent), at(sent + 1), Duration::from_secs(2));
            assert!(server.is_late(at(sent + 1)));
            server.record_timely(at(sent + 2));
            server.is_late(at(sent + 2))
        });

        assert_eq!(stays_late, [false, true, false]);
    }
}
