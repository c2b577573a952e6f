//! The lock under test: redsync clients that share memory nodes. Calls use the public interface.

use std::sync::Arc;
use std::time::Duration;

use redsync::{Redsync, Wait};
use redsync_simulation::{Connection, Route, Server};
use tokio::time::timeout;

use crate::simulation::{Lock, Simulation};
use crate::workload::{Call, Disturbance, Resource, WaitMode};

pub(crate) struct Clients(Vec<Redsync>);

impl Lock for Clients {
    fn new(simulation: &Arc<Simulation>) -> Self {
        let servers = Server::start(simulation.workload.nodes, simulation.clock);
        tokio::spawn(cause_outage(Arc::clone(simulation), servers.clone()));
        let clients = (0..simulation.workload.clients).map(|client| {
            let connect =
                |(index, server)| Connection::new(server, &route(simulation, client, index));
            Redsync::builder()
                .nodes(servers.iter().enumerate().map(connect).collect::<Vec<_>>())
                .clock(simulation.clock)
                .restart_guard(false)
                .build()
                .expect("the settings are valid")
        });
        Self(clients.collect())
    }

    async fn call(&self, simulation: &Arc<Simulation>, call: &Call) {
        let (client, limit) = (&self.0[call.client], Duration::from_millis(call.limit));
        // The kinds of lock share no trait.
        macro_rules! run {
            ($lock:expr, $take:ident, $free:ident $(, $fence:ident)?) => {{
                let lock = $lock.wait(Wait::forever());
                let work = $(|$fence|)? simulation.work(call, None$(.or(Some($fence)))?);
                match simulation.workload.wait_mode {
                    WaitMode::Forever => drop(lock.run(work).await),
                    WaitMode::Try => drop(lock.try_run(work).await),
                    WaitMode::Wait => drop(lock.wait(Wait::up_to(limit)).run(work).await),
                    WaitMode::RunTimeout => drop(timeout(limit, lock.run(work)).await),
                    WaitMode::LockTimeout => {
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
        match simulation.workload.resource {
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

/// Returns the network between a client and the server `index`.
fn route(simulation: &Arc<Simulation>, client: usize, index: usize) -> Route {
    let workload = &simulation.workload;
    // Clients that are near different nodes split their votes.
    let is_near = workload.nodes > 1 && client % workload.nodes == index;
    let latency = workload.latency / if is_near { 2 } else { 1 };
    let slow = workload.slow_node.filter(|slow| slow.index == index);
    let shared = Arc::clone(simulation);
    let delay = move |now| {
        let least = slow
            .filter(|slow| now >= slow.from)
            .map_or(0, |slow| slow.latency);
        shared.workload.message_time(now, latency).max(least)
    };
    Route {
        delay: Arc::new(delay),
        has_pushes: workload.has_pushes,
    }
}

/// Takes the servers down during the disturbance, if that is an outage.
async fn cause_outage(simulation: Arc<Simulation>, servers: Vec<Server>) {
    let count = match simulation.workload.disturbance {
        Disturbance::AllNodesDown => servers.len(),
        Disturbance::OneNodeDown => 1,
        _ => return,
    };
    let outage = &simulation.workload.disturbed;
    for (time, is_down) in [(outage.start, true), (outage.end, false)] {
        simulation.clock.until(time).await;
        for server in &servers[..count] {
            server.set_down(is_down);
        }
    }
}
