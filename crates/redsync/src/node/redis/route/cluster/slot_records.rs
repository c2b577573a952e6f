//! Remembers who has served each slot that the client uses, and who has imported it.
//!
//! The protocol's modules `young_marker` and `resharding` define the rules. This file keeps the ages of
//! their observations in step with the clock. It has at most two records for each slot.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::node::NodeClock;
use crate::clock::node::TimerInstant;
use crate::node::Uptime;
use crate::node::redis::dialect::slots::HostAndPort;
use crate::protocol::Instant;
use crate::protocol::failover::Epoch;
use crate::protocol::resharding::{Primary, uptime_during_move};
use crate::protocol::young_marker::Sighting;

pub(super) type SlotSighting = Sighting<HostAndPort, Arc<str>>;

#[derive(Default)]
pub(super) struct SlotRecords {
    /// Each sighting, and the instant from which its ages count.
    sightings: HashMap<u16, (SlotSighting, Instant)>,
    imports: HashMap<u16, Import>,
}

/// What the client knows of the servers that have served a slot after `ASK`.
struct Import {
    /// The youngest epoch of any of them, and when it was read. Like all epochs, it does not age while
    /// the machine sleeps.
    youngest: (Epoch, TimerInstant),
    last_reply: Instant,
}

impl SlotRecords {
    /// Returns the last sighting of `slot`, with its present ages.
    pub(super) fn sighting(&mut self, slot: u16) -> Option<&mut SlotSighting> {
        let (sighting, updated) = self.sightings.get_mut(&slot)?;
        let now = NodeClock::now();
        sighting.slot.grow_older(now.saturating_since(*updated));
        *updated = now;
        Some(sighting)
    }

    /// Records that `primary` had no rival when it served a request for `slot`, sent at `sent`.
    ///
    /// SAFETY RULE (protocol §10): that is no sighting if an importer may have served the request.
    pub(super) fn record_sight(
        &mut self,
        slot: u16,
        primary: Primary<Arc<str>>,
        sent: Instant,
        cut_off: Duration,
    ) {
        if self
            .imports
            .get(&slot)
            .is_some_and(|import| import.last_reply >= sent)
        {
            return;
        }

        let now = NodeClock::now();
        let ago = now.saturating_since(sent);
        match self.sighting(slot) {
            Some(sighting) => sighting.record(primary, ago, cut_off),
            None => {
                let sighting = Sighting::new(primary, ago);
                self.sightings.insert(slot, (sighting, now));
            }
        }
    }

    /// Records the epoch of a server that has served `slot` after an `ASK`. Replies may be handled
    /// in any order, so the younger epoch stays.
    pub(super) fn record_importer(&mut self, slot: u16, epoch: Epoch) {
        let youngest = match self.importer(slot) {
            Some(known) if known.age <= epoch.age => known,
            _ => epoch,
        };
        let import = Import {
            youngest: (youngest, TimerInstant::now()),
            last_reply: NodeClock::now(),
        };
        self.imports.insert(slot, import);
    }

    /// Limits the uptime of the `owner` of `slot` to that of its importers.
    pub(super) fn uptime(&self, slot: u16, owner: Uptime) -> Uptime {
        self.importer(slot)
            .map_or(owner, |importer| uptime_during_move(owner, importer))
    }

    fn importer(&self, slot: u16) -> Option<Epoch> {
        let (epoch, read_at) = &self.imports.get(&slot)?.youngest;
        Some(Epoch {
            age: epoch.age + read_at.elapsed(),
            ..*epoch
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_after_ask_is_no_sighting() {
        let (mut records, cut_off) = (SlotRecords::default(), Duration::from_secs(16));
        let primary = || Primary {
            run: "a".into(),
            history: "b".into(),
        };
        let sent = NodeClock::now();

        records.record_importer(
            7,
            Epoch {
                age: cut_off,
                cut_off,
            },
        );
        for slot in [7, 8] {
            records.record_sight(slot, primary(), sent, cut_off);
        }

        assert_eq!(
            [7, 8].map(|slot| records.sighting(slot).is_some()),
            [false, true]
        );
    }

    #[test]
    fn a_late_reply_does_not_hide_the_restart_of_an_importer() {
        let secs = Duration::from_secs;
        let (mut records, old) = (SlotRecords::default(), Uptime::AtLeast(secs(3_600)));
        for age in [3_600, 0, 3_600].map(secs) {
            records.record_importer(
                7,
                Epoch {
                    age,
                    cut_off: secs(600),
                },
            );
        }

        assert!(matches!(records.uptime(7, old), Uptime::Contested(_)));
        assert_eq!(records.uptime(8, old), old);
    }
}
