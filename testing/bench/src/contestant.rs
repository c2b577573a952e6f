//! The lock libraries that the benchmark measures, and the baseline.

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use redsync::{Redsync, blocking, go};
use redsync_testkit::RedisServer;
use rslock::LockManager;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::bare::{Bare, BareBlocking, BareCluster};
use crate::driver::Driver;
use crate::load::{Load, Round, cpu_time};
use crate::rounds::{RatioColumns, TO_GO, TO_RSLOCK};

/// A client that locks and unlocks, with a name for the table.
pub(crate) struct Contestant {
    name: String,
    client: Client,
}

#[derive(Clone)]
enum Client {
    Redsync(Redsync),
    Run(Redsync),
    Dropped(Redsync),
    Fenced(Redsync),
    NewNames(Redsync),
    Go(go::Redsync),
    Blocking(blocking::Redsync),
    Rslock(LockManager),
    Bare(Bare),
    BareBlocking(BareBlocking),
    BareCluster(BareCluster),
    Driver(Driver),
}

impl Contestant {
    /// redsync by `lock` and `unlock`.
    pub(crate) fn redsync(name: &str, redsync: &Redsync) -> Self {
        Self {
            name: name.into(),
            client: Client::Redsync(redsync.clone()),
        }
    }

    /// redsync by `Mutex::run`.
    pub(crate) fn run(redsync: &Redsync) -> Self {
        Self {
            name: "redsync".into(),
            client: Client::Run(redsync.clone()),
        }
    }

    /// redsync with a guard that is dropped, so that the caller does not wait for the release.
    pub(crate) fn dropped(redsync: &Redsync) -> Self {
        Self {
            name: "dropped guard".into(),
            client: Client::Dropped(redsync.clone()),
        }
    }

    pub(crate) fn fenced(name: &str, redsync: &Redsync) -> Self {
        Self {
            name: name.into(),
            client: Client::Fenced(redsync.clone()),
        }
    }

    /// redsync with a new name for each pair. No two names are equal up to their last colon.
    pub(crate) fn new_names(name: &str, redsync: &Redsync) -> Self {
        Self {
            name: name.into(),
            client: Client::NewNames(redsync.clone()),
        }
    }

    /// redsync by the interface of Go's package.
    pub(crate) fn go(urls: &[String]) -> Result<Self, go::Error> {
        Ok(Self {
            name: "redsync::go".into(),
            client: Client::Go(go::Redsync::new(urls)?),
        })
    }

    /// redsync by the blocking `Mutex::run`, with a thread for each task.
    pub(crate) fn blocking(urls: &[String]) -> Result<Self, redsync::Error> {
        Ok(Self {
            name: "blocking".into(),
            client: Client::Blocking(blocking::Redsync::connect(urls)?),
        })
    }

    /// The crate rslock.
    pub(crate) fn rslock(urls: &[String]) -> Self {
        Self {
            name: "rslock".into(),
            client: Client::Rslock(rslock_manager(urls)),
        }
    }

    /// The baseline: redsync's commands through the bare redis crate.
    pub(crate) async fn floor(urls: &[String]) -> redis::RedisResult<Self> {
        Ok(Self {
            name: "floor".into(),
            client: Client::Bare(Bare::connect(urls).await?),
        })
    }

    /// The baseline of the blocking interface, for up to so many `threads`.
    pub(crate) fn plain(urls: &[String], threads: usize) -> redis::RedisResult<Self> {
        Ok(Self {
            name: "plain connection".into(),
            client: Client::BareBlocking(BareBlocking::connect(urls, threads)?),
        })
    }

    /// rslock and the baseline, each with its client for clusters.
    pub(crate) async fn on_cluster(members: &[String]) -> redis::RedisResult<[Self; 2]> {
        let rslock = Self {
            name: "rslock".into(),
            client: Client::Rslock(LockManager::new_cluster(members.to_vec())?),
        };
        let floor = Self {
            name: "floor".into(),
            client: Client::BareCluster(BareCluster::connect(members).await?),
        };
        Ok([rslock, floor])
    }

    /// A library of another language.
    pub(crate) fn driver(name: &str, driver: Driver) -> Self {
        Self {
            name: name.into(),
            client: Client::Driver(driver),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the columns for ratios to this contestant, if it is a library that redsync replaces.
    pub(crate) fn rival_columns(&self) -> Option<RatioColumns> {
        match self.name.as_str() {
            "rslock" => Some(TO_RSLOCK),
            "go:redsync" => Some(TO_GO),
            _ => None,
        }
    }

    pub(crate) async fn round(&self, load: Load) -> Result<Round, Box<dyn Error>> {
        if let Client::Driver(driver) = &self.client {
            return driver.round(load);
        }
        let (begun, spent) = (Instant::now(), cpu_time());
        let running = (0..load.tasks).map(|task| {
            let prefix = self.name.clone();
            let names = load
                .names_of(task)
                .map(move |number| format!("{prefix}:{number}"));
            self.client.clone().spawn(task, names, begun + load.length)
        });
        let tasks = join_all(running).await;
        // Releases and late replies in the background count for this round, and must not slow down
        // the next one.
        if let Client::Run(redsync) | Client::Dropped(redsync) = &self.client
            && !redsync.drain(EXPIRY).await
        {
            return Err(format!("{}: the background releases did not finish", self.name).into());
        }
        let (took, used) = (begun.elapsed(), cpu_time() - spent);
        let (mut times, mut failures) = (Vec::new(), Vec::new());
        for task in tasks {
            for pair in task? {
                match pair {
                    Ok(took) => times.push(took),
                    Err(error) => failures.push(error),
                }
            }
        }
        if times.is_empty() {
            return Err(format!("{}: no pair succeeded: {:?}", self.name, failures.first()).into());
        }
        times.sort_unstable();
        let pairs = times.len() as f64;
        let quantile = |share: f64| times[(share * (pairs - 1.0)) as usize].as_secs_f64() * 1e6;
        Ok(Round {
            pairs_per_second: pairs / took.as_secs_f64(),
            p50_us: quantile(0.5),
            p99_us: quantile(0.99),
            cpu_us: used.as_secs_f64() * 1e6 / pairs,
            failed: failures.len(),
        })
    }
}

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

impl Client {
    /// Starts a task that [repeats](Self::repeat) pairs. A blocking client gets a thread.
    fn spawn(
        self,
        task: usize,
        names: impl Iterator<Item = String> + Send + 'static,
        end: Instant,
    ) -> JoinHandle<Vec<Outcome<Duration>>> {
        let blocks = matches!(self, Self::Blocking(_) | Self::BareBlocking(_));
        let pairs = self.repeat(task, names, end);
        match blocks {
            true => tokio::task::spawn_blocking(|| Handle::current().block_on(pairs)),
            false => tokio::spawn(pairs),
        }
    }

    /// Locks and unlocks the names, one after the other, until `end`. Returns the time of each
    /// pair.
    async fn repeat(
        self,
        task: usize,
        names: impl Iterator<Item = String>,
        end: Instant,
    ) -> Vec<Outcome<Duration>> {
        let (mut pairs, mut begun) = (Vec::new(), Instant::now());
        for name in names {
            let outcome = self.pair(task, &name).await;
            let now = Instant::now();
            pairs.push(outcome.map(|()| now - begun));
            begun = now;
            if now >= end {
                break;
            }
        }
        pairs
    }

    async fn pair(&self, task: usize, name: &str) -> Outcome<()> {
        match self {
            Self::Redsync(redsync) => redsync.mutex(name).lock().await?.unlock().await?,
            Self::Run(redsync) => redsync.mutex(name).run(async {}).await?,
            Self::Dropped(redsync) => drop(redsync.mutex(name).lock().await?),
            Self::Fenced(redsync) => redsync.mutex(name).fenced().lock().await?.unlock().await?,
            Self::NewNames(redsync) => {
                static NEXT: AtomicU64 = AtomicU64::new(0);
                let name = format!("user:{}:cart", NEXT.fetch_add(1, Ordering::Relaxed));
                redsync.mutex(name).lock().await?.unlock().await?;
            }
            Self::Go(redsync) => {
                let mut mutex = redsync.new_mutex(name, []);
                mutex.lock().await?;
                mutex.unlock().await?;
            }
            Self::Blocking(redsync) => redsync.mutex(name).run(|_| ())?,
            Self::Rslock(manager) => {
                let lock = manager.acquire_no_guard(name.as_bytes(), EXPIRY).await?;
                manager.unlock(&lock).await;
            }
            Self::Bare(bare) => bare.pair(name).await?,
            Self::BareBlocking(bare) => bare.pair(task, name)?,
            Self::BareCluster(bare) => bare.pair(name).await?,
            Self::Driver(_) => return Err("a driver has its own tasks".into()),
        }
        Ok(())
    }
}

/// Creates a user with all keys and commands, and the ACL rule `channels`. Returns `urls` with its
/// login.
pub(crate) fn named_user(servers: &[RedisServer], urls: &[String], channels: &str) -> Vec<String> {
    for server in servers {
        server.command(&[
            "ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", channels,
        ]);
    }
    urls.iter()
        .map(|url| url.replace("://", "://app:secret@"))
        .collect()
}

/// A manager for one client, like `Redsync`.
pub(crate) fn rslock_manager(urls: &[String]) -> LockManager {
    let mut manager = LockManager::new(urls.to_vec());
    // `acquire` gives up after three tries by default, and the caller then calls it again.
    manager.set_retry(3, Duration::from_millis(200));
    manager
}

/// redsync's default, for all libraries.
pub(crate) const EXPIRY: Duration = Duration::from_secs(8);

#[cfg(test)]
mod tests {
    use super::*;

    /// The other libraries are in `testing/interop`. Only this crate depends on rslock.
    #[tokio::test]
    async fn redsync_calls_the_values_of_rslock_locks() {
        let server = RedisServer::start();
        let manager = rslock_manager(&[server.url()]);
        let redsync = Redsync::connect(server.url()).await.unwrap();

        for name in (0..50).map(|number| number.to_string()) {
            let _lock = manager.lock(name.as_bytes(), 10 * EXPIRY).await.unwrap();

            let refusal = redsync.mutex(&name).lock_now().await.unwrap_err();
            let holder = redsync.inspect(&name).await.unwrap().holder().unwrap();

            assert!(!refusal.to_string().contains("no lock"), "{refusal}");
            assert!(!holder.seems_no_lock(), "{holder:?}");
        }
    }
}
