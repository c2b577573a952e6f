//! Replaces a connection that works, but may be worse than a new one (protocol §5).
//!
//! Such a connection is slow, or has had flaws since its handshake. After a pause, the client opens a
//! second one, and switches if that is better. Otherwise it closes the second one, and doubles the
//! pause. No request waits for any of this.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::Shared;
use crate::clock;
use crate::node::CONNECT_TIMEOUT;
use crate::node::latency::LatencyEstimate;
use crate::node::redis::config::lookups::Lookups;
use crate::node::redis::connection::capabilities::Capabilities;
use crate::node::redis::connection::dial::{Dialled, PROBE_KEY};
use crate::node::redis::connection::handshake::HandshakeMode;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::info::ServerInfo;
use crate::node::redis::dialect::retries::{FIRST_PAUSE, next_pause};
use crate::node::redis::dialect::scripts;
use crate::node::redis::wire::{Command, Value};
use crate::runtime::cold::Cold;

/// Ends after an upgrade, or with `None` when `connection` is gone. A healthy connection needs no timer.
pub(super) fn upgrade_when_needed(
    shared: &Arc<Shared>,
    connection: &Arc<Connection>,
) -> Cold<'static, Option<()>> {
    let has_flaws = connection.capabilities.flaws > 0;
    let mut timeouts = connection.longest_timeout.subscribe();
    let (shared, connection) = (Arc::downgrade(shared), Arc::downgrade(connection));

    Box::pin(async move {
        // Each search has its own pauses, because a proxy's flaws may have lasted for months.
        let for_speed = async {
            loop {
                timeouts.wait_for(|it| !it.is_zero()).await.ok()?;
                if let Some(old) = search(&shared, &connection, Goal::Faster).await {
                    return Some(old);
                }
            }
        };
        let _old = tokio::select! {
            biased;
            old = search(&shared, &connection, Goal::FewerFlaws), if has_flaws => old?,
            old = for_speed => old?,
        };
        sleep(DRAIN).await;
        Some(())
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Faster,
    FewerFlaws,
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
        let Capabilities {
            handshake, flaws, ..
        } = old.capabilities;

        let better = if goal == Goal::Faster {
            let waited = old.longest_timeout.send_replace(Duration::ZERO);
            let is_slow =
                old.silence.has_timed_out() || shared.late_mark.is_marked(clock::coarse_now());
            if waited.is_zero() || !is_slow {
                return None;
            }
            let new = shared.dial_beside(&old, None, waited).await;
            new.filter(|new| new.connection.capabilities.flaws <= flaws)
        } else {
            let new = shared
                .dial_beside(&old, Some(handshake), Duration::MAX)
                .await;
            new.filter(|new| new.connection.capabilities.flaws < flaws)
        };

        if let Some(new) = better
            && !shared.is_another_server(&old, &new).await
            && shared.switch(&old, new)
        {
            return Some(old);
        }
    }
}

impl Shared {
    /// Opens a second connection while `old` is in use. Each round trip must take less than `limit`.
    async fn dial_beside(
        &self,
        old: &Arc<Connection>,
        better_than: Option<HandshakeMode>,
        limit: Duration,
    ) -> Option<Dialled> {
        self.connections.lock().uses(old).then_some(())?;
        let (latency, lookups) = (Arc::<LatencyEstimate>::default(), Lookups::default());
        let dial = lookups.scope(Arc::clone(&self.dialler).dial(better_than));
        let dial = LatencyEstimate::scope(Some(Arc::clone(&latency)), dial);
        let new = lookups.timeout(CONNECT_TIMEOUT, dial).await?.ok()?;
        (latency.round_trip() < limit).then_some(new)
    }

    /// SAFETY RULE (protocol §5): the address may lead to another server by now, which lacks the
    /// client's leases. The old server still answers, so the client stays with it.
    async fn is_another_server(&self, old: &Connection, new: &Dialled) -> bool {
        let new = new.server_info.as_ref().map_or("", ServerInfo::run_id);
        let known = self.history.last().filter(|it| !it.run_id().is_empty());
        if known.as_ref().is_some_and(|known| known.run_id() == new) {
            return false;
        }

        // The handshake has shown no id, or a proxy's connection has outlasted its server.
        let command = match old.capabilities.handshake {
            HandshakeMode::KeysOnly => scripts::RUN_ID.by_source(&[PROBE_KEY]),
            _ => Command::new("INFO").arg("server"),
        };
        match timeout(CONNECT_TIMEOUT, old.wire.send(&command)).await {
            Ok(Ok(Value::Text(shown))) => !String::from_utf8_lossy(&shown).contains(new),
            Ok(Ok(_)) => known.is_some(),
            _ => true,
        }
    }

    /// Returns false if `old` is no longer in use. Nothing is recorded of `new` then.
    fn switch(self: &Arc<Self>, old: &Arc<Connection>, new: Dialled) -> bool {
        let mut connections = self.connections.lock();
        if !connections.upgrade(old, &new.connection, Instant::now()) {
            return false;
        }
        self.history.record_end();
        self.record_server(&new);
        drop(connections);

        self.report(Ok(&new), 0);
        self.supervise(new);
        true
    }
}

/// The old connection stays open for this long. Its last requests arrive meanwhile, and it delivers
/// pushes until the waiters have subscribed again.
const DRAIN: Duration = Duration::from_secs(3);
