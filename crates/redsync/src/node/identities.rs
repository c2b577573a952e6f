//! Ensures that a store that is listed twice has only one vote.
//!
//! A node votes once its identity is known and differs from all others. Its first request also asks
//! for the identity, unless [`Redsync::check_nodes`](crate::Redsync::check_nodes) has got it.

use std::fmt;
use std::future::ready;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Weak};

use crate::clock::node::TimerInstant;
use crate::events;
use crate::node::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, FaultKind, IfFree, Listener, Look, Node,
    NodeFault, Page, Place, Released, Search, Succession, Uptime,
};
use crate::protocol::{LockName, Token};
use crate::sync::Mutex;

tokio::task_local! {
static READ_SINCE: Option<TimerInstant>;
}

/// Requests the identity of `node`. If `since` is set, the node may return an identity that it has
/// cached after that instant, such as in a handshake. A task-local carries this through every
/// wrapper of a node.
pub(crate) async fn identity(
    node: Arc<dyn Node>,
    since: Option<TimerInstant>,
) -> Result<String, NodeFault> {
    READ_SINCE
        .scope(since, async { node.identity().await })
        .await
}

/// Returns true if the present call of [`identity`] accepts a cached identity that was read at the
/// given instant.
#[cfg(feature = "redis")]
pub(crate) fn accepts_reading(at: TimerInstant) -> bool {
    READ_SINCE.try_with(|since| since.is_some_and(|since| since <= at)) == Ok(true)
}

/// The known identities and the voting state of each node.
#[derive(Debug)]
pub(crate) struct Identities {
    names: Box<[String]>,
    states: Box<[AtomicU8]>,
    /// The known identities with the index of their node.
    known: Mutex<Vec<(String, usize)>>,
}

/// The node votes: its identity is known, or the node refuses to return it.
const VOTES: u8 = 0;
/// The node has not returned its identity yet.
const UNIDENTIFIED: u8 = 1;
/// The node is the same store as another one.
const DUPLICATE: u8 = 2;

impl Identities {
    pub(crate) fn new(nodes: &[Arc<dyn Node>]) -> Self {
        Self {
            names: nodes.iter().map(ToString::to_string).collect(),
            states: nodes.iter().map(|_| AtomicU8::new(UNIDENTIFIED)).collect(),
            known: Mutex::default(),
        }
    }

    /// Suspends the votes of all nodes whose identity is unknown. Call this before requesting their
    /// identities.
    pub(crate) fn suspend_unknown(&self) {
        let known = self.known.lock();
        for (index, state) in self.states.iter().enumerate() {
            if !known.iter().any(|(_, other)| *other == index) {
                state.store(UNIDENTIFIED, Ordering::Relaxed);
            }
        }
    }

    /// Stores the identity of node `index`. Returns the index of another node with the same
    /// identity.
    pub(crate) fn set_identity(&self, index: usize, identity: String) -> Option<usize> {
        let mut known = self.known.lock();

        let other = known
            .iter()
            .find(|(present, other)| *present == identity && *other != index);
        if let Some((_, other)) = other {
            if self.states[index].swap(DUPLICATE, Ordering::Relaxed) != DUPLICATE {
                events::duplicate(&self.names[index], &self.names[*other]);
            }
            return Some(*other);
        }

        known.retain(|(_, other)| *other != index);
        known.push((identity, index));
        self.states[index].store(VOTES, Ordering::Relaxed);
        None
    }

    /// True if the grants of node `index` count.
    pub(crate) fn votes(&self, index: usize) -> bool {
        self.states[index].load(Ordering::Relaxed) == VOTES
    }

    pub(crate) fn name(&self, index: usize) -> String {
        self.names[index].clone()
    }
}

/// One of several nodes, which votes only if its identity allows it.
pub(crate) struct Voter {
    node: Arc<dyn Node>,
    index: usize,
    identities: Arc<Identities>,
}

impl Voter {
    pub(crate) const fn new(
        node: Arc<dyn Node>,
        index: usize,
        identities: Arc<Identities>,
    ) -> Self {
        Self {
            node,
            index,
            identities,
        }
    }

    /// Returns `answer` if the node may vote. If its identity is unknown, requests it at the same
    /// time. `grants` returns true for an answer that grants the lease.
    fn request_as_voter<'a, T: Send + 'a>(
        &'a self,
        answer: impl FnOnce() -> Answer<'a, T>,
        grants: fn(&T) -> bool,
    ) -> Answer<'a, T> {
        match self.identities.states[self.index].load(Ordering::Relaxed) {
            VOTES => answer(),
            DUPLICATE => Box::pin(ready(Err(self.duplicate()))),
            // The node is not identified yet.
            _ => {
                let answer = answer();
                Box::pin(async move {
                    let (identified, answer) = tokio::join!(self.identify(), answer);
                    match (identified, answer) {
                        // The node has granted a lease that does not count. The fault makes the
                        // client release it.
                        (Err(fault), Ok(answer)) if grants(&answer) => Err(fault.perhaps_applied()),
                        // The node applied nothing, so there is nothing to release.
                        (_, answer) => answer,
                    }
                })
            }
        }
    }

    async fn identify(&self) -> Result<(), NodeFault> {
        match self.node.identity().await {
            Ok(identity) => match self.identities.set_identity(self.index, identity) {
                None => Ok(()),
                Some(_) => Err(self.duplicate()),
            },
            // A node that permanently refuses to return its identity may vote. After a temporary
            // refusal, the next request tries again.
            Err(fault) if fault.kind() == FaultKind::Refused && !fault.is_transient() => {
                self.identities.states[self.index].store(VOTES, Ordering::Relaxed);
                Ok(())
            }
            Err(fault) => Err(fault),
        }
    }

    fn duplicate(&self) -> NodeFault {
        NodeFault::refused("DUPLICATE", SAME_SERVER).with_fix("list each server once")
    }
}

const SAME_SERVER: &str = "it is the same server as another node, and must not vote twice";

impl Node for Voter {
    fn inner(&self) -> Option<&dyn Node> {
        Some(&*self.node)
    }

    fn identity(&self) -> Answer<'_, String> {
        self.node.identity()
    }

    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime> {
        self.node.uptime(name)
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        if self.identities.votes(self.index) {
            return self.node.health_warnings();
        }

        Box::pin(async move {
            let identified = self.identify().await;
            let mut health_warnings = self.node.health_warnings().await?;
            if identified.is_err_and(|fault| fault.code() == Some("DUPLICATE")) {
                health_warnings.push(SAME_SERVER.to_owned());
            }
            Ok(health_warnings)
        })
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        self.request_as_voter(
            || self.node.acquire(claim),
            |acquired| matches!(acquired, Acquired::Granted(_)),
        )
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        self.request_as_voter(
            || self.node.extend(claim, if_free),
            |extended| matches!(extended, Extended::Extended(_) | Extended::Retaken),
        )
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        self.request_as_voter(|| self.node.enter(client, places), |_| true)
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        self.request_as_voter(|| self.node.yield_lease(client, place), |_| true)
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        self.node.release(name, token, succession)
    }

    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look> {
        self.node.inspect(name)
    }

    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page> {
        self.node.list(search, from)
    }

    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        self.node.listen(client, listener);
    }
}

impl fmt::Display for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}

impl fmt::Debug for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.node, f)
    }
}
