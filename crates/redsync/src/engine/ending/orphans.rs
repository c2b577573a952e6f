//! Finishes the releases whose runtime ends before they do, as at the end of `main`.
//!
//! A runtime that ends drops its tasks, and a dropped [`BackgroundRelease`] moves to the fallback
//! runtime. The last such task blocks for a moment, so that the locks are free when the runtime has
//! ended. The exit of the process waits for the releases that are left. Any number of releases
//! share these waits.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::runtime;

use super::background::BackgroundRelease;
use crate::engine::lock_order::Ordered;
use crate::events;
use crate::protocol::LockName;
use crate::runtime::cold;
use crate::runtime::connection_owners;
use crate::runtime::exit::{self, Unfinished};
use crate::runtime::fallback::fallback_runtime;
use crate::sync::Mutex;

/// The orphaned releases of one [`Redsync`](crate::Redsync).
#[derive(Debug, Default)]
pub(crate) struct OrphanedReleases {
    scopes: Ordered<Vec<Weak<OrphanScope>>>,
    /// Without a rank, because the `Condvar` needs its guard. No other mutex is locked under it.
    state: Mutex<State>,
    changed: Condvar,
    /// True if the program's own wait for the pending releases has timed out. Nothing waits for
    /// them again.
    is_given_up: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// The lock and expiry of each release that no majority has answered.
    unconfirmed: HashMap<u64, (LockName, Duration)>,
    last_number: u64,
    /// How many releases have no outcome yet.
    undecided: usize,
    /// How many releases still wait for some node.
    unfinished: usize,
    burst: Option<Burst>,
}

/// Orphaned releases that follow each other closely. The waits for them share their time limits.
#[derive(Clone, Copy, Debug)]
struct Burst {
    runtime: Option<runtime::Id>,
    began: Instant,
    /// When a majority last answered.
    confirmed: Instant,
    /// When the last release started, or the last wait ended.
    active: Instant,
}

impl OrphanedReleases {
    /// Returns the scope for a release whose task is spawned in `runtime`.
    pub(super) fn scope(self: &Arc<Self>, runtime: Option<runtime::Id>) -> Arc<OrphanScope> {
        self.is_given_up.store(false, Ordering::Relaxed);

        let mut scopes = self.scopes.lock();
        // Collected, so that the last reference to a scope is not dropped under the mutex.
        let alive: Vec<_> = scopes.iter().filter_map(Weak::upgrade).collect();
        let scope = match alive.iter().find(|scope| scope.runtime == runtime) {
            Some(scope) => Arc::clone(scope),
            None => {
                let scope = Arc::new(OrphanScope {
                    orphaned_releases: Arc::clone(self),
                    runtime,
                    waits: false.into(),
                });
                *scopes = alive.iter().chain([&scope]).map(Arc::downgrade).collect();
                scope
            }
        };

        drop(scopes);
        scope
    }

    /// Records that the program's own wait for the pending releases has timed out.
    pub(crate) fn give_up(&self) {
        self.is_given_up.store(true, Ordering::Relaxed);
    }

    /// Runs `release` in the fallback runtime, because its own runtime has ended and dropped it.
    pub(super) fn start(
        self: Arc<Self>,
        ended: Option<runtime::Id>,
        mut release: BackgroundRelease,
    ) {
        let token = Arc::clone(&release.state);
        let expiry = token.config.claim.expiry.as_duration();
        let unreported = release.on_outcome.is_some().then(|| (token.name(), expiry));
        let Some(fallback) = fallback_runtime() else {
            if let Some((name, expiry)) = &unreported {
                events::unsent(name, *expiry);
            }
            return;
        };

        let number = self.state.lock().add(ended, unreported);
        exit::wait_for(Arc::<Self>::downgrade(&self));
        let progress = OrphanReport {
            orphaned_releases: self,
            number,
            is_decided: false,
        };

        let running = token.engine.tasks.count_task();
        let sending = async move {
            if let Some(ended) = ended {
                connection_owners::evict(ended);
            }
            token.engine.connect(Some(&token.config.claim.name)).await;
            release.send(Some(progress)).await;
            release.follow_up().await;
        };
        cold::spawn_in(
            fallback,
            running.during(async { _ = tokio::time::timeout(ORPHAN_TIMEOUT, sending).await }),
        );
    }

    /// Blocks until the orphaned releases have finished, until the nodes are silent, or until their
    /// burst has lasted for `at_most`. If the nodes are silent, reports the releases that no
    /// majority has answered.
    fn wait(&self, at_most: Duration) {
        let mut state = self.state.lock();
        let time_left = |state: &State, at_most| {
            state
                .time_left(at_most)
                .filter(|_| !self.is_given_up.load(Ordering::Relaxed))
        };
        while let Some(left) = time_left(&state, at_most) {
            state = self
                .changed
                .wait_timeout(state, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }

        if let Some(burst) = &mut state.burst {
            burst.active = Instant::now();
        }
        // If even the exit would wait no longer, report the releases that may not have arrived.
        if time_left(&state, MAX_WAIT).is_none() {
            let unconfirmed = std::mem::take(&mut state.unconfirmed);
            drop(state);
            for (name, expiry) in unconfirmed.into_values() {
                events::unsent(&name, expiry);
            }
        }
    }
}

impl Unfinished for OrphanedReleases {
    fn finish(&self) {
        self.wait(MAX_WAIT);
    }
}

impl State {
    /// Counts a new orphaned release, and returns its number.
    fn add(
        &mut self,
        runtime: Option<runtime::Id>,
        unreported: Option<(LockName, Duration)>,
    ) -> u64 {
        let now = Instant::now();
        self.burst = Some(match self.burst {
            Some(burst) if burst.runtime == runtime && now < burst.active + SILENCE_TIMEOUT => {
                Burst {
                    active: now,
                    ..burst
                }
            }
            _ => Burst {
                runtime,
                began: now,
                confirmed: now,
                active: now,
            },
        });

        self.last_number += 1;
        self.undecided += 1;
        self.unfinished += 1;
        if let Some(lock) = unreported {
            self.unconfirmed.insert(self.last_number, lock);
        }
        self.last_number
    }

    fn time_left(&self, at_most: Duration) -> Option<Duration> {
        let burst = self.burst?;
        let end = match (self.undecided, self.unfinished) {
            (_, 0) => return None,
            // A hanging minority delays the whole burst once, not each release.
            (0, _) => burst.began + SILENCE_TIMEOUT,
            _ => (burst.confirmed + SILENCE_TIMEOUT).min(burst.began + at_most),
        };
        end.checked_duration_since(Instant::now())
    }
}

/// Shared by the unfinished releases of one runtime.
pub(super) struct OrphanScope {
    orphaned_releases: Arc<OrphanedReleases>,
    pub(super) runtime: Option<runtime::Id>,
    waits: AtomicBool,
}

impl OrphanScope {
    /// Makes the drop of the last reference wait for the orphaned releases.
    pub(super) fn wait_on_drop(&self) {
        self.waits.store(true, Ordering::Relaxed);
    }
}

impl Drop for OrphanScope {
    fn drop(&mut self) {
        if *self.waits.get_mut() {
            self.orphaned_releases.wait(SILENCE_TIMEOUT);
        }
    }
}

/// Reports the progress of an orphaned release to the blocked thread. Drop it when all nodes have
/// replied.
pub(super) struct OrphanReport {
    orphaned_releases: Arc<OrphanedReleases>,
    number: u64,
    is_decided: bool,
}

impl OrphanReport {
    /// Records that a majority has answered.
    pub(super) fn confirm(&self) {
        let mut state = self.orphaned_releases.state.lock();
        state.unconfirmed.remove(&self.number);
        if let Some(burst) = &mut state.burst {
            burst.confirmed = Instant::now();
        }
    }

    /// Records that the outcome is certain.
    pub(super) fn decided(&mut self) {
        let mut state = self.orphaned_releases.state.lock();
        if !self.is_decided {
            self.is_decided = true;
            state.undecided -= 1;
        }
        if state.undecided == 0 {
            self.orphaned_releases.changed.notify_all();
        }
    }
}

impl Drop for OrphanReport {
    fn drop(&mut self) {
        self.decided();

        let mut state = self.orphaned_releases.state.lock();
        state.unfinished -= 1;
        if state.unfinished == 0 {
            self.orphaned_releases.changed.notify_all();
        }
    }
}

/// How long a wait for silent nodes lasts: enough for a new connection and a request within a
/// continent. The end of a runtime never waits longer.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(400);

/// The longest wait when the process exits, even if the nodes keep replying.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// Ends an orphaned release whose own deadlines never come, because a test's clock has stopped.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(30);
