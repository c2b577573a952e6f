//! Failovers under Sentinel. A replica that takes over may lack leases, and a former primary may go
//! on granting them.
//!
//! `REDSYNC_FAILOVERS=20` repeats the failovers under load that often.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::support::timing::lost_on_time;
use crate::support::{DEADLINE, Held, assert_contains, assert_matches, default_client, timed};
use redsync::node::FaultKind;
use redsync::{Error, ErrorKind, Guard, NodeError, Redsync};
use redsync_testkit::{RedisServer, Reply, Sentinels, Stopwatch, ms, secs, wait_until};
use tokio::time::timeout;

/// The longest expiry of all clients here. The primary refuses writes once it has been without
/// replicas for a second.
///
/// What is left of it must exceed a failover and the time for which the former primary may go on
/// granting.
const EXPIRY: Duration = secs(12);

/// For how long a server that took over grants nothing: the expiry, the allowance for drift, and
/// the time that a former primary may go on granting.
const PAUSE: Duration = ms(12_122 + 3_000);

fn start() -> Sentinels {
    Sentinels::builder()
        .min_replicas_to_write(1)
        .min_replicas_max_lag(1)
        .start()
}

async fn connect_guarded_to(url: &str) -> Redsync {
    Redsync::builder()
        .urls([url])
        .max_expiry(EXPIRY)
        .connect()
        .await
        .expect("the sentinels name a primary")
}

async fn connect_guarded(sentinels: &Sentinels) -> Redsync {
    connect_guarded_to(&sentinels.url("mymaster")).await
}

/// Makes the servers look as if they had not failed over for an hour, so that the first lock does
/// not wait.
async fn age_markers(sentinels: &Sentinels) {
    connect_guarded(sentinels).await;
    age_marker(sentinels.server(sentinels.primary()));
}

/// Makes a server look as if it had been the primary for an hour.
fn age_marker(server: &RedisServer) {
    let marker = server.get(MARKER).expect("a client has connected");
    let (incarnation, stamped) = marker.split_once(' ').unwrap();
    let an_hour_ago = stamped.parse::<u64>().unwrap() - 3_600_000_000;
    server.set(MARKER, &format!("{incarnation} {an_hour_ago}"), None);
}

const MARKER: &str = "{}:redsync:marker";

/// Returns for how much longer the only node's vote is withheld, or `None` if it grants a lock.
async fn withheld(redsync: &Redsync) -> Option<Duration> {
    // Each call takes a new lock, because the last call's lease may not be released yet.
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let name = format!("probe {}", CALLS.fetch_add(1, Ordering::Relaxed));

    let error = redsync.mutex(name).expiry(EXPIRY).lock_now().await.err()?;
    match error.nodes() {
        [NodeError::Withheld { wait, .. }] if wait.is_some() => *wait,
        _ => panic!("{error}"),
    }
}

/// The present holder, to notice a second one.
#[derive(Clone, Default)]
struct Exclusive(Arc<Mutex<Option<Arc<Guard>>>>);

impl Exclusive {
    /// Fails if the former holder's guard is still valid.
    #[track_caller]
    fn enter(&self, guard: Guard) -> Arc<Guard> {
        let guard = Arc::new(guard);
        let former = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .replace(Arc::clone(&guard));
        assert!(
            former.is_none_or(|former| !former.is_valid()),
            "two clients hold the lock"
        );
        guard
    }

    async fn leave(&self, guard: Arc<Guard>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        let guard = Arc::into_inner(guard).expect("nobody else has it");
        // The lock may be lost, or the servers may fail over again.
        let _ = guard.unlock().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_and_the_waiters_their_order_through_failovers() {
    let rounds: usize =
        std::env::var("REDSYNC_FAILOVERS").map_or(1, |rounds| rounds.parse().unwrap());
    let sentinels = start();
    age_markers(&sentinels).await;
    let exclusive = Exclusive::default();
    for round in 0..rounds {
        let clients = [
            connect_guarded(&sentinels).await,
            connect_guarded(&sentinels).await,
            connect_guarded(&sentinels).await,
        ];
        let name = format!("lock {round}");
        let guard = clients[0].mutex(&name).expiry(EXPIRY).held().await;
        let guard = exclusive.enter(guard);
        let served = Arc::new(Mutex::new(Vec::new()));
        let primary = sentinels.server(sentinels.primary());
        let mut waiting = Vec::new();
        for number in 0..10 {
            let mutex = clients[number % 3].mutex(&name).expiry(EXPIRY);
            let (exclusive, served) = (exclusive.clone(), Arc::clone(&served));
            waiting.push(tokio::spawn(async move {
                let guard = exclusive.enter(mutex.held().await);
                served.lock().unwrap().push(number);
                exclusive.leave(guard).await;
            }));
            wait_until("the waiter is in the queue", DEADLINE, || {
                primary.waiting(&name) == number + 1
            });
        }

        let is_killed = round % 2 == 0;
        let old = if is_killed {
            sentinels.kill_primary()
        } else {
            sentinels.stop_primary()
        };
        let new = sentinels.await_new_primary(old);
        if is_killed {
            sentinels.restart(old);
        } else {
            sentinels.resume(old);
        }
        sentinels.await_replicas();
        let end = guard.valid_until();
        wait_until("the guard is renewed on the new primary", EXPIRY, || {
            guard.valid_until() > end
        });
        assert!(
            sentinels
                .server(new)
                .get(&name)
                .is_some_and(|token| token == guard.token().as_str())
        );

        exclusive.leave(guard).await;
        for waiter in waiting {
            timeout(PAUSE + DEADLINE, waiter)
                .await
                .expect("every waiter gets the lock")
                .unwrap();
        }
        assert_eq!(
            *served.lock().unwrap(),
            (0..10).collect::<Vec<_>>(),
            "round {round}"
        );
    }
}

/// Takes the lock, and lets a replica take over that lacks the lease. Returns the former holder's
/// guard.
async fn lose_a_lease(sentinels: &Sentinels, holder: &Redsync) -> Guard {
    let mutex = holder.mutex("name").expiry(EXPIRY).renew(false);
    let guard = mutex.held().await;
    fail_over_without_the_lease(sentinels);
    guard
}

fn fail_over_without_the_lease(sentinels: &Sentinels) {
    let old = sentinels.primary();
    for replica in (0..3)
        .filter(|number| *number != old)
        .map(|number| sentinels.server(number))
    {
        // Stands for a replica that lagged behind.
        wait_until("the replica has the lease", DEADLINE, || {
            replica.get("name").is_some()
        });
        replica.command(&["CONFIG", "SET", "replica-read-only", "no"]);
        replica.command(&["DEL", "name"]);
    }
    sentinels.kill_primary();
    let new = sentinels.server(sentinels.await_new_primary(old));
    // The sentinels name it before the other replica follows it.
    wait_until("the new primary takes writes", DEADLINE, || {
        !new.info("replication").contains("min_slaves_good_slaves:0")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_takes_over_without_a_lease_grants_it_to_nobody_else() {
    let sentinels = start();
    age_markers(&sentinels).await;
    let (holder, other) = (
        connect_guarded(&sentinels).await,
        connect_guarded(&sentinels).await,
    );
    let guard = lose_a_lease(&sentinels, &holder).await;
    let took_over = Instant::now();
    // One client was connected before the failover, and one starts after it.
    let late = connect_guarded(&sentinels).await;
    assert!(withheld(&other).await.is_some() && withheld(&late).await.is_some());
    // The holder's expiry counts, and not that of the client that asks.
    let short = late.mutex("name").expiry(secs(1)).timeout_factor(0.5);
    let short = short.try_lock().await.unwrap_err();
    assert_matches!(short.nodes(), [NodeError::Withheld { wait: Some(wait), .. }] if *wait > EXPIRY / 2);
    let next = late
        .mutex("name")
        .expiry(EXPIRY)
        .wait(PAUSE + DEADLINE)
        .held()
        .await;
    assert!(!guard.is_valid(), "two clients hold the lock");
    assert!(
        took_over.elapsed() > PAUSE - secs(3),
        "{:?}",
        took_over.elapsed()
    );
    next.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_with_too_short_an_expiry_learns_of_its_loss_on_time() {
    let sentinels = start();
    age_markers(&sentinels).await;
    let holder = connect_guarded(&sentinels).await;
    let guard = holder.mutex("name").expiry(secs(3)).held().await;
    sentinels.kill_primary();

    assert!(!lost_on_time(&guard).await.was_released());
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_guard_a_failover_gives_the_lock_to_two_clients() {
    let sentinels = start();
    let url = format!("{}?failover=off", sentinels.url("mymaster"));
    let (holder, other) = (
        connect_guarded_to(&url).await,
        connect_guarded_to(&url).await,
    );
    let guard = holder.mutex("name").expiry(EXPIRY).held().await;
    let valid_until = std::time::Instant::now() + guard.remaining();
    // Like a holder that is cut off, a lease puts nothing back.
    let _lease = guard.into_lease();
    fail_over_without_the_lease(&sentinels);
    // The replica is so young that its start would cause a pause.
    let second = other
        .mutex("name")
        .restart_guard(false)
        .expiry(EXPIRY)
        .wait(EXPIRY / 2)
        .held()
        .await;
    assert!(
        std::time::Instant::now() < valid_until && second.is_valid(),
        "this test no longer shows what the guard is for"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_that_loses_its_data_or_its_role_for_a_moment_grants_nothing_for_a_while() {
    let sentinels = start();
    age_markers(&sentinels).await;
    let redsync = connect_guarded(&sentinels).await;
    assert_eq!(withheld(&redsync).await, None);

    sentinels.server(sentinels.primary()).flushall();
    assert!(
        withheld(&redsync)
            .await
            .is_some_and(|wait| wait > EXPIRY - secs(1))
    );

    age_markers(&sentinels).await;
    let redsync = connect_guarded(&sentinels).await;
    assert_eq!(withheld(&redsync).await, None);
    let first = sentinels.failover();
    sentinels.await_new_primary(first);
    sentinels.await_replicas();
    // The first primary must take over again, and not the third server.
    let third = 3 - first - sentinels.primary();
    sentinels
        .server(third)
        .command(&["CONFIG", "SET", "replica-priority", "0"]);
    // A sentinel asks a replica every ten seconds.
    wait_until("the sentinels know the priority", 3 * DEADLINE, || {
        sentinels.sentinels().iter().all(|sentinel| {
            let replicas = sentinel.command(&["SENTINEL", "REPLICAS", "mymaster"]);
            let is_last =
                |pair: &[Reply]| pair[0].text() == "slave-priority" && pair[1].text() == "0";
            replicas
                .array()
                .iter()
                .any(|replica| replica.array().chunks(2).any(is_last))
        })
    });
    let second = sentinels.failover();
    assert_eq!(sentinels.await_new_primary(second), first);
    sentinels.await_replicas();
    assert!(
        withheld(&redsync).await.is_some(),
        "it was a replica for a moment"
    );
}

/// Lets a replica take over while the old primary is well, and forbids the sentinels to demote it.
/// Returns the number of the old one.
fn replace_for_maintenance(sentinels: &Sentinels) -> usize {
    let old = sentinels.primary();
    sentinels
        .server(old)
        .command(&["ACL", "SETUSER", "default", "-slaveof"]);
    sentinels.failover()
}

/// Fails unless the client has left the former primary, or the new one has refused. A time-out
/// shows neither.
#[track_caller]
fn assert_primary_was_left(error: &Error) {
    let was_left = match error.nodes() {
        [NodeError::Failed { source, .. }] => source.kind() == FaultKind::Disconnected,
        [NodeError::Withheld { .. } | NodeError::Taken { .. }] => true,
        _ => false,
    };
    assert!(was_left, "{error:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_leaves_a_primary_that_the_sentinels_no_longer_name() {
    let sentinels = Sentinels::start();
    age_markers(&sentinels).await;
    let redsync = connect_guarded(&sentinels).await;
    let old = replace_for_maintenance(&sentinels);
    let replaced = Stopwatch::start();
    let error = loop {
        let guard = match redsync
            .mutex("name")
            .expiry(EXPIRY)
            .timeout_factor(0.25)
            .try_lock()
            .await
        {
            Ok(guard) => guard,
            Err(error) => break error,
        };
        // The time for which a new primary waits for such clients.
        assert!(
            replaced.net() < secs(3),
            "the former primary still grants locks"
        );
        // The release may be the request that notices it.
        let _ = guard.expect("nobody else asks for it").unlock().await;
    };
    assert_primary_was_left(&error);
    assert_eq!(
        sentinels
            .server(old)
            .command(&["SET", "another", ""])
            .text(),
        "OK",
        "it takes writes"
    );
    assert!(withheld(&redsync).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_was_idle_asks_the_sentinels_before_an_extension_counts() {
    let sentinels = Sentinels::start();
    age_markers(&sentinels).await;
    let redsync = connect_guarded(&sentinels).await;
    let guard = redsync
        .mutex("name")
        .expiry(EXPIRY)
        .renew(false)
        .held()
        .await;
    let new = sentinels.server(sentinels.await_new_primary(replace_for_maintenance(&sentinels)));
    // The extension can count only if the client stays with the former primary.
    new.set("name", "another", None);
    // Their last word must not be recent any more.
    tokio::time::sleep(secs(3)).await;
    let end = guard.valid_until();
    let extended = guard.extend().await;
    assert_primary_was_left(&extended.expect_err("the former primary has extended the lease"));
    assert!(guard.valid_until() <= end);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_that_was_long_under_way_waits_for_a_new_word_of_the_sentinels() {
    // The client waits for a reply for 2 s.
    const LONG: Duration = secs(40);
    let sentinels = Sentinels::start();
    age_markers(&sentinels).await;
    let url = sentinels.url("mymaster");
    let redsync = Redsync::builder()
        .urls([url])
        .max_expiry(LONG)
        .connect()
        .await
        .unwrap();
    let guard = redsync.mutex("name").expiry(LONG).renew(false).held().await;
    let (old, new) = (sentinels.server(0), sentinels.server(1));
    // From now on, the server has the script.
    guard.extend().await.unwrap();
    let (began, end) = (tokio::time::Instant::now(), guard.valid_until());
    old.pause();
    // Unlike a failover, this changes their word at once.
    for sentinel in sentinels.sentinels() {
        sentinel.command(&["SENTINEL", "REMOVE", "mymaster"]);
        sentinel.command(&[
            "SENTINEL",
            "MONITOR",
            "mymaster",
            "127.0.0.1",
            &new.port().to_string(),
            "2",
        ]);
    }

    // The request does not ask the sentinels, because the client has asked them in the last second.
    // The reply comes when their word is more than 2 s old.
    tokio::time::sleep_until(began + ms(800)).await;
    let stalls = Stopwatch::start();
    let (extended, ()) = tokio::join!(guard.extend(), async {
        tokio::time::sleep_until(began + ms(2_300)).await;
        old.resume();
    });

    let error = extended.expect_err("the former primary has extended the lease");
    // On a busy machine, the reply may come too late for any verdict.
    if stalls.stalled() < ms(100) {
        assert_primary_was_left(&error);
    }
    assert!(guard.valid_until() <= end);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_while_its_primary_is_replaced_for_maintenance() {
    let sentinels = start();
    age_markers(&sentinels).await;
    let guard = connect_guarded(&sentinels)
        .await
        .mutex("name")
        .expiry(EXPIRY)
        .held()
        .await;
    let old = replace_for_maintenance(&sentinels);
    let new = sentinels.server(sentinels.await_new_primary(old));
    let end = guard.valid_until() + EXPIRY / 2;
    wait_until("the guard is renewed", 2 * EXPIRY, || {
        guard.valid_until() > end || !guard.is_valid()
    });
    assert!(guard.is_valid());
    assert_eq!(new.get("name").as_deref(), Some(guard.token().as_str()));
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_sentinels_delay_no_lock() {
    let sentinels = Sentinels::start();
    age_markers(&sentinels).await;
    let redsync = connect_guarded(&sentinels).await;
    sentinels.sentinels().iter().for_each(RedisServer::pause);
    let (began, mut slow) = (Instant::now(), 0);
    while began.elapsed() < secs(5) {
        let mutex = redsync.mutex("name").timeout_factor(0.25);
        let (took, ()) = timed(async { mutex.held().await.unlock().await.unwrap() }).await;
        // A wait for the sentinels takes 200 ms.
        slow += u32::from(took > ms(180));
    }
    // The first may wait for them, and one more may be slow because the machine is busy.
    assert!(slow <= 2, "{slow} locks were delayed");
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_sentinels_use_up_no_deadline() {
    // The time-out is 190 ms, and the client waits 200 ms for them.
    let lock = async |redsync: &Redsync, name: &str| {
        redsync
            .mutex(name)
            .expiry(ms(3_800))
            .renew(false)
            .try_lock()
            .await
    };
    let sentinels = Sentinels::start();
    age_markers(&sentinels).await;
    sentinels.sentinels()[1..]
        .iter()
        .for_each(RedisServer::pause);

    let redsync = connect_guarded(&sentinels).await;
    assert!(lock(&redsync, "of a new client").await.unwrap().is_some());

    sentinels.sentinels()[0].pause();
    // After this time without requests, the client asks them first.
    tokio::time::sleep(ms(2_500)).await;
    assert!(lock(&redsync, "of an idle client").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_primary_that_is_promoted_again_grants_nothing_for_a_while() {
    // Sentinels send the first, other tools the second.
    for command in ["SLAVEOF", "REPLICAOF"] {
        let (server, url) = start_aged().await;
        // The server was never a replica, so this changes nothing else.
        assert_eq!(server.command(&[command, "NO", "ONE"]).text(), "OK");
        assert!(
            withheld(&connect_guarded_to(&url).await).await.is_some(),
            "{command}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resetting_a_server_s_counters_costs_no_lock_and_hides_no_later_promotion() {
    let (server, url) = start_aged().await;
    for command in ["SLAVEOF", "REPLICAOF"] {
        server.command(&[command, "NO", "ONE"]);
        let redsync = connect_guarded_to(&url).await;
        assert!(withheld(&redsync).await.is_some());
        age_marker(&server);
        let redsync = connect_guarded_to(&url).await;
        let guard = redsync.mutex("name").expiry(EXPIRY).held().await;

        server.command(&["CONFIG", "RESETSTAT"]);
        assert_eq!(withheld(&connect_guarded_to(&url).await).await, None);
        guard.extend().await.unwrap();
        guard.unlock().await.unwrap();
    }
    server.command(&["SLAVEOF", "NO", "ONE"]);
    connect_guarded_to(&url).await;
    age_marker(&server);
    // Redis 6 does not count resets.
    if let Some(earlier) = last_reset(&server) {
        // Only its duration in microseconds tells a reset from the one before (protocol §10).
        wait_until("a reset has another duration", DEADLINE, || {
            server.command(&["CONFIG", "RESETSTAT"]);
            last_reset(&server).is_some_and(|reset| reset != earlier)
        });
        // No client sees the counter at zero.
        server.command(&["SLAVEOF", "NO", "ONE"]);
        assert!(withheld(&connect_guarded_to(&url).await).await.is_some());
    }
}

/// Returns the server's statistics of its last `CONFIG RESETSTAT`.
fn last_reset(server: &RedisServer) -> Option<String> {
    server
        .info("commandstats")
        .lines()
        .find_map(|line| line.strip_prefix("cmdstat_config|resetstat:"))
        .map(str::to_owned)
}

/// Released clients compare the marker with this text, and stamp a new one if it differs.
#[tokio::test(flavor = "multi_thread")]
async fn released_clients_accept_the_marker() {
    let (server, url) = start_aged().await;
    for commands in [
        ["SLAVEOF", "NO", "ONE"],
        ["REPLICAOF", "NO", "ONE"],
        ["CONFIG", "RESETSTAT", ""],
    ] {
        server.command(commands.split(|word| word.is_empty()).next().unwrap());
        connect_guarded_to(&url).await;
        let about = server.command(&["INFO", "all"]);
        let field = |name: &str| {
            about
                .text()
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .map(|value| value.trim_end().to_owned())
        };
        let calls = field("cmdstat_slaveof:calls=").map_or("0".to_owned(), |calls| {
            calls.split(',').next().unwrap().to_owned()
        });
        let expected = format!(
            "{}:{}:{calls} ",
            field("run_id:").unwrap(),
            field("master_replid:").unwrap()
        );
        let marker = server.get(MARKER).unwrap();
        assert!(
            marker
                .strip_prefix(&expected)
                .is_some_and(|stamp| stamp.parse::<u64>().is_ok()),
            "{marker}"
        );
    }
    // They do not write the other key.
    server.command(&["REPLICAOF", "NO", "ONE"]);
    connect_guarded_to(&url).await;
    age_marker(&server);
    server.command(&["DEL", &format!("{MARKER}:counters")]);
    assert_eq!(withheld(&connect_guarded_to(&url).await).await, None);
}

/// Starts a server that looks as if it had been the primary for an hour.
async fn start_aged() -> (RedisServer, String) {
    let server = RedisServer::start();
    let url = format!("{}?failover=on", server.url());
    connect_guarded_to(&url).await;
    age_marker(&server);
    assert_eq!(withheld(&connect_guarded_to(&url).await).await, None);
    (server, url)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_above_the_ceiling_is_refused() {
    let redsync = default_client(["redis+sentinel://127.0.0.1:1/main"]);
    let error = redsync
        .mutex("name")
        .expiry(secs(11))
        .try_lock()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert_contains(&error.to_string(), &["11s is longer than max_expiry (10s)"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_about_sentinels_say_what_to_do() {
    let sentinels = Sentinels::start();
    let error = connect_error(&sentinels.url("other")).await.to_string();
    assert_contains(
        &error,
        &["the sentinels do not monitor a primary called \"other\"; `SENTINEL masters`"],
    );

    let server = RedisServer::start();
    let address = server.url().replace("redis://", "");
    let error = connect_error(&format!("redis+sentinel://{address}/main"))
        .await
        .to_string();
    assert_contains(&error, &["no sentinel answers"]);
    let error = connect_error("redis+sentinel://127.0.0.1:1,127.0.0.1:2/main")
        .await
        .to_string();
    assert_contains(
        &error,
        &["no sentinel answers: cannot connect: connection refused"],
    );
}

async fn connect_error(url: &str) -> Error {
    Redsync::connect([url]).await.unwrap_err()
}
