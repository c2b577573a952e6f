//! A primary and its replica behind one address, which leads to the current primary.

use std::time::Duration;

use crate::{Proxy, RedisServer, wait_until};

/// Two servers behind one address, like that of a proxy, a virtual IP or a DNS name.
///
/// After a failover, existing connections stay with their server, which is now a replica.
#[derive(Debug)]
pub struct Pair {
    /// The primary before [`fail_over`](Self::fail_over).
    pub first: RedisServer,
    /// The replica before `fail_over`, and the primary afterwards.
    pub second: RedisServer,
    /// The common address.
    pub proxy: Proxy,
}

impl Pair {
    /// Starts both servers and waits for the first synchronisation.
    #[track_caller]
    pub fn start() -> Self {
        let first = RedisServer::start();
        let second = RedisServer::builder().replica_of(&first).start();
        let proxy = Proxy::before(&first);
        Self {
            first,
            second,
            proxy,
        }
    }

    /// Promotes the replica, with all data, and demotes the primary to its replica. New connections
    /// then lead to the new primary.
    #[track_caller]
    pub fn fail_over(&self) {
        // Pauses writes, so that the replica gets all of them.
        self.first.command(&["CLIENT", "PAUSE", "10000", "WRITE"]);
        wait_until("the replica has all data", DEADLINE, || {
            offset(&self.first) == offset(&self.second)
        });
        self.second.command(&["REPLICAOF", "NO", "ONE"]);
        self.proxy.lead_to(&self.second);
        self.first
            .command(&["REPLICAOF", "127.0.0.1", &self.second.port().to_string()]);
        self.first.command(&["CLIENT", "UNPAUSE"]);
        wait_until("the former primary follows the new one", DEADLINE, || {
            self.first
                .info("replication")
                .contains("master_link_status:up")
        });
    }
}

fn offset(server: &RedisServer) -> Option<String> {
    let info = server.info("replication");
    info.lines()
        .find_map(|line| line.strip_prefix("master_repl_offset:").map(str::to_owned))
}

const DEADLINE: Duration = Duration::from_secs(10);
