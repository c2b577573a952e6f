//! Implements a node on a Redis or Valkey server.
//!
//! This file implements [`Node`]. Each folder is a layer, and uses only those below it:
//!
//! * `doctor`: the checks of `redsync doctor`.
//! * `ops`: acquiring, extending, releasing, queueing and listing.
//! * `route`: whether the node is one server, a cluster, or the program's own client.
//! * `connection`: keeps one server connected, and notices restarts and failovers.
//! * `dialect`: keys, scripts, replies and errors.
//! * `config`: the address, the login and TLS.
//! * `wire`: RESP and multiplexing.

pub(crate) mod config;
mod connection;
pub(crate) mod dialect;
pub(crate) mod doctor;
#[cfg(all(test, has_testkit))]
mod fuzz;
mod ops;
pub(crate) mod route;
#[cfg(all(test, has_testkit))]
mod tests;
mod wire;

use std::fmt;
use std::future::ready;
use std::sync::Weak;
use std::time::Duration;

use self::config::address;
use self::config::credentials::CredentialsFn;
use self::connection::data_loss::confirmation::await_replicas;
use self::dialect::client::Client;
use self::dialect::{info, replies};
use self::doctor::examine::{Examination, examine};
use self::ops::acquire::acquire;
use self::ops::extend::extend_lease;
use self::ops::failover::FailoverGuard;
use self::ops::hints::Hints;
use self::ops::holders::read_holders;
use self::ops::list::list_page;
use self::ops::losses::losses;
use self::ops::offer::begin_offer;
use self::ops::permissions::connect;
use self::ops::queue::enter_queue;
use self::ops::release::{recall, release_lease};
use self::ops::takeovers::Takeovers;
use self::route::Route;
use super::{
    Acquired, Answer, Claim, ClientId, Entered, Extended, Holder, IfFree, InvalidUrl, Listener,
    Look, Node, NodeFault, Offer, Offered, Page, Place, Released, Search, Succession, Uptime,
};
use crate::node::watch::Watch;
use crate::protocol::{Expiry, LockName, Losses, QuarantineMode, ServerRun, Token};
use crate::protocol::{RequestTimeout, TimeoutFactor};
use crate::sync::Mutex;

/// A node on a Redis or Valkey server, version 6.0 or later.
///
/// The lease is the string key `name`, with the token for its value and a `PX` expiry. Go's redsync,
/// redlock-rb, node-redlock and redis-py's `Lock` use the same key, so all of them exclude one
/// another.
///
/// [`RedisNode::open`] makes its own connection. [`RedisNode::with_client`] uses a client of yours.
pub struct RedisNode {
    route: Route,
    hints: Hints,
    takeovers: Mutex<Takeovers>,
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
    /// | `restart_guard=on`, `restart_guard=off` | As [`Builder::restart_guard`](crate::Builder::restart_guard), unless that is set. |
    /// | `replicas=N` | A lease counts only once N replicas have it. If these are all replicas, a failover loses no lease. |
    /// | `replicas=0` | The server has no replica, although it lists one. An at-most-once job then waits for no replica. |
    /// | `failover=on` | Turns on the failover guard, for an address that another server may take over, such as a provider's primary endpoint. It is on for sentinels and clusters; see [`Builder::max_expiry`](crate::Builder::max_expiry). |
    /// | `failover=3s` | Also says how long a former primary may go on granting locks. By default, the node reads this from the server's `min-replicas-max-lag`, which counts as at least 10 s while the server ignores it. |
    ///
    /// The spellings of other clients work too, such as `?ssl_cert_reqs=required` and
    /// `redis-sentinel://HOST,HOST#NAME`. So does a connection string of Azure or StackExchange.Redis:
    /// `HOST:6380,password=PASSWORD,ssl=True`. The node ignores parameters that only tune another client.
    /// [`manual::urls`](crate::manual::urls) lists these forms, and those that the node refuses.
    ///
    /// The server's certificate must name its host (subjectAltName). If a cluster or a sentinel
    /// announces an IP address, the certificate may name a host of the URL instead. The node reads
    /// the certificate files for each connection, and keeps their last good content while they are
    /// unusable.
    ///
    /// If the URL names a user, the node checks that user's permissions before its first grant.
    /// Otherwise it might grant a lease that it may not release. The first check costs one round
    /// trip. Later names usually cost none. For the permissions, see `docs/reference/servers.md` in
    /// [the manual](crate#the-manual).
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
        crate::node::url::read(url).map_or_default(|url| address::password_files(&url))
    }

    /// Returns true if the server was a replica when the node last connected. Only the `redsync`
    /// command uses this.
    #[doc(hidden)]
    #[must_use]
    pub fn is_replica(&self) -> bool {
        self.route
            .known_info()
            .is_some_and(|known| known.is_replica())
    }

    /// Makes the next handshakes collect the evidence for a quarantine, without a client. Only `redsync doctor`
    /// uses this.
    #[doc(hidden)]
    pub fn watch(&self, prefix: &str, mode: QuarantineMode) {
        let (prefix, presence) = (prefix.to_owned(), Weak::new());
        if let Some(server) = self.route.single() {
            server.watch(&Watch {
                prefix,
                mode,
                presence,
                watcher: None,
            });
        }
    }

    /// Makes this process keep the dates of promotions in the file that `find` returns. Only the `redsync`
    /// command uses this.
    #[doc(hidden)]
    pub fn keep_dates_in(find: fn() -> Option<std::path::PathBuf>) {
        _ = connection::data_loss::known_promotions::FILE.set(find);
    }

    /// Does what [`open`](Self::open) does, but `credentials` supplies the user and password in
    /// place of the URL.
    pub(crate) fn open_with(
        url: &str,
        credentials: Option<&CredentialsFn>,
    ) -> Result<Self, InvalidUrl> {
        Route::open(url, credentials).map(Self::new)
    }

    /// Creates a node that reaches its server through `client`.
    pub fn with_client(client: impl Client) -> Self {
        Self::new(Route::with_client(client))
    }

    fn new(route: Route) -> Self {
        Self {
            route,
            hints: Hints::default(),
            takeovers: Mutex::default(),
        }
    }

    /// Examines whether the server can keep locks with this expiry, and says what to change. It is
    /// for operators: the command `redsync doctor` prints it.
    ///
    /// `max_expiry` is the longest expiry of any client, if it is known; see
    /// [`Builder::max_expiry`](crate::Builder::max_expiry). `restart_guard` is true if the clients
    /// use the restart guard; see [`Mutex::restart_guard`](crate::Mutex::restart_guard).
    ///
    /// It checks the user's permissions for commands, but not for the keys of a lock. It uses
    /// `CONFIG GET` if the user may.
    ///
    /// # Errors
    ///
    /// If the client cannot connect, or the connection breaks. `Finding::from` turns the fault into
    /// a finding. There is no deadline: a hung server may never answer.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. No lock changes on the server.
    pub async fn examine(
        &self,
        expiry: Expiry,
        max_expiry: Option<Expiry>,
        restart_guard: bool,
    ) -> Result<Examination, NodeFault> {
        let timeout = RequestTimeout::of(expiry, TimeoutFactor::default());
        self.examine_with_timeout(expiry, timeout, max_expiry, restart_guard)
            .await
    }

    /// Does what [`examine`](Self::examine) does, for `redsync doctor --timeout-factor`.
    #[doc(hidden)]
    pub async fn examine_with_timeout(
        &self,
        expiry: Expiry,
        timeout: RequestTimeout,
        max_expiry: Option<Expiry>,
        restart_guard: bool,
    ) -> Result<Examination, NodeFault> {
        examine(&self.route, expiry, timeout, max_expiry, restart_guard).await
    }

    const fn failover_guard(&self) -> FailoverGuard<'_> {
        FailoverGuard {
            route: &self.route,
            takeovers: &self.takeovers,
        }
    }
}

impl Node for RedisNode {
    fn identity(&self) -> Answer<'_, String> {
        Box::pin(self.route.identity())
    }

    fn connecting<'a>(&'a self, name: Option<&'a LockName>) -> Option<Answer<'a, ()>> {
        if self.route.is_connected(name) {
            return None;
        }
        Some(Box::pin(connect(&self.route, name)))
    }

    fn checking_primary(&self) -> Option<Answer<'_, ()>> {
        self.route.single()?.checking_primary()
    }

    fn uptime<'a>(&'a self, name: &'a LockName) -> Answer<'a, Uptime> {
        // This is called for each grant, so the usual case needs no round trip and only a small
        // allocation.
        if let Some(known) = self.route.known_uptime(name) {
            return Box::pin(ready(Ok(known)));
        }

        Box::pin(self.route.uptime(name))
    }

    fn may_fail_over(&self) -> bool {
        self.route.may_fail_over()
    }

    fn server_run(&self) -> Option<ServerRun> {
        self.route.server_run()
    }

    fn replicate<'a>(&'a self, name: &'a LockName) -> Option<Answer<'a, ()>> {
        // `WAIT` would block a program's own connection. With `?replicas=N`, each grant has waited already.
        if self.route.is_own_client() || self.route.needs_replicas() {
            return None;
        }
        Some(Box::pin(async move {
            match self.route.server(name).await? {
                Some(server) => await_replicas(&server, name).await,
                None => Ok(()),
            }
        }))
    }

    fn losses<'a>(&'a self, name: &'a LockName) -> Option<Answer<'a, Losses>> {
        Some(Box::pin(losses(&self.route, name)))
    }

    fn has_kept_data(&self) -> Option<Answer<'_, bool>> {
        let server = self.route.single()?;
        Some(Box::pin(async {
            let persistence = replies::text(server.execute(info::section("persistence")).await)?;
            Ok(info::has_kept_data(&persistence))
        }))
    }

    fn health_warnings(&self) -> Answer<'_, Vec<String>> {
        Box::pin(self.route.health_warnings())
    }

    fn acquire<'a>(&'a self, claim: &'a Claim) -> Answer<'a, Acquired> {
        acquire(&self.route, &self.hints, claim)
    }

    fn extend<'a>(&'a self, claim: &'a Claim, if_free: IfFree) -> Answer<'a, Extended> {
        if self.route.may_fail_over() {
            return Box::pin(self.failover_guard().extend(claim, if_free));
        }

        Box::pin(async move {
            let extended = extend_lease(&self.route, claim, if_free).await?;
            if matches!(extended, Extended::Extended(_) | Extended::Retaken) {
                self.route.confirm_replicas(&claim.name).await?;
            }
            Ok(extended)
        })
    }

    fn enter<'a>(&'a self, client: &'a ClientId, places: &'a [Place]) -> Answer<'a, Entered> {
        Box::pin(enter_queue(&self.route, &self.hints, client, places, false))
    }

    fn yield_lease<'a>(&'a self, client: &'a ClientId, place: &'a Place) -> Answer<'a, Entered> {
        Box::pin(enter_queue(
            &self.route,
            &self.hints,
            client,
            std::slice::from_ref(place),
            true,
        ))
    }

    fn release<'a>(
        &'a self,
        name: &'a LockName,
        token: &'a Token,
        succession: Succession,
    ) -> Answer<'a, Released> {
        if self.route.may_fail_over() {
            return Box::pin(
                self.failover_guard()
                    .release(&self.hints, name, token, succession),
            );
        }
        Box::pin(release_lease(
            &self.route,
            &self.hints,
            name,
            token,
            succession,
        ))
    }

    fn recall(&self, name: &LockName, token: &Token, succession: Succession, age: Duration) {
        recall(&self.route, name, token, succession, age);
    }

    fn offer<'a>(&'a self, client: &'a ClientId, offer: &'a Offer) -> Option<Answer<'a, Offered>> {
        begin_offer(&self.route, client, offer)
    }

    fn inspect<'a>(&'a self, name: &'a LockName) -> Answer<'a, Look> {
        Box::pin(ops::quarantine::inspect(&self.route, name))
    }

    fn holders<'a>(&'a self, names: &'a [LockName]) -> Option<Answer<'a, Vec<Option<Holder>>>> {
        read_holders(&self.route, names)
    }

    fn list<'a>(&'a self, search: &'a Search, from: &'a str) -> Answer<'a, Page> {
        Box::pin(list_page(&self.route, search, from))
    }

    fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        self.route.pushes.listen(client, listener);
        if let (Some(server), Some(watch)) = (self.route.single(), &client.1) {
            server.watch(watch);
        }
    }
}

impl fmt::Display for RedisNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.route.fmt(f)
    }
}

impl fmt::Debug for RedisNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RedisNode({self})")
    }
}
