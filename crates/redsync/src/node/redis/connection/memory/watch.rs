//! Collects the evidence that a client's only server may have forgotten leases (protocol §10). The
//! protocol's [`ServerRun`] turns it into a pause.
//!
//! Only handshakes count, because a proxy's later answers could prolong a pause forever. Each one
//! shows how old the server is, whether it is the first at a local address, and when it was promoted.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::clock::node::TimerInstant;
use crate::node::NodeFault;
use crate::node::redis::config::account::Account;
use crate::node::redis::config::address::Failover;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::connection::handshake::RawConnection;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::faults::{disconnect_before_use, unless_transient};
use crate::node::redis::dialect::info::{self, ServerInfo};
use crate::node::redis::dialect::keys::MARKER;
use crate::node::redis::dialect::{replies, scripts};
use crate::node::redis::wire::Value;
use crate::node::watch::{Presence, Watch};
use crate::protocol::ServerRun;
use crate::random;
use crate::sync::Mutex;
use crate::sys::signs::{self, Sign};

/// Watches the servers at one address. It does nothing until a client [asks](Self::add) for that.
pub(crate) struct ServerWatch {
    failover: Failover,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_watched: bool,
    /// The prefix of a client that pauses, if there is one.
    prefix: Option<String>,
    /// The text of the sign for the first server, if that is local.
    sign: Option<String>,
    /// The clients that do not show that sign yet.
    unsigned: Vec<Weak<Presence>>,
    /// The server in use.
    known: Option<(Arc<ServerInfo>, Evidence)>,
}

/// What one handshake has shown besides INFO.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// See [`ServerRun::is_first`].
    is_first: bool,
    /// True for a primary that may have been a replica.
    is_promoted: bool,
    /// The latest possible time of that promotion, if the server lets the client find one.
    promoted_at: Option<TimerInstant>,
}

impl ServerWatch {
    pub(crate) fn new(failover: Failover) -> Self {
        Self {
            failover,
            state: Mutex::default(),
        }
    }

    /// Adds a client. Returns true if an open connection's handshake lacks evidence that it needs.
    pub(crate) fn add(&self, watch: Watch) -> bool {
        let state = &mut *self.state.lock();
        let needs_more = !state.is_watched || (watch.pauses && state.prefix.is_none());
        if needs_more {
            state.known = None;
        }
        state.is_watched = true;
        if watch.pauses {
            state.prefix = Some(watch.prefix);
        }
        state.unsigned.retain(|client| client.strong_count() > 0);
        state.unsigned.push(watch.presence);
        state.show_signs();
        needs_more
    }

    /// Examines a new connection to `endpoint`, which has reached `peer`. `stats` is its reply to
    /// `INFO stats`. Only a promoted server gets further requests.
    pub(crate) async fn examine(
        &self,
        open: &mut RawConnection,
        (endpoint, peer): (&Endpoint, Option<SocketAddr>),
        (info, stats): (&ServerInfo, &str),
        account: &Account,
    ) -> Result<Evidence, NodeFault> {
        let mut evidence = Evidence::default();
        if !self.state.lock().is_watched {
            return Ok(evidence);
        }

        if let Some(place) = local_place(endpoint, peer) {
            evidence.is_first = self.is_first_at(&place, info.run_id());
        }
        if let Some(prefix) = self.marker_prefix()
            && info.may_be_promoted(stats)
        {
            let age = age_of_promotion(open, info, &prefix, account).await?;
            let now = TimerInstant::now();
            let date = |age| now.checked_sub(age).unwrap_or_else(|| info::earliest(now));
            (evidence.is_promoted, evidence.promoted_at) = (true, age.map(date));
        }
        Ok(evidence)
    }

    /// Records the server that the client uses from now on.
    ///
    /// SAFETY RULE (protocol §10): a client that has seen the server change needs no other evidence.
    pub(crate) fn record(&self, info: Arc<ServerInfo>, mut evidence: Evidence) {
        let mut state = self.state.lock();
        if let Some((earlier, known)) = state.known.take() {
            if info.continues(&earlier) {
                // Both dates are upper bounds. A marker that was deleted since starts no other pause.
                let dates = known.promoted_at.into_iter().chain(evidence.promoted_at);
                evidence.promoted_at = known.promoted_at.and(dates.min());
                evidence.is_first = known.is_first;
            } else {
                evidence.is_first = false;
                if evidence.is_promoted || (earlier.is_replica() && !info.is_replica()) {
                    evidence.promoted_at.get_or_insert_with(TimerInstant::now);
                }
            }
        }
        state.known = Some((info, evidence));
    }

    /// Returns what is known of the server, and true if it is a replica. `None` if no client pauses, or
    /// the server refuses INFO.
    #[inline]
    pub(crate) fn run(&self) -> Option<(ServerRun, bool)> {
        let state = self.state.lock();
        let (info, evidence) = state.known.as_ref().filter(|_| state.prefix.is_some())?;

        let (since, promoted_at) = match self.failover {
            Failover::Off => (info.started().or(info.took_over_at()), None),
            // A replica grants nothing, so a grant means that it was promoted a moment ago.
            _ if info.is_replica() => (None, Some(TimerInstant::now())),
            _ => (
                info.started().max(info.took_over_at()),
                evidence.promoted_at,
            ),
        };
        let run = ServerRun {
            // The usual local server needs no reading of the clock.
            age: since.filter(|_| !evidence.is_first).map(|at| at.elapsed()),
            is_first: evidence.is_first,
            since_promotion: promoted_at.map(|at| at.elapsed()),
        };
        Some((run, info.is_replica()))
    }

    /// Returns the prefix of a client that pauses after a promotion, if there is one.
    fn marker_prefix(&self) -> Option<String> {
        let prefix = self.state.lock().prefix.clone();
        prefix.filter(|_| self.failover == Failover::Never)
    }

    /// Shows the first run id that this node has met at a local `place`. Returns false if a living client
    /// has met another one there.
    fn is_first_at(&self, place: &str, run_id: &str) -> bool {
        // A socket's name has room for 107 bytes.
        let digest = |text: &str| sha1_smol::Sha1::from(text).digest().to_string();
        let place = format!("redsync/{}/", &digest(place)[..16]);
        let own = format!("{place}{}/", &digest(run_id)[..16]);

        let mut state = self.state.lock();
        state.sign.get_or_insert_with(|| own.clone());
        state.show_signs();
        let pauses = state.prefix.is_some();
        drop(state);

        pauses && !signs::any(|sign| sign.starts_with(&place) && !sign.starts_with(&own))
    }
}

impl State {
    fn show_signs(&mut self) {
        let Some(text) = &self.sign else { return };
        for client in self.unsigned.drain(..).filter_map(|it| it.upgrade()) {
            let sign = Sign::show(&format!("{text}{:x}", random::number::<u64>()));
            client.0.lock().extend(sign);
        }
    }
}

/// Returns a text that is the same for all clients of a server on this machine. `None` for other servers.
fn local_place(endpoint: &Endpoint, peer: Option<SocketAddr>) -> Option<String> {
    if let Endpoint::Unix(path) = endpoint {
        let real = std::fs::canonicalize(path);
        return Some(real.as_deref().unwrap_or(path).display().to_string());
    }

    // One server may listen on all loopback addresses, so only the port counts. A connection to 0.0.0.0
    // goes to loopback too.
    let (ip, port) = (peer?.ip().to_canonical(), peer?.port());
    (ip.is_loopback() || ip.is_unspecified()).then(|| port.to_string())
}

/// Returns a lower bound of the time since the server's promotion, if the server lets the client find one.
///
/// Nothing in INFO dates a promotion. But it closes the links of the server's own replicas, so it is older
/// than each of them. And the marker records when any client first saw the server as a primary.
async fn age_of_promotion(
    open: &mut RawConnection,
    info: &ServerInfo,
    prefix: &str,
    account: &Account,
) -> Result<Option<Duration>, NodeFault> {
    let broken = |error| disconnect_before_use(&error);

    let mut linked = None;
    if info.replicas > 0 {
        let list = Command::new("CLIENT")
            .arg("LIST")
            .arg("TYPE")
            .arg("replica");
        let links = open.request(&list).await.map_err(broken)?;
        let links = replies::text(Reply::read(links, account)).unwrap_or_default();
        let ages = links
            .split(' ')
            .filter_map(|field| field.strip_prefix("age=")?.parse::<u64>().ok());
        // The server counts in whole seconds, so an age may be up to one second too long.
        linked = ages
            .max()
            .map(|age| Duration::from_secs(age.saturating_sub(1)));
    }
    if linked > Some(ServerRun::RIVAL_TIME + ServerRun::LONGEST_WAIT) {
        return Ok(linked);
    }

    // All prefixes share the failover guard's marker, so that only the first of them waits. A user who may
    // not write it uses a key that the patterns for its prefix cover.
    let own = (!prefix.is_empty()).then(|| format!("{{{prefix}}}:redsync:marker"));
    for key in [MARKER].into_iter().chain(own.as_deref()) {
        let script = scripts::MARKER
            .head(true)
            .number(1)
            .arg(key)
            .number(ANY_LAG);
        let reply = open.request(&script).await.map_err(broken)?;
        let marked = match unless_transient(reply, account)? {
            Value::Array(parts) => match parts[..] {
                [_, Value::Int(micros)] => Duration::from_micros(micros.unsigned_abs()),
                _ => continue,
            },
            // The server will grant locks once it has a replica, or can save again.
            Value::Error(error) if matches!(error.code(), "NOREPLICAS" | "MISCONF") => {
                Duration::ZERO
            }
            _ => continue,
        };
        return Ok(linked.max(Some(marked)));
    }
    Ok(linked)
}

/// The replicas' lag, in seconds, that the marker's script accepts. The server applies its own limit.
const ANY_LAG: u64 = 3_600;
