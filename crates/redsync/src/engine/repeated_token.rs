//! Lets one client use the same token for one attempt after another, as ports from Go do (protocol §3).
//!
//! A node cannot tell the leases of such attempts apart, so the release of an earlier one would end the
//! lease of a later one. The attempts with the same lock and token therefore share a [`RepeatedToken`],
//! which keeps these rules:
//!
//! 1. One attempt is the token's *user*: the latest, unless an earlier one still holds the lock.
//! 2. Until the user is released, the other attempts send no releases. The user's release includes them.
//! 3. If a release was in flight to a node, its grant counts only if the lease has outlasted it.
//!    A release that takes longer than half a timeout is stopped, because its runtime may be idle.
//!
//! The rest of the engine only passes its requests through this type.

use std::any::Any;
use std::collections::HashMap;
use std::future::poll_fn;
use std::mem::take;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Poll;

use tokio::sync::Notify;

use crate::engine::acquire::Vote;
use crate::engine::broadcast::{Answers, NodeResult};
use crate::engine::lock_order::{MANY_TOKENS, Ordered};
use crate::engine::patience::TimedOut;
use crate::engine::state::TokenState;
use crate::error::NodeError;
use crate::node::{Acquired, Answer, Claim, NodeFault, Released};
use crate::protocol::{Instant, LockName, Token};
use crate::runtime::cold::Cold;

/// The [`RepeatedToken`]s of one client. Each lasts as long as one of its attempts does.
#[derive(Debug, Default)]
pub(crate) struct RepeatedTokens(Ordered<Known>);

#[derive(Debug, Default)]
struct Known {
    tokens: HashMap<(LockName, Token), Weak<RepeatedToken>>,
    /// The lock and the token of the latest attempt.
    latest: Option<(LockName, Token)>,
    /// True once two attempts have had the same lock and token, in a row or at the same time.
    has_repeated: bool,
}

impl RepeatedTokens {
    /// Returns what the attempts with the lock and the token of `claim` share.
    pub(super) fn of(self: &Arc<Self>, claim: &Claim, nodes: usize) -> Arc<RepeatedToken> {
        let key = (claim.name.clone(), claim.token.clone());
        let mut all = self.0.lock();
        let known = all.tokens.get(&key).and_then(Weak::upgrade);
        let previous = all.latest.replace(key.clone());
        all.has_repeated |= known.is_some() || previous.as_ref() == Some(&key);
        if let Some(known) = known {
            return known;
        }

        let state = State {
            user: Weak::<TokenState>::new(),
            is_in_use: false,
            nodes: vec![Releases::default(); nodes].into(),
            last_number: 0,
        };
        let token = Arc::new(RepeatedToken {
            state: Ordered::new(state),
            changed: Notify::new(),
            key: key.clone(),
            all: Arc::clone(self),
        });
        all.tokens.insert(key, Arc::downgrade(&token));
        token
    }
}

/// What the attempts with the same lock and token share.
#[derive(Debug)]
pub(super) struct RepeatedToken {
    state: Ordered<State, MANY_TOKENS>,
    /// Wakes the waiting attempts when a release begins or ends.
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
    nodes: Box<[Releases]>,
    last_number: u64,
}

/// The releases to one node.
#[derive(Clone, Debug, Default)]
struct Releases {
    /// The number of each, and when it was sent, in that order.
    in_flight: Vec<(u64, Instant)>,
    /// True if one was dropped, because the token was in use.
    is_due: bool,
}

/// # Acquiring
impl RepeatedToken {
    /// Waits until a majority of working nodes has no release in flight. So the timeout of `attempt` is
    /// not spent on that wait, and a frozen minority does not delay it.
    pub(super) fn wait_for_clear_majority<'a>(&'a self, attempt: &'a TokenState) -> Cold<'a, ()> {
        let engine = &attempt.engine;
        Box::pin(
            self.wait_for_releases(attempt, engine.all_nodes(), |state| {
                let clear = engine.all_nodes().filter(|index| state.is_clear(*index));
                clear.filter(|index| !engine.is_failing(*index)).count() >= engine.quorum.majority()
            }),
        )
    }

    /// Makes `attempt` the user, and lets those of its `requests` that follow a release be confirmed.
    pub(super) fn order_acquire(
        self: &Arc<Self>,
        attempt: &Arc<TokenState>,
        mut requests: Answers<Vote>,
    ) -> Answers<Vote> {
        let mut state = self.state.lock();
        let previous = state.user();
        // If this attempt fails, it must not release the leases of a holder.
        if !previous.as_ref().is_some_and(|it| it.is_valid()) {
            state.set_user(attempt);
        }

        let confirming = Arc::new(Confirming {
            attempt: Arc::clone(attempt),
            has_granted: state.nodes.iter().map(|_| AtomicBool::new(false)).collect(),
        });
        requests.change_each(|index, request| {
            if state.is_clear(index) {
                return Some(request);
            }
            let (token, confirming) = (Arc::clone(self), Arc::clone(&confirming));
            Some(Box::pin(token.confirmed(confirming, index, request)))
        });
        // Before `previous`, whose destructor may lock it.
        drop(state);

        requests.pass_on_timeouts(move |request| confirming.wait_longer(request))
    }

    /// Sends `request` at once, because the runtime may be idle by the time that the releases to node
    /// `index` have ended. If the node grants it, checks after those that the lease is still there.
    async fn confirmed(
        self: Arc<Self>,
        confirming: Arc<Confirming>,
        index: usize,
        request: Answer<'static, Vote>,
    ) -> Result<Vote, NodeFault> {
        let vote = request.await?;
        if matches!(vote.reply, Acquired::Taken(_)) {
            return Ok(vote);
        }

        confirming.has_granted[index].store(true, Relaxed);
        let attempt = &confirming.attempt;
        let is_released = |_: &State| attempt.is_released();
        self.wait_for_releases(attempt, index..index + 1, is_released)
            .await;
        let (node, claim) = (&attempt.engine.nodes[index], &attempt.config.claim);
        let has_lease = async || {
            let holder = node
                .inspect(&claim.name)
                .await
                .ok()
                .and_then(|it| it.holder);
            holder.is_some_and(|it| it.token() == claim.token.as_str())
        };
        // Once the attempt is released, its vote no longer matters, and it must get no new lease.
        if attempt.is_released() || has_lease().await || attempt.is_released() {
            return Ok(vote);
        }

        let again = attempt.ask(Arc::clone(node));
        again.await.map_err(NodeFault::perhaps_applied)
    }

    /// Waits until no release is in flight to these `nodes`, or until the state `is_enough`. Stops the
    /// releases instead, half a timeout after the last one so far was sent.
    async fn wait_for_releases(
        &self,
        attempt: &TokenState,
        nodes: Range<usize>,
        is_enough: impl Fn(&State) -> bool,
    ) {
        let engine = &attempt.engine;
        let Some(sent) = self.state.lock().last_sent(nodes.clone()) else {
            return;
        };
        let end = sent + attempt.config.timing.timeout / 2;

        loop {
            // Created before the checks, so that it misses no change.
            let changed = self.changed.notified();
            {
                let mut state = self.state.lock();
                if is_enough(&state) || state.last_sent(nodes.clone()).is_none() {
                    return;
                }
                if end <= engine.clock.now() {
                    for releases in &mut state.nodes[nodes] {
                        releases.in_flight.clear();
                    }
                    return;
                }
            }
            engine.timeout_at(Some(end), changed).await;
        }
    }
}

/// The grants of one attempt that have to be confirmed.
struct Confirming {
    attempt: Arc<TokenState>,
    /// For each node, true once it has made such a grant.
    has_granted: Box<[AtomicBool]>,
}

impl Confirming {
    /// The request, the inspection, its source after `NOSCRIPT`, and the request again.
    const ROUND_TRIPS: u32 = 4;

    /// Gives `request` a timeout for each round trip if its node has granted it, and the attempt still
    /// needs that vote. Otherwise a node that is slow, but answers in time, would fail.
    fn wait_longer(&self, request: TimedOut<Vote>) -> Option<Cold<'static, NodeResult<Vote>>> {
        let TimedOut { index, sent, reply } = request;
        let attempt = &self.attempt;
        let is_decided = attempt.is_valid() || attempt.is_released();
        if is_decided || !self.has_granted[index].load(Relaxed) {
            return None;
        }

        let (engine, config) = (Arc::clone(&attempt.engine), &attempt.config);
        let limit = (config.timing.timeout * Self::ROUND_TRIPS).min(config.trusted());
        Some(Box::pin(async move {
            let node = engine.node_name(index);
            match engine.timeout_at(Some(sent + limit), reply).await {
                Some(reply) => reply.map_err(|fault| NodeError::failed(node, fault)),
                None => Err(NodeError::timeout(index, node, limit)),
            }
        }))
    }
}

/// # Releasing
impl RepeatedToken {
    /// Registers the `requests` that release `attempt`, and drops those that it must not send.
    pub(super) fn order_release(
        self: &Arc<Self>,
        attempt: &Arc<TokenState>,
        requests: &mut Answers<Released>,
    ) {
        let now = attempt.engine.clock.now();
        let mut state = self.state.lock();
        let is_user = state.is_user(attempt);
        if is_user {
            state.is_in_use = false;
        }

        requests.change_each(|index, request| {
            // SAFETY RULE (protocol §3): the lease is the user's now.
            if state.is_in_use {
                state.nodes[index].is_due = true;
                return None;
            }
            // It could overtake the user's release, which would then report a loss.
            if !is_user && !state.is_clear(index) {
                return None;
            }
            Some(self.register(&mut state, index, now, request))
        });

        let mut inherited = Vec::new();
        if is_user {
            let nodes = attempt.engine.all_nodes();
            inherited.extend(nodes.filter(|index| take(&mut state.nodes[*index].is_due)));
        } else {
            // Its guard has been replaced, so a missing lease is no loss.
            attempt.lock().expected_until = None;
        }
        let mut further = attempt.send_release(inherited.iter().copied());
        further.change_each(|index, request| Some(self.register(&mut state, index, now, request)));
        drop(state);

        self.changed.notify_waiters();
        if !inherited.is_empty() {
            attempt.engine.tasks.run_cold(further.finish());
        }
    }

    /// Returns `request`, which counts as in flight to node `index` until it ends or is dropped.
    fn register(
        self: &Arc<Self>,
        state: &mut State,
        index: usize,
        now: Instant,
        request: Answer<'static, Released>,
    ) -> Answer<'static, Released> {
        state.last_number += 1;
        let (releases, number) = (&mut state.nodes[index], state.last_number);
        releases.in_flight.push((number, now));
        releases.is_due = false;

        let release = ReleaseInFlight {
            token: Arc::clone(self),
            index,
            number,
        };
        Box::pin(release.unless_stopped(request))
    }

    /// Returns false if another attempt uses the token, or probably will. Nothing shows when a recall
    /// arrives, so no later attempt can wait for it.
    pub(super) fn may_recall(&self, attempt: &TokenState) -> bool {
        let state = self.state.lock();
        let is_used_by_another = state.is_in_use && !state.is_user(attempt);
        !is_used_by_another && !self.all.0.lock().has_repeated
    }
}

impl Drop for RepeatedToken {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        // A new attempt may have replaced the entry already.
        if all
            .tokens
            .get(&self.key)
            .is_some_and(|it| it.strong_count() == 0)
        {
            all.tokens.remove(&self.key);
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

    fn is_user(&self, attempt: &TokenState) -> bool {
        std::ptr::addr_eq(self.user.as_ptr(), attempt)
    }

    /// Returns true if no release is in flight to node `index`.
    fn is_clear(&self, index: usize) -> bool {
        self.nodes[index].in_flight.is_empty()
    }

    /// Returns when the last release that is in flight to these `nodes` was sent.
    fn last_sent(&self, nodes: Range<usize>) -> Option<Instant> {
        let last = |it: &Releases| it.in_flight.last().map(|(_, sent)| *sent);
        self.nodes[nodes].iter().filter_map(last).max()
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
                    NodeFault::unreachable("the lock was asked for again with the same token");
                return Poll::Ready(Err(fault.perhaps_applied()));
            }
            request.as_mut().poll(context)
        })
        .await
    }

    fn is_stopped(&self) -> bool {
        let state = self.token.state.lock();
        let in_flight = &state.nodes[self.index].in_flight;
        in_flight.iter().all(|(number, _)| *number != self.number)
    }
}

impl Drop for ReleaseInFlight {
    fn drop(&mut self) {
        let mut state = self.token.state.lock();
        let in_flight = &mut state.nodes[self.index].in_flight;
        in_flight.retain(|(number, _)| *number != self.number);
        drop(state);
        self.token.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Expiry;

    /// Returns whether a client has seen a repeat after attempts with these locks and tokens.
    fn has_repeated(attempts: &[(&str, &str)]) -> bool {
        let all = Arc::<RepeatedTokens>::default();
        for (name, token) in attempts {
            let claim = Claim::new(
                LockName::new(*name).unwrap(),
                Token::from_text(*token).unwrap(),
                Expiry::new(std::time::Duration::from_secs(8)).unwrap(),
            );
            all.of(&claim, 1);
        }
        all.0.lock().has_repeated
    }

    #[test]
    fn only_the_same_token_for_the_same_lock_is_a_repeat() {
        assert!(has_repeated(&[("a", "1"), ("a", "1"), ("a", "2")]));
        assert!(!has_repeated(&[("a", "1"), ("b", "1"), ("b", "2")]));
    }
}
