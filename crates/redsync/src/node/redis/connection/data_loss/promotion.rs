//! Judges from a server's INFO whether it was promoted (protocol §10).
//!
//! No field says so. A promotion begins a new replication history, but so do a restart from a snapshot and a
//! backup. The counts of the commands that change a role tell these apart, unless they are hidden or were reset.

use crate::node::redis::dialect::info::{ServerInfo, command_counts, field};

/// Returns true if a `later` reply to `INFO all` comes from the same process, and shows no call of
/// `REPLICAOF`, `SLAVEOF` or `FAILOVER` since.
pub(crate) fn has_kept_role(earlier: &ServerInfo, later: &str) -> bool {
    field(later, "run_id") == Some(earlier.run_id())
        && earlier.facts.has_kept_role(command_counts(later).as_ref())
}

/// Returns true if the server's reply to `INFO stats` proves that this process has followed no other.
///
/// The proof is that it has had no input from replication. But neither has a replica that was promoted before it
/// synchronised, so the counts of commands must rule that out. Only a process that starts as a primary restores a backlog.
pub(super) fn was_never_replica(info: &ServerInfo, stats: &str) -> bool {
    let Some(counts) = info
        .facts
        .command_counts
        .as_ref()
        .filter(|it| it.last_reset.is_none())
    else {
        return false;
    };
    // The calls of REPLICAOF, SLAVEOF and FAILOVER.
    let was_not_promoted = match counts.role_changes {
        // Without a command, only a cluster can promote it.
        [0, 0, 0] => info.has_backlog || !info.facts.is_cluster,
        // A process that has started as a primary needs two commands, to be demoted and promoted.
        [1, 0, 0] | [0, 1, 0] | [0, 0, 1] => info.has_backlog,
        _ => false,
    };
    was_not_promoted && field(stats, "total_net_repl_input_bytes") == Some("0")
}

/// Returns true if the server cannot have lost the trace of a promotion.
pub(super) fn would_show_any_promotion(info: &str) -> bool {
    let was_never_a_replica = field(info, "total_net_repl_input_bytes") == Some("0");
    let never_had_a_backlog = field(info, "master_repl_offset") == Some("0");
    let has_its_first_backlog = field(info, "repl_backlog_first_byte_offset") == Some("1");
    was_never_a_replica || never_had_a_backlog || has_its_first_backlog
}

/// Returns true if the command statistics show a `CLUSTER FAILOVER` that has not failed.
pub(super) fn has_accepted_failover(stats: &str) -> bool {
    let line = field(stats, "cmdstat_cluster|failover").unwrap_or_default();
    let count = |name| line.split(',').find_map(|part| part.strip_prefix(name));
    count("calls=").is_some_and(|calls| calls != count("failed_calls=").unwrap_or("0"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::node::TimerInstant;

    /// Reads the words of `text` as lines of INFO. They take precedence over those of a usual primary.
    fn reading(text: &str) -> ServerInfo {
        let usual =
            "run_id:a uptime_in_seconds:500 role:master master_replid:1 cmdstat_info:calls=3";
        let text = format!("{text} {usual}").replace(' ', "\r\n");
        let sections = [text.clone(), text.clone(), String::new()];
        let info = ServerInfo::read(&sections, TimerInstant::now()).unwrap();
        info.with_command_stats(&text)
    }

    #[test]
    fn a_process_without_input_was_never_a_replica_unless_its_commands_allow_that() {
        for (info, input, expected) in [
            ("", 0, true),
            ("", 90, false),
            ("redis_mode:cluster", 0, false),
            ("redis_mode:cluster repl_backlog_active:1", 0, true),
            ("cmdstat_slaveof:calls=1", 0, false),
            ("cmdstat_slaveof:calls=1 repl_backlog_active:1", 0, true),
            ("cmdstat_slaveof:calls=2 repl_backlog_active:1", 0, false),
            ("cmdstat_config|resetstat:calls=1", 0, false),
        ] {
            let stats = format!("total_net_repl_input_bytes:{input}");
            assert_eq!(
                was_never_replica(&reading(info), &stats),
                expected,
                "{info}"
            );
        }
    }

    #[test]
    fn only_a_former_replica_without_its_first_backlog_may_have_forgotten_a_promotion() {
        let shown = [
            (90, 90, 0),
            (90, 90, 91),
            (0, 90, 91),
            (90, 0, 0),
            (90, 90, 1),
        ];
        let may_have = shown.map(|(received, offset, first)| {
            !would_show_any_promotion(&format!(
                "total_net_repl_input_bytes:{received}\r\nmaster_repl_offset:{offset}\r\n\
                 repl_backlog_first_byte_offset:{first}\r\n"
            ))
        });
        assert_eq!(may_have, [true, true, false, false, false]);
    }

    #[test]
    fn a_refused_failover_is_no_promotion() {
        let is_promoted = [(1, 0), (2, 1), (1, 1)].map(|(calls, failed)| {
            has_accepted_failover(&format!(
                "cmdstat_cluster|failover:calls={calls},usec=9,rejected_calls=0,failed_calls={failed}\r\n"
            ))
        });
        assert_eq!(is_promoted, [true, true, false]);
        assert!(!has_accepted_failover("cmdstat_get:calls=1\r\n"));
    }
}
