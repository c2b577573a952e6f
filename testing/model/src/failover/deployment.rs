//! Which deployments are searched: one primary with replicas, its clients, and what goes wrong.

use crate::rules::Rule;

/// One primary with replicas, with one rule broken or none.
#[derive(Clone, Debug)]
pub(crate) struct Deployment {
    pub(crate) name: &'static str,
    pub(crate) words: &'static str,
    /// The number of servers. The first starts as the primary.
    pub(super) servers: usize,
    /// Each client's expiry, in ticks. The longest is the ceiling.
    pub(super) expiries: Vec<u8>,
    /// For how many ticks a cut-off primary grants leases.
    pub(super) cut_off: u8,
    pub(super) faults: Faults,
    /// For how many ticks a client trusts the sentinels' reply about who is primary, if there are
    /// sentinels.
    pub(super) sentinel_reply_ttl: Option<u8>,
    /// True if a replaced primary goes on granting leases until it becomes a replica, however long
    /// that takes. All clients reach the sentinels then. Otherwise the sentinels may be silent.
    pub(super) is_planned: bool,
    /// True if a primary refuses writes while no replica follows it. A new one starts like that.
    pub(super) needs_replicas: bool,
    /// True if the first client remembers the primary that it leaves. These states are many, so the
    /// search begins while this client holds the lock, and ends when it has lost it. The second
    /// client then asks in one step, because only its grant matters.
    pub(super) remembers_former_primary: bool,
    /// True if a connection stays open when its server becomes a replica.
    pub(super) connections_survive: bool,
    /// True if a cut-off primary may be elected again before it has become a replica.
    pub(super) elects_again: bool,
    /// True if a former primary may pause its writes, and take them again later.
    pub(super) pauses: bool,
    /// True if an operator may delete the holder's lease.
    pub(super) forces: bool,
    /// The names of the reachability properties that this deployment must satisfy.
    pub(super) sights: &'static [&'static str],
    /// True if the search takes some seconds at most.
    pub(crate) is_quick: bool,
    pub(super) broken: Option<Rule>,
}

/// How often something may go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Faults {
    pub(super) failovers: u8,
    pub(super) restarts: u8,
    pub(super) flushes: u8,
    /// How often somebody resets the counters of a server.
    pub(super) resets: u8,
}

impl Deployment {
    pub(super) fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// The clients treat all markers alike that are at least so old: this is the longest
    /// quarantine, plus the time for which the oldest request for a grant was on its way.
    pub(super) fn max_marker_age(&self) -> u8 {
        self.ceiling()
            + self.cut_off
            + if self.remembers_former_primary {
                0
            } else {
                self.ceiling() - 1
            }
    }

    /// True if `client` runs the current version of redsync. The others run an earlier release.
    pub(super) const fn is_current_version(&self, client: usize) -> bool {
        client == 0
    }

    /// C: the longest expiry that any client may use.
    pub(super) fn ceiling(&self) -> u8 {
        self.expiries.iter().copied().max().unwrap_or(0)
    }
}

/// The deployment of this name, with one rule broken or none.
pub(crate) fn named(name: &str, broken: Option<Rule>) -> Option<Deployment> {
    let deployment = all()
        .into_iter()
        .find(|deployment| deployment.name == name)?;
    Some(Deployment {
        broken,
        ..deployment
    })
}

const ONE_FAILOVER: Faults = Faults {
    failovers: 1,
    restarts: 0,
    flushes: 0,
    resets: 0,
};

/// What most deployments have in common.
fn base(name: &'static str, words: &'static str) -> Deployment {
    Deployment {
        name,
        words,
        servers: 2,
        expiries: vec![1, 2],
        cut_off: 1,
        faults: ONE_FAILOVER,
        sentinel_reply_ttl: None,
        is_planned: false,
        needs_replicas: false,
        remembers_former_primary: false,
        connections_survive: false,
        elects_again: false,
        pauses: false,
        forces: false,
        sights: &["holds", "ignores a grant", "holds on a promoted server"],
        is_quick: true,
        broken: None,
    }
}

/// A deployment whose holder remembers the primary that it leaves. A cut-off primary grants for
/// longer than any lease lasts.
fn remembering(name: &'static str, words: &'static str) -> Deployment {
    Deployment {
        expiries: vec![2, 1],
        cut_off: 2,
        remembers_former_primary: true,
        sights: &["holds", "outlasts a takeover"],
        ..base(name, words)
    }
}

/// All deployments.
pub(crate) fn all() -> Vec<Deployment> {
    vec![
        Deployment {
            expiries: vec![2, 3],
            sights: &[
                "holds",
                "ignores a grant",
                "holds on a promoted server",
                "extends on a promoted server",
            ],
            ..base(
                "failover",
                "two servers, one failover, two clients with different expiries",
            )
        },
        Deployment {
            expiries: vec![2, 3],
            faults: Faults {
                failovers: 2,
                ..ONE_FAILOVER
            },
            ..base(
                "failover-back",
                "the same, and a second failover: back to the first server",
            )
        },
        Deployment {
            faults: Faults {
                flushes: 1,
                ..ONE_FAILOVER
            },
            ..base(
                "failover-flush",
                "two servers, one failover and one FLUSHALL",
            )
        },
        Deployment {
            faults: Faults {
                restarts: 1,
                ..ONE_FAILOVER
            },
            ..base(
                "failover-restart",
                "two servers, one failover and one restart of the primary",
            )
        },
        Deployment {
            cut_off: 3,
            ..base(
                "failover-cut-off",
                "two servers, one failover; the cut-off primary grants for longer than any expiry",
            )
        },
        Deployment {
            expiries: vec![1, 2, 2],
            ..base(
                "failover-clients",
                "two servers, one failover, three clients",
            )
        },
        Deployment {
            servers: 3,
            is_quick: false,
            ..base("failover-servers", "three servers, one failover")
        },
        Deployment {
            connections_survive: true,
            faults: Faults {
                failovers: 2,
                ..ONE_FAILOVER
            },
            ..base(
                "failover-cluster",
                "two servers, two failovers, and connections outlive them",
            )
        },
        Deployment {
            elects_again: true,
            faults: Faults {
                failovers: 2,
                ..ONE_FAILOVER
            },
            ..base(
                "failover-again",
                "two servers, two failovers; the second may elect the cut-off primary",
            )
        },
        Deployment {
            elects_again: true,
            faults: Faults {
                failovers: 2,
                resets: 1,
                ..ONE_FAILOVER
            },
            ..base(
                "failover-reset",
                "the same, and the counters of one server are reset",
            )
        },
        Deployment {
            expiries: vec![2, 3],
            sentinel_reply_ttl: Some(1),
            is_planned: true,
            ..base(
                "failover-planned",
                "two servers, one failover; the former primary does not notice it",
            )
        },
        Deployment {
            faults: Faults {
                failovers: 3,
                ..ONE_FAILOVER
            },
            elects_again: true,
            ..remembering(
                "takeover",
                "two servers, three failovers; a holder asks its former primary",
            )
        },
        Deployment {
            servers: 3,
            faults: Faults {
                failovers: 2,
                ..ONE_FAILOVER
            },
            is_quick: false,
            ..remembering(
                "takeover-twice",
                "the same with three servers and two failovers",
            )
        },
        Deployment {
            servers: 3,
            cut_off: 1,
            sentinel_reply_ttl: Some(1),
            is_planned: true,
            faults: Faults {
                failovers: 2,
                ..ONE_FAILOVER
            },
            is_quick: false,
            ..remembering(
                "takeover-sentinels",
                "the same with sentinels, which may promote any replica",
            )
        },
        Deployment {
            sentinel_reply_ttl: Some(1),
            is_planned: true,
            needs_replicas: true,
            sights: &["holds", "outlasts a takeover", "holds without a lease"],
            ..remembering(
                "takeover-chart",
                "two servers that refuse writes without replicas, one planned failover",
            )
        },
        Deployment {
            sentinel_reply_ttl: Some(1),
            needs_replicas: true,
            faults: Faults {
                failovers: 2,
                ..ONE_FAILOVER
            },
            sights: &["holds", "outlasts a takeover", "holds without a lease"],
            ..remembering(
                "takeover-silence",
                "the same with two failovers, and sentinels that may be silent",
            )
        },
        Deployment {
            sentinel_reply_ttl: Some(1),
            pauses: true,
            ..remembering(
                "takeover-paused",
                "two servers, one failover; the former primary pauses its writes",
            )
        },
        Deployment {
            sentinel_reply_ttl: Some(1),
            is_planned: true,
            needs_replicas: true,
            forces: true,
            sights: &["holds", "outlasts a takeover", "holds without a lease"],
            ..remembering(
                "takeover-forced",
                "two servers, one planned failover, and a forced release",
            )
        },
        Deployment {
            servers: 1,
            expiries: vec![1, 2, 2],
            cut_off: 0,
            faults: Faults {
                failovers: 0,
                flushes: 1,
                ..ONE_FAILOVER
            },
            sights: &["holds", "ignores a grant"],
            ..base("flush", "one server, one FLUSHALL, three clients")
        },
    ]
}
