//! Estimates how fast a node answers, so that a timeout can tell a distant server from an
//! unresponsive one.
//!
//! The engine keeps a [`LatencyEstimate`] for each node, and connects within its
//! [scope](LatencyEstimate::scope). In that scope, the node times each step of a new connection:
//! the lookup, TCP, TLS and each round trip of the handshake.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct LatencyEstimate {
    /// In microseconds: the faster of the last two replies, so that one slow reply changes nothing.
    /// While the node connects, the slowest step.
    round_trip: AtomicU64,
    /// In microseconds, and at least 1. Zero before the first reply.
    last_reply: AtomicU64,
    last_step: Mutex<Option<Instant>>,
    last_connection: Mutex<Option<Instant>>,
}

tokio::task_local! {
    static CURRENT: Option<Arc<LatencyEstimate>>;
}

impl LatencyEstimate {
    /// Runs `connecting`, and records its steps in `latency`.
    pub(crate) fn scope<F: Future>(
        latency: Option<Arc<Self>>,
        connecting: F,
    ) -> impl Future<Output = F::Output> {
        CURRENT.scope(latency, connecting)
    }

    /// Returns the current scope's estimate, for a task that connects on behalf of this one.
    #[cfg(feature = "redis")]
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Runs one step of connecting, and records it if it succeeds.
    #[cfg(feature = "redis")]
    pub(crate) async fn step<T, E>(step: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let began = Instant::now();
        let answer = step.await?;

        if let Some(latency) = Self::current() {
            latency
                .round_trip
                .fetch_max(began.elapsed().as_micros() as u64, Relaxed);
            *latency.last_step.lock() = Some(Instant::now());
        }

        Ok(answer)
    }

    #[cfg(feature = "redis")]
    pub(crate) fn record_connection(&self) {
        *self.last_connection.lock() = Some(Instant::now());
    }

    /// True if the node has opened a connection in the last `time`.
    pub(crate) fn has_connected_within(&self, time: Duration) -> bool {
        self.last_connection
            .lock()
            .is_some_and(|at| at.elapsed() < time)
    }

    pub(crate) fn record_reply(&self, took: Duration) {
        let took = (took.as_micros() as u64).max(1);
        let previous = self.last_reply.swap(took, Relaxed);

        let round_trip = if previous == 0 {
            took
        } else {
            took.min(previous)
        };
        self.round_trip.store(round_trip, Relaxed);
    }

    pub(crate) fn has_replied(&self) -> bool {
        self.last_reply.load(Relaxed) > 0
    }

    /// Returns how long a healthy node may take for its next answer: a few round trips. Zero if it
    /// has never answered.
    pub(crate) fn reply_timeout(&self) -> Duration {
        self.round_trip() * ROUND_TRIPS
    }

    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip.load(Relaxed))
    }

    /// Returns how long ago the node completed a step of connecting.
    pub(crate) fn since_last_step(&self) -> Duration {
        self.last_step
            .lock()
            .map_or(Duration::MAX, |at| at.elapsed())
    }
}

/// One request may take several round trips, as after `NOSCRIPT`.
const ROUND_TRIPS: u32 = 4;
