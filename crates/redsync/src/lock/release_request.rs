//! Defines requests that ask a holder to release its lock.
//!
//! A request is stored as a lease whose name is derived from the holder's token, and the holder
//! polls that name. So the request reaches only this holder, and expires by itself.

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::state::TokenState;
use crate::protocol::words::clean;
use crate::protocol::{InvalidOption, LockName};

/// Another client's request to release a lock. Returned by
/// [`Guard::release_requested`](crate::Guard::release_requested).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReleaseRequest {
    /// The owner label of the client that asks.
    pub by: String,
    /// The reason that it gave, if any.
    pub reason: Option<String>,
}

/// Formats the request like `ops-1:77 asks to release the lock: deploy`.
impl fmt::Display for ReleaseRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} asks to release the lock", self.by)?;
        if let Some(reason) = &self.reason {
            write!(f, ": {}", clean(reason, usize::MAX))?;
        }
        Ok(())
    }
}

/// How long a request lasts, so that a holder that starts polling later still finds it.
pub(crate) const REQUEST_EXPIRY: Duration = Duration::from_mins(1);

/// How often a holder polls for a request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the name under which a request to the holder with `token` is stored.
pub(crate) fn request_name(name: &LockName, token: &str) -> Result<LockName, InvalidOption> {
    // A token may contain any text, and be too long for a name. FNV-1a is the same in all versions
    // of redsync.
    name.release_request(const_fnv1a_hash::fnv1a_hash_str_64(token))
}

/// Polls for a request once a second, and returns the first that any node has. Never completes once
/// the guard has ended.
pub(crate) async fn release_requested(state: Arc<TokenState>) -> ReleaseRequest {
    let engine = &state.engine;
    let claim = &state.config.claim;
    let Ok(name) = request_name(&claim.name, claim.token.as_str()) else {
        // The name is too long, so no client can store a request either.
        return pending().await;
    };

    while state.is_valid() {
        let mut replies = engine.inspect(&name, engine.all_nodes(), POLL_INTERVAL);
        while let Some((_, reply)) = replies.next().await {
            if let Some(requester) = reply.ok().and_then(|snapshot| snapshot.holder) {
                return ReleaseRequest {
                    by: requester.to_string(),
                    reason: requester.payload().map(str::to_owned),
                };
            }
        }

        engine.clock.sleep(POLL_INTERVAL).await;
    }

    pending().await
}
