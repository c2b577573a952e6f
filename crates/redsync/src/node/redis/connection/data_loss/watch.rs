//! Connects a server's [`ServerTracker`] with the handshakes that feed it, and the clients that rely on it.
//!
//! The tracker has the rules. This file asks each new connection for the findings that the clients need, and tells
//! the clients of each loss.
//!
//! A server on this machine needs no quarantine if it is the *first* at its address: no living client has used
//! another one there. To show which server it has used, each client keeps a *presence socket* open.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::local_server::LocalServer;
use super::promotion_time::{find_promotion, has_kept_data};
use crate::clock::node::TimerInstant;
use crate::node::NodeFault;
use crate::node::redis::config::account::Account;
use crate::node::redis::config::address::Failover;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::connection::handshake::RawConnection;
use crate::node::redis::dialect::info::ServerInfo;
use crate::node::watch::{Presence, Watch, Watcher};
use crate::protocol::server::{DataLoss, Findings, Roles, Run, ServerTracker};
use crate::protocol::{Instant, QuarantineMode, QuarantineRule, ServerRun, Uptime};
use crate::sync::Mutex;

/// Watches the servers at one address. Handshakes gather no findings until a client is [added](Self::add).
pub(crate) struct ServerWatch {
    failover: Failover,
    state: Mutex<State>,
}

struct State {
    tracker: ServerTracker,
    /// The latest INFO. `None` if the server has refused it.
    info: Option<Arc<ServerInfo>>,
    /// The mode that needs the most evidence, among those of the clients.
    mode: Option<QuarantineMode>,
    /// The prefix of a client with that mode.
    prefix: String,
    /// The server that the clients' presence sockets name: the earliest local one that could grant locks.
    used_server: Option<LocalServer>,
    /// The clients that have no such socket yet.
    without_socket: Vec<Weak<Presence>>,
    /// The primary, while it counts as the first at its address without a check of the presence sockets.
    unchecked_first: Option<LocalServer>,
    /// The clients that restore leases, each with its index for this node.
    watchers: Vec<(Weak<dyn Watcher>, usize)>,
    /// The number of losses that have been reported to the clients.
    notices: u32,
}

/// Where a connection leads.
#[derive(Clone, Copy)]
pub(crate) struct Peer<'a> {
    pub(crate) endpoint: &'a Endpoint,
    /// `None` for a Unix socket.
    pub(crate) address: Option<SocketAddr>,
    /// True if other machines may use any address of the endpoint's name.
    pub(crate) has_remote_address: bool,
}

/// What one handshake has shown besides INFO.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) findings: Findings,
    /// The server, if the findings call it the first at its address without a check.
    unchecked_first: Option<LocalServer>,
}

impl ServerWatch {
    pub(crate) fn new(failover: Failover) -> Self {
        let roles = match failover {
            Failover::Off => Roles::Ignored,
            Failover::Never | Failover::Possible(_) => Roles::Respected,
        };
        let state = State {
            tracker: ServerTracker::new(roles),
            info: None,
            mode: None,
            prefix: String::new(),
            used_server: None,
            without_socket: Vec::new(),
            unchecked_first: None,
            watchers: Vec::new(),
            notices: 0,
        };
        Self {
            failover,
            state: Mutex::new(state),
        }
    }

    /// Adds a client. Returns true if an open connection's handshake lacks evidence that it needs.
    pub(crate) fn add(&self, watch: &Watch) -> bool {
        let state = &mut *self.state.lock();
        let needs_more = Some(watch.mode) > state.mode;
        if needs_more {
            state.mode = Some(watch.mode);
            state.prefix.clone_from(&watch.prefix);
            state.tracker.discard_findings();
        }

        state.without_socket.retain(|it| it.strong_count() > 0);
        state.without_socket.push(Weak::clone(&watch.presence));
        state.open_presence_sockets();

        state.watchers.retain(|(it, _)| it.strong_count() > 0);
        if watch.mode != QuarantineMode::Off {
            state.watchers.extend(watch.watcher.clone());
        }
        needs_more
    }

    /// Examines a new connection to `peer`. `stats` is its reply to `INFO stats`. A server that was always
    /// a primary usually gets no further request.
    pub(crate) async fn examine(
        &self,
        open: &mut RawConnection,
        peer: Peer<'_>,
        info: &ServerInfo,
        stats: &str,
        account: &Account,
    ) -> Result<Evidence, NodeFault> {
        let (mode, prefix, local) = {
            let mut state = self.state.lock();
            let Some(mode) = state.mode else {
                return Ok(Evidence::default());
            };
            if !state.tracker.may_grant(&info.facts) {
                return Ok(Evidence::default());
            }
            let local = LocalServer::at(peer.endpoint, peer.address, info.run_id());
            if state.used_server.is_none() {
                state.used_server.clone_from(&local);
            }
            state.open_presence_sockets();
            (mode, state.prefix.clone(), local)
        };

        let mut findings = Findings::default();
        let mut unchecked_first = None;
        // SAFETY RULE (protocol §10): other machines may hold leases by the name's remote address. The
        // presence socket is open all the same, for the clients that use loopback.
        if let Some(server) = local
            && !peer.has_remote_address
        {
            // The check is slow, so it is left out if its result can start no quarantine.
            let outlasts_quarantine =
                |start| now().saturating_since(start) > QuarantineRule::LONGEST;
            let needs_check = match mode {
                QuarantineMode::Off | QuarantineMode::Guard => false,
                QuarantineMode::Default => !info.facts.started.is_some_and(outlasts_quarantine),
                QuarantineMode::Unattended => true,
            };
            findings.is_local = true;
            findings.is_first = !needs_check || server.is_first();
            unchecked_first = (!needs_check).then_some(server);
        }
        if mode != QuarantineMode::Off && self.failover == Failover::Never {
            findings.promotion = find_promotion(open, (info, stats), &prefix, account).await?;
        }
        if mode == QuarantineMode::Unattended && !findings.is_first {
            findings.has_kept_data = has_kept_data(open, account).await?;
        }
        Ok(Evidence {
            findings,
            unchecked_first,
        })
    }

    /// Records the server that the client uses from now on. `info` is `None` if that refuses INFO.
    pub(crate) fn record_handshake(&self, info: Option<ServerInfo>, evidence: Evidence) {
        let mut state = self.state.lock();
        state.info = info.map(Arc::new);
        let Some(info) = state.info.clone() else {
            // A dial that has skipped a silent address always has an INFO, if only an empty one.
            state.tracker.record_blind_handshake();
            return;
        };

        // On a reconnect, the tracker keeps the `is_first` of the earlier handshake. So keep that handshake's pending
        // check too.
        if !state.tracker.is_first() {
            state.unchecked_first = evidence.unchecked_first;
        }
        let facts = info.facts.clone();
        let loss = state
            .tracker
            .record_handshake(facts, evidence.findings, now());
        drop(state);

        if let Some(loss) = loss {
            self.report(loss);
        }
    }

    /// Records a further INFO on a connection in use. It is `None` if the server has refused it.
    pub(crate) fn record_reading(&self, info: Option<ServerInfo>) -> Option<Arc<ServerInfo>> {
        let mut state = self.state.lock();
        if let Some(info) = &info {
            state.tracker.record_reading(info.facts.clone(), now());
        }
        state.info = info.map(Arc::new);
        state.info.clone()
    }

    /// Records that the server has announced a flush.
    pub(crate) fn record_flush(&self) {
        let loss = self.state.lock().tracker.record_flush();
        self.report(loss);
    }

    /// Records the end of the connection.
    pub(crate) fn record_disconnect(&self) {
        self.state.lock().tracker.record_disconnect(now());
    }

    /// Checks that the server is the first at its address, if the handshake assumed so because the server was
    /// older than any quarantine. A [job](crate::Once) needs to know, because its records last longer than that.
    pub(crate) fn check_first(&self) {
        let server = {
            let state = self.state.lock();
            let needs_check =
                state.mode == Some(QuarantineMode::Default) && state.tracker.is_first();
            match &state.unchecked_first {
                Some(server) if needs_check => server.clone(),
                _ => return,
            }
        };

        // Without the lock, because this is slow. The client may reach another server meanwhile.
        let is_first = server.is_first();
        let mut state = self.state.lock();
        if state.unchecked_first.take_if(|it| *it == server).is_some() && !is_first {
            state.tracker.record_not_first();
        }
    }

    /// Returns the latest INFO. `None` if the server has refused it.
    pub(crate) fn info(&self) -> Option<Arc<ServerInfo>> {
        self.state.lock().info.clone()
    }

    /// Applies `read` to the run that the latest INFO belongs to. `None` if the server has refused INFO.
    pub(crate) fn with_run<T>(&self, read: impl FnOnce(&Run) -> T) -> Option<T> {
        let state = self.state.lock();
        state.info.as_ref().and(state.tracker.run()).map(read)
    }

    /// Returns the uptime by the latest INFO. `None` if the server has refused it.
    pub(crate) fn uptime(&self) -> Option<Uptime> {
        self.with_run(|run| run.uptime(now()))
    }

    /// Describes the server for a quarantine, by the last handshake that has read INFO. `None` if there was no such
    /// handshake, or if no client applies a quarantine.
    #[inline]
    pub(crate) fn describe(&self) -> Option<ServerRun> {
        let state = self.state.lock();
        match state.mode {
            None | Some(QuarantineMode::Off) => None,
            Some(_) => state.tracker.describe(now),
        }
    }

    /// Returns how long callers need not ask for a lock with this `rule`: the rest of this node's quarantine.
    ///
    /// `None` if there is no quarantine, or if every client has a quorum without this node. Also `None` at a replica:
    /// callers must go on asking, because only a request shows a promotion.
    #[inline]
    pub(crate) fn held_back_for(&self, rule: QuarantineRule) -> Option<Duration> {
        let left = rule.quarantine(self.describe(), Uptime::Unbroken).left()?;
        let is_at_replica = self.state.lock().tracker.is_at_replica();
        (!is_at_replica && self.watchers().any(|(it, _)| it.lacks_quorum(rule))).then_some(left)
    }

    /// Returns true if any client applies a quarantine.
    pub(crate) fn has_quarantine(&self) -> bool {
        self.state.lock().mode > Some(QuarantineMode::Off)
    }

    pub(crate) fn notices(&self) -> u32 {
        self.state.lock().notices
    }

    /// Returns true if any client restores its leases after a loss.
    pub(crate) fn has_watchers(&self) -> bool {
        !self.state.lock().watchers.is_empty()
    }

    /// Returns true if a client holds a lease here that it would restore.
    pub(crate) fn has_holder(&self) -> bool {
        self.watchers()
            .any(|(watcher, node)| watcher.has_lease_on(node))
    }

    fn report(&self, loss: DataLoss) {
        let mut state = self.state.lock();
        state.notices = state.notices.wrapping_add(1);
        drop(state);

        for (watcher, node) in self.watchers() {
            watcher.on_data_loss(node, loss);
        }
    }

    /// The clients are called without the lock, because they call [`describe`](Self::describe).
    fn watchers(&self) -> impl Iterator<Item = (Arc<dyn Watcher>, usize)> + use<> {
        let watchers = self.state.lock().watchers.clone();
        watchers
            .into_iter()
            .filter_map(|(it, node)| Some((it.upgrade()?, node)))
    }
}

impl State {
    fn open_presence_sockets(&mut self) {
        let Some(server) = &self.used_server else {
            return;
        };
        for client in self.without_socket.drain(..).filter_map(|it| it.upgrade()) {
            client.0.lock().extend(server.presence_socket());
        }
    }
}

fn now() -> Instant {
    TimerInstant::now().into()
}
