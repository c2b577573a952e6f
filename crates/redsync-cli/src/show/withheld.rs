//! Describes the votes that the restart guard withholds. A restarted node may have forgotten the
//! holder, so its vote does not count yet. This module works out for how long, and whether that
//! alone blocks the lock.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use redsync::inspect::{Inspection, NodeReport};
use redsync::node::Uptime;
use redsync_proto::Quorum;
use redsync_proto::words::{NEW_OR_RESTARTED, in_words};

use crate::store::nodes::Client;

/// The replies of the nodes, as the restart guard counts them.
pub(crate) struct Withheld<'a> {
    client: &'a Client,
    inspection: &'a Inspection,
    /// `None` if the restart guard is off and every vote counts.
    expiry: Option<Duration>,
    /// The token of this client, if it waits for the lock.
    token: Option<&'a str>,
}

/// Why a node does not vote.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Abstention {
    /// The node is new, or has restarted or failed over. It votes after this much more time.
    Restarted(Duration),
    /// This address of the node's name does not answer. Another one votes after this much more time.
    Silent(SocketAddr, Duration),
    /// The node is a replica. It would vote this long after its promotion.
    Replica(Duration),
    /// The vote is withheld as long as the node does not report its uptime, or refuses the write
    /// that records it.
    UnknownUptime,
}

impl<'a> Withheld<'a> {
    /// Returns the votes that the restart guard withholds from a lock with this expiry.
    pub(crate) const fn new(
        client: &'a Client,
        inspection: &'a Inspection,
        expiry: Option<Duration>,
    ) -> Self {
        Self {
            client,
            inspection,
            expiry,
            token: None,
        }
    }

    /// Returns the same votes, as the waiter with `token` sees them.
    pub(crate) const fn seen_by(self, token: &'a str) -> Self {
        Self {
            token: Some(token),
            ..self
        }
    }

    /// Returns why a node's vote does not count. `None` if it counts.
    pub(crate) fn abstention(&self, report: &NodeReport) -> Option<Abstention> {
        let expiry = self.expiry?;
        match report.uptime {
            _ if report.answer.is_err() => None,
            Uptime::Unknown if self.client.redsync.has_restart_guard() => {
                Some(Abstention::UnknownUptime)
            }
            _ if self.client.is_replica(&report.node) => {
                report.withheld_for(expiry).map(Abstention::Replica)
            }
            _ => {
                let time = report.withheld_for(expiry)?;
                Some(match report.silent_address() {
                    Some(address) => Abstention::Silent(address, time),
                    None => Abstention::Restarted(time),
                })
            }
        }
    }

    /// Returns true if only the withheld votes keep clients from the lock: a majority is free with
    /// them, but not without them.
    pub(crate) fn blocks_quorum(&self) -> bool {
        let nodes = self.inspection.nodes();
        let majority = Quorum::majority_of(nodes.len());
        let free = nodes.iter().filter(|report| match &report.answer {
            Ok(None) => true,
            // A restarted node grants leases to a waiter, but they do not count yet.
            Ok(Some(holder)) => self.token == Some(holder.token()),
            Err(_) => false,
        });

        let (withheld, counted): (Vec<_>, Vec<_>) =
            free.partition(|report| self.abstention(report).is_some());
        counted.len() < majority && counted.len() + withheld.len() >= majority
    }

    fn abstentions(&self) -> impl Iterator<Item = (&str, Abstention)> {
        let nodes = self.inspection.nodes().iter();
        nodes.filter_map(|report| {
            self.abstention(report)
                .map(|why| (report.node.as_str(), why))
        })
    }
}

/// `these nodes do not vote for another 7 s: NODE, NODE; for another 3 s:
/// NODE`. Empty if all votes count.
///
/// The time comes first, because a terminal may cut off the rest.
impl fmt::Display for Withheld<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut by_seconds: BTreeMap<Reverse<u64>, Vec<&str>> = BTreeMap::new();
        let mut replicas = Vec::new();
        let mut silent = Vec::new();
        let mut detours = Vec::new();
        for (node, why) in self.abstentions() {
            match why {
                // Rounds to seconds, so that nodes that started together form one group.
                Abstention::Restarted(time) => {
                    let seconds = time
                        .as_millis()
                        .div_ceil(1000)
                        .try_into()
                        .unwrap_or(u64::MAX);
                    by_seconds.entry(Reverse(seconds)).or_default().push(node);
                }
                Abstention::Silent(address, time) => detours.push(format!(
                    "{address} does not answer, so {node} grants no lock for another {}",
                    in_words(time)
                )),
                Abstention::Replica(_) => replicas.push(node),
                Abstention::UnknownUptime => silent.push(node),
            }
        }

        let mut parts = Vec::new();
        let (mut intro, subject) = match by_seconds.values().flatten().count() {
            1 if self.client.size() == 1 => ("this node grants no lock ", " (it is "),
            1 => ("this node does not vote ", " (it is "),
            _ => ("these nodes do not vote ", " (they are "),
        };
        for (Reverse(seconds), nodes) in by_seconds {
            let time = in_words(Duration::from_secs(seconds));
            parts.push(format!("{intro}for another {time}: {}", nodes.join(", ")));
            intro = "";
        }
        if let Some(last) = parts.last_mut() {
            last.extend([subject, NEW_OR_RESTARTED, ")"]);
        }

        parts.append(&mut detours);

        let verb = if self.client.size() == 1 {
            "grant no lock"
        } else {
            "do not vote"
        };
        let others = [
            ("replicas", replicas),
            ("nodes that refuse writes or hide their uptime", silent),
        ];
        for (which, nodes) in others.iter().filter(|(_, nodes)| !nodes.is_empty()) {
            parts.push(format!("{which} {verb}: {}", nodes.join(", ")));
        }
        f.write_str(&parts.join("; "))
    }
}
