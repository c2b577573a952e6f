//! A node, for one name. It runs the rules of [`redsync_proto::node`], as the library's nodes do. A
//! mutant, a variant that the checker must catch, breaks a rule from outside: it changes what the
//! step sees or leaves behind.
//!
//! Times are microseconds by the node's own clock. Tokens are numbers.

use std::mem::take;
use std::time::Duration;

use redsync_proto::node::{self, Lock, NodeToken, Push};
pub use redsync_proto::node::{Placed, Succession};
use redsync_proto::{Fence, IfFree, Instant, NodeQueue, Ticket};

use crate::rules::Rule;

/// An owner's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u16);

impl Token {
    /// The token of a lease that readers share.
    pub const READERS: Self = Self(u16::MAX);

    /// The id of a reader, which shares the lease with other readers.
    pub const fn shared(number: u16) -> Self {
        Self(number | SHARED)
    }

    /// True if this is a reader's.
    pub const fn is_shared(self) -> bool {
        self.0 & SHARED != 0 && self.0 != Self::READERS.0
    }
}

const SHARED: u16 = 1 << 15;

impl NodeToken for Token {
    type Holder = Self;

    fn holder(token: Option<&Self>, _: Duration) -> Self {
        token.copied().unwrap_or(Self::READERS)
    }

    fn is_shared(&self) -> bool {
        (*self).is_shared()
    }
}

/// A client that receives pushes, the messages that a node sends unasked. The id is below 32.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u8);

impl ClientId {
    const fn bit(self) -> u32 {
        1 << self.0
    }
}

/// What a client asks for.
pub type Claim = node::Claim<Token>;

/// A place in the queue.
pub type Place = node::Place<Token>;

/// The answer to [`ModelNode::acquire`].
pub type Acquired = node::Acquired<Token>;

/// The answer to [`ModelNode::extend`].
pub type Extended = redsync_proto::Extended<Token>;

/// The answer to [`ModelNode::release`].
pub type Released = redsync_proto::Released<Token>;

/// A push.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Told {
    /// The node granted a lease.
    Granted {
        /// The client that receives the push.
        client: ClientId,
        /// The token that has the lease.
        token: Token,
        /// The number of the request that created or last renewed its place in the queue.
        round: u32,
        /// The counter, if the client asked for a fence.
        fence: Option<Fence>,
        /// True if the place was still valid. Real nodes do not say this: the checker needs it.
        was_alive: bool,
    },
    /// The waiter is to ask again: the name is free, or the readers' lease has become shorter.
    Freed {
        /// The client that receives the push.
        client: ClientId,
    },
}

/// An answer, and the pushes to other clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step<T> {
    /// The answer.
    pub reply: T,
    /// The pushes.
    pub told: Vec<Told>,
}

/// What a node shows of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Look {
    /// The holder, and when its lease ends.
    pub holder: Option<(Token, u64)>,
    /// The readers, and when their leases end, if readers share the lease.
    pub readers: Vec<(Token, u64)>,
    /// The waiters and their tickets, the next first.
    pub queue: Vec<(Token, u64)>,
    /// The counter.
    pub fence: Option<Fence>,
}

/// One node, for one name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub struct ModelNode {
    lock: Lock<Token>,
    queue: NodeQueue<ClientId, Token>,
    /// The clients that receive pushes, one bit for each.
    listening: u32,
    broken: Option<Rule>,
}

impl ModelNode {
    /// A node without any lease.
    pub fn new() -> Self {
        Self::default()
    }

    /// A node that breaks a rule.
    pub(crate) fn breaking(broken: Option<Rule>) -> Self {
        Self {
            broken,
            ..Self::default()
        }
    }

    /// `client` receives pushes from here on.
    pub fn listen(&mut self, client: ClientId) {
        self.listening |= client.bit();
    }

    /// `client` receives no more pushes, and the node knows that.
    pub fn stop_listening(&mut self, client: ClientId) {
        self.listening &= !client.bit();
    }

    /// See [`node::Step::acquire`].
    pub fn acquire(&mut self, now: u64, claim: Claim) -> Step<Acquired> {
        let hidden = self
            .breaks(Rule::ReadersWaitForWriters)
            .then(|| take(&mut self.queue));
        let step = self.step(now, |step| step.acquire(&claim));
        if let Some(queue) = hidden {
            self.queue = queue;
        }
        step
    }

    /// See [`node::Step::enter`].
    pub fn enter(&mut self, now: u64, client: ClientId, places: &[Place]) -> Step<Vec<Placed>> {
        self.step(now, |step| step.enter(&client, places))
    }

    /// See [`node::Step::yield_lease`].
    pub fn yield_lease(&mut self, now: u64, client: ClientId, place: Place) -> Step<Placed> {
        self.step(now, |step| Ok(step.yield_lease(&client, &place)?[0]))
    }

    /// See [`node::Step::extend`].
    pub fn extend(&mut self, now: u64, claim: Claim, retakes: bool) -> Step<Extended> {
        let if_free = if retakes {
            IfFree::Retake
        } else {
            IfFree::Leave
        };
        let confirms_anybody = self.breaks(Rule::ConfirmingChecksTheOwner);
        self.step(now, |step| match claim.fence {
            Some(proposal) if confirms_anybody && !step.lock.is_held_by(&claim.token) => {
                Ok(Extended::Extended(step.lock.raise(proposal, step.now)))
            }
            _ => Ok(step.extend(&claim, if_free)),
        })
    }

    /// See [`node::Step::release`].
    pub fn release(&mut self, now: u64, token: Token, succession: Succession) -> Step<Released> {
        if self.breaks(Rule::TheLastReaderFrees) && self.end_for(now, token).is_some() {
            self.lock.readers.retain(|reader, _| *reader == token);
        }
        if self.breaks(Rule::ReleasingChecksTheOwner)
            && let Some(lease) = &mut self.lock.lease
        {
            lease.token = Some(token);
        }
        self.step(now, |step| step.release(&token, succession))
    }

    /// Returns the holder, the waiters and the counter.
    pub fn inspect(&self, now: u64) -> Look {
        let mut lock = self.lock.clone();
        lock.expire(instant(now));
        Look {
            holder: lock
                .lease
                .map(|lease| (lease.token.unwrap_or(Token::READERS), micros(lease.end))),
            readers: lock
                .readers
                .iter()
                .map(|(token, end)| (*token, micros(*end)))
                .collect(),
            queue: self
                .queue
                .iter()
                .map(|(token, waiter)| (*token, waiter.ticket.as_micros()))
                .collect(),
            fence: lock.fence(),
        }
    }

    /// Restarts, with its data or without. No client listens any more.
    pub fn restart(&mut self, keeps_data: bool) {
        match keeps_data {
            true => self.listening = 0,
            false => *self = Self::breaking(self.broken),
        }
    }

    /// When the lease of `token` ends, if it has one at `now`. A reader has its own end.
    pub fn end_for(&self, now: u64, token: Token) -> Option<u64> {
        self.lock
            .end_of(&token)
            .map(micros)
            .filter(|end| now < *end)
    }

    /// True if `token` has a valid place in the queue.
    pub(crate) fn has_place(&self, now: u64, token: Token) -> bool {
        self.queue
            .iter()
            .any(|(waiting, waiter)| *waiting == token && waiter.is_alive_at(instant(now)))
    }

    /// True if others read, `token` does not, and a live writer waits with a lower ticket.
    pub(crate) fn has_writer_ahead(&self, now: u64, token: Token, ticket: u64) -> bool {
        let listening = self
            .queue
            .iter()
            .filter(|(_, waiter)| self.listening & waiter.contact.bit() != 0);
        let mut before = listening.filter(|(_, waiter)| waiter.ticket.as_micros() < ticket);
        self.lock.read_until().is_some_and(|end| instant(now) < end)
            && self.end_for(now, token).is_none()
            && before
                .any(|(waiting, waiter)| waiter.is_alive_at(instant(now)) && !waiting.is_shared())
    }

    /// True if no token has a lease or a valid place.
    pub(crate) fn is_empty(&self, now: u64) -> bool {
        self.lock
            .lease
            .is_none_or(|lease| lease.end <= instant(now))
            && self
                .queue
                .iter()
                .all(|(_, waiter)| !waiter.is_alive_at(instant(now)))
    }

    /// Drops what has expired, so that the checker sees equal states as equal.
    pub(crate) fn drop_expired(&mut self, now: u64) {
        self.lock.expire(instant(now));
    }

    fn step<T>(
        &mut self,
        now: u64,
        request: impl FnOnce(&mut node::Step<'_, Token, NodeQueue<ClientId, Token>>) -> Result<T, !>,
    ) -> Step<T> {
        let is_listening = |client: &ClientId| self.listening & client.bit() != 0;
        let listens = |client: &ClientId| {
            is_listening(client) || self.broken == Some(Rule::TheDeadAreSkipped)
        };
        let mut step =
            node::Step::new(&mut self.lock, &mut self.queue, &listens, instant(now), now);
        step.count = match self.broken {
            Some(Rule::CountersFollowTime) => {
                |_, counter, _, _| Some(fence_of(counter.map_or_default(Fence::as_u64) + 1))
            }
            Some(Rule::FirstReadersCount) => |token, counter, proposed, now| {
                counter
                    .filter(|_| token.is_shared())
                    .or(Fence::count(counter, proposed, now))
            },
            Some(Rule::ReadersCountByOne) => |token, counter, proposed, now| {
                if token.is_shared() {
                    Some(proposed)
                } else {
                    Fence::count(counter, proposed, now)
                }
            },
            _ => step.count,
        };
        let former_counter = step.lock.counter;
        let Ok(reply) = request(&mut step);
        let told = step.pushes.into_iter().map(|((token, waiter), push)| {
            let (client, round) = (waiter.contact, waiter.round.as_u32());
            let Push::Granted(mut fence) = push else {
                return Told::Freed { client };
            };
            if self.broken == Some(Rule::HandingOverCounts) {
                step.lock.counter = former_counter;
                fence = fence.and(step.lock.fence());
            }
            // Avoids `is_alive_at`: the node under test uses it, so this check must be independent.
            let was_alive = step.now < waiter.deadline && is_listening(&client);
            Told::Granted {
                client,
                token,
                round,
                fence,
                was_alive,
            }
        });
        Step {
            reply,
            told: told.collect(),
        }
    }

    fn breaks(&self, rule: Rule) -> bool {
        self.broken == Some(rule)
    }
}

fn instant(micros: u64) -> Instant {
    Instant::from_nanos(micros * 1_000)
}

fn micros(instant: Instant) -> u64 {
    instant.as_nanos() / 1_000
}

/// The valid fence that is nearest to this number.
pub fn fence_of(number: u64) -> Fence {
    Ticket::from_micros(number).into()
}
