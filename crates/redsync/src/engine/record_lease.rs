//! Writes leases that record a fact instead of protecting work: a job's runs and calls, and a
//! semaphore's capacity.
//!
//! The fact is encoded in the lease's name, token or time left. Such a lease has no guard. The
//! client writes it to a majority of nodes, and leaves it there.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::Engine;
use crate::engine::broadcast::{Answers, OnReply, Replies};
use crate::engine::settings::Settings;
use crate::error::{Error, Operation};
use crate::events::RequestKind;
use crate::node::{Acquired, Claim};
use crate::protocol::{Instant, LockName};
use crate::wait::TryLimit;

impl Engine {
    /// Prepares a request to all nodes to acquire or renew the lease `claim`.
    pub(crate) fn send_record(
        self: &Arc<Self>,
        claim: &Claim,
        timeout: Duration,
    ) -> Answers<Acquired> {
        self.ask_all(RequestKind::Acquire, timeout, |node| {
            let claim = claim.clone();
            async move { node.acquire(&claim).await }
        })
    }

    /// Waits until `on_reply` has accepted the replies of a majority. The other requests finish in
    /// the background. Errors are reported for the lock `name`.
    pub(crate) async fn await_majority<T: Send + 'static>(
        &self,
        name: &LockName,
        answers: Answers<T>,
        on_reply: impl OnReply<T>,
    ) -> Result<(), Error> {
        let mut call = answers.quorum_call(Operation::Lock, on_reply);
        call.decide(Replies::Enough).await;
        let result = call.result(name);

        self.finish_soon(async move { call.finish().await });
        result
    }

    /// Connects and sends `request`. Retries at once if its connections were dead. If too few nodes
    /// answer, retries after a pause, until the `deadline`.
    pub(crate) async fn with_retries<T, R: Future<Output = Result<T, Error>>>(
        &self,
        settings: &Settings,
        limit: TryLimit,
        deadline: Instant,
        request: impl Fn() -> R,
    ) -> Result<T, Error> {
        let mut is_first = true;
        loop {
            let may_be_stale =
                self.connect_for_try(settings, limit).await? && std::mem::take(&mut is_first);

            let sent = self.clock.now();
            let error = match request().await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };

            if !(may_be_stale && self.has_reconnected(settings, limit, sent, &error).await) {
                self.pause_before_retry(error, deadline).await?;
            }
        }
    }

    /// Pauses before the next attempt. Fails with `error` if another attempt cannot help, or would
    /// begin after `deadline`.
    pub(crate) async fn pause_before_retry(
        &self,
        error: Error,
        deadline: Instant,
    ) -> Result<(), Error> {
        let next = self.clock.now()
            + error
                .wait_for_restarted()
                .unwrap_or_default()
                .max(RETRY_DELAY);
        if error.is_permanent() || next > deadline {
            return Err(error);
        }
        self.pause_until(next).await
    }
}

const RETRY_DELAY: Duration = Duration::from_millis(50);
