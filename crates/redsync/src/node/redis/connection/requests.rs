//! Sends requests on a [`ReconnectingConnection`], each with the checks that it needs. No request
//! is sent twice.
//!
//! If the server may fail over, each request that may grant or extend a lease is followed by a
//! check of the primary's epoch; see `epoch`. Usually the requests of one write share that check.
//! `lax_servers` adds two more checks of such requests.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::capabilities::Probe;
use super::data_loss::epoch::PrimaryEpoch;
use super::exchange::{Exchange, Executing};
use super::open::Connection;
use super::primary::sentinel::Sentinels;
use super::silence::SecondTrip;
use crate::clock::node::{CoarseInstant, NodeClock};
use crate::node::NodeFault;
use crate::node::overdue::Overdue;
use crate::node::redis::config::address::Target;
use crate::node::redis::dialect::client::{Command, Effect};
use crate::node::redis::dialect::faults::unless_transient;
use crate::node::redis::dialect::pushes::echo_command;
use crate::node::redis::dialect::slots::has_moved;
use crate::node::redis::wire::{Pending, Value};
use crate::protocol::{Instant, LockName};
use crate::runtime::cold::Cold;

use super::reconnecting::ReconnectingConnection;
use crate::protocol::failover::Epoch;

impl ReconnectingConnection {
    /// Sends `command` once; see [`Client::execute`](crate::redis::Client::execute).
    #[inline(always)]
    pub(crate) fn execute(&self, command: Command) -> Executing<'_> {
        let is_plain = |connection: &Connection| {
            !connection.checks_grants() && !connection.capabilities.has_lax_scripts
        };
        match self.current() {
            Some(connection) if command.effect() == Effect::None || is_plain(&connection) => {
                Executing::Direct(Exchange::begin(&self.shared, connection, command))
            }
            _ => self.execute_with_checks(command),
        }
    }

    /// A function of its own, so that the callers that inline `execute` share one copy of the future.
    #[inline(never)]
    fn execute_with_checks(&self, command: Command) -> Executing<'_> {
        Executing::Boxed(Box::pin(async move {
            self.shared.read(self.exchange(&command).await?)
        }))
    }

    /// As [`execute`](Self::execute), but returns an error reply as a value, not as a fault.
    pub(crate) async fn exchange(&self, command: &Command) -> Result<Value, NodeFault> {
        let mut connection = self.connection().await?;
        if command.effect() == Effect::None {
            Overdue::check_send()?;
            let reply = connection.wire.send(command);
            return Exchange::sent(&self.shared, connection, reply).await;
        }

        let mut second_trip = None;
        if self.has_stale_epoch(&connection) {
            let began = CoarseInstant::now();
            if let Some(refusal) = self.refresh_epoch(&mut connection, SlotRole::Owner).await? {
                return Ok(refusal);
            }
            second_trip = Some(SecondTrip::begin(&connection.missed_second_trips, began));
        } else if let Some(epoch) = connection.epoch_as_only_check() {
            Overdue::check_send()?;
            let sent = NodeClock::now();
            let replies = connection
                .wire
                .send_with_check(command, epoch.read_command());
            let (value, shown) = self.await_both(&connection, replies).await;
            return self
                .check_epoch(&connection, epoch, SlotRole::Owner, (value?, shown), sent)
                .await;
        }
        if connection.capabilities.was_replica.load(Ordering::Relaxed) {
            // Boxed, like all rare steps here, because each guarded lock allocates this future.
            Box::pin(self.refuse_replica(&connection)).await?;
        }
        let request = || self.exchange_if_writable(&connection, command.clone());
        let reply = match &connection.epoch {
            Some(epoch) => {
                self.exchange_with_epoch(&connection, epoch, SlotRole::Owner, request)
                    .await
            }
            None => request().await,
        };
        if let Some(trip) = second_trip {
            trip.end();
        }
        reply
    }

    /// Returns true if a grant may join a batch on `connection`, with a read of the marker behind it.
    pub(crate) fn may_batch_with_marker(&self, connection: &Arc<Connection>) -> bool {
        connection.epoch_as_only_check().is_some() && !self.has_stale_epoch(connection)
    }

    /// Returns the first of the `replies` to a grant in a batch and to the read of the marker, which were
    /// `sent` at that time.
    #[inline(never)]
    pub(crate) fn await_batch_with_marker(
        &self,
        connection: Arc<Connection>,
        replies: [Pending; 2],
        sent: Instant,
    ) -> Executing<'_> {
        Executing::Boxed(Box::pin(async move {
            let (value, shown) = self.await_both(&connection, replies).await;
            let mut value = value?;
            // SAFETY RULE (protocol §10): nil may be a replica's refusal, so it is no sight of the primary.
            if let Some(epoch) = connection.epoch.as_ref().filter(|_| value != Value::Nil) {
                value = self
                    .check_epoch(&connection, epoch, SlotRole::Owner, (value, shown), sent)
                    .await?;
            }
            self.shared.read(value)
        }))
    }

    async fn await_both(
        &self,
        connection: &Arc<Connection>,
        [first, second]: [Pending; 2],
    ) -> (Result<Value, NodeFault>, Result<Value, NodeFault>) {
        let exchange = |reply| Exchange::sent(&self.shared, Arc::clone(connection), reply);
        tokio::join!(biased; exchange(first), exchange(second))
    }

    /// Follows an ASK redirection: sends `command` to the member of a cluster that is importing its
    /// slot. Also returns that member's epoch after the reply.
    #[inline(never)]
    pub(crate) fn exchange_with_asking(
        &self,
        command: Command,
    ) -> Cold<'_, Result<(Value, Option<Epoch>), NodeFault>> {
        Box::pin(async move {
            let mut connection = self.connection().await?;
            if self.has_stale_epoch(&connection)
                && let Some(refusal) = self
                    .refresh_epoch(&mut connection, SlotRole::Importer)
                    .await?
            {
                return Ok((refusal, None));
            }

            Overdue::check_send()?;
            // ASKING applies only to the next command, so both are sent together.
            let request = || {
                let [_, reply] = connection
                    .wire
                    .send_all([&Command::new("ASKING"), &command]);
                Exchange::sent(&self.shared, Arc::clone(&connection), reply)
            };
            let Some(epoch) = &connection.epoch else {
                return Ok((request().await?, None));
            };
            let value = self
                .exchange_with_epoch(&connection, epoch, SlotRole::Importer, request)
                .await?;
            Ok((value, Some(epoch.present())))
        })
    }

    /// Returns true if the marker's script must run before a grant. Also polls the sentinels if that is due.
    fn has_stale_epoch(&self, connection: &Arc<Connection>) -> bool {
        let Some(epoch) = &connection.epoch else {
            return false;
        };
        if let Some(sentinels) = &epoch.sentinels {
            self.poll_sentinels(sentinels, connection);
        }
        epoch.is_stale()
    }

    /// Runs the marker's script. Returns the server's error if the server must not grant leases.
    /// Reconnects if the marker key's slot has moved to another server.
    #[inline(never)]
    fn refresh_epoch<'a>(
        &'a self,
        connection: &'a mut Arc<Connection>,
        role: SlotRole,
    ) -> Cold<'a, Result<Option<Value>, NodeFault>> {
        Box::pin(async move {
            let Some(epoch) = &connection.epoch else {
                return Ok(None);
            };

            let (reply, asked) = epoch.send_refresh(&connection.wire);
            let reply = Exchange::sent(&self.shared, Arc::clone(connection), reply).await?;
            // A member that knew no slots has joined a cluster since. A new handshake shows which.
            let has_joined = epoch.began_outside_cluster && !matches!(reply, Value::Error(_));
            if !has_joined {
                epoch.record_refresh(&reply, asked);
            }

            if has_moved(&reply) || has_joined {
                self.relocate_marker(connection, epoch, role, &reply);
                *connection = self.connection().await?;
                return Ok(None);
            }
            Ok(matches!(reply, Value::Error(_)).then_some(reply))
        })
    }

    /// Replaces a connection whose marker is not on its server, so that the next one chooses again.
    ///
    /// No choice works while the marker's slot is half moved, or while an importer has no slot yet.
    /// That may last, and each reconnect wakes the server's waiters.
    fn relocate_marker(
        &self,
        connection: &Arc<Connection>,
        epoch: &PrimaryEpoch,
        role: SlotRole,
        redirection: &Value,
    ) {
        let is_half_moved = matches!(redirection, Value::Error(error) if error.code() == "ASK");
        let interval = match is_half_moved || role == SlotRole::Importer {
            true => RELOCATE_INTERVAL_DURING_MOVE,
            false => RELOCATE_INTERVAL,
        };
        if !epoch.began_without_marker || connection.since.elapsed() >= interval {
            self.shared.replace(connection, None);
        }
    }

    /// True if the next reply of the server might have to wait for the sentinels.
    #[inline]
    pub(crate) fn must_wait_for_sentinels(&self) -> bool {
        matches!(
            self.shared.dialler.address.target,
            Target::SentinelPrimary(_)
        ) && self.current().is_some_and(|connection| {
            connection
                .epoch
                .iter()
                .flat_map(|it| &it.sentinels)
                .any(|it| it.is_awaited())
        })
    }

    /// Waits for the sentinels before a request, so that unresponsive sentinels do not use up the
    /// request's deadline.
    pub(crate) async fn wait_for_sentinels(&self) {
        let Some(connection) = self.current() else {
            return;
        };
        let Some(sentinels) = connection
            .epoch
            .as_ref()
            .and_then(|epoch| epoch.sentinels.as_ref())
        else {
            return;
        };

        self.poll_sentinels(sentinels, &connection);
        if sentinels.prepare().await.is_err() {
            self.shared.replace(&connection, None);
        }
    }

    /// Polls the sentinels in the background if that is due, and replaces `connection` if they
    /// name another primary.
    pub(crate) fn poll_sentinels(&self, sentinels: &Arc<Sentinels>, connection: &Arc<Connection>) {
        let shared = Arc::clone(&self.shared);
        let weak = Arc::downgrade(connection);
        sentinels.poll_if_due(&connection.runtime, move || {
            if let Some(connection) = weak.upgrade() {
                shared.replace(&connection, None);
            }
        });
    }

    /// Sends a request that may grant or extend a lease, and a read of the marker for it alone, in the
    /// same write.
    ///
    /// SAFETY RULE (protocol §10): the server reads the marker after the grant. If it loses data in
    /// between, the marker differs.
    async fn exchange_with_epoch<F: Future<Output = Result<Value, NodeFault>>>(
        &self,
        connection: &Arc<Connection>,
        epoch: &PrimaryEpoch,
        role: SlotRole,
        request: impl FnOnce() -> F,
    ) -> Result<Value, NodeFault> {
        let sent = NodeClock::now();
        let read_recorder = async {
            Overdue::check_send()?;
            let reply = connection.wire.send(epoch.read_command());
            Exchange::sent(&self.shared, Arc::clone(connection), reply).await
        };
        let (value, shown) = {
            let requests = pin!(async { tokio::join!(biased; request(), read_recorder) });
            connection.wire.in_one_write(requests).await
        };
        self.check_epoch(connection, epoch, role, (value?, shown), sent)
            .await
    }

    /// Returns the `value` that a request has got, once the marker that the server has `shown` after it
    /// is recorded. `sent` is when the caller sent that request.
    async fn check_epoch(
        &self,
        connection: &Arc<Connection>,
        epoch: &PrimaryEpoch,
        role: SlotRole,
        (value, shown): (Value, Result<Value, NodeFault>),
        sent: Instant,
    ) -> Result<Value, NodeFault> {
        // After READONLY, the marker script's error identifies the server that has become a
        // replica.
        if !epoch.is_confirmed_by(&shown)
            || matches!(&value, Value::Error(error) if error.code() == "READONLY")
        {
            let asked = NodeClock::now();
            let refresh = epoch.refresh_command();
            let reply = Exchange::begin(&self.shared, Arc::clone(connection), refresh).await;
            let reply = reply.unwrap_or(Value::Nil);
            epoch.record_refresh(&reply, asked);
            if has_moved(&reply) {
                self.relocate_marker(connection, epoch, role, &reply);
            }
        }

        // SAFETY RULE (protocol §10): a grant is judged by the epoch of the connection that is in use
        // now. If that has replaced this one, it may have read the marker before a loss of data.
        if let Some(current) = self.current().filter(|it| !Arc::ptr_eq(it, connection))
            && current
                .epoch
                .as_ref()
                .is_some_and(|it| it.is_outdated_by(epoch))
        {
            return Err(NodeFault::disconnected("the server has just lost its data"));
        }

        if let Some(sentinels) = &epoch.sentinels {
            // The last poll may be much older than this reply.
            self.poll_sentinels(sentinels, connection);
            sentinels.confirm().await?;
        }
        if !matches!(value, Value::Error(_)) {
            epoch.record_sight(sent);
        }
        Ok(value)
    }

    /// Subscribes to `channel`, once for each connection. Returns false if the user may not
    /// subscribe.
    ///
    /// The caller's next request uses this connection or a later one. On a later one, it has to
    /// subscribe again.
    pub(crate) async fn subscribe(
        &self,
        name: &LockName,
        verb: &str,
        channel: &str,
    ) -> Result<bool, NodeFault> {
        let connection = self.connection().await?;
        if !connection.capabilities.has_pushes {
            return Ok(false);
        }

        let subscribing = || -> Cold<'_, _> {
            Box::pin(async {
                let subscribe = Command::new(verb).arg(channel);
                let history = &self.shared.dialler.subscriptions;
                history.record_subscription(&subscribe);
                let begin =
                    |command| Exchange::begin(&self.shared, Arc::clone(&connection), command);
                // Tests whether `PUBLISH` in a script counts this subscriber.
                let proving = async {
                    if connection.capabilities.counts_receivers.get() != Probe::Untested {
                        return Ok(None);
                    }
                    let echo = echo_command(name, channel);
                    history.record_test_of_pushes(&echo);
                    let echo = begin(echo).await?;
                    unless_transient(echo, self.account()).map(Some)
                };
                let (reply, echo) = tokio::join!(biased; begin(subscribe), proving);

                history.record_outcome(&reply);
                match unless_transient(reply?, self.account())? {
                    // The slot may come back to this server.
                    reply if connection.capabilities.is_cluster && has_moved(&reply) => Err(
                        NodeFault::refused("TRYAGAIN", "the channel's slot has moved"),
                    ),
                    Value::Error(_) => Ok(false),
                    _ => {
                        if let Some(echo) = echo? {
                            connection.capabilities.record_echo(&echo);
                        }
                        Ok(true)
                    }
                }
            })
        };

        connection.channels.subscribe(channel, subscribing).await
    }

    /// Waits until enough replicas have the lease that the server has just granted, if the URL sets
    /// `replicas=N`. `importing` is the lease's slot, if the server does not own that yet.
    #[inline(never)]
    pub(crate) fn confirm_replicas(
        &self,
        importing: Option<u16>,
    ) -> Cold<'_, Result<(), NodeFault>> {
        Box::pin(async move {
            if self.address().replicas == 0 {
                return Ok(());
            }
            Overdue::blame_replicas(self.replicas().confirm(self, importing)).await
        })
    }
}

/// What a server is for the slot of a request. Outside a cluster, it is the owner.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SlotRole {
    Owner,
    Importer,
}

/// How often the client looks for a slot for the marker while there is none.
const RELOCATE_INTERVAL: Duration = Duration::from_millis(250);
const RELOCATE_INTERVAL_DURING_MOVE: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;
    use crate::node::redis::config::address;
    use crate::node::redis::connection::capabilities::Capabilities;
    use crate::node::redis::connection::open::ConnectionDriver;
    use crate::node::redis::wire::Multiplexer;

    /// Returns a node, a guarded connection to it, and the server's end of that.
    fn connect(
        capabilities: Capabilities,
    ) -> (ReconnectingConnection, Arc<Connection>, DuplexStream) {
        let (client, server) = duplex(4096);
        let (wire, driver) = Multiplexer::new(Box::new(client), Box::new(|_| ()));
        let driver = ConnectionDriver(tokio::spawn(driver).abort_handle());
        let mut connection = Connection::new(wire, driver, capabilities, Arc::default());
        connection.epoch = Some(PrimaryEpoch::with_old_marker("a:b:0 1"));

        let address = address::parse("redis://localhost").unwrap();
        let node = ReconnectingConnection::new(address, Arc::default());
        (node, Arc::new(connection), server)
    }

    /// Returns for how long the primary counts as unseen after a batch has got this `reply`, a minute
    /// after it was sent. Returns `None` if it was never seen.
    async fn unseen_after(reply: &str) -> Option<Duration> {
        let (node, connection, mut server) = connect(Capabilities::default());
        let commands = ["EVALSHA", "GET"].map(Command::new);
        let replies = connection.wire.send_all(commands.each_ref());
        let bytes = format!("{reply}\r\n+a:b:0 1\r\n");
        server.write_all(bytes.as_bytes()).await.unwrap();
        let sent = NodeClock::now() - MINUTE;
        node.await_batch_with_marker(Arc::clone(&connection), replies, sent)
            .await
            .unwrap();

        let predecessor = connection.epoch.as_ref()?.predecessor()?;
        Some(predecessor.observed().unseen)
    }

    #[tokio::test]
    async fn a_batch_that_has_not_served_a_request_is_no_sight_of_the_primary() {
        assert_eq!(unseen_after("_").await, None);
    }

    #[tokio::test]
    async fn a_sight_counts_from_when_its_own_request_was_sent() {
        assert!(unseen_after(":1").await.unwrap() >= MINUTE);
    }

    #[tokio::test]
    async fn a_grant_that_needs_another_check_shares_no_read_of_the_marker() {
        for (has_lax_scripts, was_replica) in [(false, false), (true, false), (false, true)] {
            let (_, connection, _) = connect(Capabilities {
                has_lax_scripts,
                was_replica: was_replica.into(),
                ..Capabilities::default()
            });

            let shares = connection.epoch_as_only_check().is_some();

            assert_eq!(shares, !has_lax_scripts && !was_replica);
        }
    }

    #[tokio::test]
    async fn an_overdue_renewal_does_not_read_the_marker() {
        let (node, connection, _server) = connect(Capabilities::default());
        let epoch = connection.epoch.as_ref().unwrap();
        let request = || async { Overdue::check_send().map(|()| Value::Nil) };
        let exchange = node.exchange_with_epoch(&connection, epoch, SlotRole::Owner, request);
        let overdue = Overdue {
            patience: MINUTE,
            may_send: false,
        };

        let reply = overdue.scope(|| exchange.now_or_never());

        assert!(matches!(reply, Some(Err(_))));
        assert!(!connection.wire.awaits_replies());
    }

    const MINUTE: Duration = Duration::from_secs(60);
}
