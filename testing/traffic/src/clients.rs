//! The lock under test: redsync clients that share memory nodes. Calls use the public interface.

use std::sync::Arc;
use std::time::Duration;

use redsync::clock::{Clock, Instant, Sleep};
use redsync::node::MemoryNode;
use redsync::{Redsync, Wait};
use tokio::time::{sleep_until, timeout};

use crate::network::Connection;
use crate::play::{Lock, Play};
use crate::workload::{Call, Patience, Resource};

pub(crate) struct Clients(Vec<Redsync>);

impl Lock for Clients {
    fn new(play: &Arc<Play>) -> Self {
        let clock = SimulatedClock(play.instant(0));
        let nodes: Vec<_> = (0..play.workload.nodes)
            .map(|_| MemoryNode::with_clock(clock))
            .collect();
        let clients = (0..play.workload.clients).map(|client| {
            let connect = |(index, node)| Connection::new(node, index, client, play);
            Redsync::builder()
                .nodes(nodes.iter().enumerate().map(connect).collect::<Vec<_>>())
                .clock(clock)
                .restart_guard(false)
                .build()
                .expect("the settings are valid")
        });
        Self(clients.collect())
    }

    async fn call(&self, play: &Arc<Play>, call: &Call) {
        let (client, limit) = (&self.0[call.client], Duration::from_millis(call.limit));
        // The kinds of lock share no trait.
        macro_rules! run {
            ($lock:expr, $take:ident, $free:ident $(, $fence:ident)?) => {{
                let lock = $lock.wait(Wait::forever());
                let work = $(|$fence|)? play.work(call, None$(.or(Some($fence)))?);
                match play.workload.patience {
                    Patience::Forever => drop(lock.run(work).await),
                    Patience::Try => drop(lock.try_run(work).await),
                    Patience::Wait => drop(lock.wait(Wait::up_to(limit)).run(work).await),
                    Patience::RunTimeout => drop(timeout(limit, lock.run(work)).await),
                    Patience::LockTimeout => {
                        if let Ok(Ok(guard)) = timeout(limit, lock.$take()).await {
                            let _ = guard.run(work$((guard.$fence()))?).await;
                            let _ = guard.$free().await;
                        }
                    }
                }
            }};
        }

        let names: Vec<_> = call.names.iter().map(|it| format!("lock:{it}")).collect();
        let name = names[0].as_str();
        match play.workload.resource {
            Resource::Mutex => run!(client.mutex(name), lock, unlock),
            Resource::Fenced => run!(client.mutex(name).fenced(), lock, unlock, fence),
            Resource::ReadWrite { .. } if call.permits == 1 => {
                run!(client.rw_mutex(name).read(), lock, unlock);
            }
            Resource::ReadWrite { .. } => run!(client.rw_mutex(name).write(), lock, unlock),
            Resource::Semaphore { slots } => run!(client.semaphore(name, slots), acquire, release),
            Resource::LockAll { .. } => run!(client.lock_all(names), lock, unlock),
        }
    }
}

/// The time since a play's start. The date is fixed, because it affects when waiters leave.
#[derive(Clone, Copy, Debug)]
struct SimulatedClock(tokio::time::Instant);

impl Clock for SimulatedClock {
    fn now(&self) -> Instant {
        Instant::default() + self.0.elapsed()
    }

    fn wall_micros(&self) -> u64 {
        (Duration::from_secs(1_800_000_000) + self.0.elapsed()).as_micros() as u64
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        let due = self.0 + deadline.saturating_since(Instant::default());
        Box::pin(async move { sleep_until(due).await })
    }
}
