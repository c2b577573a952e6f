//! Dials a broken connection again while a client holds a lock there, because a server that comes back
//! without its data waits only briefly for its holders (protocol §10). An idle client does not dial.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Shared;
use super::connections::State;
use crate::clock::node::TimerInstant;

/// Runs until a connection to a primary is open, or no lock is held. Call this when a connection has ended.
pub(super) async fn redial_for_holders(shared: Weak<Shared>) {
    let Some(turn) = shared.upgrade().map(|it| Arc::clone(&it.redialling)) else {
        return;
    };
    let _only_task = turn.lock().await;
    let mut last = None;
    while shared.upgrade().is_some_and(|it| it.redial(&mut last)) {
        tokio::time::sleep(REDIAL_INTERVAL).await;
    }
}

impl Shared {
    /// Dials in spite of the backoff, unless the `last` dial is too recent. Returns false if no further call is needed.
    fn redial(self: &Arc<Self>, last: &mut Option<TimerInstant>) -> bool {
        if !self.dialler.watch.has_holder() {
            return false;
        }

        let (mut connections, now) = (self.connections.lock(), TimerInstant::now());
        let is_due = match connections.state() {
            // SAFETY RULE (protocol §10): only a handshake or a request shows a replica's promotion.
            State::Up(replica) if replica.capabilities.was_replica.load(Relaxed) => {
                if replica.since.elapsed() < REPLICA_INTERVAL {
                    return true;
                }
                let replica = Arc::clone(replica);
                drop(connections);
                // The end of this connection starts the next task.
                self.replace(&replica, None);
                return false;
            }
            State::Up(_) => return false,
            State::Connecting { .. } => false,
            State::Idle => true,
            // A wrong password keeps its backoff, and so does a connection that keeps breaking.
            State::Down {
                fault,
                failures,
                retry_at,
            } if *failures == 0 || fault.remedy().is_some() => *retry_at <= now,
            // At an address that accepts and closes, one dial tries several handshakes.
            State::Down { .. } if self.dialler.was_accepted() => {
                last.is_none_or(|at| now - at >= REDIAL_INTERVAL * 4)
            }
            State::Down { .. } => true,
        };
        if is_due {
            connections.begin(self.start_connector(), now);
            *last = Some(now);
        }
        true
    }
}

const REDIAL_INTERVAL: Duration = Duration::from_millis(50);

/// How often a holder dials a replica. A promotion's quarantine is much longer.
const REPLICA_INTERVAL: Duration = Duration::from_secs(1);
