//! Estimates how fast a node answers, so that a timeout can tell a distant server from an
//! unresponsive one.
//!
//! The engine keeps a [`LatencyEstimate`] for each node, and connects within its
//! [scope](LatencyEstimate::scope). In that scope, the node times each step of a new connection:
//! the lookup, TCP, TLS and each round trip of the handshake.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use crate::clock::node::TimerInstant;
use crate::protocol::Quorum;
use crate::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct LatencyEstimate {
    /// In microseconds: the faster of the last two replies, so that one slow reply changes nothing.
    /// While the node connects, the slowest step.
    round_trip: AtomicU64,
    /// How long the last reply took, at least 1. Zero before the first reply.
    last_reply_micros: AtomicU64,
    /// A ring buffer of the last few reply times. Unused entries are zero.
    recent_reply_micros: [AtomicU64; RECENT_REPLIES],
    reply_count: AtomicUsize,
    is_straggler: AtomicBool,
    last_step: Mutex<Option<TimerInstant>>,
    last_connection: Mutex<Option<TimerInstant>>,
}

tokio::task_local! {
    static CURRENT: Option<Arc<LatencyEstimate>>;
}

impl LatencyEstimate {
    /// Runs a future that connects, and records its steps in `latency`.
    pub(crate) fn scope<F: Future>(
        latency: Option<Arc<Self>>,
        connecting: F,
    ) -> impl Future<Output = F::Output> {
        CURRENT.scope(latency, connecting)
    }

    /// Returns the current scope's estimate, for a task that connects on behalf of this one.
    #[cfg(feature = "redis")]
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Runs one step of connecting, and records it if it succeeds.
    #[cfg(feature = "redis")]
    pub(crate) async fn step<T, E>(step: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let began = TimerInstant::now();
        let answer = step.await?;

        if let Some(latency) = Self::current() {
            latency
                .round_trip
                .fetch_max(began.elapsed().as_micros() as u64, Relaxed);
            *latency.last_step.lock() = Some(TimerInstant::now());
        }

        Ok(answer)
    }

    #[cfg(feature = "redis")]
    pub(crate) fn record_connection(&self) {
        *self.last_connection.lock() = Some(TimerInstant::now());
    }

    /// True if the node has opened a connection in the last `time`.
    pub(crate) fn has_connected_within(&self, time: Duration) -> bool {
        self.last_connection
            .lock()
            .is_some_and(|at| at.elapsed() < time)
    }

    pub(crate) fn record_reply(&self, took: Duration) {
        let took = (took.as_micros() as u64).max(1);
        let previous = self.last_reply_micros.swap(took, Relaxed);

        let round_trip = if previous == 0 {
            took
        } else {
            took.min(previous)
        };
        self.round_trip.store(round_trip, Relaxed);

        // Two threads may write the same entry. That only loses a sample.
        let number = self.reply_count.load(Relaxed);
        self.reply_count.store(number.wrapping_add(1), Relaxed);
        self.recent_reply_micros[number % RECENT_REPLIES].store(took, Relaxed);
    }

    /// Returns true if this node is much slower than a majority of the nodes.
    ///
    /// It becomes a straggler if even its fastest recent reply takes twice as long as theirs. It recovers only
    /// if even its slowest is near theirs. So the answer does not flip, neither after one late reply nor
    /// for a node near the limit.
    pub(crate) fn is_straggler_among(&self, all: &[Arc<Self>]) -> bool {
        let of_majority = |pick: fn(RangeInclusive<u64>) -> u64| {
            let mut times: Vec<_> = all
                .iter()
                .filter_map(|it| it.recent_range().map(pick))
                .collect();
            times.sort_unstable();
            times.get(Quorum::majority_of(all.len()) - 1).copied()
        };
        let Some(own) = self.recent_range() else {
            return false;
        };

        let is_straggler = if self.is_straggler.load(Relaxed) {
            of_majority(|it| *it.end())
                .is_some_and(|usual| *own.end() > usual * 3 / 2 + NOISE_MICROS / 2)
        } else {
            of_majority(|it| *it.start())
                .is_some_and(|usual| *own.start() > usual * 2 + NOISE_MICROS)
        };
        self.is_straggler.store(is_straggler, Relaxed);
        is_straggler
    }

    /// Returns the times of the fastest and the slowest recent reply, if there were enough.
    fn recent_range(&self) -> Option<RangeInclusive<u64>> {
        let times = self
            .recent_reply_micros
            .iter()
            .map(|took| took.load(Relaxed))
            .filter(|took| *took > 0);
        let range = times.clone().min()?..=times.clone().max()?;
        (times.count() >= RECENT_REPLIES / 2).then_some(range)
    }

    pub(crate) fn has_replied(&self) -> bool {
        self.last_reply_micros.load(Relaxed) > 0
    }

    /// Returns how long a healthy node may take for its next answer: a few round trips. Zero if it
    /// has never answered.
    pub(crate) fn reply_timeout(&self) -> Duration {
        self.round_trip() * ROUND_TRIPS
    }

    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip.load(Relaxed))
    }

    /// Returns how long ago the node completed a step of connecting.
    pub(crate) fn since_last_step(&self) -> Duration {
        self.last_step
            .lock()
            .map_or(Duration::MAX, |at| at.elapsed())
    }
}

/// One request may take several round trips, as after `NOSCRIPT`.
const ROUND_TRIPS: u32 = 4;

const RECENT_REPLIES: usize = 8;

/// A smaller difference between nodes means nothing: the last reply is often read a few
/// milliseconds late, in a background task.
const NOISE_MICROS: u64 = 5_000;

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets two nodes reply in 6 ms, and returns how often the third changes between fast and slow.
    fn changes(millis: impl IntoIterator<Item = u64>) -> usize {
        let all: [Arc<LatencyEstimate>; 3] = Default::default();
        let (mut was_slow, mut changes) = (false, 0);
        for third in millis {
            for (node, took) in all.iter().zip([6, 6, third]) {
                node.record_reply(Duration::from_millis(took));
            }
            let is_straggler = all[2].is_straggler_among(&all);
            changes += usize::from(std::mem::replace(&mut was_slow, is_straggler) != is_straggler);
        }
        changes
    }

    #[test]
    fn a_node_turns_slow_and_recovers() {
        assert_eq!(changes([[6; 8], [200; 8]].concat()), 1);
        assert_eq!(changes([[6; 8], [200; 8], [6; 8]].concat()), 2);
    }

    #[test]
    fn a_few_late_replies_change_nothing() {
        assert_eq!(changes([6, 6, 300, 300, 300].repeat(20)), 0);
    }

    #[test]
    fn a_node_near_the_limit_does_not_flip() {
        assert_eq!(changes([[15; 20], [19; 20]].concat().repeat(10)), 1);
    }
}
