//! Times a request out, unless only this process was slow (protocol §3).
//!
//! A process that has stalled sees its timers before the replies that arrived meanwhile. So a timer that
//! fires late gives those replies a moment more, once. Never use this for a guard's validity, or for a
//! limit that the caller has set.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::clock::{Clock, Sleep};
use crate::engine::Engine;
use crate::node::STALL;
use crate::protocol::Instant;

/// It starts at its first poll, so that it does not delay the request.
#[derive(Default)]
pub(super) struct RequestTimer {
    sleep: Option<Sleep>,
    /// When it becomes pointless to wait for the replies after a stall.
    pub(super) too_late_at: Option<Instant>,
}

impl RequestTimer {
    #[inline]
    pub(super) fn poll(
        &mut self,
        clock: &dyn Clock,
        deadline: Instant,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let sleep = self
            .sleep
            .get_or_insert_with(|| clock.sleep_until(deadline));
        ready!(sleep.as_mut().poll(context));
        self.extend_if_late(clock, deadline, context)
    }

    #[cold]
    fn extend_if_late(
        &mut self,
        clock: &dyn Clock,
        deadline: Instant,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let now = clock.now();
        if self.too_late_at.is_some_and(|at| at <= now) || now <= deadline + STALL {
            return Poll::Ready(());
        }
        self.too_late_at = Some(now);
        let sleep = self.sleep.insert(Box::pin(
            clock.sleep_at_most(now + READ_TIME_AFTER_STALL, READ_TIME_AFTER_STALL),
        ));
        sleep.as_mut().poll(context)
    }
}

impl Engine {
    /// Waits for the reply to a `request`. Returns `None` if it times out at `deadline`.
    pub(crate) async fn reply_by<T>(
        &self,
        deadline: Instant,
        request: impl Future<Output = T>,
    ) -> Option<T> {
        let (mut request, mut timer) = (pin!(request), RequestTimer::default());
        poll_fn(|context| match request.as_mut().poll(context) {
            Poll::Ready(reply) => Poll::Ready(Some(reply)),
            Poll::Pending => timer.poll(&*self.clock, deadline, context).map(|()| None),
        })
        .await
    }
}

/// The time for reading the replies after a stall.
const READ_TIME_AFTER_STALL: Duration = Duration::from_millis(50);
