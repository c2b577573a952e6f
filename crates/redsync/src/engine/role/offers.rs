//! Offers a semaphore's free slots to its waiters (protocol §15).
//!
//! One node, the *dispatcher*, matches the slots with the callers that queue for the *door*, the
//! lock of the semaphore's own name. An *offer* names slots that may be free. The dispatcher
//! reserves each free one for the door's holder, and passes the door to the next caller.
//!
//! The dispatcher is the node that has known the semaphore longest, so clients choose the same one,
//! and never one that has just lost its data. A client passes over a node that it finds slow. The
//! dispatcher only advises: a caller still acquires its [reserved](super::reservation) slot on a
//! majority.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Waker};
use std::time::Duration;

use tokio::sync::Notify;

use crate::engine::lock_order::Ordered;
use crate::engine::queue::waiters::Waiters;
use crate::node::{Offer, Offered};
use crate::protocol::{Expiry, Fence, Instant, LockName, Slots};
use crate::random;

/// Sends one client's offers for one semaphore. Its calls and permits share it.
#[derive(Debug)]
pub(crate) struct Offers {
    pub(super) waiters: Arc<Waiters>,
    pub(super) door: LockName,
    pub(super) slots: Slots,
    created: Instant,
    /// One for each node. `None` until the node has answered or failed.
    candidates: Ordered<Vec<Option<Candidate>>>,
    /// Wakes the searches that wait for a candidate.
    candidate_added: Notify,
    /// Locked while all slots are on offer. In a rush, every caller would send such an offer.
    full_search: tokio::sync::Mutex<()>,
    /// Locked while a caller that has lost its reservation waits for all slots.
    pub(crate) all_queues: tokio::sync::Mutex<()>,
    seems_full: AtomicBool,
    /// How many callers of this client accept offers.
    pub(super) inboxes: AtomicUsize,
    /// The time and the expiry of this client's last renewal of the capacity lease, which records
    /// the number of slots on the nodes.
    last_renewal: Ordered<Option<(Instant, Expiry)>>,
}

/// A node's fitness as the dispatcher. The lowest is chosen.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    is_failing: bool,
    /// The counter of the capacity lease. It starts at the node's clock, and then stays.
    epoch: Fence,
    last_reply: Instant,
}

impl Offers {
    /// Returns the client's instance for the semaphore `door`.
    pub(crate) fn of(waiters: &Arc<Waiters>, door: &LockName, slots: Slots) -> Arc<Self> {
        let mut all = waiters.roles.offers.lock();
        let known = all.entry((door.clone(), slots)).or_default();
        known.upgrade().unwrap_or_else(|| {
            let offers = Arc::new(Self {
                waiters: Arc::clone(waiters),
                door: door.clone(),
                slots,
                created: waiters.engine.clock.now(),
                candidates: Ordered::new(vec![None; waiters.engine.nodes.len()]),
                candidate_added: Notify::new(),
                full_search: tokio::sync::Mutex::default(),
                all_queues: tokio::sync::Mutex::default(),
                seems_full: AtomicBool::new(false),
                inboxes: AtomicUsize::new(0),
                last_renewal: Ordered::default(),
            });
            *known = Arc::downgrade(&offers);
            offers
        })
    }

    /// Records that node `index` has answered in `epoch`.
    pub(crate) fn record_epoch(&self, index: usize, epoch: Fence) {
        let candidate = Candidate {
            is_failing: false,
            epoch,
            last_reply: self.waiters.engine.clock.now(),
        };
        self.candidates.lock()[index] = Some(candidate);
        self.candidate_added.notify_waiters();
    }

    /// Records that node `index` has failed a request. `sent` is when it was sent. If it has
    /// answered another one since, it is merely slow, and is not marked as failing. Otherwise this
    /// client would choose a new dispatcher while others keep the old one, and the two could
    /// reserve one slot for two callers.
    pub(crate) fn record_failure(&self, index: usize, sent: Instant) {
        let mut all = self.candidates.lock();
        let candidate = all[index].get_or_insert(Candidate {
            is_failing: true,
            epoch: Fence::MAX,
            last_reply: sent,
        });
        candidate.is_failing |= candidate.last_reply <= sent;
        drop(all);
        self.candidate_added.notify_waiters();
    }

    /// Records that a majority has renewed the capacity lease. `sent` is when the request was sent.
    pub(crate) fn record_renewal(&self, sent: Instant, expiry: Expiry) {
        *self.last_renewal.lock() = Some((sent, expiry));
    }

    /// Returns until when that renewal lasts.
    pub(crate) fn capacity_ends(&self) -> Option<Instant> {
        self.last_renewal
            .lock()
            .map(|(sent, expiry)| sent + expiry.as_duration())
    }

    /// Returns that record. `None` if a node fails, and so may have lost the lease.
    pub(crate) fn last_renewal(&self) -> Option<(Instant, Expiry)> {
        let last = *self.last_renewal.lock();
        let all = self.candidates.lock();
        last.filter(|_| all.iter().flatten().all(|it| !it.is_failing))
    }

    /// Returns the dispatcher's index and epoch, once a node has answered.
    pub(super) fn dispatcher(&self) -> Option<(usize, Fence)> {
        let all = self.candidates.lock();
        let known = all
            .iter()
            .enumerate()
            .filter_map(|(index, it)| Some((index, (*it)?)));
        let engine = &self.waiters.engine;
        let (index, best) = known
            .min_by_key(|(index, it)| (it.is_failing, engine.is_straggler(*index), it.epoch))?;
        Some((index, best.epoch))
    }

    /// Returns the node whose reply a request for a slot awaits, even after a majority has granted.
    ///
    /// With few slots, the door's holder asks for them itself while it still accepts offers.
    /// Without this wait, caller A could win a slot on the other nodes and release the door. The
    /// dispatcher, where the slot is still free, reserves it for B. B leaves the door for a slot
    /// that A holds, and later callers overtake B.
    pub(crate) fn awaited_node(&self) -> Option<usize> {
        let may_race = self.slots.number() <= FEW_SLOTS && self.inboxes.load(Ordering::Relaxed) > 0;
        let (index, _) = may_race.then(|| self.dispatcher())??;
        Some(index)
    }

    /// Waits for the `reply` of the [awaited node](Self::awaited_node), if there is one. A dispatcher
    /// that takes much longer than usual is passed over, so that it delays only one caller.
    pub(crate) async fn wait_for_dispatcher<R: Future>(&self, reply: impl FnOnce(usize) -> R) {
        let Some(index) = self.awaited_node() else {
            return;
        };

        let engine = &self.waiters.engine;
        let now = engine.clock.now();
        let limit = (self.time_step() * PATIENCE_STEPS).max(MIN_DISPATCHER_WAIT);
        if engine.timeout(limit, reply(index)).await.is_none() {
            self.record_failure(index, now);
        }
    }

    /// Returns true if the dispatcher takes offers.
    pub(crate) fn are_taken(&self) -> bool {
        let engine = &self.waiters.engine;
        let (index, epoch) = self.dispatcher().unwrap_or((0, Fence::MAX));
        Offer::new(self.door.clone(), epoch, [])
            .is_ok_and(|offer| engine.nodes[index].offer(&engine.client, &offer).is_some())
    }

    /// Returns true if the last offer has left callers waiting. New ones then need not search.
    pub(crate) fn seems_full(&self) -> bool {
        self.seems_full.load(Ordering::Relaxed)
    }

    /// Offers `count` random slots for a waiter. Returns false if the dispatcher has not taken the
    /// offer.
    pub(crate) async fn search(self: Arc<Self>, count: usize) -> bool {
        // The best candidate may be the last to answer.
        let engine = &self.waiters.engine;
        let end = self.created + self.time_step() * PATIENCE_STEPS;
        loop {
            // Created before the check, so that it misses no candidate.
            let added = self.candidate_added.notified();
            let are_all_known = self.candidates.lock().iter().all(Option::is_some);
            if are_all_known || engine.timeout_at(Some(end), added).await.is_none() {
                break;
            }
        }

        self.offer(None, count).await
    }

    /// Offers a slot whose release has just been sent to the dispatcher. The first poll happens
    /// here, so that both requests travel together, and no try takes the slot between them.
    pub(super) fn offer_released(self: &Arc<Self>, slot: Option<u32>) {
        let offers = Arc::clone(self);
        let mut offering = Box::pin(async move { _ = offers.offer(slot, SPARE_SLOTS).await });
        if offering
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
        {
            self.waiters.engine.tasks.run_cold(offering);
        }
    }

    /// Offers the `released` slot and `count` random ones. If some of those were free while callers
    /// waited, there are probably more, so it then offers all.
    async fn offer(&self, released: Option<u32>, count: usize) -> bool {
        // A caller that has left the door must not get a reservation.
        let engine = &self.waiters.engine;
        if let Some(sent) = engine.pending_releases.sent(&self.door) {
            engine.timeout(MIN_STEP, sent).await;
        }

        let Some(Offered::Reserved { slots, wants_more }) = self.send(released, count).await else {
            return false;
        };
        if wants_more
            && slots > usize::from(released.is_some())
            && count < self.number()
            && let Ok(_only) = self.full_search.try_lock()
        {
            self.send(None, self.number()).await;
        }
        true
    }

    async fn send(&self, released: Option<u32>, count: usize) -> Option<Offered> {
        let engine = &self.waiters.engine;
        let (index, epoch) = self.dispatcher()?;
        let chosen = random::sample(self.number(), count.min(self.number()));
        let slots = released
            .into_iter()
            .chain(chosen.into_iter().map(|slot| slot as u32));
        let offer = Offer::new(self.door.clone(), epoch, slots).ok()?;

        let sent = engine.clock.now();
        let answer = engine.nodes[index].offer(&engine.client, &offer)?;
        let offered = engine.timeout_at(Some(sent + TIMEOUT), answer).await;
        let offered = offered.and_then(Result::ok);
        match offered {
            Some(Offered::Reserved { wants_more, .. }) => {
                self.seems_full.store(wants_more, Ordering::Relaxed);
            }
            _ => self.record_failure(index, sent),
        }
        offered
    }

    /// Returns the unit for waits: a round trip to the dispatcher and a majority, but at least
    /// [`MIN_STEP`]. It is zero if the nodes answer at once, because a test's clock may never move.
    pub(crate) fn time_step(&self) -> Duration {
        let engine = &self.waiters.engine;
        let mut all: Vec<_> = engine.latencies.iter().map(|it| it.round_trip()).collect();
        let dispatcher = self.dispatcher().map_or_default(|(index, _)| all[index]);
        all.sort_unstable();

        match all[engine.quorum.majority() - 1].max(dispatcher) {
            round_trip if round_trip.as_micros() > 1 => round_trip.max(MIN_STEP),
            _ => Duration::ZERO,
        }
    }

    const fn number(&self) -> usize {
        self.slots.number() as usize
    }
}

impl Drop for Offers {
    fn drop(&mut self) {
        let key = (self.door.clone(), self.slots);
        let mut all = self.waiters.roles.offers.lock();
        // A new call may have replaced the entry.
        if all.get(&key).map(Weak::strong_count) == Some(0) {
            all.remove(&key);
        }
    }
}

/// With up to this many slots, the door's holder enters all their queues at once. That is cheap, and
/// a handover there takes one round trip instead of two.
pub(crate) const FEW_SLOTS: u32 = 4;

/// How many random slots are offered with a released one. This finds those that became free while
/// nobody waited.
const SPARE_SLOTS: usize = 3;

const MIN_STEP: Duration = Duration::from_millis(10);

/// How many round trips a caller waits for a node whose reply it would like to have.
const PATIENCE_STEPS: u32 = 4;

/// A busy machine may not run a healthy server for tens of milliseconds.
const MIN_DISPATCHER_WAIT: Duration = Duration::from_millis(150);

/// The timeout of an offer. It is long, because no lease depends on the reply.
const TIMEOUT: Duration = Duration::from_secs(2);
