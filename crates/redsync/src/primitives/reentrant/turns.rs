//! Lets the nested calls of one scope work one at a time, in the order of their arrival.
//!
//! A future that is not polled keeps its turn, and the others wait forever. So the turns note
//! when their owner needs a poll, and a waiter warns if that lasts for an expiry.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use crate::engine::state::TokenState;
use crate::events;
use crate::sync::Mutex;

/// This is no async mutex, because a scope must be able to remove a waiter that is not polled.
pub(super) struct Turns {
    lock: Arc<TokenState>,
    queue: Mutex<Queue>,
    progress: Mutex<Progress>,
    has_warned: AtomicBool,
}

/// How far the call that has the turn has got. It has no time, because a waker must not call the program's clock.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    polls: u32,
    needs_poll: bool,
}

#[derive(Default)]
struct Queue {
    last_number: u64,
    /// The first place has the turn.
    places: BTreeMap<u64, Waker>,
}

impl Queue {
    fn is_waiting(&self, number: u64) -> bool {
        self.places.contains_key(&number) && self.places.keys().next() != Some(&number)
    }
}

impl Turns {
    pub(super) fn new(lock: &Arc<TokenState>) -> Arc<Self> {
        Arc::new(Self {
            lock: Arc::clone(lock),
            queue: Mutex::default(),
            progress: Mutex::default(),
            has_warned: AtomicBool::new(false),
        })
    }

    /// Takes the turn, unless another call has it.
    pub(super) fn try_take(self: &Arc<Self>) -> Option<Place> {
        let mut queue = self.queue.lock();
        queue.places.is_empty().then(|| self.add_place(&mut queue))
    }

    /// Takes a place behind all earlier callers.
    pub(super) fn queue_up(self: &Arc<Self>) -> Place {
        self.add_place(&mut self.queue.lock())
    }

    /// Waits until the place with `number` has the turn, or is dropped.
    pub(super) async fn wait(&self, number: u64) {
        let waiting = poll_fn(|context| {
            let mut queue = self.queue.lock();
            if !queue.is_waiting(number) {
                return Poll::Ready(());
            }
            let previous = queue.places.insert(number, context.waker().clone());

            // Dropping a waker may drop a task that has a place.
            drop(queue);
            drop(previous);
            Poll::Pending
        });
        tokio::select! {
            biased;
            () = waiting => {}
            never = self.warn_of_stall() => never,
        }
    }

    /// Returns the number of the place that has the turn.
    pub(super) fn owner(&self) -> Option<u64> {
        self.queue.lock().places.keys().next().copied()
    }

    pub(super) fn record_wake(&self) {
        self.progress.lock().needs_poll = true;
    }

    pub(super) fn record_poll(&self) {
        let progress = &mut *self.progress.lock();
        progress.polls = progress.polls.wrapping_add(1);
        progress.needs_poll = false;
    }

    fn add_place(self: &Arc<Self>, queue: &mut Queue) -> Place {
        queue.last_number += 1;
        // Under a read lock, all nested calls read, so all may work at once. Under a write lock,
        // even a reader needs the turn, because it may nest a writer.
        if !self.lock.config.settings.is_shared {
            queue
                .places
                .insert(queue.last_number, Waker::noop().clone());
        }
        Place {
            turns: Arc::clone(self),
            number: queue.last_number,
        }
    }

    async fn warn_of_stall(&self) -> ! {
        let (clock, expiry) = (&self.lock.engine.clock, self.lock.expiry().as_duration());
        let progress = || *self.progress.lock();
        loop {
            let before = progress();
            let is_stalled = || before.needs_poll && progress() == before;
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
        let was_waiting = queue.is_waiting(self.number);
        let own = queue.places.remove(&self.number);
        let to_wake = if was_waiting {
            own
        } else {
            // From now on, it is the next owner that needs a poll.
            self.turns.record_poll();
            self.turns.record_wake();
            let next = queue.places.values_mut().next();
            next.map(|waker| std::mem::replace(waker, Waker::noop().clone()))
        };

        drop(queue);
        if let Some(waker) = to_wake {
            waker.wake();
        }
    }
}
