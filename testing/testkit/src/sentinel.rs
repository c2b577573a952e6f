//! A primary with its replicas, and the sentinels that watch them.

use std::time::Duration;

use crate::builder::{Mode, ServerBuilder};
use crate::wait::wait_for_agreement;
use crate::{RedisServer, Reply, wait_until};

/// A primary, its replicas, and three sentinels that promote a replica when the primary fails.
///
/// The sentinels call a primary down when it is silent for half a second. A failover takes one to
/// two seconds.
///
/// The servers have numbers from 0, and server 0 is the first primary. They keep their data, ports
/// and numbers when they restart. Dropping this value ends all processes, also stopped ones.
///
/// ```no_run
/// use redsync_testkit::Sentinels;
///
/// let sentinels = Sentinels::start();
/// let old = sentinels.kill_primary();
/// let new = sentinels.await_new_primary(old);
/// assert_ne!(new, old);
///
/// sentinels.restart(old); // For about two seconds, it is a second primary, with its old data.
/// sentinels.await_replicas();
/// ```
#[derive(Debug)]
pub struct Sentinels {
    /// Declared first, so that they end first. Otherwise, they would start a failover when the
    /// primary ends.
    sentinels: Vec<RedisServer>,
    servers: Vec<RedisServer>,
}

impl Sentinels {
    /// Starts a primary, two replicas and three sentinels. Returns when a failover is possible.
    #[track_caller]
    pub fn start() -> Self {
        Self::builder().start()
    }

    /// Returns a builder for other numbers of replicas, and for a primary that refuses writes
    /// without them.
    pub fn builder() -> SentinelsBuilder {
        // Without `fsync`, a killed server loses nothing, because the kernel has its data. An
        // `fsync` can take so long that the sentinels call the server down.
        let server = RedisServer::builder()
            .persistent()
            .config("appendfsync", "no");
        SentinelsBuilder {
            replicas: 2,
            down_after: None,
            server,
        }
    }

    /// `redis+sentinel://127.0.0.1:PORT,127.0.0.1:PORT,127.0.0.1:PORT/NAME`, with the ports of the
    /// sentinels. They watch only `mymaster`, and know no primary of another name.
    pub fn url(&self, name: &str) -> String {
        let addresses: Vec<String> = self.sentinels.iter().map(RedisServer::address).collect();
        format!("redis+sentinel://{}/{name}", addresses.join(","))
    }

    /// The number of the server that the sentinels call the primary, even if it is down. Waits
    /// until they agree.
    #[track_caller]
    pub fn primary(&self) -> usize {
        wait_for_agreement("the sentinels name the same primary", DEADLINE, || {
            self.named_primaries()
        })
    }

    /// A server by its number.
    pub fn server(&self, number: usize) -> &RedisServer {
        &self.servers[number]
    }

    /// The three sentinels. They execute few commands: `SENTINEL`, `INFO`, `PING`, `SUBSCRIBE`.
    pub fn sentinels(&self) -> &[RedisServer] {
        &self.sentinels
    }

    /// Kills the primary like a crash (SIGKILL), and returns its number.
    #[track_caller]
    pub fn kill_primary(&self) -> usize {
        let primary = self.primary();
        self.servers[primary].kill();
        primary
    }

    /// Freezes the primary (SIGSTOP), and returns its number.
    #[track_caller]
    pub fn stop_primary(&self) -> usize {
        let primary = self.primary();
        self.servers[primary].pause();
        primary
    }

    /// Continues a stopped server (SIGCONT). A former primary still takes writes, until the
    /// sentinels make it a replica after about two seconds.
    #[track_caller]
    pub fn resume(&self, number: usize) {
        self.servers[number].resume();
    }

    /// Starts a killed server again, with its old data, port and role. Returns when it answers.
    #[track_caller]
    pub fn restart(&self, number: usize) {
        self.servers[number].restart();
    }

    /// Makes the sentinels replace a healthy primary (`SENTINEL FAILOVER`). Returns the number of
    /// the old one when a replica is promoted. The old one still takes writes, for about two
    /// seconds.
    #[track_caller]
    pub fn failover(&self) -> usize {
        let old = self.primary();
        wait_until("a sentinel promotes a replica", DEADLINE, || {
            let sentinel = self
                .awake_sentinels()
                .next()
                .unwrap_or_else(|| panic!("all sentinels are down"));
            let is_pending = self.named_by(sentinel) == Some(old);
            if is_pending {
                // Repeats this, because a sentinel gives up if its last news of the replicas is too
                // old. It refuses while a failover is going on.
                sentinel.accepts(&["SENTINEL", "FAILOVER", NAME]);
            }
            !is_pending
        });
        old
    }

    /// Waits until all sentinels name another primary than `old`, and returns its number.
    ///
    /// # Panics
    ///
    /// If this takes longer than 30 s.
    #[track_caller]
    pub fn await_new_primary(&self, old: usize) -> usize {
        wait_until("the sentinels promote a replica", DEADLINE, || {
            !self.named_primaries().contains(&old)
        });
        self.primary()
    }

    /// Waits until all other servers are replicas in sync with the primary, and all sentinels know
    /// it. The next failover then starts without a delay.
    ///
    /// # Panics
    ///
    /// If a server is down, or this takes longer than 30 s.
    #[track_caller]
    pub fn await_replicas(&self) {
        wait_until(
            "all other servers are replicas in sync, and the sentinels know it",
            DEADLINE,
            || {
                let primary = &self.servers[self.primary()];
                let in_sync = format!("master_port:{}\r\nmaster_link_status:up", primary.port());
                // A sentinel closes all connections of a server whose role it changes.
                let follows = |server: &RedisServer| {
                    let answer = server.try_command(&["INFO", "replication"]);
                    answer.is_ok_and(|answer| answer.text().contains(&in_sync))
                };
                self.servers
                    .iter()
                    .all(|server| server.port() == primary.port() || follows(server))
                    && self
                        .awake_sentinels()
                        .all(|sentinel| self.are_all_well(sentinel))
            },
        );
    }

    /// True if `sentinel` knows all others and all replicas, and no failover is going on.
    fn are_all_well(&self, sentinel: &RedisServer) -> bool {
        let primary = sentinel.command(&["SENTINEL", "MASTER", NAME]);
        let replicas = sentinel.command(&["SENTINEL", "REPLICAS", NAME]);
        // A server that is down has more flags, and so has a primary during a failover.
        field(&primary, "flags") == Some("master")
            && field(&primary, "num-other-sentinels") == Some("2")
            && replicas.array().len() == self.servers.len() - 1
            && replicas
                .array()
                .iter()
                .all(|replica| field(replica, "flags") == Some("slave"))
    }

    /// The number of the primary, from each sentinel that can answer.
    fn named_primaries(&self) -> Vec<usize> {
        self.awake_sentinels()
            .filter_map(|sentinel| self.named_by(sentinel))
            .collect()
    }

    fn named_by(&self, sentinel: &RedisServer) -> Option<usize> {
        let address = sentinel.command(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME]);
        let port = address.array()[1].text();
        self.servers
            .iter()
            .position(|server| server.port().to_string() == port)
    }

    fn awake_sentinels(&self) -> impl Iterator<Item = &RedisServer> {
        self.sentinels.iter().filter(|sentinel| sentinel.is_awake())
    }
}

/// Describes [`Sentinels`] and their servers.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until it is started"]
pub struct SentinelsBuilder {
    replicas: usize,
    server: ServerBuilder,
    down_after: Option<Duration>,
}

impl SentinelsBuilder {
    /// The number of replicas, at least 1. Default: 2.
    pub fn replicas(self, replicas: usize) -> Self {
        Self { replicas, ..self }
    }

    /// Makes a primary refuse writes while fewer replicas than this follow it. Default: 0.
    ///
    /// If this is the number of replicas, a new primary refuses writes until the old one is its
    /// replica.
    pub fn min_replicas_to_write(self, replicas: usize) -> Self {
        Self {
            server: self
                .server
                .config("min-replicas-to-write", replicas.to_string()),
            ..self
        }
    }

    /// The seconds of silence after which a replica does not count for
    /// [`min_replicas_to_write`](Self::min_replicas_to_write). Default: 10.
    pub fn min_replicas_max_lag(self, seconds: u64) -> Self {
        Self {
            server: self
                .server
                .config("min-replicas-max-lag", seconds.to_string()),
            ..self
        }
    }

    /// Leaves the sentinels their usual periods, as in production. They call a server down after this
    /// much silence.
    pub fn unhurried(self, down_after: Duration) -> Self {
        Self {
            down_after: Some(down_after),
            ..self
        }
    }

    /// Starts the servers and three sentinels. Returns when a failover is possible.
    #[track_caller]
    pub fn start(&self) -> Sentinels {
        let mut servers = vec![self.server.start()];
        let sentinel = RedisServer::builder()
            .mode(Mode::Sentinel)
            .config(
                "sentinel",
                format!("monitor {NAME} 127.0.0.1 {} 2", servers[0].port()),
            )
            .config("sentinel", format!("down-after-milliseconds {NAME} 2000"))
            // A sentinel waits twice this long after a lost election. It must exceed the second
            // between two `INFO`, from which a sentinel learns that a replica is promoted.
            .config("sentinel", format!("failover-timeout {NAME} 2000"));
        servers.extend(
            self.server
                .clone()
                .replica_of(&servers[0])
                .start_many(self.replicas),
        );

        let sentinels = sentinel.start_many(3);
        for sentinel in &sentinels {
            match self.down_after.map(|time| time.as_millis().to_string()) {
                None => hurry(sentinel),
                Some(millis) => {
                    sentinel.command(&[
                        "SENTINEL",
                        "SET",
                        NAME,
                        "down-after-milliseconds",
                        &millis,
                    ]);
                    sentinel.command(&["SENTINEL", "SET", NAME, "failover-timeout", "10000"]);
                }
            }
        }
        let started = Sentinels { sentinels, servers };
        started.await_replicas();
        started
    }
}

/// Makes a sentinel call a server down after half a second. Sentinels before version 7 cannot
/// hurry, and need two seconds.
fn hurry(sentinel: &RedisServer) {
    let periods = [
        ("info-period", "300"),
        // A sentinel connects to a server at most once in this time. It must be well below the half
        // second, because a sentinel would otherwise call each new primary down. Five times this
        // must exceed the second between two `INFO` during a failover, because only a replica with
        // recent news is promoted.
        ("ping-period", "200"),
        // Four times this must exceed that second too, because the other sentinels would otherwise
        // undo the promotion.
        ("publish-period", "400"),
        ("ask-period", "100"),
        // After a pause of the whole machine, a sentinel does nothing for this time.
        ("tilt-period", "1000"),
    ];
    let is_possible = periods
        .iter()
        .all(|(name, millis)| sentinel.accepts(&["SENTINEL", "DEBUG", name, millis]));
    if is_possible {
        assert_eq!(
            sentinel.command(&["SENTINEL", "SET", NAME, "down-after-milliseconds", "500"]),
            ok()
        );
    }
}

/// A field of a sentinel's answer, in which names and values alternate.
fn field<'a>(answer: &'a Reply, name: &str) -> Option<&'a str> {
    answer
        .array()
        .chunks(2)
        .find(|pair| pair[0].text() == name)
        .map(|pair| pair[1].text())
}

fn ok() -> Reply {
    Reply::Status("OK".to_owned())
}

/// The name of the primary at the sentinels.
const NAME: &str = "mymaster";

const DEADLINE: Duration = Duration::from_secs(30);
