//! Liveness: once nothing more goes wrong, every waiter gets the lock, and in the end no node has
//! any lease or place in its queue.
//!
//! This is checked where a world's time ends. From there on all messages arrive, clients renew
//! their places when due, and holders release at once. Strays (requests of a broken connection or a
//! crashed client) are lost. The pushes (nodes' notifications to waiters) that are on their way all
//! arrive in one run, and are all lost in another.

use std::sync::Arc;

use crate::configuration::{Action, Faults};
use crate::world::{State, World};
use redsync_proto::course::Phase;

/// A client that has not got the lock after so many expiries never gets it.
const EXPIRIES: u8 = 3;

/// More steps than this within one tick count as an endless loop.
const STEPS: usize = 500;

pub(crate) fn all_ends_well(world: &World, state: &State) -> bool {
    if state.now < world.configuration.ticks || !state.links().all(|link| link.is_quiet()) {
        return true;
    }
    let mut without_pushes = state.clone();
    without_pushes.pushes.clear();
    ends_well(world, without_pushes) && (state.pushes.is_empty() || ends_well(world, state.clone()))
}

/// A holder that a majority still backs has all leases after two renewals, if each waiter yields once
/// between them.
pub(crate) fn holders_regain_all_leases(world: &World, state: &State) -> bool {
    let Some(holder) = world
        .configuration
        .clients
        .iter()
        .position(|role| role.regains)
    else {
        return true;
    };
    let holder = holder as u8;
    let lacks_a_lease = |state: &State| {
        state.client(holder).current().is_some_and(|attempt| {
            attempt.course.phase() == Phase::Held
                && world.is_held(attempt, state.instant())
                && !attempt.leases.is_granted_everywhere()
        })
    };
    if !lacks_a_lease(state) || next_message(state).is_some() {
        return true;
    }

    let mut state = state.clone();
    let play = |state: &mut State, action| {
        world.act(state, action);
        while let Some(action) = next_message(state) {
            world.act(state, action);
        }
    };
    state.client_mut(holder).extensions = 2;
    play(&mut state, Action::Extend(holder));
    for waiter in state.clients().filter(|client| *client != holder) {
        if !state.client(waiter).is_waiting() {
            // It may have left a lease behind, which has to expire first.
            return true;
        }
        state.client_mut(waiter).yields = 1;
        play(&mut state, Action::Renew(waiter));
        play(&mut state, Action::Yield(waiter));
    }
    if lacks_a_lease(&state) {
        play(&mut state, Action::Extend(holder));
    }
    !lacks_a_lease(&state)
}

fn ends_well(world: &World, mut state: State) -> bool {
    state.faults = Faults {
        delays: u8::MAX,
        ..Faults::default()
    };
    let is_waiting =
        |client: &u8| !state.client(*client).is_crashed && state.client(*client).is_waiting();
    let mut waiting: Vec<u8> = state.clients().filter(is_waiting).collect();
    let expiries = EXPIRIES * world.configuration.clients.len() as u8;
    for _ in 0..expiries * world.configuration.expiry {
        // A waiter with too few leases for a majority yields them (gives them back) after a delay.
        // The library doubles that delay whenever the same lease comes straight back, so a waiter
        // yields only a few times per expiry. One yield per tick stands for that.
        state
            .clients
            .iter_mut()
            .for_each(|client| Arc::make_mut(client).yields = 1);
        let mut steps = 0;
        while let Some(action) = next(&state) {
            world.act(&mut state, action);
            waiting.retain(|client| {
                state
                    .client(*client)
                    .current()
                    .is_some_and(|attempt| attempt.course.phase() != Phase::Held)
            });
            steps += 1;
            if steps == STEPS {
                return false;
            }
        }
        world.act(&mut state, Action::Tick);
    }
    waiting.is_empty() && state.nodes.iter().all(|node| node.is_empty(state.micros()))
}

/// The arrival of the next request, answer or push.
fn next_message(state: &State) -> Option<Action> {
    for client in state.clients() {
        for node in state.nodes() {
            let link = state.link(client, node);
            if !link.requests.is_empty() {
                return Some(Action::Apply(client, node));
            }
            if !link.answers.is_empty() {
                return Some(Action::Hear(client, node, 0));
            }
        }
    }
    (!state.pushes.is_empty()).then_some(Action::HearPush(0))
}

/// The next thing that happens and needs no time.
fn next(state: &State) -> Option<Action> {
    let of_client = |client: u8| match state.client(client).current()?.course.phase() {
        _ if state.client(client).is_crashed => None,
        Phase::Held => Some(Action::Release(client)),
        Phase::Waiting if state.renewable(client) != 0 => Some(Action::Renew(client)),
        _ => None,
    };
    // When nothing else happens, the delay before a yield ends.
    let of_minority = |client: &u8| state.can_yield(*client);
    next_message(state)
        .or_else(|| state.clients().find_map(of_client))
        .or_else(|| state.clients().find(of_minority).map(Action::Yield))
}
