//! What must hold always, and what must happen sometimes. Without the second, a model in which
//! nothing happens would pass.
//!
//! An *attempt* is the life of one token, from its first request to its release. A *link* has the
//! messages on their way between a client and a node. A world's *sights* name the entries of
//! [`SOMETIMES`] that it must reach.

use stateright::Property;

use crate::client::Attempt;
use crate::configuration::Configuration;
use crate::ending;
use crate::node::{Extended, Look, Told};
use crate::time::instant_at;
use crate::wire::{ReplyBody, RequestBody};
use crate::world::{State, World};
use redsync_proto::course::Phase;

type Condition = fn(&World, &State) -> bool;

/// What must hold in every state. The last two look ahead; the others look at one state, cheapest
/// first.
const ALWAYS: [(&str, Condition); 11] = [
    ("one client holds at a time", one_client_holds),
    (
        "no client trusts a lease beyond its end",
        no_lease_is_trusted_beyond_its_end,
    ),
    ("loss is final", loss_is_final),
    ("fences grow", fences_grow),
    ("no node has a token that has ended", ended_tokens_are_gone),
    ("unwanted grants are released", unwanted_grants_are_released),
    (
        "a release leaves no waiter before a free lock",
        releases_serve_waiters,
    ),
    ("no dead waiter gets a lease", no_dead_waiter_gets_a_lease),
    ("no reader passes a waiting writer", |_, state| {
        !state.reader_overtook_writer
    }),
    (
        "a holder regains all its leases",
        ending::holders_regain_all_leases,
    ),
    (
        "every waiter gets the lock, and nothing is left",
        ending::all_ends_well,
    ),
];

/// What must happen in some state of the worlds that name it.
const SOMETIMES: [(&str, Condition); 14] = [
    ("holds", |_, state| {
        some_attempt(state, |attempt| attempt.course.phase() == Phase::Held)
    }),
    ("reads beside another", |world, state| {
        holders(world, state).count() > 1
    }),
    ("is refused", |_, state| {
        // Its first attempt has ended, and its call goes on.
        state.clients.iter().any(|client| {
            !client.is_crashed
                && client.current().is_none()
                && client.attempts.len() == 1
                && client.call.is_some()
        })
    }),
    ("loses", |_, state| {
        some_attempt(state, |attempt| attempt.was_lost)
    }),
    ("gets a lease by hand-over", |_, state| {
        state
            .pushes
            .iter()
            .any(|push| matches!(push.told, Told::Granted { .. }))
    }),
    ("waits behind another", |_, state| {
        state
            .nodes
            .iter()
            .any(|node| !node.inspect(state.micros()).queue.is_empty())
    }),
    ("yields", |_, state| {
        some_request(state, |what| what == RequestBody::Yield)
    }),
    ("replaces a token", |_, state| {
        some_attempt(state, |attempt| attempt.leases.needs_new_token())
    }),
    ("raises counters", |_, state| {
        some_attempt(state, |attempt| {
            attempt.course.phase() == Phase::Agreeing && attempt.course.silent() > 0
        })
    }),
    ("agrees on a second fence", |_, state| {
        state.agreed.len() > 1
    }),
    ("extends", |_, state| {
        some_answer(state, |said| {
            matches!(said, ReplyBody::Extended(Extended::Extended(_)))
        })
    }),
    ("retakes a lease", |_, state| {
        some_answer(state, |said| {
            *said == ReplyBody::Extended(Extended::Retaken)
        })
    }),
    ("withholds a vote", |_, state| {
        some_attempt(state, |attempt| attempt.leases.has_unconfirmed())
    }),
    ("holds after a restart", |_, state| {
        state.started.iter().any(Option::is_some)
            && some_attempt(state, |attempt| {
                attempt.course.phase() == Phase::Held && attempt.leases.is_granted_everywhere()
            })
    }),
];

pub(crate) fn all(configuration: &Configuration) -> Vec<Property<World>> {
    let always = ALWAYS
        .iter()
        .map(|(name, condition)| Property::always(name, *condition));
    let seen = SOMETIMES
        .iter()
        .filter(|(name, _)| configuration.sights.contains(name));
    let sometimes = seen.map(|(name, condition)| Property::sometimes(name, *condition));
    always.chain(sometimes).collect()
}

/// True if `state` itself breaks a property.
pub(crate) fn is_broken(world: &World, state: &State) -> bool {
    ALWAYS[..ALWAYS.len() - 2]
        .iter()
        .any(|(_, condition)| !condition(world, state))
}

/// SAFETY: mutual exclusion. At most one caller has a guard that it believes in, or all who have
/// one are readers.
fn one_client_holds(world: &World, state: &State) -> bool {
    holders(world, state).count() <= 1
        || holders(world, state).all(|attempt| attempt.token.is_shared())
}

fn holders<'a>(world: &'a World, state: &'a State) -> impl Iterator<Item = &'a Attempt> {
    let now = state.instant();
    let attempts = state.attempts().map(|(_, _, attempt)| attempt);
    attempts
        .filter(move |attempt| attempt.course.phase() == Phase::Held && world.is_held(attempt, now))
}

/// SAFETY: a lease that a client trusts is valid on its node for at least as long. Nodes that lost
/// their data are exempt, and so are tokens that the client has released or replaces.
fn no_lease_is_trusted_beyond_its_end(_: &World, state: &State) -> bool {
    let now = state.instant();
    let nodes = || {
        state
            .nodes()
            .filter(|node| state.wiped & (1 << node) == 0)
            .map(usize::from)
    };
    state
        .attempts()
        .filter(|(_, _, it)| it.leases.is_kept() && !it.leases.needs_new_token())
        .all(|(_, _, it)| {
            nodes().all(
                |node| match it.leases.end_on(node).filter(|end| now < *end) {
                    Some(trusted) => state.nodes[node]
                        .end_for(state.micros(), it.token)
                        .is_some_and(|end| trusted <= instant_at(end)),
                    None => true,
                },
            )
        })
}

/// SAFETY: loss is final.
fn loss_is_final(world: &World, state: &State) -> bool {
    let now = state.instant();
    !some_attempt(state, |attempt| {
        attempt.was_lost && attempt.course.phase() == Phase::Held && world.is_held(attempt, now)
    })
}

/// SAFETY: fences grow from holder to holder, and each is larger than all fences from before its
/// holder's call. Only readers may have the same fence as other readers, or a smaller one.
fn fences_grow(_: &World, state: &State) -> bool {
    state.agreed.iter().enumerate().all(|(index, later)| {
        let mut before = state.agreed[..index]
            .iter()
            .filter(|earlier| !(earlier.shares && later.shares));
        before.all(|earlier| earlier.fence < later.fence)
            && Some(later.fence) > later.highest_before_call
    })
}

/// No node has a lease or a queue entry for a token whose attempt has ended, once no message
/// of it is on its way. A request that came after the client had stopped releasing the token is
/// exempt: what it leaves behind expires.
fn ended_tokens_are_gone(_: &World, state: &State) -> bool {
    let (now, micros) = (state.instant(), state.micros());
    state.attempts().all(|(client, number, attempt)| {
        attempt.course.phase() != Phase::Ended
            || attempt.may_have_orphaned_lease
            || attempt.leases.is_worth_releasing(now)
            || state.nodes.iter().all(|node| {
                node.end_for(micros, attempt.token).is_none()
                    && !node.has_place(micros, attempt.token)
            })
            || state.is_under_way(client, number)
            || state.is_pushed(attempt.token)
    })
}

/// A client passes a grant that it does not want on to the next waiter, as soon as it receives the
/// push, the node's message about that grant.
fn unwanted_grants_are_released(_: &World, state: &State) -> bool {
    state.unwanted.iter().all(|(client, node, token)| {
        let releases =
            |what: RequestBody| matches!(what, RequestBody::Release | RequestBody::PassOn);
        let mut requests = state.link(*client, *node).requests.iter();
        requests.any(|request| request.token == *token && releases(request.what))
    })
}

/// Until a lease expires or something fails, a free lock has waiters only while a request is on its
/// way that hands it over. Only a release in two steps has such a gap.
fn releases_serve_waiters(world: &World, state: &State) -> bool {
    let is_served = |look: Look| look.holder.is_some() || look.queue.is_empty();
    let may_have_expired = state.now > 0;
    let has_had_fault = state.faults != world.configuration.faults;
    !world.configuration.releases_in_two_steps
        || may_have_expired
        || has_had_fault
        || some_request(state, |what| what == RequestBody::PassOn)
        || state
            .nodes
            .iter()
            .all(|node| is_served(node.inspect(state.micros())))
}

/// SAFETY: a node grants no lease to a waiter whose queue entry has expired, or that receives no
/// pushes.
fn no_dead_waiter_gets_a_lease(_: &World, state: &State) -> bool {
    !state.granted_to_dead_waiter
}

fn some_attempt(state: &State, is_so: impl Fn(&Attempt) -> bool) -> bool {
    state
        .clients
        .iter()
        .flat_map(|client| &client.attempts)
        .any(|attempt| is_so(attempt))
}

fn some_request(state: &State, is_so: impl Fn(RequestBody) -> bool) -> bool {
    state
        .links()
        .flat_map(|link| &link.requests)
        .any(|request| is_so(request.what))
}

fn some_answer(state: &State, is_so: impl Fn(&ReplyBody) -> bool) -> bool {
    state
        .links()
        .flat_map(|link| &link.answers)
        .any(|answer| is_so(&answer.said))
}
