//! Returns to an address that a dial has passed, as soon as a primary answers there (protocol §5).
//!
//! One dial stays open at a silent address. A new one starts only if the connection was used since, or a lock is
//! held, so an idle client does not dial.

use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::sleep;

use super::Shared;
use crate::node::CONNECT_TIMEOUT;
use crate::node::redis::connection::addresses::Detour;
use crate::node::redis::connection::dial::DIAL_AGAIN;
use crate::node::redis::connection::open::Connection;

/// Returns the `old` connection once one of the `passed` addresses has replaced it. Never returns if all of them
/// lead to replicas. Returns `None`, as each `?` here does, once the connection or its client is gone.
///
/// SAFETY RULE (protocol §5): the client switches even to another run id, because new clients use that server.
/// If it leaves another primary behind, a guard is lost unless the server still has its lease.
pub(super) async fn end_detour(
    shared: &Weak<Shared>,
    old: &Weak<Connection>,
    Detour { mut passed, silent }: Detour,
) -> Option<Arc<Connection>> {
    let mut backoff = DIAL_AGAIN;
    while !passed.is_empty() {
        let replies = old.upgrade()?.wire.replies();
        let is_used = || {
            let has_replied = old.upgrade()?.wire.replies() != replies;
            Some(has_replied || shared.upgrade()?.dialler.watch.has_holder())
        };
        let until_used = async |pause: Duration| {
            sleep(pause).await;
            while !is_used()? {
                sleep(DIAL_AGAIN).await;
            }
            Some(())
        };

        let dialler = Arc::clone(&shared.upgrade()?.dialler);
        let dialled = tokio::select! {
            biased;
            dialled = Arc::clone(&dialler).dial(None, passed.clone(), None) => dialled,
            // This dial may never be answered, although a new one would be.
            used = until_used(CONNECT_TIMEOUT) => {
                used?;
                continue;
            }
        };

        match dialled {
            Ok(new) if new.grants_no_locks => passed.retain(|it| Some(*it) != new.address),
            Ok(mut new) => {
                new.evidence.findings.leaves_fallback = dialler.leaves_a_primary(&new);
                let old = old.upgrade()?;
                return shared.upgrade()?.switch(&old, new).then_some(old);
            }
            Err(_) => {
                sleep(backoff).await;
                if silent.is_some() && !is_used()? {
                    // No dial waits there any more, so the next call must choose its address anew.
                    shared.upgrade()?.replace(&old.upgrade()?, None);
                    return None;
                }
                until_used(Duration::ZERO).await?;
                backoff = CONNECT_TIMEOUT.min(backoff * 2);
            }
        }
    }
    pending().await
}
