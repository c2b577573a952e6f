//! Decides whether a connection whose requests time out is dead, or only slow (protocol §5).
//!
//! The two look the same until a reply arrives. So at first a short silence is enough to give a
//! connection up. If that connection then answers, its server counts as *late*, and may stay silent
//! for as long as a request's patience. [`RecentLateness`] says when that ends.
//!
//! All instants in this file come from the coarse clock.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::clock::node::CoarseInstant;
use crate::node::recent_lateness::RecentLateness;
use crate::protocol::Instant;
use crate::sync::Mutex;

/// A request that has got no reply in time.
#[derive(Clone, Copy)]
pub(super) struct Timeout {
    sent: Instant,
    now: Instant,
    /// How long the reply of a slow server may take.
    patience: Duration,
    /// About the expiry of the request's lock.
    pub(super) expiry: Duration,
}

impl Timeout {
    /// Returns `None` if the server had no time to answer. Only an overdue request states its
    /// `patience`. For any other, it is what the default options give for such a timeout.
    pub(super) fn new(
        CoarseInstant(sent): CoarseInstant,
        CoarseInstant(now): CoarseInstant,
        patience: Option<Duration>,
    ) -> Option<Self> {
        let waited = now.saturating_since(sent);
        if waited < SHORTEST_TIMEOUT {
            return None;
        }

        let by_default = (waited * TIMEOUTS_PER_PATIENCE).min(MAX_DEFAULT_PATIENCE);
        Some(Self {
            sent,
            now,
            patience: patience.unwrap_or(by_default.max(MIN_DEFAULT_PATIENCE)),
            expiry: patience.unwrap_or(by_default) * PATIENCES_PER_EXPIRY,
        })
    }

    pub(super) fn waited(&self) -> Duration {
        self.now.saturating_since(self.sent)
    }
}

/// The rest of a call that has spent its first round trip on the marker's script.
///
/// The second request waits only for what is left of the call's time, so its [`Timeout`] does not
/// show how fast a connection must be. If this is dropped before its end, the client therefore looks
/// for a connection that is fast enough for both round trips.
pub(super) struct SecondTrip<'a> {
    missed: &'a MissedWaits,
    call_began: CoarseInstant,
}

impl<'a> SecondTrip<'a> {
    pub(super) fn begin(missed: &'a MissedWaits, call_began: CoarseInstant) -> Self {
        Self { missed, call_began }
    }

    pub(super) fn end(self) {
        std::mem::forget(self);
    }
}

impl Drop for SecondTrip<'_> {
    fn drop(&mut self) {
        let per_trip = self.call_began.elapsed() / 2;
        if per_trip >= SHORTEST_TIMEOUT {
            self.missed.record(per_trip);
        }
    }
}

/// The longest of a connection's waits that have run out, since the client last looked for a better
/// connection.
#[derive(Default)]
pub(super) struct MissedWaits(watch::Sender<Duration>);

impl MissedWaits {
    pub(super) fn record(&self, waited: Duration) {
        self.0
            .send_modify(|longest| *longest = waited.max(*longest));
    }

    pub(super) fn take_longest(&self) -> Option<Duration> {
        Some(self.0.send_replace(Duration::ZERO)).filter(|longest| !longest.is_zero())
    }

    /// The value is zero while there are none.
    pub(super) fn subscribe(&self) -> watch::Receiver<Duration> {
        self.0.subscribe()
    }
}

/// The evidence that a server is slow, and not dead. It outlasts the server's connections.
#[derive(Default)]
pub(super) struct Slowness {
    recent: RecentLateness,
    /// The tasks that keep its silent connections open: the first, which a slow server answers
    /// first, and the last, which alone can be used again. A stalled server would collect any number.
    watchers: Mutex<[Option<AbortHandle>; 2]>,
}

impl Slowness {
    /// True if requests time out although the server answers them.
    pub(super) fn is_late(&self) -> bool {
        self.recent.is_late(CoarseInstant::now().0)
    }

    #[inline]
    pub(super) fn record_timely(&self, CoarseInstant(sent): CoarseInstant) {
        self.recent.record_timely(sent);
    }

    /// Records that the server has answered after this `timeout`.
    pub(super) fn record_late(&self, timeout: Timeout) {
        self.recent
            .record_late(timeout.sent, CoarseInstant::now().0, timeout.patience);
    }

    pub(super) fn add_watcher(&self, task: AbortHandle) {
        let replaced = {
            let [first, last] = &mut *self.watchers.lock();
            if first.as_ref().is_none_or(AbortHandle::is_finished) {
                *first = last.take();
            }
            last.replace(task)
        };
        replaced.inspect(|task| task.abort());
    }
}

/// What one connection has left unanswered.
pub(super) struct Silence {
    /// The timeouts since the last reply that a caller has read.
    timeouts: AtomicU32,
    /// When the request of that reply was sent, in nanoseconds.
    used: AtomicU64,
    /// How many replies had arrived at the last timeout, and since when the next one is awaited.
    awaited: Mutex<Option<(u64, Instant)>>,
}

impl Silence {
    pub(super) fn new(CoarseInstant(now): CoarseInstant) -> Self {
        Self {
            timeouts: AtomicU32::new(0),
            used: AtomicU64::new(now.as_nanos()),
            awaited: Mutex::default(),
        }
    }

    /// Records the reply to a request that was `sent` then. Returns true if it follows a timeout.
    #[inline]
    pub(super) fn record_reply(&self, CoarseInstant(sent): CoarseInstant) -> bool {
        self.used.store(sent.as_nanos(), Relaxed);
        self.timeouts.load(Relaxed) > 0 && self.timeouts.swap(0, Relaxed) > 0
    }

    /// True if the last request has timed out.
    pub(super) fn has_timed_out(&self) -> bool {
        self.timeouts.load(Relaxed) > 0
    }

    /// Records a timeout on a connection that has had so many `replies`. Returns true if the
    /// connection seems dead.
    pub(super) fn record_timeout(&self, timeout: Timeout, replies: u64, server: &Slowness) -> bool {
        let Timeout {
            sent,
            now,
            patience,
            ..
        } = timeout;
        let timeouts = self.timeouts.fetch_add(1, Relaxed) + 1;
        if !server.recent.is_late(now) {
            let used = Instant::from_nanos(self.used.load(Relaxed));
            let was_idle = sent.saturating_since(used) >= IDLE;
            let is_long_silent = used <= sent && now.saturating_since(sent) >= LONG_SILENCE;
            return timeouts >= SILENT_REQUESTS || was_idle || is_long_silent;
        }

        let mut awaited = self.awaited.lock();
        awaited.take_if(|(known, _)| *known != replies);
        let (_, since) = *awaited.get_or_insert((replies, sent));
        let seems_dead = now.saturating_since(since) >= patience;
        if seems_dead {
            server.recent.record_silence(sent);
        } else {
            server.recent.record_late(sent, now, patience);
        }
        seems_dead
    }
}

/// A request that is still unanswered after this long counts against its connection.
const SHORTEST_TIMEOUT: Duration = Duration::from_millis(40);

/// By default, a request times out after a twentieth of the expiry, and its patience is a quarter.
const TIMEOUTS_PER_PATIENCE: u32 = 5;
const PATIENCES_PER_EXPIRY: u32 = 4;

/// The patience of the default expiry. A caller's short limit says nothing about a slow server.
const MIN_DEFAULT_PATIENCE: Duration = Duration::from_secs(2);

/// A request that was awaited for long must not keep a dead connection in use for longer than this.
const MAX_DEFAULT_PATIENCE: Duration = Duration::from_secs(10);

/// After this many such requests in a row, the connection is replaced.
const SILENT_REQUESTS: u32 = 2;

/// One such request is enough if the connection was idle for this long. Load balancers and NAT
/// forget idle connections silently.
const IDLE: Duration = Duration::from_secs(1);

/// One is also enough if nothing has been answered for this long since it was sent. On a machine
/// that was frozen, no clock may show that the connection was idle.
const LONG_SILENCE: Duration = Duration::from_millis(300);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> CoarseInstant {
        CoarseInstant(Instant::default() + Duration::from_millis(millis))
    }

    fn timeout(sent: u64) -> Timeout {
        Timeout::new(at(sent), at(sent + 400), None).unwrap()
    }

    /// Takes the send time of each request that times out, and the count of replies by then.
    fn verdicts_on_slow_server<const N: usize>(timeouts: [(u64, u64); N]) -> [bool; N] {
        let (server, silence) = (Slowness::default(), Silence::new(at(0)));
        server
            .recent
            .record_late(at(0).0, at(600).0, timeout(0).patience);
        timeouts.map(|(sent, replies)| silence.record_timeout(timeout(sent), replies, &server))
    }

    #[test]
    fn a_reply_between_two_short_timeouts_keeps_the_connection() {
        let (server, silence) = (Slowness::default(), Silence::new(at(0)));
        let seems_dead = |sent| {
            let timeout = Timeout::new(at(sent), at(sent + 50), None).unwrap();
            silence.record_timeout(timeout, 0, &server)
        };

        assert!(!seems_dead(0));
        assert!(silence.record_reply(at(100)));
        assert!(!seems_dead(200));
        assert!(seems_dead(300));
    }

    #[test]
    fn a_slow_connection_stays_while_replies_arrive() {
        let timeouts = [(1_000, 1), (2_000, 1), (8_000, 3), (15_000, 4)];
        assert_eq!(verdicts_on_slow_server(timeouts), [false; 4]);
    }

    #[test]
    fn a_silence_as_long_as_the_patience_ends_the_lateness() {
        let timeouts = [(1_000, 1), (2_600, 1), (3_000, 0)];
        assert_eq!(verdicts_on_slow_server(timeouts), [false, true, true]);
    }

    #[test]
    fn an_expiry_without_timeouts_ends_the_lateness() {
        assert_eq!(verdicts_on_slow_server([(8_300, 1)]), [true]);
    }
}
