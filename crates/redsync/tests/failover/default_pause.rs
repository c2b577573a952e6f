//! The pause of one plain server after its start or promotion, with no option set. Most of these tests
//! run in paused time, on a simulated network in which an address need not be loopback.

use std::time::Duration;

use redsync::clock::{Clock, SystemClock};
use redsync::{Error, Guess, Mutex, NodeError, Redsync, go};
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, secs, servers, wait_until};
use tokio::time::{Instant, sleep};

use crate::support::network::{Condition, Network, simulate};
use crate::support::{
    DEADLINE, Held, assert_contains, assert_free, client_for, connect_urls, patient_builder,
};

/// Its pause is one minute, of which a slow machine does not use up half.
const LONG: Duration = secs(300);
const DAY: Duration = secs(24 * 3_600);

#[test]
fn a_young_remote_server_grants_nothing_for_one_minute_at_most() {
    let server = RedisServer::start();
    simulate(async |network| {
        let mutex = remote(network, &server).mutex("name").expiry(LONG);
        let began = Instant::now();

        let error = mutex.try_lock().await.unwrap_err();
        let _guard = mutex.lock().await.unwrap();

        assert_contains(
            &error,
            &[
                "grants no lock for",
                "?restart_guard=off",
                "restart_guard(false)",
            ],
        );
        let waited = began.elapsed();
        assert!(secs(30) < waited && waited < secs(62), "{waited:?}");
    });
}

#[test]
fn the_pause_covers_the_lock_delay_but_no_minimum_hold() {
    let server = RedisServer::start();
    simulate(async |network| {
        let mutex = remote(network, &server).mutex("name").expiry(secs(20));

        let delayed = pause_of(&mutex.clone().lock_delay(secs(35))).await;
        let held_long = pause_of(&mutex.hold_at_least(LONG)).await;

        assert!(delayed > Some(secs(21)), "{delayed:?}");
        assert!(held_long < Some(secs(21)), "{held_long:?}");
    });
}

#[test]
fn each_kind_of_lock_waits_for_a_young_remote_server() {
    let server = RedisServer::start();
    simulate(async |network| {
        let redsync = remote(network, &server);
        let (reader, writer) = (redsync.mutex("r").shared(), redsync.mutex("w").fenced());
        let errors = [
            reader.expiry(LONG).try_lock().await.err(),
            writer.expiry(LONG).try_lock().await.err(),
            redsync
                .lock_all(["a", "b"])
                .expiry(LONG)
                .try_lock()
                .await
                .err(),
            redsync
                .semaphore("s", 2)
                .expiry(LONG)
                .try_acquire()
                .await
                .err(),
        ];

        for error in errors {
            assert!(wait_in(&error.unwrap()) > secs(30));
        }
    });
}

#[test]
fn a_try_during_the_pause_does_not_take_its_own_waiter_for_a_holder() {
    let server = RedisServer::start();
    simulate(async |network| {
        let mutex = remote(network, &server).mutex("name").expiry(LONG);
        let trying = async {
            sleep(secs(1)).await;
            assert!(server.keys().is_empty());
            pause_of(&mutex).await
        };

        let (_guard, pause) = tokio::join!(mutex.held(), trying);

        assert!(pause.is_some());
    });
}

#[test]
fn the_go_interface_waits_for_each_young_remote_server() {
    let servers = servers(3);
    simulate(async |_| {
        let redsync = go::Redsync::new(servers.iter().map(Network::remote_url)).unwrap();
        let mut mutex = redsync.new_mutex("name", [go::set_expiry(LONG)]);

        let error = mutex.try_lock().await.unwrap_err();

        assert_contains(&error, &["grant no lock for", "?restart_guard=off"]);
        assert!(!error.to_string().contains("restart_guard(false)"));

        let urls = servers
            .iter()
            .map(|it| Network::remote_url(it) + "?restart_guard=off");
        go::Redsync::new(urls)
            .unwrap()
            .new_mutex("other", [])
            .lock()
            .await
            .unwrap();
    });
}

#[test]
fn without_the_guard_or_an_uptime_a_remote_server_grants_at_once() {
    let server = RedisServer::start();
    let fronts = [
        Quirk::InfoWithout("uptime_in_seconds"),
        Quirk::TimeOfDayAsUptime,
    ]
    .map(|quirk| Front::before(&server, &[quirk]));
    simulate(async |network| {
        assert_free(&network.client(&Network::remote_url(&server)).mutex("name")).await;
        for front in &fronts {
            let url = front.url().replace("127.0.0.1", "192.0.2.1");
            assert_free(&network.builder().urls(url).build().unwrap().mutex("name")).await;
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_server_grants_at_once_after_a_restart_that_no_client_has_outlived() {
    let server = RedisServer::start();
    for _ in 0..2 {
        assert_free(&local(&server).await).await;
        server.restart();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: abstract sockets")]
async fn a_local_server_pauses_while_a_guard_from_before_its_restart_lives() {
    let server = RedisServer::start();
    // The guard outlives its client, which has no pause itself.
    let holder = client_for([server.url()])
        .mutex("name")
        .expiry(LONG)
        .held()
        .await;

    server.restart();

    assert!(pause_of(&local(&server).await).await.is_some());
    assert!(holder.is_valid());
    assert_free(&local(&RedisServer::start()).await).await;
}

#[test]
fn a_name_is_local_only_if_all_its_addresses_are() {
    let server = RedisServer::start();
    simulate(async |network| {
        let url = format!("redis://localhost:{}", server.port());
        let mutex = || network.builder().urls(&url).build().unwrap().mutex("name");
        assert_free(&mutex()).await;

        network.add_remote_address(&server);

        assert!(pause_of(&mutex().expiry(LONG)).await.is_some());
    });
}

#[test]
fn the_link_local_address_of_a_mac_s_loopback_leaves_a_name_local_but_no_other_does() {
    for (ip, is_local) in [
        ("fe80::1", true),
        ("fe80::2", false),
        ("fe80::5054:ff:fe12:3456", false),
    ] {
        let server = RedisServer::start();
        simulate(async |network| {
            network.add_address(&server, ip.parse().unwrap());
            let url = format!("redis://localhost:{}", server.port());
            let mutex = network.builder().urls(url).build().unwrap().mutex("name");

            let pause = pause_of(&mutex.expiry(LONG)).await;

            assert_eq!(pause.is_none(), is_local, "{ip}");
        });
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: abstract sockets")]
fn a_client_whose_name_is_only_partly_local_still_shows_a_restart_to_local_clients() {
    let server = RedisServer::start();
    simulate(async |network| {
        network.add_remote_address(&server);
        let by_name = network.client(&format!("redis://localhost:{}", server.port()));
        assert_free(&by_name.mutex("name")).await;

        server.restart();

        let local = network.builder().urls(server.url()).build().unwrap();
        assert!(pause_of(&local.mutex("name").expiry(LONG)).await.is_some());
    });
}

#[test]
fn a_client_that_reconnects_to_another_run_id_waits_although_the_uptime_is_hidden() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Quirk::InfoWithout("uptime_in_seconds")]);
    simulate(async |network| {
        let url = front.url().replace("127.0.0.1", "192.0.2.1");
        let mutex = network.builder().urls(url).build().unwrap().mutex("name");
        assert_free(&mutex).await;

        server.restart();
        network.set_one(0, Condition::Refusing);
        sleep(secs(1)).await;

        let error = mutex.try_lock().await.unwrap_err();
        assert!(wait_in(&error) > secs(6));
        assert!(!error.to_string().contains("tests"), "{error}");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_server_pauses_for_12_s_more_and_all_prefixes_share_its_marker() {
    let server = promoted();

    for prefix in ["", "a:", "b:"] {
        for guard in [None, Some(true)] {
            let mut builder = patient_builder().urls(server.url()).prefix(prefix);
            if let Some(guard) = guard {
                builder = builder.restart_guard(guard);
            }
            let mutex = builder.build().unwrap().mutex("name").expiry(secs(50));
            let pause = pause_of(&mutex).await;
            assert!(pause > Some(secs(51)), "{prefix} {guard:?}: {pause:?}");
        }
    }

    let markers = server
        .keys()
        .into_iter()
        .filter(|key| key.ends_with("marker"));
    assert_eq!(Vec::from_iter(markers), ["{}:redsync:marker"]);
    server.age_markers();
    assert_free(&local(&server).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_not_write_the_shared_marker_uses_that_of_its_prefix() {
    let server = promoted();
    let follower = RedisServer::builder().replica_of(&server).start();
    await_link(&follower);
    let rules = "ACL SETUSER app on >secret ~lock:* ~{lock:*}:redsync:* &* +@all -client";
    server.command(&Vec::from_iter(rules.split(' ')));
    let url = server.url().replace("://", "://app:secret@");
    let redsync = patient_builder().urls(url).prefix("lock:").build().unwrap();

    assert!(
        pause_of(&redsync.mutex("name").expiry(LONG))
            .await
            .is_some()
    );
    assert!(server.get("{lock:}:redsync:marker").is_some());
    assert!(server.command(&["ACL", "LOG"]).array().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_the_documented_keys_and_no_prefix_pauses_after_a_promotion() {
    let server = promoted();
    let mutex = with_documented_keys(&server).await;

    assert!(pause_of(&mutex).await.is_some());

    assert!(server.get("{marker}:redsync:ledger").is_some());
    assert!(server.command(&["ACL", "LOG"]).array().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_the_documented_keys_stores_an_older_date_beside_its_marker() {
    let server = promoted();
    with_documented_keys(&server).await;
    server.age_markers();
    assert_free(&with_documented_keys(&server).await).await;

    server.command(&["FLUSHALL"]);

    assert_free(&with_documented_keys(&server).await).await;
    assert!(server.get("{marker:since}:redsync:ledger").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_off_and_no_guard_ignore_a_promotion_and_write_no_marker() {
    let server = promoted();

    let off = connect_urls(format!("{}?failover=off", server.url())).await;
    assert_free(&off.unwrap().mutex("off")).await;
    assert_free(&client_for([server.url()]).mutex("unguarded")).await;

    assert_eq!(server.get("{}:redsync:marker"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_restarts_from_a_snapshot_is_not_promoted() {
    let primary = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&primary).start();
    await_link(&replica);
    primary.command(&["SAVE"]);
    drop(replica);
    primary.restart();

    assert_free(&local(&primary).await).await;
    assert_eq!(primary.get("{}:redsync:marker"), None);

    for routine in [
        &["SLAVEOF", "NO", "ONE"][..],
        &["CONFIG", "RESETSTAT"],
        &["FLUSHALL"],
    ] {
        primary.command(routine);
        assert_free(&local(&primary).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_was_told_to_follow_another_counts_as_promoted_although_it_had_no_input() {
    let (primary, replica) = primary_and_replica();
    primary.command(&["SAVE"]);
    drop(replica);
    primary.restart();

    primary.command(&["REPLICAOF", "127.0.0.1", "1"]);
    primary.command(&["REPLICAOF", "NO", "ONE"]);

    assert!(pause_of(&local(&primary).await).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_renews_during_the_pause() {
    let (primary, replica) = primary_and_replica();
    let address = Proxy::before(&primary);
    let redsync = connect_urls(address.url()).await.unwrap();
    let holder = redsync.mutex("name").expiry(LONG).held().await;
    wait_until("the replica has the lock", DEADLINE, || {
        replica.get("name").is_some()
    });

    replica.command(&["REPLICAOF", "NO", "ONE"]);
    address.lead_to(&replica);
    primary.kill();
    // After this, the client knows that its connection has broken.
    _ = redsync.inspect("name").await;

    holder.extend().await.unwrap();
    assert!(
        pause_of(&redsync.mutex("other").expiry(LONG))
            .await
            .is_some()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_on_a_young_server_runs_as_a_guess_and_then_not_again() {
    let server = RedisServer::start();
    let redsync = connect_urls(server.url()).await.unwrap();

    for job in [
        redsync.once("a", DAY),
        redsync.once("b", DAY).at_most_once(),
    ] {
        let turn = job.begin().await.unwrap().unwrap();
        assert_eq!(turn.guess(), Some(Guess::YoungServer));
        turn.finish().await.unwrap();
        assert!(job.begin().await.unwrap().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_record_on_a_young_server_may_come_from_a_snapshot() {
    let server = RedisServer::start();
    let job = connect_urls(server.url()).await.unwrap().once("job", DAY);
    job.begin().await.unwrap().unwrap().finish().await.unwrap();
    let record = server.keys().into_iter().find(|key| key.contains(":done:"));
    let record = record.unwrap();
    let aged = server.pttl(&record) - DAY.as_millis() as i64;
    server.command(&["PEXPIRE", &record, &aged.to_string()]);

    let turn = job.begin().await.unwrap().unwrap();

    assert_eq!(turn.guess(), Some(Guess::YoungServer));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_on_an_old_server_is_a_guess_only_after_a_promotion() {
    let promoted = promoted();
    local(&promoted).await;
    promoted.age_markers();

    for (server, guess) in [
        (RedisServer::start(), None),
        (promoted, Some(Guess::YoungServer)),
    ] {
        let front = Front::before(&server, &[Quirk::InfoShows("uptime_in_seconds", "900000")]);
        let job = connect_urls(front.url()).await.unwrap().once("job", DAY);
        let turn = job.at_most_once().begin().await.unwrap().unwrap();
        assert_eq!(turn.guess(), guess);
    }
}

#[test]
fn a_job_that_runs_at_most_once_is_refused_by_a_young_remote_server_without_a_record() {
    let server = RedisServer::start();
    simulate(async |network| {
        let job = remote(network, &server).once("job", DAY).at_most_once();

        assert_contains(&job.begin().await.unwrap_err(), &["in doubt"]);

        let turn = job.clone().run_if_unknown(true).begin().await;
        turn.unwrap().unwrap().finish().await.unwrap();
        assert!(job.begin().await.unwrap().is_none());
    });
}

#[test]
fn a_job_that_runs_at_most_once_is_not_refused_after_a_restart_with_data() {
    let server = RedisServer::builder().persistent().start();
    server.set("other", "data", None);
    server.restart();
    simulate(async |network| {
        let job = remote(network, &server).once("job", DAY).at_most_once();

        assert!(job.begin().await.unwrap().is_some());
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_runs_at_most_once_is_not_refused_after_a_failover_that_its_client_has_seen() {
    let (primary, promoted) = (RedisServer::start(), promoted());
    local(&promoted).await;
    promoted.age_markers();
    let old = Front::before(
        &promoted,
        &[Quirk::InfoShows("uptime_in_seconds", "900000")],
    );
    let address = Proxy::before(&primary);
    let redsync = connect_urls(address.url()).await.unwrap();

    address.lead_to_address(old.address());
    primary.kill();

    let job = redsync.once("job", DAY).at_most_once().expiry(secs(2));
    assert!(job.wait(DEADLINE).begin().await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduled_time_from_before_a_promotion_is_a_guess() {
    let hour = (SystemClock.wall_micros() / 3_600_000_000 + 12) % 24;
    let schedule = format!("TZ=UTC 0 {hour} * * *");
    let promoted = promoted();
    local(&promoted).await;
    promoted.age_markers();

    for (server, guess) in [
        (RedisServer::start(), None),
        (promoted, Some(Guess::YoungServer)),
    ] {
        let front = Front::before(&server, &[Quirk::InfoShows("uptime_in_seconds", "900000")]);
        let redsync = connect_urls(front.url()).await.unwrap();
        let job = redsync.once_at("job", &schedule).at_most_once();
        assert_eq!(job.begin().await.unwrap().unwrap().guess(), guess);
    }
}

#[test]
fn max_expiry_prolongs_the_pause_but_limits_no_lease() {
    let server = RedisServer::start();
    simulate(async |network| {
        let builder = network.builder().urls(Network::remote_url(&server));
        let mutex = builder.max_expiry(secs(55)).build().unwrap().mutex("name");

        assert!(pause_of(&mutex).await > Some(secs(25)));
        let _guard = mutex.expiry(LONG).lock().await.unwrap();
    });
}

#[test]
fn the_error_of_a_wait_states_what_is_left_of_the_pause() {
    let server = RedisServer::start();
    simulate(async |network| {
        let mutex = remote(network, &server).mutex("name").expiry(LONG);

        let error = mutex.clone().wait(secs(10)).lock().await.unwrap_err();

        let left = pause_of(&mutex).await.unwrap();
        assert!(wait_in(&error).abs_diff(left) < secs(1), "{error}");
    });
}

#[test]
fn the_url_sets_the_restart_guard_unless_the_program_does() {
    let server = RedisServer::start();
    simulate(async |network| {
        let url = |value| format!("{}?restart_guard={value}", Network::remote_url(&server));
        let builder = |value| network.builder().urls(url(value)).expiry(LONG);

        assert_free(&builder("off").build().unwrap().mutex("off")).await;
        assert_free(
            &builder("on")
                .restart_guard(false)
                .build()
                .unwrap()
                .mutex("on"),
        )
        .await;
        assert!(pause_of(&builder("on").build().unwrap().mutex("a")).await > Some(secs(200)));
        let error = builder("no").build().unwrap_err();
        assert_contains(&error, &["restart_guard must be on or off"]);
        let error = builder("off")
            .urls("redis://192.0.2.2")
            .build()
            .unwrap_err();
        assert_contains(&error, &["restart_guard", "disagree"]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_several_plain_servers_pauses_after_its_promotion() {
    let servers = [promoted(), promoted()];
    let fronts = servers
        .each_ref()
        .map(|it| Front::before(it, &[Quirk::InfoShows("uptime_in_seconds", "900000")]));
    let redsync = connect_urls(fronts.each_ref().map(Front::url))
        .await
        .unwrap();

    let error = redsync
        .mutex("name")
        .expiry(secs(50))
        .try_lock()
        .await
        .unwrap_err();

    assert_contains(&error, &["no lock for"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_shard_behind_a_plain_url_pauses_after_a_promotion() {
    let server = promoted();
    let front = Front::before(&server, &[Quirk::InfoShows("redis_mode", "cluster")]);

    let mutex = connect_urls(front.url()).await.unwrap().mutex("name");

    assert!(pause_of(&mutex.expiry(LONG)).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_does_not_pause_because_its_address_has_led_to_a_replica() {
    let (primary, replica) = primary_and_replica();
    let address = Proxy::before(&replica);
    let redsync = connect_urls(address.url()).await.unwrap();

    address.lead_to(&primary);
    replica.kill();
    _ = redsync.inspect("name").await;

    assert_free(&redsync.mutex("name").expiry(LONG)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_date_of_an_old_promotion_outlasts_a_flush_and_never_backdates_the_marker() {
    let server = promoted();
    local(&server).await;
    server.age_markers();
    local(&server).await;

    server.command(&["FLUSHALL"]);

    assert_free(&local(&server).await).await;
    let stamp = |key| -> u64 {
        server
            .get(key)
            .unwrap()
            .rsplit(' ')
            .next()
            .unwrap()
            .parse()
            .unwrap()
    };
    assert!(stamp("{}:redsync:marker") > stamp("{}:redsync:marker:since") + 72_000_000);
}

fn remote(network: &Network, server: &RedisServer) -> Redsync {
    let builder = network.builder().urls(Network::remote_url(server));
    builder.build().unwrap()
}

async fn local(server: &RedisServer) -> Mutex {
    let redsync = connect_urls(server.url()).await.unwrap();
    redsync.mutex("name").expiry(LONG)
}

/// Connects without a prefix, as a user with the key patterns of the manual.
async fn with_documented_keys(server: &RedisServer) -> Mutex {
    let rules =
        "ACL SETUSER app on >secret ~lock:* ~{lock:*}:redsync:* ~{*}:redsync:ledger &* +@all";
    server.command(&Vec::from_iter(rules.split(' ')));
    let redsync = connect_urls(server.url().replace("://", "://app:secret@")).await;
    redsync.unwrap().mutex("lock:name").expiry(LONG)
}

/// Returns for how long the server still pauses. `None` if a try gets an answer.
async fn pause_of(mutex: &Mutex) -> Option<Duration> {
    mutex.try_lock().await.err().as_ref().map(wait_in)
}

fn wait_in(error: &Error) -> Duration {
    match error.nodes() {
        [NodeError::Withheld { wait, .. }] => wait.unwrap(),
        _ => panic!("{error}"),
    }
}

fn promoted() -> RedisServer {
    let (_primary, replica) = primary_and_replica();
    replica.command(&["REPLICAOF", "NO", "ONE"]);
    replica
}

fn primary_and_replica() -> (RedisServer, RedisServer) {
    let primary = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&primary).start();
    await_link(&replica);
    (primary, replica)
}

fn await_link(replica: &RedisServer) {
    wait_until("the replica follows", DEADLINE, || {
        replica.info("replication").contains("link_status:up")
    });
}

#[test]
fn a_remote_server_reports_a_flush_and_an_eviction_but_a_local_one_does_not() {
    let server = RedisServer::start();
    simulate(async |network| {
        let losses = async |url: String| {
            let node = redsync::redis::RedisNode::open(&url).unwrap();
            let node: Vec<std::sync::Arc<dyn redsync::node::Node>> =
                vec![std::sync::Arc::new(node)];
            let client = network.builder().nodes(node.clone()).build().unwrap();
            client.inspect("job").await.unwrap();
            let name = redsync::LockName::new("job").unwrap();
            let losses = node[0].losses(&name).unwrap().await.unwrap();
            (losses.was_flushed, losses.has_evicted)
        };
        let remote = || losses(Network::remote_url(&server));
        assert_eq!(remote().await, (false, false));

        server.command(&["FLUSHDB"]);
        assert_eq!(remote().await, (true, false));

        server.command(&["SET", "page", "text"]);
        server.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
        server.command(&["CONFIG", "SET", "maxmemory", "1"]);
        wait_until("the page is evicted", DEADLINE, || {
            server.get("page").is_none()
        });
        server.command(&["CONFIG", "SET", "maxmemory", "0"]);
        assert_eq!(remote().await, (true, true));
        assert_eq!(losses(server.url()).await, (false, false));

        server.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
        assert_eq!(remote().await, (true, false));
    });
}
