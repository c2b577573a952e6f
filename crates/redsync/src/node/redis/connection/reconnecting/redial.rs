//! Dials a broken connection again while a client holds a lock there, because a server that comes back
//! without its data waits only briefly for its holders (protocol §10). An idle client does not dial.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::Shared;
use super::connections::State;
use crate::clock::node::TimerInstant;

/// Runs until a connection is open, or no lock is held. Call this when a connection has ended.
pub(super) async fn redial_for_holders(shared: Weak<Shared>) -> Option<()> {
    let turn = Arc::clone(&shared.upgrade()?.redialling);
    let _only_task = turn.lock().await;
    let mut last = None;
    loop {
        shared.upgrade()?.redial(&mut last)?;
        tokio::time::sleep(REDIAL_INTERVAL).await;
    }
}

impl Shared {
    /// Dials in spite of the backoff, unless the `last` dial is too recent. `None` if no further call is needed.
    fn redial(self: &Arc<Self>, last: &mut Option<TimerInstant>) -> Option<()> {
        self.dialler.watch.has_holder().then_some(())?;

        let (mut connections, now) = (self.connections.lock(), TimerInstant::now());
        let is_due = match connections.state() {
            State::Up(_) => return None,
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
        Some(())
    }
}

const REDIAL_INTERVAL: Duration = Duration::from_millis(50);
