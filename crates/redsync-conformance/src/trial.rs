//! One check of a clause: its locks and tokens, and the answers that it expects.

mod client;
mod fence;
mod lease;
mod lock;
mod owner;
mod waiter;

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use redsync::inspect::{Holder, Search};
use redsync::node::{Answer, Listed, Node, OwnerLabel, Succession, Uptime};
use redsync::{LockName, Token};
use tokio::time::timeout;

pub(crate) use self::client::{Client, Push};
pub(crate) use self::fence::{
    HALF_A_SECOND, HIGHEST, RETENTION, SECOND, beyond, exactly, proposal,
};
pub(crate) use self::lease::{Lease, Observation};
pub(crate) use self::lock::Lock;
pub(crate) use self::owner::Owner;
pub(crate) use self::waiter::Waiter;

/// The result of a clause.
pub(crate) type Verdict = Result<(), Breach>;

/// An expiry that does not end during a clause, and two that clearly differ from it.
pub(crate) const LONG: Duration = Duration::from_secs(120);
pub(crate) const LONGER: Duration = Duration::from_secs(240);
pub(crate) const LESS_LONG: Duration = Duration::from_secs(60);

/// An expiry whose end a clause waits for.
pub(crate) const SHORT: Duration = Duration::from_millis(250);

/// Expiries for a clause that observes a lease until its end. If a slow machine makes that imprecise, the
/// clause repeats it with a longer one.
pub(crate) const SHORT_OR_SLOWER: [Duration; 3] =
    [SHORT, Duration::from_secs(1), Duration::from_secs(4)];

/// Returns ever longer expiries, for a clause that checks nothing unless its steps fit into one. It repeats
/// them until they do.
pub(crate) fn ever_longer() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(SHORT), |expiry| Some(*expiry * 4))
}

/// The expected and the actual answer of a node.
#[derive(Debug)]
pub(crate) struct Breach {
    pub(crate) expected: String,
    pub(crate) actual: String,
}

impl Breach {
    pub(crate) fn new(expected: impl Into<String>, actual: impl Into<String>) -> Self {
        Self {
            expected: expected.into(),
            actual: actual.into(),
        }
    }

    pub(crate) fn answered(expected: impl Into<String>, answer: impl Debug) -> Self {
        Self::new(expected, format!("{answer:?}"))
    }
}

/// One check of a clause.
#[derive(Clone)]
pub(crate) struct Trial {
    node: Arc<dyn Node>,
    /// Owners that may still have a lease or a place after the clause.
    owners: Arc<Mutex<Vec<(LockName, Token)>>>,
    /// True if the node has reported an interrupted connection.
    is_interrupted: Arc<AtomicBool>,
}

impl Trial {
    pub(crate) fn new(node: Arc<dyn Node>) -> Self {
        Self {
            node,
            owners: Arc::default(),
            is_interrupted: Arc::default(),
        }
    }

    /// Returns a new random prefix for names.
    pub(crate) fn fresh_prefix(&self) -> String {
        let token = random_token("conformance");
        let (random, _) = token.as_str().split_at(24);
        format!("redsync-conformance:{random}:")
    }

    pub(crate) async fn identity(&self) -> Result<String, Breach> {
        answered("identity", self.node.identity()).await
    }

    pub(crate) async fn uptime(&self) -> Result<Uptime, Breach> {
        let name =
            LockName::new(self.fresh_prefix()).expect("a prefix is neither empty nor too long");
        answered("uptime", self.node.uptime(&name)).await
    }

    pub(crate) async fn health_warnings(&self) -> Result<Vec<String>, Breach> {
        answered("health warnings", self.node.health_warnings()).await
    }

    /// Returns the listed locks that match the pattern, ordered by name and without duplicates.
    pub(crate) async fn listed(&self, pattern: &str) -> Result<Vec<Listed>, Breach> {
        let search =
            Search::matching(pattern).expect("a clause's patterns are neither empty nor too long");
        let (mut found, mut from) = (BTreeMap::new(), String::new());
        loop {
            let page = answered("list", self.node.list(&search, &from)).await?;
            found.extend(page.locks.into_iter().map(|lock| (lock.name.clone(), lock)));
            match page.next {
                None => return Ok(found.into_values().collect()),
                Some(next) => from = next,
            }
        }
    }

    /// Returns the token that holds each of `locks`, or `None` if the node does not read them together.
    pub(crate) async fn holders(
        &self,
        locks: &[Lock],
    ) -> Result<Option<Vec<Option<String>>>, Breach> {
        let names: Vec<_> = locks.iter().map(|lock| lock.name().clone()).collect();
        let Some(answer) = self.node.holders(&names) else {
            return Ok(None);
        };

        // The contract allows a fault here, but the node must answer.
        let answer = Box::pin(async move { Ok(answer.await.ok()) });
        let holders = answered("holders", answer).await?;
        let token = |holder: Option<Holder>| Some(holder?.token().to_owned());
        Ok(holders.map(|holders| holders.into_iter().map(token).collect()))
    }

    pub(crate) fn display(&self) -> String {
        self.node.to_string()
    }

    pub(crate) fn was_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::SeqCst)
    }

    /// Releases everything that the clause took. Ignores errors, because the result of the clause
    /// is already known.
    pub(crate) async fn clean_up(&self) {
        let owners =
            std::mem::take(&mut *self.owners.lock().unwrap_or_else(PoisonError::into_inner));
        let mut task = tokio::task::JoinSet::new();
        let node = Arc::clone(&self.node);
        task.spawn(async move {
            join_all(
                owners
                    .iter()
                    .map(|(name, token)| node.release(name, token, Succession::HandOver)),
            )
            .await
        });
        let _ = timeout(CLEAN_UP_DEADLINE, task.join_next()).await;
    }

    /// Has [`clean_up`](Self::clean_up) release this token.
    fn remember(&self, name: LockName, token: Token) {
        self.owners
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((name, token));
    }
}

/// Returns the node's answer. A fault or a timeout is a breach.
async fn answered<T>(request: impl Display, answer: Answer<'_, T>) -> Result<T, Breach> {
    match timeout(ANSWER_DEADLINE, answer).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(fault)) => {
            let actual = format!(
                "the fault {:?}, applied: {:?}: {fault}",
                fault.kind(),
                fault.applied()
            );
            Err(Breach::new(format!("an answer to {request}"), actual))
        }
        Err(_) => Err(Breach::new(
            format!("an answer to {request}"),
            format!("none within {ANSWER_DEADLINE:?}"),
        )),
    }
}

fn random_token(label: &str) -> Token {
    redsync::node::random_token(&OwnerLabel::new(label).expect("the label of an owner is one word"))
}

/// The contract sets no time limit. A node that takes longer than this counts as hung.
const ANSWER_DEADLINE: Duration = Duration::from_secs(20);

const CLEAN_UP_DEADLINE: Duration = Duration::from_secs(2);
