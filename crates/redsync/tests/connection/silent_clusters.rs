//! No member of a cluster answers, or only half of them do.

use futures_util::future::join_all;
use redsync::ErrorKind;
use redsync::inspect::Search;
use redsync::node::Node;
use redsync::redis::RedisNode;
use redsync_testkit::{RedisServer, ms, secs, wait_until};
use tokio::time::{Instant, sleep, timeout};

use crate::support::network::{Condition, Network, simulate};
use crate::support::{DEADLINE, assert_free, assign_all_slots};

#[test]
fn calls_on_a_silent_cluster_fail() {
    let member = sole_member();
    for condition in [Condition::Silent, Condition::Frozen] {
        simulate(async |network| {
            let locks = network.client(&url_of(&member));
            assert_free(&locks.mutex("name")).await;
            let (node, search) = (RedisNode::open(&url_of(&member)), Search::matching("*"));
            let (node, search) = (node.unwrap(), search.unwrap());

            network.set(&member, condition);

            for _ in 0..3 {
                let mutex = locks.mutex("name");
                let calls = async {
                    tokio::join!(
                        mutex.try_lock(),
                        mutex.lock(),
                        locks.list(&search),
                        node.identity()
                    )
                };
                let (tried, locked, listed, identity) = timeout(secs(20), calls).await.unwrap();
                assert_eq!(tried.unwrap_err().kind(), ErrorKind::NoQuorum);
                assert_eq!(locked.unwrap_err().kind(), ErrorKind::NoQuorum);
                assert_eq!(listed.unwrap().failures.len(), 1);
                identity.unwrap_err();
            }
        });
    }
}

#[test]
fn a_caller_that_joins_the_query_of_a_silent_cluster_fails_with_it() {
    let member = member();
    simulate(async |network| {
        network.set(&member, Condition::Silent);
        let node = RedisNode::open(&url_of(&member)).unwrap();
        let began = Instant::now();
        let fails_after = async |pause| {
            sleep(pause).await;
            node.identity().await.unwrap_err();
            began.elapsed().as_secs()
        };

        let seconds = join_all([0, 1, 2].map(secs).map(fails_after)).await;

        assert_eq!(seconds, [3, 3, 3]);
        assert_eq!(network.dials(), 1);
    });
}

#[test]
fn a_client_finds_a_cluster_that_returns_at_new_addresses() {
    let (former, present) = (sole_member(), sole_member());
    simulate(async |network| {
        let locks = network.client(&url_of(&former));
        assert_free(&locks.mutex("name")).await;
        network.set(&former, Condition::Silent);
        let mutex = locks.mutex("name");
        let _waiters = [(); 5].map(|()| tokio::spawn(mutex.try_lock()));
        sleep(secs(2)).await;

        network.set_localhost(&[&present]);

        sleep(secs(4)).await;
        timeout(secs(5), assert_free(&locks.mutex("new")))
            .await
            .unwrap();
    });
}

#[test]
fn a_client_stays_with_its_frozen_cluster_if_the_name_also_leads_to_another() {
    let (own, stranger) = (sole_member(), sole_member());
    simulate(async |network| {
        network.set_localhost(&[&own, &stranger]);
        let locks = network.client(&url_of(&own));
        assert_free(&locks.mutex("name")).await;

        network.set(&own, Condition::Frozen);

        for _ in 0..5 {
            locks.mutex("name").try_lock().await.unwrap_err();
        }
    });
}

#[test]
fn callers_get_their_locks_if_the_lookups_of_a_cluster_are_slow_or_it_is_far_away() {
    let (former, present) = (sole_member(), sole_member());
    for (lookup, round_trip) in [(secs(5), ms(2)), (secs(25), ms(2)), (ms(2), ms(400))] {
        simulate(async |network| {
            network.set_lookups(Condition::RoundTrip(lookup));
            network.set(&former, Condition::RoundTrip(round_trip));
            network.set(&present, Condition::RoundTrip(round_trip));
            let locks = network.client(&url_of(&former));
            let lock = async |number| {
                let mutex = locks.mutex(format!("{lookup:?} {number}"));
                assert_free(&mutex.timeout_factor(0.25)).await;
            };
            join_all((0..3).map(lock)).await;

            network.set_localhost(&[&present]);
            network.set(&former, Condition::Refusing);
            sleep(secs(1)).await;

            join_all((3..6).map(lock)).await;
        });
    }
}

#[test]
fn a_client_follows_a_failover_at_once_if_half_of_the_members_vanish() {
    let (primary, replica) = primary_and_replica();
    simulate(async |network| {
        let locks = network.client(&format!("redis+cluster://{}", primary.address()));
        assert_free(&locks.mutex("name")).await;

        network.set(&primary, Condition::Silent);
        replica.command(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
        primary.kill();

        let found = async { while locks.mutex("other").try_lock().await.is_err() {} };
        timeout(ms(1_500), found).await.unwrap();
    });
}

#[test]
fn a_removed_half_of_a_cluster_is_not_believed_if_the_host_of_the_url_contradicts_it() {
    let (primary, removed) = primary_and_replica();
    simulate(async |network| {
        let locks = network.client(&format!("redis+cluster://{}", primary.address()));
        let _guard = locks.mutex("name").expiry(secs(600)).lock().await.unwrap();
        let id = removed.command(&["CLUSTER", "MYID"]);
        // It keeps its id.
        removed.command(&["CLUSTER", "RESET", "SOFT"]);
        primary.command(&["CLUSTER", "FORGET", id.text()]);
        assign_all_slots(&removed);

        // So the client asks the other member, whose map arrives first.
        network.set_open(&primary, Condition::Silent);
        network.set_new(&primary, Condition::RoundTrip(ms(50)));

        let slow = locks.mutex("name").timeout_factor(0.25);
        for _ in 0..5 {
            assert!(!matches!(slow.try_lock().await, Ok(Some(_))));
        }
    });
}

#[test]
fn the_probe_of_a_former_primary_does_not_wait_for_the_other_address_of_its_name() {
    let dead = RedisServer::start();
    assert_holder_survives_takeover(|network, primary| {
        network.set_localhost(&[primary, &dead]);
        network.set(&dead, Condition::Silent);
    });
}

#[test]
fn the_probe_of_a_former_primary_goes_on_past_another_replica_of_its_name() {
    let other = RedisServer::start();
    let stranger = RedisServer::builder().replica_of(&other).start();
    assert_holder_survives_takeover(|network, primary| {
        network.set_localhost(&[&stranger, primary]);
    });
}

/// `set_addresses` says where the name of the former primary leads at the takeover.
fn assert_holder_survives_takeover(set_addresses: impl FnOnce(&Network, &RedisServer)) {
    let (primary, replica) = primary_and_replica();
    // Without an address in the slot map, the client uses the name that it has asked.
    let announce =
        |kind| primary.accepts(&["CONFIG", "SET", "cluster-preferred-endpoint-type", kind]);
    simulate(async |network| {
        announce("unknown-endpoint");
        assert_free(&network.client(&url_of(&primary)).mutex("first")).await;
        primary.age_markers();
        let locks = network.builder().urls(url_of(&primary)).build().unwrap();
        let guard = locks.mutex("name").lock().await.unwrap();
        announce("ip");
        set_addresses(network, &primary);

        wait_until("the replica has the lock", DEADLINE, || {
            replica.keys().contains(&"name".to_owned())
        });
        replica.command(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
        wait_until("the primary is demoted", DEADLINE, || {
            primary.info("replication").contains("role:slave")
        });

        guard.extend().await.unwrap();
    });
}

fn url_of(member: &RedisServer) -> String {
    format!("redis+cluster://localhost:{}", member.port())
}

fn member() -> RedisServer {
    RedisServer::builder()
        .config("cluster-enabled", "yes")
        .config("cluster-announce-ip", "127.0.0.1")
        .config("repl-ping-replica-period", "1")
        .start()
}

/// Starts a cluster of one server.
fn sole_member() -> RedisServer {
    let server = member();
    assign_all_slots(&server);
    server
}

#[test]
fn a_client_leaves_a_demoted_member_for_the_other_address_of_its_name() {
    let ((primary, replica), successor) = (primary_and_replica(), sole_member());
    // Without an address in the slot map, the client uses the name that it has asked.
    for server in [&primary, &successor] {
        let setting = "cluster-preferred-endpoint-type";
        server.accepts(&["CONFIG", "SET", setting, "unknown-endpoint"]);
    }
    simulate(async |network| {
        network.set_localhost(&[&primary, &successor]);
        let locks = network.client(&url_of(&primary));
        assert_free(&locks.mutex("name")).await;
        replica.command(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
        wait_until("the primary is demoted", DEADLINE, || {
            primary.info("replication").contains("role:slave")
        });
        let [greetings] = successor.command_counts(["hello"]);

        network.set_open(&primary, Condition::Closing);
        sleep(secs(1)).await;
        _ = locks.mutex("name").try_lock().await;

        assert!(successor.command_counts(["hello"])[0] > greetings);
    });
}

fn primary_and_replica() -> (RedisServer, RedisServer) {
    let (primary, replica) = (sole_member(), member());
    let (port, id) = (
        primary.port().to_string(),
        primary.command(&["CLUSTER", "MYID"]),
    );
    let bus = primary.command(&["CLUSTER", "NODES"]);
    let bus = bus.text().split(['@', ' ', ',']).nth(2).unwrap();
    replica.command(&["CLUSTER", "MEET", "127.0.0.1", &port, bus]);
    wait_until("the replica follows", DEADLINE, || {
        replica.accepts(&["CLUSTER", "REPLICATE", id.text()])
    });
    wait_until("the slot map has the replica", secs(30), || {
        primary.command(&["CLUSTER", "SLOTS"]).array()[0]
            .array()
            .len()
            == 4
    });
    (primary, replica)
}
