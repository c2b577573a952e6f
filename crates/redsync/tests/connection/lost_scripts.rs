//! Many calls find at once that the server lacks their script. They share one source, and none takes longer for it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use redsync::{Guard, Redsync};
use redsync_testkit::{Front, RedisServer, ms, secs, servers};
use tokio::time::{Instant, sleep};

use crate::support::network::{Condition, Network, simulate};
use crate::support::{Held, cluster};

#[test]
fn simultaneous_reads_share_one_source_after_each_loss_and_take_two_round_trips() {
    let (server, member, shards) = (RedisServer::start(), cluster(), servers(3));
    let proxy = Front::before_shards(&shards, &[]);
    let cluster_url = member.url().replace("redis:", "redis+cluster:") + "?failover=off";
    for (url, port, servers) in [
        (server.url(), server.port(), vec![&server]),
        (cluster_url, member.port(), vec![&member]),
        (proxy.url(), proxy.port(), shards.iter().collect()),
    ] {
        simulate(async |network| {
            let locks = distant_client(network, &url, port).await;
            for _ in 0..2 {
                servers.iter().copied().for_each(flush_scripts);
                let requests = record_requests(network, None);

                let took = read_all(&locks).await;

                assert_eq!(sources_in(&requests), 1, "{url}");
                assert_eq!(round_trips(took), 2, "{url}");
            }
        });
    }
}

#[test]
fn simultaneous_releases_share_one_source_and_each_runs_once() {
    let member = cluster();
    let url = member.url().replace("redis:", "redis+cluster:") + "?failover=off";
    simulate(async |network| {
        let locks = network.client(&url);
        let mut guards = Vec::new();
        for name in names() {
            guards.push(locks.mutex(name).expiry(secs(600)).held().await);
        }
        flush_scripts(&member);
        let requests = record_requests(network, None);

        let released = join_all(guards.into_iter().map(Guard::unlock)).await;

        assert!(released.iter().all(Result::is_ok), "{released:?}");
        assert_eq!(sources_in(&requests), 1);
        assert_eq!(member.keys(), [""; 0]);
    });
}

#[test]
fn the_other_calls_lose_no_time_if_the_one_that_sent_the_source_is_cancelled() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = distant_client(network, &server.url(), server.port()).await;
        flush_scripts(&server);
        let requests = record_requests(network, None);
        let cancelled = async {
            tokio::select! {
                biased;
                _ = locks.inspect("first") => panic!("it needs two round trips"),
                () = sleep(ROUND_TRIP + ms(10)) => {}
            }
        };

        let ((), took) = tokio::join!(biased; cancelled, read_all(&locks));

        assert_eq!((sources_in(&requests), round_trips(took)), (1, 2));
    });
}

#[test]
fn calls_succeed_although_a_load_has_no_effect_and_then_rely_on_none() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = distant_client(network, &server.url(), server.port()).await;
        record_requests(network, Some("+another server has it"));

        for expected in [3, 2] {
            flush_scripts(&server);
            assert_eq!(round_trips(read_all(&locks).await), expected);
        }
    });
}

#[test]
fn a_user_who_may_not_load_scripts_loses_no_time() {
    let server = RedisServer::builder().user("app", "secret", "~* &* +@all -script");
    let server = server.start();
    simulate(async |network| {
        let url = server.url().replace("://", "://app:secret@");
        let locks = distant_client(network, &url, server.port()).await;
        flush_scripts(&server);

        assert_eq!(round_trips(read_all(&locks).await), 2);
    });
}

async fn distant_client(network: &Network, url: &str, port: u16) -> Redsync {
    network.set_port(port, Condition::RoundTrip(ROUND_TRIP));
    let locks = network.client(url);
    locks.inspect("name").await.unwrap();
    // The connection's own requests end meanwhile.
    sleep(secs(5)).await;
    locks
}

fn flush_scripts(server: &RedisServer) {
    server.command(&["SCRIPT", "FLUSH"]);
}

fn names() -> impl Iterator<Item = String> {
    (0..30).map(|number| format!("name-{number}"))
}

/// Inspects all names at once, and returns how long that takes.
async fn read_all(locks: &Redsync) -> Duration {
    let began = Instant::now();
    join_all(names().map(async |name| locks.inspect(name).await.unwrap())).await;
    began.elapsed()
}

fn round_trips(time: Duration) -> u128 {
    time.as_millis() / ROUND_TRIP.as_millis()
}

/// Records the verb of each request from now on. With `reply_to_load`, the server gets no `SCRIPT LOAD`.
fn record_requests(
    network: &Network,
    reply_to_load: Option<&'static str>,
) -> Arc<Mutex<Vec<String>>> {
    let requests = Arc::<Mutex<Vec<String>>>::default();
    let recorded = Arc::clone(&requests);
    network.intercept(move |words| {
        recorded.lock().unwrap().push(words[0].to_owned());
        reply_to_load.filter(|_| words[0] == "SCRIPT")
    });
    requests
}

fn sources_in(requests: &Mutex<Vec<String>>) -> usize {
    let verbs = requests.lock().unwrap();
    verbs
        .iter()
        .filter(|verb| matches!(verb.as_str(), "EVAL" | "SCRIPT"))
        .count()
}

const ROUND_TRIP: Duration = ms(100);
