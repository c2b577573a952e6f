//! Puts a guard's lease back on a server that has forgotten it (protocol §10).
//!
//! 1. The node reports a restart, a promotion or a flush. That becomes a [`Notice`].
//! 2. Each guard that the notice concerns is renewed at once.
//! 3. While the notice is open, an extension on that node is a retake, as in [`repair`](super::repair).
//!    The node's first reply closes it.
//!
//! After a flush, the client's waiters also *hold back*: they ask for no grant until the holders have had their time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::engine::Engine;
use crate::engine::holding::extend::ExtensionRequest;
use crate::engine::lock_order::Ordered;
use crate::engine::settings::AttemptConfig;
use crate::engine::state::{Inner, TokenState};
use crate::events;
use crate::node::watch::{PUT_BACK_TIME, Watcher};
use crate::node::{Claim, Extended, IfFree, Node, NodeFault, Purpose, Uptime};
use crate::protocol::server::DataLoss;
use crate::protocol::{Expiry, Instant, QuarantineMode, QuarantineRule, Token};
use crate::runtime::cold;

/// What a client's nodes have reported.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    /// The number of the latest notice.
    count: AtomicU32,
    /// For each node, the latest flush and the latest other notice.
    latest: Ordered<Vec<Notice>>,
    added: Notify,
    /// Locked while a task that renews all guards has not started. That task will see later notices too.
    pending_sweep: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Copy, Debug)]
struct Notice {
    node: usize,
    cause: DataLoss,
    number: u32,
    at: Instant,
    hold_back: HoldBack,
}

/// The latest period in which waiters ask for no grant. Only that of a flush counts.
#[derive(Clone, Copy, Debug)]
struct HoldBack {
    since: Instant,
    /// The number of the notice that has caused it.
    notice: u32,
}

/// What one guard has done about the notices.
pub(super) enum PutBacks {
    /// For each node, the number of the last notice that a put-back has answered. Usually empty.
    Answered(Vec<u32>),
    /// This client has released the lock through [`Mutex::release`](crate::Mutex::release).
    Never,
}

impl Notices {
    #[inline]
    pub(crate) fn count(&self) -> u32 {
        self.count.load(Ordering::SeqCst)
    }

    /// Waits until the count is no longer `known`, and returns it.
    pub(crate) async fn after(&self, known: u32) -> u32 {
        loop {
            // Created before the check, so that it misses no notice.
            let added = self.added.notified();
            if self.count() != known {
                return self.count();
            }
            added.await;
        }
    }

    /// Records a notice, and returns true if the waiters begin to hold back. After each such period comes one as long
    /// without, because flushes in a loop would otherwise keep them from a free lock forever.
    fn add(&self, node: usize, cause: DataLoss, at: Instant) -> bool {
        let mut latest = self.latest.lock();
        let is_replaced =
            |it: &mut Notice| it.node == node && it.cause.is_flush() == cause.is_flush();
        let earlier = latest.extract_if(.., is_replaced).next();
        let recent_hold = earlier
            .map(|it| it.hold_back)
            .filter(|it| at < it.since + PUT_BACK_TIME * 2);

        let number = self.count.fetch_add(1, Ordering::SeqCst).wrapping_add(1);
        let hold_back = recent_hold.unwrap_or(HoldBack {
            since: at,
            notice: number,
        });
        latest.push(Notice {
            node,
            cause,
            number,
            at,
            hold_back,
        });
        cause.is_flush() && recent_hold.is_none()
    }

    fn of(&self, node: usize) -> Vec<Notice> {
        let latest = self.latest.lock();
        latest
            .iter()
            .filter(|it| it.node == node)
            .copied()
            .collect()
    }
}

impl Watcher for Engine {
    fn on_data_loss(self: Arc<Self>, node: usize, cause: DataLoss) {
        let holds_waiters_back = self.notices.add(node, cause, self.clock.now());
        // Flushes in a loop would otherwise start so many sweeps that no renewal gets its turn.
        let sweep = Arc::clone(&self.notices.pending_sweep).try_lock_owned();
        let is_sweep_pending = sweep.is_err();
        if is_sweep_pending && cause.is_flush() && !holds_waiters_back {
            return;
        }

        // In a task, because the node may have locked its connections.
        cold::spawn(async move {
            drop(sweep);
            for guard in self.renewer.all_guards() {
                guard.put_back_soon(Duration::ZERO);
            }
            self.notices.added.notify_waiters();
            // A flush has removed their queue entries too.
            if let Some(listeners) = self.listeners.get().filter(|_| holds_waiters_back) {
                listeners[node].interrupted();
            }
        });
    }

    fn has_lease_on(&self, node: usize) -> bool {
        let now = self.clock.now();
        self.renewer.any(|guard| {
            guard.may_put_back()
                && guard
                    .lock()
                    .leases
                    .end_on(node)
                    .is_some_and(|end| now < end)
        })
    }

    fn lacks_quorum(&self, rule: QuarantineRule) -> bool {
        let cannot_grant = |node: &&Arc<dyn Node>| {
            let quarantine = rule.quarantine(node.server_run(), Uptime::Unbroken);
            quarantine.left().is_some() || node.connecting(None).is_some()
        };
        self.nodes.iter().filter(cannot_grant).count() > self.quorum.tolerated()
    }
}

impl Engine {
    /// Keeps the guards with `token` from putting back a lock that this client releases without them.
    pub(crate) fn never_put_back(&self, token: &Token) {
        self.renewer.for_each_guard(|guard| {
            if guard.config.claim.token == *token {
                guard.lock().renewal.put_backs = PutBacks::Never;
            }
        });
    }
}

impl TokenState {
    fn may_put_back(&self) -> bool {
        self.config.settings.quarantine_rule.mode() != QuarantineMode::Off
    }

    /// Returns true if any node has reported anything since the token was drawn.
    #[inline]
    pub(super) fn has_notices(&self) -> bool {
        self.engine.notices.count() != self.notices_before
    }

    /// Returns the cause of the notice that is open for this guard on `node`, if one is.
    ///
    /// SAFETY RULE (protocol §10): a guard that does not renew ignores a flush. That may be one of another
    /// database, and would undo a forced unlock for all the time that is left.
    fn open_notice(&self, node: usize) -> Option<DataLoss> {
        if !self.has_notices() || !self.may_put_back() {
            return None;
        }
        let answered = self.last_answered_notice(node)?;

        let (now, rule) = (
            self.engine.clock.now(),
            self.config.settings.quarantine_rule,
        );
        let is_in_quarantine = || {
            self.quarantine_of(node, rule, Uptime::Unbroken)
                .left()
                .is_some()
        };
        let is_open = |notice: &Notice| {
            let is_recent = now < notice.at + PUT_BACK_TIME;
            notice.number > answered
                && match notice.cause {
                    DataLoss::Flush => is_recent && self.config.options().renew,
                    _ => is_recent || is_in_quarantine(),
                }
        };
        let open = self.engine.notices.of(node).into_iter().filter(is_open);
        open.map(|notice| notice.cause).min()
    }

    /// Returns the number up to which notices of `node` are closed. `None` if the guard has no lease to put back there.
    fn last_answered_notice(&self, node: usize) -> Option<u32> {
        let inner = self.lock();
        let is_held = inner.deadline.is_some() && inner.leases.is_granted_on(node);
        match &inner.renewal.put_backs {
            PutBacks::Answered(numbers) if is_held => Some(
                numbers
                    .get(node)
                    .map_or_default(|it| *it)
                    .max(self.notices_before),
            ),
            PutBacks::Answered(_) | PutBacks::Never => None,
        }
    }

    pub(super) fn has_open_notice(&self) -> bool {
        self.has_notices()
            && self
                .engine
                .all_nodes()
                .any(|node| self.open_notice(node).is_some())
    }

    /// Renews the guard after `delay`, if a notice is open.
    pub(super) fn put_back_soon(self: &Arc<Self>, delay: Duration) {
        if self.has_open_notice() {
            let at = self.engine.clock.now() + delay;
            self.lock().renewal.insist_by(at);
            self.engine.renewer.reschedule(self);
        }
    }

    /// Returns the request that leaves the guard's validity where it is. The drift allowance is added, because
    /// the reply takes it off again.
    pub(super) fn config_to_put_back(&self, inner: &Inner, now: Instant) -> Option<AttemptConfig> {
        let left = inner.leases.valid_until()?.saturating_since(now);
        let with_drift = |expiry: Expiry| {
            let drift = self.config.with_expiry(expiry).ok()?.timing.drift;
            Expiry::new(left + drift.as_duration()).ok()
        };
        // Twice, because the allowance grows with the expiry.
        let expiry = with_drift(with_drift(Expiry::new(left).ok()?)?)?;
        let mut config = self.config.with_expiry(expiry).ok()?;
        config.claim.purpose = Purpose::Restate;
        Some(config)
    }

    /// Sends `extension` to node `index`. Puts the lease back if that has forgotten it, which the client
    /// may only learn with the reply.
    pub(super) async fn extend_or_put_back(
        self: &Arc<Self>,
        (index, node): (usize, &dyn Node),
        extension: &ExtensionRequest,
        claim: &Claim,
    ) -> Result<Extended, NodeFault> {
        if extension.if_free != IfFree::Leave {
            return node.extend(claim, extension.if_free).await;
        }
        let known = self.engine.notices.count();
        if self.open_notice(index).is_none() {
            let extended = node.extend(claim, IfFree::Leave).await;
            let is_refused = matches!(extended, Ok(Extended::NotHeld | Extended::HeldByAnother(_)));
            // A refusal is outdated if a notice has come during the request. Other readers, or this guard's
            // renewal, may be back by now.
            if !is_refused || self.engine.notices.count() == known {
                return extended;
            }
        }
        // Boxed, to keep the future small.
        Box::pin(self.put_back((index, node), extension, claim)).await
    }

    async fn put_back(
        self: &Arc<Self>,
        (index, node): (usize, &dyn Node),
        extension: &ExtensionRequest,
        claim: &Claim,
    ) -> Result<Extended, NodeFault> {
        let (known, now) = (self.engine.notices.count(), self.engine.clock.now());
        let cause = self.open_notice(index);
        let cause = match cause {
            // The guard refuses if it has ended meanwhile.
            Some(cause) if self.lock().leases.put_back(index, extension.number, now) => cause,
            _ => return node.extend(claim, IfFree::Leave).await,
        };

        let claim = Claim {
            purpose: Purpose::PutBack(cause),
            ..claim.clone()
        };
        let mut extended = node.extend(&claim, IfFree::Retake).await?;
        if matches!(extended, Extended::Retaken) {
            if cause == DataLoss::Fallback {
                // SAFETY RULE (protocol §5): the other server grants the lock again once its lease has expired.
                // So the lease that was put back only protects the work while that stops.
                extended = Extended::NotHeld;
            } else if !self.is_released() {
                events::put_back(&claim.name, node, cause.as_str());
            }
        }

        if let PutBacks::Answered(numbers) = &mut self.lock().renewal.put_backs {
            numbers.resize(self.engine.nodes.len(), 0);
            numbers[index] = numbers[index].max(known);
        }
        Ok(extended)
    }

    /// Returns what this waiter's request to node `index` is for. `was_queued` says that it has an entry there.
    pub(in crate::engine) fn purpose_in_queue(&self, index: usize, was_queued: bool) -> Purpose {
        if self.holds_back_after_flush(index) {
            Purpose::EnterAfterFlush
        } else if was_queued && self.config.claim.quarantine_rule.is_some() {
            Purpose::Requeue
        } else {
            Purpose::Work
        }
    }

    /// Returns true if this waiter must ask node `index` for no grant, because it was waiting when that was
    /// flushed a moment ago. It could otherwise beat the holder.
    fn holds_back_after_flush(&self, index: usize) -> bool {
        let is_held_back = |notice: Notice| {
            notice.cause.is_flush()
                && notice.hold_back.notice > self.notices_before
                && self.engine.clock.now() < notice.hold_back.since + PUT_BACK_TIME
        };
        self.has_notices()
            && self.may_put_back()
            && self.engine.notices.of(index).into_iter().any(is_held_back)
    }
}
