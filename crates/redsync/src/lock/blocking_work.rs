//! Runs blocking work under a lock, on a thread of tokio's pool.
//!
//! Such a thread cannot be stopped. So it owns the guard, and the lock stays held if the caller
//! drops its future.

use std::panic::resume_unwind;

use crate::error::{Error, Lost};
use crate::runtime::tasks::start_thread;

/// Calls `work` with `held` on a thread that may block, in the caller's span. Returns `held` with the
/// output. A panic in `work` resumes in the caller.
///
/// Cancel safe: `work` continues, and `held` is dropped after it.
pub(crate) async fn on_thread<H: Send + 'static, T: Send + 'static>(
    held: H,
    work: impl FnOnce(&H) -> Result<T, Lost> + Send + 'static,
) -> Result<(H, T), Error> {
    let span = tracing::Span::current();
    let thread = start_thread(move || span.in_scope(|| work(&held)).map(|output| (held, output)));
    match thread.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => Ok(done?),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_)) => Err(Error::runtime(
            "the tokio runtime ended before the work began",
        )),
    }
}
