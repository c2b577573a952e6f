//! Tracks the *predecessor*: the last uncontested primary of a node, which a client remembers in
//! case another server takes over. A primary is *uncontested* once its own predecessor can no
//! longer grant leases. A *sight* is evidence that a server was still the primary at some instant.
//!
//! The protocol's [`FormerPrimary`] defines the rules. This file keeps the ages of its observations
//! in step with the system clock.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::epoch::PrimaryEpoch;
use crate::clock::node::NodeClock;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::dialect::info::ServerInfo;
use crate::protocol::Instant;
use crate::protocol::failover::{FormerPrimary, Incarnation};
use crate::protocol::resharding::Primary;
use crate::sync::Mutex;

/// The predecessor of a node, or of each shard of a cluster, by the key of its marker.
#[derive(Default)]
pub(crate) struct Predecessors(Mutex<BTreeMap<String, Arc<Predecessor>>>);

impl Predecessors {
    /// Records that the server of `epoch` was still the primary at the instant `seen`. `text` is the
    /// value of its marker, which identifies the primary.
    pub(crate) fn record_sight(&self, epoch: &PrimaryEpoch, text: &[u8], seen: Instant) {
        let mut known = self.0.lock();
        match known.get(epoch.key()) {
            Some(same) if same.marker == text => same.observe_at(seen, FormerPrimary::record_sight),
            _ => {
                let observed = Mutex::new((FormerPrimary::seen(Duration::ZERO), seen));
                let primary = Predecessor {
                    marker: text.to_vec(),
                    endpoint: epoch.endpoint.clone(),
                    cut_off: epoch.cut_off,
                    first_info: epoch.first_info.clone(),
                    down_after: OnceLock::new(),
                    observed,
                };
                known.insert(epoch.key().to_owned(), Arc::new(primary));
            }
        }
    }

    /// Records that the server with this run id is a replica now.
    pub(crate) fn record_replica(&self, run_id: &str) {
        let known = self.0.lock();
        for predecessor in known.values() {
            if predecessor.incarnation().run == run_id {
                predecessor.observe(FormerPrimary::record_demotion);
            }
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<Arc<Predecessor>> {
        self.0.lock().get(key).cloned()
    }

    /// Returns the latest record of `primary`, whichever key its marker had.
    pub(crate) fn find(&self, primary: &Primary<Arc<str>>) -> Option<Arc<Predecessor>> {
        let known = self.0.lock();
        let records = known.values().filter(|record| {
            let Incarnation { run, history, .. } = record.incarnation();
            run == &*primary.run && history == &*primary.history
        });
        records
            .min_by_key(|record| record.observed().unseen)
            .cloned()
    }

    /// Returns any of them. The primaries of a cluster have the same settings.
    pub(crate) fn any(&self) -> Option<Arc<Predecessor>> {
        self.0.lock().values().next().cloned()
    }
}

/// One primary, from the start of its epoch until it is replaced.
pub(crate) struct Predecessor {
    /// The text of its marker.
    pub(crate) marker: Vec<u8>,
    pub(crate) endpoint: Endpoint,
    /// How long this primary may keep granting leases after a network partition cuts it off.
    pub(crate) cut_off: Duration,
    /// Its INFO from before the first sighting.
    pub(crate) first_info: Option<ServerInfo>,
    /// How long this primary may be unresponsive before the sentinels replace it. It is unset until
    /// the sentinels have reported that value.
    pub(crate) down_after: OnceLock<Duration>,
    /// What the client has observed about this primary, and when that record was last updated. The
    /// record stores how long ago each observation was made, measured from that instant.
    observed: Mutex<(FormerPrimary, Instant)>,
}

impl Predecessor {
    pub(crate) fn incarnation(&self) -> Incarnation<&str> {
        parse_incarnation(&self.marker)
    }

    /// Returns the observations, with their present ages.
    pub(crate) fn observed(&self) -> FormerPrimary {
        self.update(|observed, _| *observed)
    }

    /// Records what the client observes now.
    pub(crate) fn observe(&self, record: impl FnOnce(&mut FormerPrimary)) {
        self.update(|observed, _| record(observed));
    }

    /// Records an earlier observation. `record` gets the time that has passed since `at`.
    pub(crate) fn observe_at(
        &self,
        at: Instant,
        record: impl FnOnce(&mut FormerPrimary, Duration),
    ) {
        self.update(|observed, now| record(observed, now.saturating_since(at)));
    }

    fn update<T>(&self, action: impl FnOnce(&mut FormerPrimary, Instant) -> T) -> T {
        let (observed, updated) = &mut *self.observed.lock();
        let now = NodeClock::now();
        let elapsed = now.saturating_since(*updated);
        *updated = now;
        observed.grow_older(elapsed);

        action(observed, now)
    }
}

/// Reads a marker's text, `RUN_ID:REPLICATION_ID:ELECTIONS STAMP`.
pub(crate) fn parse_incarnation(marker: &[u8]) -> Incarnation<&str> {
    let mut fields = std::str::from_utf8(marker)
        .unwrap_or_default()
        .split([':', ' ']);
    let mut next = || fields.next().unwrap_or_default();
    Incarnation {
        run: next(),
        history: next(),
        elections: next(),
        resets: "",
    }
}
