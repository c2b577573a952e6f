//! Compares each connection's INFO with that of the last primary. That detects restarts and promotions,
//! after which the server may have forgotten leases.

use std::collections::VecDeque;
use std::sync::Arc;

use super::promotion::may_have_failed_over;
use crate::clock::node::TimerInstant;
use crate::node::redis::dialect::info::ServerInfo;
use crate::sync::Mutex;

/// The history of a node's server.
#[derive(Debug, Default)]
pub(crate) struct ServerHistory(Mutex<Records>);

#[derive(Debug, Default)]
struct Records {
    /// The latest INFO. `None` if the server refused it.
    last: Option<Arc<ServerInfo>>,
    /// The latest INFO of each server, and when that was last alive: at most one primary, and the replicas
    /// that the address has led to. The latest comes first.
    known: VecDeque<(Arc<ServerInfo>, TimerInstant)>,
}

impl ServerHistory {
    /// Records the INFO of a new connection. `None` if the server refused it.
    ///
    /// An address may lead to a replica although its primary is unchanged. So a replica counts only if the
    /// same process is now the primary.
    pub(crate) fn record(&self, server_info: Option<ServerInfo>) -> Option<Arc<ServerInfo>> {
        let now = TimerInstant::now();
        let Records { last, known } = &mut *self.0.lock();
        *last = None;
        let mut info = server_info?;

        let is_same_replica =
            |other: &ServerInfo| other.is_replica() && other.run_id() == info.run_id();
        let earlier = known.iter().find(|(it, _)| is_same_replica(it));
        let earlier = earlier.or_else(|| known.iter().find(|(it, _)| !it.is_replica()));
        let earlier = earlier.cloned();
        known.front().inspect(|(latest, _)| info.follow(latest));
        if let Some((earlier, alive)) = &earlier {
            let has_failed_over = may_have_failed_over(earlier, &info);
            info = info.after(earlier, *alive, now, has_failed_over);
        }

        let is_replaced = |other: &ServerInfo| match other.is_replica() {
            true => other.run_id() == info.run_id(),
            false => !info.is_replica(),
        };
        known.retain(|(it, _)| !is_replaced(it));
        if known.len() == MAX_SERVERS {
            let oldest_replica = known.iter().rposition(|(it, _)| it.is_replica());
            oldest_replica.and_then(|index| known.remove(index));
        }

        let info = Arc::new(info);
        known.push_front((Arc::clone(&info), now));
        Some(Arc::clone(last.insert(info)))
    }

    /// Records a further INFO on the same connection. The connection's health warnings and its detour are kept.
    pub(crate) fn record_again(&self, mut server_info: ServerInfo) -> Arc<ServerInfo> {
        if let Some(last) = self.last() {
            server_info
                .health_warnings
                .clone_from(&last.health_warnings);
            server_info.silent_address = last.silent_address;
        }

        self.record(Some(server_info)).unwrap_or_default()
    }

    /// Records the end of the connection. The server may have been alive until now.
    pub(crate) fn record_end(&self) {
        if let Some((_, alive)) = self.0.lock().known.front_mut() {
            *alive = TimerInstant::now();
        }
    }

    pub(crate) fn last(&self) -> Option<Arc<ServerInfo>> {
        self.0.lock().last.clone()
    }
}

const MAX_SERVERS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_counts_only_if_it_becomes_the_primary() {
        // A capital letter is a primary, a small one the same process as a replica, and `-` refuses INFO.
        for (servers, has_taken_over) in [
            ("bA", false),
            ("AbA", false),
            ("AbcA", false),
            ("AbB", true),
            ("bAB", true),
            ("bcB", true),
            ("b-B", true),
            ("AaA", true),
            ("AbC", true),
        ] {
            let history = ServerHistory::default();
            for server in servers.chars() {
                let role = if server.is_uppercase() {
                    "master"
                } else {
                    "slave"
                };
                let answers = [
                    format!("run_id:{}\nuptime_in_seconds:500", server.to_uppercase()),
                    format!("role:{role}\nmaster_replid:0123"),
                    String::new(),
                ];
                let info = ServerInfo::read(&answers, TimerInstant::now());
                history.record(info.filter(|_| server != '-'));
            }

            let took_over_at = history.last().unwrap().took_over_at();
            assert_eq!(took_over_at.is_some(), has_taken_over, "{servers}");
        }
    }
}
