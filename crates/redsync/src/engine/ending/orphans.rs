//! Finishes the releases whose runtime ends before they do, as at the end of `main`.
//!
//! A dropped guard is released by a task, and a runtime that ends drops its tasks. The release is then an
//! *orphan*, and goes on in redsync's fallback runtime, which has a thread of its own:
//!
//! 1. Each dropped task [starts](OrphanedReleases::start) its release there.
//! 2. The tasks of one runtime share an [`OrphanScope`]. The last one to drop it blocks for a moment, so
//!    that the locks are free when the runtime has ended.
//! 3. The exit of the process waits for the releases that are left.
//!
//! Each release tells the blocked thread how far it is, by an [`OrphanReport`]. It is *undecided* until
//! its result is known, and *running* until the last node has replied or timed out.
//!
//! Counted from the start of the latest [`Burst`], the end of a runtime waits for [`SILENCE_TIMEOUT`] at most.
//! The exit waits for up to [`MAX_WAIT`], but only while the nodes keep answering. A release that no majority
//! has answered by then gets a warning, because its lock stays until it expires.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, PoisonError, Weak};
use std::time::{Duration, Instant};

use tokio::runtime;

use super::background::BackgroundRelease;
use crate::engine::Engine;
use crate::engine::lock_order::Ordered;
use crate::events;
use crate::protocol::LockName;
use crate::runtime::cold::{self, Cold};
use crate::runtime::connection_owners;
use crate::runtime::exit::{self, Unfinished};
use crate::runtime::fallback::fallback_runtime;
use crate::sync::Mutex;

/// The orphaned releases of one [`Redsync`](crate::Redsync).
#[derive(Debug, Default)]
pub(crate) struct OrphanedReleases {
    scopes: Ordered<Vec<Weak<OrphanScope>>>,
    /// Not [`Ordered`], because the `Condvar` needs a plain guard. No other mutex is locked under it.
    state: Mutex<State>,
    changed: Condvar,
    /// True if the program has waited for the releases itself, and that wait has timed out. Nothing waits
    /// for them again, until a new release begins.
    is_given_up: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// The lock and the expiry to warn of, by the number of each release that no majority has answered.
    warnings: HashMap<u64, (LockName, Duration)>,
    last_number: u64,
    /// How many releases do not know their result yet.
    undecided: usize,
    /// How many releases still wait for some node.
    running: usize,
    burst: Option<Burst>,
}

/// The orphans of one runtime that follow each other closely. Time limits count for the whole burst, so
/// that a thousand orphans on a silent node delay the program no longer than one does.
#[derive(Clone, Copy, Debug)]
struct Burst {
    runtime: Option<runtime::Id>,
    began: Instant,
    /// When a majority last answered.
    answered_at: Instant,
    /// When the last release started, or the last wait ended.
    active_at: Instant,
}

impl OrphanedReleases {
    /// Returns the scope for a new release whose task is spawned in `runtime`. All releases of a runtime
    /// get the same one.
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
                    waits_on_drop: false.into(),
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

    /// Runs `release` in the fallback runtime, because its own runtime has `ended` and dropped it.
    pub(super) fn start(
        self: Arc<Self>,
        ended: Option<runtime::Id>,
        mut release: BackgroundRelease,
    ) {
        let token_state = Arc::clone(&release.state);
        let expiry = token_state.config.claim.expiry.as_duration();
        // A release that has reported its result only goes on for the slower nodes, and needs no warning.
        let warning = release
            .on_outcome
            .is_some()
            .then(|| (token_state.name(), expiry));
        let name = token_state.name();

        self.resume(&token_state.engine, ended, warning, move |progress| {
            Box::pin(async move {
                release.state.engine.connect(Some(&name)).await;
                release.send(Some(progress)).await;
                // Repeats it on the nodes that may still have the lease.
                release.follow_up().await;
            })
        });
    }

    /// Runs what `send` returns in the fallback runtime, and makes the exit wait for it.
    pub(super) fn resume(
        self: Arc<Self>,
        engine: &Engine,
        ended: Option<runtime::Id>,
        warning: Option<(LockName, Duration)>,
        send: impl FnOnce(OrphanReport) -> Cold<'static, ()>,
    ) {
        let Some(fallback) = fallback_runtime() else {
            if let Some((name, expiry)) = &warning {
                events::unsent(name, *expiry);
            }
            return;
        };

        let number = self.state.lock().add(ended, warning);
        exit::wait_for(Arc::<Self>::downgrade(&self));
        let sending = send(OrphanReport {
            orphaned_releases: self,
            number,
            is_decided: false,
        });

        let sending = async move {
            // The connections of that runtime have ended with it.
            if let Some(ended) = ended {
                connection_owners::evict(ended);
            }
            _ = tokio::time::timeout(ORPHAN_TIMEOUT, sending).await;
        };
        cold::spawn_in(fallback, engine.tasks.count_task().during(sending));
    }

    /// Blocks until the orphaned releases have finished, until the nodes are silent, or until their
    /// burst has lasted for `at_most`. If no later wait will follow, warns of the releases that no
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
            burst.active_at = Instant::now();
        }
        // After the short wait at the end of a runtime, the exit may still wait for these releases. If it
        // will not, this is the last chance to warn.
        let will_exit_wait = time_left(&state, MAX_WAIT).is_some();
        if !will_exit_wait {
            let warnings = std::mem::take(&mut state.warnings);
            drop(state);
            for (name, expiry) in warnings.into_values() {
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
    fn add(&mut self, runtime: Option<runtime::Id>, warning: Option<(LockName, Duration)>) -> u64 {
        let now = Instant::now();
        self.burst = Some(match self.burst {
            Some(burst) if burst.runtime == runtime && now < burst.active_at + SILENCE_TIMEOUT => {
                Burst {
                    active_at: now,
                    ..burst
                }
            }
            _ => Burst {
                runtime,
                began: now,
                answered_at: now,
                active_at: now,
            },
        });

        self.last_number += 1;
        self.undecided += 1;
        self.running += 1;
        if let Some(warning) = warning {
            self.warnings.insert(self.last_number, warning);
        }
        self.last_number
    }

    /// Returns how much longer to wait, or `None` if the wait is over.
    fn time_left(&self, at_most: Duration) -> Option<Duration> {
        let burst = self.burst?;
        if self.running == 0 {
            return None;
        }

        let end = if self.undecided > 0 {
            // The wait goes on for as long as the nodes keep answering.
            (burst.answered_at + SILENCE_TIMEOUT).min(burst.began + at_most)
        } else {
            // Only a slow minority is left. It delays the whole burst once, and not each release.
            burst.began + SILENCE_TIMEOUT
        };
        end.checked_duration_since(Instant::now())
    }
}

/// Shared by the release tasks of one runtime, so that only the last of them blocks when it ends.
pub(super) struct OrphanScope {
    orphaned_releases: Arc<OrphanedReleases>,
    pub(super) runtime: Option<runtime::Id>,
    waits_on_drop: AtomicBool,
}

impl OrphanScope {
    /// Makes the drop of the last reference wait for the orphaned releases. A task calls this when it
    /// starts one that its runtime must wait for.
    pub(super) fn wait_on_drop(&self) {
        self.waits_on_drop.store(true, Ordering::Relaxed);
    }
}

impl Drop for OrphanScope {
    fn drop(&mut self) {
        if *self.waits_on_drop.get_mut() {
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
    /// Records that a majority has answered, so that the release needs no warning.
    pub(super) fn record_answer(&self) {
        let mut state = self.orphaned_releases.state.lock();
        state.warnings.remove(&self.number);
        if let Some(burst) = &mut state.burst {
            burst.answered_at = Instant::now();
        }
    }

    /// Records that the result is known, whether a majority has answered or not.
    pub(super) fn record_result(&mut self) {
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
        self.record_result();

        let mut state = self.orphaned_releases.state.lock();
        state.running -= 1;
        if state.running == 0 {
            self.orphaned_releases.changed.notify_all();
        }
    }
}

/// How long a wait for silent nodes lasts: enough for a new connection and a request within a
/// continent.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(400);

/// The longest wait when the process exits, even if the nodes keep replying.
const MAX_WAIT: Duration = Duration::from_secs(3);

/// Ends an orphaned release and its retries, even if a test's clock has stopped and their own deadlines
/// never come.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(30);
