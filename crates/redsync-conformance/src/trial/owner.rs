//! An owner of a token, and the answers that it expects.

use std::time::Duration;

use futures_util::FutureExt;
use redsync::node::{
    Acquired, Answer, Claim, Expiry, Extended, IfFree, Node, NodeFault, OwnerLabel, Proposal,
    Released, Succession,
};
use redsync::{Fence, Token};
use tokio::time::timeout;

use super::{Breach, Lock, Verdict, answered, random_token};

/// An owner of a token, which may hold the lock.
#[derive(Clone)]
pub(crate) struct Owner {
    lock: Lock,
    token: Token,
    /// The proposal for a fence, if the owner requests one.
    proposal: Option<Proposal>,
}

/// Requests. A fault or a timeout is a breach.
impl Owner {
    /// Returns this owner, requesting a fence from now on.
    pub(crate) fn asking_for(&self, proposal: Proposal) -> Self {
        Self {
            proposal: Some(proposal),
            ..self.clone()
        }
    }

    /// Returns this owner, requesting no fence.
    pub(crate) fn asking_for_none(&self) -> Self {
        Self {
            proposal: None,
            ..self.clone()
        }
    }

    pub(crate) async fn acquire(&self, expiry: Duration) -> Result<Acquired, Breach> {
        let claim = self.claim(expiry);
        answered(
            format!("acquire by {}", self.label()),
            self.node().acquire(&claim),
        )
        .await
    }

    pub(crate) async fn extend(
        &self,
        expiry: Duration,
        if_free: IfFree,
    ) -> Result<Extended, Breach> {
        let claim = self.claim(expiry);
        answered(
            format!("extend by {}", self.label()),
            self.node().extend(&claim, if_free),
        )
        .await
    }

    pub(crate) async fn release(&self) -> Result<Released, Breach> {
        self.release_with(Succession::HandOver).await
    }

    pub(crate) async fn release_with(&self, succession: Succession) -> Result<Released, Breach> {
        let release = self
            .node()
            .release(self.lock.name(), &self.token, succession);
        answered(format!("release by {}", self.label()), release).await
    }

    /// Sends an `acquire` that the node may answer with a fault.
    pub(crate) async fn try_acquire(
        &self,
        expiry: Duration,
    ) -> Result<Result<Acquired, NodeFault>, Breach> {
        let claim = self.claim(expiry);
        let acquire = self.node().acquire(&claim);
        let outcome: Answer<'_, Result<Acquired, NodeFault>> = Box::pin(acquire.map(Ok));
        answered(format!("acquire by {}", self.label()), outcome).await
    }
}

/// Expected answers.
impl Owner {
    /// Expects that `extend` finds no lease and takes none.
    pub(crate) async fn has_nothing_to_extend(&self) -> Verdict {
        match self.extend(super::LONG, IfFree::Leave).await? {
            Extended::NotHeld => Ok(()),
            other => Err(Breach::answered(
                self.expected_answer("extend", IfFree::Leave, "NotHeld"),
                other,
            )),
        }
    }

    /// Expects that `release` ends the lease.
    pub(crate) async fn releases(&self) -> Verdict {
        self.is_answered(Succession::HandOver, Released::Released)
            .await
    }

    /// Expects that `release` ends the lease without a handover.
    pub(crate) async fn releases_barging(&self) -> Verdict {
        self.is_answered(Succession::Barging, Released::Released)
            .await
    }

    /// Expects that `release` removes a place in the queue and no lease.
    pub(crate) async fn leaves_the_queue(&self) -> Verdict {
        self.is_answered(Succession::HandOver, Released::Left).await
    }

    /// Expects that `release` finds nothing.
    pub(crate) async fn has_nothing_to_release(&self) -> Verdict {
        self.is_answered(Succession::HandOver, Released::NotHeld)
            .await
    }

    /// Expects this answer to `release`.
    pub(crate) async fn is_answered(&self, succession: Succession, expected: Released) -> Verdict {
        let answer = self.release_with(succession).await?;
        if answer == expected {
            return Ok(());
        }
        let expected = format!(
            "release (Succession::{succession:?}) of {} by {} returns {expected:?}",
            self.lock,
            self.label()
        );
        Err(Breach::answered(expected, answer))
    }
}

/// Requests whose answer the caller drops.
impl Owner {
    pub(crate) async fn abandons_acquire(&self, expiry: Duration, patience: Duration) {
        abandon(self.node().acquire(&self.claim(expiry)), patience).await;
    }

    pub(crate) async fn abandons_extend(&self, expiry: Duration, patience: Duration) {
        abandon(
            self.node().extend(&self.claim(expiry), IfFree::Leave),
            patience,
        )
        .await;
    }

    pub(crate) async fn abandons_release(&self, patience: Duration) {
        abandon(
            self.node()
                .release(self.lock.name(), &self.token, Succession::HandOver),
            patience,
        )
        .await;
    }
}

impl Owner {
    pub(crate) fn lock(&self) -> &Lock {
        &self.lock
    }

    pub(crate) fn token(&self) -> &Token {
        &self.token
    }

    /// Returns the name of this owner in reports.
    pub(crate) fn label(&self) -> &str {
        self.token.owner().unwrap_or(self.token.as_str())
    }

    pub(super) fn claim(&self, expiry: Duration) -> Claim {
        let valid = Expiry::new(expiry).expect("a clause's expiries are in range");
        let claim = Claim::new(self.lock.name().clone(), self.token.clone(), valid);
        match self.proposal {
            Some(proposal) => claim.fenced(proposal),
            None => claim,
        }
    }

    /// True if the answer has a fence exactly if this owner requested one.
    pub(super) const fn is_answer(&self, fence: Option<Fence>) -> bool {
        fence.is_some() == self.proposal.is_some()
    }

    /// Returns the expected answer with or without a fence.
    pub(super) fn with_fence(&self, answer: &str) -> String {
        let fence = if self.proposal.is_some() {
            "a fence"
        } else {
            "no fence"
        };
        format!("{answer} with {fence}")
    }

    pub(super) fn node(&self) -> &dyn Node {
        &*self.lock.trial().node
    }

    pub(super) fn expected_answer(&self, request: &str, if_free: IfFree, answer: &str) -> String {
        format!(
            "{request} (IfFree::{if_free:?}) of {} by {} returns {answer}",
            self.lock,
            self.label()
        )
    }
}

impl Lock {
    /// Returns an owner with a new token. Reports call it `label`, which must be one word.
    pub(crate) fn owner(&self, label: &'static str) -> Owner {
        self.owner_with(random_token(label))
    }

    /// The same for a reader.
    pub(crate) fn reader(&self, label: &'static str) -> Owner {
        let label = OwnerLabel::new(label).expect("the label of an owner is one word");
        self.owner_with(redsync::node::drawn_reader_token(&label, 0, true))
    }

    /// Returns an owner with this token.
    pub(crate) fn owner_with(&self, token: Token) -> Owner {
        self.trial().remember(self.name().clone(), token.clone());
        Owner {
            lock: self.clone(),
            token,
            proposal: None,
        }
    }
}

/// Sends the request and drops the answer after `patience`. With zero, drops it after the first
/// poll.
pub(super) async fn abandon<T>(answer: Answer<'_, T>, patience: Duration) {
    if patience.is_zero() {
        let _ = answer.now_or_never();
    } else {
        let _ = timeout(patience, answer).await;
    }
}
