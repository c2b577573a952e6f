//! Decides whether a connection keeps the *ledger*, and then chooses the variant of each script.
//!
//! The ledger is a copy of each lease in one key without an expiry, from which a script puts an evicted
//! lease back (protocol §5). `scripts/lib/ledger.lua` has its format.

use super::client::{Command, Reply};
use super::info::{ServerInfo, field};
use super::keys::Key;
use super::scripts::{self, Script};
use super::slots::{slot_of, slot_tag};

/// The ledger of a server that is not in a cluster. The scripts have this name too.
pub(crate) const SHARED_KEY: &str = "{}:redsync:ledger";

/// Matches that key, and the ledgers of a cluster's slots.
pub(crate) const KEY_PATTERN: &str = "{*}:redsync:ledger";

/// Whether the client keeps a ledger on a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Ledger {
    /// The server does not evict.
    #[default]
    Unneeded,
    /// One for all locks of the database.
    Shared,
    /// One for each slot of a cluster.
    PerSlot,
    /// As `Shared`, behind a proxy that has not answered the [question](Self::question). Each script
    /// finds out whether it can use the ledger.
    Untested,
    /// The user lacks a command for it, or its key.
    Denied { lacks_key: bool },
    /// The server cannot keep it.
    Refused,
}

impl Ledger {
    /// Returns the command whose reply [`choose`](Self::choose) needs, for the greeting.
    pub(crate) fn question() -> Command {
        scripts::LEDGER_ACCESS.read_only_call().arg(SHARED_KEY)
    }

    /// Returns the same in a form that Redis 6 understands, unless the server seems to need no ledger.
    pub(crate) fn second_question(info: Option<&ServerInfo>, stats: &str) -> Option<Command> {
        let may_need = info.is_none_or(|info| {
            info.product.has_code_of_redis() && (info.may_evict || has_evicted(stats))
        });
        may_need.then(|| scripts::LEDGER_ACCESS.by_source(&[]).arg(SHARED_KEY))
    }

    /// `info` is `None` if the server refuses INFO. `stats` is the reply to `INFO stats`, or empty.
    ///
    /// SAFETY RULE (protocol §5): a ledger stays in use while it may have the only copy of a lease, even
    /// if the server no longer evicts. A cluster has too many ledgers to ask, so there any eviction counts.
    pub(crate) fn choose(
        info: Option<&ServerInfo>,
        is_cluster: bool,
        stats: &str,
        answer: Option<&Reply>,
    ) -> Self {
        if info.is_some_and(|info| !info.product.has_code_of_redis()) {
            return Self::Refused;
        }

        let may_evict = info.is_none_or(|info| info.may_evict);
        let word = match answer {
            Some(Reply::Array(words)) => words.get(usize::from(is_cluster)),
            _ => None,
        };
        let word = match word {
            Some(Reply::Text(word)) => word.as_slice(),
            _ if !may_evict => return Self::Unneeded,
            _ if !is_cluster => return Self::Untested,
            _ => b"refused",
        };
        match word {
            b"command denied" => Self::Denied { lacks_key: false },
            b"key denied" => Self::Denied { lacks_key: true },
            b"refused" => Self::Refused,
            _ if is_cluster && (may_evict || has_evicted(stats)) => Self::PerSlot,
            _ if is_cluster => Self::Unneeded,
            b"used" => Self::Shared,
            b"empty" if may_evict => Self::Shared,
            b"empty" => Self::Unneeded,
            _ => Self::Refused,
        }
    }

    pub(crate) const fn is_kept(self) -> bool {
        matches!(self, Self::Shared | Self::PerSlot | Self::Untested)
    }

    /// Returns true if the client is known to be able to keep the ledger.
    pub(crate) const fn works(self) -> bool {
        matches!(self, Self::Unneeded | Self::Shared | Self::PerSlot)
    }

    /// Returns the variant of `script` for this server.
    #[inline]
    pub(crate) fn script(self, script: &'static Script) -> &'static Script {
        if self.is_kept() {
            script.with_ledger().unwrap_or(script)
        } else {
            script
        }
    }

    /// Returns the call of that variant on `keys`. The caller adds the arguments.
    pub(crate) fn call(
        self,
        script: &'static Script,
        keys: &[Key<'_>],
        by_source: bool,
    ) -> Command {
        let variant = self.script(script);
        let call = if by_source {
            Script::by_source
        } else {
            Script::by_hash
        };
        if self != Self::PerSlot || script.with_ledger().is_none() {
            return call(variant, keys);
        }

        // A cluster must know this key. Otherwise a script could create it on the member that imports
        // the slot, and the migration would fail with BUSYKEY.
        let tag = slot_tag(slot_of(keys[0].concat().as_bytes()));
        call(
            variant,
            &[keys, &[["{", &tag, "}:redsync:ledger"]]].concat(),
        )
    }
}

/// Returns true if a reply to INFO counts any evicted key.
pub(crate) fn has_evicted(stats: &str) -> bool {
    field(stats, "evicted_keys").is_some_and(|count| count != "0")
}
