//! How a state came about, in words: one line for each step.

use stateright::Path;

use super::state::State;
use super::step::Step;

/// The steps of `path`.
pub(crate) fn steps(path: Path<State, Step>) -> Vec<String> {
    let states = path.into_vec();
    let steps = states
        .windows(2)
        .filter_map(|pair| Some((&pair[0].0, pair[0].1?, &pair[1].0)));
    steps
        .map(|(before, step, after)| happened(before, step, after) + &followed(before, after))
        .collect()
}

fn happened(before: &State, step: Step, after: &State) -> String {
    let server_of = |client: usize| {
        before.clients[client]
            .connection
            .map_or_default(|connection| connection.server + 1)
    };
    let request = |client: usize| after.clients[client].request;
    match step {
        Step::Tick => "a tick passes".to_owned(),
        Step::Connect { client, server } => {
            let age = after.clients[client]
                .connection
                .map_or_default(|connection| connection.marker.age);
            format!(
                "{} connects to server {}; the marker is {age} ticks old",
                name(client),
                server + 1
            )
        }
        Step::Ask { client } => format!(
            "{} asks server {} for the lease",
            name(client),
            server_of(client)
        ),
        Step::Extend { client } => {
            format!(
                "{} asks server {} for more time",
                name(client),
                server_of(client)
            )
        }
        Step::Apply { client } => {
            let has_own_marker = before.clients[client]
                .connection
                .is_some_and(|at| at.has_own_marker);
            let answer = match request(client) {
                Some(_) if !has_own_marker => "shows the same marker to",
                Some(request) if request.extends => "extends the lease of",
                Some(_) => "grants the lease to",
                None => "refuses",
            };
            format!("server {} {answer} {}", server_of(client), name(client))
        }
        Step::Hear {
            client,
            are_sentinels_silent: false,
        } => format!("{} receives the answer", name(client)),
        Step::Hear { client, .. } => {
            format!(
                "{} receives the answer; the sentinels are silent",
                name(client)
            )
        }
        Step::AskPredecessor { client } => {
            format!("{} asks the primary that it has left", name(client))
        }
        Step::Try { server } => format!("{} tries the lock on server {}", name(1), server + 1),
        Step::ChangeReplicas { server } => match after.servers[server].is_deserted {
            true => format!("server {} loses its replicas", server + 1),
            false => format!("server {} gets a replica", server + 1),
        },
        Step::TogglePause { server } => match after.servers[server].is_paused {
            true => format!("server {} pauses its writes", server + 1),
            false => format!("server {} takes writes again", server + 1),
        },
        Step::Force => format!(
            "an operator deletes the lease on server {}",
            before.primary() + 1
        ),
        Step::Release { client, next } => {
            let next =
                next.map_or_default(|next| format!(", and the server grants it to {}", name(next)));
            format!("{} releases its lease{next}", name(client))
        }
        Step::CatchUp { replica, with } => {
            format!("server {} catches up with server {}", replica + 1, with + 1)
        }
        Step::Promote { replica: server } => {
            let lease = after.servers[server].keys.lease;
            let lease = lease.map_or("no lease".to_owned(), |lease| {
                format!("the lease of {}", name(lease.client))
            });
            format!(
                "server {} becomes the primary, with {lease}{}",
                server + 1,
                cut_off(before)
            )
        }
        Step::ElectAgain { server } => {
            format!(
                "server {} is the primary again, and was never a replica{}",
                server + 1,
                cut_off(before)
            )
        }
        Step::Demote { server } => format!("server {} becomes a replica", server + 1),
        Step::Restart { keeps_keys: true } => format!("server {} restarts", before.primary() + 1),
        Step::Restart { keeps_keys: false } => {
            format!(
                "server {} restarts and has lost its data",
                before.primary() + 1
            )
        }
        Step::FlushAll => format!("server {} executes FLUSHALL", before.primary() + 1),
        Step::ResetCounters { server } => {
            format!("the counters of server {} are reset", server + 1)
        }
    }
}

fn cut_off(before: &State) -> String {
    format!("; server {} is cut off", before.primary() + 1)
}

/// Who holds the lock, if that has changed.
fn followed(before: &State, after: &State) -> String {
    let holders = |state: &State| state.holders().map(name).collect::<Vec<_>>();
    let now = holders(after);
    match now.as_slice() {
        _ if now == holders(before) => String::new(),
        [] => "; nobody holds the lock".to_owned(),
        [one] => format!("; {one} holds the lock"),
        [first, second, ..] => format!("; {first} and {second} hold the lock"),
    }
}

fn name(client: usize) -> char {
    char::from(b'A' + client as u8)
}
