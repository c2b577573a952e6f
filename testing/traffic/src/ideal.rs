//! The lock that redsync is compared with: a fair queue for each name, at the server. Requests,
//! grants and releases each take one message. The server knows each caller's limit and the mean
//! work, and drops a waiter that a grant would reach too late.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep_until, timeout_at};

use crate::Millis;
use crate::simulation::{Lock, Simulation};
use crate::workload::{Call, Disturbance, MAX_NAMES, Resource, WaitMode};

#[derive(Clone)]
pub(crate) struct Ideal {
    simulation: Arc<Simulation>,
    queues: [Arc<Semaphore>; MAX_NAMES],
}

impl Ideal {
    /// Takes the names in order. Also returns whether the call had to wait for the last one.
    async fn acquire(
        self,
        call: Call,
        delays: Delays,
    ) -> Option<(Vec<OwnedSemaphorePermit>, bool)> {
        let (mut held, mut has_waited) = (Vec::new(), false);
        for name in call.names {
            // The next name may be on another shard, so the client has to ask for it.
            if has_waited {
                self.simulation
                    .sleep(delays.poll + 2 * delays.message)
                    .await;
            }
            let (queue, entered) = (Arc::clone(&self.queues[name]), self.simulation.now());
            held.push(match self.simulation.workload.wait_mode {
                WaitMode::Try => queue.try_acquire_many_owned(call.permits).ok()?,
                _ => queue.acquire_many_owned(call.permits).await.ok()?,
            });
            has_waited = self.simulation.now() > entered;
        }
        Some((held, has_waited))
    }

    async fn send_message(&self) {
        self.simulation
            .sleep(self.delays(self.simulation.now()).message)
            .await;
    }

    fn delays(&self, time: Millis) -> Delays {
        let workload = &self.simulation.workload;
        let message = match workload.disturbance {
            Disturbance::AllNodesDown => workload.duration(time, workload.latency, Millis::MAX),
            _ => workload.message_time(time, workload.latency),
        };
        // A stall delays the grant once, not once more for its poll.
        let latency = match workload.disturbance {
            Disturbance::Latency(_) => message,
            _ => workload.latency,
        };
        let interval = poll_interval(workload.work_time(time, workload.mean_work), 2 * latency);
        let poll = if workload.has_pushes { 0 } else { interval };
        Delays { message, poll }
    }
}

impl Lock for Ideal {
    fn new(simulation: &Arc<Simulation>) -> Self {
        let permits = simulation.workload.resource.permits() as usize;
        Self {
            simulation: Arc::clone(simulation),
            queues: std::array::from_fn(|_| Arc::new(Semaphore::new(permits))),
        }
    }

    async fn call(&self, simulation: &Arc<Simulation>, call: &Call) {
        let workload = &simulation.workload;
        let never = 2 * workload.afterwards.end;
        let deadline = if workload.wait_mode.has_limit() {
            simulation.now() + call.limit
        } else {
            never
        };
        let (work, work_deadline) = match workload.wait_mode {
            WaitMode::RunTimeout => (
                workload.work_time(simulation.now(), workload.mean_work),
                deadline,
            ),
            _ => (0, never),
        };
        let delays = self.delays(deadline);
        let last_grant = deadline.saturating_sub(delays.poll + delays.message + work + 1);

        self.send_message().await;
        if simulation.now() >= deadline {
            return;
        }
        let mut waiter = Box::pin(self.clone().acquire(call.clone(), delays));
        let Ok(grant) = timeout_at(simulation.clock.instant(last_grant), &mut waiter).await else {
            // A writer keeps its place until its turn. If it left now, the readers behind it would
            // all get in at their last moment, which a real lock cannot achieve.
            if let Resource::ReadWrite { .. } = workload.resource {
                tokio::spawn(waiter);
            } else {
                drop(waiter);
            }
            return sleep_until(simulation.clock.instant(deadline)).await;
        };

        if let Some((_, true)) = grant {
            simulation.sleep(self.delays(simulation.now()).poll).await;
        }
        self.send_message().await;
        if grant.is_some() && simulation.now() <= deadline {
            let _ = timeout_at(
                simulation.clock.instant(work_deadline),
                simulation.work(call, None),
            )
            .await;
            self.send_message().await;
            drop(grant);
            self.send_message().await;
        }
    }
}

#[derive(Clone, Copy)]
struct Delays {
    message: Millis,
    /// How long a grant stays at the server until its waiter asks for it.
    poll: Millis,
}

/// Returns the time between two polls of a waiter without pushes. It polls four times in a holder's
/// `work`, at least every 50 ms, and has one poll in flight.
///
/// Each handover costs a whole interval, not half: with constant work, every poll may just miss.
pub(crate) fn poll_interval(work: Millis, round_trip: Millis) -> Millis {
    (work / 4).min(50).max(round_trip)
}
