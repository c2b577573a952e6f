//! A client makes random calls, while any connection, dial or lookup goes silent, slows down, closes or
//! comes back. Each call must end in time, the client must recover, and nothing may pile up.
//!
//! The servers are real, and the network runs in paused time. `REDSYNC_SEED` sets the first seed, and
//! `REDSYNC_NETWORK_SEEDS` the number of seeds for each kind of server.

mod calls;

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redsync::Redsync;
use redsync::inspect::Search;
use redsync_testkit::{Cluster, RedisServer, Sentinels, ms, repetitions, secs, servers};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::calls::{Caller, EXPIRY, Faults, MAX_EXPIRY};
use crate::support::network::{Condition, Network, simulate};
use crate::support::seed::seed;

#[test]
fn calls_end_and_the_client_recovers_on_one_server() {
    let server = RedisServer::start();
    play_seeds(&[server.url()], &[&server], false);
}

#[test]
fn calls_end_and_the_client_recovers_on_three_servers() {
    let servers = servers(3);
    let urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
    play_seeds(&urls, &servers.iter().collect::<Vec<_>>(), false);
}

#[test]
fn calls_end_and_the_client_recovers_under_sentinel() {
    play_under_sentinel("", true);
}

#[test]
fn calls_end_and_the_client_recovers_under_sentinel_without_the_failover_guard() {
    play_under_sentinel("?failover=off", false);
}

#[test]
fn calls_end_and_the_client_recovers_on_a_cluster() {
    let cluster = Cluster::with_node_timeout(secs(60));
    let members: Vec<_> = (0..6).map(|number| cluster.server(number)).collect();
    let url = format!("redis+cluster://{}", members[0].address());
    play_seeds(&[url], &members, true);
}

fn play_under_sentinel(query: &str, is_guarded: bool) {
    let watched = Sentinels::builder().unhurried(secs(60)).start();
    let mut servers = vec![watched.server(watched.primary())];
    servers.extend(watched.sentinels());
    play_seeds(&[watched.url("mymaster") + query], &servers, is_guarded);
}

fn play_seeds(urls: &[String], servers: &[&RedisServer], is_guarded: bool) {
    let count = match std::env::var("REDSYNC_NETWORK_SEEDS") {
        Ok(count) => count.parse().expect("REDSYNC_NETWORK_SEEDS is a number"),
        Err(_) => repetitions(2, 100),
    };
    if is_guarded {
        end_first_pause(urls, servers);
    }

    let (first, _) = seed();
    let mut simulated = Duration::ZERO;
    for seed in first..first + count {
        println!("REDSYNC_SEED={seed}");
        // Half of the histories need lookups.
        let host = if seed % 2 == 0 {
            "localhost"
        } else {
            "127.0.0.1"
        };
        let urls: Vec<_> = urls
            .iter()
            .map(|url| url.replace("127.0.0.1", host))
            .collect();
        let play = async |network: &Network| {
            let builder = network.builder().restart_guard(is_guarded).urls(&urls);
            let history = History {
                network,
                servers,
                client: builder.max_expiry(MAX_EXPIRY).build().unwrap(),
                random: StdRng::seed_from_u64(seed),
                faults: Arc::new(Faults::new(
                    servers.iter().map(|it| it.url()).collect(),
                    host == "localhost",
                )),
                calls: JoinSet::new(),
                ends_of_calls: Vec::new(),
                is_cluster: urls[0].starts_with("redis+cluster:"),
                has_sentinels: urls[0].starts_with("redis+sentinel:"),
                seed,
            };
            history.play().await
        };
        simulated += redsync::with_random_seed(seed, || simulate(play));
    }
    println!(
        "{count} seeds, {:.1} hours",
        simulated.as_secs_f64() / 3600.0
    );
}

/// Lets each primary write its failover marker, and makes that old.
fn end_first_pause(urls: &[String], servers: &[&RedisServer]) {
    simulate(async |network| {
        let client = network.client(&urls[0]);
        client
            .list(&Search::matching("none").unwrap())
            .await
            .unwrap();
    });
    for server in servers {
        if server.info("replication").contains("role:master") {
            server.age_markers();
        }
    }
}

struct History<'a> {
    network: &'a Network,
    servers: &'a [&'a RedisServer],
    client: Redsync,
    random: StdRng,
    faults: Arc<Faults>,
    calls: JoinSet<()>,
    ends_of_calls: Vec<Instant>,
    is_cluster: bool,
    has_sentinels: bool,
    seed: u64,
}

impl History<'_> {
    /// Returns the simulated time.
    async fn play(mut self) -> Duration {
        let began = Instant::now();
        for step in 0..STEPS {
            match self.random.random_range(0..10) {
                0..3 => self.change_network(),
                3 => {
                    self.network.heal();
                    self.faults.record_change();
                }
                _ => {
                    let call = self.random.random_range(0..Caller::CALLS);
                    let caller = self.caller(&step.to_string());
                    self.calls.spawn(caller.call(call));
                }
            }
            let pause = self.random_time();
            self.pass(pause).await;
        }

        // In half of the histories, the connections that have died or slowed down never come back.
        let heals_all = self.random.random();
        if heals_all {
            self.network.heal();
        } else {
            self.network.heal_new();
        }
        self.faults.record_change();
        self.check_recovery(heals_all).await;
        began.elapsed()
    }

    fn change_network(&mut self) {
        let condition = match self.random.random_range(0..10) {
            0..3 => Condition::Silent,
            3..5 => Condition::Frozen,
            5 => Condition::Closing,
            6 => Condition::Refusing,
            7 => Condition::RoundTrip(ms(self.random.random_range(2..600))),
            8 => Condition::RoundTrip(ms(self.random.random_range(600..6_000))),
            _ => Condition::HEALTHY,
        };
        let server = self.servers[self.random.random_range(0..self.servers.len())];

        let network = self.network;
        match self.random.random_range(0..7) {
            0 => network.set_one(self.random.random_range(0..100), condition),
            1 => network.set_open(server, condition),
            2 => network.set_new(server, condition),
            3 => network.set(server, condition),
            4 => {
                network.set_lookups(condition);
                self.faults.record_lookups(condition);
            }
            _ => self
                .servers
                .iter()
                .for_each(|it| network.set(it, condition)),
        }
        self.faults.record_change();
    }

    /// Returns a moment, some seconds, or rarely hours.
    fn random_time(&mut self) -> Duration {
        let longest = match self.random.random_range(0..50) {
            0..10 => 5,
            10..27 => 500,
            27..43 => 5_000,
            43..49 => 60_000,
            _ => 7_200_000,
        };
        ms(self.random.random_range(0..longest))
    }

    /// Lets `time` pass, and checks meanwhile that nothing piles up.
    async fn pass(&mut self, time: Duration) {
        let (network, end) = (self.network, Instant::now() + time);
        while Instant::now() < end {
            let (callers, servers) = (self.calls.len() + 1, self.servers.len());
            let (requests, dials) = (network.requests(), network.dials());
            sleep(secs(10).min(end - Instant::now())).await;

            // A call's cleanup may go on for one expiry after its end.
            self.ends_of_calls.retain(|end| end.elapsed() < EXPIRY);
            let cleanups = self.ends_of_calls.len();
            // While no member of a cluster answers, a caller waits for another one's query of the slot map
            // only until the timeout for connecting. Then it asks the URL's host and every member itself.
            let queries = if self.is_cluster {
                callers + cleanups
            } else {
                0
            };
            let connections = 10 * servers + queries * (1 + servers);
            // A waiter tries about ten times a second, and each failed attempt has a cleanup too.
            let tasks = 10 * (servers + callers + cleanups) + 100 * self.calls.len();
            let counts = [
                ("connections", network.open_connections(), connections),
                ("tasks", network.tasks(), tasks),
                (
                    "requests",
                    network.requests() - requests,
                    1_000 * servers * callers,
                ),
                ("dials", network.dials() - dials, 300 * servers),
            ];
            for (what, count, most) in counts {
                assert!(count <= most, "{count} {what}, with {callers} callers");
            }
            while let Some(call) = self.calls.try_join_next() {
                call.unwrap();
                self.ends_of_calls.push(Instant::now());
            }
        }
    }

    async fn check_recovery(&mut self, heals_all: bool) {
        // A client finds out that a connection is dead or slow only by using it.
        let ended = Instant::now();
        for round in 0.. {
            let caller = self.caller(&format!("early{round}"));
            let may_need_upgrade =
                caller.use_all_servers().await.is_err() && self.network.has_slow_connection();
            self.pass(secs(1)).await;
            let limit = if may_need_upgrade {
                RECOVERY + LONGEST_UPGRADE_PAUSE
            } else {
                RECOVERY
            };
            if ended.elapsed() >= limit {
                break;
            }
        }
        self.caller("late").use_all_servers().await.unwrap();
        self.caller("handover").hand_over().await;

        while !self.calls.is_empty() {
            self.pass(secs(1)).await;
        }
        self.pass(secs(60)).await;
        let (network, servers) = (self.network, self.servers.len());
        let before = (network.requests(), network.dials());
        self.pass(secs(600)).await;
        assert_eq!(
            (network.requests(), network.dials()),
            before,
            "it is not idle"
        );
        // Polls overlap on a slow connection to a sentinel, and each keeps its connection.
        let has_spares = self.has_sentinels && !heals_all;
        assert!(
            network.open_connections() <= if has_spares { 2 * servers } else { servers },
            "{}",
            network.open_connections()
        );
        assert!(network.tasks() <= 2 * servers + 1, "{}", network.tasks());
    }

    fn caller(&self, name: &str) -> Caller {
        Caller {
            client: self.client.clone(),
            name: format!("{}:{name}", self.seed),
            faults: Arc::clone(&self.faults),
        }
    }
}

const STEPS: u32 = 80;

/// So long after the last fault, a busy client works like a new one. A lookup may stay silent for 30 s.
const RECOVERY: Duration = secs(60);

/// Each dial for a faster connection that fails doubles the pause before the next, up to this (protocol §5).
const LONGEST_UPGRADE_PAUSE: Duration = secs(600);
