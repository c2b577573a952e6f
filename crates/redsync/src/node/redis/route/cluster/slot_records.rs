//! Remembers who has served each slot that the client uses, and who has imported it.
//!
//! The protocol's module `resharding` defines the rules. This file keeps the ages of its
//! observations in step with the clock. It has at most two records for each slot.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::node::Uptime;
use crate::node::redis::dialect::slots::HostAndPort;
use crate::protocol::Instant;
use crate::protocol::failover::Epoch;
use crate::protocol::resharding::{Primary, SlotHistory, uptime_during_move};

pub(super) type History = SlotHistory<HostAndPort, Arc<str>>;

#[derive(Default)]
pub(super) struct SlotRecords {
    /// Each history, and the instant from which its ages count.
    histories: HashMap<u16, (History, Instant)>,
    /// The youngest epoch of any importer, and when it was read. Like all epochs, it does not age
    /// while the machine sleeps.
    importers: HashMap<u16, (Epoch, std::time::Instant)>,
}

impl SlotRecords {
    /// Returns the history of `slot`, with its present ages.
    pub(super) fn history(&mut self, slot: u16) -> Option<&mut History> {
        let (history, updated) = self.histories.get_mut(&slot)?;
        let now = SystemClock.now();
        history.grow_older(now.saturating_since(*updated));
        *updated = now;
        Some(history)
    }

    /// Records that `primary` had no rival when it served a request for `slot`, sent at `sent`.
    pub(super) fn record_sight(
        &mut self,
        slot: u16,
        primary: Primary<Arc<str>>,
        sent: Instant,
        cut_off: Duration,
    ) {
        let now = SystemClock.now();
        let ago = now.saturating_since(sent);
        match self.history(slot) {
            Some(history) => history.record_sight(primary, ago, cut_off),
            None => {
                _ = self
                    .histories
                    .insert(slot, (History::new(primary, ago), now));
            }
        }
    }

    /// Records the epoch of a server that has served `slot` after an `ASK`. Replies may be handled
    /// in any order, so the younger epoch stays.
    pub(super) fn record_importer(&mut self, slot: u16, epoch: Epoch) {
        if self
            .importer(slot)
            .is_none_or(|known| epoch.age < known.age)
        {
            self.importers
                .insert(slot, (epoch, std::time::Instant::now()));
        }
    }

    /// Limits the uptime of the `owner` of `slot` to that of its importers.
    pub(super) fn uptime(&self, slot: u16, owner: Uptime) -> Uptime {
        self.importer(slot)
            .map_or(owner, |importer| uptime_during_move(owner, importer))
    }

    fn importer(&self, slot: u16) -> Option<Epoch> {
        let (epoch, read_at) = self.importers.get(&slot)?;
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
