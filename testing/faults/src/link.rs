//! Applies a scenario's network faults to the messages between one client and one node, and records
//! what the node does.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use redsync::Token;
use redsync_simulation::{Fate, Link, Millis, Random, Request};

use crate::scenario::{Effect, Fault};
use crate::world::{World, locked};

pub(crate) struct FaultyLink {
    world: Arc<World>,
    client: usize,
    node: usize,
    random: Mutex<Random>,
    /// For each token, when the client sent the newest request that the node has applied.
    newest_applied: Mutex<HashMap<Token, Millis>>,
}

impl FaultyLink {
    pub(crate) fn new(world: &Arc<World>, client: usize, node: usize, random: Random) -> Self {
        Self {
            world: Arc::clone(world),
            client,
            node,
            random: Mutex::new(random),
            newest_applied: Mutex::default(),
        }
    }

    fn current_faults(&self) -> impl Iterator<Item = &Fault> {
        let now = self.world.now();
        self.world.scenario.faults.iter().filter(move |fault| {
            fault.during.contains(&now)
                && fault.clients.contains(&self.client)
                && fault.nodes.contains(&self.node)
        })
    }

    fn has(&self, effect: Effect) -> bool {
        self.current_faults().any(|fault| fault.effect == effect)
    }

    fn fate(&self) -> Fate {
        let (random, scenario) = (&mut *locked(&self.random), &self.world.scenario);
        let mut delay = random.within(scenario.latency / 2..scenario.latency + 1);
        let (mut is_in_order, mut stalled) = (true, 0);
        for fault in self.current_faults() {
            match fault.effect {
                Effect::Delay(most) => delay += random.within(0..most),
                Effect::Slow(time) => delay += time,
                Effect::Reorder(most) => {
                    delay += random.within(0..most);
                    is_in_order = false;
                }
                // The request is on the old connection, and the next one on a new connection.
                Effect::Resets => {
                    delay += random.within(0..scenario.terms.expiry / 40);
                    is_in_order = false;
                }
                Effect::Stall => stalled = stalled.max(fault.during.end - self.world.now()),
                Effect::Loss(percent) if random.chance(percent) => return Fate::Lost,
                Effect::Down => return Fate::Lost,
                _ => {}
            }
        }
        let delay = delay + stalled;
        if is_in_order {
            Fate::InOrder(delay)
        } else {
            Fate::OutOfOrder(delay)
        }
    }

    fn trace(&self, event: fmt::Arguments<'_>) {
        self.world.trace(format_args!(
            "client {}, node {}: {event}",
            self.client, self.node
        ));
    }
}

impl Link for FaultyLink {
    fn is_down(&self) -> bool {
        self.has(Effect::Down)
    }

    fn request_fate(&self, request: &Request) -> Fate {
        let fate = self.fate();
        self.world.count_request();
        self.trace(format_args!("sends {request}: {fate:?}"));
        fate
    }

    fn breaks(&self) -> bool {
        self.has(Effect::Resets) && locked(&self.random).chance(30)
    }

    fn applied(&self, request: &Request, sent: Millis) {
        self.trace(format_args!("applies {request}, sent at {sent}"));
        for claim in request.claims() {
            let mut newest_applied = locked(&self.newest_applied);
            let newest = newest_applied.entry(claim.token.clone()).or_default();
            // Two requests of one millisecond may have changed places too.
            if sent < *newest || (sent == *newest && self.world.may_reorder_at(sent)) {
                self.world
                    .history()
                    .reordered_tokens
                    .push(claim.token.clone());
            }
            *newest = sent.max(*newest);
        }
        self.world.record_request(self.node, request, sent);
    }

    fn reply_fate(&self, reply: &dyn fmt::Debug) -> Fate {
        let fate = if self.has(Effect::NoReplies) {
            Fate::Lost
        } else {
            self.fate()
        };
        // A process that continues sees its timers before the replies in its socket.
        let (now, scenario) = (self.world.now(), &self.world.scenario);
        let fate = match fate {
            Fate::InOrder(delay) => match scenario.next_run(self.client, now + delay) - now {
                stopped if stopped > delay => Fate::InOrder(stopped + 1),
                _ => fate,
            },
            _ => fate,
        };
        self.trace(format_args!("returns {reply:?}: {fate:?}"));
        fate
    }
}
