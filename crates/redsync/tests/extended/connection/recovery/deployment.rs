//! The servers of the recovery test, and the faults that can happen to them.

use std::thread::sleep;
use std::time::Duration;

use redsync::Redsync;
use redsync_testkit::{Cluster, Proxy, RedisServer, Reply, Sentinels, ms, secs, servers};

use crate::support::{cluster, default_client, soon};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    One,
    /// One server, with `failover=off`.
    Unguarded,
    Three,
    /// A primary without replicas, behind a proxy.
    LoneSentinel,
    /// Likewise.
    LoneShard,
    Sentinel,
    Cluster,
}

impl Kind {
    pub(super) const ALL: [Self; 7] = [
        Self::One,
        Self::Unguarded,
        Self::Three,
        Self::LoneSentinel,
        Self::LoneShard,
        Self::Sentinel,
        Self::Cluster,
    ];

    pub(super) fn faults(self) -> Vec<Fault> {
        let mut faults = vec![Fault::WritePause];
        faults.extend(["resetchannels", "-@pubsub", "-info", "off"].map(Fault::Denial));
        if matches!(self, Self::Sentinel | Self::Cluster) {
            faults.extend([Fault::Switchover, Fault::Crash, Fault::Hang]);
        } else {
            faults.extend([Fault::Freeze, Fault::SlowConnection, Fault::DeadConnection]);
            faults.extend([2, 3].map(Fault::ClosedHandshakes));
        }
        if matches!(self, Self::One | Self::Unguarded | Self::Three) {
            faults.extend([Fault::ReturnsAsReplica, Fault::Demotion]);
        }
        faults
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Freeze,
    WritePause,
    /// The open connections stay slow for good. New ones are slow only during the fault.
    SlowConnection,
    DeadConnection,
    /// Only one in so many new connections works.
    ClosedHandshakes(usize),
    /// The old client reconnects while this ACL rule applies to it.
    Denial(&'static str),
    Demotion,
    ReturnsAsReplica,
    /// A planned failover.
    Switchover,
    /// A primary dies, and a replica takes over.
    Crash,
    /// Likewise, but the primary's connections stay open.
    Hang,
}

impl Fault {
    pub(super) fn is_failover(self) -> bool {
        matches!(self, Self::Switchover | Self::Crash | Self::Hang)
    }
}

pub(super) struct Deployment {
    servers: Servers,
    /// Only the old client uses them, unless a sentinel or a cluster announces them.
    proxies: Vec<Proxy>,
    kind: Kind,
    lone_sentinel: Option<RedisServer>,
}

enum Servers {
    Independent(Vec<RedisServer>),
    Sentinel(Sentinels),
    Cluster(Box<Cluster>),
}

impl Deployment {
    pub(super) async fn start(kind: Kind) -> Self {
        let servers = match kind {
            Kind::One | Kind::Unguarded | Kind::LoneSentinel => Servers::Independent(servers(1)),
            Kind::Three => Servers::Independent(servers(3)),
            Kind::LoneShard => Servers::Independent(vec![cluster()]),
            Kind::Sentinel => {
                Servers::Sentinel(Sentinels::builder().min_replicas_max_lag(1).start())
            }
            Kind::Cluster => Servers::Cluster(Box::new(Cluster::with_node_timeout(secs(3)))),
        };
        let (mut proxies, mut lone_sentinel) = (Vec::new(), None);
        if let Servers::Independent(servers) = &servers {
            proxies.extend(servers.iter().map(Proxy::before));
            let port = proxies[0].port();
            if kind == Kind::LoneShard {
                servers[0].command(&["CONFIG", "SET", "cluster-announce-port", &port.to_string()]);
            }
            let sentinel = RedisServer::builder().sentinel_of("127.0.0.1", port);
            lone_sentinel = (kind == Kind::LoneSentinel).then(|| sentinel.start());
        }
        let deployment = Self {
            servers,
            proxies,
            kind,
            lone_sentinel,
        };

        deployment.permit_all();
        if !matches!(kind, Kind::One | Kind::Unguarded | Kind::Three) {
            // The first client writes the markers.
            let first = deployment.client("rival");
            for name in ["a", "b", "c"] {
                soon(async { while first.inspect(name).await.is_err() {} }).await;
            }
            deployment.primaries().for_each(RedisServer::age_markers);
        }
        deployment
    }

    /// Returns a client with the default options, which logs in as `user`.
    pub(super) fn client(&self, user: &str) -> Redsync {
        let urls = match (&self.servers, &self.lone_sentinel) {
            (Servers::Sentinel(sentinels), _) => vec![sentinels.url("mymaster")],
            (Servers::Cluster(cluster), _) => vec![cluster.url()],
            (_, Some(sentinel)) => vec![format!("redis+sentinel://{}/main", sentinel.address())],
            _ if user == "old" => self.proxies.iter().map(Proxy::url).collect(),
            (Servers::Independent(servers), _) => servers.iter().map(RedisServer::url).collect(),
        };
        default_client(urls.into_iter().map(|url| {
            let url = url.replace("//", &format!("//{user}:secret@"));
            match self.kind {
                Kind::Unguarded => url + "?failover=off",
                Kind::LoneShard => url.replace("redis:", "redis+cluster:"),
                _ => url,
            }
        }))
    }

    /// Returns when the fault is over. Sleeps, because its length is the subject.
    pub(super) fn inject(&self, fault: Fault, time: Duration) {
        let proxies = |change: &dyn Fn(&Proxy)| self.proxies.iter().for_each(change);
        let accept_new = || proxies(&|proxy| proxy.delay_new(ms(0)));
        match fault {
            Fault::Freeze => {
                let servers: Vec<_> = self.awake().inspect(|server| server.pause()).collect();
                sleep(time);
                servers.into_iter().for_each(RedisServer::resume);
            }
            Fault::WritePause => {
                self.command(&["CLIENT", "PAUSE", &time.as_millis().to_string(), "WRITE"]);
                sleep(time);
            }
            Fault::SlowConnection => {
                proxies(&|proxy| proxy.delay(ms(600)));
                sleep(time);
                accept_new();
            }
            Fault::DeadConnection => {
                proxies(&Proxy::half_open);
                sleep(time);
            }
            Fault::ClosedHandshakes(period) => {
                proxies(&|proxy| proxy.reset_most_new(period));
                proxies(&Proxy::reset);
                sleep(time);
                accept_new();
            }
            Fault::Denial(rule) => {
                self.command(&["ACL", "SETUSER", "old", rule]);
                self.command(&["CLIENT", "KILL", "USER", "old"]);
                sleep(time);
                self.permit_all();
            }
            Fault::Demotion | Fault::ReturnsAsReplica => {
                if matches!(fault, Fault::ReturnsAsReplica) {
                    proxies(&Proxy::refuse);
                    self.awake().for_each(RedisServer::restart);
                }
                let dead = RedisServer::start();
                dead.kill();
                self.command(&["REPLICAOF", "127.0.0.1", &dead.port().to_string()]);
                self.permit_all();
                accept_new();
                sleep(time);
                self.command(&["REPLICAOF", "NO", "ONE"]);
            }
            Fault::Switchover | Fault::Crash | Fault::Hang => self.fail_over(fault, time),
        }
    }

    fn fail_over(&self, fault: Fault, time: Duration) {
        match &self.servers {
            Servers::Sentinel(sentinels) => {
                sentinels.await_replicas();
                sentinels.await_new_primary(match fault {
                    Fault::Crash => sentinels.kill_primary(),
                    Fault::Hang => sentinels.stop_primary(),
                    _ => sentinels.failover(),
                });
            }
            Servers::Cluster(cluster) => {
                // A failover takes its own time, so this chooses the shard. The old client uses only
                // the last one.
                let shard = (time.as_millis() as usize + 1) % 3;
                match fault {
                    Fault::Crash => cluster.kill_primary(shard),
                    Fault::Hang => cluster.server(shard).pause(),
                    _ => _ = cluster.server(shard + 3).command(&["CLUSTER", "FAILOVER"]),
                }
                cluster.await_failover(shard);
            }
            Servers::Independent(_) => unreachable!("they have no replicas"),
        }
    }

    /// Returns the queue entries of a lock with a hash tag. They change with each of a waiter's
    /// requests.
    pub(super) fn queue(&self, name: &str) -> Vec<String> {
        let read = ["ZRANGE", &format!("{name}:redsync:tagged:line"), "0", "-1"];
        let replies = self
            .awake()
            .map(|server| server.try_command(&read).unwrap());
        let entries = replies.filter_map(|reply| match reply {
            Reply::Array(members) => Some(members.last()?.text().to_owned()),
            _ => None,
        });
        entries.collect()
    }

    /// Returns on how many primaries of the held lock `name` this `user` has a subscription.
    pub(super) fn subscriptions(&self, user: &str, name: &str) -> usize {
        let user = format!(" user={user} ");
        let has_subscription = |server: &&RedisServer| {
            let clients = server.command(&["CLIENT", "LIST", "TYPE", "PUBSUB"]);
            clients.text().contains(&user) && server.keys().iter().any(|key| key == name)
        };
        self.primaries().filter(has_subscription).count()
    }

    fn permit_all(&self) {
        for user in ["old", "new", "rival"] {
            self.command(&[
                "ACL",
                "SETUSER",
                user,
                "on",
                ">secret",
                "allkeys",
                "allchannels",
                "+@all",
            ]);
        }
    }

    fn command(&self, words: &[&str]) {
        self.awake().for_each(|server| _ = server.command(words));
    }

    fn primaries(&self) -> impl Iterator<Item = &RedisServer> {
        self.awake()
            .filter(|server| server.info("replication").contains("role:master"))
    }

    fn awake(&self) -> impl Iterator<Item = &RedisServer> {
        let all: Vec<_> = match &self.servers {
            Servers::Independent(servers) => servers.iter().collect(),
            Servers::Sentinel(sentinels) => (0..3).map(|it| sentinels.server(it)).collect(),
            Servers::Cluster(cluster) => (0..6).map(|it| cluster.server(it)).collect(),
        };
        all.into_iter().filter(|server| server.is_awake())
    }
}
