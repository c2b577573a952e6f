//! Lets one client use the same token for one attempt after another, as ports from Go do (protocol §3).
//!
//! A node cannot tell the leases of such attempts apart, so the release of an earlier one would end the
//! lease of a later one. The attempts with the same lock and token therefore share a [`RepeatedToken`],
//! which keeps these rules:
//!
//! 1. One attempt is the token's *user*: the latest, unless an earlier one still holds the lock.
//! 2. Until the user is released, the other attempts send no releases. The user inherits those that are due.
//! 3. An attempt asks a node only when the releases that are in flight to that node have ended. It stops
//!    those that take longer than half a timeout, because their runtime may be idle.
//!
//! The rest of the engine only passes its requests through [`order_acquire`](RepeatedToken::order_acquire)
//! and [`order_release`](RepeatedToken::order_release).

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Notify;

use crate::engine::acquire::Vote;
use crate::engine::broadcast::Answers;
use crate::engine::lock_order::{MANY_TOKENS, Ordered};
use crate::engine::state::TokenState;
use crate::node::{Answer, Claim, NodeFault, Released};
use crate::protocol::{Instant, LockName, Token};

/// The [`RepeatedToken`]s of one client. Each lasts as long as one of its attempts does.
#[derive(Debug, Default)]
pub(crate) struct RepeatedTokens(Ordered<HashMap<(LockName, Token), Weak<RepeatedToken>>>);

impl RepeatedTokens {
    /// Returns what the attempts with the lock and the token of `claim` share.
    pub(super) fn of(self: &Arc<Self>, claim: &Claim, nodes: usize) -> Arc<RepeatedToken> {
        let key = (claim.name.clone(), claim.token.clone());
        let mut all = self.0.lock();
        if let Some(known) = all.get(&key).and_then(Weak::upgrade) {
            return known;
        }

        let state = State {
            user: Weak::<TokenState>::new(),
            is_in_use: false,
            releases: vec![BTreeMap::new(); nodes].into(),
            last_number: 0,
        };
        let token = Arc::new(RepeatedToken {
            state: Ordered::new(state),
            changed: Notify::new(),
            key: key.clone(),
            all: Arc::clone(self),
        });
        all.insert(key, Arc::downgrade(&token));
        token
    }
}

/// What the attempts with the same lock and token share.
#[derive(Debug)]
pub(super) struct RepeatedToken {
    state: Ordered<State, MANY_TOKENS>,
    /// Wakes the waiting requests when a release begins or ends.
    changed: Notify,
    key: (LockName, Token),
    all: Arc<RepeatedTokens>,
}

#[derive(Debug)]
struct State {
    /// A [`TokenState`]. With that type here, the compiler's proof that a program's future is `Send` would be
    /// much deeper, and could exceed its recursion limit.
    user: Weak<dyn Any + Send + Sync>,
    /// True until the user is released. It stays true if the user leaves its leases to expire.
    is_in_use: bool,
    /// For each node, the releases in flight: the number of each, and when it was sent.
    releases: Box<[BTreeMap<u64, Instant>]>,
    last_number: u64,
}

/// # Acquiring
impl RepeatedToken {
    /// Makes `attempt` the user, and lets each of its `requests` wait for the releases to its node.
    pub(super) fn order_acquire(
        self: &Arc<Self>,
        attempt: &Arc<TokenState>,
        requests: &mut Answers<Vote>,
    ) {
        let mut state = self.state.lock();
        let previous = state.user();
        // If this attempt fails, it must not release the leases of a holder.
        if !previous.as_ref().is_some_and(|it| it.is_valid()) {
            state.set_user(attempt);
        }
        let nodes = attempt.engine.all_nodes();
        let waits_until = nodes.filter_map(|it| state.end_of_wait(attempt, it)).max();
        drop(state);

        // Without this, a slow server could fail each attempt after the release of the one before.
        let wait = waits_until.map(|end| end.saturating_since(attempt.engine.clock.now()));
        requests.add_to_timeout(wait.unwrap_or(Duration::ZERO));

        let inherited = previous.map_or_else(Vec::new, |it| it.lock().leases.holders());
        requests.wrap_each(|index, request| {
            let (token, attempt) = (Arc::clone(self), Arc::clone(attempt));
            let may_have_lease = inherited.contains(&index);
            Box::pin(async move {
                token.wait_for_releases(&attempt, index).await?;
                match request.await {
                    // The node then gets this attempt's release.
                    Err(fault) if may_have_lease => Err(fault.perhaps_applied()),
                    vote => vote,
                }
            })
        });
    }

    /// Waits until no release is in flight to node `index`. Fails if `attempt` is released meanwhile,
    /// because its request would then follow its own release.
    async fn wait_for_releases(&self, attempt: &TokenState, index: usize) -> Result<(), NodeFault> {
        let engine = &attempt.engine;
        loop {
            // Created before the checks, so that it misses no change.
            let changed = self.changed.notified();
            let end = {
                let mut state = self.state.lock();
                if attempt.is_released() {
                    return Err(NodeFault::withdrawn("the lock was released meanwhile"));
                }
                match state.end_of_wait(attempt, index) {
                    Some(end) if engine.clock.now() < end => end,
                    Some(_) | None => {
                        // This stops the releases that are left.
                        state.releases[index].clear();
                        return Ok(());
                    }
                }
            };
            engine.timeout_at(Some(end), changed).await;
        }
    }
}

/// # Releasing
impl RepeatedToken {
    /// Registers the `requests` that release `attempt`. Drops them if another attempt uses the token.
    pub(super) fn order_release(
        self: &Arc<Self>,
        attempt: &TokenState,
        requests: &mut Answers<Released>,
    ) {
        let now = attempt.engine.clock.now();
        let mut state = self.state.lock();
        // SAFETY RULE (protocol §3): the leases are the user's now.
        if !state.may_release(attempt) {
            drop(state);
            attempt.lock().expected_until = None;
            return requests.clear();
        }

        state.is_in_use = false;
        state.last_number += 1;
        let number = state.last_number;
        requests.wrap_each(|index, request| {
            state.releases[index].insert(number, now);
            let release = ReleaseInFlight {
                token: Arc::clone(self),
                index,
                number,
            };
            Box::pin(release.unless_stopped(request))
        });
        drop(state);
        self.changed.notify_waiters();
    }

    /// Returns false if another attempt uses the token.
    pub(super) fn may_release(&self, attempt: &TokenState) -> bool {
        self.state.lock().may_release(attempt)
    }
}

impl Drop for RepeatedToken {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        // A new attempt may have replaced the entry already.
        if all.get(&self.key).is_some_and(|it| it.strong_count() == 0) {
            all.remove(&self.key);
        }
    }
}

impl State {
    fn user(&self) -> Option<Arc<TokenState>> {
        self.user.upgrade()?.downcast().ok()
    }

    fn set_user(&mut self, attempt: &Arc<TokenState>) {
        self.user = Arc::<TokenState>::downgrade(attempt);
        self.is_in_use = true;
    }

    fn may_release(&self, attempt: &TokenState) -> bool {
        !self.is_in_use || std::ptr::addr_eq(self.user.as_ptr(), attempt)
    }

    /// Returns until when `attempt` waits for the releases to node `index`, if there are any.
    fn end_of_wait(&self, attempt: &TokenState, index: usize) -> Option<Instant> {
        let (_, sent) = self.releases[index].last_key_value()?;
        Some(*sent + attempt.config.timing.timeout / 2)
    }
}

impl TokenState {
    /// Makes this the user of a token that may repeat, if it holds the lock.
    pub(crate) fn use_repeated_token(self: &Arc<Self>) {
        if let Some(token) = &self.repeated_token
            && self.is_valid()
        {
            token.state.lock().set_user(self);
        }
    }
}

/// Keeps a release to node `index` registered until it has ended, or is dropped.
struct ReleaseInFlight {
    token: Arc<RepeatedToken>,
    index: usize,
    number: u64,
}

impl ReleaseInFlight {
    /// Polls `request`, but not after an attempt has stopped it. It could send a further command.
    async fn unless_stopped(
        self,
        mut request: Answer<'static, Released>,
    ) -> Result<Released, NodeFault> {
        poll_fn(|context| {
            if self.is_stopped() {
                let fault =
                    NodeFault::withdrawn("the lock was asked for again with the same token");
                return Poll::Ready(Err(fault.perhaps_applied()));
            }
            request.as_mut().poll(context)
        })
        .await
    }

    fn is_stopped(&self) -> bool {
        !self.token.state.lock().releases[self.index].contains_key(&self.number)
    }
}

impl Drop for ReleaseInFlight {
    fn drop(&mut self) {
        self.token.state.lock().releases[self.index].remove(&self.number);
        self.token.changed.notify_waiters();
    }
}
