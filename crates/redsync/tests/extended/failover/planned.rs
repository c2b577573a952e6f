//! Planned failovers at default settings: holders keep their locks, and waiters find the new
//! primary.

use std::time::{Duration, Instant};

use crate::support::{DEADLINE, Held, assert_contains};
use redsync::{Guard, Redsync};
use redsync_testkit::{Cluster, Pair, RedisServer, Sentinels, ms, secs, wait_until};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// The default.
const EXPIRY: Duration = secs(8);

/// Connects to a primary that looks as if it had not failed over for an hour.
async fn settled(url: &str, primary: &RedisServer) -> Redsync {
    let _ = connect_with_defaults(url)
        .await
        .mutex("name")
        .try_lock()
        .await;
    let key = primary
        .keys()
        .into_iter()
        .find(|key| key.ends_with(":redsync:marker"))
        .unwrap();
    let marker = primary.get(&key).unwrap();
    let (incarnation, stamped) = marker.split_once(' ').unwrap();
    primary.set(
        &key,
        &format!(
            "{incarnation} {}",
            stamped.parse::<u64>().unwrap() - 3_600_000_000
        ),
        None,
    );
    connect_with_defaults(url).await
}

async fn connect_with_defaults(url: &str) -> Redsync {
    Redsync::connect([url]).await.unwrap()
}

/// Fails if a guard has less than a sixth of its expiry left within `time`, because `redsync run`
/// ends its command then.
async fn watch(guards: &[&Guard], time: Duration) {
    let began = Instant::now();
    while began.elapsed() < time {
        for guard in guards {
            if guard.remaining() < EXPIRY / 6 {
                panic!(
                    "{:?} after {:?}: {}",
                    guard.name(),
                    began.elapsed(),
                    guard.lost().await
                );
            }
        }
        sleep(ms(20)).await;
    }
}

/// Starts a client that only waits for the lock `name`, and returns when it is in the queue of
/// `primary`.
async fn wait_on(url: &str, primary: &RedisServer) -> JoinHandle<Guard> {
    let mutex = connect_with_defaults(url).await.mutex("name");
    let waiting = tokio::spawn(async move { mutex.held().await });
    wait_until("the waiter is in the queue", DEADLINE, || {
        primary.waiting("name") == 1
    });
    waiting
}

fn has(server: &RedisServer, guard: &Guard) -> bool {
    server
        .get(guard.name().as_str())
        .is_some_and(|token| token == guard.token().as_str())
}

/// Starts servers as a Helm chart does. Whichever replica takes over refuses writes until
/// [`let_write`].
fn chart() -> Sentinels {
    let sentinels = Sentinels::builder()
        .min_replicas_to_write(1)
        .min_replicas_max_lag(5)
        .start();
    for replica in [1, 2] {
        sentinels
            .server(replica)
            .command(&["CONFIG", "SET", "min-replicas-to-write", "3"]);
    }
    sentinels
}

fn let_write(server: &RedisServer) {
    server.command(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
}

fn forbid_demotion(server: &RedisServer) {
    server.command(&["ACL", "SETUSER", "default", "-slaveof"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_keep_their_locks_while_neither_primary_takes_writes() {
    let sentinels = chart();
    let (url, old) = (sentinels.url("mymaster"), sentinels.server(0));
    let redsync = settled(&url, old).await;
    let plain = redsync.mutex("name").held().await;
    // The client's first sight of the primary is too old by then. The failover meets each guard at
    // another phase of its renewal.
    sleep(EXPIRY + EXPIRY / 9).await;
    let reader = redsync.rw_mutex("read").read().held().await;
    sleep(EXPIRY / 9).await;
    let brief = redsync.mutex("brief").held().await;
    let foreign = redsync.mutex("foreign").held().await;
    forbid_demotion(old);

    let new = sentinels.server(sentinels.await_new_primary(sentinels.failover()));
    watch(&[&plain, &reader, &brief], EXPIRY + secs(1)).await;
    assert!(
        !has(new, &plain) && !has(old, &plain),
        "no server has extended the lease"
    );
    brief.unlock().await.unwrap();
    // A waiter gets the free lease first, because the holder has just been renewed.
    let (mutex, end) = (
        connect_with_defaults(&url).await.mutex("name"),
        plain.valid_until(),
    );
    wait_until("the guard is renewed", DEADLINE, || {
        plain.valid_until() > end
    });
    let_write(new);
    new.set("foreign", "a token of another library", None);
    let waiting = tokio::spawn(async move { mutex.held().await });
    watch(&[&plain, &reader], EXPIRY).await;

    assert!(has(new, &plain) && new.get("read").is_some() && new.get("brief").is_none());
    assert!(!waiting.is_finished(), "two clients hold the lock");
    assert_eq!(
        new.get("foreign").as_deref(),
        Some("a token of another library")
    );
    assert!(!foreign.is_valid());
    plain.unlock().await.unwrap();
    drop(timeout(3 * DEADLINE, waiting).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_former_primary_stays_a_rival_and_the_error_names_the_settings() {
    let sentinels = Sentinels::start();
    let (url, old) = (sentinels.url("mymaster"), sentinels.server(0));
    let guard = settled(&url, old)
        .await
        .mutex("name")
        .renew(false)
        .held()
        .await;
    forbid_demotion(old);
    old.command(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    sentinels.await_new_primary(sentinels.failover());

    // The first extensions may still go to the paused server.
    let mut said = String::new();
    while guard.is_valid() && !said.contains("CLIENT PAUSE") {
        said = guard.extend().await.unwrap_err().to_string();
    }

    assert_contains(&said, &["CLIENT PAUSE", "min-replicas-to-write 1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_has_seen_another_library_s_lease_does_not_put_its_own_back() {
    let sentinels = chart();
    let redsync = settled(&sentinels.url("mymaster"), sentinels.server(0)).await;
    let guard = redsync.mutex("name").held().await;
    let new = sentinels.server(sentinels.await_new_primary(sentinels.failover()));
    let end = guard.valid_until() + EXPIRY / 4;
    wait_until("the pause protects the holder", DEADLINE, || {
        guard.valid_until() > end
    });
    let_write(new);
    new.set("name", "a token of another library", None);

    assert!(guard.extend().await.is_err());
    new.command(&["DEL", "name"]);

    assert!(guard.extend().await.is_err() && !guard.is_valid());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_primary_that_refuses_writes_protects_nobody_while_the_sentinels_are_silent() {
    let sentinels = chart();
    let redsync = settled(&sentinels.url("mymaster"), sentinels.server(0)).await;
    let guard = redsync.mutex("name").held().await;
    sentinels.await_new_primary(sentinels.failover());
    let end = guard.valid_until() + EXPIRY / 4;
    wait_until("the pause protects the holder", DEADLINE, || {
        guard.valid_until() > end
    });

    // One goes on naming the server, but most could have replaced it.
    sentinels.sentinels()[1..]
        .iter()
        .for_each(RedisServer::pause);

    timeout(2 * EXPIRY, guard.lost())
        .await
        .expect("the guard is lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_was_deleted_before_the_takeover_is_not_put_back() {
    let sentinels = chart();
    let redsync = settled(&sentinels.url("mymaster"), sentinels.server(0)).await;
    let guard = redsync.mutex("name").renew(false).held().await;
    sentinels.server(0).command(&["DEL", "name"]);
    let new = sentinels.server(sentinels.await_new_primary(sentinels.failover()));

    let end = guard.valid_until();
    while guard.is_valid() {
        assert!(guard.extend().await.is_err() && guard.valid_until() <= end);
        sleep(ms(200)).await;
    }
    assert_eq!(new.get("name"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_extends_its_lease_on_a_former_primary_that_still_takes_writes() {
    let sentinels = Sentinels::start();
    let (url, old) = (sentinels.url("mymaster"), sentinels.server(0));
    let redsync = settled(&url, old).await;
    let guard = redsync.mutex("name").held().await;
    let behind = redsync.mutex("behind").held().await;
    let forced = redsync.mutex("forced").held().await;
    for replica in [sentinels.server(1), sentinels.server(2)] {
        // Stands for a lease that was granted after the promotion.
        wait_until("the replica has the lease", DEADLINE, || {
            has(replica, &behind)
        });
        replica.command(&["CONFIG", "SET", "replica-read-only", "no"]);
        replica.command(&["DEL", "behind"]);
    }
    forbid_demotion(old);

    let new = sentinels.server(sentinels.await_new_primary(sentinels.failover()));
    wait_until("the new primary has extended the leases", DEADLINE, || {
        has(new, &behind)
    });
    wait_until("it has lasted a while", DEADLINE, || {
        new.pttl("forced") < 7_000
    });
    wait_until(
        "the new primary has extended this one too",
        DEADLINE,
        || new.pttl("forced") > 7_000,
    );
    // The holder notes that a moment after the server.
    watch(&[&guard, &behind], secs(1)).await;
    new.command(&["DEL", "forced"]);
    watch(&[&guard, &behind], EXPIRY / 2).await;

    assert!(has(old, &guard) && has(new, &guard) && has(old, &behind) && has(new, &behind));
    assert!(!forced.is_valid(), "the holder has undone a forced release");
    watch(&[&guard, &behind], EXPIRY).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_the_loss_names_an_expiry_that_outlasts_the_failover() {
    let sentinels = Sentinels::start();
    let redsync = settled(&sentinels.url("mymaster"), sentinels.server(0)).await;
    let guard = redsync.mutex("name").held().await;

    sentinels.kill_primary();

    let lost = timeout(2 * EXPIRY, guard.lost()).await.unwrap().to_string();
    let seconds = lost
        .split_once("needs an expiry of at least ")
        .unwrap_or_else(|| panic!("{lost}"))
        .1;
    // A cut-off primary may grant for 12 s, and only half of the expiry is available.
    assert!(
        (24..45).contains(&seconds.split('s').next().unwrap().parse().unwrap()),
        "{lost}"
    );
}

/// Returns the number of the primary with the lock `name`, and a client. Members take as long as by
/// default to call another one dead.
async fn on_patient(cluster: &Cluster) -> (usize, Redsync) {
    for number in 0..6 {
        cluster
            .server(number)
            .command(&["CONFIG", "SET", "cluster-node-timeout", "15000"]);
    }
    let old = cluster.owner(cluster.slot_of("name"));
    (old, settled(&cluster.url(), cluster.server(old)).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_failover_costs_no_lock_and_a_waiter_follows() {
    let cluster = Cluster::start();
    let (old, redsync) = on_patient(&cluster).await;
    let guard = redsync.mutex("name").held().await;
    let waiting = wait_on(&cluster.url(), cluster.server(old)).await;

    cluster.server(old + 3).command(&["CLUSTER", "FAILOVER"]);
    let new = cluster.server(cluster.await_failover(old));
    watch(&[&guard], 2 * EXPIRY).await;

    assert!(has(new, &guard) && !waiting.is_finished());
    guard.unlock().await.unwrap();
    drop(timeout(3 * DEADLINE, waiting).await.unwrap().unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_only_waits_finds_the_successor_of_a_cluster_s_crashed_primary() {
    let cluster = Cluster::start();
    let old = cluster.owner(cluster.slot_of("name"));
    settled(&cluster.url(), cluster.server(old)).await;
    cluster.server(old).set("name", "another", Some(5_000));
    let waiting = wait_on(&cluster.url(), cluster.server(old)).await;

    cluster.kill_primary(old);

    let guard = timeout(4 * DEADLINE, waiting).await.unwrap().unwrap();
    assert!(has(cluster.server(cluster.await_failover(old)), &guard));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_only_waits_finds_the_successor_that_the_sentinels_name() {
    let sentinels = Sentinels::builder()
        .min_replicas_to_write(1)
        .min_replicas_max_lag(1)
        .start();
    let (url, old) = (sentinels.url("mymaster"), sentinels.server(0));
    settled(&url, old).await;
    old.set("name", "another", Some(5_000));
    let waiting = wait_on(&url, old).await;

    let new = sentinels.server(sentinels.await_new_primary(sentinels.kill_primary()));

    assert!(has(
        new,
        &timeout(4 * DEADLINE, waiting).await.unwrap().unwrap()
    ));
}

/// Takes the lock `name` behind an address that a provider moves.
async fn hold_behind(pair: &Pair, is_renewed: bool) -> (Redsync, Guard) {
    let redsync = settled(&format!("{}?failover=on", pair.proxy.url()), &pair.first).await;
    let guard = redsync
        .mutex("name")
        .renew(is_renewed)
        .timeout_factor(0.5)
        .held()
        .await;
    wait_until("the replica has the lease", DEADLINE, || {
        has(&pair.second, &guard)
    });
    (redsync, guard)
}

/// Fails if any of a few extensions counts. Returns the last error.
async fn refusal_of(guard: &Guard) -> String {
    let (end, mut refusal) = (guard.valid_until(), String::new());
    for _ in 0..5 {
        refusal = guard.extend().await.unwrap_err().to_string();
        sleep(ms(100)).await;
    }
    assert!(guard.valid_until() <= end);
    refusal
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demotion_behind_a_moving_address_costs_no_lock() {
    let pair = Pair::start();
    let (_redsync, guard) = hold_behind(&pair, true).await;

    pair.fail_over();

    watch(&[&guard], 2 * EXPIRY).await;
    assert!(has(&pair.second, &guard));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_extension_counts_while_a_former_primary_may_still_grant() {
    let pair = Pair::start();
    let (_redsync, guard) = hold_behind(&pair, false).await;

    pair.second.command(&["REPLICAOF", "NO", "ONE"]);
    pair.proxy.lead_to(&pair.second);
    pair.first.command(&["CLIENT", "KILL", "TYPE", "normal"]);

    let refusal = refusal_of(&guard).await;
    assert_contains(
        &refusal,
        &["may still grant this lock", "an expiry of at least 2"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demoted_primary_says_nothing_about_a_server_that_followed_another_one() {
    let pair = Pair::start();
    let (_redsync, guard) = hold_behind(&pair, false).await;
    pair.fail_over();

    let third = RedisServer::builder().replica_of(&pair.second).start();
    third.command(&["REPLICAOF", "NO", "ONE"]);
    pair.proxy.lead_to(&third);

    let refusal = refusal_of(&guard).await;
    assert_contains(&refusal, &["may still grant this lock"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_demoted_primary_says_nothing_once_it_was_unseen_for_an_expiry() {
    let pair = Pair::start();
    let (_redsync, guard) = hold_behind(&pair, false).await;
    pair.fail_over();
    sleep(secs(2)).await;

    // Other clients may have this expiry for their ceiling.
    let refusal = guard.extend_by(secs(2)).await.unwrap_err().to_string();

    assert_contains(&refusal, &["may still grant this lock"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_cannot_be_adopted_during_a_takeover() {
    let pair = Pair::start();
    let (redsync, guard) = hold_behind(&pair, false).await;
    pair.fail_over();
    guard.extend().await.unwrap();

    assert!(redsync.adopt(&guard.into_lease()).await.is_err());
}
