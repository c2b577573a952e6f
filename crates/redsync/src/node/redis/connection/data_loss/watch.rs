//! Keeps the evidence that a plain server may have forgotten leases (protocol §10), as the protocol's
//! [`ServerRun`], and tells the clients when it has.
//!
//! Only handshakes count, because a proxy's later answers could prolong a pause forever. Each one
//! shows how old the server is, whether it is the first at a local address, and when it was promoted.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::local_server::LocalServer;
use super::promotion_time::{Promotion, find_promotion, has_kept_data};
use crate::clock::node::TimerInstant;
use crate::node::NodeFault;
use crate::node::redis::config::account::Account;
use crate::node::redis::config::address::Failover;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::connection::handshake::RawConnection;
use crate::node::redis::dialect::info::ServerInfo;
use crate::node::watch::{Forgetting, Presence, Watch, Watcher};
use crate::protocol::{PauseMode, PauseRule, ServerRun, Uptime};
use crate::sync::Mutex;

/// Watches the servers at one address. It does nothing until a client [asks](Self::add) for that.
pub(crate) struct ServerWatch {
    failover: Failover,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The mode that needs the most evidence, among those of the clients.
    mode: Option<PauseMode>,
    /// The prefix of a client that pauses.
    prefix: String,
    /// The first server that has granted locks, if that is local. The clients show its sign.
    first_met: Option<LocalServer>,
    /// The clients that do not show that sign yet.
    unsigned: Vec<Weak<Presence>>,
    /// The last server that could grant locks.
    known: Option<(Arc<ServerInfo>, Evidence)>,
    /// True while the connection leads to a replica instead.
    is_at_replica: bool,
    /// The clients that pause, each with its index for this node.
    watchers: Vec<(Weak<dyn Watcher>, usize)>,
    /// The server's count of flushes, as far as the clients have heard of them. `None` if they hear of none.
    flushes: Option<u64>,
    /// The number of losses that have been reported to the clients.
    notices: u32,
}

/// What one handshake has shown besides INFO.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    is_local: bool,
    first: First,
    promotion: Promotion,
    has_kept_data: bool,
    is_witnessed: bool,
    /// True if the connection has asked the server to announce each flush.
    pub(crate) hears_flushes: bool,
    /// True if the connection ends a detour to another primary.
    pub(crate) ends_detour: bool,
    /// A silent address that the client has passed to reach an unknown server, and when.
    silence: Option<(SocketAddr, TimerInstant)>,
}

/// Whether a server is the first at its local address, and so has no predecessor that held leases.
#[derive(Clone, Debug, Default, PartialEq)]
enum First {
    #[default]
    No,
    Yes,
    /// It counts as the first, but the other clients' signs were not read.
    Assumed(LocalServer),
}

impl First {
    /// Reads the signs, if that was not done yet.
    fn checked(&self) -> Self {
        match self {
            Self::Assumed(server) if server.is_first() => Self::Yes,
            Self::Assumed(_) | Self::No => Self::No,
            Self::Yes => Self::Yes,
        }
    }
}

impl ServerWatch {
    pub(crate) fn new(failover: Failover) -> Self {
        Self {
            failover,
            state: Mutex::default(),
        }
    }

    /// Adds a client. Returns true if an open connection's handshake lacks evidence that it needs.
    pub(crate) fn add(&self, watch: &Watch) -> bool {
        let state = &mut *self.state.lock();
        let needs_more = Some(watch.mode) > state.mode;
        if needs_more {
            (state.mode, state.known) = (Some(watch.mode), None);
            state.prefix.clone_from(&watch.prefix);
        }
        state.unsigned.retain(|client| client.strong_count() > 0);
        state.unsigned.push(Weak::clone(&watch.presence));
        state.show_signs();
        state.watchers.retain(|(it, _)| it.strong_count() > 0);
        state.watchers.extend(
            watch
                .watcher
                .clone()
                .filter(|_| watch.mode != PauseMode::Off),
        );
        needs_more
    }

    /// Examines a new connection to `endpoint`, which has reached `peer`. `stats` is its reply to
    /// `INFO stats`. A server that was always a primary usually gets no further request.
    pub(crate) async fn examine(
        &self,
        open: &mut RawConnection,
        (endpoint, peer): (&Endpoint, Option<SocketAddr>),
        (info, stats): (&ServerInfo, &str),
        account: &Account,
    ) -> Result<Evidence, NodeFault> {
        let mut evidence = Evidence::default();
        let (mode, prefix) = {
            let mut state = self.state.lock();
            let Some(mode) = state.mode.filter(|_| self.may_grant(info)) else {
                return Ok(evidence);
            };
            if let Some(server) = LocalServer::at(endpoint, peer, info.run_id()) {
                state.first_met.get_or_insert_with(|| server.clone());
                (evidence.is_local, evidence.first) = (true, First::Assumed(server));
            }
            state.show_signs();
            (mode, state.prefix.clone())
        };

        let is_old = info
            .started()
            .is_some_and(|at| at.elapsed() > PauseRule::LONGEST);
        if mode == PauseMode::Unattended || (mode == PauseMode::Default && !is_old) {
            evidence.first = evidence.first.checked();
        }
        if mode != PauseMode::Off && self.failover == Failover::Never {
            evidence.promotion = find_promotion(open, (info, stats), &prefix, account).await?;
        }
        if mode == PauseMode::Unattended && evidence.first == First::No {
            evidence.has_kept_data = has_kept_data(open, account).await?;
        }
        Ok(evidence)
    }

    /// Records the server that the client uses from now on.
    ///
    /// SAFETY RULE (protocol §10): a client that has seen the server change needs no other evidence.
    pub(crate) fn record(&self, info: Arc<ServerInfo>, mut evidence: Evidence) {
        let mut state = self.state.lock();
        state.is_at_replica = !self.may_grant(&info);
        if state.is_at_replica {
            return;
        }

        let flushes = info.flushes().filter(|_| evidence.hears_flushes);
        let heard_of = std::mem::replace(&mut state.flushes, flushes);
        let has_missed_flush = heard_of.is_some() && flushes > heard_of;
        evidence.silence = info.silent_address.map(|it| (it, TimerInstant::now()));

        let (evidence, loss) = match state.known.take() {
            // The same primary as before.
            Some((earlier, known)) if info.continues(&earlier) => {
                let flush = has_missed_flush.then_some(Forgetting::Flush);
                (known.updated_by(&evidence, &info), flush)
            }
            // The first server that the client meets.
            None if !info.was_replica() => (evidence, None),
            // Another server, or one that the client has known as a replica.
            _ => {
                let evidence = evidence.witnessed(&info);
                let cause = match evidence.promotion.date() {
                    _ if evidence.ends_detour => Forgetting::Detour,
                    Some(_) => Forgetting::Promotion,
                    None => Forgetting::Restart,
                };
                (evidence, Some(cause))
            }
        };
        state.known = Some((info, evidence));
        drop(state);
        if let Some(cause) = loss {
            self.tell(cause);
        }
    }

    /// Records that the server has announced a flush.
    pub(crate) fn flushed(&self) {
        if let Some(flushes) = &mut self.state.lock().flushes {
            *flushes = flushes.saturating_add(1);
        }
        self.tell(Forgetting::Flush);
    }

    pub(crate) fn notices(&self) -> u32 {
        self.state.lock().notices
    }

    fn tell(&self, cause: Forgetting) {
        let mut state = self.state.lock();
        state.notices = state.notices.wrapping_add(1);
        drop(state);

        for (watcher, node) in self.watchers() {
            watcher.forgot(node, cause);
        }
    }

    /// Returns true if any client would put a lease back.
    pub(crate) fn is_for_holders(&self) -> bool {
        !self.state.lock().watchers.is_empty()
    }

    /// Returns true if one has such a lease now.
    pub(crate) fn has_holder(&self) -> bool {
        self.watchers()
            .any(|(watcher, node)| watcher.has_lease_on(node))
    }

    /// Returns what is left of the pause, unless the other nodes can grant a lock with this `rule`. A
    /// replica is exempt, because only a request shows its promotion.
    #[inline]
    pub(crate) fn held_back_for(&self, rule: PauseRule) -> Option<Duration> {
        let left = rule.pause(self.run(), Uptime::Unbroken).left()?;
        let is_at_replica = self.state.lock().is_at_replica;
        (!is_at_replica && self.watchers().any(|(it, _)| it.lacks_quorum(rule))).then_some(left)
    }

    /// The clients are called without the lock, because they ask for the [`run`](Self::run).
    fn watchers(&self) -> impl Iterator<Item = (Arc<dyn Watcher>, usize)> + use<> {
        let watchers = self.state.lock().watchers.clone();
        watchers
            .into_iter()
            .filter_map(|(it, node)| Some((it.upgrade()?, node)))
    }

    /// Checks whether the server is the first at its address, if the handshake skipped that because the server was
    /// older than any pause. A [job](crate::Once) needs to know, because a lost run record matters for longer.
    pub(crate) fn look_far_back(&self) {
        let assumed = match &*self.state.lock() {
            State {
                mode: Some(PauseMode::Default),
                known: Some((_, evidence)),
                ..
            } => evidence.first.clone(),
            _ => return,
        };
        // Without the lock, because this is slow. The client may reach another server meanwhile.
        let checked = assumed.checked();
        if let Some((_, evidence)) = &mut self.state.lock().known
            && evidence.first == assumed
        {
            evidence.first = checked;
        }
    }

    /// Returns what is known of the server. `None` if no client pauses, or the server refuses INFO.
    #[inline]
    pub(crate) fn run(&self) -> Option<ServerRun> {
        let state = self.state.lock();
        state.mode.filter(|mode| *mode != PauseMode::Off)?;
        if state.is_at_replica {
            // A replica grants nothing, so a grant means that it was promoted a moment ago.
            let since_promotion = Some(Duration::ZERO);
            return Some(ServerRun {
                since_promotion,
                ..ServerRun::default()
            });
        }

        let (info, evidence) = state.known.as_ref()?;
        let (since, promoted_at) = match self.failover {
            // This setting ignores promotions, so a takeover only stands in for a start that is unknown.
            Failover::Off => (info.started().or(info.took_over_at()), None),
            _ => (
                info.started().max(info.took_over_at()),
                evidence.promotion.date(),
            ),
        };
        let elapsed = |at: TimerInstant| at.elapsed();
        let is_first = !matches!(evidence.first, First::No);
        Some(ServerRun {
            // The usual local server needs no reading of the clock.
            age: since.filter(|_| !is_first).map(elapsed),
            is_local: evidence.is_local,
            is_first,
            since_promotion: promoted_at.map(elapsed),
            since_start: promoted_at.and(info.started()).map(elapsed),
            has_kept_data: evidence.has_kept_data,
            is_witnessed: evidence.is_witnessed,
            restart_guard: None,
            silent_address: evidence.silence.map(|(address, at)| (address, elapsed(at))),
        })
    }

    /// With `failover=off`, even a replica may.
    fn may_grant(&self, info: &ServerInfo) -> bool {
        !info.is_replica() || self.failover == Failover::Off
    }
}

impl Evidence {
    /// Adds what a `later` handshake has shown of the same primary.
    fn updated_by(self, later: &Self, info: &ServerInfo) -> Self {
        // A server that the client knows by its run id needs no new pause. An earlier one lasts while the
        // client still passes a silent address.
        let silence = if info.run_id().is_empty() {
            later.silence
        } else {
            later.silence.and(self.silence)
        };
        Self {
            promotion: self.promotion.or_older(later.promotion),
            silence,
            ..self
        }
    }

    /// Adds that the client has just seen this server take over.
    fn witnessed(self, info: &ServerInfo) -> Self {
        Self {
            first: First::No,
            is_witnessed: true,
            promotion: self.promotion.witnessed(info.was_replica()),
            ..self
        }
    }
}

impl State {
    fn show_signs(&mut self) {
        let Some(server) = &self.first_met else {
            return;
        };
        for client in self.unsigned.drain(..).filter_map(|it| it.upgrade()) {
            client.0.lock().extend(server.presence_socket());
        }
    }
}

#[cfg(test)]
mod tests;
