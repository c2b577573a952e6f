//! Tracks the epoch of a primary that may fail over: the period for which it has been the primary
//! and has remembered every lease.
//!
//! The *marker* key on the server names the primary, and holds the epoch's start (the *stamp* of
//! protocol §10). It shares the fate of the leases: a promoted replica has its predecessor's
//! marker, and FLUSHALL removes it. `marker.lua` reads it, and starts a new epoch if it is missing
//! or names another primary. The client runs that script when it connects, and then about once a
//! second while it sends requests. After requests that may grant or extend a lease, it reads
//! the key in the same write; see `requests`.
//!
//! The marker's text is `RUN_ID:REPLICATION_ID:ELECTIONS STAMP`, with the stamp in microseconds. A
//! server can be promoted again with the same ids, so the script also compares *counters* of the
//! commands that promote it. `ELECTIONS` counts `SLAVEOF` calls. A second key counts `REPLICAOF`
//! calls, and identifies the last `CONFIG RESETSTAT`, which zeroes both counts.
//!
//! An epoch is *contested* while it is younger than the *cut-off time*, for which a former primary
//! may go on granting. For example, a partition isolates primary A, and B is promoted. A holder
//! extends its lease on B, but the lease expires on A, which grants the lock to another client.

use std::sync::Arc;
use std::time::Duration;

use super::predecessor::{Predecessor, Predecessors, parse_incarnation};
use crate::clock::node::{NodeClock, TimerInstant};
use crate::node::redis::config::account::Account;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::connection::primary::membership::Membership;
use crate::node::redis::connection::primary::sentinel::{LEFT_WITHIN, Sentinels};
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::faults::{
    disconnect_before_use, is_denial, is_denied, is_denied_command, is_denied_without_reason,
    refused, unless_transient,
};
use crate::node::redis::dialect::info::ServerInfo;
use crate::node::redis::dialect::keys::{MARKER, marker_in_slot};
use crate::node::redis::dialect::scripts;
use crate::node::redis::dialect::shards::{self, Shards};
use crate::node::redis::dialect::slots::{SlotMap, has_moved};
use crate::node::redis::wire::{ErrorReply, Multiplexer, Pending, RequestError, Value};
use crate::node::{NodeFault, Remedy, Uptime};
use crate::protocol;
use crate::protocol::failover::Epoch;
use crate::protocol::resharding::Primary;
use crate::protocol::words::Message;
use crate::protocol::words::clean;
use crate::sync::Mutex;

/// What one connection knows of its server's epoch.
pub(crate) struct PrimaryEpoch {
    key: String,
    /// Reads the marker.
    read: Command,
    /// True if the script may use the key that stores the promotion counters.
    has_counters: bool,
    /// Present if sentinels name this server, and may name another.
    pub(crate) sentinels: Option<Arc<Sentinels>>,
    /// How long a former primary that is cut off may go on granting.
    pub(crate) cut_off: Duration,
    pub(crate) endpoint: Endpoint,
    /// The server's INFO from the handshake.
    pub(crate) first_info: Option<ServerInfo>,
    /// True if the server has redirected the first request for the marker.
    pub(crate) began_without_marker: bool,
    /// True if the server knew no slots at the handshake, so that its cluster is unknown.
    pub(crate) began_outside_cluster: bool,
    predecessors: Arc<Predecessors>,
    /// The start of the epoch. `None` if the server did not report it.
    known: Mutex<Option<EpochStart>>,
    /// The number of the reply to the last [`send_refresh`](Self::send_refresh), and when it was sent.
    last_refresh: Mutex<Option<(u64, protocol::Instant)>>,
}

#[derive(Debug)]
struct EpochStart {
    text: Vec<u8>,
    /// The primary that the text names.
    primary: Primary<Arc<str>>,
    /// The latest instant at which the epoch can have begun.
    at: TimerInstant,
    /// When the script last ran. This clock also counts while the machine sleeps.
    checked_at: protocol::Instant,
}

impl EpochStart {
    /// Reads `{the marker's text, its age in microseconds}`, which arrived at `now`.
    fn parse(reply: &Value, now: TimerInstant, sent: protocol::Instant) -> Option<Self> {
        let Value::Array(parts) = reply else {
            return None;
        };
        let [Value::Text(text), Value::Int(micros)] = parts.as_slice() else {
            return None;
        };

        // The reply took some time, so the marker is at least this old.
        let age = Duration::from_micros(u64::try_from(*micros).ok()?);
        let at = now.saturating_sub(age);
        let named = parse_incarnation(text);
        Some(Self {
            text: text.clone(),
            primary: Primary {
                run: named.run.into(),
                history: named.history.into(),
            },
            at,
            checked_at: sent,
        })
    }

    fn epoch(&self, cut_off: Duration) -> Epoch {
        Epoch {
            age: self.at.elapsed(),
            cut_off,
        }
    }

    /// Returns the epoch's start as stored in the marker. The marker's other fields change if the
    /// server's counters are reset.
    fn time(&self) -> Option<&[u8]> {
        self.text.rsplit(|byte| *byte == b' ').next()
    }
}

/// What is known of a server before its epoch is read.
pub(crate) struct EpochSource {
    pub(crate) endpoint: Endpoint,
    pub(crate) predecessors: Arc<Predecessors>,
    pub(crate) membership: Option<Arc<Membership>>,
    pub(crate) sentinels: Option<Sentinels>,
    pub(crate) first_info: Option<ServerInfo>,
    pub(crate) is_cluster: bool,
    /// False if it may be a proxy. Envoy says that it is a cluster.
    pub(crate) is_genuine: bool,
    /// Overrides the server's configuration.
    pub(crate) cut_off: Option<Duration>,
}

impl PrimaryEpoch {
    /// Locates the marker key on a new connection, and runs the marker script. `send` sends a
    /// command.
    ///
    /// # Errors
    ///
    /// If the connection breaks, or if the failover guard cannot work on this server. Other
    /// refusals are no error: locks can still be inspected, but none is granted before the script
    /// succeeds.
    pub(crate) async fn open<F: Future<Output = Result<Value, RequestError>>>(
        send: impl Fn(Command) -> F,
        source: EpochSource,
        account: &Account,
    ) -> Result<Self, NodeFault> {
        let send = |command| {
            let reply = send(command);
            async { reply.await.map_err(|broken| disconnect_before_use(&broken)) }
        };

        if source.sentinels.is_some() || (source.is_cluster && source.is_genuine) {
            return Self::locate(&send, source, account).await;
        }

        // The server may be a sharding proxy. The probes are sent now, so that they cost no round
        // trip of their own.
        let pending: Vec<_> = shards::probe_commands(account).map(send).collect();
        let epoch = Self::locate(&send, source, account).await?;
        let mut replies = Vec::with_capacity(pending.len());
        for reply in pending {
            replies.push(reply.await?);
        }

        match Shards::from_replies(&replies) {
            // SAFETY RULE (protocol §10): the marker says nothing about other shards.
            Shards::Several => Err(unguarded(
                "this is a proxy with several shards, and the failover guard sees only one of them",
                None,
            )),
            Shards::Unsettled => Err(shards::first_failure(replies)
                .and_then(|reply| Reply::read(reply, account).err())
                .unwrap_or_else(|| {
                    NodeFault::unreachable("another server has just taken over its address")
                })),
            Shards::One => Ok(epoch),
        }
    }

    /// Finds a marker key that this server accepts, and runs the marker script on it.
    ///
    /// It retries at most twice: without the counters key, and with a key in one of the server's
    /// own slots if the server turns out to be in a cluster.
    async fn locate<F: Future<Output = Result<Value, NodeFault>>>(
        send: impl Fn(Command) -> F,
        source: EpochSource,
        account: &Account,
    ) -> Result<Self, NodeFault> {
        let EpochSource {
            endpoint,
            predecessors,
            sentinels,
            first_info,
            membership,
            mut is_cluster,
            cut_off,
            ..
        } = source;
        let sentinels = sentinels.map(Arc::new);
        let ignores_lag = first_info.as_ref().is_some_and(|it| !it.needs_replicas);
        let mut epoch = Self {
            sentinels,
            first_info,
            ..Self::new(MARKER.to_owned(), Duration::ZERO, endpoint, predecessors)
        };

        let (mut slot_fault, mut knows_no_slots) = (None, false);
        loop {
            // `Ok` is the user's override. `Err` is no failure: it holds a future that reads the
            // server's setting. Its `CONFIG GET` is sent now, to share a round trip with the
            // `CLUSTER` commands.
            let configured =
                cut_off.ok_or_else(|| configured_cut_off(&send, is_cluster, ignores_lag, account));
            if is_cluster {
                let id = send(Command::new("CLUSTER").arg("MYID"));
                let map = send(Command::new("CLUSTER").arg("SLOTS"));
                let (id, map) = (id.await?, map.await?);
                if let Some(membership) = &membership {
                    membership.refuse_stranger(&map, &epoch.endpoint).await?;
                    knows_no_slots = matches!(&map, Value::Array(ranges) if ranges.is_empty());
                }
                let slot = match epoch.home_slot(&id, &map, account) {
                    Ok(slot) => slot,
                    // A member that does not say which slots it serves may serve all of them.
                    Err(fault) => {
                        slot_fault = Some(fault);
                        0
                    }
                };
                epoch.key = marker_in_slot(slot);
                epoch.read = Command::new("GET").arg(&epoch.key);
                // While the slot moves, a cluster refuses a script if one of its keys does not
                // exist.
                epoch.has_counters = false;
            }

            epoch.cut_off = match configured {
                Ok(cut_off) => cut_off,
                Err(reading) => reading.await?,
            };
            if epoch.sentinels.is_some() {
                // Under Sentinel, clients may stay with a former primary for a while, even if it is
                // not cut off.
                epoch.cut_off = epoch.cut_off.max(LEFT_WITHIN);
            }

            let sent = NodeClock::now();
            let reply = send(epoch.refresh_command()).await?;
            if let Some(fault) = slot_fault.take()
                && has_moved(&reply)
            {
                return Err(fault);
            }

            match &reply {
                Value::Error(error) if error.code() == UNGUARDED => {
                    return Err(parse_unguarded(error, account));
                }
                // A redirection: the server is in a cluster, although neither HELLO nor INFO has
                // said so. Retry with a key in one of its slots.
                _ if has_moved(&reply) && !is_cluster => is_cluster = true,
                Value::Error(error) if !has_moved(&reply) => {
                    epoch.began_outside_cluster = knows_no_slots;
                    let fault = refused(error.code(), error.details(), account);
                    match fault.remedy() {
                        // The user may have access only to the marker key, or the server may keep
                        // the counters key in another shard. Retry without the counters key.
                        Some(_) if epoch.has_counters => epoch.has_counters = false,
                        Some(_) if is_denied(&fault) && !fault.has_acl_command() => {
                            return Err(epoch.denied_fault(&fault, account));
                        }
                        Some(_) => return Err(fault),
                        None => return Ok(epoch),
                    }
                }
                _ => {
                    epoch.began_without_marker = has_moved(&reply);
                    epoch.record_refresh(&reply, sent);
                    return Ok(epoch);
                }
            }
        }
    }

    fn new(
        key: String,
        cut_off: Duration,
        endpoint: Endpoint,
        predecessors: Arc<Predecessors>,
    ) -> Self {
        Self {
            read: Command::new("GET").arg(&key),
            key,
            has_counters: true,
            began_without_marker: false,
            began_outside_cluster: false,
            sentinels: None,
            first_info: None,
            cut_off,
            endpoint,
            predecessors,
            known: Mutex::new(None),
            last_refresh: Mutex::new(None),
        }
    }

    /// Returns the slot for the marker of a cluster's member, from its answers to `CLUSTER MYID`
    /// and `CLUSTER SLOTS`.
    fn home_slot(&self, id: &Value, map: &Value, account: &Account) -> Result<u16, NodeFault> {
        if let Value::Error(error) = map {
            let fault = refused(error.code(), error.details(), account);
            return Err(match error.code() {
                "BUSY" | "LOADING" => fault,
                _ => unguarded(
                    fault.message().preceded_by("it refuses CLUSTER SLOTS: "),
                    fault.remedy(),
                )
                .with_acl_command(fault.has_acl_command()),
            });
        }

        let address = self.endpoint.host_and_port().unwrap_or_default();
        // A server without slots grants nothing, so it needs no marker.
        let Some(map) = SlotMap::read(map, &address.0) else {
            return Ok(0);
        };

        let own = match id {
            Value::Text(id) if map.has_ids() => String::from_utf8_lossy(id).into_owned(),
            _ => match map.members.iter().find(|member| member.address == address) {
                Some(member) => member.id.clone(),
                None => {
                    let reason = "neither CLUSTER MYID nor its address shows which member of the cluster it is";
                    return Err(unguarded(reason, None));
                }
            },
        };

        Ok(map.home_slot(&own).unwrap_or_default())
    }

    /// Returns the `cluster-node-timeout` that leads to this cut-off time.
    pub(crate) const fn node_timeout(cut_off: Duration) -> Duration {
        cut_off.saturating_sub(SECOND)
    }

    /// Returns the cut-off time for this `cluster-node-timeout`.
    pub(crate) const fn cluster_cut_off(node_timeout: Duration) -> Duration {
        node_timeout.saturating_add(SECOND)
    }

    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    /// Returns the fault for a user who may not use the marker.
    fn denied_fault(&self, denial: &NodeFault, account: &Account) -> NodeFault {
        let user = account.acl_user();
        let key = &self.key;
        // Each primary of a cluster has a marker with another hash tag.
        let keys = if key == MARKER {
            "~{}:redsync:*"
        } else {
            "~{*}:redsync:*"
        };
        // Before Redis 7.2, a script's error does not name the command.
        let rules = if is_denied_command(denial) {
            "+get +set"
        } else if is_denied_without_reason(denial) {
            &format!("{keys} +eval +get +set")
        } else {
            keys
        };
        let message = format!(
            "user {user} may not use the key {key}, which redsync needs to detect \
                 failovers (NOPERM)"
        );
        NodeFault::refused("NOPERM", message)
            .with_fix(format!("add: ACL SETUSER {user} {rules}"))
            .with_remedy(Remedy::Access)
            .with_acl_command(true)
    }

    /// Returns the call of `marker.lua`, which reads the marker and starts a new epoch if
    /// necessary.
    pub(crate) fn refresh_command(&self) -> Command {
        // By its source, because a new primary may not have cached it.
        let script = scripts::MARKER.head(true);
        let script = if self.has_counters {
            script
                .number(2)
                .arg(&self.key)
                .arg(format!("{}:counters", self.key))
        } else {
            script.number(1).arg(&self.key)
        };

        // The argument is the longest lag, in seconds, at which a replica still counts as following
        // this server. INFO reports whole seconds, so the true lag may be one more. Subtracting
        // that second keeps it within the cut-off time.
        script.number(self.cut_off.as_secs().saturating_sub(1).max(1))
    }

    /// Runs the script for a request that has found the epoch [stale](Self::is_stale). Returns its
    /// reply, and when it was sent. Requests share a call that is unanswered and not yet stale itself.
    pub(crate) fn send_refresh(&self, wire: &Arc<Multiplexer>) -> (Pending, protocol::Instant) {
        let now = NodeClock::now();
        let last = *self.last_refresh.lock();
        if let Some((number, sent)) = last
            && now.saturating_since(sent) < CHECKED_EVERY
            && let Some(reply) = wire.follow(number)
        {
            return (reply, sent);
        }

        let reply = wire.send(&self.refresh_command());
        *self.last_refresh.lock() = reply.number().map(|number| (number, now));
        (reply, now)
    }

    /// Returns the command that only reads the marker.
    pub(crate) const fn read_command(&self) -> &Command {
        &self.read
    }

    /// Records the reply to [`refresh_command`](Self::refresh_command), which was sent at the
    /// instant `sent`.
    ///
    /// The machine may have been suspended since the server replied, so the reply counts as being
    /// as old as the request.
    pub(crate) fn record_refresh(&self, reply: &Value, sent: protocol::Instant) {
        let now = TimerInstant::now();
        let mut known = self.known.lock();

        *known = match (EpochStart::parse(reply, now, sent), known.take()) {
            // The age comes from the server's clock. If that clock jumps forward, the same epoch
            // must not become older.
            (Some(new), Some(old)) if old.time() == new.time() => Some(EpochStart {
                at: new.at.max(old.at),
                ..new
            }),
            // Replies may be handled in another order than they came. A marker is only ever
            // replaced by a later one.
            (Some(new), Some(old)) if old.at > new.at => Some(old),
            (new, _) => new,
        };
    }

    /// Returns true if the script must run before the next request.
    ///
    /// SAFETY RULE (protocol §10): a primary that was frozen, or cut off, does not notice at once
    /// that another has taken its place. The marker does not show it either, but the script does.
    /// No failover completes within [`CHECKED_EVERY`].
    pub(crate) fn is_stale(&self) -> bool {
        self.known.lock().as_ref().is_none_or(|epoch_start| {
            NodeClock::now().saturating_since(epoch_start.checked_at) >= CHECKED_EVERY
        })
    }

    /// Returns true if the reply to [`read_command`](Self::read_command) is the known marker.
    /// Otherwise the script must run again.
    pub(crate) fn is_confirmed_by<E>(&self, reply: &Result<Value, E>) -> bool {
        match reply {
            Ok(Value::Text(text)) => self
                .known
                .lock()
                .as_ref()
                .is_some_and(|epoch_start| epoch_start.text == *text),
            _ => false,
        }
    }

    /// Returns true if `other`, from another connection, has found a later epoch under the same key, or
    /// has lost track of it.
    pub(crate) fn is_outdated_by(&self, other: &Self) -> bool {
        let start = |epoch: &Self| {
            epoch
                .known
                .lock()
                .as_ref()
                .map(|it| (it.at, it.text.clone()))
        };
        let Some((at, text)) = start(self).filter(|_| self.key == other.key) else {
            return false;
        };
        start(other).is_none_or(|(other_at, other_text)| at < other_at && text != other_text)
    }

    /// Returns how long the server has certainly remembered every lease.
    pub(crate) fn uptime(&self) -> Uptime {
        self.known_epoch().map_or(Uptime::Unknown, Epoch::uptime)
    }

    /// Returns the epoch with its present age. One whose age is unknown counts as new.
    pub(crate) fn present(&self) -> Epoch {
        self.known_epoch().unwrap_or(Epoch {
            age: Duration::ZERO,
            cut_off: self.cut_off,
        })
    }

    /// Returns the epoch with its present age, or `None` if the server has not reported the age.
    pub(crate) fn known_epoch(&self) -> Option<Epoch> {
        self.known
            .lock()
            .as_ref()
            .map(|start| start.epoch(self.cut_off))
    }

    /// Returns the primary that the marker names, and its epoch.
    pub(crate) fn primary(&self) -> Option<(Primary<Arc<str>>, Epoch)> {
        let known = self.known.lock();
        let start = known.as_ref()?;
        Some((start.primary.clone(), start.epoch(self.cut_off)))
    }

    /// Records that this primary was seen: it has replied to a request that was sent at `sent`.
    ///
    /// SAFETY RULE (protocol §10): nothing is recorded while the epoch is contested. After the next
    /// failover, holders treat the recorded primary as the only other server that may grant their
    /// locks. That would be wrong if an earlier primary could still grant too. Under sentinels,
    /// only their replies show that it has not been replaced.
    pub(crate) fn record_sight(&self, sent: protocol::Instant) {
        let seen = self
            .sentinels
            .as_ref()
            .map_or(sent, |sentinels| sentinels.last_sight());

        let known = self.known.lock();
        if let Some(epoch_start) = known.as_ref()
            && epoch_start.epoch(self.cut_off).contested().is_none()
        {
            self.predecessors
                .record_sight(self, &epoch_start.text, seen);
        }
    }

    /// Records that a server is a replica, if `refusal` comes from `marker.lua`, which names the
    /// run id.
    ///
    /// SAFETY RULE (protocol §10): only the script says which server refuses. A proxy may lead this
    /// connection to a replica while the primary still grants.
    pub(crate) fn record_replica(&self, refusal: &ErrorReply) {
        if let Some((_, rest)) = refusal.details().split_once("with the run id ") {
            self.predecessors
                .record_replica(rest.split(' ').next().unwrap_or_default());
        }
    }

    /// Returns the last uncontested primary that the client has seen for this node or shard. That
    /// may be this server.
    pub(crate) fn predecessor(&self) -> Option<Arc<Predecessor>> {
        self.predecessors.get(&self.key)
    }
}

/// Returns for how long a cut-off primary may go on granting, by the server's settings or their
/// defaults.
///
/// SAFETY RULE (protocol §10): a server `ignores_lag` unless both `min-replicas` settings are above
/// zero. A lowered `min-replicas-max-lag` then stops nothing, so it does not shorten the time.
fn configured_cut_off<F: Future<Output = Result<Value, NodeFault>>>(
    send: impl Fn(Command) -> F,
    is_cluster: bool,
    ignores_lag: bool,
    account: &Account,
) -> impl Future<Output = Result<Duration, NodeFault>> {
    let (setting, unit, default, margin) = if is_cluster {
        (
            "cluster-node-timeout",
            Duration::from_millis(1),
            15_000,
            SECOND,
        )
    } else {
        // The server checks its replicas once a second, and counts whole seconds.
        ("min-replicas-max-lag", SECOND, 10, 2 * SECOND)
    };

    let shown = send(Command::new("CONFIG").arg("GET").arg(setting));
    async move {
        let shown = unless_transient(shown.await?, account)?;
        let mut value = parse_setting(&shown).unwrap_or(default);
        if ignores_lag && !is_cluster {
            value = value.max(default);
        }
        Ok(unit * value + margin)
    }
}

/// Returns the fault for the `UNGUARDED` error of `marker.lua`. Its details are `REASON` or
/// `REASON COMMAND: SERVER'S ERROR`.
fn parse_unguarded(error: &ErrorReply, account: &Account) -> NodeFault {
    let (reason, said) = error
        .details()
        .split_once(": ")
        .unwrap_or((error.details(), ""));

    if (is_denial("", said) || said.contains("NOPERM"))
        && let Some(command @ ("INFO" | "TIME")) = reason.rsplit(' ').next()
    {
        let user = account.acl_user();
        let command = command.to_ascii_lowercase();
        let reason = Message::new(format!("user {user} lacks a permission"))
            .with_fix(format!("add it: ACL SETUSER {user} +{command}"));
        return unguarded(reason, Some(Remedy::Access)).with_acl_command(true);
    }

    unguarded(clean(&account.redact(reason), 80), None)
}

/// Returns the fault of a server on which the failover guard cannot work.
fn unguarded(reason: impl Into<Message>, remedy: Option<Remedy>) -> NodeFault {
    let reason = reason.into();
    let mut message = Message::new(reason.cause())
        .preceded_by("the failover guard cannot work here: ")
        .with_fix(
            "with ?failover=off in the URL, locks work, but two clients may hold the same lock \
             after a failover",
        );
    // The reason's own fix comes last, because it may be a command to copy.
    if let Some(fix) = reason.fix() {
        message.push_fix(fix);
    }

    NodeFault::refused_with(UNGUARDED, &message).with_remedy(remedy.unwrap_or(Remedy::Node))
}

/// Reads the only setting in a reply to `CONFIG GET`. `None` if the server does not show it.
pub(crate) fn parse_setting(reply: &Value) -> Option<u32> {
    let Value::Array(parts) = reply else {
        return None;
    };
    let Value::Text(text) = parts.get(1)? else {
        return None;
    };
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// After this long, the script must run again before a grant or an extension.
const CHECKED_EVERY: Duration = SECOND;

const SECOND: Duration = Duration::from_secs(1);

/// The code of the script's error if the server lacks what it needs.
const UNGUARDED: &str = "UNGUARDED";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resharding::Primary;

    #[test]
    fn only_the_script_s_refusal_shows_which_server_is_a_replica() {
        let predecessors = Arc::<Predecessors>::default();
        let endpoint = Endpoint::Unix("/nowhere".into());
        let epoch = PrimaryEpoch::new(MARKER.to_owned(), Duration::ZERO, endpoint, predecessors);
        epoch.record_refresh(
            &reply("aa:bb:0 1", Duration::from_secs(60)),
            NodeClock::now(),
        );
        epoch.record_sight(NodeClock::now());
        let is_demoted_after = |refusal: &str| {
            epoch.record_replica(&ErrorReply::new(refusal));
            epoch.predecessor().unwrap().observed().demoted.is_some()
        };
        assert!(!is_demoted_after(
            "READONLY You can't write against a read only replica."
        ));
        assert!(!is_demoted_after(
            "READONLY this server is a replica, with the run id cc"
        ));
        assert!(is_demoted_after(
            "READONLY this server is a replica, with the run id aa"
        ));
    }

    #[test]
    fn a_predecessor_is_found_only_by_both_its_run_and_its_history() {
        let epoch = epoch(Duration::ZERO);
        let known = Predecessors::default();
        known.record_sight(&epoch, b"aa:bb:0 1", NodeClock::now());

        let found = [("aa", "bb"), ("aa", "cc"), ("cc", "bb")].map(|(run, history)| {
            let (run, history) = (run.into(), history.into());
            known.find(&Primary { run, history }).is_some()
        });

        assert_eq!(found, [true, false, false]);
    }

    impl PrimaryEpoch {
        pub(crate) fn with_old_marker(text: &str) -> Self {
            let epoch = epoch(Duration::ZERO);
            let reply = Value::Array(vec![Value::Text(text.into()), Value::Int(1_000_000)]);
            epoch.record_refresh(&reply, NodeClock::now());
            epoch
        }
    }

    fn epoch(cut_off: Duration) -> PrimaryEpoch {
        PrimaryEpoch::new(
            MARKER.into(),
            cut_off,
            Endpoint::Tcp {
                host: String::new(),
                port: 0,
            },
            Arc::default(),
        )
    }

    fn reply(text: &str, age: Duration) -> Value {
        let micros = i64::try_from(age.as_micros()).unwrap();
        Value::Array(vec![Value::Text(text.into()), Value::Int(micros)])
    }

    fn get(text: &str) -> Result<Value, NodeFault> {
        Ok(Value::Text(text.into()))
    }

    #[test]
    fn only_the_known_marker_counts_and_a_former_primary_s_time_does_not() {
        let epoch = epoch(Duration::from_secs(5));
        assert_eq!(
            (epoch.uptime(), epoch.is_confirmed_by(&get("a 1"))),
            (Uptime::Unknown, false)
        );
        assert!(epoch.present().contested().is_some());

        epoch.record_refresh(&reply("a 1", Duration::from_secs(60)), NodeClock::now());
        assert!(
            epoch.is_confirmed_by(&get("a 1"))
                && !epoch.is_confirmed_by(&get("b 2"))
                && !epoch.is_stale()
        );
        assert!(
            !epoch.is_confirmed_by(&Ok::<_, NodeFault>(Value::Nil)),
            "the server has lost it"
        );
        assert!(
            matches!(epoch.uptime(), Uptime::AtLeast(uptime) if uptime >= Duration::from_secs(55))
        );
        assert_eq!(epoch.present().contested(), None);

        epoch.record_refresh(&reply("b 2", Duration::from_secs(1)), NodeClock::now());
        assert!(
            matches!(epoch.uptime(), Uptime::Contested(left) if left <= Duration::from_secs(4))
        );
        assert!(epoch.present().contested().unwrap() <= Duration::from_secs(4));
    }

    #[tokio::test]
    async fn a_former_primary_may_go_on_for_two_seconds_more_than_its_replicas_may_be_silent() {
        let shown = Value::Array(
            ["min-replicas-max-lag", "1"]
                .map(|text| Value::Text(text.into()))
                .into(),
        );
        let cut_off = configured_cut_off(
            |_| std::future::ready(Ok(shown.clone())),
            false,
            false,
            &Account::default(),
        )
        .await;
        assert_eq!(cut_off.unwrap(), Duration::from_secs(3));
    }

    #[test]
    fn a_marker_is_as_old_as_before_if_only_its_counter_differs() {
        let epoch = epoch(Duration::ZERO);
        epoch.record_refresh(&reply("a:1 7", Duration::from_secs(60)), NodeClock::now());
        // This reply was faster, so the marker seems to be older.
        epoch.record_refresh(&reply("a:0 7", Duration::from_secs(61)), NodeClock::now());
        assert!(epoch.is_confirmed_by(&get("a:0 7")) && !epoch.is_stale());
        assert!(epoch.present().age < Duration::from_secs(61));
    }

    #[test]
    fn the_predecessor_is_the_last_primary_that_was_seen() {
        let epoch = epoch(Duration::ZERO);
        for (marker, age) in [("aa:bb:0 1", 60), ("cc:dd:0 2", 30)] {
            epoch.record_refresh(&reply(marker, Duration::from_secs(age)), NodeClock::now());
            epoch.record_sight(NodeClock::now());
            assert_eq!(epoch.predecessor().unwrap().marker, marker.as_bytes());
        }
    }

    #[test]
    fn a_reply_that_is_handled_late_brings_no_older_marker_back() {
        let epoch = epoch(Duration::ZERO);
        epoch.record_refresh(&reply("b 2", Duration::ZERO), NodeClock::now());
        epoch.record_refresh(&reply("a 1", Duration::from_secs(60)), NodeClock::now());
        assert!(
            matches!(epoch.uptime(), Uptime::AtLeast(uptime) if uptime < Duration::from_secs(1))
        );
        assert!(epoch.is_confirmed_by(&get("b 2")));
        epoch.record_refresh(&Value::Nil, NodeClock::now());
        assert_eq!((epoch.uptime(), epoch.is_stale()), (Uptime::Unknown, true));
    }
}
