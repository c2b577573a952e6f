//! Reports to [`Connections`](super::Connections) what happens to a connection, and acts on its
//! decisions.
//!
//! A connection is replaced if it breaks, if it leaves requests unanswered, or if its server refuses
//! to write. A task waits for the next reply on a silent connection, which may then be taken back.

use std::sync::{Arc, Weak};

use tokio::runtime;

use super::Shared;
use super::connections::{Reason, State};
use super::redial::redial_for_holders;
use super::upgrade::upgrade_when_needed;
use crate::clock::node::{CoarseInstant, TimerInstant};
use crate::events;
use crate::node::NodeFault;
use crate::node::redis::connection::dial::Dialled;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::primary::unguarded::follow_sentinels;
use crate::node::redis::connection::silence::Timeout;
use crate::node::redis::dialect::faults::{disconnect_fault, is_for_subscriptions_only, lacks_lua};
use crate::node::redis::wire::{ErrorReply, RequestError, Value};
use crate::runtime::cold;
use crate::runtime::connection_owners::ConnectionOwner;

impl Shared {
    /// Updates the connection's health from the outcome of a request. `since` is its send time.
    /// Replaces the connection if it is broken, logged out, or leads to a demoted server.
    pub(crate) fn on_reply(
        &self,
        connection: &Arc<Connection>,
        since: CoarseInstant,
        reply: Result<Value, RequestError>,
    ) -> Result<Value, NodeFault> {
        match reply {
            Ok(value) => {
                if let Some(sentinel_watch) = &connection.sentinel_watch {
                    sentinel_watch.activity.notify_one();
                }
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
                    Value::Error(error) if error.code() == "NOSCRIPT" => {
                        connection.capabilities.lost_scripts.record_miss();
                    }
                    // The next handshake refuses the server, so it grants no more leases.
                    Value::Error(error) if lacks_lua(error) => self.replace(connection, None),
                    Value::Error(error) if is_for_subscriptions_only(error) => {
                        self.dialler.subscriptions.record_refusal();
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
        connection.missed_replies.record(timeout.waited());

        let replies = connection.wire.replies();
        if !self.connections.lock().uses(connection)
            || !connection
                .silence
                .record_timeout(timeout, replies, &self.slowness)
        {
            return;
        }

        let next_reply = connection.wire.follow(replies);
        self.give_up(connection, Reason::Silent, None);

        let (shared, silent) = (Arc::downgrade(self), Arc::clone(connection));
        let watcher = cold::spawn_in(&connection.runtime, async move {
            if let Some(reply) = next_reply {
                _ = tokio::time::timeout(timeout.expiry, reply).await;
            }
            if let Some(shared) = shared.upgrade().filter(|_| silent.wire.replies() > replies) {
                shared.slowness.record_late(timeout);
                shared.take_back(&silent);
            }
        });
        self.slowness.add_watcher(watcher.abort_handle());
    }

    /// Uses a connection again that has ended its silence.
    #[cold]
    fn take_back(&self, connection: &Arc<Connection>) {
        let Some(former) = self.connections.lock().answered(connection) else {
            return;
        };

        if let Some(connector) = former.connector() {
            // That also wakes the callers that wait for it.
            connector.task.abort();
        }
        if former.failures() > 0 && self.is_reported {
            events::connected(&self.dialler.address.label, former.failures());
        }
        // Waiters that could not reach the server may retry now.
        self.dialler.interrupt_waiters();
    }

    /// Gives up the connection to a server that refused to write.
    pub(in crate::node::redis::connection) fn refused_to_write(
        &self,
        connection: &Arc<Connection>,
    ) {
        let age = connection.since.elapsed();
        self.give_up(connection, Reason::RefusedWrite(age), None);
    }

    /// Starts the task that looks after a new connection.
    ///
    /// The task gives the connection up as soon as the server closes it, so that no request fails
    /// because of that. Servers and load balancers close idle connections.
    pub(super) fn supervise(self: &Arc<Self>, dialled: Dialled) {
        let upgrade = upgrade_when_needed(self, &dialled);
        let (connection, mut is_gone) = (dialled.connection, dialled.is_gone);
        // Waiters that could not reach the server may retry now.
        self.dialler.interrupt_waiters();

        // The connection's driver runs in this runtime. If the runtime ends, this task ends
        // too, and gives the connection up.
        let end = ReplaceOnDrop {
            shared: Arc::downgrade(self),
            connection: Arc::downgrade(&connection),
        };
        let follow = follow_sentinels(self, &connection);
        cold::spawn(async move {
            // An error means that the connection's driver was dropped, as it is with its runtime.
            let must_go = tokio::select! {
                biased;
                gone = is_gone.wait_for(|gone| *gone) => gone.is_ok(),
                Some(()) = follow => false,
                Some(()) = upgrade => false,
            };
            if let Some((shared, connection)) = end.upgrade().filter(|_| must_go) {
                shared.replace(&connection, None);
            }

            let shared = Weak::clone(&end.shared);
            drop(end);
            redial_for_holders(shared).await;
        });
    }

    /// Gives a connection up. `why` is the cause, if it is known. The next caller opens a new one.
    pub(crate) fn replace(&self, gone: &Arc<Connection>, why: Option<&NodeFault>) {
        self.give_up(gone, Reason::Broken, why);
    }

    fn give_up(&self, gone: &Arc<Connection>, reason: Reason, why: Option<&NodeFault>) {
        let fault = || {
            let is_too_large = why.is_some_and(NodeFault::is_reply_too_large);
            let why = why.map_or_default(|fault| format!(": {fault}"));
            let fault = NodeFault::unreachable(format!("{KEEPS_BREAKING}{why}"));
            self.dialler
                .name_server(fault.with_reply_too_large(is_too_large))
        };
        {
            let mut connections = self.connections.lock();
            if !connections.give_up(gone, reason, fault, TimerInstant::now()) {
                return;
            }
            self.dialler.watch.record_disconnect();
        }
        self.dialler.interrupt_waiters();
    }
}

impl ConnectionOwner for Shared {
    fn leave(&self, ending: runtime::Id) {
        let mut connections = self.connections.lock();
        match connections.state() {
            State::Connecting { connector, .. } if connector.runtime == ending => {
                connections.cancel();
            }
            State::Up(connection) if connection.runtime.id() == ending => {
                let connection = Arc::clone(connection);
                drop(connections);
                self.give_up(&connection, Reason::RuntimeEnded, None);
            }
            _ => {}
        }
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
            shared.give_up(&connection, Reason::RuntimeEnded, None);
        }
    }
}

/// Any refusal to write counts, because a new connection asks the sentinels or DNS for the primary, and
/// has a backoff. `from_fn` has neither, and counts only `READONLY`.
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

const KEEPS_BREAKING: &str = "the connection keeps breaking soon after it is made";
