//! Estimates each node's clock and round-trip time from its replies, and draws tickets.
//!
//! A ticket is a waiter's time of arrival, and orders the queue. It comes from the local wall
//! clock, clamped to what the median node's clock can show. So a client with a wrong clock neither
//! jumps the queue nor starves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::clock::Clock;
use crate::engine::lock_order::{Ordered, OrderedGuard};
use crate::protocol::{Instant, Quorum, Ticket};

/// The clock estimates of all nodes, and the last ticket that was drawn.
#[derive(Debug)]
pub(crate) struct NodeClocks {
    nodes: Box<[Ordered<Estimate>]>,
    last: AtomicU64,
}

/// The estimates for one node, from its replies.
#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    /// The smoothed round-trip time.
    round_trip: Duration,
    clock: Option<ClockSample>,
}

/// A reading of a node's clock: it showed `micros` at some instant between `sent` and `received`.
#[derive(Clone, Copy, Debug)]
struct ClockSample {
    micros: u64,
    sent: Instant,
    received: Instant,
}

impl NodeClocks {
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            nodes: (0..nodes).map(|_| Ordered::default()).collect(),
            last: AtomicU64::new(0),
        }
    }

    /// Draws the ticket for a caller that arrives `now`. It is the corrected wall clock, but always
    /// later than the previous ticket.
    pub(crate) fn draw(&self, wall_micros: u64, now: Instant) -> Ticket {
        let micros = self.corrected(wall_micros, now, Duration::ZERO);
        let drawn = |last: u64| micros.max(last.saturating_add(1));
        let last = self
            .last
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |last| {
                Some(drawn(last))
            })
            .unwrap_or_default();
        Ticket::from_micros(drawn(last))
    }

    /// Returns the corrected wall clock. Unlike [`draw`](Self::draw), it ignores earlier tickets.
    pub(crate) fn time(&self, clock: &Arc<dyn Clock>, now: Instant) -> Ticket {
        Ticket::from_micros(self.corrected(clock.wall_micros(), now, Duration::ZERO))
    }

    /// Returns a replacement for `ticket` if the nodes' clocks show that the local clock was wrong
    /// at `drawn`.
    pub(super) fn correction(&self, ticket: Ticket, drawn: Instant) -> Option<Ticket> {
        let micros = ticket.as_micros();
        let corrected = self.corrected(micros, drawn, TOLERANCE);
        if corrected == micros {
            return None;
        }

        // Otherwise later tickets would stay as far ahead as the wrong one.
        self.last.fetch_min(corrected, Ordering::Relaxed);
        Some(Ticket::from_micros(corrected))
    }

    /// Returns `micros`, which the local clock showed at `at`, if it is within `tolerance` of what
    /// the median node's clock can have shown then. Otherwise returns the nearest time that this
    /// clock can have shown.
    fn corrected(&self, micros: u64, at: Instant, tolerance: Duration) -> u64 {
        let tolerance = u64::try_from(tolerance.as_micros()).unwrap_or(u64::MAX);

        // Fast path without sorting, because most clocks are right: counts the nodes that `micros`
        // is not behind, and those that it is not ahead of.
        let mut known = 0;
        let mut not_behind = 0;
        let mut not_ahead = 0;
        for (earliest, latest) in self.bounds_at(at) {
            known += 1;
            not_behind += usize::from(earliest.saturating_sub(tolerance) <= micros);
            not_ahead += usize::from(micros <= latest.saturating_add(tolerance));
        }

        // A minority of the clocks decides nothing, because all of them may be wrong.
        let is_unknown = known < Quorum::majority_of(self.nodes.len());
        if is_unknown || (not_behind > known / 2 && not_ahead >= known - known / 2) {
            return micros;
        }

        // Clamp to the medians of the bounds.
        let (mut earliest, mut latest): (Vec<u64>, Vec<u64>) = self.bounds_at(at).unzip();
        earliest.sort_unstable();
        latest.sort_unstable();
        let earliest = earliest[earliest.len() / 2];
        let latest = latest[latest.len() / 2];
        micros.clamp(earliest.min(latest), latest.max(earliest))
    }

    /// Returns the earliest and the latest time that each sampled clock can have shown at `at`.
    fn bounds_at(&self, at: Instant) -> impl Iterator<Item = (u64, u64)> {
        let samples = (0..self.nodes.len()).filter_map(|index| self.node(index).clock);
        samples.map(move |sample| (sample.at(at, sample.received), sample.at(at, sample.sent)))
    }

    /// Records the reply of node `index` to a request sent at `sent`. The node's clock showed
    /// `micros`.
    pub(crate) fn record_reply(&self, index: usize, sent: Instant, now: Instant, micros: u64) {
        let took = now.saturating_since(sent);
        let mut node = self.node(index);
        node.round_trip = match node.round_trip {
            Duration::ZERO => took,
            previous => (previous * 7 + took) / 8,
        };

        let sample = ClockSample {
            micros,
            sent,
            received: now,
        };
        // Keep the more precise sample. The old one loses a millisecond of precision for each
        // second of its age.
        let is_better = node.clock.is_none_or(|previous| {
            sample.uncertainty() <= previous.uncertainty() + previous.age(now) / 1_000
        });
        if is_better {
            node.clock = Some(sample);
        }
    }

    /// Returns how long a waiter with a minority of the leases waits for more before it yields:
    /// three round trips of the slowest of `nodes`.
    pub(crate) fn yield_delay(&self, nodes: impl Iterator<Item = usize>) -> Duration {
        (self.slowest_round_trip(nodes) * 3).clamp(MIN_YIELD_DELAY, MAX_YIELD_DELAY)
    }

    pub(super) fn slowest_round_trip(&self, nodes: impl Iterator<Item = usize>) -> Duration {
        nodes
            .map(|index| self.node(index).round_trip)
            .max()
            .unwrap_or_default()
    }

    fn node(&self, index: usize) -> OrderedGuard<'_, Estimate> {
        self.nodes[index].lock()
    }
}

impl ClockSample {
    /// Extrapolates the reading to `at`, assuming that it was taken at `sampled`.
    fn at(&self, at: Instant, sampled: Instant) -> u64 {
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        if at >= sampled {
            self.micros
                .saturating_add(micros(at.saturating_since(sampled)))
        } else {
            self.micros
                .saturating_sub(micros(sampled.saturating_since(at)))
        }
    }

    /// Returns the length of the interval in which the reading was taken.
    fn uncertainty(&self) -> Duration {
        self.received.saturating_since(self.sent)
    }

    fn age(&self, now: Instant) -> Duration {
        now.saturating_since(self.received)
    }
}

/// How far a ticket may be from the nodes' clocks before it is replaced. Their clocks differ from
/// each other too.
const TOLERANCE: Duration = Duration::from_millis(25);

const MIN_YIELD_DELAY: Duration = Duration::from_millis(3);
const MAX_YIELD_DELAY: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::DrivenClock;

    fn at(micros: u64) -> Instant {
        Instant::from_nanos(micros * 1_000)
    }

    #[test]
    fn tickets_only_grow() {
        let node_clocks = NodeClocks::new(1);
        let clock: Arc<dyn Clock> = Arc::new(DrivenClock::new());
        let tickets: Vec<Ticket> = (0..100)
            .map(|_| node_clocks.draw(clock.wall_micros(), clock.now()))
            .collect();
        assert!(tickets.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn a_ticket_is_what_the_wall_clock_shows_as_long_as_the_nodes_can_agree() {
        let node_clocks = NodeClocks::new(1);
        node_clocks.record_reply(0, at(1_000), at(3_000), 50_000);
        // The node's clock showed 50,000 at some time from 1,000 to 3,000; at 10,000 it shows
        // 57,000 to 59,000.
        assert_eq!(
            node_clocks.corrected(58_000, at(10_000), Duration::ZERO),
            58_000
        );
        assert_eq!(
            node_clocks.corrected(10, at(10_000), Duration::ZERO),
            57_000,
            "a clock that is behind"
        );
        assert_eq!(
            node_clocks.corrected(1_000_000, at(10_000), Duration::ZERO),
            59_000,
            "one that is ahead"
        );
    }

    #[test]
    fn a_ticket_that_was_drawn_by_a_wrong_clock_is_corrected_once_that_is_known() {
        let node_clocks = NodeClocks::new(3);
        let right = Ticket::from_micros(1_000_000);
        let wrong = Ticket::from_micros(9_000_000_000);
        assert_eq!(
            node_clocks.correction(wrong, at(1_000_000)),
            None,
            "nothing is known yet"
        );
        for node in 0..2 {
            node_clocks.record_reply(node, at(1_000_000), at(1_000_100), 1_000_050);
        }
        assert_eq!(node_clocks.correction(right, at(1_000_000)), None);
        assert_eq!(
            node_clocks.correction(wrong, at(1_000_000)),
            Some(Ticket::from_micros(1_000_050))
        );
    }

    #[test]
    fn the_clock_of_one_node_of_three_decides_nothing_alone() {
        let node_clocks = NodeClocks::new(3);
        node_clocks.record_reply(0, at(1_000_000), at(1_000_100), 1_000_050);
        let ticket = Ticket::from_micros(9_000_000_000);
        assert_eq!(
            node_clocks.correction(ticket, at(1_000_000)),
            None,
            "it may itself be wrong"
        );
        node_clocks.record_reply(1, at(1_000_000), at(1_000_100), 1_000_050);
        assert!(node_clocks.correction(ticket, at(1_000_000)).is_some());
    }

    #[test]
    fn one_node_of_three_with_a_wrong_clock_changes_nothing() {
        let node_clocks = NodeClocks::new(3);
        for (node, micros) in [(0, 1_000), (1, 999_000_000), (2, 1_010)] {
            node_clocks.record_reply(node, at(990), at(1_010), micros);
        }
        assert_eq!(
            node_clocks.correction(Ticket::from_micros(1_000), at(1_000)),
            None
        );
    }
}
