//! Tells one run of a server from the next, by comparing each reading with the earlier ones.
//!
//! An address may lead to a replica for a while although its primary is unchanged. So the history remembers the
//! last primary, and also each replica that the address has led to, in case that is promoted later.

use alloc::collections::VecDeque;

use super::ServerFacts;
use crate::{Instant, Uptime};

/// A period in which one process has served an address without a promotion.
#[derive(Clone, Debug)]
pub struct Run {
    /// The latest reading of the server.
    pub facts: ServerFacts,
    /// Grows whenever a reading shows another process than the reading before, or a promotion. So it also
    /// grows if the address leads to a replica and back, although the primary's run goes on.
    pub number: u64,
    /// When the client first saw that this process had replaced another, or had been promoted. `None` if the
    /// run began with the start of the process.
    pub(super) took_over_at: Option<Instant>,
}

impl Run {
    /// Returns for how long the server has certainly kept every lease that was granted at its address.
    pub fn uptime(&self, now: Instant) -> Uptime {
        let Some(started) = self.facts.started else {
            return Uptime::Unknown;
        };

        // A replica grants nothing, so a grant means that it was promoted a moment ago.
        let since = if self.facts.is_replica {
            now
        } else {
            self.took_over_at.unwrap_or(started).max(started)
        };
        Uptime::AtLeast(now.saturating_since(since))
    }

    /// Returns true if the client has seen no restart, replacement or promotion since the `earlier` run.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        self.facts.is_same_process(&earlier.facts) && self.took_over_at == earlier.took_over_at
    }
}

/// The servers that an address has led to, the latest first: at most one primary, and some replicas.
#[derive(Debug, Default)]
pub(super) struct History(VecDeque<Entry>);

#[derive(Debug)]
struct Entry {
    run: Run,
    /// The last time at which the client may have seen the server alive.
    last_alive: Instant,
}

impl History {
    pub(super) fn latest(&self) -> Option<&Run> {
        self.0.front().map(|entry| &entry.run)
    }

    /// Returns true if `facts` show a primary where the client last knew a replica.
    pub(super) fn shows_promotion(&self, facts: &ServerFacts) -> bool {
        let predecessor = self.predecessor(facts);
        predecessor.is_some_and(|it| is_promotion(&it.run.facts, facts))
    }

    /// Adds a reading, and returns the run that it belongs to.
    pub(super) fn record(&mut self, facts: ServerFacts, now: Instant) -> &Run {
        let number = self.number_of(&facts);
        let run = match self.predecessor(&facts) {
            Some(predecessor) => predecessor.followed_by(facts, number, now),
            None => Run {
                facts,
                number,
                took_over_at: None,
            },
        };

        self.make_room_for(&run.facts);
        let last_alive = now;
        &self.0.push_front_mut(Entry { run, last_alive }).run
    }

    /// Records that the connection to the latest server has ended. That server may have been alive until `now`.
    pub(super) fn record_disconnect(&mut self, now: Instant) {
        if let Some(latest) = self.0.front_mut() {
            latest.last_alive = now;
        }
    }

    fn number_of(&self, facts: &ServerFacts) -> u64 {
        let Some(latest) = self.latest() else {
            return 0;
        };
        if facts.is_same_process(&latest.facts) && !is_promotion(&latest.facts, facts) {
            latest.number
        } else {
            latest.number + 1
        }
    }

    /// Returns the entry to compare `facts` with: the same process as a replica, or else the last primary.
    fn predecessor(&self, facts: &ServerFacts) -> Option<&Entry> {
        let as_replica = self.0.iter().find(|it| it.is_replica_named(&facts.run_id));
        as_replica.or_else(|| self.0.iter().find(|it| !it.run.facts.is_replica))
    }

    /// Removes the entries that `facts` outdate, and the oldest replica if the history is full.
    fn make_room_for(&mut self, facts: &ServerFacts) {
        self.0.retain(|it| !it.is_replica_named(&facts.run_id));
        if !facts.is_replica {
            self.0.retain(|it| it.run.facts.is_replica);
        }

        if self.0.len() == MAX_SERVERS
            && let Some(oldest) = self.0.iter().rposition(|it| it.run.facts.is_replica)
        {
            self.0.remove(oldest);
        }
    }
}

impl Entry {
    fn is_replica_named(&self, run_id: &str) -> bool {
        self.run.facts.is_replica && self.run.facts.run_id == run_id
    }

    /// Returns the run of the server that the client has met `now`, after this one.
    ///
    /// SAFETY RULE (protocol §10): a server that has replaced another, or was promoted, lacks the leases
    /// that were granted before. However old its process is, it counts from now.
    fn followed_by(&self, mut facts: ServerFacts, number: u64, now: Instant) -> Run {
        let earlier = &self.run.facts;
        let took_over_at = if is_promotion(earlier, &facts) {
            Some(now)
        } else if !facts.is_same_process(earlier) {
            (!self.has_restarted_as(&facts)).then_some(now)
        } else if facts.may_have_failed_over(earlier) {
            Some(now)
        } else {
            // The run goes on. Both readings give an upper bound of its start, and the lower one is more exact.
            if !facts.run_id.is_empty() && earlier.started.is_some() {
                facts.started = facts.started.min(earlier.started);
            }
            self.run.took_over_at
        };
        Run {
            facts,
            number,
            took_over_at,
        }
    }

    /// Returns true if the `next` process has started after this one was last alive, so that its uptime can be
    /// trusted. An older process is another server, or its clock was set ahead.
    fn has_restarted_as(&self, next: &ServerFacts) -> bool {
        let is_younger = next.started.is_some_and(|start| start >= self.last_alive);
        is_younger && !next.has_former_history()
    }
}

const fn is_promotion(earlier: &ServerFacts, later: &ServerFacts) -> bool {
    earlier.is_replica && !later.is_replica
}

const MAX_SERVERS: usize = 16;
