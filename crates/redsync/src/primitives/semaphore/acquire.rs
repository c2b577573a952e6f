//! Acquires a semaphore's slots (protocol §15).
//!
//! A caller first takes the *door*, the lock of the semaphore's own name. While it holds the door,
//! it collects free slots, and then it releases the door. So callers get slots in the order of
//! arrival, and two callers never wait for each other's slots.
//!
//! That admits one caller at a time. So most callers of one permit get it by [`reserved`] instead.
//! There, clients *offer* slots to one node, the *dispatcher*, which reserves each free one for the
//! next caller at the door.

mod reserved;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinError, JoinSet};
use tracing::Instrument;

use super::capacity::CapacityLease;
use crate::admin::inspect::LockState;
use crate::random;

use crate::engine::caller::Caller;
use crate::engine::role::Role;
use crate::engine::role::offers::Offers;
use crate::engine::settings::Settings;
use crate::error::{Error, ErrorKind, Operation};
use crate::lock::acquire::{Acquiring, SplitVote, try_once};
use crate::lock::fenced::MaybeFence;
use crate::lock::guard::Guard;
use crate::lock::mutex::Mutex;
use crate::options::LockOptions;
use crate::primitives::guards::{Guards, join_all};
use crate::primitives::multi_lock_call::MultiLockCall;
use crate::protocol::{Holder, Instant, InvalidOption, LockName, Slots};
use crate::wait::{TryLimit, WaitLimit, WaitMode};

/// One call for permits.
pub(super) struct PermitAcquisition {
    call: MultiLockCall,
    slots: Slots,
    permits: usize,
    capacity: CapacityLease,
    offers: Arc<Offers>,
    door: Arc<Settings>,
    /// The settings that all slots share. They carry the semaphore's name.
    slot: Arc<Settings>,
    acquiring: Acquiring,
    /// True if the caller does not queue. It must then resolve split votes by retrying.
    is_try: bool,
}

impl PermitAcquisition {
    /// Begins a call for `permits` of `slots`. `mutex` provides the semaphore's name and options.
    pub(super) fn begin(
        mutex: &Mutex<impl MaybeFence>,
        caller: Option<Caller>,
        slots: u32,
        permits: u32,
    ) -> Result<Self, Error> {
        let slots = Slots::new(slots)?;
        if !(1..=slots.number()).contains(&permits) {
            let reason = format!(
                "{permits} is not between 1 and the number of slots, {}",
                slots.number()
            );
            return Err(InvalidOption::new("permits", reason).into());
        }

        let mut options = mutex.options.clone();
        let call = MultiLockCall::begin(&mutex.redsync.waiters, caller, &mut options)?;
        let mut slot = mutex.checked(options.clone())?;

        // The door is renewed without limit and released without delay, and a caller that loses it
        // just starts again. So its expiry can be short, which limits how long a crashed caller
        // blocks the others.
        let is_short = slot.expiry() <= MAX_DOOR_EXPIRY;
        let door = LockOptions {
            expiry: if is_short {
                options.expiry
            } else {
                MAX_DOOR_EXPIRY
            },
            // Keeps the request timeout the same as for a slot.
            timeout_factor: if is_short {
                options.timeout_factor
            } else {
                Some(slot.timeout().div_duration_f64(MAX_DOOR_EXPIRY))
            },
            on_lost: None,
            renew: true,
            max_hold: None,
            hold_at_least: None,
            lock_delay: None,
            ..options
        };

        let mut door = mutex.checked(door)?;
        door.is_fenced = false;
        door.chosen_expiry = slot.expiry();

        let offers = Offers::of(&call.waiters, &slot.name, slots);
        let capacity = CapacityLease::new(&slot, &offers, slots)?;
        slot.role = Role::Slot {
            call: Arc::clone(&call.unfinished),
            offers: Arc::clone(&offers),
            capacity: Arc::new(capacity.claim()),
        };

        let slot = Arc::new(slot);
        door.role = Role::Door {
            call: Arc::clone(&call.unfinished),
            slot: Arc::clone(&slot),
            inbox: None,
        };

        // Fails if the semaphore's name is too long to derive the names of its slots.
        slot.name.slot(Slots::MOST)?;

        let acquiring = Acquiring::begin(&call.engine, &slot.name, call.began);
        Ok(Self {
            call,
            slots,
            permits: permits as usize,
            capacity,
            offers,
            door: Arc::new(door),
            slot,
            acquiring,
            is_try: false,
        })
    }

    /// Waits for the permits.
    pub(super) async fn acquire(self) -> Result<Guards, Error> {
        match self.slot.wait_mode {
            WaitMode::InQueue => {}
            WaitMode::Polling(_) if self.slot.limit == WaitLimit::Tries(1) => {
                return self.try_acquire().await;
            }
            WaitMode::Polling(_) => {
                let reason = "callers of a semaphore wait in the queue";
                return self.end(Err(InvalidOption::new("wait", reason)
                    .with_fix("set a time limit, or use acquire_now or try_run")
                    .into()));
            }
        }

        loop {
            let collecting = self.with_capacity_lease(self.collect(), self.call.deadline);
            match collecting.await {
                // A slot has lapsed while the call was not polled.
                Ok(held) if !held.is_valid() && !self.call.time_left().is_zero() => {}
                collected => return self.end(collected),
            }
        }
    }

    /// Takes free slots, without waiting. This needs no door: while others wait for slots, each is
    /// taken or reserved.
    pub(super) async fn try_acquire(mut self) -> Result<Guards, Error> {
        self.is_try = true;
        self.call.only_try();

        let tried = self
            .with_capacity_lease(self.take_free(), Some(self.call.began))
            .await;
        self.end(tried)
    }

    /// Runs `collecting` while it acquires and renews the capacity lease, which records the number
    /// of slots on the nodes. Fails if the semaphore is in use with a different number of slots.
    async fn with_capacity_lease(
        &self,
        collecting: impl Future<Output = Result<Guards, Error>> + Send,
        deadline: Option<Instant>,
    ) -> Result<Guards, Error> {
        let span = tracing::debug_span!("acquire", semaphore = %crate::events::EscapedName(&self.slot.name));
        let both = async {
            let engine = &self.call.engine;
            let now = engine.clock.now();

            // Under overload, most waiters give up. A renewal for each would take the processor
            // from those that are served. So a waiter acts as if it had made the last one.
            let may_share = !self.is_try && self.call.waiters.is_overloaded(&self.door.name, now);
            let shared = self.capacity.fresh_renewal(now).filter(|_| may_share);
            let renewing = async {
                match shared {
                    Some(_) => Ok(()),
                    None => self.capacity.renew(engine, deadline, self.call.limit).await,
                }
            };
            tokio::select! {
                biased;
                both = Self::join_with_lease(collecting, renewing) => both,
                error = self.capacity.keep_alive(engine, shared.unwrap_or(now)) => Err(error),
            }
        };
        self.call
            .unfinished
            .run(Box::pin(both.instrument(span)))
            .await
    }

    /// Waits for both the slots and the capacity lease.
    async fn join_with_lease(
        collecting: impl Future<Output = Result<Guards, Error>> + Send,
        renewing: impl Future<Output = Result<(), Error>> + Send,
    ) -> Result<Guards, Error> {
        let mut collecting = pin!(collecting);
        let mut renewing = pin!(renewing);

        tokio::select! {
            biased;
            renewed = &mut renewing => {
                renewed?;
                collecting.await
            }
            collected = &mut collecting => match collected {
                Ok(held) => renewing.await.map(|()| held),
                // A mismatch in the number of slots is the more useful error, so it takes
                // precedence.
                Err(taken @ Error::Taken { .. }) => match renewing.await {
                    Err(error) if error.kind() == ErrorKind::Invalid => Err(error),
                    _ => Err(taken),
                },
                Err(error) => Err(error),
            },
        }
    }

    /// Hands the result to the caller, and reports it.
    fn end(mut self, collected: Result<Guards, Error>) -> Result<Guards, Error> {
        self.acquiring.tries.count = 1;
        let held = match collected.and_then(Guards::unless_lapsed) {
            Ok(held) => held,
            Err(error) => {
                let error = self.to_semaphore_error(error);
                let error = self.call.engine.renewer.mark_if_held_by_caller(error);
                return self.acquiring.end(Err(error)).map(Guards::from);
            }
        };

        self.capacity.outlast(&self.call.engine, &held);
        let mut guards = self.call.complete(held);
        guards.sort_by_key(|guard| guard.name().slot_number());

        let first = self.acquiring.end(Ok(guards.remove(0)))?;
        let others = guards.into_iter().map(Guard::given_to_caller);
        Ok(Guards::new(std::iter::once(first).chain(others).collect()))
    }

    /// Rewrites an error about one slot to name the semaphore.
    fn to_semaphore_error(&self, mut error: Error) -> Error {
        match &mut error {
            Error::Taken { .. } => return self.taken(),
            Error::NoQuorum { name, .. } => *name = Some(self.slot.name.clone()),
            _ => {}
        }
        error
    }

    /// Collects the slots. Without contention, it first attempts the door and the slots together,
    /// to save a round trip.
    async fn collect(&self) -> Result<Guards, Error> {
        if !self.call.is_contended(&self.door) {
            let (door, (held, failure)) = tokio::join!(
                self.call.attempt(&self.door),
                self.attempt_slots(self.random_slots())
            );
            match (door, failure) {
                (Ok(_), _) if held.iter().len() == self.permits => return Ok(held),
                (Err(error), _) | (_, Some(error)) if self.call.is_final(&error) => {
                    return Err(error);
                }
                (Ok(door), _) if !self.is_worth_queueing_again() => {
                    let held = self.add_free_slots(held).await;
                    if let Some(held) = self.wait_for_slots(door, held).await? {
                        return Ok(held);
                    }
                }
                // This token accepts no offers. Otherwise a caller that has its permit could get a
                // reservation, and a try would find that slot taken.
                _ => {}
            }
        }

        // Boxed, to keep the future small for callers that find a free slot.
        if self.accepts_offers() {
            Box::pin(self.queue_for_offers()).await
        } else {
            Box::pin(self.queue_at(Arc::clone(&self.door))).await
        }
    }

    /// Waits for the `door`, and then for the slots.
    async fn queue_at(&self, door: Arc<Settings>) -> Result<Guards, Error> {
        let mut since = self.call.began;
        loop {
            let door = self.call.wait_in_queue(Arc::clone(&door), since).await?;
            since = self.call.engine.clock.now();

            let held = if self.wait_for_offers(&door).await? {
                Guards::new(Vec::new())
            } else {
                // If a slot is free, an attempt at it is cheaper than entering every slot's queue.
                let (held, _) = self.attempt_slots(self.random_slots()).await;
                self.add_free_slots(held).await
            };
            if let Some(held) = self.wait_for_slots(door, held).await? {
                return Ok(held);
            }
        }
    }

    /// With many slots, one is often free. A scan finds it sooner than entering every queue would.
    /// And a caller of several permits would get more slots there than it needs.
    async fn add_free_slots(&self, mut held: Guards) -> Guards {
        if self.slots.number() > SCAN_THRESHOLD || self.permits > 1 {
            self.scan_for_free(&mut held, &mut Vec::new()).await;
        }
        held
    }

    /// Waits in the queues of all slots that are not in `held`, until the caller has enough.
    /// Returns `None` if it has lost the door or a slot meanwhile.
    ///
    /// SAFETY RULE (protocol §15): only the door's holder waits for several slots. Otherwise two
    /// callers could each keep what the other needs.
    async fn wait_for_slots(&self, door: Guard, mut held: Guards) -> Result<Option<Guards>, Error> {
        let mut waits = JoinSet::new();
        for slot in 0..self.slots.number() {
            let name = self.slot.name.slot(slot)?;
            if held.iter().len() < self.permits && held.get(&name).is_none() {
                // One task for each slot, so that a reply wakes only that slot's wait.
                waits.spawn(wait_for_slot(&self.call, &self.slot, name).in_current_span());
            }
        }

        let start_again = || match self.call.time_left() {
            Duration::ZERO => Err(self.taken()),
            _ => Ok(None),
        };
        while held.iter().len() < self.permits {
            let ended = tokio::select! {
                biased;
                // First, because a call that is polled late has lost the door, but may have its slot.
                ended = waits.join_next() => ended,
                _ = door.lost() => return start_again(),
                _ = held.lost() => return start_again(),
            };

            held.push(result_of(ended)?);
        }

        // Leaves the other queues, so that further slots go to the next caller.
        drop(waits);
        if let Some(first) = held.iter().next() {
            first.state.inherit_queue_visit(&door.state);
        }

        self.call.extend_after_wait(&held).await;
        Ok(Some(held))
    }

    /// Takes free slots without queueing. Retries after a split vote, in which simultaneous callers
    /// each got only a part.
    async fn take_free(&self) -> Result<Guards, Error> {
        let mut split_vote = SplitVote::begin(&self.call.engine, &self.slot, None);
        loop {
            let (mut held, failure) = self.attempt_slots(self.random_slots()).await;
            let mut holders = Vec::new();
            let failure = failure.or(self.scan_for_free(&mut held, &mut holders).await);
            if held.iter().len() == self.permits {
                return Ok(held);
            }

            let race = *split_vote.race();
            let may_block_rival = held.iter().len() > 0 || race.is_repeated();
            held.undo_within(Duration::MAX).await;

            // Slots of later callers may become free, because those callers release them for an
            // earlier caller after a split vote. So may this caller's own, which `is_later`
            // includes.
            let is_later = |holder: &Holder| race.precedes(holder.token());
            let closed = holders
                .iter()
                .filter(|holder| !holder.as_ref().is_some_and(is_later))
                .count();
            let is_split = may_block_rival && closed + self.permits <= self.slots.number() as usize;

            if failure.is_some() || !is_split || !split_vote.pause().await {
                return Err(failure.unwrap_or_else(|| self.taken()));
            }
        }
    }

    fn taken(&self) -> Error {
        Error::Taken {
            name: self.slot.name.clone(),
            operation: Operation::Lock,
            nodes: Vec::new(),
            is_semaphore: true,
            is_held_by_caller: false,
            is_reader: false,
            is_nested: false,
        }
    }

    /// Picks as many slots as the caller needs, at random.
    fn random_slots(&self) -> Vec<u32> {
        let chosen = random::sample(self.slots.number() as usize, self.permits);
        chosen.into_iter().map(|slot| slot as u32).collect()
    }

    /// Scans for free slots, and attempts only as many as are missing, so that it takes none that
    /// another caller could use. Returns the first error other than `Taken`. Fills `holders` for
    /// the slots that were not free in the last scan.
    async fn scan_for_free(
        &self,
        held: &mut Guards,
        holders: &mut Vec<Option<Holder>>,
    ) -> Option<Error> {
        let mut failure = None;
        for _ in 0..MAX_SCANS {
            let missing = self.permits - held.iter().len();
            if missing == 0 {
                break;
            }

            let names = self.slot.name.slots(self.slots).ok()?;
            let timeout = self.slot.timeout().min(self.call.time_left());
            let reading = self.call.engine.read_states(names, timeout).await;

            let mut free = Vec::new();
            holders.clear();
            for (slot, state) in (0..).zip(reading.states) {
                match state {
                    LockState::Free => free.push(slot),
                    // A waiter's attempt would end at a split vote. The queue waits for a slow node.
                    LockState::Contended if self.is_try => free.push(slot),
                    LockState::Held(holder) => holders.push(Some(holder)),
                    LockState::Contended | LockState::Unknown => holders.push(None),
                }
            }

            if free.len() < missing {
                break;
            }

            let chosen = random::sample(free.len(), missing);
            // Others may have been faster.
            let (granted, failed) = self
                .attempt_slots(chosen.into_iter().map(|at| free[at]).collect())
                .await;
            for guard in granted.into_vec() {
                held.push(guard);
            }
            failure = failure.or(failed);
        }

        failure
    }

    /// Attempts these slots concurrently. Returns those that it gets, and the first error other
    /// than `Taken`.
    async fn attempt_slots(&self, slots: Vec<u32>) -> (Guards, Option<Error>) {
        let attempt = async |slot: u32| {
            let settings = self.slot.named(self.slot.name.slot(slot)?);
            if self.is_try {
                try_once(&self.call.engine, &settings, TryLimit::TimeoutsOnly).await
            } else {
                self.call.attempt(&settings).await
            }
        };

        let answers = join_all(slots.into_iter().map(attempt)).await;
        let awaited = self.offers.awaited_node().filter(|_| !self.is_try);
        let mut granted = Guards::new(Vec::new());
        let mut failure = None;
        for answer in answers {
            match answer {
                // Only the dispatcher refuses a reserved slot, so a majority may still grant it.
                // Release it for the waiter.
                Ok(guard) if guard.state.must_yield() => {}
                // The dispatcher has not granted the slot, and an attempt leaves no queue entry
                // there. It could find the slot free and reserve it for another caller, so release
                // it.
                Ok(guard) if awaited.is_some_and(|index| !guard.state.is_granted_on(index)) => {}
                Ok(guard) => granted.push(guard),
                Err(error) if error.kind() == ErrorKind::Taken => {}
                Err(error) => failure = failure.or(Some(error)),
            }
        }

        (granted, failure)
    }
}

/// Waits in the queue of the slot `name`.
fn wait_for_slot(
    call: &MultiLockCall,
    slot: &Settings,
    name: LockName,
) -> impl Future<Output = Result<Guard, Error>> + use<> {
    call.wait_in_queue(slot.named(name), call.engine.clock.now())
}

/// Returns the result of a task that has waited for a slot.
fn result_of<T>(ended: Option<Result<Result<T, Error>, JoinError>>) -> Result<T, Error> {
    ended
        .and_then(Result::ok)
        .unwrap_or_else(|| Err(Error::runtime("a task that waited for a slot has ended")))
}

/// The longest expiry of the door.
const MAX_DOOR_EXPIRY: Duration = Duration::from_secs(3);

/// With more slots than this, a caller scans for free ones before it enters their queues.
const SCAN_THRESHOLD: u32 = 16;

/// How often a caller scans if other callers keep taking the free slots first.
const MAX_SCANS: u32 = 8;
