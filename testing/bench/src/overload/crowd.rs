//! The callers of one lock: when they arrive, when they give up, and how their calls ended.

use std::error::Error;
use std::future::pending;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, sleep_until};

use super::client::{Client, Failure, Request};
use super::scenario::{Library, Limit, Primitive, Scenario};

/// Makes calls for one lock, and watches how many of them hold it.
#[derive(Clone)]
pub(super) struct Crowd {
    scenario: Scenario,
    urls: Arc<[String]>,
    /// Multiplies all durations.
    slowdown: u32,
    clients: Arc<[Client]>,
    holders: Arc<Holders>,
}

impl Crowd {
    pub(super) async fn connect(
        scenario: Scenario,
        urls: Vec<String>,
        slowdown: u32,
    ) -> Result<Self, Box<dyn Error>> {
        let connecting = (0..scenario.clients).map(|_| Client::connect(scenario, &urls, slowdown));
        let clients = try_join_all(connecting).await?.into();

        Ok(Self {
            scenario,
            urls: urls.into(),
            slowdown,
            clients,
            holders: Arc::default(),
        })
    }

    /// Measures the calls per second that redsync serves to eight callers that never give up.
    ///
    /// This uses a separate client, so that the crowd's own clients learn nothing from it. The
    /// baselines are compared with redsync's capacity too.
    pub(super) async fn capacity(&self) -> Result<f64, Box<dyn Error>> {
        let mut scenario = self.scenario.on(self.scenario.nodes, 1);
        scenario.library = Library::Redsync;
        scenario.limit = Limit::Never;
        let mut patient = Self::connect(scenario, self.urls.to_vec(), self.slowdown).await?;
        patient.holders = Arc::clone(&self.holders);

        let start = Instant::now();
        let length = CAPACITY_RUN * self.slowdown;
        let callers = (0..8).map(|_| {
            let patient = patient.clone();
            tokio::spawn(async move {
                let mut calls = Vec::new();
                while start.elapsed() < length {
                    calls.push(patient.call(0, start).await);
                }
                calls
            })
        });
        let calls = Calls(try_join_all(callers).await?.into_iter().flatten().collect());
        patient.drain().await;

        if let Some(error) = calls.errors().next() {
            return Err(format!("a call failed without overload: {error}").into());
        }
        calls
            .steady_rate(scenario.slots())
            .ok_or_else(|| "too few calls were served".into())
    }

    /// Starts `rate` calls a second for `length`, and waits until all of them have returned.
    pub(super) async fn offer(&self, rate: f64, length: Duration) -> Result<Calls, Box<dyn Error>> {
        let start = Instant::now();
        let mut arrival = Duration::ZERO;
        let mut calls = Vec::new();

        while arrival < length {
            sleep_until(start + arrival).await;
            let crowd = self.clone();
            let client = rand::random_range(0..self.clients.len());
            calls.push(tokio::spawn(async move { crowd.call(client, start).await }));

            // Exponential gaps make a Poisson process.
            let uniform = 1.0 - rand::random::<f64>();
            arrival += Duration::from_secs_f64(uniform.ln().abs() / rate);
        }

        let calls = try_join_all(calls).await?;
        self.drain().await;
        Ok(Calls(calls))
    }

    /// The most callers that have worked at the same time. All readers together count as one.
    pub(super) fn most_holders(&self) -> u32 {
        self.holders.counts().most
    }

    async fn call(&self, client: usize, start: Instant) -> Call {
        let limit = LIMIT * self.slowdown;
        let deadline = Instant::now() + limit;
        let request = Request {
            name: "hot",
            is_reader: self.scenario.primitive == Primitive::ReadWrite && rand::random(),
            limit: match self.scenario.limit {
                Limit::Wait => Some(limit),
                Limit::LongWaitAndTimeout => Some(LONG_WAIT * self.slowdown),
                Limit::Never | Limit::TimeoutAroundLock | Limit::TimeoutAroundRun => None,
            },
        };

        let began = OnceLock::new();
        let work = async {
            began.get_or_init(|| start.elapsed());
            let _holder = self.holders.enter(request.is_reader);
            sleep(self.scenario.work() * self.slowdown).await;
        };
        let timeout = async {
            sleep_until(deadline).await;
            let cancels = match self.scenario.limit {
                Limit::Never | Limit::Wait => false,
                Limit::TimeoutAroundLock => began.get().is_none(),
                Limit::TimeoutAroundRun | Limit::LongWaitAndTimeout => true,
            };
            if !cancels {
                pending::<()>().await;
            }
        };
        let result = tokio::select! {
            biased;
            result = self.clients[client].run(request, self.slowdown, work) => result,
            () = timeout => Err(Failure::GaveUp),
        };

        match result {
            Ok(()) => Call::Served {
                began: began.get().copied().unwrap_or_default(),
            },
            Err(failure) => Call::Failed {
                failure,
                lateness: Instant::now().checked_duration_since(deadline),
            },
        }
    }

    async fn drain(&self) {
        join_all(self.clients.iter().map(Client::drain)).await;
    }
}

/// How a call ended.
enum Call {
    Served {
        /// When its work began, from the start of the load.
        began: Duration,
    },
    Failed {
        failure: Failure,
        /// How long after its limit the call returned. `None` if it returned before.
        lateness: Option<Duration>,
    },
}

/// The calls of one run.
pub(super) struct Calls(Vec<Call>);

impl Calls {
    /// The served calls per second, of those whose work began within `window`.
    pub(super) fn goodput(&self, window: Range<Duration>) -> f64 {
        let served = self.starts().filter(|began| window.contains(began)).count();
        served as f64 / (window.end - window.start).as_secs_f64()
    }

    /// The number of calls that failed before their limit.
    pub(super) fn early_failures(&self) -> usize {
        self.0
            .iter()
            .filter(|call| matches!(call, Call::Failed { lateness: None, .. }))
            .count()
    }

    /// The time after their limit within which 99 % of the failed calls returned.
    pub(super) fn lateness_p99(&self) -> Option<Duration> {
        let mut times = Vec::new();
        for call in &self.0 {
            if let Call::Failed {
                lateness: Some(lateness),
                ..
            } = call
            {
                times.push(*lateness);
            }
        }

        times.sort_unstable();
        times.get(times.len() * 99 / 100).copied()
    }

    /// The messages of the calls that failed for another reason than a busy lock.
    pub(super) fn errors(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|call| match call {
            Call::Failed {
                failure: Failure::Error(error),
                ..
            } => Some(error.as_str()),
            _ => None,
        })
    }

    /// The served calls per second, from the times between their starts. In a short run, that is
    /// more exact than a count in a fixed window.
    fn steady_rate(&self, slots: u32) -> Option<f64> {
        let mut starts: Vec<_> = self.starts().collect();
        starts.sort_unstable();

        // Leaves out the first holders, which did not wait. Each slot counts equally often.
        let slots = slots as usize;
        let starts = starts.get(slots..)?;
        let count = starts.len().checked_sub(1)? / slots * slots;
        let took = starts[count] - starts[0];
        (!took.is_zero()).then(|| count as f64 / took.as_secs_f64())
    }

    fn starts(&self) -> impl Iterator<Item = Duration> {
        self.0.iter().filter_map(|call| match call {
            Call::Served { began } => Some(*began),
            Call::Failed { .. } => None,
        })
    }
}

/// Counts the callers that are working under the lock.
#[derive(Default)]
struct Holders(Mutex<HolderCounts>);

#[derive(Default)]
struct HolderCounts {
    readers: u32,
    others: u32,
    most: u32,
}

impl Holders {
    /// Counts a holder until the result is dropped, which also happens if its call is cancelled.
    fn enter(&self, is_reader: bool) -> Holder<'_> {
        let mut counts = self.counts();
        if is_reader {
            counts.readers += 1;
        } else {
            counts.others += 1;
        }

        counts.most = counts.most.max(counts.others + counts.readers.min(1));
        Holder {
            holders: self,
            is_reader,
        }
    }

    fn counts(&self) -> MutexGuard<'_, HolderCounts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Holder<'a> {
    holders: &'a Holders,
    is_reader: bool,
}

impl Drop for Holder<'_> {
    fn drop(&mut self) {
        let mut counts = self.holders.counts();
        if self.is_reader {
            counts.readers -= 1;
        } else {
            counts.others -= 1;
        }
    }
}

/// The time after which a caller gives up.
const LIMIT: Duration = Duration::from_millis(300);
/// The `wait` of a lock whose callers have a shorter timeout.
const LONG_WAIT: Duration = Duration::from_secs(2);
const CAPACITY_RUN: Duration = Duration::from_millis(1500);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_count_as_one_holder_and_a_writer_as_another() {
        let holders = Holders::default();

        drop(holders.enter(false));
        let _readers = [holders.enter(true), holders.enter(true)];
        assert_eq!(holders.counts().most, 1);

        let _writer = holders.enter(false);
        assert_eq!(holders.counts().most, 2);
    }

    #[test]
    fn slots_that_start_together_do_not_distort_the_rate() {
        let seconds = [0, 0, 0, 1, 1, 1, 2, 2, 2, 3, 3];
        let calls = seconds.map(|second| Call::Served {
            began: Duration::from_secs(second),
        });

        assert_eq!(Calls(calls.into()).steady_rate(3), Some(3.0));
    }
}
