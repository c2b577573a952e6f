//! The warning before a loss.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use super::LostSignal;
use crate::clock::Sleep;
use crate::leases::LeaseSet;
use crate::protocol::Instant;

/// Completes when the guard is at risk, and at the latest at its end.
pub(crate) async fn at_risk(leases: Arc<LeaseSet>) {
    let clock = Arc::clone(&leases.core.clock);
    let mut lost = LostSignal::new(Arc::clone(&leases));
    let mut timer: Option<(Instant, Sleep)> = None;
    poll_fn(move |context| {
        // Listens before it looks at the plan, so that it does not miss a renewal that fails in between.
        if Pin::new(&mut lost).poll(context).is_ready() {
            return Poll::Ready(());
        }
        loop {
            // While the guard is renewed as planned, the signal wakes this task.
            let Some(from) = leases.at_risk_from() else { return Poll::Pending };
            if from <= clock.now() {
                return Poll::Ready(());
            }
            let (_, sleep) = match &mut timer {
                Some(timer) if timer.0 == from => timer,
                timer => timer.insert((from, clock.sleep_until(from))),
            };
            if sleep.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            timer = None;
        }
    })
    .await;
}
