//! How a state came about, in words: one line for each step.

use redsync_proto::Fence;
use stateright::Path;

use crate::configuration::Action;
use crate::node::{Acquired, ClientId, Extended, Placed, Told};
use crate::time::micros;
use crate::wire::{Answer, ReplyBody, Request};
use crate::world::{State, World};

/// The steps of `path`, after those that the world begins with.
pub(crate) fn steps(world: &World, path: Path<State, Action>) -> Vec<String> {
    let mut state = world.first();
    let actions = world
        .configuration
        .prelude
        .iter()
        .copied()
        .chain(path.into_actions());
    let lines = actions.map(|action| {
        let after = world.after(&state, action);
        let before = std::mem::replace(&mut state, after);
        happened(world, &before, action) + &followed(&before, &state)
    });
    lines.collect()
}

fn happened(world: &World, state: &State, action: Action) -> String {
    let applied = |client: u8, node: u8, request: &Request| {
        let said = world.apply(&mut state.clone(), client, node, *request, true);
        format!(
            "node {} applies {}: {}",
            node + 1,
            asked(client, request),
            answered(said)
        )
    };
    match action {
        Action::Tick => format!("a tick passes: it is {}", state.now + 1),
        Action::Begin(client) => format!("{} asks all nodes", name(client)),
        Action::Apply(client, node) => applied(client, node, &state.link(client, node).requests[0]),
        Action::ApplyUnheard(client, node) => {
            applied(client, node, &state.link(client, node).requests[0]) + "; the answer is slow"
        }
        Action::ApplyStray(client, node, stray) => {
            applied(
                client,
                node,
                &state.link(client, node).strays[usize::from(stray)],
            ) + "; no client receives that"
        }
        Action::Hear(client, node, answer) => {
            let Answer { request, said } = state.link(client, node).answers[usize::from(answer)];
            format!(
                "node {} has answered {}: {}",
                node + 1,
                asked(client, &request),
                answered(said)
            )
        }
        Action::HearPush(push) => match state.pushes[usize::from(push)].told {
            Told::Granted {
                client: ClientId(client),
                round,
                ..
            } => {
                format!("{} receives the push for round {round}", name(client))
            }
            Told::Freed { .. } => String::new(),
        },
        Action::Renew(client) => format!("{} renews its places", name(client)),
        Action::Yield(client) => format!("{} yields the leases of a minority", name(client)),
        Action::Extend(client) => format!("{} extends its leases", name(client)),
        Action::Release(client) => format!("{} releases its leases and places", name(client)),
        Action::Break(client, node) => {
            format!(
                "the connection of {} to node {} breaks",
                name(client),
                node + 1
            )
        }
        Action::Forge(client, node) => {
            format!(
                "another program sends {} a push in the name of node {}",
                name(client),
                node + 1
            )
        }
        Action::Crash(client) => format!("{} crashes", name(client)),
        Action::Restart(node, true) => format!("node {} restarts", node + 1),
        Action::Restart(node, false) => format!("node {} restarts and has lost its data", node + 1),
    }
}

/// What clients and nodes did at once: how far each client has come, and which leases were handed
/// over.
fn followed(before: &State, after: &State) -> String {
    let mut words = String::new();
    for client in after.clients() {
        let progress = |state: &State| {
            let attempts = &state.client(client).attempts;
            (
                attempts.len(),
                attempts
                    .last()
                    .map(|attempt| (attempt.course.phase(), attempt.fence)),
            )
        };
        if let (tokens, Some((phase, fence))) = progress(after)
            && progress(before) != progress(after)
        {
            words += &format!(
                "; {} is {phase:?} with token {tokens}{}",
                name(client),
                number(", fence ", fence)
            );
        }
    }
    for push in after
        .pushes
        .iter()
        .filter(|push| !before.pushes.iter().any(|other| other.told == push.told))
    {
        if let Told::Granted {
            client,
            round,
            fence,
            ..
        } = push.told
        {
            let counted = number(", counter ", fence);
            words += &format!(
                "; it grants the lease to {}, by round {round}{counted}",
                name(client.0)
            );
        }
    }
    words
}

fn asked(client: u8, request: &Request) -> String {
    let fence = request.fence.and_then(|fence| Fence::new(fence).ok());
    format!(
        "{}'s {:?} of round {}{}",
        name(client),
        request.what,
        request.number.round(),
        number(", fence ", fence)
    )
}

fn answered(said: ReplyBody) -> String {
    match said {
        ReplyBody::Acquired(Acquired::Granted(fence))
        | ReplyBody::Placed(Placed::Granted(fence)) => {
            format!("granted{}", number(", counter ", fence))
        }
        ReplyBody::Extended(Extended::Extended(fence)) => {
            format!("extended{}", number(", counter ", fence))
        }
        ReplyBody::Acquired(said) => format!("{said:?}"),
        ReplyBody::Placed(said) => format!("{said:?}"),
        ReplyBody::Extended(said) => format!("{said:?}"),
        ReplyBody::Released(said) => format!("{said:?}"),
    }
}

fn name(client: u8) -> char {
    char::from(b'A' + client)
}

/// `words` and a fence, in ticks and millionths: `2+1` is one more than a node's clock shows at
/// tick 2.
fn number(words: &str, fence: Option<Fence>) -> String {
    let Some(fence) = fence else {
        return String::new();
    };
    let tick = (micros(1) - micros(0)).cast_signed();
    let since = fence.as_i64() - micros(0).cast_signed();
    match since.rem_euclid(tick) {
        _ if since < -500 * tick => format!("{words}{fence}"),
        0 => format!("{words}{}", since / tick),
        more => format!("{words}{}+{more}", since.div_euclid(tick)),
    }
}
