//! 32 processes use each kind of lock, while a node crashes and restarts each second. Each process
//! notes when it held which lock, by the clock that all processes share. The test then checks the
//! whole history.
//!
//! A use counts only if the lock was still valid after the work. So a process that stalls beyond
//! its expiry fails no test.
//!
//! `REDSYNC_HISTORY_SECONDS` sets the duration for each kind of lock on one, three and five nodes.
//! Default: 1 s on three nodes.

use std::collections::HashMap;
use std::env;
use std::error::Error;
use std::fs::{self};
use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::support::runtimes::current_thread;
use crate::support::{DEADLINE, client_for};
use redsync::clock::{Clock, SystemClock};
use redsync::{Fence, LockOptions, Redsync};
use redsync_testkit::{
    ChildTest, RedisServer, child_test, ms, secs, temporary_directory, wait_until,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const PROCESSES: usize = 32;

/// The kinds of locks.
const KINDS: [&str; 6] = [
    "mutex",
    "lock_all",
    "rw_mutex",
    "semaphore",
    "election",
    "once",
];

/// The period of the job of the kind `once`.
const PERIOD: Duration = secs(1);

#[test]
fn under_restarts_each_kind_of_lock_keeps_its_promise() {
    let seconds = env::var("REDSYNC_HISTORY_SECONDS")
        .ok()
        .map(|seconds| seconds.parse().unwrap());
    let numbers: &[usize] = if seconds.is_some() { &[1, 3, 5] } else { &[3] };
    let seconds = seconds.unwrap_or(1);
    for kind in KINDS {
        thread::scope(|scope| {
            for &nodes in numbers {
                scope.spawn(move || {
                    let uses = history(kind, nodes, secs(seconds));
                    println!(
                        "{kind} on {nodes} nodes: {} uses in {seconds} s",
                        uses.len()
                    );
                    assert!(
                        !uses.is_empty(),
                        "{kind} on {nodes} nodes: no process got a lock"
                    );
                    check(uses);
                });
            }
        });
    }
}

/// A time during which a process held a lock. Times are nanoseconds of [`SystemClock`].
#[derive(Debug, Deserialize, Serialize)]
struct HoldInterval {
    name: String,
    held: Range<u64>,
    is_reader: bool,
    fence: Option<u64>,
    /// When the caller of a job arrived, if it has recorded its run.
    arrived: Option<u64>,
}

impl HoldInterval {
    fn exclusive(name: &str, held: Range<u64>, fence: Option<Fence>) -> Self {
        let fence = fence.map(|fence| fence.as_u64());
        Self {
            name: name.to_owned(),
            held,
            is_reader: false,
            fence,
            arrived: None,
        }
    }
}

/// Compares each use with the earlier ones of the same lock.
fn check(mut uses: Vec<HoldInterval>) {
    uses.sort_by_key(|it| it.held.start);
    let (mut last_writers, mut last_to_end) = (
        HashMap::<&str, &HoldInterval>::new(),
        HashMap::<&str, &HoldInterval>::new(),
    );
    for this in &uses {
        if let Some(writer) = last_writers.get(&*this.name) {
            assert!(
                writer.held.end <= this.held.start,
                "two holders: {writer:?} and {this:?}"
            );
            assert!(
                this.fence.is_none() || writer.fence < this.fence,
                "{this:?} follows {writer:?}"
            );
            // A job is due after two thirds of a period at the earliest. `Turn::scheduled` proves
            // nothing: two runs may share it.
            let gap = writer
                .arrived
                .map(|arrived| Duration::from_nanos(this.held.start - arrived));
            assert!(
                gap.is_none_or(|gap| gap > PERIOD * 2 / 3),
                "a job ran twice: {writer:?} and {this:?}"
            );
        }
        if !this.is_reader {
            if let Some(other) = last_to_end.get(&*this.name) {
                assert!(
                    other.held.end <= this.held.start,
                    "two holders: {other:?} and {this:?}"
                );
            }
            last_writers.insert(&this.name, this);
        }
        let last = last_to_end.entry(&this.name).or_insert(this);
        if last.held.end < this.held.end {
            *last = this;
        }
    }
}

/// Lets processes use locks of this kind for `time`, while nodes restart.
fn history(kind: &str, nodes: usize, time: Duration) -> Vec<HoldInterval> {
    // Without `fsync`, a killed server loses nothing, because the kernel has its data.
    let servers: Vec<RedisServer> = (0..nodes)
        .map(|_| {
            RedisServer::builder()
                .persistent()
                .config("appendfsync", "no")
                .start()
        })
        .collect();
    let urls = servers
        .iter()
        .map(RedisServer::url)
        .collect::<Vec<_>>()
        .join(" ");
    let directory = temporary_directory();
    let mut worker = child_test(module_path!(), "worker");
    worker.envs([("KIND", kind), ("URLS", &urls)]);
    let mut workers: Vec<_> = (0..redsync_testkit::repetitions(8, PROCESSES))
        .map(|_| ChildTest::start(worker.current_dir(&directory)))
        .collect();
    let used = directory.path().join("used");
    wait_until("a process gets a lock", 3 * DEADLINE, || used.exists());
    // Each node restarts at least once, however slow the machine is.
    let restarts = nodes.max(time.as_secs() as usize);
    for number in 0..restarts {
        let server = &servers[number % nodes];
        server.kill();
        // The time for which the server is down.
        thread::sleep(ms(100));
        server.restart();
        thread::sleep(time / restarts as u32 * 9 / 10);
    }
    fs::write(directory.path().join("over"), "").unwrap();
    let uses = |worker: &mut ChildTest| -> Vec<HoldInterval> {
        let output = worker.passes();
        let report = output.lines().find(|line| line.starts_with('['));
        serde_json::from_str(report.unwrap()).unwrap()
    };
    workers.iter_mut().flat_map(uses).collect()
}

#[test]
#[ignore = "the processes of the other test, which starts them"]
fn worker() {
    let (Ok(kind), Ok(urls)) = (env::var("KIND"), env::var("URLS")) else {
        return;
    };
    let runtime = current_thread();
    let mut uses = Vec::new();
    runtime.block_on(async {
        let redsync = client_for(urls.split(' ').map(str::to_owned));
        while !Path::new("over").exists() {
            let is_first = uses.is_empty();
            // It fails if a node was down at the wrong moment.
            let _ = use_lock(&kind, &redsync, &mut uses).await;
            if is_first && !uses.is_empty() {
                fs::write("used", "").unwrap();
            }
        }
        redsync.drain(secs(2)).await;
    });
    println!("{}", serde_json::to_string(&uses).unwrap());
}

/// Holds locks of this kind once, and adds that to `uses`.
async fn use_lock(
    kind: &str,
    redsync: &Redsync,
    uses: &mut Vec<HoldInterval>,
) -> Result<(), Box<dyn Error>> {
    let options = LockOptions::new().expiry(secs(3));
    match kind {
        "mutex" => {
            let guard = redsync.mutex("name").with(options).fenced().lock().await?;
            uses.push(HoldInterval::exclusive(
                "name",
                guard.run(work()).await?,
                Some(guard.fence()),
            ));
            guard.unlock().await?;
        }
        "lock_all" => {
            let first = rand::random_range(0..4);
            let names = [first, (first + rand::random_range(1..4)) % 4]
                .map(|number| format!("name-{number}"));
            let guards = redsync.lock_all(&names).with(options).lock().await?;
            let held = guards.run(work()).await?;
            uses.extend(
                names
                    .iter()
                    .map(|name| HoldInterval::exclusive(name, held.clone(), None)),
            );
            guards.unlock().await?;
        }
        "rw_mutex" => {
            let is_reader = rand::random_range(0..4) > 0;
            let lock = redsync.rw_mutex("name");
            let mutex = if is_reader { lock.read() } else { lock.write() };
            let guard = mutex.with(options).fenced().lock().await?;
            let held = guard.run(work()).await?;
            uses.push(HoldInterval {
                is_reader,
                ..HoldInterval::exclusive("name", held, Some(guard.fence()))
            });
            guard.unlock().await?;
        }
        "semaphore" => {
            let permit = redsync.semaphore("name", 3).with(options).acquire().await?;
            assert!(permit.slot() < 3);
            uses.push(HoldInterval::exclusive(
                &format!("slot-{}", permit.slot()),
                permit.run(work()).await?,
                None,
            ));
            permit.release().await?;
        }
        "election" => {
            let leadership = redsync.election("name").with(options).campaign().await?;
            uses.push(HoldInterval::exclusive(
                "name",
                leadership.run(work()).await?,
                Some(leadership.term()),
            ));
            leadership.resign().await?;
        }
        "once" => {
            let arrived = now();
            let Some(turn) = redsync.once("name", PERIOD).with(options).begin().await? else {
                // Leaves the processors to other tests until the job is due.
                sleep(ms(20)).await;
                return Ok(());
            };
            let held = turn.run(work()).await?;
            // The next caller may repeat a run that was not recorded.
            let arrived = turn.finish().await.is_ok().then_some(arrived);
            uses.push(HoldInterval {
                arrived,
                ..HoldInterval::exclusive("name", held, None)
            });
        }
        _ => panic!("{kind:?} is no kind of lock"),
    }
    Ok(())
}

/// Takes a moment, and returns when it began and ended.
async fn work() -> Range<u64> {
    let began = now();
    sleep(Duration::from_micros(rand::random_range(0..3_000))).await;
    began..now()
}

fn now() -> u64 {
    SystemClock.now().as_nanos()
}
