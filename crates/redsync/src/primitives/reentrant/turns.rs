//! Lets the nested calls of one scope work one at a time, in the order of their arrival.
//!
//! A call takes its place first, and may then have to yield to the runtime. That alone must not get
//! another call refused, so a call that cannot wait may pass it meanwhile.
//!
//! A future that is not polled keeps its turn, and the others wait forever. So the turns note
//! when their owner needs a poll, and a waiter warns if that lasts for an expiry.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Poll, Waker};

use crate::engine::state::TokenState;
use crate::events;
use crate::sync::Mutex;

/// This is no async mutex, because a scope must be able to remove a waiter that is not polled.
pub(super) struct Turns {
    lock: Arc<TokenState>,
    queue: Mutex<Queue>,
    /// Counts wakes and polls. It is odd while the call that has the turn needs a poll. It is no
    /// time, because a waker must not call the program's clock.
    steps: AtomicU32,
    has_warned: AtomicBool,
}

#[derive(Default)]
struct Queue {
    last_number: u64,
    /// The place that has the turn.
    owner: Option<u64>,
    /// The other places. The first is next.
    waiters: BTreeMap<u64, Waiter>,
}

struct Waiter {
    waker: Waker,
    /// True until it finds that another call has the turn.
    may_be_passed: bool,
}

impl Queue {
    fn is_free(&self) -> bool {
        let first = self.waiters.values().next();
        self.owner.is_none() && first.is_none_or(|waiter| waiter.may_be_passed)
    }

    /// Returns the place that has the turn, or takes it at its next poll.
    fn front(&self) -> Option<u64> {
        self.owner.or(self.waiters.keys().next().copied())
    }

    /// Gives the turn to a place, if that is waiting.
    fn admit(&mut self, number: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&number)?;
        self.owner = Some(number);
        Some(waiter)
    }
}

impl Turns {
    pub(super) fn new(lock: &Arc<TokenState>) -> Arc<Self> {
        Arc::new(Self {
            lock: Arc::clone(lock),
            queue: Mutex::default(),
            steps: AtomicU32::new(0),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Takes the turn, unless another call has it or has had to wait for it.
    pub(super) fn try_take(self: &Arc<Self>) -> Option<Place> {
        let mut queue = self.queue.lock();
        let place = queue.is_free().then(|| self.add_place(&mut queue))?;
        queue.admit(place.number);
        Some(place)
    }

    /// Takes a place behind all earlier callers.
    pub(super) fn queue_up(self: &Arc<Self>) -> Place {
        self.add_place(&mut self.queue.lock())
    }

    /// Waits until the place with `number` has the turn, or is dropped.
    pub(super) async fn wait(&self, number: u64) {
        let waiting = poll_fn(|context| {
            let mut queue = self.queue.lock();
            let is_free = queue.is_free();
            let (polled, previous) = if queue.front() == Some(number) {
                (Poll::Ready(()), queue.admit(number).map(|it| it.waker))
            } else if let Some(waiter) = queue.waiters.get_mut(&number) {
                waiter.may_be_passed &= is_free;
                let previous = std::mem::replace(&mut waiter.waker, context.waker().clone());
                (Poll::Pending, Some(previous))
            } else {
                return Poll::Ready(());
            };

            // Dropping a waker may drop a task that has a place.
            drop(queue);
            drop(previous);
            polled
        });
        tokio::select! {
            biased;
            () = waiting => {}
            never = self.warn_of_stall() => match never {},
        }
    }

    pub(super) fn record_wake(&self) {
        self.steps.fetch_or(1, Ordering::Relaxed);
    }

    pub(super) fn record_poll(&self) {
        let next_even = |steps: u32| Some((steps | 1).wrapping_add(1));
        _ = self
            .steps
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, next_even);
    }

    fn add_place(self: &Arc<Self>, queue: &mut Queue) -> Place {
        queue.last_number += 1;
        // Under a read lock, all nested calls read, so all may work at once. Under a write lock,
        // even a reader needs the turn, because it may nest a writer.
        if !self.lock.config.settings.is_shared {
            let waiter = Waiter {
                waker: Waker::noop().clone(),
                may_be_passed: queue.is_free(),
            };
            queue.waiters.insert(queue.last_number, waiter);
        }
        Place {
            turns: Arc::clone(self),
            number: queue.last_number,
        }
    }

    async fn warn_of_stall(&self) -> Infallible {
        let (clock, expiry) = (&self.lock.engine.clock, self.lock.expiry().as_duration());
        let steps = || self.steps.load(Ordering::Relaxed);
        loop {
            let before = steps();
            let is_stalled = || before % 2 == 1 && steps() == before;
            // In two halves, so that the owner gets a poll in between if the whole task was held up.
            clock.sleep(expiry / 2).await;
            if is_stalled() {
                clock.sleep(expiry / 2).await;
            }
            if is_stalled() {
                break;
            }
        }

        if !self.has_warned.swap(true, Ordering::Relaxed) {
            events::turn_is_stalled(&self.lock.config.claim.name);
        }
        pending().await
    }
}

/// A call's place in the queue. Dropping it passes the turn on, or ends the call's wait.
pub(super) struct Place {
    turns: Arc<Turns>,
    pub(super) number: u64,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queue = self.turns.queue.lock();
        let was_in_front = queue.front() == Some(self.number);
        queue.owner.take_if(|owner| *owner == self.number);
        let own = queue.waiters.remove(&self.number);
        let to_wake = if was_in_front {
            // From now on, it is the next owner that needs a poll.
            self.turns.record_poll();
            self.turns.record_wake();
            let next = queue.waiters.values_mut().next();
            next.map(|next| std::mem::replace(&mut next.waker, Waker::noop().clone()))
        } else {
            own.map(|own| own.waker)
        };

        drop(queue);
        if let Some(waker) = to_wake {
            waker.wake();
        }
    }
}
