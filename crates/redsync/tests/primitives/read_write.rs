//! Readers hold a lock together, and a writer holds it alone.

use std::env;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::seed::seed;
use crate::support::{
    DEADLINE, Held as _, assert_contains, assert_free, assert_matches, assert_taken, before_expiry,
    cluster, connect, connect_to, patient_builder, soon, wait_for_release, wait_until_empty,
};
use rand::RngExt;
use redsync::node::{MemoryNode, SqliteNode};
use redsync::{Error, Fence, Guard, Redsync};
use redsync_testkit::{RedisServer, ms, secs, servers, temporary_directory, wait_until};
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_release_lets_all_waiting_readers_in() {
    const READERS: usize = 100;
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let (ours, theirs) = (connect(&servers).await, connect(&servers).await);
        // A node that the writer misses would grant the readers leases, and no places.
        let writer = ours.rw_mutex("name").write().fail_fast(false).held().await;
        let (all, mut readers) = (Arc::new(Barrier::new(READERS)), JoinSet::new());
        for number in 0..READERS {
            let mutex = if number % 2 == 0 { &ours } else { &theirs }
                .rw_mutex("name")
                .read();
            let all = Arc::clone(&all);
            readers.spawn(async move {
                let guard = mutex.held().await;
                // Passes only if all hold the lock at once.
                all.wait().await;
                guard.unlock().await.unwrap();
            });
        }
        wait_until("all readers wait", DEADLINE, || {
            servers
                .iter()
                .all(|server| server.waiting("name") == READERS)
        });

        writer.unlock().await.unwrap();

        before_expiry(readers.join_all()).await;
        // Each release returns at a majority, and not all at the same one.
        assert!(ours.drain(DEADLINE).await && theirs.drain(DEADLINE).await);
        assert_free(&ours.rw_mutex("name").write()).await;
    }
}

/// A token says by letters what its holder does. Later versions may have more of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_of_later_versions_hold_a_lock_together() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let writer = redsync.rw_mutex("name").write().held().await;
    let (both, mut readers) = (Arc::new(Barrier::new(2)), JoinSet::new());
    for letters in ["rsx", "Qs"] {
        let token = move || {
            format!(
                "{:040x}.0ms6emw7y{letters}@later",
                rand::rng().random::<u128>()
            )
        };
        let (mutex, both) = (
            redsync.rw_mutex("name").read().token_fn(token),
            Arc::clone(&both),
        );
        readers.spawn(async move {
            let guard = mutex.held().await;
            both.wait().await;
            guard.unlock().await.unwrap();
        });
    }
    wait_until("both readers wait", DEADLINE, || {
        server.waiting("name") == 2
    });

    writer.unlock().await.unwrap();

    before_expiry(readers.join_all()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_hands_a_lock_over_to_readers() {
    let server = cluster();
    let redsync = connect_to(&server).await;
    // A name with its own hash tag has other keys.
    for name in ["name", "{tag}name"] {
        let lock = redsync.rw_mutex(name);
        let writer = lock.write().fenced().held().await;
        let mutex = lock.read().fenced();
        let reader = tokio::spawn(async move { mutex.held().await });
        let end = Instant::now() + DEADLINE;
        while redsync.inspect(name).await.unwrap().waiting() == 0 {
            assert!(Instant::now() < end, "the reader waits");
        }
        writer.unlock().await.unwrap();
        let reader = before_expiry(reader).await.unwrap();
        let other = lock.read().held().await;
        reader.extend().await.unwrap();
        reader.unlock().await.unwrap();
        other.unlock().await.unwrap();
    }
    wait_for_release("only counters are left", || {
        server.keys().iter().all(|key| key.ends_with(":fence"))
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_waits_only_for_the_readers_before_it() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let lock = redsync.rw_mutex("name");
        let first = lock.read().held().await;
        wait_until("all nodes have the reader", DEADLINE, || {
            servers.iter().all(|it| it.get("name").is_some())
        });
        let (write, read) = (lock.write(), lock.read());
        let writer = tokio::spawn(async move { write.held().await });
        wait_until("the writer waits", DEADLINE, || {
            servers.iter().all(|it| it.waiting("name") == 1)
        });

        assert_taken(&lock.read()).await;
        let late = tokio::spawn(async move { read.held().await });
        wait_until("a reader waits", DEADLINE, || {
            servers.iter().all(|it| it.waiting("name") == 2)
        });
        first.unlock().await.unwrap();

        let writer = before_expiry(writer).await.unwrap();
        assert!(!late.is_finished(), "the reader is beside the writer");
        writer.unlock().await.unwrap();
        before_expiry(late).await.unwrap().unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_writer_among_a_stream_of_readers_gets_the_lock() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let mut readers = JoinSet::new();
    for number in 0..4 {
        let mutex = redsync.rw_mutex("name").read();
        readers.spawn(async move {
            // They begin one after the other, so that the lock is never free of readers.
            sleep(ms(number * 10)).await;
            loop {
                let guard = mutex.held().await;
                sleep(ms(40)).await;
                guard.unlock().await.unwrap();
            }
        });
    }
    wait_until("somebody reads", DEADLINE, || server.get("name").is_some());
    for _ in 0..10 {
        let writer = timeout(DEADLINE, redsync.rw_mutex("name").write().lock()).await;
        writer
            .expect("readers do not starve writers")
            .unwrap()
            .unlock()
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_reader_costs_its_own_expiry() {
    const EXPIRY: Duration = secs(2);
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let lock = redsync.rw_mutex("name");
    let died = Instant::now();
    // Nobody renews or releases it.
    lock.read()
        .expiry(EXPIRY)
        .renew(false)
        .held()
        .await
        .into_lease();
    let other = lock.read().expiry(secs(3_600)).held().await;
    // It renews its place too rarely to see by itself that the lease got shorter.
    let write = lock.write().expiry(secs(3_600));
    let writer = tokio::spawn(async move { (write.held().await, Instant::now()) });
    wait_until("the writer waits", DEADLINE, || server.waiting("name") == 1);

    other.unlock().await.unwrap();

    let (_writer, held) = before_expiry(writer).await.unwrap();
    assert!(
        held - died >= EXPIRY,
        "the writer held beside a reader after {:?}",
        held - died
    );
}

#[tokio::test]
async fn a_reader_has_a_larger_fence_than_writers_before_and_a_smaller_one_than_writers_after() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let (ours, theirs) = (connect(&servers).await, connect(&servers).await);
        let mut last = Fence::MIN;
        for _ in 0..5 {
            let writer = ours.rw_mutex("name").write().fenced().held().await;
            assert!(
                last < writer.fence(),
                "the writer's {} is not above {last}",
                writer.fence()
            );
            last = writer.fence();
            writer.unlock().await.unwrap();
            // A reader without a fence leaves the former writer's counter as it is.
            let unfenced = theirs.rw_mutex("name").read().held().await;
            let mut readers = Vec::new();
            for redsync in [&ours, &theirs] {
                let reader = redsync.rw_mutex("name").read().fenced().held().await;
                assert!(
                    last < reader.fence(),
                    "the reader's {} is not above {last}",
                    reader.fence()
                );
                readers.push(reader);
            }
            last = readers.iter().map(Guard::fence).max().unwrap();
            for reader in readers {
                reader.unlock().await.unwrap();
            }
            unfenced.unlock().await.unwrap();
        }
    }
}

#[tokio::test]
async fn readers_exclude_programs_that_use_other_libraries_and_are_excluded_by_them() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let lock = redsync.rw_mutex("name");
    let takes = || {
        !server
            .command(&["SET", "name", "foreign", "NX", "PX", "60000"])
            .is_nil()
    };
    let (one, other) = (lock.read().held().await, lock.read().held().await);
    assert!(!takes(), "two read");
    one.unlock().await.unwrap();
    assert!(!takes(), "one reads");
    other.unlock().await.unwrap();
    wait_until_empty(std::slice::from_ref(&server));

    assert!(takes(), "nobody reads");

    assert_taken(&lock.read()).await;
    assert_eq!(server.get("name").as_deref(), Some("foreign"));
}

#[tokio::test]
async fn an_operator_ends_the_leases_of_all_readers() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let lock = redsync.rw_mutex("name");
    let mutex = lock.read().expiry(secs(2));
    let readers = [
        mutex.fenced().held().await.into(),
        mutex_of(&redsync).held().await,
    ];
    let holder = redsync.inspect("name").await.unwrap().holder().unwrap();
    assert_eq!(holder.to_string(), "readers");

    let stale = lock.write().force_unlock(&holder).await.unwrap();

    let writer = lock.write().fenced().held().await;
    assert!(Some(writer.fence()) >= stale);
    for reader in readers {
        let reader: Guard = reader;
        soon(reader.lost()).await;
    }
    assert!(writer.is_valid());
}

fn mutex_of(redsync: &Redsync) -> redsync::Mutex {
    redsync
        .rw_mutex("name")
        .read()
        .expiry(secs(2))
        .timeout_factor(0.25)
}

#[tokio::test]
async fn a_lease_and_its_mutex_must_both_share_or_neither() {
    let redsync = Redsync::new(MemoryNode::new()).unwrap();
    let lock = redsync.rw_mutex("name");
    let lease = lock.read().held().await.into_lease();
    let refused = lock.write().adopt(&lease).await.unwrap_err();
    assert_contains(&refused, &["it belongs to a reader"]);
    let other = lock.read().held().await;
    redsync.adopt(&lease).await.unwrap().unlock().await.unwrap();
    other.unlock().await.unwrap();

    let text = lease.token().to_string();
    let token_fn = move || text.clone();
    let refused = lock.write().token_fn(token_fn).lock().await.unwrap_err();
    assert_matches!(refused, Error::InvalidOption(_));
    let refused = lock
        .read()
        .token_fn(|| "mine".into())
        .lock()
        .await
        .unwrap_err();
    assert_matches!(refused, Error::InvalidOption(_));

    // What nodes name as the holder is no reader's token.
    let common = redsync::Token::READERS;
    let refused = lock
        .write()
        .token_fn(|| common.into())
        .lock()
        .await
        .unwrap_err();
    assert_contains(&refused, &["all readers"]);
    let refused = redsync::Lease::from_parts("name", common, secs(8)).unwrap_err();
    assert_contains(&refused, &["all readers"]);
}

#[tokio::test]
async fn processes_of_one_machine_read_together_and_write_alone() {
    let directory = temporary_directory();
    let store = || {
        patient_builder()
            .nodes(SqliteNode::new(directory.path().join("locks.db")))
            .build()
            .unwrap()
    };
    let (ours, theirs) = (store(), store());
    let writer = ours.rw_mutex("name").write().held().await;
    let mut readers = JoinSet::new();
    let both = Arc::new(Barrier::new(2));
    for redsync in [&ours, &theirs] {
        let (mutex, both) = (redsync.rw_mutex("name").read(), Arc::clone(&both));
        readers.spawn(async move {
            let guard = mutex.held().await;
            both.wait().await;
            guard.unlock().await.unwrap();
        });
    }
    let end = Instant::now() + DEADLINE;
    while ours.inspect("name").await.unwrap().nodes()[0].queue.len() < 2 {
        assert!(Instant::now() < end, "two readers wait");
        sleep(ms(5)).await;
    }

    writer.unlock().await.unwrap();

    before_expiry(readers.join_all()).await;
    assert_free(&theirs.rw_mutex("name").write()).await;
}

/// When a guard was valid.
#[derive(Clone, Copy, Debug)]
struct Held {
    writes: bool,
    from: Instant,
    until: Instant,
}

/// Many tasks read and write for `REDSYNC_HISTORY_SECONDS`, 3 by default, while a node restarts
/// without its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_writer_holds_beside_anybody() {
    // So few that some find the lock free, and some wait.
    const TASKS: u64 = 9;
    const EXPIRY: Duration = secs(1);
    let seconds = env::var("REDSYNC_HISTORY_SECONDS").map_or(3, |it| it.parse().expect("a number"));
    for nodes in [1, 3] {
        let (seed, _) = seed();
        println!("{nodes} nodes, REDSYNC_SEED={seed}");
        let servers = servers(nodes);
        let redsync: Vec<Redsync> = (0..3).map(|_| guarded(&servers)).collect();
        let (history, end) = (
            Arc::new(Mutex::new(Vec::new())),
            Instant::now() + secs(seconds),
        );
        let (turn, mut tasks) = (Arc::new(AtomicU64::new(seed * 1_000)), JoinSet::new());
        for number in 0..TASKS {
            let lock = redsync[number as usize % redsync.len()].rw_mutex("name");
            let (history, turn) = (Arc::clone(&history), Arc::clone(&turn));
            tasks.spawn(async move {
                // A busy machine needs more time for enough turns.
                while Instant::now() < end
                    || (!is_enough(&history) && Instant::now() < end + DEADLINE)
                {
                    let mut random = random(turn.fetch_add(1, Ordering::Relaxed));
                    let writes = random.random_range(0..4) == 0;
                    let mutex = if writes { lock.write() } else { lock.read() }
                        .expiry(EXPIRY)
                        .timeout_factor(0.25);
                    let mutex =
                        mutex.wait(end.saturating_duration_since(Instant::now()) + EXPIRY * 2);
                    let hold = Duration::from_micros(random.random_range(0..3_000));
                    sleep(Duration::from_micros(random.random_range(0..6_000))).await;
                    let locked = match random.random_range(0..2) {
                        0 => mutex.try_lock().await,
                        _ => mutex.lock().await.map(Some),
                    };
                    // Errors are expected while the only node is away.
                    let Ok(Some(guard)) = locked else { continue };
                    let from = Instant::now();
                    if !guard.is_valid() {
                        continue;
                    }
                    let mut until = from;
                    while until - from < hold {
                        sleep(Duration::from_micros(500)).await;
                        let now = Instant::now();
                        if !guard.is_valid() {
                            break;
                        }
                        until = now;
                    }
                    history.lock().unwrap().push(Held {
                        writes,
                        from,
                        until,
                    });
                    let _ = guard.unlock().await;
                }
            });
        }
        while Instant::now() + EXPIRY * 2 < end {
            // Long enough for some locks in between.
            sleep(EXPIRY / 2).await;
            servers[0].kill();
            servers[0].restart();
            sleep(EXPIRY * 2).await;
        }
        timeout(DEADLINE * 3, tasks.join_all())
            .await
            .expect("everybody gets the lock, or gives up");

        let has_enough = is_enough(&history);
        let mut history = history.lock().unwrap().clone();
        history.sort_by_key(|held| held.from);
        let writers = history.iter().filter(|held| held.writes).count();
        println!(
            "{} held the lock, {writers} of them to write",
            history.len()
        );
        assert!(has_enough, "{writers} writers of {} are few", history.len());
        let (mut writer, mut reader): (Option<Held>, Option<Held>) = (None, None);
        for held in history {
            let beside = [writer, reader.filter(|_| held.writes)];
            let beside = beside
                .into_iter()
                .flatten()
                .find(|former| former.until > held.from);
            assert!(
                beside.is_none(),
                "REDSYNC_SEED={seed}: {held:?} is beside {beside:?}"
            );
            let last = if held.writes {
                &mut writer
            } else {
                &mut reader
            };
            if last.is_none_or(|last| last.until < held.until) {
                *last = Some(held);
            }
        }
    }
}

/// True if so many have held the lock that an overlap would show.
fn is_enough(history: &Mutex<Vec<Held>>) -> bool {
    let history = history.lock().unwrap();
    history.len() > 20 && history.iter().filter(|held| held.writes).count() > 5
}

fn random(seed: u64) -> impl rand::Rng {
    <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(seed)
}

/// Connects with the restart guard, which protects from a node that lost its data.
fn guarded(servers: &[RedisServer]) -> Redsync {
    let builder = patient_builder().restart_guard(true);
    builder
        .urls(servers.iter().map(RedisServer::url))
        .build()
        .unwrap()
}

#[tokio::test]
async fn a_lone_reader_costs_the_server_fifteen_commands() {
    let server = redsync_testkit::RedisServer::start();
    let reader = crate::support::connect_to(&server)
        .await
        .rw_mutex("a")
        .read();
    server.command(&["CONFIG", "RESETSTAT"]);

    reader.held().await.unlock().await.unwrap();

    let statistics = server.info("commandstats");
    let calls = statistics.lines().filter_map(|line| {
        let (command, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        let is_in_script = !command.starts_with("eval") && !command.starts_with("config");
        rest.split(',')
            .next()?
            .parse::<u32>()
            .ok()
            .filter(|_| is_in_script)
    });
    assert_eq!(calls.sum::<u32>(), 15, "{statistics}");
}

#[tokio::test]
async fn a_read_write_lock_and_both_its_sides_have_the_given_name() {
    let lock = Redsync::connect("memory:").await.unwrap().rw_mutex("a");
    assert_eq!(
        [lock.name(), lock.read().name(), lock.write().name()],
        ["a"; 3]
    );
}
