//! The requests of one write share one read of the marker. The network runs in paused time, so it can
//! change the server between any two of them.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use redsync::{Error, Guard, Redsync};
use redsync_testkit::{Client, RedisServer, secs};
use tokio::time::sleep;

use crate::support::network::{Network, simulate};

/// Fewer than fit into one write. The first few callers write their requests at once.
const CALLERS: usize = 20;
const LAST: &str = "19";
const MARKER: &str = "{}:redsync:marker";

#[test]
fn many_tasks_need_few_reads_and_scripts() {
    for (is_fenced, most_scripts) in [(false, 0.1), (true, 0.2)] {
        once_busy(async |network, _, locks| {
            let log = watch(network, |_| None);

            let tasks = (0..64).map(|task| {
                let locks = locks.clone();
                tokio::spawn(async move {
                    for _ in 0..10 {
                        lock(&locks, task, is_fenced).await?.unlock().await?;
                    }
                    Ok::<(), Error>(())
                })
            });
            for task in join_all(tasks).await {
                task.unwrap().unwrap();
            }

            let for_a_pair = |kind| log.count(kind) as f64 / 640.0;
            let (reads, scripts) = (
                for_a_pair("read"),
                for_a_pair("script") + for_a_pair("batch"),
            );
            assert!(
                reads < 0.1 && scripts < most_scripts,
                "{reads} reads, {scripts} scripts"
            );
        });
    }
}

#[test]
fn no_grant_of_a_write_counts_if_the_server_is_flushed_between_two_of_them() {
    once_busy(async |network, server, locks| {
        let log = watch(network, before(server, is_last_set, &["FLUSHALL"]));

        let locked = lock_at_once(locks, 0..CALLERS, false).await;

        log.assert_has(&["set", "set", "read"]);
        assert!(locked[CALLERS - 2..].iter().all(Result::is_err));
    });
}

#[test]
fn no_grant_of_a_write_counts_if_the_primary_is_demoted_between_two_of_them() {
    let successor = RedisServer::builder()
        .config("repl-diskless-sync", "no")
        .start();
    once_busy(async |network, server, locks| {
        let port = successor.port().to_string();
        let mut demote = before(server, is_last_set, &["REPLICAOF", "127.0.0.1", &port]);
        let address = server.address();
        let log = watch(network, move |words| {
            demote(words);
            if is_last_set(words) {
                await_copy(&address);
            }
            None
        });

        let locked = lock_at_once(locks, 0..CALLERS, false).await;

        log.assert_has(&["set", "set", "read"]);
        assert!(locked[CALLERS - 2..].iter().all(Result::is_err));
    });
}

#[test]
fn no_grant_of_a_batch_counts_if_the_server_is_flushed_just_before_it() {
    once_busy(async |network, server, locks| {
        let is_last_batch = |words: &[&str]| kind_of(words) == "batch" && words.contains(&LAST);
        let log = watch(network, before(server, is_last_batch, &["FLUSHALL"]));

        let locked = lock_at_once(locks, 0..CALLERS, true).await;

        log.assert_has(&["batch", "read"]);
        assert!(locked[CALLERS - 1].is_err());
    });
}

#[test]
fn simultaneous_extensions_share_a_read_of_the_marker_and_join_no_batch() {
    once_busy(async |network, _, locks| {
        let guards = lock_at_once(locks, 0..CALLERS, false).await;
        let log = watch(network, |_| None);

        let extended = join_all(guards.iter().flatten().map(Guard::extend)).await;

        assert_eq!(extended.iter().flatten().count(), CALLERS);
        assert_eq!(["batch", "read"].map(|kind| log.count(kind)), [0, 1]);
    });
}

#[test]
fn a_read_that_fails_counts_as_a_changed_marker() {
    once_busy(async |network, server, locks| {
        let mut flush = before(server, is_last_set, &["FLUSHALL"]);
        watch(network, move |words| match kind_of(words) {
            "read" => Some("-BUSY a script runs"),
            _ => flush(words),
        });

        let locked = lock_at_once(locks, 0..CALLERS, false).await;

        assert!(locked[CALLERS - 1].is_err());
    });
}

#[test]
fn after_an_idle_second_no_grant_is_sent_unless_the_marker_s_script_succeeds() {
    for is_fenced in [false, true] {
        once_busy(async |network, _, locks| {
            sleep(secs(1)).await;
            let log = watch(network, |words| match kind_of(words) {
                "marker" => Some("-NOREPLICAS this server has lost its replicas"),
                _ => None,
            });

            let locked = lock_at_once(locks, 0..CALLERS, is_fenced).await;

            assert!(locked.iter().all(Result::is_err));
            assert_eq!(["set", "batch"].map(|kind| log.count(kind)), [0, 0]);
        });
    }
}

/// Runs `test` with a guarded client whose first pause is over, and which has used batches.
fn once_busy(test: impl AsyncFnOnce(&Network, &RedisServer, &Redsync)) {
    let server = RedisServer::start();
    let url = server.url() + "?failover=on";
    simulate(async |network| {
        network.client(&url).inspect("name").await.unwrap();
        server.age_markers();
        let builder = network.builder().expiry(secs(600)).max_expiry(secs(600));
        let locks = builder.urls(&url).build().unwrap();
        for is_fenced in [false, true, true] {
            let guards = lock_at_once(&locks, 100..100 + CALLERS, is_fenced).await;
            join_all(guards.into_iter().map(|guard| guard.unwrap().unlock())).await;
        }

        test(network, &server, &locks).await;
    });
}

async fn lock_at_once(
    locks: &Redsync,
    names: Range<usize>,
    is_fenced: bool,
) -> Vec<Result<Guard, Error>> {
    join_all(names.map(|name| lock(locks, name, is_fenced))).await
}

async fn lock(locks: &Redsync, name: usize, is_fenced: bool) -> Result<Guard, Error> {
    let mutex = locks.mutex(name.to_string());
    if is_fenced {
        mutex.fenced().lock_now().await.map(Guard::from)
    } else {
        mutex.lock_now().await
    }
}

fn is_last_set(words: &[&str]) -> bool {
    words.starts_with(&["SET", LAST])
}

/// Returns an interceptor that sends `command` to `server` before each request that `is_chosen`.
fn before(
    server: &RedisServer,
    is_chosen: fn(&[&str]) -> bool,
    command: &[&str],
) -> impl FnMut(&[&str]) -> Option<&'static str> + Send + use<> {
    let mut client = Client::connect(server.address()).unwrap();
    let command: Vec<String> = command.iter().map(ToString::to_string).collect();
    move |words| {
        if is_chosen(words) {
            let command: Vec<&str> = command.iter().map(String::as_str).collect();
            client.ask(&command).unwrap();
        }
        None
    }
}

/// Waits until the replica at `address` has the data of its new primary.
fn await_copy(address: &str) {
    let mut client = Client::connect(address).unwrap();
    redsync_testkit::wait_until("the copy is complete", secs(60), || {
        let info = client.ask(&["INFO", "replication"]).unwrap();
        info.text().contains("master_link_status:up")
    });
}

/// The [kind](kind_of) of each request so far.
struct Log(Arc<Mutex<Vec<&'static str>>>);

impl Log {
    fn count(&self, kind: &str) -> usize {
        self.0
            .lock()
            .unwrap()
            .iter()
            .filter(|it| **it == kind)
            .count()
    }

    #[track_caller]
    fn assert_has(&self, series: &[&str]) {
        let log = self.0.lock().unwrap();
        assert!(log.windows(series.len()).any(|it| it == series), "{log:?}");
    }
}

fn watch(
    network: &Network,
    mut intercept: impl FnMut(&[&str]) -> Option<&'static str> + Send + 'static,
) -> Log {
    let log = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&log);
    network.intercept(move |words| {
        shared.lock().unwrap().push(kind_of(words));
        intercept(words)
    });
    Log(log)
}

fn kind_of(words: &[&str]) -> &'static str {
    match words {
        ["SET", ..] => "set",
        ["GET", MARKER] => "read",
        ["EVAL", _, _, MARKER, ..] => "marker",
        // Only a batch has the letter for a fenced lock, or for an extension.
        ["EVALSHA", ..] if words.contains(&"f") || words.contains(&"e") => "batch",
        ["EVAL" | "EVALSHA", ..] => "script",
        _ => "other",
    }
}
