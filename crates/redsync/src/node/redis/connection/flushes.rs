//! Asks a server to announce each flush, so that holders can put their locks back (protocol §10). After a
//! refusal, a holder finds a flush by its next renewal.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::open::Connection;
use crate::node::latency::LatencyEstimate;
use crate::node::redis::wire::{Command, RequestError, Value};
use crate::runtime::cold;

/// What the connections to one address have shown of `CLIENT TRACKING`.
#[derive(Default)]
pub(super) struct Tracking {
    /// True if the last connection has not answered the command, as if it had closed at it.
    is_unanswered: Arc<AtomicBool>,
}

impl Tracking {
    /// Returns false if the server refuses. Redis and Valkey are trusted, which saves a round trip.
    ///
    /// # Errors
    ///
    /// If the connection has closed.
    pub(super) async fn turn_on(&self, connection: &Connection) -> Result<bool, RequestError> {
        let reply = connection.wire.send(&announce_flushes());
        let was_unanswered = self.is_unanswered.swap(true, Relaxed);
        let is_unanswered = Arc::clone(&self.is_unanswered);
        let answered = async move {
            let reply = reply.await?;
            is_unanswered.store(false, Relaxed);
            Ok(!matches!(reply, Value::Error(_)))
        };

        if connection.capabilities.is_genuine && !was_unanswered {
            cold::spawn(async { _ = answered.await });
            return Ok(true);
        }
        LatencyEstimate::step(answered).await
    }
}

/// With `OPTIN`, the server tracks no key, and so announces nothing else.
pub(crate) fn announce_flushes() -> Command {
    let command = Command::new("CLIENT").arg("TRACKING");
    command.arg("ON").arg("OPTIN")
}
