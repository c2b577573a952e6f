//! Acquires one permit with the help of the *dispatcher*, the one node that matches free slots with
//! waiting callers (protocol §15). Clients *offer* it slots that may be free. It answers with a
//! *reservation*: a slot's lease on that node alone, which is not yet a permit.
//!
//! The caller queues as usual at the *door*, the lock of the semaphore's own name. When the
//! dispatcher reserves a slot for it, a task acquires that slot, and the caller leaves the door. If
//! no reservation comes, the caller goes on to the queues of all slots.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use tokio::task::JoinSet;
use tracing::Instrument;

use super::{MAX_DOOR_EXPIRY, PermitAcquisition, result_of, wait_for_slot};
use crate::admin::inspect::LockState;
use crate::engine::role::Role;
use crate::engine::role::offers::{FEW_SLOTS, Offers};
use crate::engine::role::reservation::{Inbox, Reservation};
use crate::engine::settings::Settings;
use crate::error::Error;
use crate::lock::guard::Guard;
use crate::node::{Grant, Succession};
use crate::primitives::guards::Guards;
use crate::primitives::multi_lock_call::MultiLockCall;
use crate::protocol::Slots;

impl PermitAcquisition {
    /// SAFETY RULE (protocol §15): a reservation takes the door away, and only the door's holder
    /// may wait for several slots. So only a caller of one permit accepts a reservation.
    pub(super) fn accepts_offers(&self) -> bool {
        self.permits == 1 && self.slot.options.succession == Succession::HandOver
    }

    /// Returns how long the door's holder waits for a reservation: about as many round trips as it
    /// takes requests to enter the queues of all slots. `None` if it enters them at once, because
    /// they are few, or because no reservation can come.
    fn time_for_offers(&self) -> Option<Duration> {
        let steps = self.slots.number().saturating_sub(FEW_SLOTS).min(MAX_STEPS);
        if steps == 0 || !self.accepts_offers() {
            return None;
        }
        let step = self.offers.time_step();
        let limit = self.call.deadline.map_or(Duration::MAX, |deadline| {
            deadline.saturating_since(self.call.began)
        });

        // Only the queues miss no slot, so they get half of the limit. With a minimum hold, slots
        // expire, and nobody offers them.
        let time = match self.slot.options.hold_at_least {
            Some(_) => Duration::ZERO,
            None => (step * steps).min(limit / 2),
        };
        self.offers.are_taken().then_some(time)
    }

    /// Returns true if a caller whose first attempt has got only the door should queue again, with
    /// a token that accepts offers.
    pub(super) fn is_worth_queueing_again(&self) -> bool {
        self.time_for_offers().is_some()
            && self.call.time_left() >= self.offers.time_step() * MIN_STEPS
    }

    /// Queues at the door with a token that accepts offers.
    pub(super) async fn queue_for_offers(&self) -> Result<Guards, Error> {
        let (inbox, reserved) = Inbox::open(&self.offers);
        let mut door = Settings::clone(&self.door);
        door.role = Role::Door {
            call: Arc::clone(&self.call.unfinished),
            slot: Arc::clone(&self.slot),
            inbox: Some(Arc::clone(&inbox)),
        };

        // Slots that are free already would not be offered by any release.
        let searching = async {
            if !self.offers.seems_full() {
                self.search(FIRST_SEARCH).await;
            }
            pending::<()>().await;
        };

        // A task, so that the caller gets its slot even if the program polls it late.
        let (has_entered, entered) = oneshot::channel();
        let taker = ReservationTaker {
            call: self.call.clone(),
            offers: Arc::clone(&self.offers),
            slot: Arc::clone(&self.slot),
            slots: self.slots,
        };
        let mut taking = JoinSet::new();
        taking.spawn(taker.run(reserved, has_entered).in_current_span());

        // The caller keeps the door on the other nodes until it is in the slot's queue. Otherwise the next
        // caller could take the slot there.
        let at_door = async {
            match self.queue_at(Arc::new(door)).await {
                Err(_) if inbox.is_served() => pending().await,
                held => held.inspect(|_| inbox.record_permit()),
            }
        };
        tokio::select! {
            biased;
            held = at_door => return held,
            _ = entered => {}
            never = searching => never,
        }

        let (guard, reservation) = result_of(taking.join_next().await)?;
        reservation.record_permit(&guard.state, self.call.began);
        Ok(Guards::from(guard))
    }

    /// Lets the holder of `door` wait for a reservation. Meanwhile it searches for slots that
    /// nobody has offered, such as expired ones. Returns true if the last search found none.
    pub(super) async fn wait_for_offers(&self, door: &Guard) -> Result<bool, Error> {
        // The caller has a reservation already, and drops this future when it uses that.
        if door.state.config.settings.role.is_obsolete() {
            return pending().await;
        }
        // A token that names no recipient gets no offers.
        let Some(time) = door.token().recipient().and(self.time_for_offers()) else {
            return Ok(false);
        };
        let (engine, clock) = (&self.call.engine, &self.call.engine.clock);
        let (began, step) = (clock.now(), self.offers.time_step());

        let searching = async {
            let schedule = SearchSchedule { step, time };
            let mut next = began + schedule.first(began.saturating_since(self.call.began));
            loop {
                // A slot that is found later than this comes too late.
                let last_chance = self
                    .call
                    .deadline
                    .map(|deadline| deadline - step * LAST_CHANCE_STEPS);
                next = last_chance
                    .filter(|last| clock.now() < *last)
                    .map_or(next, |last| next.min(last));
                if clock.now() < next {
                    clock.sleep_until(next).await;
                }

                let timeout = (self.call.time_left() / 2)
                    .max(step * SEARCH_STEPS)
                    .min(self.slot.timeout());
                let search = engine.timeout(timeout, self.search(usize::MAX));
                let has_searched = search.await == Some(true);

                let waited = clock.now().saturating_since(began);
                if !has_searched || waited >= time {
                    return has_searched;
                }
                next = began + schedule.next_after(waited);
            }
        };

        // A caller near its limit does not go on to the queues. Under overload, every holder of the
        // door is such a caller, and their requests would swamp the clients.
        tokio::select! {
            biased;
            () = engine.wait_for_shutdown() => Err(Error::ShutDown),
            _ = door.lost() => Ok(false),
            ended = engine.timeout_at(self.call.deadline, searching) => ended.ok_or_else(|| self.taken()),
        }
    }

    /// Offers `count` slots in a task of its own, because a reservation ends the caller's wait.
    async fn search(&self, count: usize) -> bool {
        let (sender, has_searched) = oneshot::channel();
        let search = Arc::clone(&self.offers).search(count);
        self.call
            .engine
            .tasks
            .run_uncounted(async move { _ = sender.send(search.await) });
        has_searched.await == Ok(true)
    }
}

/// When the door's holder searches for free slots, counted from when it got the door.
struct SearchSchedule {
    /// A round trip.
    step: Duration,
    /// When the last search starts.
    time: Duration,
}

impl SearchSchedule {
    /// After a long time `in_queue`, the semaphore is probably full, and a release comes first.
    fn first(&self, in_queue: Duration) -> Duration {
        if in_queue > self.step * SEARCH_STEPS {
            self.step.min(self.time)
        } else {
            Duration::ZERO
        }
    }

    /// Each pause is half as long as the wait so far.
    fn next_after(&self, waited: Duration) -> Duration {
        let pause = (waited / 2).clamp(self.step, self.step * SEARCH_STEPS);
        self.time.min(waited + pause)
    }
}

/// Turns one caller's reservation into a permit.
struct ReservationTaker {
    call: MultiLockCall,
    offers: Arc<Offers>,
    slot: Arc<Settings>,
    slots: Slots,
}

impl ReservationTaker {
    /// Waits for a reservation, and acquires its slot. If the dispatcher was wrong, the caller has
    /// left the door nevertheless. It then keeps its turn by waiting for the other slots too, with
    /// its ticket, which orders it in every queue.
    async fn run(
        self,
        reserved: oneshot::Receiver<Reservation>,
        has_entered: oneshot::Sender<()>,
    ) -> Result<(Guard, Reservation), Error> {
        let Ok(mut reservation) = reserved.await else {
            // The caller has returned.
            return pending().await;
        };

        let grant = reservation.grant.clone();
        // `biased` polls this second, so the caller enters the slot's queue first. Releasing the
        // reservation then hands it the slot. If a rival gets it, the caller waits for any slot.
        let handing_over = async {
            reservation.release();
            _ = has_entered.send(());
            self.wait_for_rival(&grant).await;
            self.wait_for_any_slot().await
        };
        // Boxed, to keep the task small while it waits for a reservation.
        let granted = Box::pin(async {
            tokio::select! {
                biased;
                granted = wait_for_slot(&self.call, &self.slot, grant.name.clone()) => granted,
                granted = handing_over => granted,
            }
        });
        Ok((granted.await?, reservation))
    }

    /// Waits in the queues of all slots. There it may take the reservations of later callers. Each
    /// of those would then enter all queues too, and take further reservations. So only one caller
    /// of a client does this at a time.
    async fn wait_for_any_slot(&self) -> Result<Guard, Error> {
        let _turn = self.offers.all_queues.lock().await;
        let names = self.slot.name.slots(self.slots)?;
        let waits = names
            .into_iter()
            .map(|name| wait_for_slot(&self.call, &self.slot, name).in_current_span());
        let mut waits: JoinSet<_> = waits.collect();
        result_of(waits.join_next().await)
    }

    /// Completes when another caller holds the slot of `reservation`. A delay alone proves nothing:
    /// on a slow machine, or after a restart, all callers would enter all queues.
    async fn wait_for_rival(&self, reservation: &Grant) {
        let Grant { name, token, .. } = reservation;
        let engine = &self.call.engine;
        let mut pause = (self.offers.time_step() * 2).max(engine.yield_delay());
        let mut was_contended = false;
        loop {
            engine.clock.sleep(pause).await;
            pause = (pause * 2).min(MAX_DOOR_EXPIRY);

            let reading = engine
                .read_states(vec![name.clone()], self.slot.timeout())
                .await;
            let has_rival = match &reading.states[0] {
                LockState::Held(holder) => {
                    holder.token() != token.as_str()
                        && !self.call.waiters.is_waiting(name, holder.token())
                }
                // While a node is down, one stale lease is enough to block the slot.
                LockState::Contended => std::mem::replace(&mut was_contended, true),
                _ => false,
            };
            if has_rival {
                return;
            }
        }
    }
}

/// How many slots a caller offers when it enters the door's queue.
const FIRST_SEARCH: usize = 8;

/// How many round trips it may take to queue again and get a reservation, on a new connection.
const MIN_STEPS: u32 = 8;

/// The longest wait for a reservation, in round trips.
const MAX_STEPS: u32 = 64;

/// How many round trips a search may take. It is also the longest pause between two.
const SEARCH_STEPS: u32 = 4;

/// How many round trips it takes to find a slot and acquire it.
const LAST_CHANCE_STEPS: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_become_rarer_up_to_a_limit() {
        let ms = Duration::from_millis;
        let schedule = SearchSchedule {
            step: ms(10),
            time: ms(200),
        };

        assert_eq!([40, 41].map(|it| schedule.first(ms(it))), [0, 10].map(ms));
        for (waited, next) in [(0, 10), (20, 30), (60, 90), (100, 140), (190, 200)] {
            assert_eq!(schedule.next_after(ms(waited)), ms(next));
        }
    }
}
