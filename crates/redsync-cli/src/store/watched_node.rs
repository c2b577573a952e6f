//! Remembers why a server refuses to grant locks, for the progress of a wait. An inspection cannot
//! show that: a server that refuses writes still answers reads. Also reports each lock that is put back.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};

use redsync::inspect::Search;
use redsync::node::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, FaultKind, IfFree, Listener, Look, Node,
    NodeFault, Page, Place, Released, Succession, Uptime,
};
use redsync::redis::RedisNode;
use redsync::{LockName, Token};

use crate::report::Report;

/// A server, and its refusal of the latest request for a lock.
#[derive(Debug)]
pub(crate) struct WatchedNode {
    node: RedisNode,
    refusal: Mutex<Option<NodeFault>>,
    /// The tokens whose put-back is under way, unless they have been released since.
    returning: Mutex<Vec<Token>>,
    report: Report,
}

impl WatchedNode {
    pub(crate) const fn new(node: RedisNode, report: Report) -> Self {
        Self {
            node,
            report,
            refusal: Mutex::new(None),
            returning: Mutex::new(Vec::new()),
        }
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.node.is_replica()
    }

    pub(crate) fn refusal(&self) -> MutexGuard<'_, Option<NodeFault>> {
        self.refusal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn returning(&self) -> MutexGuard<'_, Vec<Token>> {
        self.returning
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if `token` was among those that are returning.
    fn end_return(&self, token: &Token) -> bool {
        let mut returning = self.returning();
        returning.extract_if(.., |it| it == token).count() > 0
    }

    fn watch<'a, T: 'a>(&'a self, answer: Answer<'a, T>) -> Answer<'a, T> {
        Box::pin(async move {
            let result = answer.await;
            match &result {
                Ok(_) => *self.refusal() = None,
                Err(fault) if is_reply(fault) => *self.refusal() = Some(fault.clone()),
                // The client itself replaces the connection to a server that refuses writes.
                Err(_) => {}
            }
            result
        })
    }
}

/// Returns true if `fault` is a reply from the server, which therefore can be reached.
pub(crate) const fn is_reply(fault: &NodeFault) -> bool {
    matches!(fault.kind(), FaultKind::Refused | FaultKind::Nonsense)
}

impl Node for WatchedNode {
    fn inner(&self) -> Option<&dyn Node> {
        Some(&self.node)
    }

    fn identity(&self) -> Answer<'_, String> {
        self.node.identity()
    }

    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime> {
        self.node.uptime(name)
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        self.node.health_warnings()
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        self.watch(self.node.acquire(claim))
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        let Some(cause) = claim.put_back_after() else {
            return self.node.extend(claim, if_free);
        };
        self.returning().push(claim.token.clone());
        Box::pin(async move {
            let extended = self.node.extend(claim, if_free).await;
            if self.end_return(&claim.token) && matches!(extended, Ok(Extended::Retaken)) {
                let (name, node) = (&claim.name, &self.node);
                let message = match cause {
                    "detour" => format!(
                        "lock {name:?} was granted by another server, because the name of {node} leads to two primaries"
                    ),
                    _ => format!("restored lock {name:?}, which {node} had lost in a {cause}"),
                };
                self.report.note("put_back", &message);
            }
            extended
        })
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        self.watch(self.node.enter(client, places))
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        self.node.yield_lease(client, place)
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        self.end_return(token);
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

impl fmt::Display for WatchedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.node, f)
    }
}
