//! Holds what a server says of itself in `INFO`, and compares two such readings.

use alloc::string::String;
use core::time::Duration;

use crate::Instant;

/// One reading of a server's identity and role. Providers and compatible servers leave out any of it.
#[derive(Clone, Debug, Default)]
pub struct ServerFacts {
    /// Changes each time the server starts. Empty if it is hidden.
    pub run_id: String,
    /// The id of the server's replication history. A promotion begins a new one, but so may `redis-cli --rdb`.
    pub replication_id: String,
    /// The id of the history before that. Zeros if there was none.
    pub former_replication_id: String,
    /// True for a replica.
    pub is_replica: bool,
    /// True for a member of a cluster.
    pub is_cluster: bool,
    /// The server has started at this time or earlier.
    pub started: Option<Instant>,
    /// `None` if the server hides its command statistics, or if the client has not asked for them.
    pub command_counts: Option<CommandCounts>,
}

impl ServerFacts {
    /// Returns true if the server reports its run id, replication id and uptime, as Redis and Valkey do.
    pub const fn is_complete(&self) -> bool {
        !self.run_id.is_empty() && !self.replication_id.is_empty() && self.started.is_some()
    }

    /// Returns true if the server was a replica before, or is a primary that restarted with its data.
    /// `INFO` does not tell the two apart.
    pub fn has_former_history(&self) -> bool {
        names_a_history(&self.former_replication_id)
    }

    /// Returns true if this is the process of an `earlier` reading, or has been its replica.
    ///
    /// Two hidden replication ids prove nothing. Two hidden run ids count as equal, because a holder could
    /// otherwise never reach such a server through a second proxy.
    pub fn shares_history_with(&self, earlier: &Self) -> bool {
        let histories = [&self.replication_id, &self.former_replication_id];
        let has_replicated = names_a_history(&earlier.replication_id)
            && histories.contains(&&earlier.replication_id);
        self.run_id == earlier.run_id || has_replicated
    }

    /// Returns true if the server's `later` counts prove that no command has changed its role since this reading.
    pub fn has_kept_role(&self, later: Option<&CommandCounts>) -> bool {
        let (Some(earlier), Some(later)) = (&self.command_counts, later) else {
            return false;
        };
        let was_reset =
            later.last_reset != earlier.last_reset || later.info_calls <= earlier.info_calls;
        !was_reset && later.role_changes == earlier.role_changes
    }

    /// Returns true if this reading and an `earlier` one come from the same process.
    pub(super) fn is_same_process(&self, earlier: &Self) -> bool {
        match (self.run_id.as_str(), self.started, earlier.started) {
            // Without a run id, only the start time tells two processes apart.
            ("", Some(one), Some(other)) => {
                let difference = one.max(other).saturating_since(one.min(other));
                earlier.run_id.is_empty() && difference < SAME_START
            }
            _ => self.run_id == earlier.run_id,
        }
    }

    /// Returns true if this process may have been demoted and promoted again since an `earlier` reading of it.
    ///
    /// A promotion gives the server a new replication id. But a primary also takes one when it creates or frees
    /// its replication backlog, as it does for `redis-cli --rdb`, and then it keeps all leases.
    ///
    /// SAFETY RULE (protocol §10): a new id counts as a failover unless the server proves that it has kept its role.
    pub(super) fn may_have_failed_over(&self, earlier: &Self) -> bool {
        if self.replication_id == earlier.replication_id {
            return false;
        }
        // A member of a cluster changes its role without a command.
        if self.has_former_history() || self.is_replica || self.is_cluster || !self.is_complete() {
            return true;
        }
        // The server forgets its former history when it creates or frees its backlog. Only the
        // counts show a promotion after that.
        !earlier.has_kept_role(self.command_counts.as_ref())
    }
}

/// The parts of `INFO commandstats` that show whether a server was flushed, or told to change its role.
#[derive(Clone, Debug, Default)]
pub struct CommandCounts {
    /// The calls of `REPLICAOF`, `SLAVEOF` and `FAILOVER`.
    pub role_changes: [u64; 3],
    /// The calls of `FLUSHDB` and `FLUSHALL`.
    pub flushes: u64,
    /// The calls of `INFO`. They grow from one reading to the next, unless the counts are reset.
    pub info_calls: u64,
    /// The statistics of `CONFIG RESETSTAT`. They include its run time, which differs from one reset to the next.
    /// Redis 6 has only those of all `CONFIG` calls together.
    pub last_reset: Option<String>,
}

/// Returns false for a replication id that is empty or all zeros.
fn names_a_history(replication_id: &str) -> bool {
    replication_id.bytes().any(|digit| digit != b'0')
}

/// Two readings of one server's start time differ by less than this: the server counts in whole
/// seconds, and its reply takes time.
const SAME_START: Duration = Duration::from_secs(3);
