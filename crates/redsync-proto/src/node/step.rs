//! Implements the requests that change a name on a node: acquire, extend, enter, yield, release,
//! and the reservation of a semaphore's slot.
//!
//! Each is one atomic step on the lease and the queue. `enter`, yield and release end with a
//! handover: if the name is free, the first live waiter gets the lease. The step collects the
//! pushes to such waiters, and the node sends them afterwards.
//!
//! A *push* is a message from the node to a waiter, and a *contact* is its address. A [`Place`] asks
//! for a queue entry. The *counter* is the name's latest fence, and a [`Proposal`] is the
//! fence that the client suggests. A semaphore's *door* is the lock at which its callers queue.

use alloc::vec::Vec;

use super::{
    Acquired, Claim, Entry, Lock, NodeToken, Place, Placed, Push, Queue, Reserved, Succession,
};
use crate::{Extended, Fence, IfFree, Instant, Proposal, QueuedWaiter, Released, Round, Ticket};

/// One request on one name. It runs alone and at one instant, and fails only if the [`Queue`] does.
pub struct Step<'a, T, Q: Queue<T>> {
    /// The lease and the counter.
    pub lock: &'a mut Lock<T>,
    /// The waiters.
    pub queue: &'a mut Q,
    /// The time of the step.
    pub now: Instant,
    /// The node's wall clock: microseconds since 1970.
    pub wall_micros: u64,
    /// The waiters that the node must notify after the step.
    pub pushes: Vec<(Entry<T, Q::Contact>, Push)>,
    /// [`Fence::count`], for a grant to the token. The model checker replaces it, to show that
    /// simpler rules fail.
    pub count: fn(&T, Option<Fence>, Fence, u64) -> Option<Fence>,
    is_reachable: &'a dyn Fn(&Q::Contact) -> bool,
}

impl<'a, T: NodeToken, Q: Queue<T>> Step<'a, T, Q> {
    /// Begins a step, and drops what has expired from `lock`. `is_reachable` says whether a push
    /// can reach a contact.
    pub fn new(
        lock: &'a mut Lock<T>,
        queue: &'a mut Q,
        is_reachable: &'a dyn Fn(&Q::Contact) -> bool,
        now: Instant,
        wall_micros: u64,
    ) -> Self {
        lock.expire(now);
        let count = |_: &T, counter, proposed, micros| Fence::count(counter, proposed, micros);
        Self {
            lock,
            queue,
            now,
            wall_micros,
            pushes: Vec::new(),
            count,
            is_reachable,
        }
    }

    /// Grants the lease if the name is free, or renews it if the token has it. A reader joins other
    /// readers only if the queue has no live waiter.
    pub fn acquire(&mut self, claim: &Claim<T>) -> Result<Acquired<T::Holder>, Q::Error> {
        let was_held = self.lock.is_held_by(&claim.token);
        if !was_held
            && let Some(holder) = self.lock.holder(self.now)
            && (!self.lock.is_free_for(&claim.token) || self.first_live(&[])?.is_some())
        {
            return Ok(Acquired::Taken(holder));
        }

        let fence = match claim.fence {
            None => None,
            Some(proposal) if was_held && self.lock.fence().is_some() => {
                self.lock.restart_retention(proposal, self.now)
            }
            Some(proposal) => match self.count_grant(&claim.token, proposal) {
                None => return Ok(Acquired::Uncountable),
                counted => counted,
            },
        };

        // A delayed request must not shorten a lease that was extended since.
        self.lock
            .grant_at_least(&claim.token, self.now + claim.expiry.as_duration());
        Ok(Acquired::Granted(fence))
    }

    /// Renews the token's lease, or retakes a free one if `if_free` says so. Either raises the
    /// counter to the proposal.
    pub fn extend(&mut self, claim: &Claim<T>, if_free: IfFree) -> Extended<T::Holder> {
        let was_held = self.lock.is_held_by(&claim.token);
        let retakes = if_free == IfFree::Retake && self.lock.is_free_for(&claim.token);
        if !was_held && !retakes {
            return self
                .lock
                .holder(self.now)
                .map_or(Extended::NotHeld, Extended::HeldByAnother);
        }

        let fence = claim
            .fence
            .and_then(|proposal| self.lock.raise(proposal, self.now));
        self.lock
            .grant(&claim.token, self.now + claim.expiry.as_duration());

        if was_held {
            Extended::Extended(fence)
        } else {
            Extended::Retaken
        }
    }

    /// Queues each token, or renews the queue entry or the lease that it has. Then hands a free
    /// lease over.
    pub fn enter(
        &mut self,
        contact: &Q::Contact,
        places: &[Place<T>],
    ) -> Result<Vec<Placed>, Q::Error> {
        for place in places {
            let Claim {
                ref token,
                expiry,
                fence,
            } = place.claim;
            let expiry = place.round.term(expiry);
            let deadline = self.now + expiry.as_duration();

            if self.lock.is_held_by(token) {
                // SAFETY RULE (protocol §8): a holder's request may arrive after it has regained its
                // lease, and must not shorten that.
                if place.round != Round::HOLDER {
                    self.lock.grant(token, deadline);
                }
                if let Some(proposal) = fence {
                    self.lock.restart_retention(proposal, self.now);
                }
            } else {
                let waiter = QueuedWaiter {
                    ticket: place.ticket,
                    round: place.round,
                    expiry,
                    fence,
                    deadline,
                    contact: contact.clone(),
                };
                self.queue.enter(token, waiter)?;
            }
        }

        self.hand_over(places)?;
        self.placed(places)
    }

    /// Takes the lease back from the token of `place`, which then [enters](Self::enter) the queue.
    pub fn yield_lease(
        &mut self,
        contact: &Q::Contact,
        place: &Place<T>,
    ) -> Result<Vec<Placed>, Q::Error> {
        self.lock.end(&place.claim.token);
        self.enter(contact, core::slice::from_ref(place))
    }

    /// Ends the lease and the queue entry of `token`. Then passes a free lease on, as `succession`
    /// says.
    pub fn release(
        &mut self,
        token: &T,
        succession: Succession,
    ) -> Result<Released<T::Holder>, Q::Error> {
        let former_end = self.lock.read_until();
        let had_lease = self.lock.end(token);
        let was_queued = self.queue.leave(token)?;
        let released = match (had_lease, was_queued) {
            (true, _) => Released::Released,
            (_, true) => Released::Left,
            _ => self
                .lock
                .holder(self.now)
                .map_or(Released::NotHeld, Released::HeldByAnother),
        };

        match succession {
            Succession::Barging if self.lock.lease.is_none() => self.wake_first()?,
            _ => self.hand_over(&[])?,
        }

        // The readers' lease got shorter. The first waiter may have scheduled its next request for
        // the old end.
        if let (Some(end), Some(former)) = (self.lock.read_until(), former_end)
            && end < former
        {
            self.wake_first()?;
        }

        Ok(released)
    }

    /// Asks the waiters at the front of the queue to enter again, which tells them when the lease
    /// ends. It grants nothing. The first waiter alone is not enough, because it may give up.
    #[doc(hidden)]
    pub fn wake_front(&mut self) -> Result<(), Q::Error> {
        let front = self.queue.front(WOKEN_WAITERS)?;
        let pushes = front.into_iter().map(|waiter| (waiter, Push::Freed));
        self.pushes.extend(pushes);
        Ok(())
    }

    /// Exchanges this lock, a semaphore's door, for `slot` if that is free: the door's holder gets
    /// the slot for the rest of its lease, and the next waiter gets the door. `contact_of` returns
    /// the contact in a token that accepts offers.
    pub fn reserve(
        &mut self,
        slot: &mut Lock<T>,
        contact_of: impl Fn(&T) -> Option<Q::Contact>,
    ) -> Result<Reserved<T, Q::Contact>, Q::Error> {
        slot.expire(self.now);
        if slot.lease.is_some() {
            return Ok(Reserved::Taken);
        }

        let holder = self.lock.lease.clone().and_then(|lease| lease.token);
        let contact = holder
            .as_ref()
            .and_then(contact_of)
            .filter(self.is_reachable);
        let Some((token, contact)) = holder.zip(contact) else {
            return Ok(Reserved::Unwanted);
        };

        slot.lease.clone_from(&self.lock.lease);
        self.release(&token, Succession::HandOver)?;
        Ok(Reserved::For(token, contact))
    }

    /// Grants a free lease to the first live waiters: to one writer, or to all readers before the
    /// next writer. The `requesters` of this step get no push, because the reply carries their
    /// grant.
    fn hand_over(&mut self, requesters: &[Place<T>]) -> Result<(), Q::Error> {
        while self.lock.lease.is_none() || self.lock.read_until().is_some() {
            let first = self.first_live(requesters)?;
            self.queue
                .drop_before(first.as_ref().map(|(token, _)| token));
            let Some((token, waiter)) = first.filter(|(token, _)| self.lock.is_free_for(token))
            else {
                break;
            };

            self.queue.leave(&token)?;
            let fence = waiter
                .fence
                .and_then(|proposal| self.count_hand_over(&token, proposal));

            // A reader may have retaken its lease while it was queued.
            self.lock
                .grant_at_least(&token, self.now + waiter.expiry.as_duration());
            if !is_requester(&token, requesters) {
                self.pushes.push(((token, waiter), Push::Granted(fence)));
            }
        }

        Ok(())
    }

    /// Returns the fence for a handover. That cannot refuse, so if the counter is at its maximum, it
    /// grants without a fence.
    fn count_hand_over(&mut self, token: &T, proposal: Proposal) -> Option<Fence> {
        let fence = self.count_grant(token, self.for_new_counter(proposal));
        if fence.is_none()
            && let Some(counter) = &mut self.lock.counter
        {
            counter.is_spent = true;
            self.lock.restart_retention(proposal, self.now);
        }
        fence
    }

    /// Raises a waiter's `proposal` to the node's time if there is no counter.
    ///
    /// SAFETY RULE (protocol §9): the proposal is as old as the wait. Callers that have overtaken the
    /// waiter had larger fences, and the node may have lost that counter.
    fn for_new_counter(&self, proposal: Proposal) -> Proposal {
        let time = Fence::from(Ticket::from_micros(self.wall_micros));
        match self.lock.counter {
            Some(_) => proposal,
            None => Proposal {
                fence: proposal.fence.max(time),
                ..proposal
            },
        }
    }

    /// Asks the first live waiter to enter again. The waiter keeps its queue entry.
    fn wake_first(&mut self) -> Result<(), Q::Error> {
        let first = self.first_live(&[])?;
        self.pushes.extend(first.map(|first| (first, Push::Freed)));
        Ok(())
    }

    /// Returns the first live waiter. The `requesters` of this step need no push connection,
    /// because the reply reaches them.
    ///
    /// SAFETY RULE (protocol §7): the same step skips waiters whose queue entry has expired or whom
    /// no push can reach. A dead waiter would block the lock for one expiry.
    fn first_live(
        &mut self,
        requesters: &[Place<T>],
    ) -> Result<Option<Entry<T, Q::Contact>>, Q::Error> {
        self.queue.first(|token, waiter| {
            waiter.is_alive_at(self.now)
                && ((self.is_reachable)(&waiter.contact) || is_requester(token, requesters))
        })
    }

    /// Returns the fence for a new grant to `token`, or `None` if the counter is at its maximum.
    ///
    /// SAFETY RULE (protocol §14): the first reader's grant raises the counter. A reader beside it
    /// gets the same fence. Otherwise a reader could get the fence of a former writer.
    fn count_grant(&mut self, token: &T, proposal: Proposal) -> Option<Fence> {
        match self.lock.counter {
            Some(counter) if counter.is_spent => None,
            // Another reader of this lease has already raised the counter.
            Some(_) if token.is_shared() && self.lock.have_counted => {
                self.lock.restart_retention(proposal, self.now)
            }
            _ => {
                let fence =
                    (self.count)(token, self.lock.fence(), proposal.fence, self.wall_micros)?;
                self.lock.have_counted |= token.is_shared();
                self.lock.raise(Proposal { fence, ..proposal }, self.now)
            }
        }
    }

    /// Returns the result for each of `places`. Reads queue positions only if some token has no
    /// lease.
    fn placed(&self, places: &[Place<T>]) -> Result<Vec<Placed>, Q::Error> {
        let granted = |Place { claim, .. }: &Place<T>| {
            self.lock
                .is_held_by(&claim.token)
                .then(|| Placed::Granted(claim.fence.and(self.lock.fence())))
        };

        if let Some(all) = places.iter().map(granted).collect() {
            return Ok(all);
        }

        let positions = places.iter().zip(self.queue.positions(places)?);
        Ok(positions
            .map(|(place, position)| granted(place).unwrap_or(Placed::Queued(position)))
            .collect())
    }
}

fn is_requester<T: Eq>(token: &T, places: &[Place<T>]) -> bool {
    places.iter().any(|place| place.claim.token == *token)
}

/// How many waiters [`Step::wake_front`] notifies. `lib/wake.lua` has the same number.
const WOKEN_WAITERS: usize = 16;
