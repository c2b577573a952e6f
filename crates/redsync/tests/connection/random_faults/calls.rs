//! The calls of a random history, each with the time within which it must end.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use redsync::inspect::Search;
use redsync::{Error, Guard, Redsync, Wait, go};
use redsync_testkit::{ms, secs};
use tokio::time::{Instant, sleep, timeout};

use crate::support::network::Condition;

/// Makes calls about the locks that begin with `name`.
pub(super) struct Caller {
    pub(super) client: Redsync,
    pub(super) name: String,
    pub(super) faults: Arc<Faults>,
}

impl Caller {
    pub(super) const CALLS: u32 = 22;

    pub(super) async fn call(self, number: u32) {
        match number {
            0..6 => self.query(number).await,
            6..14 => _ = self.use_mutex(number - 6).await,
            _ => _ = self.use_other_kind(number - 14).await,
        }
    }

    async fn query(&self, number: u32) {
        let (client, name) = (&self.client, &self.name);
        let search = Search::matching(format!("{name}:none")).unwrap();
        match number {
            0 => _ = self.ends("check_nodes", client.check_nodes()).await,
            1 => _ = self.ends("inspect", client.inspect(name)).await,
            2 => _ = self.ends("health_warnings", client.health_warnings()).await,
            3 => _ = self.ends("list", client.list(&search)).await,
            4 => _ = self.ends("jobs", client.jobs(&search)).await,
            _ => {
                _ = self
                    .ends("observe", client.election(name).observe().next())
                    .await;
            }
        }
    }

    async fn use_mutex(&self, number: u32) -> Option<()> {
        let (client, name) = (&self.client, &self.name);
        let mutex = client.mutex(name);
        let guard = match number {
            0 => self.ends("try_lock", mutex.try_lock()).await.ok()??,
            1 => self.waits("lock", mutex.lock()).await?,
            2 => self
                .ends_soon("wait", mutex.clone().wait(WAIT).lock())
                .await
                .ok()?,
            3 => {
                let polling = mutex.clone().wait(Wait::up_to(WAIT).retry_delay(ms(100)));
                self.ends_soon("polling wait", polling.lock()).await.ok()?
            }
            4 => {
                let guard = self.ends("lock_now", mutex.lock_now()).await.ok()?;
                let waiting = self.ends_soon("contended wait", mutex.clone().wait(WAIT).lock());
                _ = tokio::join!(waiting, self.hold(guard));
                return None;
            }
            5 => {
                let lease = self
                    .ends("lock_now", mutex.lock_now())
                    .await
                    .ok()?
                    .into_lease();
                sleep(secs(1)).await;
                let lease = self
                    .ends("adopt", mutex.adopt(&lease))
                    .await
                    .ok()?
                    .into_lease();
                sleep(secs(1)).await;
                return self.ends("release", mutex.release(&lease)).await.ok();
            }
            6 => {
                let _guard = self.ends("lock_now", mutex.lock_now()).await.ok()?;
                let holder = self
                    .ends("inspect", client.inspect(name))
                    .await
                    .ok()?
                    .holder()?;
                sleep(secs(1)).await;
                _ = self
                    .ends("request_release", mutex.request_release(&holder, ""))
                    .await;
                _ = self.ends("force_unlock", mutex.force_unlock(&holder)).await;
                return None;
            }
            _ => {
                let guard = self.ends("lock_now", mutex.lock_now()).await.ok()?;
                _ = timeout(secs(600), guard.lost()).await;
                guard
            }
        };
        self.hold(guard).await
    }

    async fn use_other_kind(&self, number: u32) -> Option<()> {
        let (client, name) = (&self.client, &self.name);
        match number {
            0 => {
                let fenced = client.mutex(name).fenced();
                drop(self.ends("fenced try_lock", fenced.try_lock()).await);
            }
            1 => {
                let reading = client.rw_mutex(name).read();
                self.hold(self.ends("read", reading.lock_now()).await.ok()?)
                    .await;
            }
            2 => {
                let all = client.lock_all([format!("{name}:a"), format!("{name}:b")]);
                let guards = self
                    .ends_soon("lock_all", all.wait(WAIT).lock())
                    .await
                    .ok()?;
                sleep(secs(1)).await;
                _ = self.ends("extend of all", guards.extend()).await;
                _ = self.ends("unlock of all", guards.unlock()).await;
            }
            3 => {
                let semaphore = client.semaphore(name, 2);
                let permit = self
                    .ends("try_acquire", semaphore.try_acquire())
                    .await
                    .ok()??;
                _ = self.ends("taken_permits", semaphore.taken_permits()).await;
                _ = self
                    .ends("inspect_semaphore", client.inspect_semaphore(name))
                    .await;
                _ = self.ends("release of a permit", permit.release()).await;
            }
            4 => drop(
                self.waits("acquire", client.semaphore(name, 2).acquire())
                    .await,
            ),
            5 => {
                let once = client.once(name, secs(60)).run_if_unknown(true);
                _ = self.ends("is_done", once.is_done()).await;
                let turn = self.waits("begin", once.begin()).await??;
                sleep(secs(1)).await;
                _ = self.ends("finish", turn.finish()).await;
                _ = self.ends("last_run", once.last_run()).await;
                _ = self.ends("job", client.job(name)).await;
                _ = self.ends("forget_job", client.forget_job(name)).await;
            }
            6 => {
                let campaign = client.election(name).wait(WAIT).campaign();
                let leadership = self.ends_soon("campaign", campaign).await.ok()?;
                sleep(secs(1)).await;
                _ = self.ends("resign", leadership.resign()).await;
            }
            _ => {
                let mut mutex =
                    go::Redsync::from(client.clone()).new_mutex(name, [go::set_tries(1)]);
                self.ends("go's lock", mutex.lock()).await.ok()?;
                sleep(secs(1)).await;
                _ = self.ends("go's extend", mutex.extend()).await;
                _ = self.ends("go's unlock", mutex.unlock()).await;
            }
        }
        Some(())
    }

    async fn hold(&self, guard: Guard) -> Option<()> {
        sleep(secs(1)).await;
        _ = self.ends("extend", guard.extend()).await;
        sleep(secs(1)).await;
        self.ends("unlock", guard.unlock()).await.ok()
    }

    /// Takes a lock in each shard of a cluster, and lists the locks of every node.
    pub(super) async fn use_all_servers(&self) -> Result<(), String> {
        for tag in ["a", "b", "c"] {
            let mutex = self.client.mutex(format!("{{{tag}}}{}", self.name));
            let guard = self.ends("lock_now", mutex.lock_now()).await;
            let unlocked = match guard {
                Ok(guard) => self.ends("unlock", guard.unlock()).await,
                Err(error) => Err(error),
            };
            unlocked.map_err(|error| error.to_string())?;
        }

        let search = Search::matching("none").unwrap();
        let listing = self.ends("list", self.client.list(&search)).await.unwrap();
        match listing.failures.as_slice() {
            [] => Ok(()),
            failures => Err(format!("{failures:?}")),
        }
    }

    /// Checks that a waiter gets a lock as soon as it is released.
    pub(super) async fn hand_over(&self) {
        // The servers expire keys in real time, which a busy machine needs much of.
        let mutex = self.client.mutex(&self.name).expiry(MAX_EXPIRY);
        let mutex = mutex.timeout_factor(secs(2).div_duration_f64(MAX_EXPIRY));
        let guard = mutex.lock_now().await.unwrap();
        let release = async {
            sleep(secs(5)).await;
            guard.unlock().await.unwrap();
        };
        let (next, ()) = tokio::join!(mutex.clone().wait(secs(7)).lock(), release);
        next.unwrap().unlock().await.unwrap();
    }

    /// Waits for a `call` that waits for no lock.
    async fn ends<T>(&self, what: &str, call: impl Future<Output = T>) -> T {
        let (began, mut call) = (Instant::now(), Box::pin(call));
        loop {
            if let Ok(output) = timeout(secs(1), &mut call).await {
                return output;
            }
            let limit = self.faults.limit();
            assert!(
                began.elapsed() < limit,
                "{what} of {} takes over {limit:?}",
                self.name
            );
        }
    }

    /// Waits for a `call` whose wait limit is [`WAIT`]. Its first attempt may take a little longer.
    async fn ends_soon<T>(&self, what: &str, call: impl Future<Output = T>) -> T {
        let ended = timeout(WAIT + secs(2), Box::pin(call)).await;
        ended.unwrap_or_else(|_| panic!("{what} of {} exceeds its wait limit", self.name))
    }

    /// Waits for a `call` without a wait limit. It may go on while the servers come and go, or while a key
    /// of its own earlier attempt is in its way, because keys do not expire here.
    async fn waits<T>(
        &self,
        what: &str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        let began = Instant::now();
        let mut call = Box::pin(call);
        loop {
            if let Ok(output) = timeout(secs(1), &mut call).await {
                return output.ok();
            }
            let limit = self.faults.limit() + EXPIRY;
            if self.faults.last_change().max(began).elapsed() > limit {
                let may_be_held = self.faults.has_keys(&self.name);
                assert!(may_be_held, "{what} of {} takes over {limit:?}", self.name);
                return None;
            }
        }
    }
}

/// What the callers need to know of a history's faults.
pub(super) struct Faults(Mutex<State>);

struct State {
    needs_lookups: bool,
    has_slow_lookups: bool,
    last_change: Instant,
    /// The URL of each real server.
    servers: Vec<String>,
}

impl Faults {
    pub(super) fn new(servers: Vec<String>, needs_lookups: bool) -> Self {
        Self(Mutex::new(State {
            needs_lookups,
            has_slow_lookups: false,
            last_change: Instant::now(),
            servers,
        }))
    }

    pub(super) fn record_change(&self) {
        self.0.lock().unwrap().last_change = Instant::now();
    }

    pub(super) fn record_lookups(&self, condition: Condition) {
        let mut state = self.0.lock().unwrap();
        state.has_slow_lookups |= state.needs_lookups && condition != Condition::HEALTHY;
    }

    fn last_change(&self) -> Instant {
        self.0.lock().unwrap().last_change
    }

    /// Returns true if a server has a lease of the lock or the semaphore `name`.
    fn has_keys(&self, name: &str) -> bool {
        let mut keys = redis::cmd("KEYS");
        keys.arg(format!("*{name}*"));
        self.0.lock().unwrap().servers.iter().any(|url| {
            let mut server = redis::Client::open(url.as_str()).unwrap();
            // A sentinel refuses the command.
            let keys: Vec<String> = keys.query(&mut server).unwrap_or_default();
            keys.iter().any(|key| key == name || key.contains(":slot:"))
        })
    }

    /// Returns the time within which a call ends, by `docs/reference/servers.md`.
    fn limit(&self) -> Duration {
        if self.0.lock().unwrap().has_slow_lookups {
            secs(120)
        } else {
            secs(30)
        }
    }
}

const WAIT: Duration = secs(3);
pub(super) const EXPIRY: Duration = secs(8);
pub(super) const MAX_EXPIRY: Duration = secs(600);
