//! Blocking work under a lock, on a thread of tokio's pool.
//!
//! Such a thread cannot be stopped. So it owns the guard, and the lock stays held if the caller drops its future.

use std::future::pending;
use std::panic::resume_unwind;

use crate::error::{Error, Lost};
use crate::runtime::tasks::start_thread;

/// Calls `work` with `held` on a thread that may block. Returns `held` with the output. A panic in `work` resumes in the caller.
///
/// `lost` is the loss signal of `held`. Polling it moves the renewal to this runtime if another one stalls with it.
///
/// Cancel safe: `work` goes on, and `held` is dropped after it.
pub(crate) async fn on_thread<H: Send + 'static, T: Send + 'static>(
    held: H,
    lost: impl Future<Output = Lost>,
    work: impl FnOnce(&H) -> Result<T, Lost> + Send + 'static,
) -> Result<(H, T), Error> {
    let thread = start_thread(move || work(&held).map(|output| (held, output)));
    let renewing = async {
        lost.await;
        pending().await
    };
    let joined = tokio::select! {
        biased;
        joined = thread => joined,
        never = renewing => never,
    };
    match joined.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => Ok(done?),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_)) => Err(Error::Runtime { reason: "the tokio runtime ended before the work began".into() }),
    }
}
