//! Imitations of providers, proxies and compatible servers, after their documentation and their
//! users' reports.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{fs, iter, thread};

use crate::builder::{Mode, ServerBuilder};
use crate::directory::ServerDirectory;
use crate::front::{Front, Quirk};
use crate::server::RedisServer;
use crate::wait::wait_until;

/// Something that answers like a Redis. Services that differ from Redis in the same ways share a
/// variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// A whole Redis, also behind HAProxy or stunnel.
    Redis,
    /// ElastiCache with nodes, and Memorystore: no CONFIG, `volatile-lru`, and a
    /// replica.
    ElastiCache,
    /// ElastiCache in cluster mode, MemoryDB, Memorystore Cluster: two primaries without CONFIG.
    ElastiCacheCluster,
    /// Looks like a cluster of one member with the run id 0, and without an uptime. Scripts need a
    /// key, and have no TIME, INFO or PUBLISH.
    ElastiCacheServerless,
    /// Azure Cache with an access key: no CONFIG, and `INFO replication` shows only the role.
    AzureStandard,
    /// The same as a cluster of two primaries.
    AzurePremium,
    /// Azure Cache, for a user without the dangerous commands, of which INFO is one.
    AzureCache,
    /// Azure Premium and Managed Redis as a cluster: members announce IP addresses, and their
    /// certificate has only a name.
    AzureCluster,
    /// Redis Cloud, Redis Enterprise, Azure Managed Redis: no INFO in scripts, few fields, and an
    /// absurd uptime.
    RedisEnterprise,
    /// The same as a cluster of two primaries, without `CLUSTER MYID`.
    RedisEnterpriseCluster,
    /// No run id, and no section on replication.
    Upstash,
    /// TLS with a certificate that the user cannot verify.
    Heroku,
    /// No run id, and messages as plain arrays.
    Kvrocks,
    /// Two shards behind a proxy without HELLO. INFO comes from a shard, so it looks like one whole
    /// Redis.
    Predixy,
    /// Envoy 1.40 before two shards. INFO has one shard's run id and uptime, and says that it is a
    /// cluster.
    Envoy,
    /// The same with a password. It answers HELLO with NOAUTH.
    EnvoyWithPassword,
    /// Two shards behind a proxy that closes the connection at each command that it lacks.
    Twemproxy,
    /// No run id, and no append-only file. Scripts run in Lua 5.4, declare all keys, and get scores
    /// as numbers. It caps an expiry at 8.5 years, and counts a replica's lag in writes.
    Dragonfly,
    /// miniredis 2.30: a wrong `SET NX GET`, no INFO, and no commands after SUBSCRIBE.
    Miniredis,
    /// No INFO, and no commands after SUBSCRIBE.
    Fakeredis,
    /// Garnet with its default settings, which turn Lua off. It cannot keep locks.
    Garnet,
    /// Garnet 2.1.4 with Lua. It looks like a whole Redis, but its scripts ignore `SELECT`, its `PX`
    /// has 32 bits, and its `SCAN` may ignore `COUNT`.
    GarnetWithLua,
}

impl Provider {
    /// All providers.
    pub const ALL: &[Self] = &[
        Self::Redis,
        Self::ElastiCache,
        Self::ElastiCacheCluster,
        Self::ElastiCacheServerless,
        Self::AzureStandard,
        Self::AzurePremium,
        Self::AzureCache,
        Self::AzureCluster,
        Self::RedisEnterprise,
        Self::RedisEnterpriseCluster,
        Self::Upstash,
        Self::Heroku,
        Self::Kvrocks,
        Self::Predixy,
        Self::Envoy,
        Self::EnvoyWithPassword,
        Self::Twemproxy,
        Self::Dragonfly,
        Self::Miniredis,
        Self::Fakeredis,
        Self::Garnet,
        Self::GarnetWithLua,
    ];

    /// Starts the servers and their fronts. Returns when they serve.
    pub fn start(self) -> Imitation {
        let (server, quirks) = (RedisServer::builder(), self.quirks());
        let named = |rules| RedisServer::builder().user(USER, PASSWORD, rules);
        match self {
            Self::ElastiCache => {
                let evicting = server
                    .config("maxmemory", "100mb")
                    .config("maxmemory-policy", "volatile-lru");
                let mut imitation = Imitation::behind_one_front(vec![evicting.start()], &quirks);
                imitation
                    .servers
                    .push(evicting.replica_of(&imitation.servers[0]).start());
                imitation
            }
            Self::ElastiCacheCluster | Self::AzurePremium | Self::RedisEnterpriseCluster => {
                Imitation::cluster(server, &quirks)
            }
            Self::ElastiCacheServerless => {
                let member = named("~* &* +@all").mode(Mode::Cluster).start_many(1);
                form_cluster(&member);
                Imitation::behind_one_front(member, &quirks).with_user()
            }
            Self::AzureCache => {
                Imitation::behind_one_front(named("~* &* +@all -@dangerous").start_many(1), &quirks)
                    .with_user()
            }
            Self::AzureCluster => Imitation::cluster_with_tls(server),
            Self::Heroku => {
                let server = server.password(PASSWORD).tls().start();
                let url = format!(
                    "rediss://:{PASSWORD}@127.0.0.1:{}?tls=insecure",
                    server.tls_port()
                );
                Imitation {
                    url,
                    fronts: Vec::new(),
                    servers: vec![server],
                    _certificates: None,
                }
            }
            Self::Predixy | Self::Envoy | Self::Twemproxy => {
                Imitation::behind_one_front(server.start_many(2), &quirks)
            }
            Self::EnvoyWithPassword => {
                Imitation::behind_one_front(server.password(PASSWORD).start_many(2), &quirks)
            }
            _ => Imitation::behind_one_front(server.start_many(1), &quirks),
        }
    }

    /// Runs `test` on an imitation of each provider, several at a time.
    ///
    /// # Panics
    ///
    /// If `test` panics. The message names all providers on which it did.
    #[track_caller]
    pub fn on_each(test: impl Fn(Self, &Imitation) + Sync) {
        let (next, test) = (AtomicUsize::new(0), &test);
        let failed: Vec<Self> = thread::scope(|scope| {
            let fails = move |&provider: &Self| {
                // A panic's message has the name of its thread.
                let thread = thread::Builder::new().name(format!("{provider:?}"));
                let running = thread.spawn_scoped(scope, move || test(provider, &provider.start()));
                running
                    .unwrap_or_else(|error| panic!("cannot start a thread: {error}"))
                    .join()
                    .is_err()
            };
            let remaining =
                || iter::from_fn(|| Self::ALL.get(next.fetch_add(1, Ordering::Relaxed)).copied());
            let workers = [(); AT_ONCE]
                .map(|()| scope.spawn(move || remaining().filter(fails).collect::<Vec<_>>()));
            workers
                .into_iter()
                .flat_map(|worker| worker.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect()
        });
        assert!(failed.is_empty(), "the test fails on {failed:?}");
    }

    /// The quirks of the provider's front.
    pub fn quirks(self) -> Vec<Quirk> {
        use Quirk::*;
        let no_config = Refuses(
            "CONFIG",
            "ERR unknown command 'CONFIG', with args beginning with: ",
        );
        match self {
            Self::Redis | Self::AzureCache | Self::AzureCluster | Self::Heroku => Vec::new(),
            Self::ElastiCache | Self::ElastiCacheCluster => vec![no_config],
            Self::AzureStandard | Self::AzurePremium => {
                let hidden = REPLICATION_FIELDS.into_iter().map(InfoWithout);
                hidden.chain([no_config]).collect()
            }
            Self::ElastiCacheServerless => vec![
                no_config,
                InfoWithout("uptime_in_seconds"),
                InfoShows("run_id", "0"),
                InfoShows("connected_slaves", "1"),
                InfoWithout("master_replid"),
                InfoWithout("master_replid2"),
                ScriptsNeedAKey,
                BarsInScripts("TIME"),
                BarsInScripts("INFO"),
                BarsInScripts("PUBLISH"),
            ],
            Self::RedisEnterprise | Self::RedisEnterpriseCluster => vec![
                BarsInScripts("INFO"),
                InfoWithout("master_replid"),
                InfoWithout("master_replid2"),
                InfoWithout("maxmemory"),
                TimeOfDayAsUptime,
                Refuses("CLUSTER MYID", "ERR command is not allowed"),
            ],
            Self::Upstash => vec![InfoWithout("run_id"), InfoWithoutSection("Replication")],
            Self::Kvrocks => vec![InfoWithout("run_id"), MessagesAsArrays],
            Self::Predixy => vec![Refuses("HELLO", "ERR unknown command 'hello'")],
            Self::Envoy => {
                let lacks = BEYOND_PROXIES
                    .into_iter()
                    .filter(|name| !["INFO", "SCRIPT", "SCAN"].contains(name));
                let others = [
                    InfoOfServerOnly,
                    InfoShows("redis_mode", "cluster"),
                    WholeTimeInMicros,
                ];
                lacks
                    .map(|name| Refuses(name, "unsupported command"))
                    .chain(others)
                    .collect()
            }
            Self::EnvoyWithPassword => [
                vec![Refuses("HELLO", "NOAUTH Authentication required.")],
                Self::Envoy.quirks(),
            ]
            .concat(),
            Self::Twemproxy => BEYOND_PROXIES
                .into_iter()
                .chain(["TIME", "PUBLISH"])
                .map(ClosesAt)
                .collect(),
            Self::Dragonfly => vec![
                InfoWithout("run_id"),
                InfoWithout("aof_enabled"),
                InfoAdds("dragonfly_version:df-v1.40.0"),
                DeclaredKeysOnly,
                ScoresAsNumbers,
                NoGlobalUnpack,
                CapsExpiryAt(268_435_455_000),
                TimeAsIntegers,
                LagInWrites,
            ],
            Self::Miniredis => vec![
                Refuses("INFO", "ERR section (server) is not supported"),
                OnlyListensAfterSubscribe,
                SetNxGetAnswersNil,
            ],
            Self::Fakeredis => vec![
                Refuses("INFO", "ERR unknown command 'info'"),
                OnlyListensAfterSubscribe,
            ],
            Self::Garnet => vec![LuaOff, InfoAdds("garnet_version:1.0.80")],
            Self::GarnetWithLua => vec![
                InfoAdds("garnet_version:2.1.4"),
                ScriptsInDatabaseZero,
                PxOf32Bits,
                ScanWithTypeIgnoresCount,
            ],
        }
    }
}

/// The running servers and fronts of a [`Provider`]. Dropping it ends them.
#[derive(Debug)]
pub struct Imitation {
    url: String,
    fronts: Vec<Front>,
    servers: Vec<RedisServer>,
    _certificates: Option<ServerDirectory>,
}

impl Imitation {
    fn behind_one_front(shards: Vec<RedisServer>, quirks: &[Quirk]) -> Self {
        let front = Front::before_shards(&shards, quirks);
        Self {
            url: front.url(),
            fronts: vec![front],
            servers: shards,
            _certificates: None,
        }
    }

    /// Starts two primaries, each of which announces its front as its address.
    fn cluster(member: ServerBuilder, quirks: &[Quirk]) -> Self {
        let servers = member.mode(Mode::Cluster).start_many(2);
        let fronts: Vec<Front> = servers
            .iter()
            .map(|server| Front::before(server, quirks))
            .collect();
        for (server, front) in servers.iter().zip(&fronts) {
            server.command(&[
                "CONFIG",
                "SET",
                "cluster-announce-port",
                &front.port().to_string(),
            ]);
        }
        form_cluster(&servers);
        Self {
            url: format!("redis+cluster://{}?failover=off", fronts[0].address()),
            fronts,
            servers,
            _certificates: None,
        }
    }

    /// Starts two primaries with one certificate, which names only `localhost`.
    fn cluster_with_tls(member: ServerBuilder) -> Self {
        let directory = ServerDirectory::create();
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]);
        let made = made.unwrap_or_else(|error| panic!("cannot make a certificate: {error}"));
        let write = |name, pem: String| {
            let file = directory.path().join(name);
            fs::write(&file, pem)
                .unwrap_or_else(|error| panic!("cannot write {}: {error}", file.display()));
            file.display().to_string()
        };
        let certificate = write("server.pem", made.cert.pem());
        let key = write("server.key", made.signing_key.serialize_pem());
        let member = member
            .tls()
            .config("tls-cert-file", &certificate)
            .config("tls-key-file", key);
        let servers = member.mode(Mode::Cluster).start_many(2);
        for server in &servers {
            server.command(&[
                "CONFIG",
                "SET",
                "cluster-announce-port",
                &server.tls_port().to_string(),
            ]);
        }
        form_cluster(&servers);
        let url = format!(
            "rediss+cluster://localhost:{}?ca={certificate}&failover=off",
            servers[0].tls_port()
        );
        Self {
            url,
            fronts: Vec::new(),
            servers,
            _certificates: Some(directory),
        }
    }

    fn with_user(self) -> Self {
        Self {
            url: format!("redis://{USER}:{PASSWORD}@{}", self.fronts[0].address()),
            ..self
        }
    }

    /// The URL to lock with, including the credentials. A cluster's has `?failover=off`, because a
    /// new cluster would otherwise pause before its first lock.
    pub fn url(&self) -> String {
        self.url.clone()
    }

    /// One front for each member of a cluster, none for TLS, and otherwise one.
    pub fn fronts(&self) -> &[Front] {
        &self.fronts
    }

    /// The real servers. A replica comes after its primary.
    pub fn servers(&self) -> &[RedisServer] {
        &self.servers
    }

    /// Returns the number of waiters for the lock `name`, on the server that has most.
    pub fn waiting(&self, name: &str) -> usize {
        // A cluster's other members answer with a redirection.
        let keepers = self
            .servers
            .iter()
            .filter(|server| server.accepts(&["EXISTS", name]));
        keepers
            .map(|server| server.waiting(name))
            .max()
            .unwrap_or(0)
    }
}

/// Gives each of `primaries` an equal part of the slots, and waits until all of them serve.
fn form_cluster(primaries: &[RedisServer]) {
    for (number, primary) in primaries.iter().enumerate() {
        let first_slot = |number| number * 16_384 / primaries.len();
        let slots: Vec<String> = (first_slot(number)..first_slot(number + 1))
            .map(|slot| slot.to_string())
            .collect();
        let add = ["CLUSTER", "ADDSLOTS"]
            .into_iter()
            .chain(slots.iter().map(String::as_str));
        primary.command(&add.collect::<Vec<_>>());
        for other in &primaries[..number] {
            primary.command(&["CLUSTER", "MEET", "127.0.0.1", &other.port().to_string()]);
        }
    }
    wait_until(
        "the cluster serves all slots",
        Duration::from_secs(30),
        || {
            primaries.iter().all(|primary| {
                primary
                    .command(&["CLUSTER", "INFO"])
                    .text()
                    .contains("cluster_state:ok")
            })
        },
    );
}

/// Commands that concern a server or a connection rather than a key.
const BEYOND_PROXIES: [&str; 13] = [
    "HELLO",
    "INFO",
    "SCRIPT",
    "SUBSCRIBE",
    "SSUBSCRIBE",
    "CONFIG",
    "CLUSTER",
    "CLIENT",
    "COMMAND",
    "ACL",
    "ROLE",
    "WAIT",
    "SCAN",
];

/// With more providers at once, their processes starve each other on a small machine.
const AT_ONCE: usize = 5;

const USER: &str = "app";
const PASSWORD: &str = "open-sesame";

/// What a primary without replicas shows under `INFO replication`, apart from its role.
const REPLICATION_FIELDS: [&str; 10] = [
    "connected_slaves",
    "master_failover_state",
    "master_replid",
    "master_replid2",
    "master_repl_offset",
    "second_repl_offset",
    "repl_backlog_active",
    "repl_backlog_size",
    "repl_backlog_first_byte_offset",
    "repl_backlog_histlen",
];
