//! 32 processes use each kind of lock, while a node crashes and restarts each second. The kernel's file locks are the witness: who
//! holds a lock of redsync also locks a file, and fails if another process has it.
//!
//! `REDSYNC_HISTORY_SECONDS` sets the duration for each kind of lock on one, three and five nodes. Default: 1 s on three nodes.

use std::env;
use std::error::Error;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::path::Path;
use std::process::{self, Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::{DEADLINE, over};
use redsync::{Fence, LockOptions, Redsync};
use redsync_testkit::RedisServer;
use tempfile::TempDir;
use tokio::time::sleep;

const PROCESSES: usize = 32;

/// The kinds of locks.
const KINDS: [&str; 6] = ["mutex", "lock_all", "rw_mutex", "semaphore", "election", "once"];

#[test]
fn under_restarts_each_kind_of_lock_keeps_its_promise() {
    let seconds = env::var("REDSYNC_HISTORY_SECONDS").ok().map(|seconds| seconds.parse().unwrap());
    let numbers: &[usize] = if seconds.is_some() { &[1, 3, 5] } else { &[3] };
    let seconds = seconds.unwrap_or(1);
    for kind in KINDS {
        thread::scope(|scope| {
            for &nodes in numbers {
                scope.spawn(move || {
                    let uses = history(kind, nodes, Duration::from_secs(seconds));
                    println!("{kind} on {nodes} nodes: {uses} uses in {seconds} s");
                });
            }
        });
    }
}

/// Returns how often the processes held locks.
fn history(kind: &str, nodes: usize, time: Duration) -> usize {
    // Without `fsync`, a killed server loses nothing, because the kernel has its data.
    let servers: Vec<RedisServer> =
        (0..nodes).map(|_| RedisServer::builder().persistent().config("appendfsync", "no").start()).collect();
    let urls = servers.iter().map(RedisServer::url).collect::<Vec<_>>().join(" ");
    let directory = TempDir::new().unwrap();
    let mut workers: Vec<Worker> = (0..redsync_testkit::repetitions(8, PROCESSES))
        .map(|_| Worker::start(kind, directory.path(), &urls))
        .collect();
    let began = Instant::now();
    for number in 0.. {
        thread::sleep(Duration::from_millis(900));
        // On a busy machine, the processes need longer to start.
        let is_used = directory.path().join("used").exists();
        if began.elapsed() >= time && (is_used || began.elapsed() >= time + DEADLINE) {
            break;
        }
        let server = &servers[number % nodes];
        server.kill();
        // The time for which the server is down.
        thread::sleep(Duration::from_millis(100));
        server.restart();
    }
    fs::write(directory.path().join("over"), "").unwrap();
    let uses = workers.iter_mut().map(|worker| worker.uses(directory.path())).sum();
    assert!(uses > 0, "{kind} on {nodes} nodes: no process got a lock");
    if kind == "once" {
        let done = fs::read_to_string(directory.path().join("done")).unwrap();
        let mut periods: Vec<&str> = done.lines().collect();
        periods.sort_unstable();
        periods.dedup();
        assert_eq!(periods.len(), done.lines().count(), "a job ran twice in a period: {done}");
    }
    uses
}

/// This program again, which runs only the test `worker`.
struct Worker(Child);

impl Worker {
    fn start(kind: &str, directory: &Path, urls: &str) -> Self {
        let child = Command::new(env::current_exe().unwrap())
            .args(["--exact", "histories::worker", "--ignored", "--nocapture", "--test-threads=1"])
            .envs([("KIND", kind), ("URLS", urls)])
            .current_dir(directory)
            .stdout(Stdio::null())
            .spawn();
        Self(child.unwrap())
    }

    /// Waits for its end, and returns how often it held a lock.
    fn uses(&mut self, directory: &Path) -> usize {
        let status = self.0.wait().unwrap();
        assert!(status.success(), "a process failed; its message is above");
        fs::read_to_string(directory.join(format!("uses-{}", self.0.id()))).unwrap().parse().unwrap()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Both calls fail if the process has been reaped.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "the processes of the other test, which starts them"]
fn worker() {
    let (Ok(kind), Ok(urls)) = (env::var("KIND"), env::var("URLS")) else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let uses = runtime.block_on(async {
        let redsync = over(urls.split(' ').map(str::to_owned));
        let mut uses = 0;
        while !Path::new("over").exists() {
            // It fails if a node was down at the wrong moment.
            if use_lock(&kind, &redsync).await.is_ok() {
                uses += 1;
                if uses == 1 {
                    fs::write("used", "").unwrap();
                }
            }
        }
        redsync.drain(Duration::from_secs(2)).await;
        uses
    });
    fs::write(format!("uses-{}", process::id()), uses.to_string()).unwrap();
}

/// Holds locks of this kind once, with the witness.
async fn use_lock(kind: &str, redsync: &Redsync) -> Result<(), Box<dyn Error>> {
    let options = LockOptions::new().expiry(Duration::from_secs(3));
    match kind {
        "mutex" => {
            let guard = redsync.mutex("name").with(options).fenced().lock().await?;
            guard.run(witness("name", Some(guard.fence()))).await?;
            guard.unlock().await?;
        }
        "lock_all" => {
            let first = rand::random_range(0..4);
            let names =
                [first, (first + rand::random_range(1..4)) % 4].map(|number| format!("name-{number}"));
            let guards = redsync.lock_all(&names).with(options).lock().await?;
            guards.run(async { tokio::join!(witness(&names[0], None), witness(&names[1], None)) }).await?;
            guards.unlock().await?;
        }
        "rw_mutex" => {
            let is_reader = rand::random_range(0..4) > 0;
            let lock = redsync.rw_mutex("name");
            let mutex = if is_reader { lock.read() } else { lock.write() };
            let guard = mutex.with(options).fenced().lock().await?;
            match is_reader {
                true => guard.run(reader_witness("name", guard.fence())).await?,
                false => guard.run(witness("name", Some(guard.fence()))).await?,
            }
            guard.unlock().await?;
        }
        "semaphore" => {
            let permit = redsync.semaphore("name", 3).with(options).acquire().await?;
            assert!(permit.slot() < 3);
            permit.run(witness(&format!("slot-{}", permit.slot()), None)).await?;
            permit.release().await?;
        }
        "election" => {
            let leadership = redsync.election("name").with(options).campaign().await?;
            leadership.run(witness("name", Some(leadership.term()))).await?;
            leadership.resign().await?;
        }
        "once" => match redsync.once("name", Duration::from_secs(1)).with(options).begin().await? {
            Some(turn) => {
                turn.run(witness("name", None)).await?;
                let mut done = File::options().create(true).append(true).open("done")?;
                writeln!(done, "{}", turn.scheduled().as_secs())?;
                turn.finish().await?;
            }
            None => {
                sleep(Duration::from_millis(20)).await;
                return Err("the job is done".into());
            }
        },
        _ => panic!("{kind:?} is no kind of lock"),
    }
    Ok(())
}

/// Shares the lock of the file `name` for a moment. Fails if a writer has it, or if an earlier one had the same fence or a larger one.
async fn reader_witness(name: &str, fence: Fence) {
    let mut file = File::options().create(true).truncate(false).read(true).write(true).open(name).unwrap();
    file.try_lock_shared().expect("a writer holds the lock beside a reader");
    let mut last = String::new();
    file.read_to_string(&mut last).unwrap();
    assert!(last.parse().unwrap_or(0) < fence.as_u64(), "the reader's {fence} follows the writer's {last}");
    sleep(Duration::from_micros(rand::random_range(0..3_000))).await;
}

/// Locks the file `name` for a moment. Fails if another process has it, or if an earlier one had the same fence or a larger one.
async fn witness(name: &str, fence: Option<Fence>) {
    let mut file = File::options().create(true).truncate(false).read(true).write(true).open(name).unwrap();
    file.try_lock().expect("another process holds the same lock");
    if let Some(fence) = fence {
        let mut last = String::new();
        file.read_to_string(&mut last).unwrap();
        assert!(last.parse().unwrap_or(0) < fence.as_u64(), "{fence} follows {last}");
        // Later fences have at least as many digits.
        file.rewind().unwrap();
        write!(file, "{fence}").unwrap();
    }
    sleep(Duration::from_micros(rand::random_range(0..3_000))).await;
}
