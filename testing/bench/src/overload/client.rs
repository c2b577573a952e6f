//! One call of each library: take the lock, do the work, release the lock.

use std::error::Error;
use std::time::Duration;

use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redsync::{ErrorKind, Redsync, Wait};
use rslock::LockManager;
use tokio::time::{Instant, sleep, sleep_until};

use super::scenario::{Library, Primitive, Scenario, Store};
use crate::contestant::EXPIRY;

/// A client with its own connections.
pub(super) enum Client {
    Redsync(Redsync, Scenario),
    Rslock(LockManager),
    SetNx(SetNx),
}

/// What a caller asks for.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) name: &'a str,
    pub(super) is_reader: bool,
    /// The longest wait for the lock.
    pub(super) limit: Option<Duration>,
}

/// Why a call was not served.
pub(super) enum Failure {
    /// The caller reached its limit, or was cancelled.
    GaveUp,
    Error(String),
}

impl Client {
    /// Connects, loads the scripts and subscribes, so that the first calls are not slower.
    pub(super) async fn connect(
        scenario: Scenario,
        urls: &[String],
        slowdown: u32,
    ) -> Result<Self, Box<dyn Error>> {
        let client = match scenario.library {
            Library::Redsync => {
                let mut builder = Redsync::builder()
                    .urls(urls)
                    .confirm_grants(scenario.confirms_grants);
                if matches!(
                    scenario.store,
                    Store::Redis | Store::Cautious | Store::Durable
                ) {
                    // The guard would delay each cell, because its servers have just started.
                    builder = builder.restart_guard(false);
                }
                Self::Redsync(builder.connect().await?, scenario)
            }
            Library::Rslock => {
                // rslock has no time limit, and cancelling it can leave the key behind. So it makes
                // single tries, and `run` pauses between them.
                let mut manager = LockManager::new(urls.to_vec());
                manager.set_retry(1, Duration::ZERO);
                Self::Rslock(manager)
            }
            Library::SetNx => Self::SetNx(SetNx::connect(urls).await?),
        };

        // One of the two calls has to wait. The limit outlasts a restart guard.
        let name = format!("warm-up:{}", rand::random::<u64>());
        let request = Request {
            name: &name,
            is_reader: false,
            limit: Some(Duration::from_secs(60)),
        };
        let calls = (0..2)
            .map(|_| client.run(request, slowdown, async { sleep(WARM_UP * slowdown).await }));
        for result in join_all(calls).await {
            match result {
                Ok(()) => {}
                Err(Failure::GaveUp) => return Err("a new client did not get a free lock".into()),
                Err(Failure::Error(error)) => return Err(error.into()),
            }
        }
        Ok(client)
    }

    /// Does `work` under the lock. `slowdown` multiplies the pauses of the clients that poll.
    pub(super) async fn run(
        &self,
        request: Request<'_>,
        slowdown: u32,
        work: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let Request {
            name,
            is_reader,
            limit,
        } = request;
        let deadline = limit.map(|limit| Instant::now() + limit);

        match self {
            Self::Redsync(redsync, scenario) => {
                let wait = limit.map_or_else(Wait::forever, Wait::up_to);
                let result = match scenario.primitive {
                    Primitive::Mutex => redsync.mutex(name).wait(wait).run(work).await,
                    Primitive::Semaphore => {
                        redsync
                            .semaphore(name, scenario.slots())
                            .wait(wait)
                            .run(work)
                            .await
                    }
                    Primitive::ReadWrite => {
                        let lock = redsync.rw_mutex(name);
                        let mutex = if is_reader { lock.read() } else { lock.write() };
                        mutex.wait(wait).run(work).await
                    }
                    Primitive::TwoNames => {
                        let names = [format!("{name}:1"), format!("{name}:2")];
                        redsync.lock_all(names).wait(wait).run(work).await
                    }
                };
                result.map_err(|error| match error.kind() {
                    ErrorKind::Taken => Failure::GaveUp,
                    _ => Failure::Error(error.to_string()),
                })
            }
            Self::Rslock(manager) => loop {
                if let Ok(lock) = manager.lock(name.as_bytes(), EXPIRY).await {
                    work.await;
                    manager.unlock(&lock).await;
                    return Ok(());
                }

                // rslock's own default.
                let millis = rand::random_range(0..200);
                back_off(Duration::from_millis(millis) * slowdown, deadline).await?;
            },
            Self::SetNx(client) => loop {
                let token = rand::random();
                if client.try_lock(name, token).await? {
                    work.await;
                    return client.unlock(name, token).await;
                }

                let millis = rand::random_range(50..=150);
                back_off(Duration::from_millis(millis) * slowdown, deadline).await?;
            },
        }
    }

    /// Waits for the releases that run in the background.
    pub(super) async fn drain(&self) {
        if let Self::Redsync(redsync, _) = self {
            redsync.drain(Duration::from_secs(2)).await;
        }
    }
}

/// Sleeps before the next try. Fails at the deadline if that comes first.
async fn back_off(pause: Duration, deadline: Option<Instant>) -> Result<(), Failure> {
    let next_try = Instant::now() + pause;
    if let Some(deadline) = deadline
        && deadline <= next_try
    {
        sleep_until(deadline).await;
        return Err(Failure::GaveUp);
    }

    sleep_until(next_try).await;
    Ok(())
}

/// The lock that programs write by hand: `SET NX` on a majority of the servers.
pub(super) struct SetNx {
    connections: Vec<MultiplexedConnection>,
}

impl SetNx {
    async fn connect(urls: &[String]) -> redis::RedisResult<Self> {
        let mut connections = Vec::new();
        for url in urls {
            let client = redis::Client::open(url.as_str())?;
            let tcp = client
                .get_connection_info()
                .tcp_settings()
                .clone()
                .set_nodelay(true);
            let info = client.get_connection_info().clone().set_tcp_settings(tcp);
            connections.push(
                redis::Client::open(info)?
                    .get_multiplexed_async_connection()
                    .await?,
            );
        }
        Ok(Self { connections })
    }

    async fn try_lock(&self, name: &str, token: u64) -> Result<bool, Failure> {
        let mut set = redis::cmd("SET");
        set.arg(name)
            .arg(token)
            .arg("NX")
            .arg("EX")
            .arg(EXPIRY.as_secs());

        let grants = self.broadcast(&set).await?;
        if grants > self.connections.len() / 2 {
            return Ok(true);
        }

        if grants > 0 {
            self.unlock(name, token).await?;
        }
        Ok(false)
    }

    async fn unlock(&self, name: &str, token: u64) -> Result<(), Failure> {
        self.broadcast(redis::cmd("EVAL").arg(RELEASE).arg(1).arg(name).arg(token))
            .await?;
        Ok(())
    }

    /// Sends `command` to all servers at once, and counts the replies that are not nil.
    async fn broadcast(&self, command: &redis::Cmd) -> Result<usize, Failure> {
        let requests = self.connections.iter().map(|connection| {
            let mut connection = connection.clone();
            async move { command.query_async::<redis::Value>(&mut connection).await }
        });

        let mut count = 0;
        for reply in join_all(requests).await {
            let reply = reply.map_err(|error| Failure::Error(error.to_string()))?;
            count += usize::from(reply != redis::Value::Nil);
        }
        Ok(count)
    }
}

const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end";

/// How long a call of the warm-up holds its lock: long enough for the other call to join the queue.
const WARM_UP: Duration = Duration::from_millis(50);
