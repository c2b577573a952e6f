//! Opens a connection and prepares it for requests.
//!
//! A dial finds the server, performs the handshake, reads INFO, loads the release script and,
//! if the server may fail over, reads its epoch. While a dial gets no reply, further ones start
//! in parallel.

use std::collections::{HashSet, VecDeque};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::addresses::{Addresses, Detour, UsedPrimary};
use super::capabilities::Capabilities;
use super::data_loss::epoch::{EpochSource, PrimaryEpoch};
use super::data_loss::predecessor::Predecessors;
use super::data_loss::watch::{Evidence, Peer, ServerWatch};
use super::databases::follow_scripts;
use super::flushes::Tracking;
use super::greeting::Greeting;
use super::handshake::{Established, Handshake, HandshakeMode, RawConnection};
use super::lost_scripts::LostScripts;
use super::open::{Connection, Preloaded};
use super::primary::membership::Membership;
use super::primary::sentinel::Sentinels;
use super::primary::unguarded::SentinelWatch;
use super::subscriptions::SubscriptionHistory;
use crate::clock::node::TimerInstant;
use crate::node::latency::LatencyEstimate;
use crate::node::redis::config::address::{Address, Failover, Target};
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::config::lookups::{LOOKUP_TIMEOUT, Lookups};
use crate::node::redis::dialect::client::Command;
use crate::node::redis::dialect::faults::{
    UNDER_SENTINEL, disconnect_before_use, is_for_subscriptions_only,
};
use crate::node::redis::dialect::info::{self, ServerInfo};
use crate::node::redis::dialect::keys::Key;
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::pushes::Pushes;
use crate::node::redis::dialect::scripts;
use crate::node::redis::dialect::slots::HostAndPort;
use crate::node::redis::wire::Value;
use crate::node::{CONNECT_TIMEOUT, NodeFault};
use crate::runtime::cold::Cold;
use crate::sync::Mutex;

/// While a dial gets no reply, another starts in parallel at this interval. After packet loss,
/// the first dial may never complete although the server is back.
pub(super) const DIAL_AGAIN: Duration = Duration::from_millis(500);

/// The maximum number of parallel dials, because each needs memory for a server's first replies.
/// The first dial and the latest ones keep running.
const MAX_PARALLEL_DIALS: usize = 3;

/// Connects to one server.
pub(super) struct Dialler {
    pub(super) address: Address,
    /// The listeners for the server's messages.
    pub(super) pushes: Arc<Pushes>,
    /// For a member of a cluster: those of its slots in which callers have waited.
    pub(super) awaited_slots: Mutex<HashSet<u16>>,
    /// True if the server has accepted a connection since the client began to connect.
    is_connected: AtomicBool,
    /// The server that the sentinels have named in the latest dial.
    pub(super) named_primary: Mutex<Option<HostAndPort>>,
    pub(super) used_primary: Mutex<Option<UsedPrimary>>,
    tracking: Tracking,
    pub(super) subscriptions: SubscriptionHistory,
    /// True once a connection has led to a genuine Redis or Valkey.
    pub(super) expects_genuine: AtomicBool,
    /// For the probe of a former primary: its run id. That server is wanted even as a replica.
    pub(super) former_primary: Option<String>,
    /// False for that probe, and for the connection that only waits for replicas.
    pub(super) is_for_leases: bool,
    /// Present for a member of a cluster.
    pub(super) membership: Option<Arc<Membership>>,
    pub(super) lookups: Lookups,
    pub(super) watch: Arc<ServerWatch>,
    pub(super) predecessors: Arc<Predecessors>,
}

/// A new connection, a signal that it has closed, and the server's INFO.
pub(super) struct Dialled {
    pub(super) connection: Arc<Connection>,
    pub(super) is_gone: watch::Receiver<bool>,
    pub(super) server_info: Option<ServerInfo>,
    pub(super) evidence: Evidence,
    pub(super) address: Option<SocketAddr>,
    pub(super) grants_no_locks: bool,
    pub(super) detour: Detour,
}

/// A connection whose server has answered the [`Greeting`].
pub(super) struct Greeted {
    established: Established,
    capabilities: Capabilities,
    /// `None` if the server refuses INFO.
    pub(super) server_info: Option<ServerInfo>,
    /// The reply to `INFO stats`, or empty.
    statistics: String,
    address: Option<SocketAddr>,
    /// See [`Peer::has_remote_address`].
    has_remote_address: bool,
    /// True for a replica, unless it accepts writes and the URL has `failover=off`.
    pub(super) grants_no_locks: bool,
    may_track: bool,
    pub(super) detour: Detour,
}

impl Greeted {
    /// Empty if the server hides it.
    pub(super) fn run_id(&self) -> &str {
        self.server_info.as_ref().map_or_default(ServerInfo::run_id)
    }
}

impl Dialler {
    pub(super) fn new(
        address: Address,
        pushes: Arc<Pushes>,
        predecessors: Arc<Predecessors>,
    ) -> Self {
        Self {
            watch: Arc::new(ServerWatch::new(address.failover)),
            address,
            pushes,
            awaited_slots: Mutex::default(),
            is_connected: AtomicBool::new(false),
            named_primary: Mutex::default(),
            used_primary: Mutex::default(),
            tracking: Tracking::default(),
            subscriptions: SubscriptionHistory::default(),
            expects_genuine: AtomicBool::new(false),
            former_primary: None,
            is_for_leases: true,
            membership: None,
            lookups: Lookups::default(),
            predecessors,
        }
    }

    /// Returns true if the address has accepted a connection during the latest dial.
    pub(super) fn was_accepted(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    /// Tells the callers that wait on this server that they may have missed a push.
    pub(super) fn interrupt_waiters(&self) {
        if let Target::Member(_) = self.address.target {
            let slots = self.awaited_slots.lock().clone();
            self.pushes.interrupted_in(&slots);
        } else {
            self.pushes.interrupted();
        }
    }

    /// Adds to `fault` which server has failed, unless the URL shows that.
    pub(super) fn name_server(&self, fault: NodeFault) -> NodeFault {
        let (who, server) = match &self.address.target {
            // The key is the cause, wherever it is.
            _ if fault.code() == Some("WRONGTYPE") => return fault,
            Target::Server(_) => return fault,
            Target::Member(endpoint) => ("the cluster names", endpoint.host_and_port()),
            Target::SentinelPrimary(_) => ("the sentinels name", self.named_primary.lock().clone()),
        };
        let Some((host, port)) = server else {
            return fault;
        };

        let context = format!("{who} {host}:{port} as the primary, but ");
        fault.reworded(|message| message.preceded_by(context))
    }

    /// Connects. The fault names the server.
    #[inline(never)]
    pub(super) fn connect(self: &Arc<Self>) -> Cold<'_, Result<Dialled, NodeFault>> {
        Box::pin(async move {
            self.is_connected.store(false, Ordering::Relaxed);
            *self.named_primary.lock() = None;

            self.dial_until_answered(None).await.map_err(|fault| {
                let is_member = matches!(self.address.target, Target::Member(_));
                let is_unanswered = !self.was_accepted();
                if is_member && is_unanswered && fault.remedy().is_none() {
                    self.name_server(fault).with_fix(
                        "if that server is up, make it announce an address that clients can reach \
                         (cluster-announce-ip, cluster-announce-port)",
                    )
                } else {
                    self.name_server(fault)
                }
            })
        })
    }

    /// Starts dials in parallel until one of them finishes, or until the timeout. They connect to
    /// `named` without asking the sentinels, if it is given.
    pub(super) async fn dial_until_answered(
        self: &Arc<Self>,
        named: Option<&Endpoint>,
    ) -> Result<Dialled, NodeFault> {
        let in_time = async {
            let mut dialling = JoinSet::new();
            let mut dials = VecDeque::<AbortHandle>::with_capacity(MAX_PARALLEL_DIALS);
            loop {
                if dials.len() == MAX_PARALLEL_DIALS
                    && let Some(second) = dials.remove(1)
                {
                    // The first dial goes on, in case the server is far away.
                    second.abort();
                }

                // Only the first dial's steps count as progress, because a frozen server accepts
                // every connection.
                let dial = LatencyEstimate::scope(
                    LatencyEstimate::current().filter(|_| dials.is_empty()),
                    Arc::clone(self).dial(named.cloned(), Vec::new(), None),
                );
                let dial: Cold<'static, _> = Box::pin(self.lookups.scope(dial));
                dials.push_back(dialling.spawn(dial));

                let again = tokio::time::sleep(DIAL_AGAIN);
                let mut again = pin!(again);
                loop {
                    tokio::select! {
                        biased;
                        Some(dialled) = dialling.join_next() => match dialled {
                            Ok(dialled) => return dialled,
                            Err(error)
                                if error.is_cancelled()
                                    && dials.len() == MAX_PARALLEL_DIALS => {}
                            Err(_) => {
                                return Err(NodeFault::unreachable("the runtime is shutting down"));
                            }
                        },
                        () = &mut again => {
                            if !self.lookups.is_pending() {
                                break;
                            }
                            // A lookup of the address repeats itself, and the program's function
                            // for credentials must not be called again.
                            again.set(tokio::time::sleep(DIAL_AGAIN));
                        }
                    }
                }
            }
        };

        let mut in_time = pin!(in_time);
        if let Some(dialled) = self
            .lookups
            .timeout(CONNECT_TIMEOUT, in_time.as_mut())
            .await
        {
            return dialled;
        }

        let message = if self.was_accepted() {
            format!(
                "it accepts connections but sends nothing within {CONNECT_TIMEOUT:?}; it may be \
                 hung, or not be a Redis server"
            )
        } else if self.lookups.is_pending() {
            format!(
                "the lookup of its address or password did not finish within {LOOKUP_TIMEOUT:?}"
            )
        } else {
            format!("no connection within {CONNECT_TIMEOUT:?}")
        };
        Err(NodeFault::unreachable(message))
    }

    /// Dials once, to `named` or else to the URL's server, and only `among` these addresses if there are any.
    /// With `better_than`, it has to improve on a connection with that handshake, and tests whether
    /// subscriptions work again.
    #[inline(never)]
    pub(super) fn dial(
        self: Arc<Self>,
        named: Option<Endpoint>,
        among: Vec<SocketAddr>,
        better_than: Option<HandshakeMode>,
    ) -> Cold<'static, Result<Dialled, NodeFault>> {
        Box::pin(async move {
            let mut may_track = true;
            loop {
                let (endpoint, sentinels) = match named.clone() {
                    Some(endpoint) => (endpoint, None),
                    None => self.find_server().await?,
                };
                let addresses = Addresses::among(&among);
                let greeted = self
                    .choose_address(&endpoint, addresses, better_than)
                    .await?;
                may_track &= greeted.may_track && self.watch.has_watchers();
                let mut dialled = self.open(greeted, endpoint, sentinels, better_than).await?;
                if !may_track {
                    return Ok(dialled);
                }

                match self.tracking.turn_on(&dialled.connection).await {
                    Ok(hears_flushes) => {
                        dialled.evidence.findings.announces_flushes = hears_flushes;
                        return Ok(dialled);
                    }
                    // A proxy may close the connection at a command that it does not know.
                    Err(_) => may_track = false,
                }
            }
        })
    }

    /// Prepares a connection for requests.
    async fn open(
        &self,
        greeted: Greeted,
        endpoint: Endpoint,
        sentinels: Option<Sentinels>,
        better_than: Option<HandshakeMode>,
    ) -> Result<Dialled, NodeFault> {
        let Greeted {
            mut established,
            mut capabilities,
            mut server_info,
            statistics,
            address,
            has_remote_address,
            grants_no_locks,
            detour,
            ..
        } = greeted;

        let subscriptions_fail = capabilities.has_pushes && self.subscriptions.keeps_failing();
        let gives_up_pushes = subscriptions_fail && better_than.is_none();
        if gives_up_pushes {
            capabilities.has_pushes = false;
        } else if subscriptions_fail {
            self.test_subscription(&mut established.open).await?;
        }
        capabilities.flaws = self.count_flaws(&capabilities, gives_up_pushes);

        let mut evidence = Evidence::default();
        if let Some(info) = &server_info {
            let (open, account) = (&mut established.open, &self.address.account);
            let peer = Peer {
                endpoint: &endpoint,
                address,
                has_remote_address,
            };
            let examining = self.watch.examine(open, peer, info, &statistics, account);
            evidence = examining.await?;
        }

        if let Some((silent, since)) = detour.silent {
            evidence.findings.silence = Some((silent, since.into()));
            server_info.get_or_insert_default().record_silence(silent);
        }

        let (mut connection, is_gone) = self.start_driver(established, capabilities);
        match self.address.failover {
            Failover::Off if matches!(self.address.target, Target::SentinelPrimary(_)) => {
                connection.sentinel_watch = endpoint
                    .host_and_port()
                    .map(SentinelWatch::new)
                    .map(Arc::new);
            }
            Failover::Never | Failover::Off => {}
            Failover::Possible(cut_off) => {
                let opening =
                    self.open_epoch(&connection, endpoint, &mut server_info, sentinels, cut_off);
                connection.epoch = Some(opening.await?);
                connection.restart_timers();
            }
        }

        let connection = Arc::new(connection);
        if connection.capabilities.ledger.is_kept() {
            // Not at the first request: a hung server reads few bytes from a client that has exited.
            connection.preload(Preloaded::Acquire);
            connection.preload(Preloaded::Release);
        } else if connection.capabilities.ledger == Ledger::Expired {
            connection.sweep_ledger();
        }

        Ok(Dialled {
            connection,
            is_gone,
            server_info,
            evidence,
            address,
            grants_no_locks,
            detour,
        })
    }

    /// Returns the server to connect to, and the sentinels if they have named it.
    async fn find_server(&self) -> Result<(Endpoint, Option<Sentinels>), NodeFault> {
        match &self.address.target {
            Target::SentinelPrimary(watched) => {
                let (endpoint, sentinels) = watched
                    .find()
                    .await
                    .inspect_err(|_| *self.named_primary.lock() = None)?;
                *self.named_primary.lock() = endpoint.host_and_port();
                Ok((endpoint, Some(sentinels)))
            }
            Target::Server(endpoint) | Target::Member(endpoint) => Ok((endpoint.clone(), None)),
        }
    }

    /// Connects, logs in, and sends the [`Greeting`].
    #[inline(never)]
    pub(super) fn greet<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        addresses: &'a Addresses,
        better_than: Option<HandshakeMode>,
    ) -> Cold<'a, Result<Greeted, NodeFault>> {
        Box::pin(async move {
            let handshake = Handshake {
                endpoint,
                addresses,
                login: &self.address.login,
                account: &self.address.account,
                commands: &Greeting::commands(),
                fallback: Some(&scripts::PROBE.by_source(&[PROBE_KEY])),
                better_than,
                on_connected: &|| self.is_connected.store(true, Ordering::Relaxed),
            };

            let has_sentinels = matches!(self.address.target, Target::SentinelPrimary(_));
            let established = handshake.perform().await.map_err(|fault| {
                if has_sentinels && fault.remedy().is_none() {
                    NodeFault::unreachable_with(&fault.message())
                } else {
                    fault
                }
            })?;
            self.read_greeting(established, endpoint, addresses).await
        })
    }

    /// Reads the replies to the [`Greeting`], and tests the server's scripts if those leave a doubt.
    async fn read_greeting(
        &self,
        mut established: Established,
        endpoint: &Endpoint,
        addresses: &Addresses,
    ) -> Result<Greeted, NodeFault> {
        let account = &self.address.account;
        let (open, mode) = (&mut established.open, established.mode);

        let greeting = Greeting::read(std::mem::take(&mut established.answers), mode, account)?;
        let [server, replication, _] = &greeting.info;
        if mode == HandshakeMode::KeysOnly {
            open.wire.refuse_commands_without_keys();
        }
        if let Some(fault) = info::no_store(server) {
            return Err(fault);
        }

        let mut server_info = ServerInfo::read(&greeting.info, TimerInstant::now())
            .map(|info| info.with_command_stats(&greeting.command_stats));
        if let (Some(membership), Some(server_info)) = (&self.membership, &server_info) {
            membership.refuse_standalone(server_info, endpoint)?;
        }

        let mut capabilities =
            Capabilities::from_replies(established.hello.as_ref(), server_info.as_ref());
        capabilities.handshake = mode;
        capabilities.needs_sources = greeting.check_scripts(open, account).await?;
        // A proxy may not keep a load ahead of the calls on each of its servers.
        capabilities.lost_scripts =
            LostScripts::new(capabilities.is_genuine && greeting.has_loaded_script());
        let ledger = greeting
            .ledger(open, capabilities.is_cluster, account)
            .await?;
        capabilities.set_ledger(ledger);
        if let Some(info) = &mut server_info {
            let warning = info.eviction_warning(ledger, &account.acl_user());
            info.health_warnings.extend(warning);
        }

        let product = server_info.as_ref().map(|server_info| server_info.product);
        follow_scripts(open, product, account).await?;
        let is_replica = server_info.as_ref().is_some_and(ServerInfo::is_replica);
        if let Some(server_info) = &server_info
            && is_replica
        {
            // Holders need this proof of a demotion, even if the dial goes on to another address.
            self.predecessors.record_replica(server_info.run_id());
        }
        let may_use_replica = self.address.failover == Failover::Off;
        *capabilities.was_replica.get_mut() = is_replica && !may_use_replica;

        if !endpoint.is_verified() {
            server_info.get_or_insert_default().warn_unverified();
        }
        Ok(Greeted {
            may_track: established.hello.is_some() && !greeting.denies_tracking(),
            established,
            capabilities,
            server_info,
            address: addresses.accepted(),
            has_remote_address: addresses.has_remote_address(),
            grants_no_locks: is_replica && (!may_use_replica || info::is_read_only(replication)),
            statistics: greeting.statistics,
            detour: Detour::default(),
        })
    }

    /// Counts the ways in which a later connection to the same address may be better.
    fn count_flaws(&self, capabilities: &Capabilities, gives_up_pushes: bool) -> u8 {
        let lacks_hello =
            capabilities.handshake != HandshakeMode::Full && !self.address.login.is_resp2;
        let sends_only_keys = capabilities.handshake == HandshakeMode::KeysOnly;
        let is_no_longer_genuine =
            !capabilities.is_genuine && self.expects_genuine.load(Ordering::Relaxed);

        let flaws = [
            lacks_hello,
            sends_only_keys,
            is_no_longer_genuine,
            gives_up_pushes,
        ];
        flaws.into_iter().filter(|is_present| *is_present).count() as u8
    }

    /// Reads the epoch of a server that may fail over. Fails if it is a replica.
    async fn open_epoch(
        &self,
        connection: &Connection,
        endpoint: Endpoint,
        server_info: &mut Option<ServerInfo>,
        sentinels: Option<Sentinels>,
        cut_off: Option<Duration>,
    ) -> Result<PrimaryEpoch, NodeFault> {
        if server_info.as_ref().is_some_and(ServerInfo::is_replica) {
            let fault = NodeFault::unreachable(
                "the server there is a replica now; its primary may have just changed",
            );
            return Err(match self.address.target {
                Target::Server(_) => fault.with_fix(format!(
                    "if it stays one, name its primary; {UNDER_SENTINEL}"
                )),
                Target::Member(_) | Target::SentinelPrimary(_) => fault,
            });
        }
        if sentinels.is_some()
            && let Some(server_info) = server_info
        {
            server_info.warn_under_sentinel();
        }

        let source = EpochSource {
            first_info: server_info.clone(),
            endpoint,
            predecessors: Arc::clone(&self.predecessors),
            membership: self.membership.clone(),
            sentinels,
            is_cluster: connection.capabilities.is_cluster,
            is_genuine: connection.capabilities.is_genuine,
            cut_off,
        };
        let send = |command: Command| LatencyEstimate::step(connection.wire.send(&command));
        PrimaryEpoch::open(send, source, &self.address.account).await
    }

    /// Repeats the last subscription on a connection that carries no requests yet. Fails if that breaks
    /// it, or if it then refuses a script.
    async fn test_subscription(&self, open: &mut RawConnection) -> Result<(), NodeFault> {
        let probe = scripts::PROBE.by_source(&[PROBE_KEY]);
        let subscribe = self.subscriptions.last_commands();
        for command in subscribe.iter().chain([&probe]) {
            let reply = open.request(command).await;
            let reply = reply.map_err(|error| disconnect_before_use(&error))?;
            if matches!(reply, Value::Error(error) if is_for_subscriptions_only(&error)) {
                return Err(NodeFault::unreachable(
                    "a subscription blocks its connection",
                ));
            }
        }
        self.subscriptions.record_recovery();
        Ok(())
    }
}

/// A key that never exists.
pub(super) const PROBE_KEY: Key<'_> = ["{}:redsync:none", "", ""];
