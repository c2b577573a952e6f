//! Finds the settings in a server's INFO that put locks at risk. A connection's health warnings and
//! `doctor` both come from here, so they agree on what is serious.

use std::borrow::Cow;

use super::advice;
use super::info::{SHOWN, field, is_read_only, replica_count};
use super::ledger::Ledger;
use super::product::Product;
use crate::protocol::words::{Topic, clean};

/// One reason why a server is unfit to hold locks.
pub(crate) struct RiskySetting {
    /// The name of `doctor`'s finding.
    pub(crate) kind: &'static str,
    pub(crate) message: Cow<'static, str>,
    pub(crate) fix: Cow<'static, str>,
}

impl RiskySetting {
    pub(crate) fn in_words(&self) -> String {
        format!("{}; {}", self.message, self.fix)
    }
}

/// Returns a risk if the server is a replica.
pub(crate) fn replica(info: &str) -> Option<RiskySetting> {
    if field(info, "role") != Some("slave") {
        return None;
    }

    let primary = clean(
        field(info, "master_host").unwrap_or("another server"),
        SHOWN,
    );
    let port = field(info, "master_port").map_or_default(|port| format!(":{}", clean(port, SHOWN)));
    let effect = if is_read_only(info) {
        "and grants no locks"
    } else {
        "which does not see its locks"
    };

    let message = format!("it is a replica of {primary}{port}, {effect}").into();
    Some(RiskySetting {
        kind: "replica",
        message,
        fix: "name an independent server instead, or its primary; under Sentinel, write \
              redis+sentinel://HOST:26379/NAME"
            .into(),
    })
}

/// Finds a [`replica`], and what may let a server that grants locks lose one, or grant one twice.
pub(crate) fn risks(info: &str) -> impl Iterator<Item = RiskySetting> {
    let active_replica = (field(info, "role") == Some("active-replica")).then_some(ACTIVE_REPLICA);
    let garnet = (Product::from_info(info) == Product::Garnet).then_some(GARNET);
    [replica(info), active_replica, garnet]
        .into_iter()
        .flatten()
}

/// Returns false if the server shows that it evicts no keys.
pub(crate) fn may_evict(info: &str) -> bool {
    field(info, "maxmemory") != Some("0") && field(info, "maxmemory_policy") != Some("noeviction")
}

/// Returns the policy by which the server evicts keys, if it shows one. If a provider hides the limit,
/// there is assumed to be one.
pub(crate) fn eviction_policy(info: &str) -> Option<String> {
    let policy = field(info, "maxmemory_policy").filter(|_| may_evict(info))?;
    Some(clean(policy, SHOWN))
}

/// Returns a risk unless the `ledger` protects the locks of `user` from this `policy`.
pub(crate) fn eviction(policy: &str, ledger: Ledger, user: &str) -> Option<RiskySetting> {
    let spares_ledger = policy.starts_with("volatile-");
    if spares_ledger && ledger.works() {
        return None;
    }

    let message =
        format!("it evicts keys when its memory is full, even locks (maxmemory-policy {policy})");
    let fix = match ledger.denial() {
        Some(lacks_key) if spares_ledger => advice::permit_ledger(user, lacks_key),
        _ => advice::turn_off_eviction(),
    };
    Some(RiskySetting {
        kind: "evicts_keys",
        message: message.into(),
        fix: fix.into(),
    })
}

/// Returns true for a primary that accepts writes although its replicas are unreachable. That is
/// serious under Sentinel.
pub(crate) fn grants_when_cut_off(info: &str) -> bool {
    // The server shows this field if both min-replicas settings are above zero.
    replica_count(info) > 0 && field(info, "min_slaves_good_slaves").is_none()
}

/// Returns the risk of such a primary, which has so many `replicas`.
pub(crate) fn cut_off(replicas: Option<usize>) -> RiskySetting {
    let change = Topic::Replicas.after(&advice::require_replicas(replicas));
    RiskySetting {
        kind: CUT_OFF,
        message: "if it is cut off and replaced, it goes on granting locks".into(),
        fix: format!("use fencing tokens; or {change}").into(),
    }
}

pub(crate) const CUT_OFF: &str = "failover";

const ACTIVE_REPLICA: RiskySetting = RiskySetting {
    kind: "active_replica",
    message: Cow::Borrowed(
        "it is an active replica of KeyDB: its peers may grant the same lock, and are not \
         independent nodes",
    ),
    fix: Cow::Borrowed("lock on servers without active-replica"),
};

/// INFO does not show whether the option is set.
const GARNET: RiskySetting = RiskySetting {
    kind: "scripts_not_atomic",
    message: Cow::Borrowed(
        "Garnet's scripts are not atomic by default, so two clients may hold a lock",
    ),
    fix: Cow::Borrowed("make sure that it runs with --lua-transaction-mode"),
};
