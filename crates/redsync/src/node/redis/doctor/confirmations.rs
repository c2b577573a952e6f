//! Checks whether a primary has the replicas that `?replicas=N` asks for, and one to spare.

use super::finding::{Finding, Severity};
use crate::node::redis::dialect::info::field;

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
