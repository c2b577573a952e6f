//! The state of `failover` during a takeover: the connection to the former primary, and for each
//! lease whether it has reached the new one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::node::Claim;
use crate::node::redis::connect::address::Address;
use crate::node::redis::connect::link::ReconnectingConnection;
use crate::node::redis::failover::predecessor::Predecessor;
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
    link: Option<Arc<ReconnectingConnection>>,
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
        let (now, key) = (SystemClock.now(), (name.clone(), token.clone()));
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

    /// Records the progress of a lease by a request that was sent at `sent`.
    pub(crate) fn record(
        &mut self,
        predecessor: &Arc<Predecessor>,
        claim: &Claim,
        sent: Instant,
        progress: Progress,
    ) {
        let (takeover, end) = (self.after(predecessor), sent + claim.expiry.as_duration());
        let noted = takeover
            .leases
            .entry((claim.name.clone(), claim.token.clone()))
            .or_insert((progress, end));
        *noted = (noted.0.then(progress), end);
        takeover.end = takeover.end.max(end);
    }

    /// Records that the present primary has extended the lease.
    pub(crate) fn record_arrival(&mut self, claim: &Claim) {
        for takeover in &mut self.all {
            if let Some((progress, _)) = takeover
                .leases
                .get_mut(&(claim.name.clone(), claim.token.clone()))
            {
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
    pub(crate) fn link(
        &mut self,
        predecessor: &Arc<Predecessor>,
        address: Address,
    ) -> Arc<ReconnectingConnection> {
        Arc::clone(
            self.after(predecessor)
                .link
                .get_or_insert_with(|| Arc::new(ReconnectingConnection::unreported(address))),
        )
    }

    /// Rate-limits queries for the sentinels' settings. The sentinels may refuse them, and each
    /// failed extension would send another.
    pub(crate) fn may_query_settings(&mut self) -> bool {
        let now = SystemClock.now();
        let is_due = self
            .queried_at
            .is_none_or(|queried_at| now.saturating_since(queried_at) >= QUERY_INTERVAL);
        self.queried_at = if is_due { Some(now) } else { self.queried_at };
        is_due
    }

    fn after(&mut self, predecessor: &Arc<Predecessor>) -> &mut Takeover {
        let found = self
            .all
            .iter()
            .position(|takeover| Arc::ptr_eq(&takeover.predecessor, predecessor));
        let index = found.unwrap_or_else(|| {
            let (predecessor, end) = (
                Arc::clone(predecessor),
                SystemClock.now() + predecessor.cut_off,
            );
            self.all.push(Takeover {
                predecessor,
                link: None,
                leases: HashMap::new(),
                end,
            });
            self.all.len() - 1
        });
        &mut self.all[index]
    }
}

const QUERY_INTERVAL: Duration = Duration::from_secs(5);
