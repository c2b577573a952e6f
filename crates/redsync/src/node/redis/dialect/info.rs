//! Parses `INFO`: the server's identity, its uptime and its version.

use std::net::SocketAddr;
use std::time::Duration;

use super::client::Command;
use super::ledger::Ledger;
use super::product::Product;
use super::risky_settings;
use crate::clock::node::TimerInstant;
use crate::node::{NodeFault, Remedy, Uptime};

/// A server's INFO at one moment. Providers and compatible servers leave out any of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerInfo {
    pub(crate) product: Product,
    /// Changes each time the server starts. Empty if it is unknown.
    run_id: String,
    /// How often the client has seen the node's address lead to another process, or its server promoted.
    generation: u64,
    /// The id of the server's data history. A promotion begins a new history, but so may a backup.
    pub(crate) replication_id: String,
    /// The id of the history before that. Zeros if there was none.
    former_replication_id: String,
    /// `None` if the server hides its command statistics, or if the client has not asked for them.
    pub(crate) command_counts: Option<CommandCounts>,
    /// False if the server hides its replication.
    pub(crate) has_role: bool,
    is_replica: bool,
    /// True for a primary that was a replica in its previous INFO.
    was_replica: bool,
    pub(crate) has_backlog: bool,
    /// True for a member of a cluster.
    pub(crate) is_cluster: bool,
    pub(crate) delete_if: Option<DeleteIf>,
    eviction_policy: Option<String>,
    /// True if its version runs scripts without checking `min-replicas-to-write`.
    pub(crate) has_lax_scripts: bool,
    /// True if the server was a replica before, or if it is a primary that restarted with its data.
    /// INFO does not tell the two apart. A replica may lack leases that its former primary granted.
    pub(crate) has_former_history: bool,
    /// The latest possible start of the server. The runtime's clock stops during suspend, which
    /// only makes the server look younger.
    started: Option<TimerInstant>,
    /// The start as all clients find it that connect after the server's first second.
    agreed_start: Option<TimerInstant>,
    /// When the client first saw that this server had replaced another, or had been promoted.
    took_over_at: Option<TimerInstant>,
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
        let last = last.filter(|last| last.run_id == self.run_id);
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

        let replication_id = field(replication, "master_replid").unwrap_or_default();
        // Zeros mean that there was none.
        let former = field(replication, "master_replid2").unwrap_or_default();
        let product = Product::from_info(server);
        let agreed_start = age_of_first_second(server).map(|age| {
            (now + SECOND)
                .checked_sub(age)
                .unwrap_or_else(|| earliest(now))
        });
        Some(Self {
            product,
            run_id: field(server, "run_id").unwrap_or_default().to_owned(),
            generation: 0,
            replication_id: replication_id.to_owned(),
            former_replication_id: former.to_owned(),
            command_counts: None,
            has_role: field(replication, "role").is_some(),
            is_replica: field(replication, "role") == Some("slave"),
            was_replica: false,
            has_backlog: field(replication, "repl_backlog_active") == Some("1"),
            is_cluster: is_cluster_mode(server),
            delete_if: DeleteIf::of(product, server),
            eviction_policy: risky_settings::eviction_policy(memory),
            has_lax_scripts: product.has_lax_scripts(server),
            has_former_history: former.bytes().any(|digit| digit != b'0'),
            started: agreed_start.map(|start| start.min(now)),
            agreed_start,
            took_over_at: None,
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
    pub(crate) fn with_command_stats(self, stats: &str) -> Self {
        Self {
            command_counts: CommandCounts::parse(stats),
            ..self
        }
    }

    /// Continues the count of generations from the node's `latest` INFO.
    pub(crate) fn follow(&mut self, latest: &Self) {
        let is_promoted = latest.is_replica && !self.is_replica;
        self.generation =
            latest.generation + u64::from(is_promoted || !self.is_same_process(latest));
    }

    fn is_same_process(&self, earlier: &Self) -> bool {
        match (self.run_id.is_empty(), self.started, earlier.started) {
            // Without a run id, only the start time distinguishes two server processes.
            (true, Some(a), Some(b)) => {
                earlier.run_id.is_empty() && a.max(b) - a.min(b) < SAME_START
            }
            _ => self.run_id == earlier.run_id,
        }
    }

    /// Merges this INFO with an earlier one. `alive` is the last time at which the
    /// previous server may have been running. `has_failed_over` counts only if both are of one process.
    ///
    /// SAFETY RULE (protocol §10): a server that replaced another one, or was promoted, does not
    /// remember the leases that were granted before.
    pub(crate) fn after(
        mut self,
        earlier: &Self,
        alive: TimerInstant,
        now: TimerInstant,
        has_failed_over: bool,
    ) -> Self {
        let is_promoted = earlier.is_replica && !self.is_replica;
        self.was_replica = is_promoted;

        if !self.is_same_process(earlier) {
            // A server that restarted here began after it was last alive. One that claims to be
            // older is another server, or its clock was set ahead and its uptime is wrong.
            let is_restarted =
                self.started >= Some(alive) && !is_promoted && !self.has_former_history;
            self.took_over_at = (!is_restarted).then_some(now);
        } else if is_promoted || has_failed_over {
            self.took_over_at = Some(now);
        } else {
            if !self.run_id.is_empty() && earlier.started.is_some() {
                // Both are upper bounds of the start, so the earlier one is more exact.
                self.started = self.started.min(earlier.started);
            }
            self.took_over_at = earlier.took_over_at;
        }
        self
    }

    /// Returns the run id if the node has reached no other process between an `earlier` INFO and this.
    pub(crate) fn run_id_since(&self, earlier: &Self) -> Option<&str> {
        (self.generation == earlier.generation).then_some(&self.run_id)
    }

    /// Returns for how long the server has certainly remembered every lease that this node has
    /// granted.
    pub(crate) fn uptime(&self, now: TimerInstant) -> Uptime {
        let Some(started) = self.started else {
            return Uptime::Unknown;
        };

        // A replica grants nothing, so a grant means that it was promoted a moment ago.
        let since = if self.is_replica {
            now
        } else {
            self.took_over_at.unwrap_or(started).max(started)
        };
        Uptime::AtLeast(now - since)
    }

    pub(crate) const fn started(&self) -> Option<TimerInstant> {
        self.started
    }

    /// Returns how much sooner than other clients' this one's pause ends, because it met the server in its first second.
    pub(crate) fn head_start(&self) -> Duration {
        self.agreed_start
            .zip(self.started)
            .map_or_default(|(agreed, own)| agreed - own)
    }

    pub(crate) const fn took_over_at(&self) -> Option<TimerInstant> {
        self.took_over_at
    }

    /// Returns true if the client has seen no restart, replacement or promotion since an `earlier` INFO.
    pub(crate) fn continues(&self, earlier: &Self) -> bool {
        self.is_same_process(earlier) && self.took_over_at == earlier.took_over_at
    }

    /// Returns true if this is the process of an `earlier` INFO, or has been its replica.
    pub(crate) fn shares_history_with(&self, earlier: &Self) -> bool {
        let histories = [&self.replication_id, &self.former_replication_id];
        self.run_id == earlier.run_id || histories.contains(&&earlier.replication_id)
    }

    pub(crate) const fn was_replica(&self) -> bool {
        self.was_replica
    }

    /// Returns the text by which a marker names this process and its history.
    pub(crate) fn incarnation(&self) -> String {
        format!("{}:{}", self.run_id, self.replication_id)
    }

    pub(crate) fn flushes(&self) -> Option<u64> {
        Some(self.command_counts.as_ref()?.flushes)
    }

    pub(crate) fn slaveof_calls(&self) -> u64 {
        self.command_counts
            .as_ref()
            .map_or_default(|it| it.role_changes[1])
    }

    /// Returns true if the server reports its run id, replication id and uptime, as Redis and
    /// Valkey do.
    pub(crate) const fn is_complete(&self) -> bool {
        !self.run_id.is_empty() && !self.replication_id.is_empty() && self.started.is_some()
    }

    pub(crate) fn run_id(&self) -> &str {
        &self.run_id
    }

    pub(crate) const fn is_replica(&self) -> bool {
        self.is_replica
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
    CommandCounts::parse(commandstats).is_some_and(|counts| counts.flushes > 0)
}

/// Returns true if the server has evicted keys, and its policy does not spare those without a TTL.
pub(crate) fn has_evicted_any_key(stats: &str, memory: &str) -> bool {
    field(stats, "evicted_keys").is_some_and(|count| count != "0")
        && field(memory, "maxmemory_policy").is_some_and(|policy| policy.starts_with("allkeys-"))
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

/// The parts of `INFO commandstats` that show whether a server was flushed, or told to change its role.
#[derive(Clone, Debug)]
pub(crate) struct CommandCounts {
    /// The calls of `REPLICAOF`, `SLAVEOF` and `FAILOVER`.
    pub(crate) role_changes: [u64; 3],
    /// The calls of `FLUSHDB` and `FLUSHALL`.
    flushes: u64,
    /// The calls of `INFO`. They grow from one reading to the next, unless the counts are reset.
    pub(crate) info_calls: u64,
    /// The statistics of `CONFIG RESETSTAT`, whose duration usually tells one reset from another.
    /// Redis 6 has only those of all `CONFIG` calls together.
    pub(crate) last_reset: Option<String>,
}

impl CommandCounts {
    /// Returns `None` if the counts are hidden. Real counts include the client's own `INFO` calls.
    pub(crate) fn parse(stats: &str) -> Option<Self> {
        let line = |command: &str| field(stats, &format!("cmdstat_{command}"));
        let calls = |command: &str| match line(command) {
            Some(line) => line.strip_prefix("calls=")?.split(',').next()?.parse().ok(),
            None => Some(0),
        };

        Some(Self {
            role_changes: [calls("replicaof")?, calls("slaveof")?, calls("failover")?],
            flushes: calls("flushdb")?.saturating_add(calls("flushall")?),
            info_calls: calls("info").filter(|calls| *calls > 0)?,
            last_reset: line("config|resetstat")
                .or_else(|| line("config"))
                .map(str::to_owned),
        })
    }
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
/// reading. With the fraction of that time, all clients find the same start, and their pauses end together.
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

/// Two readings of one server's start time differ by less than this: the server counts in whole
/// seconds, and its reply takes time.
const SAME_START: Duration = Duration::from_secs(3);

/// Returns the earliest instant that this machine can represent, for a server that has been up for
/// longer.
pub(crate) fn earliest(now: TimerInstant) -> TimerInstant {
    let reachable = (0..40).rev().map(|power| Duration::from_secs(1 << power));
    reachable.fold(now, |instant, step| {
        instant.checked_sub(step).unwrap_or(instant)
    })
}

/// Returns the value of the field `name` in an answer to INFO.
pub(crate) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = info.lines().filter_map(|line| line.split_once(':'));
    fields.find_map(|(field, value)| (field == name).then(|| value.trim()))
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

    fn server_info(run_id: &str, uptime: u64, role: &str, now: TimerInstant) -> ServerInfo {
        let server = format!("# Server\r\nrun_id:{run_id}\r\nuptime_in_seconds:{uptime}\r\n");
        let replication = format!("role:{role}\r\nmaster_replid:0123\r\n");
        ServerInfo::read(&[server, replication, String::new()], now).unwrap()
    }

    impl ServerInfo {
        fn age(&self, now: TimerInstant) -> Duration {
            let Uptime::AtLeast(uptime) = self.uptime(now) else {
                panic!("its uptime is unknown")
            };
            uptime
        }
    }

    /// An instant far enough from the machine's start to subtract from.
    fn now() -> TimerInstant {
        TimerInstant::now() + Duration::from_secs(1_000)
    }

    #[test]
    fn whole_seconds_are_counted_conservatively() {
        let now = now();
        assert_eq!(server_info("a", 0, "master", now).age(now), Duration::ZERO);
        assert_eq!(server_info("a", 1, "master", now).age(now), Duration::ZERO);
        assert_eq!(
            server_info("a", 10, "master", now).age(now + SECOND / 2),
            9 * SECOND + SECOND / 2
        );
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
            let start = info
                .as_ref()
                .and_then(|it| Some(it.started()? + it.head_start()));
            assert_eq!(start, Some(first + SECOND), "{millis}");
        }
    }

    #[test]
    fn an_uptime_from_before_this_machine_started_does_not_overflow() {
        let now = now();
        assert!(server_info("a", 900_000_000, "master", now).age(now) >= 1_000 * SECOND);
    }

    #[test]
    fn an_uptime_that_is_missing_or_cannot_be_true_is_unknown() {
        let answers = ["run_id:a\r\n".into(), String::new(), String::new()];
        assert_eq!(
            ServerInfo::read(&answers, now()).unwrap().uptime(now()),
            Uptime::Unknown
        );
        for seconds in [1_798_000_000, u64::MAX] {
            assert_eq!(
                server_info("a", seconds, "master", now()).uptime(now()),
                Uptime::Unknown
            );
        }
    }

    #[test]
    fn without_a_run_id_the_start_tells_one_server_from_another() {
        let (first, seen) = (now(), now() + 10 * SECOND);
        let earlier = server_info("", 500, "master", first);
        let next = |uptime| {
            server_info("", uptime, "master", seen)
                .after(&earlier, first, seen, false)
                .age(seen)
        };
        assert_eq!(next(510), 509 * SECOND, "the same server");
        assert_eq!(next(5), 4 * SECOND, "it has restarted");
        assert_eq!(
            [next(100), next(900)],
            [Duration::ZERO; 2],
            "another one has taken its place"
        );
    }

    #[test]
    fn a_second_uptime_never_makes_a_server_younger() {
        let first = now();
        let earlier = server_info("a", 10, "master", first);
        // The second uptime alone is rounded down, and would make the server look younger.
        let again = server_info("a", 10, "master", first + SECOND).after(
            &earlier,
            first,
            first + SECOND,
            false,
        );
        assert_eq!(again.age(first + SECOND), 10 * SECOND);
    }

    #[test]
    fn a_restarted_server_counts_from_its_start() {
        let died = now();
        let earlier = server_info("a", 500, "master", died - 100 * SECOND);
        let seen = died + 10 * SECOND;
        let restarted = server_info("b", 9, "master", seen).after(&earlier, died, seen, false);
        assert_eq!(restarted.age(seen), 8 * SECOND);
    }

    #[test]
    fn an_older_server_in_its_place_counts_from_the_first_connection() {
        let died = now();
        let earlier = server_info("a", 500, "master", died - 100 * SECOND);
        let seen = died + 10 * SECOND;
        let another = server_info("b", 900, "master", seen).after(&earlier, died, seen, false);
        assert_eq!(another.age(seen), Duration::ZERO);
    }

    #[test]
    fn an_unseen_promotion_counts_from_the_next_connection() {
        let (last_seen, now) = (now(), now() + 600 * SECOND);
        let earlier = server_info("a", 500, "master", last_seen);
        let promoted = ServerInfo {
            has_former_history: true,
            ..server_info("b", 500, "master", now)
        };
        assert_eq!(
            promoted.after(&earlier, last_seen, now, false).age(now),
            Duration::ZERO
        );
    }

    #[test]
    fn a_promoted_replica_counts_its_uptime_from_its_promotion() {
        let first = now();
        let replica = server_info("a", 500, "slave", first);
        assert_eq!(
            replica.age(first),
            Duration::ZERO,
            "what it grants, it grants as a primary"
        );
        let promoted = server_info("a", 501, "master", first + SECOND).after(
            &replica,
            first,
            first + SECOND,
            false,
        );
        assert_eq!(promoted.age(first + SECOND), Duration::ZERO);
        let again = server_info("a", 503, "master", first + 3 * SECOND).after(
            &promoted,
            first + 2 * SECOND,
            first + 3 * SECOND,
            false,
        );
        assert_eq!(again.age(first + 3 * SECOND), 2 * SECOND);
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
