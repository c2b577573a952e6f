//! Remembers that a server answers after the timeout (protocol §3).
//!
//! A late reply marks the server as late for a while. That may have been a single stall, so the next
//! timely reply clears the mark. But if the server is then late again, timely replies no longer do.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::protocol::Instant;
use crate::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct LateMark {
    /// When the record is forgotten, in nanoseconds. Replies of a healthy server read nothing else.
    until: AtomicU64,
    record: Mutex<Record>,
}

#[derive(Debug, Default)]
struct Record {
    longest: Duration,
    mark: Mark,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mark {
    #[default]
    Once,
    /// By a request that was sent then.
    Cleared(Instant),
    Again,
}

impl LateMark {
    /// If the server counts as late, returns how long its longest recent reply took.
    pub(crate) fn longest_reply(&self, now: Instant) -> Option<Duration> {
        let record = self.is_remembered(now).then(|| self.record.lock())?;
        (!matches!(record.mark, Mark::Cleared(_))).then_some(record.longest)
    }

    pub(crate) fn is_marked(&self, now: Instant) -> bool {
        self.longest_reply(now).is_some()
    }

    /// Records a late reply. It is remembered for four times the `patience`, which is about one expiry.
    pub(crate) fn record_late(&self, sent: Instant, now: Instant, patience: Duration) {
        let mut record = self.record.lock();
        if !self.is_remembered(now) {
            *record = Record::default();
        }
        if matches!(record.mark, Mark::Cleared(at) if at <= sent) {
            record.mark = Mark::Again;
        }
        record.longest = record.longest.max(now.saturating_since(sent));
        self.until
            .fetch_max((now + patience * 4).as_nanos(), Relaxed);
    }

    #[inline]
    pub(crate) fn record_timely(&self, sent: Instant) {
        if self.is_remembered(sent) {
            let mark = &mut self.record.lock().mark;
            if *mark == Mark::Once {
                *mark = Mark::Cleared(sent);
            }
        }
    }

    /// Records that waiting longer has brought no reply. The server may be dead now.
    pub(crate) fn record_silence(&self, sent: Instant) {
        self.record.lock().mark = Mark::Cleared(sent);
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
    fn a_timely_reply_clears_only_the_first_mark_of_an_expiry() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let server = LateMark::default();

        let stays_marked = [0, 3, 20].map(|sent| {
            server.record_late(at(sent), at(sent + 1), Duration::from_secs(2));
            assert!(server.is_marked(at(sent + 1)));
            server.record_timely(at(sent + 2));
            server.is_marked(at(sent + 2))
        });

        assert_eq!(stays_marked, [false, true, false]);
    }
}
