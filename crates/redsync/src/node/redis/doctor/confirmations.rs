//! Checks whether a primary has the replicas that `?replicas=N` asks for, and one to spare. Also checks
//! the replicas that an at-most-once job awaits, if `INFO` does not show them.

use std::time::Duration;

use tokio::time::timeout;

use super::finding::{Finding, Severity};
use crate::node::fault::UNREPLICATED;
use crate::node::redis::connection::data_loss::confirmation::await_replicas;
use crate::node::redis::dialect::info::field;
use crate::node::redis::dialect::replication::Replication;
use crate::node::redis::route::Route;
use crate::node::replica_wait::{REPLICATION_TIME, ReplicaWait};
use crate::protocol::LockName;

pub(super) fn check_replicas(info: &str, needed: u32) -> Option<Finding> {
    let count: u32 = field(info, "connected_slaves")?.parse().ok()?;
    if count < needed {
        let message = format!(
            "only {count} of {needed} replicas follow it, so no lease counts (replicas={needed})"
        );
        let finding = Finding::new(Severity::Error, "too_few_replicas", message);
        return Some(finding.with_fix("start the other replicas"));
    }

    (count == needed && needed > 0).then(|| {
        let message = format!(
            "replicas={needed} needs every replica, so it can neither grant nor renew a lock while one \
             is missing, as after a failover"
        );
        Finding::new(Severity::Note, "no_spare_replica", message).with_fix(
            "add a replica, if you accept that one without the latest leases may then take over",
        )
    })
}

/// Combines the result of [`check_replicas`] for each primary of a cluster, by its address. Too few
/// replicas are an error only if no shard can grant a lock.
pub(super) fn check_shards(shards: Vec<(String, Option<Finding>)>) -> Vec<Finding> {
    let severities = shards
        .iter()
        .map(|(_, it)| it.as_ref().map(|it| it.severity));
    let severity = severities.min().flatten().unwrap_or(Severity::Note);

    let mut groups: Vec<(Vec<String>, Finding)> = Vec::new();
    for (address, finding) in shards {
        match groups
            .iter_mut()
            .find(|(_, it)| Some(it) == finding.as_ref())
        {
            Some((addresses, _)) => addresses.push(address),
            None => groups.extend(finding.map(|it| (vec![address], it))),
        }
    }
    let combine = |(addresses, finding): (Vec<String>, Finding)| Finding {
        severity,
        message: format!("{}: {}", addresses.join(", "), finding.message),
        ..finding
    };
    groups.into_iter().map(combine).collect()
}

/// Finds a placeholder that stops at-most-once jobs, or a replica that `?replicas=0` denies.
pub(super) async fn check_job_replicas(
    route: &Route,
    name: &LockName,
    info: &str,
) -> Option<Finding> {
    let server = route.server(name).await.ok()??;
    let replication = Replication::parse(info);
    if server.address().has_no_replica {
        let has_real_replica = replication.replicas.iter().any(|it| !it.is_placeholder);
        return has_real_replica.then(|| {
            let message = "it has a replica, but no at-most-once job awaits that, so a failover \
                           could repeat such a job";
            Finding::new(Severity::Warning, "unawaited_replica", message)
                .with_fix("remove replicas=0 from the URL")
        });
    }
    if !replication.has_placeholder() || route.needs_replicas() {
        return None;
    }

    // Only the job's own probe shows whether a replica stands behind the placeholder.
    let probe = ReplicaWait {
        limit: REPLICATION_TIME,
        is_probe: true,
    };
    let probing = probe.scope(await_replicas(&server, name));
    let fault = timeout(PROBE_TIMEOUT, probing).await.ok()?.err()?;
    (fault.code() == Some(UNREPLICATED)).then(|| {
        let message = "it lists a replica that confirms no write, so no at-most-once job starts";
        Finding {
            fix: fault.message().fix().map(str::to_owned),
            ..Finding::new(Severity::Note, "unconfirmed_jobs", message)
        }
    })
}

/// A `WAIT` that gets no answer must leave time for the other checks.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_few_replicas_are_an_error_only_if_no_shard_has_enough() {
        for (counts, needed, expected) in [
            ([0, 0], 0, ""),
            ([3, 3], 2, ""),
            ([2, 2], 2, "Note no_spare_replica"),
            ([1, 3], 2, "Note too_few_replicas"),
            ([1, 2], 2, "Note too_few_replicas, Note no_spare_replica"),
            ([1, 1], 2, "Error too_few_replicas"),
        ] {
            let check = |count| check_replicas(&format!("connected_slaves:{count}"), needed);
            let found = check_shards(counts.map(|count| (String::new(), check(count))).into());
            let found: Vec<_> = found
                .iter()
                .map(|it| format!("{:?} {}", it.severity, it.kind))
                .collect();
            assert_eq!(found.join(", "), expected, "{counts:?}");
        }
    }
}
