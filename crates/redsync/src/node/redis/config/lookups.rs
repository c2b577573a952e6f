//! Handles lookups that a connection waits for: the address of a host, or a password.
//!
//! They do not count against the timeout for connecting. A resolver whose first name server is
//! down answers after 5 s, although the Redis server is healthy.

use std::io;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::node::STALL;
use crate::sync::Mutex;

/// Tracks the lookups of all attempts to connect to one server. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Lookups(Arc<State>);

#[derive(Default)]
struct State {
    pending: AtomicUsize,
    were_slow: AtomicBool,
    /// The answers since a connection last opened.
    recent: Mutex<Vec<Answer>>,
}

struct Answer {
    name: (String, u16),
    at: Instant,
    /// A failure counts too, because the name of a container ends with it.
    found: Result<Vec<SocketAddr>, Arc<io::Error>>,
}

impl Answer {
    fn copy(&self) -> io::Result<Vec<SocketAddr>> {
        let found = self.found.clone();
        found.map_err(|error| io::Error::new(error.kind(), error))
    }
}

tokio::task_local! {
    static CURRENT: Lookups;
}

impl Lookups {
    /// Runs `lookup`, and counts it for the [`scope`](Self::scope) that it is in, if there is one.
    pub(crate) async fn wait_for<T>(lookup: impl Future<Output = T>) -> T {
        let _pending = CURRENT.try_with(|lookups| {
            lookups.0.pending.fetch_add(1, Relaxed);
            DropGuard::new(lookups.clone(), |it| _ = it.0.pending.fetch_sub(1, Relaxed))
        });
        lookup.await
    }

    /// Runs the `lookup` of a name, unless its scope has done that a moment ago.
    pub(crate) async fn unless_recent(
        (host, port): (&str, u16),
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
    ) -> io::Result<Vec<SocketAddr>> {
        let Ok(Self(state)) = CURRENT.try_get() else {
            return lookup.await;
        };
        let name = (host.to_owned(), port);
        {
            let mut recent = state.recent.lock();
            recent.retain(|answer| answer.at.elapsed() < REUSE);
            if let Some(answer) = recent.iter().find(|answer| answer.name == name) {
                return answer.copy();
            }
        }

        let (found, at) = (lookup.await.map_err(Arc::new), Instant::now());
        let answer = Answer { name, at, found };
        let found = answer.copy();
        state.recent.lock().push(answer);
        found
    }

    /// Records that a connection has opened. If its server refuses to write, the next dial needs a new answer.
    pub(crate) fn forget_answers(&self) {
        self.0.recent.lock().clear();
    }

    /// Runs `connecting`, and counts its lookups here.
    pub(crate) fn scope<F: Future>(
        &self,
        connecting: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), connecting)
    }

    /// Waits up to `limit` for `connecting`. A pending lookup restarts that time, for
    /// [`LOOKUP_TIMEOUT`] at most. One stall of this process does not count against it.
    pub(crate) async fn timeout<F: Future>(
        &self,
        limit: Duration,
        connecting: F,
    ) -> Option<F::Output> {
        let mut connecting = pin!(connecting);
        let began = Instant::now();
        let (mut since, mut has_stalled) = (began, false);

        while let Some(left) = limit
            .checked_sub(since.elapsed())
            .filter(|left| !left.is_zero())
        {
            let (step, before) = (left.min(CHECK_INTERVAL), Instant::now());
            if let Ok(connected) = timeout(step, connecting.as_mut()).await {
                return Some(connected);
            }
            if !has_stalled && before.elapsed() > step + STALL && since.elapsed() >= limit {
                has_stalled = true;
                since += before.elapsed();
            }
            if self.is_pending() && began.elapsed() < LOOKUP_TIMEOUT {
                self.0.were_slow.store(true, Relaxed);
                since = Instant::now();
            }
        }

        None
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.0.pending.load(Relaxed) > 0
    }

    /// Returns how much longer than its timeout an attempt to connect may take.
    pub(crate) fn allowance(&self) -> Duration {
        if self.0.were_slow.load(Relaxed) {
            LOOKUP_TIMEOUT
        } else {
            Duration::ZERO
        }
    }
}

/// glibc's resolver asks up to three name servers twice, and waits 5 s for each.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an answer is reused. A holder dials ten times as often, and one lookup may take ten queries.
const REUSE: Duration = Duration::from_millis(500);

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn connects(lookup: Duration, rest: Duration) -> bool {
        let lookups = Lookups::default();
        let connecting = lookups.scope(async {
            Lookups::wait_for(sleep(lookup)).await;
            sleep(rest).await;
        });
        lookups.timeout(3 * SECOND, connecting).await.is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_look_up_does_not_count_against_the_time_out() {
        assert!(connects(10 * SECOND, 2 * SECOND).await);
        assert!(!connects(10 * SECOND, 4 * SECOND).await);
        assert!(!connects(Duration::ZERO, 4 * SECOND).await);
        assert!(!connects(60 * SECOND, Duration::ZERO).await);
    }
}
