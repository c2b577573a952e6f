//! Parses `INFO`: the server's identity, its uptime and its version.

use std::net::SocketAddr;
use std::time::Duration;

use super::client::Command;
use super::ledger::Ledger;
use super::product::Product;
use super::risky_settings;
use crate::clock::node::TimerInstant;
use crate::node::{NodeFault, Remedy};
use crate::protocol::Instant;
use crate::protocol::server::{CommandCounts, ServerFacts};

/// A server's INFO at one moment. Providers and compatible servers leave out any of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerInfo {
    pub(crate) product: Product,
    pub(crate) facts: ServerFacts,
    /// False if the server hides its replication.
    pub(crate) has_role: bool,
    pub(crate) has_backlog: bool,
    pub(crate) delete_if: Option<DeleteIf>,
    eviction_policy: Option<String>,
    /// True if its version runs scripts without checking `min-replicas-to-write`.
    pub(crate) has_lax_scripts: bool,
    /// The start as all clients find it that connect after the server's first second.
    pub(crate) agreed_start: Option<Instant>,
    pub(crate) replicas: usize,
    /// True if both `min-replicas` settings are above zero.
    pub(crate) needs_replicas: bool,
    grants_when_cut_off: bool,
    pub(crate) health_warnings: Vec<String>,
    /// An address that the dial has passed on the way to this server, because it did not answer.
    pub(crate) silent_address: Option<SocketAddr>,
}

impl ServerInfo {
    /// Returns the health warnings that are new since `last`: all of them if that was another process.
    pub(crate) fn new_health_warnings<'a>(
        &'a self,
        last: Option<&'a Self>,
    ) -> impl Iterator<Item = &'a String> {
        let last = last.filter(|last| last.run_id() == self.run_id());
        let is_new = move |it: &&String| last.is_none_or(|last| !last.health_warnings.contains(it));
        self.health_warnings.iter().filter(is_new)
    }

    /// Returns the INFO commands for [`read`](Self::read), in its order.
    pub(crate) fn commands() -> [Command; 3] {
        ["server", "replication", "memory"].map(|section| Command::new("INFO").arg(section))
    }

    /// Reads the replies to [`commands`](Self::commands), all of which had arrived at `now`. `None`
    /// if the server has refused them all.
    pub(crate) fn read(answers: &[String; 3], now: TimerInstant) -> Option<Self> {
        let [server, replication, memory] = answers;
        if answers.iter().all(String::is_empty) {
            return None;
        }

        let text = |section, name| field(section, name).unwrap_or_default().to_owned();
        let product = Product::from_info(server);
        // The runtime's clock stops during suspend, which only makes the server look younger.
        let now = Instant::from(now);
        let agreed_start = age_of_first_second(server).map(|age| now + SECOND - age);
        Some(Self {
            product,
            facts: ServerFacts {
                run_id: text(server, "run_id"),
                replication_id: text(replication, "master_replid"),
                former_replication_id: text(replication, "master_replid2"),
                is_replica: field(replication, "role") == Some("slave"),
                is_cluster: is_cluster_mode(server),
                started: agreed_start.map(|start| start.min(now)),
                command_counts: None,
            },
            has_role: field(replication, "role").is_some(),
            has_backlog: field(replication, "repl_backlog_active") == Some("1"),
            delete_if: DeleteIf::of(product, server),
            eviction_policy: risky_settings::eviction_policy(memory),
            has_lax_scripts: product.has_lax_scripts(server),
            agreed_start,
            needs_replicas: field(replication, "min_slaves_good_slaves").is_some(),
            replicas: replica_count(replication),
            grants_when_cut_off: risky_settings::grants_when_cut_off(replication),
            health_warnings: risky_settings::risks(&answers.join("\n"))
                .map(|risk| risk.in_words())
                .collect(),
            silent_address: None,
        })
    }

    /// Returns the command for [`with_command_stats`](Self::with_command_stats). Send it after the
    /// others, so that its reply counts every call that has changed the replication id.
    pub(crate) fn command_stats() -> Command {
        Command::new("INFO").arg("commandstats")
    }

    /// Adds the reply to [`command_stats`](Self::command_stats), which is empty if it was refused.
    pub(crate) fn with_command_stats(mut self, stats: &str) -> Self {
        self.facts.command_counts = command_counts(stats);
        self
    }

    /// Returns the text by which a marker names this process and its history.
    pub(crate) fn incarnation(&self) -> String {
        format!("{}:{}", self.facts.run_id, self.facts.replication_id)
    }

    pub(crate) fn slaveof_calls(&self) -> u64 {
        let counts = self.facts.command_counts.as_ref();
        counts.map_or_default(|it| it.role_changes[1])
    }

    pub(crate) fn run_id(&self) -> &str {
        &self.facts.run_id
    }

    pub(crate) const fn is_replica(&self) -> bool {
        self.facts.is_replica
    }

    /// Returns true if the server shows a policy by which it evicts keys.
    pub(crate) const fn shows_eviction(&self) -> bool {
        self.eviction_policy.is_some()
    }

    /// Returns the warning that the server may evict the locks of `user`, in spite of the `ledger`.
    pub(crate) fn eviction_warning(&self, ledger: Ledger, user: &str) -> Option<String> {
        let risk = risky_settings::eviction(self.eviction_policy.as_ref()?, ledger, user)?;
        Some(risk.in_words())
    }

    /// Adds the warning that matters only under Sentinel. A cluster stops a primary that is cut off
    /// by itself, and a provider's settings are not the user's to change.
    pub(crate) fn warn_under_sentinel(&mut self) {
        if self.grants_when_cut_off {
            // A warning is repeated when its text changes, so it must not depend on which replicas are up.
            self.health_warnings
                .push(risky_settings::cut_off(None).in_words());
        }
    }

    /// Records the [`silent_address`](Self::silent_address), and warns of it.
    pub(crate) fn record_silence(&mut self, address: SocketAddr) {
        self.silent_address = Some(address);
        self.health_warnings.push(format!(
            "its address {address} does not answer, so redsync uses another one for now"
        ));
    }

    /// Adds the warning that the client has not checked the server's certificate.
    pub(crate) fn warn_unverified(&mut self) {
        self.health_warnings.push(UNVERIFIED.to_owned());
    }
}

/// Returns how many replicas are connected. Zero if the server does not show that.
pub(crate) fn replica_count(info: &str) -> usize {
    let count = field(info, "connected_slaves").and_then(|count| count.parse().ok());
    count.unwrap_or_default()
}

/// Returns the command that reads one section. Before Redis 7, it cannot name several.
pub(crate) fn section(name: &'static str) -> Command {
    Command::new("INFO").arg(name)
}

/// Returns true if the section `commandstats` counts a flush.
pub(crate) fn was_flushed(commandstats: &str) -> bool {
    command_counts(commandstats).is_some_and(|counts| counts.flushes > 0)
}

/// Returns true if the section `stats` counts an eviction.
pub(crate) fn has_evicted(stats: &str) -> bool {
    field(stats, "evicted_keys").is_some_and(|count| count != "0")
}

/// Returns true if the server's policy does not spare the keys without a TTL.
pub(crate) fn may_evict_any_key(memory: &str) -> bool {
    field(memory, "maxmemory_policy").is_some_and(|policy| policy.starts_with("allkeys-"))
}

/// Returns true if the server has started from an append-only file that had data.
pub(crate) fn has_kept_data(persistence: &str) -> bool {
    let is_zero = |name| field(persistence, name).is_none_or(|count| count == "0");
    // The base size is that of the file at the start, until it is rewritten.
    let had_commands = !is_zero("aof_base_size") && field(persistence, "aof_rewrites") == Some("0");
    !is_zero("aof_enabled") && (had_commands || !is_zero("rdb_last_load_keys_loaded"))
}

/// Returns true if the section `server` comes from a member of a cluster. Valkey has its own name for the field.
pub(crate) fn is_cluster_mode(server: &str) -> bool {
    ["redis_mode", "server_mode"]
        .iter()
        .any(|mode| field(server, mode) == Some("cluster"))
}

/// Returns true if a full reply to INFO comes from a member of a cluster.
pub(crate) fn is_cluster_member(info: &str) -> bool {
    field(info, "cluster_enabled") == Some("1")
}

/// Reads the section `commandstats`. `None` if the counts are hidden. Real counts include the client's own
/// `INFO` calls.
pub(crate) fn command_counts(stats: &str) -> Option<CommandCounts> {
    let line = |command: &str| field(stats, &format!("cmdstat_{command}"));
    let calls = |command: &str| match line(command) {
        Some(line) => line.strip_prefix("calls=")?.split(',').next()?.parse().ok(),
        None => Some(0),
    };

    Some(CommandCounts {
        role_changes: [calls("replicaof")?, calls("slaveof")?, calls("failover")?],
        flushes: calls("flushdb")?.saturating_add(calls("flushall")?),
        info_calls: calls("info").filter(|calls| *calls > 0)?,
        last_reset: line("config|resetstat")
            .or_else(|| line("config"))
            .map(str::to_owned),
    })
}

/// A command that deletes a key only if it has a certain value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DeleteIf {
    /// Valkey 9.0 and later.
    Delifeq,
    /// Redis 8.4 and later.
    Delex,
}

impl DeleteIf {
    fn of(product: Product, server: &str) -> Option<Self> {
        let version = product.version(server)?;
        match product {
            Product::Valkey if version >= [9, 0, 0] => Some(Self::Delifeq),
            Product::Redis if version >= [8, 4, 0] => Some(Self::Delex),
            _ => None,
        }
    }
}

const UNVERIFIED: &str = "with tls=insecure, an attacker on the network can pretend to be this \
                          server and grant locks; name its certificate instead: ca=FILE";

/// Returns the reason if the server that sent this answer to `INFO server` cannot keep locks at
/// all.
pub(crate) fn no_store(server: &str) -> Option<NodeFault> {
    let mode = ["redis_mode", "server_mode"]
        .iter()
        .find_map(|mode| field(server, mode));
    if mode != Some("sentinel") {
        return None;
    }

    let message = "this is a Sentinel, which keeps no locks";
    Some(
        NodeFault::unreachable(message)
            .with_fix("write redis+sentinel://HOST:PORT/NAME, with the NAME from SENTINEL masters")
            .with_remedy(Remedy::Node),
    )
}

/// Returns the uptime in an answer to INFO. `None` if there is none, or if it cannot be true.
///
/// SAFETY RULE (protocol §10): some providers show the time since 1970 there. Their restarted
/// server would seem old enough to vote.
pub(crate) fn parse_uptime(server: &str) -> Option<Duration> {
    const THIRTY_YEARS: u64 = 30 * 365 * 24 * 3_600;
    let seconds = field(server, "uptime_in_seconds")?.parse().ok()?;
    (seconds < THIRTY_YEARS).then(|| Duration::from_secs(seconds))
}

/// Returns how long ago the second began in which the server started.
///
/// SAFETY RULE (protocol §10): the uptime is a difference of whole seconds on the server's clock, so the
/// server may have started at the end of that second. Redis takes its uptime and its time from one
/// reading. With the fraction of that time, all clients find the same start, and their quarantines end together.
pub(crate) fn age_of_first_second(server: &str) -> Option<Duration> {
    let uptime = parse_uptime(server)?;
    let micros = field(server, "server_time_usec")
        .filter(|_| Product::from_info(server).has_code_of_redis())
        .and_then(|micros| micros.parse::<u64>().ok());
    Some(match micros {
        Some(micros) => uptime + Duration::from_micros(micros % 1_000_000),
        None => uptime.max(SECOND),
    })
}

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Returns the value of the field `name` in an answer to INFO.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = info.lines();
    lines.find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
}

/// How many characters of a server's text a warning quotes.
pub(crate) const SHOWN: usize = 100;

/// Returns the version in the field `name` of an answer to INFO.
pub(crate) fn version(info: &str, name: &str) -> Option<[u32; 3]> {
    let mut numbers = field(info, name)?
        .split('.')
        .map(|number| number.parse().ok());
    Some([
        numbers.next()??,
        numbers.next()??,
        numbers.next().flatten().unwrap_or(0),
    ])
}

/// Returns true if `run_id` tells its server from others. Every cache of ElastiCache Serverless shows 0.
pub(crate) fn is_identity(run_id: &str) -> bool {
    !matches!(run_id, "" | "0")
}

/// Returns true if a replica refuses writes, according to its INFO.
pub(crate) fn is_read_only(replication: &str) -> bool {
    field(replication, "slave_read_only") == Some("1")
}

#[cfg(test)]
mod tests {
    use super::super::ledger::Scope;
    use super::*;

    /// Returns how long ago a server with this `uptime` has started at the latest.
    fn age(uptime: &str) -> Option<Duration> {
        let (server, now) = (format!("uptime_in_seconds:{uptime}\r\n"), now());
        let info = ServerInfo::read(&[server, String::new(), String::new()], now)?;
        Some(Instant::from(now).saturating_since(info.facts.started?))
    }

    /// An instant far enough from the machine's start to subtract from.
    fn now() -> TimerInstant {
        TimerInstant::now() + Duration::from_secs(1_000)
    }

    #[test]
    fn whole_seconds_are_counted_conservatively() {
        let ages = ["0", "1", "10"].map(age);
        assert_eq!(ages, [0, 0, 9].map(|seconds| Some(seconds * SECOND)));
    }

    #[test]
    fn clients_that_connect_at_different_times_find_the_same_start() {
        let first = now();
        // The server has started between 0 and 1 s on its clock.
        for millis in [300, 1_000, 1_700, 2_400, 3_100, 9_999] {
            let (seconds, micros) = (millis / 1_000, 1_800_000_000_000_000 + millis * 1_000);
            let server = format!("uptime_in_seconds:{seconds}\nserver_time_usec:{micros}\n");
            let answers = [server, String::new(), String::new()];
            let info = ServerInfo::read(&answers, first + Duration::from_millis(millis));
            let start = info.unwrap().agreed_start;
            assert_eq!(start, Some((first + SECOND).into()), "{millis}");
        }
    }

    #[test]
    fn an_uptime_from_before_this_machine_started_does_not_overflow() {
        assert_eq!(age("900000000"), Some(899_999_999 * SECOND));
    }

    #[test]
    fn an_uptime_that_is_missing_or_cannot_be_true_is_unknown() {
        assert_eq!(
            ["", "1798000000", &u64::MAX.to_string()].map(age),
            [None; 3]
        );
    }

    #[test]
    fn the_counts_show_each_command_that_changes_a_role_or_resets_them() {
        let earlier = ServerFacts {
            command_counts: command_counts("cmdstat_info:calls=3"),
            ..ServerFacts::default()
        };
        let has_kept_role = |line: &str| {
            let later = command_counts(&format!("cmdstat_{line}\ncmdstat_info:calls=7"));
            earlier.has_kept_role(later.as_ref())
        };
        assert!(has_kept_role("sync:calls=1") && !has_kept_role("info:calls=0"));
        for command in [
            "replicaof",
            "slaveof",
            "failover",
            "config|resetstat",
            "config",
        ] {
            assert!(!has_kept_role(&format!("{command}:calls=1")), "{command}");
        }
    }

    #[test]
    fn eviction_is_a_health_warning_unless_the_ledger_outlasts_it() {
        let warns = |limit, policy, ledger| {
            let memory = format!("maxmemory:{limit}\r\nmaxmemory_policy:{policy}\r\n");
            let info = ServerInfo::read(&[String::new(), String::new(), memory], now());
            info.unwrap().eviction_warning(ledger, "app").is_some()
        };
        let denied = Ledger::Denied { lacks_key: true };
        assert!(!warns(0, "allkeys-lru", denied));
        assert!(!warns(1000, "noeviction", denied));
        assert!(!warns(1000, "volatile-ttl", Ledger::Kept(Scope::Database)));
        assert!(warns(1000, "allkeys-lru", Ledger::Kept(Scope::Database)));
        for ledger in [denied, Ledger::Refused, Ledger::Untested] {
            assert!(warns(1000, "volatile-ttl", ledger));
        }
    }
}
