//! Holds what a node remembers while a new primary takes over: the connection to the former
//! primary, and whether each lease has reached the new one. The record is dropped once the cut-off
//! time has passed and its leases have expired.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::node::NodeClock;
use crate::node::Claim;
use crate::node::redis::config::address::Address;
use crate::node::redis::connection::data_loss::predecessor::Predecessor;
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::protocol::failover::Progress;
use crate::protocol::{Instant, LockName, Token};

/// The takeovers during which a node has extended leases. Empty at all other times.
#[derive(Default)]
pub(crate) struct Takeovers {
    all: Vec<Takeover>,
    /// When the node last queried the sentinels for their settings.
    queried_at: Option<Instant>,
}

struct Takeover {
    predecessor: Arc<Predecessor>,
    server: Option<Arc<ReconnectingConnection>>,
    /// How far each lease has come, and when it ends.
    leases: HashMap<(LockName, Token), (Progress, Instant)>,
    /// When this record can be dropped.
    end: Instant,
}

impl Takeovers {
    /// Returns how far this token's lease has come. Drops the takeovers that are over.
    pub(crate) fn progress(&mut self, name: &LockName, token: &Token) -> Progress {
        if self.all.is_empty() {
            return Progress::Unknown;
        }

        let now = NodeClock::now();
        let key = (name.clone(), token.clone());
        self.all.retain(|takeover| now < takeover.end);

        let latest = self
            .all
            .iter()
            .rev()
            .find_map(|takeover| takeover.leases.get(&key));
        latest
            .filter(|(_, end)| now < *end)
            .map_or(Progress::Unknown, |(progress, _)| *progress)
    }

    /// Records the progress of a lease on the new primary. Its expiry counts from `sent`, the time
    /// of the request.
    pub(crate) fn record(
        &mut self,
        predecessor: &Arc<Predecessor>,
        claim: &Claim,
        sent: Instant,
        progress: Progress,
    ) {
        let takeover = self.get_or_insert(predecessor);
        let end = sent + claim.expiry.as_duration();

        let entry = takeover
            .leases
            .entry((claim.name.clone(), claim.token.clone()))
            .or_insert((progress, end));
        *entry = (entry.0.then(progress), end);
        takeover.end = takeover.end.max(end);
    }

    /// Records that the present primary has extended the lease.
    pub(crate) fn record_arrival(&mut self, claim: &Claim) {
        for takeover in &mut self.all {
            let key = (claim.name.clone(), claim.token.clone());
            if let Some((progress, _)) = takeover.leases.get_mut(&key) {
                *progress = progress.then(Progress::Arrived);
            }
        }
    }

    /// Records that a lease has ended, and returns how far it had come.
    pub(crate) fn record_end(&mut self, name: &LockName, token: &Token) -> Progress {
        let progress = self.progress(name, token);
        for takeover in &mut self.all {
            if let Some((progress, _)) = takeover.leases.get_mut(&(name.clone(), token.clone())) {
                *progress = Progress::Ended;
            }
        }
        progress
    }

    /// Returns the connection to a former primary, which is at `address`.
    pub(crate) fn server(
        &mut self,
        predecessor: &Arc<Predecessor>,
        address: Address,
    ) -> Arc<ReconnectingConnection> {
        let takeover = self.get_or_insert(predecessor);
        let server = takeover.server.get_or_insert_with(|| {
            let run_id = predecessor.incarnation().run;
            Arc::new(ReconnectingConnection::to_former_primary(address, run_id))
        });
        Arc::clone(server)
    }

    /// Rate-limits queries for the sentinels' settings. The sentinels may refuse them, and each
    /// failed extension would send another.
    pub(crate) fn may_query_settings(&mut self) -> bool {
        let now = NodeClock::now();
        let is_due = self
            .queried_at
            .is_none_or(|queried_at| now.saturating_since(queried_at) >= QUERY_INTERVAL);
        if is_due {
            self.queried_at = Some(now);
        }
        is_due
    }

    /// Returns the record of the takeover from `predecessor`, and creates it if necessary.
    fn get_or_insert(&mut self, predecessor: &Arc<Predecessor>) -> &mut Takeover {
        let found = self
            .all
            .iter()
            .position(|takeover| Arc::ptr_eq(&takeover.predecessor, predecessor));
        if let Some(index) = found {
            return &mut self.all[index];
        }

        let index = self.all.len();
        self.all.push(Takeover {
            predecessor: Arc::clone(predecessor),
            server: None,
            leases: HashMap::new(),
            end: NodeClock::now() + predecessor.cut_off,
        });
        &mut self.all[index]
    }
}

const QUERY_INTERVAL: Duration = Duration::from_secs(5);
