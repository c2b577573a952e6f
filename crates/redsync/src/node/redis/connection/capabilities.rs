//! Tracks the capabilities of the server behind one connection: which fast paths the client may use
//! there.
//!
//! SAFETY RULE (protocol §5): the fast paths assume a direct connection to a genuine Redis or
//! Valkey. A proxy may send a batch to the wrong shard, or report no receivers for a message that
//! it does deliver. So these paths need proof. Any other server gets `SET NX PX`, one script per
//! lock, and pushes that the waiter confirms.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize};

use super::handshake::HandshakeMode;
use super::lost_scripts::LostScripts;
use crate::node::redis::dialect::info::{DeleteIf, ServerInfo};
use crate::node::redis::dialect::ledger::Ledger;
use crate::node::redis::dialect::slots::field_value;
use crate::node::redis::wire::Value;
use crate::protocol::Pattern;
use crate::sync::Mutex;

/// What one connection may use.
#[derive(Debug, Default)]
pub(crate) struct Capabilities {
    // Facts, which are fixed once the connection is open.
    /// True if the server has proved to be a genuine Redis or Valkey: it speaks RESP3, names itself
    /// in HELLO, and shows its run id, uptime and replication id in INFO. Proxies and compatible
    /// servers lack at least one of these, or name their own product in INFO.
    pub(crate) is_genuine: bool,
    pub(crate) is_cluster: bool,
    /// False if the server cannot notify the client.
    pub(crate) has_pushes: bool,
    /// True if the server does not know SCRIPT. The client then sends each script's source.
    pub(crate) needs_sources: bool,
    /// True if the server's scripts ignore `min-replicas-to-write`; see `lax_servers`.
    pub(crate) has_lax_scripts: bool,
    /// True if the scripts ignore `min-replicas-to-write` and the server has it set. Batches and
    /// pushes then grant nothing, because no check follows them. If the option is set later, the
    /// first refusal replaces the connection.
    pub(crate) checks_each_grant: bool,
    /// The server's own command to delete a key that has a certain value, if it has one.
    pub(crate) delete_if: Option<DeleteIf>,
    pub(crate) ledger: Ledger,
    pub(super) handshake: HandshakeMode,
    /// How many things it lacks for a reason that may pass: each step by which the handshake was
    /// reduced, the pushes, and the proof that the server is genuine.
    pub(super) flaws: u8,

    // Probes, which run when their capability is needed.
    /// Whether `SET` with both `NX` and `GET` returns the value of a key that exists. Redis 6
    /// refuses it. miniredis 2.30 returns nil, which would mean a grant. The connection's first
    /// acquisition tests it.
    pub(crate) set_get: ProbedCapability,
    /// Whether one script reaches all keys; see `ops::batch`. The fallback is to acquire a fenced
    /// lock by a request of its own.
    pub(crate) unsharded: DeferredProbe,
    /// Whether one script reaches all keys with one hash tag; see `ops::holders`. The fallback is
    /// to read a semaphore's slot by a request of its own.
    pub(crate) keeps_hash_tags: DeferredProbe,
    /// Whether `PUBLISH` in a script counts every client that receives the message. If not, the
    /// script may withdraw a grant that the waiter has already received. The first subscription
    /// tests it. In a cluster, the channel is in the lock's slot, so no test is needed.
    pub(crate) counts_receivers: Arc<ProbedCapability>,
    /// True if the probe of `counts_receivers` has failed only because the user may not use the
    /// probe's keys.
    pub(crate) is_echo_denied: AtomicBool,

    // What the client learns while it uses the connection.
    /// True if the server was a replica when the client last read its role, unless the URL has
    /// `failover=off`.
    pub(crate) was_replica: AtomicBool,
    /// The lock names that need no permission check on this server.
    pub(crate) permitted_names: Mutex<PermittedNames>,
    pub(crate) lost_scripts: LostScripts,
}

impl Capabilities {
    /// Returns the defaults, for a server without an open connection.
    #[inline(never)]
    pub(crate) fn unknown() -> Self {
        Self::default()
    }

    /// Derives a server's capabilities from its replies to HELLO and INFO.
    pub(crate) fn from_replies(hello: Option<&Value>, server_info: Option<&ServerInfo>) -> Self {
        let field = |name| {
            hello
                .and_then(|hello| field_value(hello, name))
                .map(Vec::as_slice)
        };
        let says_cluster = field("mode") == Some(b"cluster");
        let is_genuine = matches!(field("server"), Some(b"redis" | b"valkey"))
            && server_info.is_some_and(|server_info| {
                server_info.product.has_code_of_redis()
                    && server_info.facts.is_complete()
                    && server_info.facts.is_cluster == says_cluster
            });

        let counts_receivers = Arc::new(ProbedCapability::untested_if(is_genuine));
        if says_cluster {
            counts_receivers.settle(true);
        }

        let lax = server_info.filter(|it| it.facts.is_complete() && it.has_lax_scripts);
        Self {
            counts_receivers,
            is_echo_denied: AtomicBool::new(false),
            permitted_names: Mutex::default(),
            lost_scripts: LostScripts::default(),
            is_genuine,
            is_cluster: server_info
                .map_or(says_cluster, |server_info| server_info.facts.is_cluster),
            has_pushes: hello.is_some(),
            ledger: Ledger::Unneeded,
            handshake: HandshakeMode::Full,
            flaws: 0,
            needs_sources: false,
            has_lax_scripts: lax.is_some(),
            checks_each_grant: lax.is_some_and(|it| it.needs_replicas),
            was_replica: AtomicBool::new(false),
            delete_if: server_info
                .filter(|_| is_genuine)
                .and_then(|server_info| server_info.delete_if),
            set_get: ProbedCapability::untested_if(is_genuine),
            unsharded: DeferredProbe::untested_if(is_genuine && !says_cluster),
            keeps_hash_tags: DeferredProbe::untested_if(is_genuine),
        }
    }

    /// Records whether the connection keeps the ledger. Only scripts may change leases then.
    pub(super) fn set_ledger(&mut self, ledger: Ledger) {
        self.ledger = ledger;
        if ledger.is_kept() {
            self.delete_if = None;
        }
    }

    /// Records the reply to the probe of `counts_receivers`, which has followed a subscription.
    pub(super) fn record_echo(&self, echo: &Value) {
        if let Value::Error(error) = echo
            && error.code() == "NOPERM"
            && error.details().contains("key")
        {
            self.is_echo_denied.store(true, Relaxed);
        }
        self.counts_receivers
            .settle(matches!(echo, Value::Int(1..)));
    }

    /// True if one script may serve several locks, and a release may do without a script.
    pub(crate) const fn has_all_keys(&self) -> bool {
        self.is_genuine && !self.is_cluster
    }
}

/// A capability that must be tested in use, even on a server that seems genuine.
#[derive(Debug, Default)]
pub(crate) struct ProbedCapability(AtomicU8);

/// The state of a capability's test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The server lacks the capability, or is not trusted to have it.
    Failed,
    /// Not tested yet.
    Untested,
    /// A caller is running the test.
    Running,
    /// The test has passed.
    Passed,
}

impl ProbedCapability {
    pub(crate) const fn untested_if(may_hold: bool) -> Self {
        Self(AtomicU8::new(if may_hold {
            Probe::Untested
        } else {
            Probe::Failed
        } as u8))
    }

    pub(crate) fn get(&self) -> Probe {
        [
            Probe::Failed,
            Probe::Untested,
            Probe::Running,
            Probe::Passed,
        ][usize::from(self.0.load(Relaxed))]
    }

    /// Returns true for the first caller, which then runs the test.
    pub(crate) fn begin(&self) -> bool {
        self.0
            .compare_exchange(
                Probe::Untested as u8,
                Probe::Running as u8,
                Relaxed,
                Relaxed,
            )
            .is_ok()
    }

    /// Ends a running test without a result, so that a later caller runs it again.
    pub(crate) fn reopen(&self) {
        _ = self.0.compare_exchange(
            Probe::Running as u8,
            Probe::Untested as u8,
            Relaxed,
            Relaxed,
        );
    }

    /// Records the result. The first one is final.
    pub(crate) fn settle(&self, holds: bool) {
        let result = if holds { Probe::Passed } else { Probe::Failed } as u8;
        let is_open = |probe| probe == Probe::Untested as u8 || probe == Probe::Running as u8;
        _ = self
            .0
            .try_update(Relaxed, Relaxed, |probe| is_open(probe).then_some(result));
    }
}

/// A probe that takes many requests. It waits until the client has used the slower fallback so often
/// that the probe pays off.
#[derive(Debug, Default)]
pub(crate) struct DeferredProbe {
    pub(crate) probe: ProbedCapability,
    /// How often the client has used the fallback.
    pub(crate) fallbacks: AtomicUsize,
}

impl DeferredProbe {
    const fn untested_if(may_hold: bool) -> Self {
        Self {
            probe: ProbedCapability::untested_if(may_hold),
            fallbacks: AtomicUsize::new(0),
        }
    }
}

/// The patterns of lock names that one server permits, as far as the client has learned them.
#[derive(Debug, Default)]
pub(crate) struct PermittedNames {
    /// For names without and with a hash tag, whose keys have different forms.
    pub(crate) patterns: [Vec<Pattern>; 2],
    /// How many names have needed a check.
    pub(crate) checks: u64,
    /// How often the client has asked for a pattern.
    pub(crate) queries: u32,
    pub(crate) is_querying: bool,
}
