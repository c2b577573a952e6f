//! Implements the queue for one name, in memory. A sorted set gives the order of the waiters, and a
//! map finds the entry of a token.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::{Entry, NodeToken, Place, Queue, QueuedWaiter};
use crate::{Instant, Ticket, Token};

/// The waiters for one name on one node, in the order of their tickets. `C` is how the node pushes
/// a grant to a waiter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeQueue<C, T = Token> {
    order: BTreeSet<(Ticket, T)>,
    entries: BTreeMap<T, QueuedWaiter<C>>,
}

impl<C, T: NodeToken> Default for NodeQueue<C, T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<C, T: NodeToken> NodeQueue<C, T> {
    /// Creates an empty queue.
    pub const fn new() -> Self {
        Self {
            order: BTreeSet::new(),
            entries: BTreeMap::new(),
        }
    }

    /// Adds a queue entry for `token`, or renews its entry.
    pub fn enter(&mut self, token: &T, waiter: QueuedWaiter<C>) {
        self.leave(token);
        self.order.insert((waiter.ticket, token.clone()));
        self.entries.insert(token.clone(), waiter);
    }

    /// Removes the queue entry of `token`. True if it had one.
    pub fn leave(&mut self, token: &T) -> bool {
        match self.entries.remove(token) {
            Some(waiter) => self.order.remove(&(waiter.ticket, token.clone())),
            None => false,
        }
    }

    /// Removes and returns the next live waiter. If `only_readers` is set and that waiter is a
    /// writer, it stays queued, and the result is `None`.
    ///
    /// Drops every waiter before it whose entry has expired, or for which `is_reachable` returns
    /// false.
    ///
    /// This is for nodes that other crates implement. redsync's own nodes choose the next waiter in
    /// [`Step`](crate::node::Step).
    pub fn next(
        &mut self,
        now: Instant,
        only_readers: bool,
        mut is_reachable: impl FnMut(&T, &QueuedWaiter<C>) -> bool,
    ) -> Option<(T, QueuedWaiter<C>)> {
        while let Some((_, token)) = self.order.first() {
            let is_alive = self
                .entries
                .get(token)
                .is_some_and(|waiter| waiter.is_alive_at(now) && is_reachable(token, waiter));
            if only_readers && is_alive && !token.is_shared() {
                return None;
            }

            let (_, token) = self.order.pop_first()?;
            if let Some(waiter) = self.entries.remove(&token)
                && is_alive
            {
                return Some((token, waiter));
            }
        }

        None
    }

    /// Returns the waiters in the order of the queue.
    pub fn iter(&self) -> impl Iterator<Item = (&T, &QueuedWaiter<C>)> {
        self.order
            .iter()
            .filter_map(|(_, token)| self.entries.get_key_value(token))
    }

    /// Returns the number of waiters.
    pub fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns true if no token waits.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Returns the position of `token`, counted from 1, if it is queued.
    pub fn position(&self, token: &T) -> Option<u64> {
        let place = (self.entries.get(token)?.ticket, token.clone());

        // Walks from the token towards both ends at once: new waiters are last, and nodes ask most
        // often for the first.
        let mut before = self.order.range(..&place);
        let mut after = self.order.range(&place..);
        let mut steps = 0_u64;
        loop {
            steps += 1;
            if before.next_back().is_none() {
                return Some(steps);
            }
            if after.next().is_none() {
                // `after` has yielded the token itself, and so `steps - 2` waiters behind it.
                return Some(self.len() as u64 + 2 - steps);
            }
        }
    }
}

impl<C: Clone, T: NodeToken> Queue<T> for NodeQueue<C, T> {
    type Contact = C;
    type Error = !;

    fn enter(&mut self, token: &T, waiter: QueuedWaiter<C>) -> Result<(), !> {
        self.enter(token, waiter);
        Ok(())
    }

    fn leave(&mut self, token: &T) -> Result<bool, !> {
        Ok(self.leave(token))
    }

    fn first(
        &mut self,
        is_alive: impl Fn(&T, &QueuedWaiter<C>) -> bool,
    ) -> Result<Option<Entry<T, C>>, !> {
        let first = self.iter().find(|(token, waiter)| is_alive(token, waiter));
        Ok(first.map(|(token, waiter)| (token.clone(), waiter.clone())))
    }

    fn front(&mut self, count: usize) -> Result<Vec<Entry<T, C>>, !> {
        let front = self.iter().take(count);
        Ok(front
            .map(|(token, waiter)| (token.clone(), waiter.clone()))
            .collect())
    }

    fn drop_before(&mut self, first: Option<&T>) {
        while let Some((_, token)) = self.order.first().filter(|(_, token)| Some(token) != first) {
            self.entries.remove(token);
            self.order.pop_first();
        }
    }

    fn positions(&self, places: &[Place<T>]) -> Result<Vec<u64>, !> {
        Ok(places
            .iter()
            .map(|place| self.position(&place.claim.token).unwrap_or_default())
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use core::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::{Expiry, Round};

    fn token(number: usize) -> Token {
        Token::from_text(format!("token-{number:04}")).unwrap()
    }

    fn waiter(ticket: u64, deadline: u64) -> QueuedWaiter<bool> {
        QueuedWaiter {
            ticket: Ticket::from_micros(ticket),
            round: Round::default(),
            expiry: Expiry::new(Duration::from_secs(1)).unwrap(),
            fence: None,
            deadline: Instant::from_nanos(deadline),
            contact: true,
        }
    }

    #[test]
    fn the_lowest_ticket_is_next_and_of_two_the_lower_token() {
        let mut queue = NodeQueue::new();
        for (number, ticket) in [(0, 30), (2, 10), (1, 10)] {
            queue.enter(&token(number), waiter(ticket, 100));
        }
        let order: Vec<Token> = core::iter::from_fn(|| {
            queue
                .next(Instant::default(), false, |_, _| true)
                .map(|(token, _)| token)
        })
        .collect();
        assert_eq!(order, [token(1), token(2), token(0)]);
    }

    #[test]
    fn the_dead_are_skipped_and_dropped() {
        let mut queue = NodeQueue::new();
        queue.enter(&token(0), waiter(1, 5));
        queue.enter(
            &token(1),
            QueuedWaiter {
                contact: false,
                ..waiter(2, 100)
            },
        );
        queue.enter(&token(2), waiter(3, 100));
        let next = queue.next(Instant::from_nanos(5), false, |_, waiter| waiter.contact);
        assert_eq!(next.unwrap().0, token(2));
        assert!(queue.is_empty());
    }

    #[test]
    fn readers_do_not_pass_a_waiter_that_does_not_share() {
        let owner = crate::OwnerLabel::new("reader").unwrap();
        let reader = |number| Token::drawn_to_share([number; 20], &owner, 0, true);
        let mut queue = NodeQueue::new();
        queue.enter(&token(0), waiter(1, 5));
        queue.enter(&reader(1), waiter(2, 100));
        queue.enter(&token(1), waiter(3, 100));
        queue.enter(&reader(2), waiter(4, 100));
        let mut next = |only_readers| {
            let next = queue.next(Instant::from_nanos(5), only_readers, |_, _| true);
            next.map(|(token, _)| token)
        };
        assert_eq!(
            [next(true), next(true), next(false)],
            [Some(reader(1)), None, Some(token(1))]
        );
        assert_eq!(next(true), Some(reader(2)));
    }

    #[test]
    fn entering_again_moves_the_queue_entry() {
        let mut queue = NodeQueue::new();
        queue.enter(&token(0), waiter(1, 100));
        queue.enter(&token(1), waiter(2, 100));
        queue.enter(&token(0), waiter(3, 100));
        assert_eq!(
            (queue.position(&token(1)), queue.position(&token(0))),
            (Some(1), Some(2))
        );
        assert!(queue.leave(&token(1)) && !queue.leave(&token(1)));
        assert_eq!(
            (
                queue.position(&token(1)),
                queue.position(&token(0)),
                queue.len()
            ),
            (None, Some(1), 1)
        );
    }

    proptest! {
        #[test]
        fn positions_count_those_before(tickets in prop::collection::vec(0_u64..20, 1..30)) {
            let mut queue = NodeQueue::new();
            for (number, ticket) in tickets.iter().enumerate() {
                queue.enter(&token(number), waiter(*ticket, 100));
            }
            let order: Vec<Token> = queue.iter().map(|(token, _)| token.clone()).collect();
            for (index, token) in order.iter().enumerate() {
                prop_assert_eq!(queue.position(token), Some(index as u64 + 1));
            }
        }
    }
}
