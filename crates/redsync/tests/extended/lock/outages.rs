//! A held lock survives short outages: all servers are unreachable for a while, or restart one
//! after another. No other client gets the lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::{DEADLINE, DEFAULT_FACTOR, Held, client_for, client_on, connect, soon};
use redsync::clock::{Clock, DrivenClock, SystemClock};
use redsync::node::MemoryNode;
use redsync::{ErrorKind, Guard, Redsync};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers, wait_until};
use tokio::time::timeout;

const EXPIRY: Duration = secs(3);

/// Three fifths of the expiry: the first renewal and several retries fail.
const OUTAGE: Duration = ms(1800);

/// Holds a lock during an outage. Fails unless the guard renews itself afterwards and no server
/// deleted the key.
async fn survives(begins: impl Fn(&RedisServer, &Proxy), ends: impl Fn(&RedisServer, &Proxy)) {
    let servers = servers(3);
    let proxies: Vec<Proxy> = servers.iter().map(Proxy::before).collect();
    let redsync = client_for(proxies.iter().map(Proxy::url));
    let guard = redsync
        .mutex("name")
        .expiry(EXPIRY)
        .timeout_factor(DEFAULT_FACTOR)
        .held()
        .await;
    // `lock` returns after two grants; the third may still be in flight.
    wait_until("every server has the key", DEADLINE, || {
        servers.iter().all(|server| server.get("name").is_some())
    });
    // A slow first request may have cost another one.
    let writes: Vec<_> = servers
        .iter()
        .map(|server| server.command_counts(["del", "set"]))
        .collect();
    let each = |does: &dyn Fn(&RedisServer, &Proxy)| {
        servers
            .iter()
            .zip(&proxies)
            .for_each(|(server, proxy)| does(server, proxy));
    };

    each(&begins);
    // The length of the outage.
    tokio::time::sleep(OUTAGE).await;
    each(&ends);
    let end_of_outage = SystemClock.now();
    // Only a renewal sent after the outage can set an end this late.
    wait_until("the guard is renewed or lost", DEADLINE, || {
        guard.valid_until() > end_of_outage + EXPIRY || !guard.is_valid()
    });

    assert!(guard.is_valid(), "{}", guard.lost().await);
    for (server, [deleted, set]) in servers.iter().zip(writes) {
        assert_eq!(server.get("name").as_deref(), Some(guard.token().as_str()));
        assert_eq!(
            server.command_count("del"),
            deleted,
            "the key was deleted during the outage"
        );
        assert_eq!(
            server.command_count("set"),
            set,
            "the key was set again during the outage"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_survives_a_pause_of_all_servers() {
    survives(|server, _| server.pause(), |server, _| server.resume()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_survives_a_network_that_delays_all_traffic() {
    survives(|_, proxy| proxy.hold(), |_, proxy| proxy.pass()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_survives_a_network_that_drops_all_traffic() {
    survives(|_, proxy| proxy.black_hole(), |_, proxy| proxy.pass()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_survives_servers_that_reset_and_refuse() {
    let reset_and_refuse = |_: &RedisServer, proxy: &Proxy| {
        proxy.reset();
        proxy.refuse();
    };
    survives(reset_and_refuse, |_, proxy| proxy.pass()).await;
}

/// A client that tries to take "name" in a loop, over its own connections.
struct Rival {
    tries: Arc<AtomicUsize>,
    has_lock: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Rival {
    fn new(redsync: &Redsync, expiry: Duration) -> Self {
        let (tries, has_lock) = (
            Arc::new(AtomicUsize::new(0)),
            Arc::new(AtomicBool::new(false)),
        );
        let task = tokio::spawn({
            let (tries, has_lock) = (Arc::clone(&tries), Arc::clone(&has_lock));
            let mutex = redsync.mutex("name").expiry(expiry);
            async move {
                let mut guard = None;
                while guard.is_none() {
                    // Errors are expected: servers are down, or their votes are withheld.
                    guard = mutex.try_lock().await.ok().flatten();
                    tries.fetch_add(1, Ordering::SeqCst);
                    // The pause between two tries.
                    tokio::time::sleep(ms(20)).await;
                }
                has_lock.store(true, Ordering::SeqCst);
            }
        });
        Self {
            tries,
            has_lock,
            task,
        }
    }
}

fn guarded(servers: &[RedisServer]) -> Redsync {
    let builder = Redsync::builder().restart_guard(true);
    builder
        .urls(servers.iter().map(RedisServer::url))
        .build()
        .unwrap()
}

async fn wait_until_repaired(server: &RedisServer, guard: &Guard) {
    let is_there = async {
        while server.get("name").as_deref() != Some(guard.token().as_str()) {
            // The pause between two checks.
            tokio::time::sleep(ms(5)).await;
        }
    };
    soon(is_there).await;
}

/// The result of a rolling restart under a held lock.
struct RollingRestartResult {
    is_valid: bool,
    has_lock: bool,
    tries: usize,
    after_unlock: bool,
}

/// Kills each of three servers in turn and restarts it without its data. Waits until it has the key
/// again before it kills the next.
async fn rolling_restart() -> RollingRestartResult {
    const EXPIRY: Duration = secs(2);
    let servers = servers(3);
    let guard = guarded(&servers)
        .mutex("name")
        .expiry(EXPIRY)
        .timeout_factor(0.25)
        .held()
        .await;
    let rival = Rival::new(&guarded(&servers), EXPIRY);
    for server in &servers {
        wait_until_repaired(server, &guard).await;
    }

    for server in &servers {
        server.kill();
        server.restart();
        wait_until_repaired(server, &guard).await;
        let tries = || rival.tries.load(Ordering::SeqCst);
        let before = tries();
        wait_until("the rival has tried", DEADLINE, || {
            tries() > before + 7 || rival.has_lock.load(Ordering::SeqCst)
        });
    }

    let (is_valid, has_lock) = (guard.is_valid(), rival.has_lock.load(Ordering::SeqCst));
    let tries = rival.tries.load(Ordering::SeqCst);
    guard.unlock().await.unwrap();
    let after_unlock = timeout(DEADLINE, rival.task).await.is_ok();
    RollingRestartResult {
        is_valid,
        has_lock,
        tries,
        after_unlock,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_loses_no_lock_and_admits_no_second_holder() {
    let rolled = rolling_restart().await;

    assert!(rolled.is_valid, "the lock was lost");
    assert!(!rolled.has_lock, "the rival got the lock");
    assert!(
        rolled.tries > 20 && rolled.after_unlock,
        "the rival tried {} times",
        rolled.tries
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_retakes_its_lease_on_a_server_that_was_down_for_an_expiry() {
    let servers = servers(3);
    let redsync = client_for(servers.iter().map(RedisServer::url));
    let guard = redsync
        .mutex("name")
        .expiry(EXPIRY)
        .timeout_factor(0.5)
        .held()
        .await;
    // `lock` returns after two grants, and the guard needs those of the two other servers.
    for server in &servers {
        wait_until_repaired(server, &guard).await;
    }
    servers[1].kill();
    // The length of the outage.
    tokio::time::sleep(EXPIRY).await;

    servers[1].restart();

    wait_until_repaired(&servers[1], &guard).await;
    assert!(guard.is_valid());
}

const HOUR: Duration = secs(3_600);

/// Takes a lock that only the test extends, and kills the first `killed` servers. Returns when the
/// client has noticed that their connections are closed.
async fn lock_and_kill(servers: &[RedisServer], killed: usize) -> (Redsync, Guard) {
    let redsync = connect(servers).await;
    let guard = redsync.mutex("name").expiry(HOUR).renew(false).held().await;
    assert!(redsync.drain(DEADLINE).await);

    for server in &servers[..killed] {
        server.kill();
    }
    redsync.inspect("name").await.unwrap();
    (redsync, guard)
}

/// Starts an extension to two hours, and checks that it waits.
async fn start_waiting_extension(
    guard: Guard,
) -> tokio::task::JoinHandle<Result<(), redsync::Error>> {
    let extending = tokio::spawn(async move {
        guard.extend_by(2 * HOUR).await?;
        assert!(guard.remaining() > HOUR);
        Ok(())
    });

    // Time for several tries.
    tokio::time::sleep(ms(300)).await;
    assert!(!extending.is_finished(), "{:?}", extending.await);
    extending
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extension_outlasts_the_restart_of_a_durable_server() {
    let servers = [RedisServer::builder().persistent().start()];
    let (_redsync, guard) = lock_and_kill(&servers, 1).await;
    let extending = start_waiting_extension(guard).await;

    servers[0].restart();

    extending.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extension_outlasts_the_restart_of_a_majority_and_reaches_the_other_server_once() {
    let servers = [(); 3].map(|()| RedisServer::builder().persistent().start());
    let (_redsync, guard) = lock_and_kill(&servers, 2).await;
    let before = servers[2].command_count("pexpire");
    let extending = start_waiting_extension(guard).await;
    assert_eq!(
        servers[2].command_count("pexpire"),
        before,
        "nothing is sent without a majority"
    );

    servers[0].restart();

    extending.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_extension_waits_for_a_server_that_loads_its_data() {
    let builder = RedisServer::builder().config("enable-debug-command", "yes");
    let is_redis_6 = RedisServer::start()
        .info("server")
        .contains("redis_version:6.");
    let servers = [if is_redis_6 {
        RedisServer::start()
    } else {
        builder.start()
    }];
    let server = &servers[0];
    let (_redsync, guard) = lock_and_kill(&servers, 0).await;
    // Loading takes minutes, until the test removes the delay. The server answers after each key.
    server.command(&[
        "EVAL",
        "for n = 1, 2000 do redis.call('SETRANGE', 'key:' .. n, 1024, n) end",
        "0",
    ]);
    server.command(&["CONFIG", "SET", "rdbcompression", "no"]);
    server.command(&["CONFIG", "SET", "key-load-delay", "50000"]);
    server.command(&[
        "CONFIG",
        "SET",
        "loading-process-events-interval-bytes",
        "1024",
    ]);

    let extended = std::thread::scope(|scope| {
        // Unlike a restart, this keeps the connection open, so the request itself is refused.
        scope.spawn(|| server.command(&["DEBUG", "RELOAD"]));
        wait_until("the server loads its data", DEADLINE, || {
            server.info("persistence").contains("\nloading:1")
        });
        scope.spawn(|| {
            wait_until("the extension is refused", DEADLINE, || {
                server.info("errorstats").contains("LOADING")
            });
            server.command(&["CONFIG", "SET", "key-load-delay", "0"]);
        });
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(guard.extend()))
    });

    extended.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_extension_waits_for_half_of_the_validity_and_for_five_seconds_at_most() {
    for expiry in [secs(4), HOUR] {
        let node = MemoryNode::new();
        let redsync = Redsync::new([node.clone()]).unwrap();
        let guard = redsync
            .mutex("name")
            .expiry(expiry)
            .renew(false)
            .held()
            .await;
        let limit = secs(5).min(guard.remaining() / 2);
        node.set_down(true);
        let began = tokio::time::Instant::now();

        let error = guard.extend().await.unwrap_err();

        let waited = began.elapsed();
        assert_eq!(error.kind(), ErrorKind::NoQuorum);
        assert!(
            (limit.mul_f64(0.9)..=limit).contains(&waited),
            "{waited:?} of {limit:?}"
        );
        assert!(guard.is_valid());
    }
}

#[tokio::test(start_paused = true)]
async fn an_extension_that_one_node_has_applied_is_not_repeated() {
    let nodes = [(); 3].map(|()| MemoryNode::new());
    let redsync = Redsync::new(nodes.clone()).unwrap();
    let guard = redsync.mutex("name").renew(false).held().await;
    // Unlike a server, these nodes show that they are down only when they get a request.
    nodes[0].set_down(true);
    nodes[1].set_down(true);
    let began = tokio::time::Instant::now();

    guard.extend().await.unwrap_err();

    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn extensions_share_one_wait_in_each_outage() {
    let node = MemoryNode::new();
    let redsync = Redsync::new([node.clone()]).unwrap();
    let guard = redsync.mutex("name").renew(false).held().await;

    for _ in 0..2 {
        let before = guard.remaining();
        node.set_down(true);
        for _ in 0..3 {
            guard.extend().await.unwrap_err();
        }

        assert!((before / 2..before * 3 / 4).contains(&guard.remaining()));
        node.set_down(false);
        guard.extend().await.unwrap();
    }
}

#[tokio::test]
async fn an_extension_stops_waiting_on_a_clock_that_stands_still() {
    let clock = DrivenClock::new();
    let node = MemoryNode::with_clock(clock.clone());
    let redsync = client_on(&clock, [node.clone()]);
    let mutex = redsync.mutex("name").expiry(secs(1));
    let guard = mutex.renew(false).held().await;
    node.set_down(true);

    let extended = soon(guard.extend()).await;

    assert_eq!(extended.unwrap_err().kind(), ErrorKind::NoQuorum);
}
