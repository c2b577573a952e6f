//! Supports Redis Cluster, where each lock is on the primary that keeps its slot.
//!
//! The client gets the slot map from any member, by `CLUSTER SLOTS`. A member that no longer has a
//! slot replies `MOVED` or `ASK` without applying the request, so the client follows the
//! redirection. It never repeats a request whose outcome is unknown.
//!
//! A hung primary sends no redirection. So while a request has no reply, the client polls the other
//! members for the slot map.

mod resharding;
mod slot_records;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::slot_records::SlotRecords;
use crate::clock::node::{NodeClock, TimerInstant};
use crate::node::overdue::Overdue;
use crate::node::redis::config::address::{Address, Members, Target};
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::config::lookups::Lookups;
use crate::node::redis::connection::data_loss::predecessor::Predecessors;
use crate::node::redis::connection::primary::discovery::{Replies, most_useful_fault};
use crate::node::redis::connection::primary::membership::Membership;
use crate::node::redis::connection::reconnecting::ReconnectingConnection;
use crate::node::redis::dialect::client::{Command, Effect, Reply};
use crate::node::redis::dialect::faults::{is_cluster_disabled, is_command_refusal};
use crate::node::redis::dialect::pushes::Pushes;
use crate::node::redis::dialect::slots::{
    HostAndPort, Redirected, SLOTS, SlotMap, has_moved, lock_slot, redirection, slot_of,
    slots_command,
};
use crate::node::redis::wire::Value;
use crate::node::{Answer, Applied, CONNECT_TIMEOUT, NodeFault, identities};
use crate::protocol::LockName;
use crate::protocol::young_marker::Departure;
use crate::random;
use crate::runtime::cold::{self, Cold};
use crate::sync::Mutex;

pub(crate) struct Cluster {
    membership: Arc<Membership>,
    pushes: Arc<Pushes>,
    pub(crate) predecessors: Arc<Predecessors>,
    topology: Mutex<Topology>,
    /// Held while the slot map is refreshed.
    refreshing: tokio::sync::Mutex<()>,
    /// The lookups of that refresh.
    lookups: Lookups,
    found_successor: Notify,
}

/// What the client knows of the cluster.
#[derive(Default)]
struct Topology {
    /// The connection to each primary. It stays for as long as the primary has slots.
    servers: BTreeMap<HostAndPort, Arc<ReconnectingConnection>>,
    /// The primary that keeps each slot. Empty until the first refresh.
    owners: Vec<Option<Arc<HostAndPort>>>,
    records: SlotRecords,
    /// For each slot that is half moved, since when it has turned waiters away.
    half_moved: HashMap<u16, TimerInstant>,
    /// Identifies the cluster: the smallest server id. It is the same on all clients, and a
    /// failover does not change it.
    identity: String,
    /// For each unresponsive primary, when a request last waited for it for [`SEARCH_DELAY`].
    silent: HashMap<HostAndPort, TimerInstant>,
    /// When the slot map was last refreshed, and the fault if that failed.
    refreshed_at: Option<TimerInstant>,
    refresh_fault: Option<NodeFault>,
}

impl Topology {
    fn owner(&self, slot: u16) -> Option<&HostAndPort> {
        self.owners.get(usize::from(slot))?.as_deref()
    }

    /// True if the slot map was refreshed within [`REFRESH_INTERVAL`].
    fn is_fresh(&self) -> bool {
        self.refreshed_at
            .is_some_and(|at| at.elapsed() < REFRESH_INTERVAL)
    }

    fn has_other_primaries_than(&self, map: &SlotMap) -> bool {
        // A server that imports its first slot is in no map, but may have locks.
        let is_importer = |address: &HostAndPort| {
            self.servers[address].current().is_some()
                && !self.owners.iter().flatten().any(|it| **it == *address)
        };
        let mut primaries = map.ranges.iter().map(|(_, _, primary)| &primary.address);
        primaries.any(|it| !self.servers.contains_key(it))
            || self
                .servers
                .keys()
                .any(|it| !map.has_primary(it) && !is_importer(it))
    }

    /// Gives `slot` to `owner`, and adds the change to the slot's history. Returns true if it is a
    /// change.
    fn set_owner(&mut self, slot: u16, owner: Option<Arc<HostAndPort>>) -> bool {
        let Some(present) = self
            .owners
            .get_mut(usize::from(slot))
            .filter(|it| **it != owner)
        else {
            return false;
        };
        let former = std::mem::replace(present, owner);
        self.half_moved.remove(&slot);
        if let Some(server) = former.as_deref().and_then(|it| self.servers.get(it)) {
            server.forget_slot(slot);
        }
        if let Some(sighting) = self.records.sighting(slot) {
            sighting.record_change(former.as_deref().cloned(), present.as_deref());
        }
        true
    }

    /// Returns the least pause of a waiter that a half-moved `slot` has turned away. It grows with
    /// the move, because each of the waiter's requests begins its own backoff anew.
    fn waiter_pause(&mut self, slot: u16) -> Duration {
        let since = self
            .half_moved
            .entry(slot)
            .or_insert_with(TimerInstant::now);
        (since.elapsed() / 4).min(MAX_WAITER_PAUSE)
    }
}

impl Cluster {
    pub(crate) fn new(members: Members, pushes: Arc<Pushes>) -> Self {
        Self {
            membership: Arc::new(Membership::new(members)),
            pushes,
            predecessors: Arc::default(),
            topology: Mutex::default(),
            refreshing: tokio::sync::Mutex::default(),
            lookups: Lookups::default(),
            found_successor: Notify::new(),
        }
    }

    pub(crate) fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Sends `command` to the primary that keeps its key. Follows redirections, including those for
    /// a migrating slot.
    ///
    /// The caller's deadline ends it. A request is repeated only if a server has refused it or
    /// never received it.
    #[inline(never)]
    pub(crate) fn execute(self: &Arc<Self>, command: Command) -> Answer<'_, Reply> {
        Box::pin(self.follow_redirections(command))
    }

    async fn follow_redirections(self: &Arc<Self>, command: Command) -> Result<Reply, NodeFault> {
        let slot = routing_key(&command).map(slot_of);
        let mut pause = FIRST_PAUSE;
        let mut moves = 0;

        while moves < MAX_MOVES {
            let (address, server) = self.server(slot).await?;
            let (sent, run_before) = (NodeClock::now(), server.with_run(|run| run.number));
            let answer = {
                let exchange = pin!(server.exchange(&command));
                self.unless_replaced(slot, &address, exchange).await
            };
            let value = match answer {
                Ok(value) => value,
                Err(fault) => {
                    let has_moved = self
                        .server(slot)
                        .await
                        .is_ok_and(|(present, _)| present != address);
                    if fault.applied() != Applied::No || !has_moved {
                        return Err(fault);
                    }
                    moves += 1;
                    continue;
                }
            };

            let value = match parse_redirect(&value, &address) {
                Some(("MOVED", slot, owner)) => {
                    // The run id counts only if the reply cannot have come from another process.
                    let run = server.with_run(|run| {
                        (Some(run.number) == run_before).then(|| run.facts.run_id.as_str().into())
                    });
                    Box::pin(self.follow_move(slot, &address, run.flatten(), owner)).await?;
                    if command.effect() == Effect::Queues {
                        // The waiter's subscription is on the former server, so the caller must
                        // subscribe and enter again.
                        return Err(NodeFault::refused(
                            "MOVED",
                            "the lock has just moved to another server",
                        ));
                    }
                    moves += 1;
                    continue;
                }
                Some(("ASK", slot, importer)) => Box::pin(self.ask(slot, &importer, &command))
                    .await?
                    .unwrap_or(value),
                _ => value,
            };

            let Value::Error(error) = &value else {
                if command.effect() != Effect::None
                    && let Some((slot, connection)) = slot.zip(server.current())
                {
                    self.record_sight(slot, &address, &connection, sent);
                }
                return server.shared.read(value);
            };
            match error.code() {
                "TRYAGAIN" if command.fails_while_slot_moves => {
                    return server.shared.read(value);
                }
                // The slot is moving. Only some of the lock's keys have moved, or the importer
                // disagrees with the owner for a moment. The next try begins at the owner again.
                "TRYAGAIN" | "MOVED" | "ASK" => {
                    if let Some(slot) = slot.filter(|_| command.effect() == Effect::Queues) {
                        pause = pause.max(self.topology.lock().waiter_pause(slot));
                    }
                    Overdue::ends(sleep(pause)).await?;
                    pause = (pause * 2).min(MAX_PAUSE);
                }
                "CLUSTERDOWN" => {
                    self.refresh_after_fault(&address).await;
                    let message =
                        "the cluster is down, or no server keeps this lock's slot (CLUSTERDOWN)";
                    return Err(NodeFault::refused("CLUSTERDOWN", message));
                }
                "READONLY" | "MASTERDOWN" => {
                    self.refresh_after_fault(&address).await;
                    return server.shared.read(value);
                }
                _ => return server.shared.read(value),
            }
        }

        Err(NodeFault::refused(
            "MOVED",
            "the members of the cluster keep redirecting this lock to each other",
        ))
    }

    /// Sends `command` to the server that imports its slot. `None` if that server redirects it, or
    /// is unknown.
    async fn ask(
        &self,
        slot: u16,
        importer: &Redirected,
        command: &Command,
    ) -> Result<Option<Value>, NodeFault> {
        for server in self.redirect_servers(importer) {
            let (value, epoch) = server.exchange_with_asking(command.clone()).await?;
            if !has_moved(&value) {
                if let Some(epoch) = epoch {
                    self.topology.lock().records.record_importer(slot, epoch);
                }
                if command.effect() != Effect::None && !matches!(value, Value::Error(_)) {
                    // SAFETY RULE (protocol §10): the owner's replicas know nothing of this lease.
                    server.confirm_replicas(Some(slot)).await?;
                }
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Waits for the reply of the primary at `address`, which keeps `slot`. Fails as soon as the
    /// client learns that this server keeps no slots any more. It may still apply the request.
    /// After a fault, the client refreshes the slot map.
    pub(crate) async fn unless_replaced<T>(
        self: &Arc<Self>,
        slot: Option<u16>,
        address: &HostAndPort,
        mut answer: Pin<&mut impl Future<Output = Result<T, NodeFault>>>,
    ) -> Result<T, NodeFault> {
        let mut is_searching = false;
        loop {
            let answered = tokio::select! {
                biased;
                answered = timeout(SEARCH_DELAY, answer.as_mut()) => answered.ok(),
                // The next check may come after the request's timeout, which leaves no time for a retry.
                () = self.found_successor.notified(), if is_searching => None,
            };
            is_searching = true;
            if let Some(answer) = answered {
                if answer.is_err() {
                    self.refresh_after_fault(address).await;
                }
                return answer;
            }

            let Some(server) = self.topology.lock().servers.get(address).cloned() else {
                let (host, port) = address;
                let message = format!(
                    "{host}:{port} does not answer, and another server has taken its place"
                );
                return Err(NodeFault::disconnected(message));
            };
            // The retries of an overdue request show whether the server is still silent.
            if server.is_late() || Overdue::current().is_some() {
                continue;
            }

            let before = self
                .topology
                .lock()
                .silent
                .insert(address.clone(), TimerInstant::now());
            if before.is_none_or(|at| at.elapsed() >= SEARCH_DURATION) {
                cold::spawn(Arc::clone(self).seek_successor(slot, address.clone()));
            }
        }
    }

    /// Polls the other members for the slot map until the unresponsive primary has lost all its
    /// slots, because a replica has taken over. Stops if no request has waited for it for a while.
    async fn seek_successor(self: Arc<Self>, slot: Option<u16>, silent: HostAndPort) {
        // The first poll also asks the URL's hosts, because the other members may hang too.
        let mut hosts = self.membership.seeds();
        while self
            .topology
            .lock()
            .silent
            .get(&silent)
            .is_some_and(|at| at.elapsed() < SEARCH_DURATION)
        {
            // Only one member per poll, because all clients of the unresponsive server are polling
            // now.
            let mut others = self.membership.all_hosts();
            others.retain(|host| *host != silent);
            let Some(other) = random::choose(others) else {
                return;
            };
            hosts.retain(|host| *host != silent && *host != other);
            hosts.push(other);

            let asked = std::mem::take(&mut hosts);
            let is_replaced = |map: &SlotMap| !map.has_primary(&silent);
            let polling = self.membership.first_map(&asked, &is_replaced);
            if let Ok(Ok((map, sender))) = timeout(REFRESH_INTERVAL, polling).await
                && let map = self.verified(map, sender).await
                && !map.has_primary(&silent)
            {
                self.apply_slots(map);
                self.found_successor.notify_waiters();
                if let Some((_, successor)) = self.known_server(slot) {
                    // The first connection starts the new primary's epoch, and with it the wait
                    // until its votes count.
                    let _ = successor.connection().await;
                }
                return;
            }
            sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Returns the connection to the primary that keeps `slot`, or to any primary.
    pub(crate) async fn server(
        &self,
        slot: Option<u16>,
    ) -> Result<(Arc<HostAndPort>, Arc<ReconnectingConnection>), NodeFault> {
        if let Some(found) = self.known_server(slot) {
            return Ok(found);
        }
        Overdue::ends(self.refresh_slots()).await??;
        self.known_server(slot).ok_or_else(|| {
            NodeFault::refused(
                "CLUSTERDOWN",
                "no server of the cluster keeps the slot of this lock now",
            )
        })
    }

    /// Does what [`server`](Self::server) does, but uses only the cached slot map.
    pub(crate) fn known_server(
        &self,
        slot: Option<u16>,
    ) -> Option<(Arc<HostAndPort>, Arc<ReconnectingConnection>)> {
        let topology = self.topology.lock();
        let owner = match slot {
            Some(slot) => topology.owners.get(usize::from(slot))?.as_ref()?,
            None => topology.owners.iter().flatten().next()?,
        };
        Some((
            Arc::clone(owner),
            Arc::clone(topology.servers.get(&**owner)?),
        ))
    }

    /// Returns the connection to the primary that keeps the lock `name`.
    pub(crate) async fn lock_server(
        &self,
        name: &LockName,
    ) -> Result<Arc<ReconnectingConnection>, NodeFault> {
        Ok(self.server(Some(lock_slot(name))).await?.1)
    }

    /// Does what [`lock_server`](Self::lock_server) does, but uses only the cached slot map.
    pub(crate) fn known_lock_server(&self, name: &LockName) -> Option<Arc<ReconnectingConnection>> {
        let slot = lock_slot(name);
        let topology = self.topology.lock();
        topology.servers.get(topology.owner(slot)?).cloned()
    }

    /// Returns the connections to all primaries with their addresses, in a stable order.
    pub(crate) async fn servers(
        &self,
    ) -> Result<Vec<(String, Arc<ReconnectingConnection>)>, NodeFault> {
        self.server(None).await?;
        let named = |((host, port), server): (&HostAndPort, &Arc<ReconnectingConnection>)| {
            (format!("{host}:{port}"), Arc::clone(server))
        };
        Ok(self.topology.lock().servers.iter().map(named).collect())
    }

    /// Updates the slot map if the primaries have changed. A request without a key needs this, because it
    /// gets no redirection. If no member answers, the cached map stays.
    pub(crate) async fn check_primaries(&self) {
        let has_no_map = self.known_server(None).is_none();
        let is_done = has_no_map
            || self.topology.lock().is_fresh()
            || timeout(CHECK_TIMEOUT, self.check_on_open_connection()).await == Ok(Some(()));
        if !is_done {
            _ = timeout(CHECK_TIMEOUT, self.refresh_slots()).await;
        }
    }

    async fn check_on_open_connection(&self) -> Option<()> {
        let servers = self.topology.lock().servers.clone();
        let open = servers
            .iter()
            .filter_map(|(at, it)| Some((at, it.current()?)));
        // At random, because a member that is cut off keeps its old map.
        let (sender, connection) = random::choose(open.collect())?;
        let reply = connection.wire.send(&slots_command()).await.ok()?;
        let map = self
            .verified(SlotMap::read(&reply, &sender.0)?, sender)
            .await;
        if self.topology.lock().has_other_primaries_than(&map) {
            self.apply_slots(map);
        }
        Some(())
    }

    /// Returns each slot with its primary, by the cached slot map.
    pub(crate) fn slot_owners(&self) -> Vec<(u16, HostAndPort)> {
        let topology = self.topology.lock();
        let slots = (0..).zip(&topology.owners);
        slots
            .filter_map(|(slot, owner)| Some((slot, owner.as_deref()?.clone())))
            .collect()
    }

    /// Returns a string that identifies the cluster.
    pub(crate) async fn identity(&self) -> Result<String, NodeFault> {
        let read_at = {
            let topology = self.topology.lock();
            topology
                .refreshed_at
                .filter(|_| topology.refresh_fault.is_none())
        };
        if !read_at.is_some_and(identities::accepts_reading) {
            self.refresh_slots().await?;
        }
        Ok(format!("redis cluster {}", self.topology.lock().identity))
    }

    /// Updates the slot map after the member `from` has replied `MOVED`. `run` is its run id.
    async fn follow_move(
        &self,
        slot: u16,
        from: &HostAndPort,
        run: Option<Arc<str>>,
        to: Redirected,
    ) -> Result<(), NodeFault> {
        match to {
            Redirected::To(owner) => {
                self.get_or_add_server(&owner);
                if self.topology.lock().set_owner(slot, Some(Arc::new(owner))) {
                    self.pushes.interrupted_in(&HashSet::from([slot]));
                }
            }
            // The redirection names no host, but the slot map does.
            Redirected::Unnamed(_) => {
                let map = self.fetch_slots(from).await?;
                self.apply_slots(self.verified(map, from).await);
            }
        }
        if let Some(sighting) = self.topology.lock().records.sighting(slot) {
            sighting.record_answer(from, run.as_ref(), Departure::NamesOwner);
        }
        Ok(())
    }

    /// Returns the connection to the server that a redirection names. If its name is unknown,
    /// returns those to all primaries that it may be.
    fn redirect_servers(&self, named: &Redirected) -> Vec<Arc<ReconnectingConnection>> {
        match named {
            Redirected::To(address) => vec![self.get_or_add_server(address)],
            Redirected::Unnamed(port) => {
                let topology = self.topology.lock();
                let servers = topology.servers.iter().filter(|((_, own), _)| own == port);
                servers.map(|(_, server)| Arc::clone(server)).collect()
            }
        }
    }

    fn get_or_add_server(&self, address: &HostAndPort) -> Arc<ReconnectingConnection> {
        let mut topology = self.topology.lock();
        let server = topology.servers.entry(address.clone());
        Arc::clone(server.or_insert_with(|| Arc::new(self.open(address))))
    }

    fn open(&self, address: &HostAndPort) -> ReconnectingConnection {
        ReconnectingConnection::member(
            self.member_address(address),
            Arc::clone(&self.pushes),
            Arc::clone(&self.predecessors),
            Arc::clone(&self.membership),
        )
    }

    /// Returns how to reach a member.
    pub(crate) fn member_address(&self, address: &HostAndPort) -> Address {
        let url = &self.membership.url;
        // A host that no certificate can name fails when the client connects to it.
        let endpoint = self.membership.endpoint(address).unwrap_or(Endpoint::Tcp {
            host: String::new(),
            port: 0,
        });

        Address {
            target: Target::Member(endpoint),
            login: url.login.clone(),
            account: url.account.clone(),
            label: format!("{} ({}:{})", url.label, address.0, address.1),
            failover: url.failover,
            replicas: url.replicas,
            has_no_replica: url.has_no_replica,
        }
    }

    /// Refreshes the slot map after a server's fault, at most once per [`REFRESH_INTERVAL`].
    async fn refresh_after_fault(&self, suspect: &HostAndPort) {
        let is_recent = self.topology.lock().is_fresh();
        if !is_recent && matches!(Overdue::ends(self.refresh_slots()).await, Ok(Ok(()))) {
            tracing::debug!(suspect = %suspect.0, port = suspect.1, "asked the cluster for its slots");
        }
    }

    /// Fetches the slot map from one member.
    #[inline(never)]
    fn fetch_slots<'a>(&'a self, address: &'a HostAndPort) -> Cold<'a, Result<SlotMap, NodeFault>> {
        Box::pin(async move {
            let found = self
                .membership
                .first_map(std::slice::from_ref(address), &|_| true)
                .await;
            found.map(|(map, _)| map).map_err(no_slots)
        })
    }

    /// Requests the slot map from all known members, and takes the first reply. Fails if there is none
    /// within the timeout for connecting.
    #[inline(never)]
    fn refresh_slots(&self) -> Cold<'_, Result<(), NodeFault>> {
        Box::pin(async move {
            let before = self.topology.lock().refreshed_at;
            // The caller whose turn it is may no longer be polled. This one then goes on without a turn.
            let turn = self.refreshing.lock();
            let _refreshing = self.lookups.timeout(CONNECT_TIMEOUT, turn).await;
            {
                let topology = self.topology.lock();
                if topology.refreshed_at != before
                    || (topology.refresh_fault.is_some() && topology.is_fresh())
                {
                    // Another caller has refreshed it meanwhile, or no member answered a moment ago.
                    return topology.refresh_fault.clone().map_or(Ok(()), Err);
                }
            }

            let hosts = self.membership.all_hosts();
            let query = self
                .lookups
                .scope(self.membership.first_map(&hosts, &|_| true));
            let fault = match self.lookups.timeout(CONNECT_TIMEOUT, query).await {
                Some(Ok((map, sender))) => {
                    self.apply_slots(self.verified(map, sender).await);
                    return Ok(());
                }
                Some(Err(answers)) => no_slots(answers),
                None => NodeFault::unreachable("no member of the cluster answers"),
            };

            let mut topology = self.topology.lock();
            topology.refreshed_at = Some(TimerInstant::now());
            topology.refresh_fault = Some(fault.clone());
            Err(fault)
        })
    }

    /// Returns `map`, or this cluster's own if its `sender` is in another one.
    async fn verified(&self, map: SlotMap, sender: &HostAndPort) -> SlotMap {
        self.membership
            .correction(&map, sender)
            .await
            .unwrap_or(map)
    }

    fn apply_slots(&self, map: SlotMap) {
        let mut owners = vec![None; usize::from(SLOTS)];
        for (first, last, primary) in &map.ranges {
            let range = usize::from(*first)..=usize::from(*last).min(owners.len() - 1);
            owners[range].fill(Some(Arc::new(primary.address.clone())));
            self.get_or_add_server(&primary.address);
        }

        let mut topology = self.topology.lock();
        topology
            .servers
            .retain(|address, _| map.has_primary(address));
        topology
            .silent
            .retain(|address, _| map.has_primary(address));
        topology.identity = map
            .members
            .iter()
            .map(|member| member.id.clone())
            .min()
            .unwrap_or_default();
        *self.membership.known.lock() = map.members;
        let mut moved = HashSet::new();
        if topology.owners.is_empty() {
            topology.owners = owners;
        } else {
            for (slot, owner) in (0..).zip(owners) {
                if topology.set_owner(slot, owner) {
                    moved.insert(slot);
                }
            }
        }
        topology.refreshed_at = Some(TimerInstant::now());
        topology.refresh_fault = None;
        drop(topology);

        if !moved.is_empty() {
            // Makes the waiters subscribe and enter again, on the new servers.
            self.pushes.interrupted_in(&moved);
        }
    }
}

/// Parses a server's reply as a redirection: its code, the slot, and where it leads.
fn parse_redirect<'a>(reply: &'a Value, from: &HostAndPort) -> Option<(&'a str, u16, Redirected)> {
    let Value::Error(error) = reply else {
        return None;
    };
    let (slot, target) = redirection(error.details(), &from.0)?;
    Some((error.code(), slot, target))
}

/// Returns the fault of a query that has brought no slot map.
fn no_slots(answers: Replies) -> NodeFault {
    if let Some(fault) = most_useful_fault(answers) {
        // Some providers call a database clustered although it has no cluster API.
        let has_advice = is_cluster_disabled(&fault);
        if fault.code() == Some("ERR") && is_command_refusal(&fault) && !has_advice {
            return fault
                .with_fix("if it refuses CLUSTER SLOTS, write redis://HOST or rediss://HOST");
        }
        return fault;
    }
    NodeFault::unreachable("the cluster has no slots yet").with_fix(
        "if it is new, create it with `redis-cli --cluster create`, or set cluster-enabled no on a \
         single server",
    )
}

/// Returns the key that decides where `command` goes: the lock's name. Scripts without keys pass it
/// as their first argument.
fn routing_key(command: &Command) -> Option<&[u8]> {
    let mut parts = command.parts();
    match parts.next()? {
        b"SET" | b"GET" | b"SPUBLISH" => parts.next(),
        b"EVALSHA" | b"EVAL" => parts.nth(2),
        _ => None,
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.membership.url.label)
    }
}

/// How often the slot of one request may change its owner.
const MAX_MOVES: u32 = 100;

/// The first and the longest backoff while a slot is migrating.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(20);
const MAX_WAITER_PAUSE: Duration = Duration::from_millis(500);

/// The shortest interval between refreshes of the slot map after faults.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// The limit for each of the two steps of [`Cluster::check_primaries`]. A query has one second.
const CHECK_TIMEOUT: Duration = Duration::from_millis(450);

/// How long a request may be unanswered before the client polls other members.
const SEARCH_DELAY: Duration = Duration::from_millis(200);

/// How long that polling continues after the last unanswered request. Longer than the pause between
/// two attempts to renew.
const SEARCH_DURATION: Duration = Duration::from_secs(2);
