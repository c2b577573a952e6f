//! Reads the state of one lock, and the health of the nodes.
//!
//! `inspect` queries every node and keeps each reply. `Inspection` derives the holder, the readers
//! and the fence from them by majority.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use crate::engine::settings::Settings;
use crate::error::{Error, NodeError};
use crate::node::{Holder, Look, QueueEntry, Remedy, TimeLeft, Uptime};
use crate::options::LockOptions;
use crate::protocol::words::Message;
use crate::protocol::{
    Expiry, Fence, LockName, QuarantineMode, QuarantineRule, Quorum, ServerRun, Ticket,
};
use crate::redsync::Redsync;

/// # Inspecting locks and nodes
impl Redsync {
    /// Reads the state of the lock called `name` without taking it: its holder, its waiters, and
    /// each node's reply.
    ///
    /// Waits for every node, up to a second. Failures of nodes are reported in the result.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOption`] for an invalid name. [`Error::Runtime`] outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. Nothing changes on the nodes.
    pub async fn inspect(&self, name: impl AsRef<str>) -> Result<Inspection, Error> {
        let name = LockName::new(name)?;
        self.engine.defaults.check_name(&name)?;
        self.engine.enter_runtime()?;
        self.engine.connect(Some(&name)).await;

        let answers = self
            .query_all(move |node| {
                let name = name.clone();
                async move {
                    let snapshot = node.inspect(&name).await?;
                    let uptime = node.uptime(&name).await.unwrap_or(Uptime::Unknown);
                    Ok((snapshot, uptime))
                }
            })
            .await;

        let reports = self.engine.nodes.iter().zip(answers).map(|(node, answer)| {
            let (mut snapshot, uptime, error) = match answer {
                Ok((snapshot, uptime)) => (snapshot, uptime, None),
                Err(error) => (Look::new(None, Vec::new(), 0), Uptime::Unknown, Some(error)),
            };
            // A holder that queues to regain its lease is no waiter.
            let is_holder = |entry: &mut QueueEntry| entry.ticket() == Ticket::HOLDER;
            let holders = snapshot.queue.extract_if(.., is_holder).count();

            NodeReport {
                node: node.to_string(),
                answer: error.map_or(Ok(snapshot.holder), Err),
                readers: snapshot.readers,
                queue: snapshot.queue,
                waiting: snapshot.waiting.saturating_sub(holders as u64),
                fence: snapshot.fence,
                uptime,
                is_in_ledger: snapshot.is_in_ledger,
                run: node.server_run(),
                quarantine_mode: self.engine.defaults.quarantine_mode,
                max_expiry: self.engine.defaults.max_expiry,
            }
        });

        Ok(Inspection {
            quorum: self.engine.quorum,
            nodes: reports.collect(),
        })
    }

    /// Reports nodes that are unfit to hold locks: a replica grants nothing, and a server that
    /// evicts keys forgets leases, unless the ledger protects them.
    ///
    /// The event `node is unfit to hold locks` reports the same each time a connection is made.
    /// A Redis node reports what it saw when it connected, so a setting that has changed since shows
    /// only on a new client. Nodes that do not answer within a second are left out.
    ///
    /// # Errors
    ///
    /// [`Error::Runtime`] outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. Nothing changes on the nodes.
    pub async fn health_warnings(&self) -> Result<Vec<HealthWarning>, Error> {
        Ok(self.health().await?.0)
    }

    /// Returns the [`health_warnings`](Self::health_warnings), and whether all nodes have answered.
    /// The `redsync` command uses this.
    #[doc(hidden)]
    pub async fn health(&self) -> Result<(Vec<HealthWarning>, bool), Error> {
        self.engine.enter_runtime()?;
        self.engine.connect(None).await;

        let answers = self
            .query_all(|node| async move { node.health_warnings().await })
            .await;

        let is_complete = answers.iter().all(Result::is_ok);
        let warnings = self
            .engine
            .nodes
            .iter()
            .zip(answers)
            .flat_map(|(node, answer)| {
                let named = move |warning| HealthWarning {
                    node: node.to_string(),
                    warning,
                };
                answer.unwrap_or_default().into_iter().map(named)
            });

        Ok((warnings.collect(), is_complete))
    }

    /// Returns true if the [restart guard](crate::Mutex::restart_guard) is on for locks that do not
    /// set that option themselves.
    pub fn has_restart_guard(&self) -> bool {
        self.engine.defaults.quarantine_mode == QuarantineMode::Guard
    }

    /// Returns true if the client has a single server without the failover guard, and has not set
    /// the restart guard.
    #[doc(hidden)]
    pub fn has_default_pause(&self) -> bool {
        self.engine.defaults.quarantine_mode.is_default()
    }

    /// Returns the rule for the quarantines of a lock with these `options`. `None` if those are invalid.
    #[doc(hidden)]
    pub fn pause_rule(&self, name: &str, options: LockOptions) -> Option<QuarantineRule> {
        let settings = Settings::new(LockName::new(name).ok()?, options, &self.engine.defaults);
        Some(settings.ok()?.quarantine_rule)
    }
}

/// Each node's view of a lock, and the view of the majority: the result of [`Redsync::inspect`].
#[derive(Clone, Debug)]
pub struct Inspection {
    quorum: Quorum,
    nodes: Vec<NodeReport>,
}

/// One node's view of a lock.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node.
    pub node: String,
    /// The holder of the lease on this node, if there is one. An error if the node did not answer.
    pub answer: Result<Option<Holder>, NodeError>,
    /// The first 100 readers there, if readers hold the lock; see [`RwMutex`](crate::RwMutex).
    pub readers: Vec<Holder>,
    /// The first 100 waiters in the queue there, the next one first.
    pub queue: Vec<QueueEntry>,
    /// How many clients wait there in all.
    pub waiting: u64,
    /// The counter of the lock's [fencing tokens](crate::Fence) there, if it has one. It is at
    /// least the holder's fencing token.
    pub fence: Option<Fence>,
    /// For how long the node has certainly not lost any lease that it granted.
    pub uptime: Uptime,
    /// True if the server's ledger has the lease, so that it is certainly a lock. Only the `redsync`
    /// command uses this.
    #[doc(hidden)]
    pub is_in_ledger: bool,
    run: Option<ServerRun>,
    quarantine_mode: QuarantineMode,
    /// The longest expiry of any client, if there is such a limit.
    max_expiry: Option<Expiry>,
}

impl NodeReport {
    /// Returns how long the node remains in quarantine for locks with this expiry, or `None` if it
    /// votes now. For a lock that may be held for longer, as with
    /// [`hold_at_least`](crate::Mutex::hold_at_least), pass that time.
    ///
    /// It applies unless the [restart guard](crate::Mutex::restart_guard) is off, and assumes the
    /// default drift factor.
    pub fn withheld_for(&self, expiry: Duration) -> Option<Duration> {
        let mode = self.quarantine_mode.max(QuarantineMode::Guard);
        let rule = QuarantineRule::usual(mode, expiry, self.max_expiry)?;
        rule.quarantine(self.run, self.uptime).left()
    }

    /// Returns an address of the node's name that the client has skipped because it did not answer,
    /// if that is why the node is in quarantine.
    pub fn silent_address(&self) -> Option<std::net::SocketAddr> {
        Some(self.run?.silent_address?.0)
    }
}

/// Why a node is unfit to hold locks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthWarning {
    /// The node.
    pub node: String,
    /// What is wrong, and what to do.
    pub warning: String,
}

impl fmt::Display for HealthWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} puts locks at risk: {}", self.node, self.warning)
    }
}

/// Whether a lock is held, by majority.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockState {
    /// A majority of nodes is free.
    Free,
    /// One token has the lease on a majority of nodes.
    Held(Holder),
    /// No token has a majority, but too many nodes are taken to call the lock free. Clients are
    /// trying to acquire it, or leases have expired on some nodes only.
    Contended,
    /// Too few nodes answered to decide.
    Unknown,
}

impl LockState {
    /// Derives a lock's state from the holder that each node reported. `answers` has no entry for a
    /// node that failed.
    pub(crate) fn from_answers(quorum: Quorum, answers: &[Option<&Holder>]) -> Self {
        let mut leases: HashMap<&str, Vec<&Holder>> = HashMap::new();
        let mut free = 0;
        for answer in answers {
            match answer {
                None => free += 1,
                Some(holder) => leases.entry(holder.token()).or_default().push(holder),
            }
        }

        let majority = quorum.majority();
        if let Some(holder) = leases
            .into_values()
            .find_map(|leases| majority_holder(quorum, &leases))
        {
            return Self::Held(holder);
        }

        if free >= majority {
            Self::Free
        } else if answers.len() >= majority {
            Self::Contended
        } else {
            Self::Unknown
        }
    }
}

impl Inspection {
    /// Returns each node's report, in the order of the nodes.
    pub fn nodes(&self) -> &[NodeReport] {
        &self.nodes
    }

    /// Says why nodes have failed, for the command. Empty if none has.
    #[doc(hidden)]
    pub fn describe_failures(&self) -> Message {
        NodeError::grouped(&self.failures())
    }

    /// Returns the errors of the nodes that did not answer.
    pub(crate) fn failures(&self) -> Vec<NodeError> {
        let errors = self.nodes.iter().filter_map(|it| it.answer.as_ref().err());
        errors.cloned().collect()
    }

    /// Returns whether the lock is held, by majority.
    pub fn state(&self) -> LockState {
        let answers = self
            .nodes
            .iter()
            .filter_map(|node| node.answer.as_ref().ok());
        LockState::from_answers(
            self.quorum,
            &answers.map(Option::as_ref).collect::<Vec<_>>(),
        )
    }

    /// Returns the readers that hold the lock by majority, if there are any. At most 100 readers of
    /// each node count.
    pub fn readers(&self) -> Vec<Holder> {
        let mut leases: Vec<&Holder> = self.nodes.iter().flat_map(|node| &node.readers).collect();
        leases.sort_by_key(|reader| reader.token());

        let by_token = leases.chunk_by(|one, other| one.token() == other.token());
        by_token
            .filter_map(|leases| majority_holder(self.quorum, leases))
            .collect()
    }

    /// Returns the lock's latest fencing token, if one token holds the lock and a majority of nodes
    /// has both its lease and the same counter. If the holder has a fencing token, it is this one.
    pub fn fence(&self) -> Option<Fence> {
        let holder = self.holder()?;

        // Failed attempts may have raised the counters of other nodes.
        let has_lease = |node: &&NodeReport| match &node.answer {
            Ok(Some(lease)) => lease.token() == holder.token(),
            _ => false,
        };
        let counters = self
            .nodes
            .iter()
            .filter(has_lease)
            .filter_map(|node| node.fence);
        agreed_fence(self.quorum, counters)
    }

    /// Returns the first 100 waiters, the next one first. Clients queue on every node, and this is
    /// the longest of those queues.
    pub fn queue(&self) -> &[QueueEntry] {
        self.node_with_longest_queue()
            .map_or(&[], |node| &node.queue)
    }

    /// Returns how many clients wait in the queue.
    pub fn waiting(&self) -> u64 {
        self.node_with_longest_queue()
            .map_or_default(|node| node.waiting)
    }

    fn node_with_longest_queue(&self) -> Option<&NodeReport> {
        self.nodes.iter().max_by_key(|node| node.waiting)
    }

    /// Returns what an operator must fix, if so many nodes need fixing that no majority can answer;
    /// see [`Error::remedy`](crate::Error::remedy).
    pub fn remedy(&self) -> Option<Remedy> {
        let failures = self.failures();
        Remedy::of_too_many(failures.iter().filter_map(NodeError::remedy), self.quorum)
    }

    /// Returns who holds the lock, if one token has a majority.
    pub fn holder(&self) -> Option<Holder> {
        match self.state() {
            LockState::Held(holder) => Some(holder),
            LockState::Free | LockState::Contended | LockState::Unknown => None,
        }
    }
}

/// Returns the value on which a majority of the nodes' `counters` agree.
pub(super) fn agreed_fence(quorum: Quorum, counters: impl Iterator<Item = Fence>) -> Option<Fence> {
    let counters: Vec<Fence> = counters.collect();
    let agree = |fence: &&Fence| {
        counters.iter().filter(|other| other == fence).count() >= quorum.majority()
    };
    counters.iter().find(agree).copied()
}

/// Returns the holder of `leases`, which all share one token, if they reach the majority M. Its
/// time left is that of the M-th longest lease, because the majority ends with that one.
fn majority_holder(quorum: Quorum, leases: &[&Holder]) -> Option<Holder> {
    let mut left: Vec<TimeLeft> = leases.iter().map(|holder| holder.time_left()).collect();
    left.sort_by_key(|left| std::cmp::Reverse(sort_key(*left)));

    let holder = Holder::clone(leases.first()?);
    Some(holder.with_time_left(*left.get(quorum.majority() - 1)?))
}

/// Orders leases by their time left. An unknown time counts as zero, because that lease may end at
/// any moment.
fn sort_key(left: TimeLeft) -> u128 {
    match left {
        TimeLeft::Forever => u128::MAX,
        TimeLeft::For(duration) => duration.as_nanos(),
        TimeLeft::Unknown => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_is_known_only_if_a_majority_of_all_nodes_has_it() {
        let agreed = |nodes, counters: &[u64]| {
            agreed_fence(
                Quorum::of(nodes).unwrap(),
                counters.iter().map(|number| Fence::new(*number).unwrap()),
            )
        };
        for (nodes, counters) in [(1, &[5][..]), (3, &[5, 5]), (3, &[9, 5, 5])] {
            assert_eq!(
                agreed(nodes, counters),
                Some(Fence::new(5).unwrap()),
                "{counters:?} of {nodes}"
            );
        }
        for (nodes, counters) in [(3, &[5, 6][..]), (3, &[5]), (4, &[5, 5]), (3, &[])] {
            assert_eq!(agreed(nodes, counters), None, "{counters:?} of {nodes}");
        }
    }

    fn state(answers: &[Option<(&str, u64)>]) -> LockState {
        let holder = |(token, secs)| Holder::new(token, TimeLeft::For(Duration::from_secs(secs)));
        let holders: Vec<_> = answers.iter().map(|answer| answer.map(holder)).collect();
        let answers: Vec<_> = holders.iter().map(Option::as_ref).collect();
        LockState::from_answers(Quorum::of(answers.len()).unwrap(), &answers)
    }

    #[test]
    fn held_means_that_one_token_has_a_majority_for_as_long_as_the_mth_longest_lease() {
        let held = state(&[Some(("a", 9)), Some(("a", 5)), Some(("a", 7))]);
        assert_eq!(
            held,
            LockState::Held(Holder::new("a", TimeLeft::For(Duration::from_secs(7))))
        );
    }

    #[test]
    fn a_minority_of_leases_is_not_held() {
        assert_eq!(state(&[Some(("a", 9)), None, None]), LockState::Free);
        assert_eq!(
            state(&[Some(("a", 9)), Some(("b", 9)), None]),
            LockState::Contended
        );
        assert_eq!(state(&[Some(("a", 9)), None]), LockState::Contended);
    }
}
