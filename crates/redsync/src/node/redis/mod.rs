//! Implements a node on a Redis or Valkey server. This file implements [`Node`], and routes each
//! request to one server, a cluster, or the program's own client.
//!
//! * `acquire` (also extensions), `queue`, `release`, `list`: the requests. `batch` and
//!   `compare_delete` are fast paths.
//! * `scripts`: the Lua that they run. `replies`, `pushes` and `faults` parse what comes back.
//! * `wire`: RESP and multiplexing. `connect`: login, TLS and reconnects.
//! * `servers`: restarts, Sentinel, Cluster and replicas.
//! * `failover`: detects that a new primary has taken over, and keeps leases through the change.
//! * `doctor`: the checks of `redsync doctor`.

pub(crate) mod config;
mod connection;
pub(crate) mod dialect;
pub(crate) mod doctor;
#[cfg(test)]
mod fuzz;
mod ops;
pub(crate) mod route;
mod wire;

use std::fmt;
use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Weak};
use std::time::Instant;

use self::config::address;
use self::config::credentials::CredentialsFn;
use self::config::lookups::Lookups;
use self::connection::capabilities::{Capabilities, ProbedCapability};
use self::connection::dial::CONNECT_TIMEOUT;
use self::connection::exchange::Executing;
use self::connection::open::Preloaded;
use self::connection::reconnecting::ReconnectingConnection;
use self::connection::uptime::UptimeReadings;
use self::dialect::client::{Client, Command};
use self::dialect::info;
use self::dialect::info::{ServerHistory, ServerInfo};
use self::dialect::keys::Keys;
use self::dialect::pushes::{Channels, Pushes};
use self::dialect::replies::{parse_inspection, unexpected};
use self::dialect::slots::slot_of;
use self::dialect::{keys, replies, scripts};
use self::ops::takeovers::Takeovers;
use self::ops::{permissions, queue};
use self::route::cluster::Cluster;
use super::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, Holder, IfFree, InvalidUrl, Listener,
    Look, Node, NodeFault, Offer, Offered, Page, Place, Released, Remedy, Search, Succession,
    Uptime, identities,
};
use crate::protocol::{LockName, ServerRun, Token};
use crate::sync::{Mutex, join_all};

/// A node on a Redis or Valkey server, version 6.0 or later.
///
/// The lease is the plain key `name` with the token for its value and a `PX` expiry. Go's redsync,
/// redlock-rb, node-redlock and redis-py's `Lock` use the same key, so all of them exclude one
/// another.
///
/// [`RedisNode::open`] makes its own connection. [`RedisNode::with_client`] uses a client of yours.
pub struct RedisNode {
    server: Server,
    /// The listeners for the server's messages.
    pushes: Arc<Pushes>,
    /// True once the value under a lock's name was too large for a reply.
    has_large_values: AtomicBool,
    /// How many locks in a row were free; see `compare_delete`.
    free_in_a_row: AtomicU32,
    recently_queued: queue::RecentlyQueued,
    /// False once a release by the server's own command has found a waiter, or was refused.
    may_delete: AtomicBool,
    /// The lock name prefixes for which the user has all permissions.
    permitted: Mutex<permissions::CheckedPrefixes>,
    takeovers: Mutex<Takeovers>,
}

/// How the node reaches its server.
enum Server {
    Single(ReconnectingConnection),
    Cluster(Arc<Cluster>),
    Client {
        client: Arc<dyn Client>,
        /// The INFO of the present and the previous server.
        history: ServerHistory,
        readings: UptimeReadings,
        /// The client's subscriptions.
        channels: Channels,
        /// As in [`Capabilities`].
        counts_receivers: ProbedCapability,
        /// SAFETY RULE (protocol §7): this random number is part of the names of this node's
        /// channels. So a grant counts for the node that pushed it, even if the program passes the
        /// messages of all its connections to one receiver.
        number: u64,
    },
}

impl RedisNode {
    /// Creates the node that `url` names. It connects at the first request, and reconnects if the
    /// connection breaks.
    ///
    /// * `redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]`, or the same with `valkey://`
    /// * `rediss://…` or `valkeys://…`: with TLS. Needs the feature `tls`.
    /// * `redis+unix://[USER:PASSWORD@]/PATH[?db=NUMBER]`
    /// * `redis+cluster://[USER:PASSWORD@]HOST[:PORT],HOST[:PORT],…`: a cluster, of which the
    ///   client asks these members first.
    /// * `redis+sentinel://[USER:PASSWORD@]HOST[:PORT],HOST[:PORT],…/NAME[/DATABASE]`: the primary
    ///   that these sentinels watch under NAME. The client asks them before each connection, and
    ///   every second while it works. `rediss+sentinel://` uses TLS for sentinels and servers.
    ///   `USER:PASSWORD` is the login to the servers.
    ///
    /// Users and passwords are percent-encoded, and so is the path of a socket. The default port is
    /// 6379, the default database 0. Write `:PASSWORD@` for the default user, and `USER:@` for a
    /// user without a password. A word alone before the `@` is a password. If the server refuses
    /// one of these last two forms and needs no login, the node goes on without one.
    ///
    /// All schemes have the same parameters:
    ///
    /// | parameter | meaning |
    /// | --- | --- |
    /// | `db=N`, `user=USER`, `password=PASSWORD` | The same as in the other parts of the URL. |
    /// | `password_file=PATH` | The node reads the password from this file for each connection. |
    /// | `protocol=2` | The node does not ask for RESP3. |
    /// | `ca=FILE` | Trusts the authorities in this file instead of the system's, or the server's own self-signed certificate. |
    /// | `cert=FILE&key=FILE` | A client certificate. |
    /// | `tls=insecure` | Accepts any certificate. The node warns of it after each connection. |
    /// | `sentinel_user`, `sentinel_password`, `sentinel_password_file` | The login to the sentinels. |
    /// | `replicas=N` | A lease counts only once N replicas have it. If these are all replicas, a failover loses no lease. |
    /// | `failover=on` | Another server may take over the address, as with a provider's primary endpoint. It is on for sentinels and clusters; see [`Builder::max_expiry`](crate::Builder::max_expiry). |
    /// | `failover=3s` | Also says how long a former primary may go on granting locks. By default, the node reads this from the server's `min-replicas-max-lag`. |
    ///
    /// The spellings of other clients work too, such as `?ssl_cert_reqs=required` and
    /// `redis-sentinel://HOST,HOST#NAME`, and their tuning is ignored. So does a connection string,
    /// as Azure and StackExchange.Redis write it: `HOST:6380,password=PASSWORD,ssl=True`.
    /// `docs/urls.md` in the repository lists all forms.
    ///
    /// The server's certificate must name its host (subjectAltName). If a cluster or a sentinel
    /// announces an IP address, the certificate may name a host of the URL instead. The node reads
    /// the certificate files for each connection, and keeps their last good content while they are
    /// unusable.
    ///
    /// If the URL names a user, the node checks that user's permissions before its first grant.
    /// Otherwise it might grant a lease that it may not release. The first check costs one round
    /// trip. Later names usually cost none; see `docs/servers.md` in the repository.
    ///
    /// # Errors
    ///
    /// [`InvalidUrl`] if the URL is not understood or contradicts itself, or if a certificate file
    /// is unusable now.
    pub fn open(url: &str) -> Result<Self, InvalidUrl> {
        Self::open_with(url, None)
    }

    /// Returns the password files that `url` names. Only the `redsync` command uses this.
    #[doc(hidden)]
    #[must_use]
    pub fn password_files(url: &str) -> Vec<std::path::PathBuf> {
        crate::node::url::read(url)
            .map(|url| address::password_files(&url))
            .unwrap_or_default()
    }

    /// Returns true if the server was a replica when the node last connected. Only the `redsync`
    /// command uses this.
    #[doc(hidden)]
    #[must_use]
    pub fn is_replica(&self) -> bool {
        let Server::Single(server) = &self.server else {
            return false;
        };
        server.known_info().is_some_and(|known| known.is_replica())
    }

    /// Does what [`open`](Self::open) does, but `credentials` supplies the user and password in
    /// place of the URL.
    pub(crate) fn open_with(
        url: &str,
        credentials: Option<&CredentialsFn>,
    ) -> Result<Self, InvalidUrl> {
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
                Server::Single(ReconnectingConnection::new(address, Arc::clone(&pushes)))
            }
        };

        Ok(Self::from_server(server, pushes))
    }

    /// Creates a node that reaches its server through `client`.
    pub fn with_client(client: impl Client) -> Self {
        let server = Server::Client {
            client: Arc::new(client),
            history: ServerHistory::default(),
            readings: UptimeReadings::default(),
            channels: Channels::default(),
            counts_receivers: ProbedCapability::untested_if(true),
            number: rand::random(),
        };
        Self::from_server(server, Arc::default())
    }

    fn from_server(server: Server, pushes: Arc<Pushes>) -> Self {
        Self {
            server,
            pushes,
            has_large_values: AtomicBool::new(false),
            free_in_a_row: AtomicU32::new(0),
            recently_queued: queue::RecentlyQueued::default(),
            may_delete: AtomicBool::new(true),
            permitted: Mutex::default(),
            takeovers: Mutex::default(),
        }
    }

    /// Calls `read` with the capabilities of the server that stores the lock `name`. If the node
    /// has no open connection of its own, `read` gets the defaults, which promise nothing.
    pub(crate) fn capabilities<T>(&self, name: &LockName, read: impl Fn(&Capabilities) -> T) -> T {
        let found = match &self.server {
            Server::Single(server) => server.capabilities(&read),
            Server::Cluster(cluster) => cluster
                .known_lock_server(name)
                .and_then(|server| server.capabilities(&read)),
            Server::Client { .. } => None,
        };
        found.unwrap_or_else(|| read(&Capabilities::default()))
    }

    /// Sends `command` once.
    pub(crate) fn execute(&self, command: Command) -> Executing<'_> {
        match &self.server {
            Server::Single(server) => server.execute(command),
            Server::Cluster(cluster) => Executing::Boxed(Box::pin(cluster.execute(command))),
            Server::Client { client, .. } => Executing::Boxed(client.execute(command)),
        }
    }

    /// Returns the server's INFO. `None` if the server refuses INFO.
    async fn server_info(&self) -> Result<Option<Arc<ServerInfo>>, NodeFault> {
        let (client, history) = match &self.server {
            Server::Single(server) => return server.server_info().await,
            Server::Cluster(cluster) => return cluster.server(None).await?.1.server_info().await,
            Server::Client {
                client, history, ..
            } => (client, history),
        };

        let mut answers = [const { String::new() }; 3];
        let sent = join_all(ServerInfo::commands().map(|command| client.execute(command)));
        for (answer, reply) in answers.iter_mut().zip(sent.await) {
            *answer = replies::text(reply)?;
        }
        Ok(history.record(ServerInfo::read(&answers, Instant::now())))
    }

    fn known_uptime(&self, name: &LockName) -> Option<Uptime> {
        match &self.server {
            Server::Single(server) => server.known_uptime(),
            Server::Cluster(cluster) => cluster.known_lock_server(name)?.known_uptime(),
            Server::Client { .. } => None,
        }
    }

    /// Returns true if leases count only once replicas have them.
    fn needs_replicas(&self) -> bool {
        match &self.server {
            Server::Single(server) => server.replicas.is_some(),
            Server::Cluster(cluster) => cluster.needs_replicas(),
            Server::Client { .. } => false,
        }
    }

    /// Waits until enough replicas have the lease that the server has just granted or extended.
    async fn confirm_replicas(&self, name: &LockName) -> Result<(), NodeFault> {
        if !self.needs_replicas() {
            return Ok(());
        }

        match &self.server {
            Server::Single(server) => server.confirm_replicas().await,
            Server::Cluster(cluster) => {
                let server = cluster
                    .lock_server(name)
                    .await
                    .map_err(NodeFault::perhaps_applied)?;
                server.confirm_replicas().await
            }
            Server::Client { .. } => Ok(()),
        }
    }

    /// Refuses a name whose keys lie in different slots of a cluster. The cluster would grant the
    /// lock, but refuse to release it.
    async fn reject_split_name(&self, name: &LockName) -> Result<(), NodeFault> {
        let is_cluster = match &self.server {
            Server::Single(server) => server.connection().await?.capabilities.is_cluster,
            Server::Cluster(_) => true,
            Server::Client { .. } => self
                .server_info()
                .await?
                .is_some_and(|server_info| server_info.is_cluster),
        };

        if !is_cluster {
            return Ok(());
        }

        let message = "a cluster cannot keep a lock with this name";
        Err(NodeFault::refused("CROSSSLOT", message)
            .with_fix(format!("add a hash tag, as in {{tag}}:{name}"))
            .with_remedy(Remedy::Node))
    }

    /// Connects to the server that keeps the lock `name`, and checks the user's permissions for it.
    async fn connect(&self, name: Option<&LockName>) -> Result<(), NodeFault> {
        let lookups = Lookups::default();
        match &self.server {
            Server::Single(server) => {
                server.wait_for_sentinels().await;
                server.connect().await?;
            }
            Server::Cluster(cluster) => {
                let slot = name.map(|name| slot_of(name.as_str().as_bytes()));
                let found = lookups
                    .timeout(CONNECT_TIMEOUT, lookups.scope(cluster.server(slot)))
                    .await;
                let (address, server) = found
                    .ok_or_else(|| NodeFault::unreachable("no member of the cluster answers"))??;
                cluster
                    .unless_replaced(slot, &address, server.connect())
                    .await?;
            }
            Server::Client { .. } => {}
        }

        if let Some(name) = name
            && self.needs_permission_check(name)
        {
            // If this fails, the request checks again and reports it.
            lookups
                .timeout(CONNECT_TIMEOUT, self.check_permissions(name))
                .await;
        }
        Ok(())
    }
}

impl Node for RedisNode {
    fn identity(&self) -> Answer<'_, String> {
        Box::pin(async move {
            if let Server::Cluster(cluster) = &self.server {
                return cluster.identity().await;
            }
            if let Server::Single(server) = &self.server {
                // Connects first, so that a refused login is an error, and is not taken for a
                // refusal of INFO.
                let connection = server.connection().await?;
                if identities::accepts_reading(connection.since)
                    && let Some(known) = server
                        .known_info()
                        .filter(|known| !known.run_id().is_empty())
                {
                    return Ok(format!("redis {}", known.run_id()));
                }
            }

            let server = replies::text(self.execute(Command::new("INFO").arg("server")).await)?;
            let run_id = info::field(&server, "run_id").filter(|id| !id.is_empty());
            Ok(match run_id {
                Some(id) => format!("redis {id}"),
                // Such a server is only noticed as a duplicate under the same address.
                None => format!("redis at {self}"),
            })
        })
    }

    fn connecting<'a>(&'a self, name: Option<&'a LockName>) -> Option<Answer<'a, ()>> {
        let is_open = |server: &ReconnectingConnection| server.capabilities(|_| ()).is_some();
        let is_connected = match &self.server {
            Server::Single(server) => is_open(server) && !server.must_wait_for_sentinels(),
            Server::Cluster(cluster) => {
                let slot = name.map(|name| slot_of(name.as_str().as_bytes()));
                cluster
                    .known_server(slot)
                    .is_some_and(|(_, server)| is_open(&server))
            }
            Server::Client { .. } => true,
        };
        if is_connected {
            return None;
        }

        Some(Box::pin(self.connect(name)))
    }

    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime> {
        // This is called for each grant, so the usual case needs no round trip and only a small
        // allocation.
        if let Some(known) = self.known_uptime(name) {
            return Box::pin(ready(Ok(known)));
        }

        Box::pin(async move {
            match &self.server {
                Server::Single(server) => server.uptime().await,
                Server::Cluster(cluster) => cluster.lock_server(name).await?.uptime().await,
                Server::Client { readings, .. } => {
                    let read = || async {
                        let known = self.server_info().await?;
                        Ok(known.map_or(Uptime::Unknown, |known| known.uptime(Instant::now())))
                    };
                    readings.share(read).await
                }
            }
        })
    }

    fn may_fail_over(&self) -> bool {
        match &self.server {
            Server::Single(server) => server.may_fail_over(),
            Server::Cluster(cluster) => cluster.may_fail_over(),
            Server::Client { .. } => false,
        }
    }

    fn server_run(&self) -> Option<ServerRun> {
        let Server::Single(server) = &self.server else {
            return None;
        };
        server.known_info()?.run(Instant::now())
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        Box::pin(async move {
            let Server::Cluster(cluster) = &self.server else {
                let known = self.server_info().await?;
                return Ok(known
                    .map(|server_info| server_info.health_warnings.clone())
                    .unwrap_or_default());
            };

            let mut warnings = Vec::new();
            for (address, server) in cluster.servers().await? {
                // An unreachable primary is a fault of the requests that need it, not a health
                // warning.
                if let Ok(Some(server_info)) = server.server_info().await {
                    warnings.extend(
                        server_info
                            .health_warnings
                            .iter()
                            .map(|warning| format!("{address}: {warning}")),
                    );
                }
            }

            Ok(warnings)
        })
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        let needs_permission_check = self.needs_permission_check(&claim.name);
        let is_split = keys::is_split(&claim.name);
        if !needs_permission_check && !is_split && !self.needs_replicas() {
            return self.acquire_lease(claim);
        }

        Box::pin(async move {
            let checks_in_grant = needs_permission_check && self.can_check_in_grant();
            if needs_permission_check && !checks_in_grant {
                self.check_permissions(&claim.name).await?;
            }
            if is_split {
                self.reject_split_name(&claim.name).await?;
            }

            let acquired = if checks_in_grant {
                self.acquire_checked(claim).await?
            } else {
                self.acquire_lease(claim).await?
            };
            if needs_permission_check && self.can_check_in_grant() {
                // For the next new name. Sent only now, so that it does not delay this request.
                self.preload(&claim.name, Preloaded::AcquireChecked);
            }

            if matches!(acquired, Acquired::Granted(_)) {
                self.confirm_replicas(&claim.name).await?;
            }
            Ok(acquired)
        })
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        if self.may_fail_over() {
            return Box::pin(self.extend_guarded(claim, if_free));
        }

        Box::pin(async move {
            let extended = self.extend_lease(claim, if_free).await?;
            if matches!(extended, Extended::Extended(_) | Extended::Retaken) {
                self.confirm_replicas(&claim.name).await?;
            }
            Ok(extended)
        })
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        Box::pin(self.enter_queue(client, places, false))
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        Box::pin(self.enter_queue(client, std::slice::from_ref(place), true))
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        if self.may_fail_over() {
            return Box::pin(self.release_guarded(name, token, succession));
        }
        Box::pin(self.release_lease(name, token, succession))
    }

    fn offer<'a>(&'a self, client: &'a ClientId, offer: &'a Offer) -> Option<Answer<'a, Offered>> {
        self.begin_offer(client, offer)
    }

    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look> {
        Box::pin(async move {
            let keys = Keys::new(name).all();
            let reply = self.run(name, &scripts::INSPECT, &keys, |command| {
                command.number(Look::SHOWN as u64)
            });

            let reply = reply.await?;
            parse_inspection(&reply).ok_or_else(|| unexpected("the inspect script", &reply))
        })
    }

    fn holders<'a>(&'a self, names: &'a [LockName]) -> Option<Answer<'a, Vec<Option<Holder>>>> {
        self.read_holders(names)
    }

    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page> {
        Box::pin(self.page(search, from))
    }

    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        self.pushes.listen(client, listener);
    }
}

impl fmt::Display for RedisNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.server {
            Server::Single(server) => server.fmt(f),
            Server::Cluster(cluster) => cluster.fmt(f),
            Server::Client { client, .. } => client.fmt(f),
        }
    }
}

impl fmt::Debug for RedisNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RedisNode({self})")
    }
}
