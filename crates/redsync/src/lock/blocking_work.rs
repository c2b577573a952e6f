//! Runs blocking work under a lock, on a thread of tokio's pool.
//!
//! Such a thread cannot be stopped. So it owns the guard, and the lock stays held if the caller
//! drops its future.

use std::panic::resume_unwind;

use tracing::span::EnteredSpan;
use tracing::{Dispatch, Span, dispatcher};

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
    let span = CallerSpan::current();
    let thread = start_thread(move || {
        let entered = span.enter();
        let output = work(&held);
        // The subscriber may panic here. Rust would leak `held` if it were in the return value by then.
        drop(entered);
        output.map(|output| (held, output))
    });
    match thread.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => Ok(done?),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_)) => Err(Error::runtime(
            "the tokio runtime ended before the work began",
        )),
    }
}

/// A span on another thread, whose default subscriber may differ. It is left and dropped under its
/// own, because `tracing-subscriber` closes a span and its parents by way of the default.
struct CallerSpan<S> {
    span: Option<S>,
    subscriber: Option<Dispatch>,
}

impl CallerSpan<Span> {
    fn current() -> Self {
        let span = Span::current();
        Self {
            subscriber: span.with_subscriber(|(_, subscriber)| subscriber.clone()),
            span: Some(span),
        }
    }

    fn enter(mut self) -> CallerSpan<EnteredSpan> {
        CallerSpan {
            span: self.span.take().map(Span::entered),
            subscriber: self.subscriber.take(),
        }
    }
}

impl<S> Drop for CallerSpan<S> {
    fn drop(&mut self) {
        if let Some(subscriber) = &self.subscriber {
            dispatcher::with_default(subscriber, || self.span = None);
        }
    }
}
