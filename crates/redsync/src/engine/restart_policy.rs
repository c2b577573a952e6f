//! Chooses how a call treats a node that may have forgotten leases (protocol §10). Each policy turns
//! what is known of the node into an uptime, by which the token's leases accept or withhold a grant.

use std::sync::Arc;
use std::time::Duration;

use crate::node::{Node, Uptime};
use crate::protocol::Quarantine;

/// The [`Quarantine`] is how long the call's leases last.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RestartPolicy {
    /// The program has turned the restart guard off.
    Ignore,
    /// The default on one plain server. It needs only what the handshake has shown; see
    /// [`ServerRun`](crate::node::ServerRun).
    Pause(Quarantine),
    /// The restart guard. Each grant needs the node's uptime.
    Guard(Quarantine),
}

impl RestartPolicy {
    pub(crate) const fn is_guard(self) -> bool {
        matches!(self, Self::Guard(_))
    }

    pub(crate) const fn is_default(self) -> bool {
        matches!(self, Self::Pause(_))
    }

    pub(crate) const fn quarantine(self) -> Option<Quarantine> {
        match self {
            Self::Ignore => None,
            Self::Pause(quarantine) | Self::Guard(quarantine) => Some(quarantine),
        }
    }

    /// Returns the uptime that decides whether a grant from `node` counts. Only the guard needs the
    /// one that the node has `reported`.
    #[inline]
    pub(crate) fn uptime(self, node: &dyn Node, reported: Uptime) -> Uptime {
        match self {
            Self::Ignore => reported,
            Self::Pause(quarantine) => node
                .server_run()
                .map_or(Uptime::Unbroken, |run| run.uptime(quarantine)),
            Self::Guard(quarantine) => node
                .server_run()
                .map_or(reported, |run| run.uptime_under_guard(quarantine, reported)),
        }
    }

    /// Returns true if one of `nodes` may grant a lease that does not count.
    #[inline]
    pub(super) fn may_withhold(self, nodes: &[Arc<dyn Node>]) -> bool {
        let Self::Pause(quarantine) = self else {
            return self.is_guard();
        };
        nodes.iter().any(|node| {
            let uptime = self.uptime(&**node, Uptime::Unbroken);
            quarantine.vote(uptime, Duration::ZERO).is_err()
        })
    }
}
