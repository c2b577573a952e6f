//! Implements an operator's actions on another client's lock: requesting its release, and forcing
//! it.
//!
//! A forced unlock sends ordinary requests with the holder's own token, so nothing changes if that
//! token has lost the lock. First an extension raises each node's fence counter. Then a release
//! hands the lock to the first waiter.

use std::time::Duration;

use crate::admin::inspect::Inspection;
use crate::error::Error;
use crate::lock::guard::Guard;
use crate::lock::lease::Lease;
use crate::lock::mutex::Mutex;
use crate::lock::release_request::{REQUEST_EXPIRY, request_name};
use crate::node::{Claim, Holder, IfFree, TimeLeft};
use crate::options::LockOptions;
use crate::protocol::{Expiry, Fence, InvalidOption, Proposal, Token};

/// # Ending another client's lock
impl Mutex {
    /// Asks `holder`, as [`Redsync::inspect`](crate::Redsync::inspect) returned it, to release the
    /// lock. `reason` is for people: up to 256 bytes without control characters, or empty. If
    /// readers hold the lock, the request goes to all current [readers](Inspection::readers).
    ///
    /// A holder that awaits [`Guard::release_requested`](crate::Guard::release_requested) receives
    /// the request within about a second, and decides what to do. Other holders and other libraries
    /// never see it. The request lasts a minute. A second request in that time changes nothing and
    /// returns false; the holder receives the first reason.
    ///
    /// # Errors
    ///
    /// * [`Error::InvalidOption`] for an invalid reason, or if the lock's name is too long to
    ///   derive the request's name from it.
    /// * [`Error::NoQuorum`] if no majority of nodes took the request.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The holder may or may not receive the request.
    pub async fn request_release(&self, holder: &Holder, reason: &str) -> Result<bool, Error> {
        let lock = self.settings_without_lease()?.name;
        let holders = if is_readers(holder) {
            self.redsync.inspect(&lock).await?.readers()
        } else {
            vec![holder.clone()]
        };

        let mut is_new = false;
        for holder in holders {
            let name = request_name(&lock, holder.token())?;
            let request = self.redsync.mutex(name);
            let mut options = LockOptions::new()
                .expiry(REQUEST_EXPIRY)
                .renew(false)
                .restart_guard(false);
            options.owner.clone_from(&self.options.owner);
            options.payload = Some(reason.to_owned()).filter(|reason| !reason.is_empty());

            let stored = request.with(options).try_lock().await?;
            // The request stays on the nodes until it expires.
            is_new |= stored.map(Guard::into_lease).is_some();
        }

        Ok(is_new)
    }

    /// Ends the lease of `holder`, as [`Redsync::inspect`](crate::Redsync::inspect) returned it,
    /// and hands the lock to the first waiter. Does nothing if another client holds the lock by
    /// now.
    ///
    /// Use this for a holder that hangs or was forgotten. **The holder continues to work** until
    /// its next renewal fails, at most a third of its expiry later. Until then, two clients may
    /// work at once. A holder notices nothing if it does not renew its lock, or if it is so near
    /// its [`max_hold`](Mutex::max_hold) that its renewals have ended.
    ///
    /// Returns a fencing token if the nodes keep a counter. Once a resource has seen this number or
    /// a larger one, it refuses the former holder. Later holders have larger fencing tokens; a
    /// holder that acquires the lock at this very moment may have exactly this number. Returns
    /// `None` if no client has requested a fencing token yet, or if the counter is at its maximum.
    ///
    /// The holder may use another library. Its key is released like any other, even without an
    /// expiry.
    ///
    /// If readers hold the lock, this ends the leases of all that [`Inspection::readers`] names: up
    /// to 100. Readers that come later keep the lock.
    ///
    /// If the lease is the record of a job's last run, this also requests a
    /// [retry](crate::Redsync::retry_job).
    ///
    /// # Errors
    ///
    /// * [`Error::InvalidOption`] if the holder's token cannot be sent: it is not valid UTF-8 or
    ///   longer than [`Token::MAX_BYTES`].
    /// * [`Error::Taken`] or [`Error::AlreadyExpired`] if the holder no longer holds the lock.
    /// * [`Error::NoQuorum`] if no majority of nodes confirmed the release.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some nodes may have released the lock and others not.
    pub async fn force_unlock(&self, holder: &Holder) -> Result<Option<Fence>, Error> {
        let name = self.settings_without_lease()?.name;
        if !is_readers(holder) {
            // Rejects an unusable token before any request is sent.
            sendable_token(holder)?;
        }

        let inspection = self.redsync.inspect(&name).await?;
        let counters = inspection.nodes().iter().filter_map(|report| report.fence);
        let next_fence = counters
            .max()
            .and_then(|highest| Fence::new(highest.as_u64() + 1).ok());

        if !is_readers(holder) {
            self.end_lease(holder, &inspection, next_fence).await?;
            // The record is gone in any case. A machine that skips the job by its copy names the next step.
            let _ = Box::pin(self.redsync.retry_removed(&name, holder)).await;
            return Ok(next_fence);
        }

        for reader in inspection.readers() {
            match self.end_lease(&reader, &inspection, next_fence).await {
                // This reader's lease has already ended.
                Err(Error::Taken { .. } | Error::AlreadyExpired { .. }) => {}
                ended => ended?,
            }
        }

        Ok(next_fence)
    }

    /// Ends the lease of `holder`. Before that, raises the lock's counters to `next_fence`.
    async fn end_lease(
        &self,
        holder: &Holder,
        inspection: &Inspection,
        next_fence: Option<Fence>,
    ) -> Result<(), Error> {
        let settings = self.settings_without_lease()?;
        let token = sendable_token(holder)?;

        // The extension only raises the counter. It must not shorten the lease, because the release
        // may fail.
        let nodes = inspection.nodes().iter();
        let leases = nodes.flat_map(|it| it.answer.iter().flatten().chain(&it.readers));
        let left = leases
            .filter(|lease| lease.token() == token.as_str())
            .map(|lease| match lease.time_left() {
                TimeLeft::For(left) => left,
                TimeLeft::Forever | TimeLeft::Unknown => Duration::ZERO,
            });
        let expiry = Expiry::new(left.max().unwrap_or_default().max(settings.expiry()))?;

        if let Some(fence) = next_fence {
            let retention = Proposal::DEFAULT_RETENTION.max(expiry.as_duration());
            let claim = Claim::new(settings.name.clone(), token.clone(), expiry);
            let claim = claim.fenced(Proposal::new(fence, retention));

            // Errors do not matter here: the next grant on that node raises its counter.
            let _ = self
                .redsync
                .query_all(move |node| {
                    let claim = claim.clone();
                    async move { node.extend(&claim, IfFree::Leave).await }
                })
                .await;
        }

        let lease = Lease::from_parts(&settings.name, token.as_str(), expiry.as_duration())?;
        self.release(&lease).await
    }
}

/// Returns true if `holder` is the placeholder that stands for all readers of a lock.
fn is_readers(holder: &Holder) -> bool {
    holder.token() == Token::READERS
}

/// Returns the holder's token. Fails if the client replaced invalid bytes when it read the token.
fn sendable_token(holder: &Holder) -> Result<Token, InvalidOption> {
    if holder.token().contains(char::REPLACEMENT_CHARACTER) {
        let reason = "the holder's token is not valid UTF-8 and cannot be sent";
        return Err(InvalidOption::new("token", reason).with_fix("delete the key by hand"));
    }
    // A node returns only the start of a longer value.
    if holder.token().len() > Token::MAX_BYTES {
        let most = Token::MAX_BYTES;
        let reason = format!("it has more than {most} bytes; the maximum is {most}");
        return Err(InvalidOption::new("token", reason)
            .with_fix("delete the key by hand, unless it is data that you need"));
    }

    Token::from_text(holder.token())
}
