//! Replaces a connection that works, but may be worse than a new one (protocol §5).
//!
//! Such a connection is slow, or has had flaws since its handshake. After a pause, the client opens a
//! second one, and switches if that is better. Otherwise it closes the second one, and doubles the
//! pause. No request waits for any of this.
//!
//! A connection is also replaced if its server has begun to evict keys, because only a new one starts the ledger.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::detour::end_detour;
use super::eviction::{shows_eviction, until_evicting};
use crate::clock::node::TimerInstant;
use crate::node::CONNECT_TIMEOUT;
use crate::node::redis::config::lookups::Lookups;
use crate::node::redis::connection::dial::{Dialled, PROBE_KEY};
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::info::field;
use crate::node::redis::dialect::retries::{FIRST_PAUSE, next_pause};
use crate::node::redis::dialect::scripts;
use crate::node::redis::wire::{Command, Value};
use crate::runtime::cold::Cold;

/// Ends after an upgrade, or with `None` when the connection is gone.
pub(super) fn upgrade_when_needed(
    shared: &Arc<Shared>,
    dialled: &Dialled,
) -> Cold<'static, Option<()>> {
    let (connection, detour) = (&dialled.connection, dialled.detour.clone());
    let must_watch_memory = shared.must_watch_memory(dialled);
    let has_flaws = connection.capabilities.flaws > 0;
    let timeouts = connection.missed_replies.subscribe();
    let missed_trips = connection.missed_second_trips.subscribe();
    let (shared, connection) = (Arc::downgrade(shared), Arc::downgrade(connection));

    Box::pin(async move {
        // Each search has its own pauses, because a proxy's flaws may have lasted for months.
        let _old = tokio::select! {
            biased;
            old = end_detour(&shared, &connection, detour) => old?,
            old = search(&shared, &connection, Goal::FewerFlaws), if has_flaws => old?,
            old = follow_eviction(&shared, &connection), if must_watch_memory => old?,
            old = search_after(timeouts, &shared, &connection, Goal::Faster) => old?,
            old = search_after(missed_trips, &shared, &connection, Goal::TwoTrips) => old?,
        };
        sleep(DRAIN).await;
        Some(())
    })
}

#[derive(Clone, Copy)]
enum Goal {
    Faster,
    /// Fast enough for a call that takes two round trips.
    TwoTrips,
    FewerFlaws,
    /// Its handshake has seen that the server evicts.
    KnowsOfEviction,
}

/// Returns the old connection once its server has begun to evict, and a new one has replaced it. After a
/// failure, the next reading causes another try.
async fn follow_eviction(shared: &Weak<Shared>, old: &Weak<Connection>) -> Option<Arc<Connection>> {
    loop {
        until_evicting(shared, old).await?;
        let (shared, old) = (shared.upgrade()?, old.upgrade()?);
        if let Some(new) = shared
            .dial_better(&old, Goal::KnowsOfEviction, Duration::MAX)
            .await
            && shared.switch(&old, new)
        {
            return Some(old);
        }
    }
}

/// Starts a [`search`] whenever `waits` shows that a wait has run out.
async fn search_after(
    mut waits: watch::Receiver<Duration>,
    shared: &Weak<Shared>,
    old: &Weak<Connection>,
    goal: Goal,
) -> Option<Arc<Connection>> {
    loop {
        waits.wait_for(|it| !it.is_zero()).await.ok()?;
        if let Some(old) = search(shared, old, goal).await {
            return Some(old);
        }
    }
}

/// Returns the old connection once a better one has replaced it, and `None` if it has recovered or is
/// gone.
async fn search(
    shared: &Weak<Shared>,
    old: &Weak<Connection>,
    goal: Goal,
) -> Option<Arc<Connection>> {
    let mut pause = FIRST_PAUSE;
    loop {
        sleep(pause).await;
        pause = next_pause(pause);
        let (shared, old) = (shared.upgrade()?, old.upgrade()?);

        let limit = match goal {
            Goal::Faster => {
                let limit = old.missed_replies.take_longest()?;
                if !shared.slowness.is_late() && !old.silence.has_timed_out() {
                    return None;
                }
                limit
            }
            Goal::TwoTrips => {
                let limit = old.missed_second_trips.take_longest()?;
                // The first round trip may only have met a stall.
                if measure(&old).await.round_trip < limit {
                    return None;
                }
                limit
            }
            Goal::FewerFlaws | Goal::KnowsOfEviction => Duration::MAX,
        };
        if let Some(new) = shared.dial_better(&old, goal, limit).await
            && shared.switch(&old, new)
        {
            return Some(old);
        }
    }
}

impl Shared {
    /// Opens a second connection, and returns it if it meets the `goal` and is no worse than `old`
    /// otherwise. Its round trip must be shorter than `limit`.
    async fn dial_better(
        &self,
        old: &Arc<Connection>,
        goal: Goal,
        limit: Duration,
    ) -> Option<Dialled> {
        if !self.connections.lock().uses(old) {
            return None;
        }

        let better_than = match goal {
            Goal::Faster | Goal::TwoTrips | Goal::KnowsOfEviction => None,
            Goal::FewerFlaws => Some(old.capabilities.handshake),
        };
        let lookups = Lookups::default();
        let dial = lookups.scope(Arc::clone(&self.dialler).dial(None, Vec::new(), better_than));
        let new = lookups.timeout(CONNECT_TIMEOUT, dial).await?.ok()?;

        let (old_flaws, new_flaws) = (old.capabilities.flaws, new.connection.capabilities.flaws);
        let is_good_enough = match goal {
            Goal::Faster | Goal::TwoTrips => new_flaws <= old_flaws,
            Goal::FewerFlaws => new_flaws < old_flaws,
            Goal::KnowsOfEviction => new_flaws <= old_flaws && shows_eviction(&new),
        };
        if !is_good_enough {
            return None;
        }

        let (mut of_old, of_new) = tokio::join!(measure(old), measure(&new.connection));
        // The id from the handshake comes second, because a proxy may have changed servers since.
        if of_old.run_id.is_none() {
            of_old.run_id = self.dialler.watch.info().map(|it| it.run_id().to_owned());
        }
        of_new.may_replace(&of_old, limit).then_some(new)
    }

    /// Returns false if `old` is no longer in use. Nothing is recorded of `new` then.
    pub(in crate::node::redis::connection) fn switch(
        self: &Arc<Self>,
        old: &Arc<Connection>,
        new: Dialled,
    ) -> bool {
        let mut connections = self.connections.lock();
        if !connections.upgrade(old, &new.connection, TimerInstant::now()) {
            return false;
        }
        self.dialler.watch.record_disconnect();
        self.record_server(&new);
        drop(connections);

        self.report(Ok(&new), 0);
        self.supervise(new);
        true
    }
}

/// What one request has shown of a connection.
struct Measurement {
    round_trip: Duration,
    /// `None` or empty if the server does not show it.
    run_id: Option<String>,
}

impl Measurement {
    /// Returns true if this connection is faster than `limit`, is not much slower than `old`, and leads to
    /// the same server.
    ///
    /// SAFETY RULE (protocol §5): the address may lead to another server by now, which lacks the
    /// client's leases.
    fn may_replace(&self, old: &Self, limit: Duration) -> bool {
        let tolerated = old.round_trip + old.round_trip / 2 + NOISE;
        let is_same_server =
            old.run_id.as_ref().is_none_or(String::is_empty) || old.run_id == self.run_id;
        is_same_server && self.round_trip < limit.min(tolerated)
    }
}

/// Asks for the server's run id, and times that request.
#[inline(never)]
fn measure(connection: &Connection) -> Cold<'_, Measurement> {
    let ask = async |command| match timeout(CONNECT_TIMEOUT, connection.wire.send(&command)).await {
        Ok(Ok(Value::Text(text))) => String::from_utf8(text).ok(),
        _ => None,
    };
    Box::pin(async move {
        let began = TimerInstant::now();
        let info = ask(Command::new("INFO").arg("server")).await;
        if let Some(id) = field(&info.unwrap_or_default(), "run_id") {
            return Measurement {
                round_trip: began.elapsed(),
                run_id: Some(id.to_owned()),
            };
        }

        // A proxy may pass on only commands with a key.
        let began = TimerInstant::now();
        let id = ask(scripts::RUN_ID.by_source(&[PROBE_KEY])).await;
        Measurement {
            round_trip: began.elapsed(),
            run_id: id,
        }
    })
}

/// A smaller difference between two round trips means nothing.
const NOISE: Duration = Duration::from_millis(20);

/// The old connection stays open for this long. Its last requests arrive meanwhile, and it delivers
/// pushes until the waiters have subscribed again.
const DRAIN: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fast_connection_to_the_same_server_replaces_the_old_one() {
        let measured = |(millis, run_id): (u64, Option<&str>)| Measurement {
            round_trip: Duration::from_millis(millis),
            run_id: run_id.map(str::to_owned),
        };
        let (a, b) = (Some("a"), Some("b"));
        for (old, new, expected) in [
            ((600, a), (399, a), true),
            ((600, a), (400, a), false),
            ((100, a), (169, a), true),
            ((100, a), (170, a), false),
            ((600, a), (1, b), false),
            ((600, a), (1, None), false),
            ((600, Some("")), (1, b), true),
            ((600, None), (1, b), true),
        ] {
            let replaces = measured(new).may_replace(&measured(old), Duration::from_millis(400));
            assert_eq!(replaces, expected, "{old:?} by {new:?}");
        }
    }
}
