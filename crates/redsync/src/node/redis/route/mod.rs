//! Finds the server for each request.
//!
//! Only this folder knows whether a node is a single server, a cluster or the program's own client.
//! This file connects and sends. `status` reports the server's capabilities and health,
//! `subscriptions` subscribes to its pushes, and `failover` reads its failover settings. `cluster`
//! follows a cluster's slot map, `own_client` and `first_attempts` serve the program's own client,
//! `redis_rs` adapts the redis crate, and `checked_prefixes` caches permission checks.

pub(crate) mod checked_prefixes;
mod cluster;
pub(crate) mod failover;
mod first_attempts;
mod own_client;
#[cfg(feature = "redis-rs")]
pub(crate) mod redis_rs;
mod status;
mod subscriptions;

use std::fmt;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use self::checked_prefixes::CheckedPrefixes;
use self::cluster::Cluster;
use self::own_client::OwnServer;
use crate::node::overdue::Overdue;
use crate::node::redis::config::account::Account;
use crate::node::redis::config::address::{self, Failover};
use crate::node::redis::config::credentials::CredentialsFn;
use crate::node::redis::connection::capabilities::ProbedCapability;
use crate::node::redis::connection::data_loss::shared_readings::UptimeReadings;
use crate::node::redis::connection::data_loss::watch::ServerWatch;
use crate::node::redis::connection::exchange::Executing;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::reconnecting::{
    DEMOTED, LOGGED_OUT, ReconnectingConnection, SUBSCRIBED,
};
use crate::node::redis::dialect::client::Client;
use crate::node::redis::dialect::pushes::{Channels, Pushes};
use crate::node::redis::dialect::slots::lock_slot;
use crate::node::redis::wire::Command;
use crate::node::{CONNECT_TIMEOUT, InvalidUrl, NodeFault, Remedy};
use crate::protocol::LockName;
use crate::protocol::ServerRun;
use crate::sync::Mutex;

/// Routes a node's requests to the server of each lock.
pub(crate) struct Route {
    server: Server,
    /// The listeners for the server's messages.
    pub(crate) pushes: Arc<Pushes>,
    /// The prefixes of lock names for which the user has all permissions.
    pub(crate) permitted: Mutex<CheckedPrefixes>,
    /// The URL's parameter.
    restart_guard: Option<bool>,
    /// Only the program's own client has any.
    pub(crate) first_attempts: first_attempts::FirstAttempts,
}

/// How the node reaches its server.
enum Server {
    Single(Arc<ReconnectingConnection>),
    Cluster(Arc<Cluster>),
    Client {
        client: Arc<dyn Client>,
        /// The INFO of the present and the previous server.
        watch: Box<ServerWatch>,
        readings: UptimeReadings,
        server: OwnServer,
        /// The client's subscriptions.
        channels: Arc<Channels>,
        /// As in `Capabilities::counts_receivers`.
        counts_receivers: ProbedCapability,
        /// Whether scripts run in the database that the client has selected.
        shares_database: ProbedCapability,
        /// SAFETY RULE (protocol §7): this random number is part of the names of this node's
        /// channels. So a grant counts for the node that pushed it, even if the program passes the
        /// messages of all its connections to one receiver.
        number: u64,
    },
}

/// The address of a cluster's primary, and the connection to it.
pub(crate) type Shard = (String, Arc<ReconnectingConnection>);

impl Route {
    /// Creates the route that `url` names. `credentials` replaces the URL's user and password.
    pub(crate) fn open(url: &str, credentials: Option<&CredentialsFn>) -> Result<Self, InvalidUrl> {
        let url = &*crate::node::url::read(url)?;
        let pushes = Arc::<Pushes>::default();
        let function =
            |label: &String| credentials.map(|function| (function.clone(), label.clone()));

        let server = match address::cluster(url)? {
            Some(mut members) => {
                members.login.function = function(&members.label);
                Server::Cluster(Arc::new(Cluster::new(members, Arc::clone(&pushes))))
            }
            None => {
                let mut address = address::parse(url)?;
                address.login.function = function(&address.label);
                Server::Single(ReconnectingConnection::new(address, pushes.clone()).into())
            }
        };

        Ok(Self::from_server(
            server,
            pushes,
            address::restart_guard(url),
        ))
    }

    pub(crate) fn with_client(client: impl Client) -> Self {
        let server = Server::Client {
            client: Arc::new(client),
            watch: Box::new(ServerWatch::new(Failover::Never)),
            readings: UptimeReadings::default(),
            server: OwnServer::default(),
            channels: Arc::default(),
            counts_receivers: ProbedCapability::untested_if(true),
            shares_database: ProbedCapability::untested_if(true),
            number: rand::random(),
        };
        Self::from_server(server, Arc::default(), None)
    }

    fn from_server(server: Server, pushes: Arc<Pushes>, restart_guard: Option<bool>) -> Self {
        Self {
            server,
            pushes,
            permitted: Mutex::default(),
            first_attempts: first_attempts::FirstAttempts::default(),
            restart_guard,
        }
    }

    /// Connects to the server that keeps the lock `name`, or to any.
    pub(crate) async fn connect(&self, name: Option<&LockName>) -> Result<(), NodeFault> {
        match &self.server {
            Server::Single(server) => {
                server.wait_for_sentinels().await;
                server.connect().await?;
            }
            Server::Cluster(cluster) => {
                let slot = name.map(lock_slot);
                let (address, server) = cluster.server(slot).await?;
                cluster
                    .unless_replaced(slot, &address, pin!(server.connect()))
                    .await?;
            }
            Server::Client { client, server, .. } => {
                if let Some(connecting) = client.connecting() {
                    connecting.await?;
                }
                // Here, because the first request may have no time for another round trip.
                if name.is_some() && server.known_ledger().is_none() {
                    _ = tokio::time::timeout(CONNECT_TIMEOUT, self.find_ledger(name)).await;
                }
            }
        }

        Ok(())
    }

    /// Returns true if a request for the lock `name` need not wait for a connection.
    pub(crate) fn is_connected(&self, name: Option<&LockName>) -> bool {
        let is_open = |server: &ReconnectingConnection| server.capabilities(|_| ()).is_some();
        match &self.server {
            Server::Single(server) => is_open(server) && !server.must_wait_for_sentinels(),
            Server::Cluster(cluster) => {
                let slot = name.map(lock_slot);
                cluster
                    .known_server(slot)
                    .is_some_and(|(_, server)| is_open(&server))
            }
            Server::Client { client, server, .. } => {
                client.connecting().is_none() && (name.is_none() || server.known_ledger().is_some())
            }
        }
    }

    /// Sends `command` once.
    pub(crate) fn execute(&self, command: Command) -> Executing<'_> {
        match &self.server {
            Server::Single(server) => server.execute(command),
            Server::Cluster(cluster) => Executing::Boxed(cluster.execute(command)),
            Server::Client { client, .. } => Executing::Boxed(match Overdue::check_send() {
                Ok(()) => {
                    // If the request is overdue, this command follows a reply.
                    Overdue::report_progress();
                    client.execute_for_node(command)
                }
                Err(fault) => Box::pin(std::future::ready(Err(fault))),
            }),
        }
    }

    /// Returns the server of the lock `name`. `None` with the program's own client.
    pub(crate) async fn server(
        &self,
        name: &LockName,
    ) -> Result<Option<Arc<ReconnectingConnection>>, NodeFault> {
        match &self.server {
            Server::Single(server) => Ok(Some(Arc::clone(server))),
            Server::Cluster(cluster) => cluster.lock_server(name).await.map(Some),
            Server::Client { .. } => Ok(None),
        }
    }

    /// Calls `read` with the server of the lock `name`, if it is known without a request.
    #[inline]
    fn with_known_server<T>(
        &self,
        name: &LockName,
        read: impl FnOnce(&ReconnectingConnection) -> Option<T>,
    ) -> Option<T> {
        match &self.server {
            Server::Single(server) => read(server),
            Server::Cluster(cluster) => read(&*cluster.known_lock_server(name)?),
            Server::Client { .. } => None,
        }
    }

    /// Returns the server of all locks, if there is just one.
    pub(crate) fn single(&self) -> Option<&ReconnectingConnection> {
        match &self.server {
            Server::Single(server) => Some(server),
            Server::Cluster(_) | Server::Client { .. } => None,
        }
    }

    /// Implements [`Node::server_run`](crate::node::Node::server_run).
    #[inline]
    pub(crate) fn server_run(&self) -> Option<ServerRun> {
        let run = match &self.server {
            Server::Single(server) if !server.may_fail_over() => server.server_run(),
            Server::Single(_) | Server::Cluster(_) => None,
            Server::Client { .. } => return None,
        };
        Some(ServerRun {
            restart_guard: self.restart_guard,
            ..run.unwrap_or_default()
        })
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        match &self.server {
            Server::Cluster(cluster) => Some(cluster),
            Server::Single(_) | Server::Client { .. } => None,
        }
    }

    /// Returns true if the node spreads its locks over several primaries.
    pub(crate) fn has_shards(&self) -> bool {
        self.cluster().is_some()
    }

    /// Returns those primaries.
    pub(crate) async fn shards(&self) -> Result<Option<Vec<Shard>>, NodeFault> {
        match self.cluster() {
            Some(cluster) => cluster.servers().await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the connection for the lock `name`, and opens it if necessary. `None` with the
    /// program's own client.
    pub(crate) async fn connection(
        &self,
        name: &LockName,
    ) -> Result<Option<Arc<Connection>>, NodeFault> {
        match self.server(name).await? {
            Some(server) => server.connection().await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns the connection for the lock `name`, if it is open.
    pub(crate) fn open_connection(&self, name: &LockName) -> Option<Arc<Connection>> {
        self.with_known_server(name, ReconnectingConnection::current)
    }

    /// Returns the connection on which the hung server of the lock `name` may still hold a request of
    /// the last `time`.
    pub(crate) fn silent_connection(
        &self,
        name: &LockName,
        time: Duration,
    ) -> Option<Arc<Connection>> {
        self.with_known_server(name, |server| server.silent_connection(time))
    }

    /// Returns the open connection, if any request may be written to it directly. Returns `None` in a
    /// cluster or behind a proxy, where each request belongs to a shard.
    pub(crate) fn plain_connection(&self) -> Option<(&ReconnectingConnection, Arc<Connection>)> {
        let server = self.single()?;
        let connection = server.current()?;
        let is_direct = connection.capabilities.has_all_keys();
        is_direct.then_some((server, connection))
    }

    /// Returns true if the caller should repeat the refused request. The server could not write, so
    /// it applied nothing, and its connection was given up. The next one may reach the new primary.
    pub(crate) fn may_reach_new_primary(&self, fault: &NodeFault) -> bool {
        let is_retryable = fault.code().is_some_and(|code| {
            DEMOTED.contains(&code) || [SUBSCRIBED, LOGGED_OUT].contains(&code)
        });
        is_retryable && matches!(&self.server, Server::Single(server) if server.current().is_none())
    }

    pub(crate) fn account(&self) -> &Account {
        static UNKNOWN: LazyLock<Account> = LazyLock::new(Account::unknown);
        match &self.server {
            Server::Single(server) => server.account(),
            Server::Cluster(cluster) => &cluster.membership().url.account,
            Server::Client { .. } => &UNKNOWN,
        }
    }

    /// Adds to `fault` which server keeps the lock `name`, unless the URL shows that.
    pub(crate) fn name_server(&self, name: &LockName, fault: NodeFault) -> NodeFault {
        let named = |it: &ReconnectingConnection| Some(it.name_server(fault.clone()));
        self.with_known_server(name, named).unwrap_or(fault)
    }

    /// Returns true if leases count only once replicas have them.
    pub(crate) fn needs_replicas(&self) -> bool {
        match &self.server {
            Server::Single(server) => server.address().replicas > 0,
            Server::Cluster(cluster) => cluster.membership().url.replicas > 0,
            Server::Client { .. } => false,
        }
    }

    /// Waits until enough replicas have the lease that the server has just granted or extended.
    pub(crate) async fn confirm_replicas(&self, name: &LockName) -> Result<(), NodeFault> {
        if !self.needs_replicas() {
            return Ok(());
        }
        let server = self.server(name).await;
        match server.map_err(NodeFault::perhaps_applied)? {
            Some(server) => server.confirm_replicas(None).await,
            None => Ok(()),
        }
    }

    /// Refuses a name whose keys lie in different slots of a cluster. The cluster would grant the
    /// lock, but refuse to release it.
    pub(crate) async fn reject_split_name(&self, name: &LockName) -> Result<(), NodeFault> {
        let is_cluster = match &self.server {
            Server::Single(server) => server.connection().await?.capabilities.is_cluster,
            Server::Cluster(_) => true,
            Server::Client { .. } => self
                .server_info()
                .await?
                .is_some_and(|server_info| server_info.facts.is_cluster),
        };

        if !is_cluster {
            return Ok(());
        }

        let message = "a cluster cannot keep a lock with this name";
        Err(NodeFault::refused("CROSSSLOT", message)
            .with_fix(format!("add a hash tag, as in {{tag}}:{name}"))
            .with_remedy(Remedy::Node))
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.server {
            Server::Single(server) => server.fmt(f),
            Server::Cluster(cluster) => cluster.fmt(f),
            Server::Client { client, .. } => client.fmt(f),
        }
    }
}
