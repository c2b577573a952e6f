//! A server that evicts keys, and the ledger from which their leases come back. Each eviction here is
//! real: the test lowers the server's memory limit for a moment.

use futures_util::future::join_all;
use redsync::inspect::Search;
use redsync::redis::RedisNode;
use redsync::{Lease, Redsync};
use redsync_testkit::{Front, Quirk, RedisServer, ServerBuilder, secs, wait_until};

use crate::support::{
    DEADLINE, Held, assert_contains, assert_free, assert_taken, before_expiry, client_for, cluster,
    connect, connect_to, patient_builder,
};

pub(super) const LEDGER: &str = "{}:redsync:ledger";
pub(super) const LONG: std::time::Duration = secs(600);

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_lock_stays_held_until_its_release() {
    for (server, url) in each_deployment() {
        let redsync = client_for([url]);
        let mutex = redsync.mutex("name").expiry(LONG);
        let guard = mutex.held().await;

        evict(&server);
        assert_taken(&mutex).await;
        evict(&server);
        guard.extend().await.unwrap();
        evict(&server);
        guard.unlock().await.unwrap();

        assert_eq!(server.keys(), [""; 0]);
        assert_free(&mutex).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_lock_stays_held_on_a_programs_own_connection() {
    let server = cache().start();
    let client = redis::Client::open(server.url()).unwrap();
    let connection = client.get_multiplexed_async_connection().await.unwrap();
    let node = RedisNode::with_client(redsync::redis::RedisRs::new("cache", connection));
    let mutex = patient_builder().nodes(node).build().unwrap().mutex("name");
    let guard = mutex.clone().expiry(LONG).held().await;

    evict(&server);

    assert_taken(&mutex).await;
    guard.unlock().await.unwrap();
    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_lock_stays_held_on_a_server_with_integers_of_32_bits() {
    let server = cache().start();
    let front = Front::before(&server, &[Quirk::IntegersOf32Bits]);
    let mutex = client_for([front.url()]).mutex("name").expiry(LONG);
    let guard = mutex.held().await;

    evict(&server);
    assert_taken(&mutex).await;
    guard.extend().await.unwrap();
    evict(&server);
    assert_taken(&mutex).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fence_grows_although_the_counter_was_evicted_after_a_release() {
    for is_shared in [false, true] {
        let server = cache().start();
        let mutex = connect_to(&server).await.mutex("name").expiry(LONG);
        let mutex = if is_shared { mutex.shared() } else { mutex }.fenced();
        // The counter is ahead of the next proposal, as it is of one that was delayed.
        let seconds = server.command(&["TIME"]).array()[0].text().parse::<u64>();
        let ahead = (seconds.unwrap() + 60) * 1_000_000;
        server.set("{name}:redsync:fence", &ahead.to_string(), Some(600_000));
        let earlier = mutex.held().await;
        let fence = earlier.fence();
        earlier.unlock().await.unwrap();

        evict(&server);

        assert!(mutex.held().await.fence() > fence);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn several_caches_agree_on_a_new_fence_in_one_round_trip() {
    let servers = [(); 3].map(|()| cache().start());
    let redsync = connect(&servers).await;
    let _loads_scripts = redsync.mutex("first").expiry(LONG).fenced().held().await;

    for name in ["a", "b", "c"] {
        let _ = redsync
            .mutex(name)
            .expiry(LONG)
            .fenced()
            .held()
            .await
            .into_lease();
    }

    // Only the request that raises a lower counter uses this command.
    for server in &servers {
        assert_eq!(server.command_count("pexpire"), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_locks_are_shown_although_nothing_can_be_written() {
    let rules = "~* &* +@all -@write";
    let server = cache().user("old", "secret", rules).start();
    let redsync = connect_to(&server).await;
    let writer = redsync.mutex("a").expiry(LONG).fenced().held().await;
    let reader = redsync.mutex("b").expiry(LONG).shared().held().await;
    add_expired_entries(&server, 1);
    let assert_shown = async |redsync: &Redsync| {
        let look = redsync.inspect("a").await.unwrap();
        assert_eq!(look.holder().unwrap().token(), writer.token().as_str());
        assert_eq!(look.nodes()[0].fence, Some(writer.fence()));
        let look = redsync.inspect("b").await.unwrap();
        assert_eq!(look.readers()[0].token(), reader.token().as_str());
        let listing = redsync.list(&Search::everything()).await.unwrap();
        assert_eq!(listing.held().count(), 2);
        assert_eq!(listing.locks[0].fence, Some(writer.fence()));
    };
    evict(&server);

    let read_only = old_client(&server);
    // The check of its permissions leaves denials.
    read_only.inspect("a").await.unwrap();
    server.command(&["ACL", "LOG", "RESET"]);
    assert_shown(&read_only).await;
    assert_eq!(server.command(&["ACL", "LOG"]).array().len(), 0);
    server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert_shown(&redsync).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_detached_lease_keeps_its_fence() {
    let server = cache().start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").expiry(LONG).fenced().held().await;
    let fence = guard.fence();
    let lease: Lease = guard.into_lease();

    evict(&server);

    let look = redsync.inspect("name").await.unwrap();
    assert_eq!(look.nodes()[0].fence, Some(fence));
    evict(&server);
    redsync.adopt(&lease).await.unwrap().unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_readers_release_after_an_eviction_leaves_the_other_readers_their_lock() {
    // More readers than an entry names are covered by a stand-in.
    for count in [2, 40] {
        let server = cache().start();
        let writer = connect_to(&server).await.mutex("name").expiry(LONG);
        let mut readers = Vec::new();
        for _ in 0..count {
            readers.push(writer.clone().shared().held().await);
        }

        for reader in readers.drain(1..).rev() {
            evict(&server);
            _ = reader.unlock().await;
        }
        evict(&server);

        assert_taken(&writer).await;
        if count == 2 {
            readers.remove(0).unlock().await.unwrap();
            assert_free(&writer).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_permits_stay_taken() {
    let server = cache().start();
    let pool = connect_to(&server).await.semaphore("pool", 2).expiry(LONG);
    let (first, _second) = (pool.held().await, pool.held().await);

    evict(&server);
    assert!(pool.try_acquire().await.unwrap().is_none());
    evict(&server);
    first.release().await.unwrap();

    assert!(pool.try_acquire().await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_that_were_taken_and_renewed_in_batches_stay_held() {
    let server = cache().start();
    let redsync = connect_to(&server).await;
    let mutexes = Vec::from_iter((0..200).map(|n| redsync.mutex(format!("{n}")).expiry(LONG)));
    let fenced = Vec::from_iter(mutexes[100..].iter().map(|it| it.clone().fenced()));

    // The first rounds prove that the server is not sharded.
    for _ in 0..3 {
        let plain = join_all(mutexes[..100].iter().map(Held::held)).await;
        let fenced = join_all(fenced.iter().map(Held::held)).await;
        let guards = Vec::from_iter(plain.into_iter().chain(fenced.into_iter().map(Into::into)));
        evict(&server);
        join_all(mutexes.iter().map(assert_taken)).await;
        evict(&server);
        assert!(
            join_all(guards.iter().map(|it| it.extend()))
                .await
                .iter()
                .all(Result::is_ok)
        );
        assert!(
            join_all(guards.into_iter().map(|it| it.unlock()))
                .await
                .iter()
                .all(Result::is_ok)
        );
        // Each recent fence has a member too.
        assert!(members(&server) <= 100);
    }

    let before = server.command_count("evalsha");
    let _guards = join_all(mutexes.iter().map(Held::held)).await;
    assert!(server.command_count("evalsha") - before < 200, "no batch");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handover_enters_the_ledger_only_if_the_waiter_keeps_it() {
    for keeps_ledger in [true, false] {
        let server = cache().user("old", "secret", WITHOUT_LEDGER).start();
        let mutex = connect_to(&server).await.mutex("name").expiry(LONG);
        let waiting = match keeps_ledger {
            true => connect_to(&server).await,
            false => old_client(&server),
        };
        let holder = mutex.held().await;
        let waiter = tokio::spawn(async move { waiting.mutex("name").expiry(LONG).held().await });
        wait_until("the waiter is queued", DEADLINE, || {
            server.waiting("name") == 1
        });

        holder.unlock().await.unwrap();
        let guard = before_expiry(waiter).await.unwrap();

        if keeps_ledger {
            evict(&server);
            assert_taken(&mutex).await;
        }
        guard.unlock().await.unwrap();
        assert_free(&mutex).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lease_of_a_client_without_the_ledger_does_not_come_back() {
    let server = cache().user("old", "secret", WITHOUT_LEDGER).start();
    let mutex = connect_to(&server).await.mutex("name").expiry(LONG);
    let old = old_client(&server).mutex("name").expiry(LONG);

    let writer = old.held().await;
    assert_taken(&mutex).await;
    writer.unlock().await.unwrap();
    assert_free(&mutex).await;

    // An entry names at most 32 readers.
    for count in [1, 32, 40] {
        let reader = old.clone().shared();
        let readers = join_all((0..count).map(|_| reader.held())).await;
        mutex.clone().shared().held().await.unlock().await.unwrap();
        for reader in readers {
            reader.unlock().await.unwrap();
        }
        assert_free(&mutex).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_without_the_ledger_neither_exposes_many_others_nor_comes_back_after_them() {
    let server = cache().user("old", "secret", WITHOUT_LEDGER).start();
    let mutex = connect_to(&server).await.mutex("name").expiry(LONG);
    let old = old_client(&server).mutex("name").expiry(LONG).shared();
    let many = async || {
        let mut readers = Vec::new();
        for _ in 0..40 {
            readers.push(mutex.clone().shared().held().await);
        }
        readers
    };

    let (readers, last) = (many().await, old.held().await);
    for reader in readers.into_iter().chain([last]) {
        reader.unlock().await.unwrap();
    }
    assert_free(&mutex).await;

    let (first, mut readers) = (old.held().await, many().await);
    for reader in readers.drain(8..).chain([first]) {
        reader.unlock().await.unwrap();
    }
    evict(&server);
    assert_taken(&mutex).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_run_record_still_counts_after_a_switch_to_noeviction() {
    for (server, url) in each_deployment() {
        let job = || client_for([url.clone()]).once("job", secs(1_000 * 24 * 3_600));
        job()
            .begin()
            .await
            .unwrap()
            .unwrap()
            .finish()
            .await
            .unwrap();

        evict(&server);
        server.command(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);

        assert!(job().begin().await.unwrap().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_locks_are_listed_and_can_be_released_by_force() {
    for (server, url) in each_deployment() {
        let redsync = client_for([url]);
        for number in 0..450 {
            let mutex = redsync.mutex(format!("{{a}}{number}")).expiry(LONG);
            let _ = mutex.held().await.into_lease();
        }
        let _other = redsync.mutex("other").expiry(LONG).held().await;

        evict(&server);
        let listing = redsync
            .list(&Search::matching("{a}*").unwrap())
            .await
            .unwrap();
        assert_eq!(listing.held().count(), 450);

        evict(&server);
        let holder = redsync.inspect("{a}7").await.unwrap().holder().unwrap();
        evict(&server);
        redsync.mutex("{a}7").force_unlock(&holder).await.unwrap();
        assert_free(&redsync.mutex("{a}7")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_takes_no_marker_for_a_ledger() {
    for (server, url) in each_deployment() {
        let redsync = client_for([url]);
        let _guard = redsync.mutex("name").expiry(LONG).held().await;
        for key in ["{marker}:redsync:ledger", "{marker:since}:redsync:ledger"] {
            server.set(key, "run:history:0 1", None);
        }

        let listing = redsync.list(&Search::matching("*").unwrap()).await;

        assert_eq!(listing.unwrap().held().count(), 1);
    }
}

/// The ledger is a stored format. These members are recorded from 0.2.0.
#[tokio::test(flavor = "multi_thread")]
async fn a_recorded_ledger_is_read() {
    let server = cache().start();
    let recorded = r"redis.call('ZADD', KEYS[1],
        '4000000000000', 'plain\255', '4000000000000', 'plain\255' .. ARGV[1] .. '\255',
        '4000000000001', 'fenced\255', '4000000000001', 'fenced\255' .. ARGV[1] .. '\2551799150000000000:4000000009000',
        '4000000000002', 'read\255', '4000000000002',
        'read\2550000000000000000000000000000000000000000@readers\255\2554000000000002000\255' .. ARGV[2],
        '4000000000003', '\255waiter')";
    let writer = "0123456789abcdef0123456789abcdef01234567.0ms6emw7yr@web-1";
    let reader = "0123456789abcdef0123456789abcdef01234567.0ms6emw7ys@web-2";
    server.command(&["EVAL", recorded, "1", LEDGER, writer, reader]);
    let redsync = connect_to(&server).await;

    let looks = join_all(["plain", "fenced", "read"].map(|name| redsync.inspect(name))).await;

    let [plain, fenced, read] = &Vec::from_iter(looks.into_iter().flatten())[..] else {
        panic!()
    };
    assert_eq!(plain.holder().unwrap().token(), writer);
    assert_eq!(
        fenced.nodes()[0].fence.unwrap().as_u64(),
        1_799_150_000_000_000
    );
    assert_eq!(read.readers()[0].token(), reader);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_does_not_evict_gets_no_ledger() {
    for (limit, policy) in [("100mb", "noeviction"), ("0", "allkeys-lru")] {
        let server = RedisServer::builder().config("maxmemory", limit);
        let server = server.config("maxmemory-policy", policy).start();

        let _guard = connect_to(&server).await.mutex("name").held().await;

        assert_eq!(server.keys(), ["name"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_that_cannot_keep_the_ledger_warns_and_it_still_locks() {
    for rules in [WITHOUT_LEDGER, "~* &* +@all -time"] {
        only_that_client_warns(&cache().user("old", "secret", rules).start()).await;
    }
}

async fn only_that_client_warns(server: &RedisServer) {
    let front = Front::before(server, &[Quirk::BarsInScripts("TIME")]);
    let warnings = async |redsync: Redsync| {
        assert_free(&redsync.mutex("name")).await;
        let warnings = redsync.health_warnings().await.unwrap();
        String::from_iter(warnings.iter().map(ToString::to_string))
    };

    assert_eq!(warnings(connect_to(server).await).await, "");
    assert_contains(
        &warnings(client_for([front.url()])).await,
        &["it evicts keys"],
    );
    let denied = warnings(old_client(server)).await;
    assert_eq!(server.command(&["ACL", "LOG"]).array().len(), 0);

    let command = &denied[denied.find("ACL SETUSER").unwrap()..];
    server.command(&Vec::from_iter(command.split(' ')));
    assert_eq!(warnings(old_client(server)).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_only_the_shared_ledger_still_locks_on_a_cluster() {
    let [_, (member, url)] = each_deployment();
    let rules = format!("ACL SETUSER app on >secret {WITHOUT_LEDGER} ~{{}}:redsync:*");
    member.command(&Vec::from_iter(rules.split(' ')));

    assert_free(&client_for([url.replace("://", "://app:secret@")]).mutex("name")).await;
}

const WITHOUT_LEDGER: &str = "~name ~{name}:redsync:* &* +@all";

pub(super) fn cache() -> ServerBuilder {
    let server = RedisServer::builder().config("maxmemory", "100mb");
    server.config("maxmemory-policy", "volatile-lru")
}

/// Returns one server, and a cluster of one, each with its URL.
pub(super) fn each_deployment() -> [(RedisServer, String); 2] {
    let (server, member) = (cache().start(), cluster());
    member.command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    member.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
    let cluster_url = member.url().replace("redis:", "redis+cluster:") + "?failover=off";
    let url = server.url();
    [(server, url), (member, cluster_url)]
}

pub(super) fn old_client(server: &RedisServer) -> Redsync {
    client_for([server.url().replace("://", "://old:secret@")])
}

/// Makes the server evict every key with an expiry.
pub(super) fn evict(server: &RedisServer) {
    server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    wait_until("only ledgers are left", DEADLINE, || {
        server.keys().iter().all(|key| key.ends_with(":ledger"))
    });
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]);
}

pub(super) fn members(server: &RedisServer) -> i64 {
    server.command(&["ZCARD", LEDGER]).int()
}

/// Adds what so many locks leave behind that have expired long ago.
pub(super) fn add_expired_entries(server: &RedisServer, count: u32) {
    let add = r"for n = 1, ARGV[1] do
        redis.call('ZADD', KEYS[1], n, 'old' .. n .. '\255', n, 'old' .. n .. '\255token\255') end";
    server.command(&["EVAL", add, "1", LEDGER, &count.to_string()]);
}
