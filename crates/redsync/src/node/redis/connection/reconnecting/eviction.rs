//! Notices that a server has begun to evict keys since a connection's handshake (protocol §5).
//!
//! Only a handshake starts the ledger, but an operator may set a memory limit at any time. So a connection that
//! has seen none reads `INFO memory` once a minute. A reading that is due waits until the connection is in use,
//! so an idle client sends nothing.

use std::future::pending;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::sleep;

use super::Shared;
use crate::node::fault::is_transient;
use crate::node::redis::connection::dial::Dialled;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::info::{self, ServerInfo};
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::risky_settings::eviction_policy;
use crate::node::redis::wire::Value;

impl Shared {
    /// Returns true if the locks of a new connection would be exposed once its server begins to evict.
    pub(super) fn must_watch_memory(&self, new: &Dialled) -> bool {
        let capabilities = &new.connection.capabilities;
        let adds_to_ledger = matches!(capabilities.ledger, Ledger::Kept(_) | Ledger::Untested);
        // A proxy may answer INFO for any of its servers, or close the connection at it.
        self.dialler.is_for_leases
            && capabilities.is_genuine
            && !adds_to_ledger
            && !shows_eviction(new)
    }
}

/// Returns true if the handshake has seen a policy that evicts. The connection then keeps the ledger, or the
/// client has warned that it cannot.
pub(super) fn shows_eviction(new: &Dialled) -> bool {
    new.server_info
        .as_ref()
        .is_some_and(ServerInfo::shows_eviction)
}

/// Waits for a reading that shows a policy that evicts. Returns `None` once the connection or its client is gone.
pub(super) async fn until_evicting(
    shared: &Weak<Shared>,
    connection: &Weak<Connection>,
) -> Option<()> {
    let wire = Arc::clone(&connection.upgrade()?.wire);
    loop {
        sleep(READING_INTERVAL).await;
        // A holder with a long expiry sends few requests, and its next renewal should enter the ledger.
        let has_holder = shared.upgrade()?.dialler.watch.has_holder();
        if !has_holder {
            wire.until_next_reply().await;
        }

        // Without a timeout, so that no readings pile up on a hung server.
        match wire.send(&info::section("memory")).await.ok()? {
            Value::Text(memory) if eviction_policy(&String::from_utf8_lossy(&memory)).is_some() => {
                return Some(());
            }
            // The user has lost the permission. Each further reading would enter the ACL log.
            Value::Error(error) if !is_transient(error.code()) => return pending().await,
            _ => {}
        }
    }
}

const READING_INTERVAL: Duration = Duration::from_mins(1);
