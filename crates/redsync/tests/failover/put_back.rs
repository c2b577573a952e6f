//! Holders put their locks back on a server that has forgotten them. Their clock stands still, so no renewal
//! comes, and a slow machine ends no time limit.

use futures_util::future::join_all;
use redsync::clock::DrivenClock;
use redsync::node::{Claim, Expiry, IfFree, Node};
use redsync::redis::RedisNode;
use redsync::{Guard, LockName, Mutex, Redsync, go};
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, ms, secs, servers, wait_until};
use tokio::time::sleep;

use crate::support::network::{Condition, Network, simulate};
use crate::support::put_back::{EVENTS, LONG, each_kind_is_put_back, still_client};
use crate::support::warnings::all_warnings;
use crate::support::{DEADLINE, Held, assert_free, connect_urls, soon};

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_lock_is_put_back_with_and_without_the_ledger() {
    each_kind_is_put_back(RedisServer::builder).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_put_back_on_a_promoted_replica_that_lacks_it_and_the_holder_says_why() {
    all_warnings();
    let primary = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&primary).start();
    wait_until("the replica follows", DEADLINE, || {
        replica.info("replication").contains("link_status:up")
    });
    replica.command(&["REPLICAOF", "NO", "ONE"]);
    let address = Proxy::before(&primary);
    let guard = still_client([address.url()]).mutex("promoted").held().await;

    address.lead_to(&replica);
    primary.kill();

    let events = || {
        all_warnings()
            .into_iter()
            .filter(|it| it.contains("put back") && it.contains("promoted"))
    };
    wait_until("the holder logs", DEADLINE, || events().count() > 0);
    assert!(events().map(|it| it.contains("promotion")).eq([true]));
    assert_eq!(replica.get("promoted").unwrap(), guard.token().as_str());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_put_back_on_each_of_several_servers() {
    let servers = servers(3);
    let old = [Quirk::InfoShows("uptime_in_seconds", "900000")];
    let fronts = Vec::from_iter(servers.iter().map(|it| Front::before(it, &old)));
    let mutex = still_client(fronts.iter().map(Front::url)).mutex("name");
    let guard = mutex.fail_fast(false).held().await;

    servers.iter().for_each(RedisServer::restart);

    wait_until("the lock is back", DEADLINE, || {
        servers.iter().all(|it| it.get("name").is_some())
    });
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_does_not_renew_keeps_its_end_and_ignores_a_flush() {
    let server = RedisServer::start();
    let clock = DrivenClock::new();
    let redsync = Redsync::builder()
        .urls(server.url())
        .clock(clock.clone())
        .build()
        .unwrap();
    let guard = redsync
        .mutex("still")
        .expiry(LONG)
        .renew(false)
        .held()
        .await;
    clock.advance(secs(100));
    let left = guard.remaining();
    let _renewed = redsync.mutex("renewed").expiry(LONG).held().await;

    server.restart();

    wait_until("the lock is back", DEADLINE, || server.keys().len() == 2);
    assert!(server.pttl("still") <= 500_000);
    assert!(left.abs_diff(guard.remaining()) < ms(10));

    server.command(&["FLUSHALL"]);
    wait_until("the other lock is back", DEADLINE, || {
        server.get("renewed").is_some()
    });
    assert!(guard.extend().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mutex_of_the_go_interface_is_put_back_after_a_restart() {
    let server = RedisServer::start();
    let mut mutex = go::Redsync::new([server.url()])
        .unwrap()
        .new_mutex("name", [go::set_expiry(LONG)]);
    mutex.lock().await.unwrap();

    server.restart();

    wait_until("the lock is back", DEADLINE, || {
        server.get("name").is_some()
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_has_missed_a_turn_is_told() {
    for (event, is_shared) in EVENTS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let server = RedisServer::start();
        let way = Proxy::before(&server);
        let fenced = |mutex: Mutex| if is_shared { mutex.shared() } else { mutex }.fenced();
        let guard = fenced(still_client([way.url()]).mutex("name")).held().await;

        way.refuse();
        event(&server);
        server.set(
            "{name}:redsync:fence",
            &(u64::from(guard.fence()) + 1).to_string(),
            Some(600_000),
        );
        way.pass();

        soon(guard.lost()).await;
        assert_eq!(server.get("name"), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_whose_renewal_comes_after_another_reader_is_back_keeps_its_lock() {
    let server = RedisServer::start();
    let way = Proxy::before(&server);
    let reader = |url| still_client([url]).mutex("name").shared();
    let late = reader(way.url()).held().await;
    let _early = reader(server.url()).held().await;
    late.extend().await.unwrap();

    way.hold();
    let mut renewal = std::pin::pin!(late.extend());
    assert!(futures_util::FutureExt::now_or_never(&mut renewal).is_none());
    server.command(&["FLUSHALL"]);
    wait_until("the other reader is back", DEADLINE, || {
        server.get("name").is_some()
    });
    way.pass();

    renewal.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_reader_shares_the_fence_of_one_that_was_put_back() {
    let server = RedisServer::start();
    let reader = still_client([server.url()]).mutex("name").shared().fenced();
    let first = reader.held().await;

    server.command(&["FLUSHALL"]);
    wait_until("it is back", DEADLINE, || server.get("name").is_some());

    assert_eq!(reader.held().await.fence(), first.fence());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_its_client_has_released_by_its_lease_is_not_put_back() {
    let server = RedisServer::start();
    let redsync = still_client([server.url()]);
    let mutex = redsync.mutex("released").expiry(LONG).renew(false);
    let guard = mutex.held().await;
    let _other = redsync.mutex("other").expiry(LONG).held().await;
    mutex.release(&guard.lease()).await.unwrap();

    server.restart();

    wait_until("the other lock is back", DEADLINE, || {
        server.get("other").is_some()
    });
    assert!(guard.extend().await.is_err());
    assert_eq!(server.get("released"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_of_another_database_does_not_undo_a_forced_unlock() {
    let server = RedisServer::start();
    let guard = still_client([format!("{}/1", server.url())])
        .mutex("name")
        .fenced()
        .held()
        .await;
    let operator = connect_urls(format!("{}/1", server.url())).await.unwrap();
    let holder = operator.inspect("name").await.unwrap().holder();
    operator
        .mutex("name")
        .force_unlock(&holder.unwrap())
        .await
        .unwrap();

    server.command(&["FLUSHDB"]);

    soon(guard.lost()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_put_back_only_once_for_each_flush_and_not_without_the_guard() {
    let server = RedisServer::start();
    let redsync = still_client([server.url()]);
    let guard = redsync.mutex("name").held().await;
    let unguarded = redsync.mutex("off").restart_guard(false).held().await;
    server.command(&["FLUSHALL"]);
    guard.extend().await.unwrap();

    server.command(&["DEL", "name"]);

    assert!(guard.extend().await.is_err() && unguarded.extend().await.is_err());
}

#[tokio::test]
async fn a_waiter_takes_its_place_again_after_a_flush_but_not_the_lock() {
    let server = RedisServer::start();
    let claim = Claim::new(
        LockName::new("name").unwrap(),
        redsync::node::random_token(&redsync::node::this_process()),
        Expiry::new(LONG).unwrap(),
    );
    let slow_holder = RedisNode::open(&server.url()).unwrap();
    slow_holder.acquire(&claim).await.unwrap();
    let redsync = still_client([server.url()]);
    let waiter = redsync.mutex("name");
    let waiting = tokio::spawn(async move { waiter.lock().await });
    let is_queued = || server.keys().iter().any(|key| key.ends_with(":line"));
    // A request that is on its way at the flush would get the lock. On one thread and one connection, the
    // waiter has none if three round trips in a row see no other script.
    let scripts = || server.command_count("evalsha") + server.command_count("eval");
    let until_it_waits = async || loop {
        let before = scripts();
        for _ in 0..3 {
            redsync.inspect("name").await.unwrap();
        }
        if is_queued() && scripts() == before + 3 {
            break;
        }
    };
    soon(until_it_waits()).await;

    server.command(&["FLUSHALL"]);

    soon(until_it_waits()).await;
    assert_eq!(server.get("name"), None);
    assert_free(&redsync.mutex("new")).await;
    slow_holder.extend(&claim, IfFree::Retake).await.unwrap();
    assert!(!waiting.is_finished());
}

#[tokio::test(flavor = "multi_thread")]
async fn many_locks_go_back_in_batches() {
    let server = RedisServer::start();
    let redsync = still_client([server.url()]);
    let mutexes = Vec::from_iter((0..1_000).map(|n| redsync.mutex(format!("{n}")).fenced()));
    let guards = join_all(mutexes.iter().map(Held::held)).await;

    server.restart();

    wait_until("all are back", DEADLINE, || {
        server.keys().iter().filter(|it| !it.contains(':')).count() == 1_000
    });
    assert!(guards.iter().all(|it| it.is_valid()));
    assert!(server.command_count("evalsha") + server.command_count("eval") < 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_tracking_locks_and_is_denied_nothing() {
    let server = RedisServer::builder()
        .user("app", "secret", "~* &* +@all -client")
        .start();

    assert_free(&still_client([server.url().replace("://", "://app:secret@")]).mutex("name")).await;

    assert!(server.command(&["ACL", "LOG"]).array().is_empty());
}

#[test]
fn only_a_holder_dials_again_and_only_until_its_lock_ends() {
    let server = RedisServer::start();
    simulate(async |network| {
        let mutex = network
            .builder()
            .urls(server.url())
            .build()
            .unwrap()
            .mutex("name");
        let dials_in = async |time| {
            let before = network.dials();
            network.set(&server, Condition::Refusing);
            sleep(time).await;
            network.dials() - before
        };
        let _guard: Guard = mutex.renew(false).held().await;

        assert!((30..=45).contains(&dials_in(secs(2)).await));
        sleep(secs(6)).await;
        assert_eq!(dials_in(secs(2)).await, 0);
    });
}

/// Returns connected clients with their numbers. The last one connects first, so that a slow machine cannot end
/// its quarantine sooner than the others'.
async fn three_clients(network: &Network, server: &RedisServer) -> Vec<(u64, Redsync)> {
    let mut clients = Vec::new();
    for number in [2, 1, 0] {
        let builder = network.builder().urls(Network::remote_url(server));
        let redsync = builder.build().unwrap();
        redsync.inspect("name").await.unwrap();
        clients.push((number, redsync));
    }
    clients
}

#[test]
fn waiters_write_no_key_during_the_pause_and_keep_their_order() {
    let server = RedisServer::start();
    simulate(async |network| {
        let clients = three_clients(network, &server).await;
        let order = std::sync::Mutex::new(Vec::new());
        let call = async |(number, redsync): (u64, Redsync)| {
            sleep(secs(10 * number)).await;
            assert!(server.keys().is_empty());
            let _guard = redsync.mutex("name").expiry(secs(50)).lock().await.unwrap();
            order.lock().unwrap().push(number);
        };

        join_all(clients.into_iter().map(call)).await;

        assert_eq!(order.into_inner().unwrap(), [0, 1, 2]);
    });
}

#[test]
fn waiters_with_fences_keep_their_order_although_a_later_one_ends_its_pause_sooner() {
    let server = RedisServer::start();
    simulate(async |network| {
        let clients = three_clients(network, &server).await;
        let order = std::sync::Mutex::new(Vec::new());
        let call = async |(number, redsync): (u64, Redsync)| {
            // Far apart, because tickets follow the server's clock, which goes on if the machine stalls.
            sleep(secs(10 * number)).await;
            let mutex = redsync.mutex("name").expiry(ms(50_000 - 90 * number));
            let _guard = mutex.fenced().lock().await.unwrap();
            order.lock().unwrap().push(number);
            sleep(secs(10)).await;
        };

        join_all(clients.into_iter().map(call)).await;

        assert_eq!(order.into_inner().unwrap(), [0, 1, 2]);
    });
}

#[test]
fn a_lone_waiter_with_a_fence_gets_the_lock_when_its_pause_ends() {
    let server = RedisServer::start();
    simulate(async |network| {
        let builder = network.builder().urls(Network::remote_url(&server));
        let mutex = builder.build().unwrap().mutex("name").expiry(secs(50));
        // The pause is the expiry and its drift allowance, at most.
        let _guard = mutex.wait(ms(50_700)).fenced().lock().await.unwrap();
    });
}

#[test]
fn a_flush_of_another_database_costs_a_holder_that_does_not_renew_no_request() {
    let server = RedisServer::start();
    simulate(async |network| {
        let redsync = network.builder().urls(server.url()).build().unwrap();
        let _guard = redsync.mutex("name").expiry(LONG).renew(false).held().await;
        let reads = || {
            let stats = server.info("commandstats");
            let (_, calls) = stats.split_once("cmdstat_get:calls=").unwrap_or_default();
            calls.split(',').next().unwrap().parse::<u64>().unwrap_or(0)
        };
        let reads_of_an_inspection = async || {
            let before = reads();
            // The announcement of a flush comes before this reply.
            redsync.inspect("name").await.unwrap();
            sleep(secs(5)).await;
            reads() - before
        };
        let usual = reads_of_an_inspection().await;

        server.command(&["EVAL", "redis.call('SELECT', 1) redis.call('FLUSHDB')", "0"]);

        assert_eq!(reads_of_an_inspection().await, usual);
    });
}
