//! Decides when a connection is given up, so that the next caller opens a new one.
//!
//! A connection is replaced if it breaks, if it leaves requests unanswered, or if its server refuses
//! to write and may have been demoted. A silent connection is taken back if it answers before
//! another is open. Replacements are rate-limited.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::runtime;
use tokio::sync::watch;

use super::{Shared, State};
use crate::node::NodeFault;
use crate::node::redis::connection::dial::MAX_FAILED_SUBSCRIPTIONS;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::silence::Timeout;
use crate::node::redis::dialect::faults::{disconnect_fault, is_for_subscriptions_only, lacks_lua};
use crate::node::redis::wire::{ErrorReply, RequestError, Value};
use crate::runtime::cold;
use crate::runtime::connection_owners::ConnectionOwner;
use crate::{clock, events, protocol};

impl Shared {
    /// Updates the connection's health from the outcome of a request. `since` is its send time.
    /// Replaces the connection if it is broken, logged out, or leads to a demoted server.
    pub(crate) fn on_reply(
        &self,
        connection: &Arc<Connection>,
        since: protocol::Instant,
        reply: Result<Value, RequestError>,
    ) -> Result<Value, NodeFault> {
        match reply {
            Ok(value) => {
                if connection.silence.record_reply(since) {
                    self.take_back(connection);
                }

                match &value {
                    Value::Error(error) if is_demotion(error) => {
                        if let Some(epoch) = &connection.epoch
                            && error.code() == "READONLY"
                        {
                            epoch.record_replica(error);
                        }
                        self.refused_to_write(connection);
                    }
                    Value::Error(error) if error.code() == "NOAUTH" => {
                        self.replace(connection, None);
                        return Err(NodeFault::refused(
                            LOGGED_OUT,
                            "the server has logged this connection out",
                        ));
                    }
                    // The next handshake refuses the server, so it grants no more leases.
                    Value::Error(error) if lacks_lua(error) => self.replace(connection, None),
                    Value::Error(error) if is_for_subscriptions_only(error) => {
                        self.dialler
                            .failed_subscriptions
                            .store(MAX_FAILED_SUBSCRIPTIONS, Ordering::Relaxed);
                        self.replace(connection, None);
                        let message = "it refuses lock commands on a connection with a \
                                       subscription; waiters poll it from now on";
                        return Err(NodeFault::refused(SUBSCRIBED, message));
                    }
                    _ => {}
                }
                Ok(value)
            }
            Err(broken) => {
                let fault = disconnect_fault(&broken);
                self.replace(connection, Some(&fault));
                Err(self.dialler.name_server(fault))
            }
        }
    }

    /// Gives the connection up if it seems dead. Otherwise a half-open one would time out forever.
    /// It stays open for a while, because a reply would show that its server is only slow.
    pub(in crate::node::redis::connection) fn on_timeout(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        timeout: Timeout,
    ) {
        let replies = connection.wire.replies();
        if !self.state.lock().uses(connection)
            || !connection
                .silence
                .record_timeout(timeout, replies, &self.late_mark)
        {
            return;
        }

        let next_reply = connection.wire.follow(replies);
        self.give_up(connection, || {
            self.last_silent.keep(connection);
            self.state_after_replacement(None)
        });

        let (shared, silent) = (Arc::downgrade(self), Arc::clone(connection));
        let watcher = cold::spawn_in(&connection.runtime, async move {
            if let Some(reply) = next_reply {
                _ = tokio::time::timeout(timeout.expiry, reply).await;
            }
            if let Some(shared) = shared.upgrade().filter(|_| silent.wire.replies() > replies) {
                shared
                    .late_mark
                    .record_late(timeout.sent, clock::coarse_now(), timeout.patience);
                shared.take_back(&silent);
            }
        });
        self.watchers.add(watcher.abort_handle());
    }

    /// Uses a connection again that has ended its silence.
    ///
    /// SAFETY RULE (protocol §5): not once another has opened, because the uptime that the client
    /// knows is then that of the other's server.
    #[cold]
    fn take_back(&self, connection: &Arc<Connection>) {
        let former = {
            let mut state = self.state.lock();
            let is_latest = self.latest.lock().as_ptr() == Arc::as_ptr(connection);
            if !is_latest
                || state.uses(connection)
                || connection.is_unusable.load(Ordering::Relaxed)
            {
                return;
            }
            self.last_silent.forget_if(|_| true);
            std::mem::replace(&mut *state, State::Up(Arc::clone(connection)))
        };

        if let State::Connecting { task, .. } = &former {
            // That also wakes the callers that wait for it.
            task.abort();
        }
        if let State::Connecting { failures, .. } | State::Down { failures, .. } = former
            && failures > 0
            && self.is_reported
        {
            events::connected(&self.dialler.address.label, failures);
        }
        // Waiters that could not reach the server may retry now.
        self.dialler.interrupt_waiters();
    }

    /// Gives up the connection to a server that refused to write. It may have been demoted, and its
    /// connections can stay open although its name, or a proxy's address, leads to a new primary.
    pub(in crate::node::redis::connection) fn refused_to_write(
        &self,
        connection: &Arc<Connection>,
    ) {
        let age = connection.since.elapsed();
        let demotions = if age >= DEMOTED_BACKOFF_RESET {
            0
        } else {
            self.demotions.load(Ordering::Relaxed)
        };
        let pause = match demotions {
            0 => Duration::ZERO,
            more => MIN_DEMOTED_BACKOFF
                .saturating_mul(1 << (more - 1).min(10))
                .min(MAX_DEMOTED_BACKOFF),
        };

        if age < pause || !self.state.lock().uses(connection) {
            return;
        }

        self.demotions
            .store(demotions.saturating_add(1), Ordering::Relaxed);
        self.replace(connection, None);
    }

    /// Gives a new connection up when its server closes it, or when the current runtime ends.
    pub(super) fn replace_at_end(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        is_gone: watch::Receiver<bool>,
    ) {
        // The connection's driver runs in this runtime. If the runtime ends, this task ends
        // too, and gives the connection up.
        let end = ReplaceOnDrop {
            shared: Arc::downgrade(self),
            connection: Arc::downgrade(connection),
        };
        cold::spawn(replace_when_closed(end, is_gone));
    }

    /// Gives a connection up. `why` is the cause, if it is known. The next caller opens a new one.
    pub(crate) fn replace(&self, gone: &Arc<Connection>, why: Option<&NodeFault>) {
        self.give_up_for_good(gone, || self.state_after_replacement(why));
    }

    fn state_after_replacement(&self, why: Option<&NodeFault>) -> State {
        let Some(retry_at) = self.count_replacement() else {
            return State::Idle;
        };
        let is_too_large = why.is_some_and(NodeFault::is_reply_too_large);
        let why = why.map(|fault| format!(": {fault}")).unwrap_or_default();
        let fault = NodeFault::unreachable(format!("{KEEPS_BREAKING}{why}"))
            .with_reply_too_large(is_too_large);
        State::Down {
            fault: self.dialler.name_server(fault),
            failures: 0,
            retry_at,
        }
    }

    /// Gives up a connection whose runtime has ended. That says nothing about its server, so the
    /// rate limit does not count it.
    fn lose_runtime(&self, gone: &Arc<Connection>) {
        self.give_up_for_good(gone, || State::Idle);
    }

    fn give_up_for_good(&self, gone: &Arc<Connection>, next: impl FnOnce() -> State) {
        gone.is_unusable.store(true, Ordering::Relaxed);
        self.give_up(gone, next);
        self.last_silent
            .forget_if(|silent| Arc::ptr_eq(silent, gone));
    }

    /// Changes the state, unless this connection has already been replaced.
    fn give_up(&self, gone: &Arc<Connection>, next: impl FnOnce() -> State) {
        {
            let mut state = self.state.lock();
            if !state.uses(gone) {
                return;
            }
            *state = next();

            self.history.record_end();
            if gone.since.elapsed() >= SUBSCRIBE_RETRY && !gone.capabilities.has_pushes {
                self.dialler
                    .failed_subscriptions
                    .store(0, Ordering::Relaxed);
            }
        }
        self.dialler.interrupt_waiters();
    }

    /// Counts a replaced connection. If there were too many, returns when the next caller may
    /// connect.
    fn count_replacement(&self) -> Option<Instant> {
        let mut burst_restored_at = self.burst_restored_at.lock();
        let now = Instant::now();
        let full_at =
            burst_restored_at.map_or(now, |full_at| full_at.max(now)) + RECONNECT_INTERVAL;
        *burst_restored_at = Some(full_at);

        let wait = full_at
            .saturating_duration_since(now)
            .checked_sub(RECONNECT_INTERVAL * RECONNECT_BURST)?;
        Some(now + wait)
    }
}

impl ConnectionOwner for Shared {
    fn leave(&self, ending: runtime::Id) {
        let mut state = self.state.lock();
        match &*state {
            State::Connecting { runtime, .. } if *runtime == ending => *state = State::Idle,
            State::Up(connection) if connection.runtime.id() == ending => {
                let connection = Arc::clone(connection);
                drop(state);
                self.lose_runtime(&connection);
            }
            _ => {}
        }
    }
}

/// Gives a connection up as soon as the server closes it, so that no request fails because of that.
/// Servers and load balancers close idle connections.
async fn replace_when_closed(end: ReplaceOnDrop, mut is_gone: watch::Receiver<bool>) {
    // An error means that the connection's driver was dropped, as it is with its runtime.
    if is_gone.wait_for(|gone| *gone).await.is_ok()
        && let Some((shared, connection)) = end.upgrade()
    {
        shared.replace(&connection, None);
    }
}

/// Gives a connection up when its runtime drops this.
struct ReplaceOnDrop {
    shared: Weak<Shared>,
    connection: Weak<Connection>,
}

impl ReplaceOnDrop {
    fn upgrade(&self) -> Option<(Arc<Shared>, Arc<Connection>)> {
        self.shared.upgrade().zip(self.connection.upgrade())
    }
}

impl Drop for ReplaceOnDrop {
    fn drop(&mut self) {
        if let Some((shared, connection)) = self.upgrade() {
            shared.lose_runtime(&connection);
        }
    }
}

fn is_demotion(error: &ErrorReply) -> bool {
    DEMOTED.contains(&error.code())
        // Before Redis 7.0, the error of a command in a script is a part of the script's error.
        || ["-READONLY ", "-NOREPLICAS "].iter().any(|code| error.details().contains(code))
}

/// The error codes of a server that cannot write now: it is a replica, lacks its own replicas, or
/// is loading data.
pub(crate) const DEMOTED: [&str; 4] = ["READONLY", "MASTERDOWN", "LOADING", "NOREPLICAS"];

/// The code of a request that the server has refused because the connection has a subscription.
pub(crate) const SUBSCRIBED: &str = "SUBSCRIBED";

/// The code of a request that the server has refused because the login has ended, as that of an
/// expired token does.
pub(crate) const LOGGED_OUT: &str = "NOAUTH";

/// Reconnects are rate-limited: a burst of this many, then one per [`RECONNECT_INTERVAL`]. Some
/// servers accept every connection and then break it.
const RECONNECT_BURST: u32 = 32;
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// A connection is replaced when its server refuses to write, because the host name may lead to a
/// new primary by now. If the next server refuses too, its connection is kept for at least this
/// long. That backoff doubles with each refusal.
const MIN_DEMOTED_BACKOFF: Duration = Duration::from_millis(250);
const MAX_DEMOTED_BACKOFF: Duration = Duration::from_secs(1);

/// If a connection without pushes has lasted this long, the next one tries a subscription again.
const SUBSCRIBE_RETRY: Duration = Duration::from_secs(60);

/// A refusal on a connection of this age resets the backoff.
const DEMOTED_BACKOFF_RESET: Duration = Duration::from_secs(30);

const KEEPS_BREAKING: &str = "the connection keeps breaking soon after it is made";
