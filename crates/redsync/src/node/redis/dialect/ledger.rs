//! Decides whether a connection keeps the *ledger*, and builds each call of a script that touches leases.
//!
//! The ledger is a copy of each lease in one key without an expiry, from which a script puts an evicted
//! lease back (protocol §5). `scripts/lib/ledger.lua` has its format.

use super::client::{Command, Reply};
use super::faults::is_command_refusal;
use super::info::{field, is_cluster_mode};
use super::keys::Key;
use super::product::Product;
use super::risky_settings;
use super::scripts::{self, LeaseScript, Script};
use super::slots::{slot_of, slot_tag};
use crate::node::NodeFault;

/// Whether the client keeps a ledger on a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Ledger {
    /// The server does not evict.
    #[default]
    Unneeded,
    /// The same, but a ledger with expired members is left. The client removes it.
    Expired,
    /// The server may evict.
    Kept(Scope),
    /// As `Kept`, behind a proxy that has not answered the [question](Self::question). Each script
    /// finds out whether it can use the ledger.
    Untested,
    /// The server no longer evicts. Scripts keep the ledger's entries until their leases end, and add none.
    Draining(Scope),
    /// The user may read the ledger, but not write it.
    ReadOnly(Scope),
    /// The user lacks another command for it, or its key.
    Denied { lacks_key: bool },
    /// The server cannot keep it.
    Refused,
}

/// Which locks share a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Database,
    /// In a cluster.
    Slot,
}

impl Ledger {
    /// Returns the command whose reply [`choose`](Self::choose) needs. `keys` only choose the server.
    pub(crate) fn question(keys: &[Key<'_>]) -> Command {
        with_ledgers(scripts::LEDGER_ACCESS.read_only_call(keys))
    }

    /// Decides by what the `server` shows, and by its `answer` to the [question](Self::question) on `keys`.
    /// Redis 6 refuses that, so `ask` may get another form of it.
    ///
    /// SAFETY RULE (protocol §5): a ledger stays in use while it may have the only copy of a lease, even
    /// if the server no longer evicts. A cluster has too many ledgers to ask, so there any eviction counts.
    pub(crate) async fn choose<F: Future<Output = Result<Reply, NodeFault>>>(
        server: Eviction,
        answer: Option<Reply>,
        keys: &[Key<'_>],
        ask: impl FnOnce(Command) -> F,
    ) -> Result<Self, NodeFault> {
        let Eviction {
            is_possible,
            has_happened,
            scope,
            ..
        } = server;
        if !server.has_code_of_redis {
            return Ok(Self::Refused);
        }

        let may_have_lost_keys = server.may_have_lost_keys();
        let answer = match answer {
            None if may_have_lost_keys => {
                match ask(with_ledgers(scripts::LEDGER_ACCESS.by_source(keys))).await {
                    Err(fault) if !is_command_refusal(&fault) => return Err(fault),
                    answer => answer.ok(),
                }
            }
            answer => answer,
        };
        let word = match &answer {
            Some(Reply::Array(words)) => words.get(scope as usize),
            _ => None,
        };
        let word = match (word, scope) {
            (Some(Reply::Text(word)), _) => word.as_slice(),
            _ if !is_possible => return Ok(Self::Unneeded),
            (_, Scope::Database) => return Ok(Self::Untested),
            (_, Scope::Slot) => b"refused",
        };

        Ok(match (word, scope) {
            (b"read only", _) if may_have_lost_keys => Self::ReadOnly(scope),
            (b"read only" | b"command denied", _) => Self::Denied { lacks_key: false },
            (b"key denied", _) => Self::Denied { lacks_key: true },
            (b"refused", _) | (b"unreachable", Scope::Database) => Self::Refused,
            _ if is_possible => Self::Kept(scope),
            (_, Scope::Slot) if has_happened => Self::Draining(scope),
            (b"used", Scope::Database) => Self::Draining(scope),
            (b"expired", Scope::Database) => Self::Expired,
            _ => Self::Unneeded,
        })
    }

    /// Returns the scope of the ledger that scripts read, if they read one.
    pub(crate) const fn scope(self) -> Option<Scope> {
        match self {
            Self::Kept(scope) | Self::Draining(scope) | Self::ReadOnly(scope) => Some(scope),
            Self::Untested => Some(Scope::Database),
            Self::Unneeded | Self::Expired | Self::Denied { .. } | Self::Refused => None,
        }
    }

    /// Returns true if only scripts may change leases.
    pub(crate) const fn is_kept(self) -> bool {
        matches!(self, Self::Kept(_) | Self::Untested | Self::Draining(_))
    }

    /// Returns true if the client is known to be able to keep the ledger.
    pub(crate) const fn works(self) -> bool {
        matches!(
            self,
            Self::Unneeded | Self::Expired | Self::Kept(_) | Self::Draining(_)
        )
    }

    /// Returns whether the user lacks the ledger's key, if the user lacks any permission for it.
    pub(crate) const fn denial(self) -> Option<bool> {
        match self {
            Self::Denied { lacks_key } => Some(lacks_key),
            Self::ReadOnly(_) => Some(false),
            _ => None,
        }
    }

    /// Returns the call of `script` on `keys`, in the variant for this server. The caller adds the arguments.
    pub(crate) fn call(self, script: &LeaseScript, keys: &[Key<'_>], by_source: bool) -> Command {
        let (variant, scope) = self.variant(script);
        let call = if by_source {
            Script::by_source
        } else {
            Script::by_hash
        };
        if scope != Some(Scope::Slot) {
            return call(variant, keys);
        }

        // A cluster must know this key. Otherwise a script could create it on the member that imports
        // the slot, and the migration would fail with BUSYKEY.
        let tag = slot_tag(slot_of(keys[0].concat().as_bytes()));
        call(variant, &[keys, &[["{", &tag, key!()]]].concat())
    }

    /// Returns the command that loads that variant.
    pub(crate) fn load(self, script: &LeaseScript) -> Command {
        self.variant(script).0.load()
    }

    /// Returns the start of a batch, which a cluster never gets.
    pub(crate) fn begin_batch(self, by_source: bool) -> Command {
        self.variant(&scripts::BATCH).0.head(by_source)
    }

    /// Returns the command that removes a part of an [expired](Self::Expired) ledger. It answers 1 if more
    /// may be left.
    pub(crate) fn sweep() -> Command {
        scripts::LEDGER_SWEEP.by_source(&[[DATABASE_KEY, "", ""]])
    }

    #[inline]
    fn variant(self, script: &LeaseScript) -> (&Script, Option<Scope>) {
        let scope = self
            .scope()
            .filter(|_| self.is_kept() || script.only_reads());
        let first = if matches!(self, Self::Draining(_)) {
            DRAINING
        } else {
            0
        };
        let prelude = scope.map(|scope| first + scope as usize);
        (script.variant(prelude), scope)
    }
}

/// What a server's INFO shows about eviction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Eviction {
    /// False if it shows that it has no memory limit, or the policy `noeviction`.
    is_possible: bool,
    has_happened: bool,
    has_code_of_redis: bool,
    scope: Scope,
}

impl Eviction {
    /// The sections of INFO for [`read`](Self::read).
    pub(crate) const SECTIONS: [&str; 3] = ["server", "memory", "stats"];

    /// Reads those sections. `info` is empty if the server has refused them, by `refusal` if that is known.
    pub(crate) fn read(info: &str, refusal: Option<&NodeFault>) -> Self {
        // This is how miniredis refuses. It never evicts, and a test that advances its clock shortens only
        // the TTLs, so a ledger would bring expired locks back.
        let is_miniredis = refusal.is_some_and(|fault| {
            let said = fault.to_string();
            said.contains("section") && said.contains("is not supported")
        });
        Self {
            is_possible: !is_miniredis && risky_settings::may_evict(info),
            has_happened: has_evicted(info),
            has_code_of_redis: Product::from_info(info).has_code_of_redis(),
            scope: if is_cluster_mode(info) {
                Scope::Slot
            } else {
                Scope::Database
            },
        }
    }

    pub(crate) const fn may_have_lost_keys(self) -> bool {
        self.is_possible || self.has_happened
    }

    /// Takes the server for a member of a cluster if it has said so in another way.
    pub(crate) const fn in_cluster(mut self, is_cluster: bool) -> Self {
        if is_cluster {
            self.scope = Scope::Slot;
        }
        self
    }
}

/// Returns true if a reply to INFO counts any evicted key.
pub(crate) fn has_evicted(stats: &str) -> bool {
    field(stats, "evicted_keys").is_some_and(|count| count != "0")
}

/// Adds the arguments of `access.lua`, in the order of [`Scope`].
fn with_ledgers(call: Command) -> Command {
    call.arg(DATABASE_KEY).arg(key!("0"))
}

/// Expands to the ledger's key with this hash tag, or without one to what follows the tag.
macro_rules! key {
    () => {
        "}:redsync:ledger"
    };
    ($tag:literal) => {
        concat!("{", $tag, key!())
    };
}
use key;

/// The ledger of a server that is not in a cluster.
pub(crate) const DATABASE_KEY: &str = key!("");

/// Matches that key, and the ledgers of a cluster's slots.
pub(crate) const KEY_PATTERN: &str = key!("*");

/// The first line of each variant with the ledger: for each [`Scope`], and then the same while it drains.
/// A database's ledger is not a declared key, because a proxy would look for it on another shard.
pub(super) const PRELUDES: [&str; 4] = [
    concat!("local LEDGER, IS_DRAINING = '", key!(""), "', false\n"),
    LEDGER_IS_LAST_KEY,
    concat!("local LEDGER, IS_DRAINING = '", key!(""), "', true\n"),
    "local LEDGER, IS_DRAINING = table.remove(KEYS), true; KEYS.have_own_ledger = true\n",
];
pub(super) const LEDGER_IS_LAST_KEY: &str =
    "local LEDGER, IS_DRAINING = table.remove(KEYS), false; KEYS.have_own_ledger = true\n";

/// The index of the first prelude for a ledger that drains.
const DRAINING: usize = 2;
