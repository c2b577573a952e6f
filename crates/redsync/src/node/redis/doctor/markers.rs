//! Tells an operator who reshards a cluster where the markers of the failover guard are.
//!
//! Each primary keeps its marker in the first of its slots in a fixed order. If that slot changes,
//! the primary counts as new. So a new shard should first get the earliest slot that holds no
//! marker: no slot that it gets later can displace that one.

use std::collections::BTreeMap;

use super::examine::withheld;
use super::finding::{Finding, Severity};
use crate::node::redis::dialect::slots::marker_rank;
use crate::node::redis::route::Route;
use crate::protocol::Expiry;
use crate::protocol::words::in_words;

/// Returns a note on each primary's marker, and one on the first slot for a new shard.
pub(super) fn marker_notes(route: &Route, max_expiry: Expiry) -> Vec<Finding> {
    let mut slots = route.slot_owners();
    slots.sort_by_key(|(slot, _)| marker_rank(*slot));

    let mut markers = BTreeMap::new();
    let mut first_free = None;
    for (slot, owner) in &slots {
        if *markers.entry(owner).or_insert(*slot) != *slot {
            first_free.get_or_insert((slot, owner));
        }
    }

    let mut notes = Vec::new();
    for ((host, port), slot) in markers {
        let uptime = route.known_uptime_of_slot(slot);
        let state = match uptime.map(|uptime| withheld(uptime, max_expiry)) {
            Some(None) => "grants locks".to_owned(),
            Some(Some(withheld)) if let Some(wait) = withheld.wait => {
                format!("is in quarantine for another {}", in_words(wait))
            }
            _ => "does not show it".to_owned(),
        };
        let message = format!("{host}:{port} keeps its marker in slot {slot}, and {state}");
        notes.push(Finding::new(Severity::Note, "marker_slot", message));
    }

    notes.extend(first_free.map(|(slot, (host, port))| {
        let message = format!("a new shard should first get slot {slot}, from {host}:{port}");
        Finding::new(Severity::Note, "first_slot", message)
    }));
    notes
}
