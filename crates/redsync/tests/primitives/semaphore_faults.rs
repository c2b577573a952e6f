//! A semaphore beside a slow node, a wrong dispatcher or a program that polls late, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redsync::node::{Node, Succession};
use redsync::{ErrorKind, Permit, Redsync, Semaphore};
use redsync_simulation::{
    Connection, Millis, Route, Server, SimulatedClock, simulate, simulate_with_seed,
};
use redsync_testkit::{ms, secs};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::simulated::{delayed_client, finish_background_work};
use crate::support::{Held, client_on};

/// Three servers, of which the first becomes the dispatcher.
struct Fleet {
    clock: SimulatedClock,
    servers: Vec<Server>,
}

impl Fleet {
    fn new(clock: SimulatedClock) -> Self {
        Self {
            clock,
            servers: Server::start(3, clock),
        }
    }

    fn connect(
        &self,
        index: usize,
        delay: impl Fn(Millis) -> Millis + Send + Sync + 'static,
    ) -> Connection {
        let route = Route {
            delay: Arc::new(delay),
            has_pushes: true,
        };
        Connection::new(&self.servers[index], &route)
    }

    /// Returns a client whose messages to the dispatcher take `later` after the first second.
    fn client(&self, later: Millis) -> Redsync {
        let dispatcher = self.connect(0, move |now| if now < 1_000 { 2 } else { later });
        let nodes = [dispatcher, self.connect(1, |_| 3), self.connect(2, |_| 3)];
        client_on(&self.clock, nodes)
    }

    fn semaphore(&self, slots: u32) -> Semaphore {
        self.client(2).semaphore("pool", slots)
    }
}

async fn fill(semaphore: &Semaphore, slots: u32) -> Vec<Permit> {
    let mut held = Vec::new();
    for _ in 0..slots {
        held.push(semaphore.held().await);
    }
    sleep(secs(1) / 10).await;
    held
}

/// Lets workers call in a loop. Returns how many calls succeed and fail in the third second.
fn serve(later: Millis, slots: u32, workers: u64, limit: Duration) -> (usize, usize) {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let clients = [fleet.client(later), fleet.client(later)];
        let work = |number: u64| {
            let semaphore = clients[number as usize % 2]
                .semaphore("pool", slots)
                .wait(limit);
            async move {
                let mut results = Vec::new();
                while clock.millis() < 3_000 {
                    let work = async { sleep(ms(70 + number)).await };
                    let is_ok = semaphore.run(work).await.is_ok();
                    results.extend((2_000..3_000).contains(&clock.millis()).then_some(is_ok));
                }
                results
            }
        };

        let results = JoinSet::from_iter((0..workers).map(work))
            .join_all()
            .await
            .concat();
        sleep(secs(20)).await;
        let served = results.iter().filter(|is_ok| **is_ok).count();
        (served, results.len() - served)
    })
}

#[test]
fn a_slow_dispatcher_costs_under_a_tenth_of_the_permits() {
    let (usual, _) = serve(2, 8, 16, secs(60));
    assert!(usual > 50, "only {usual} permits");
    for later in [15, 100, 300] {
        let (served, _) = serve(later, 8, 16, secs(60));
        assert!(
            served * 10 >= usual * 9,
            "{served} of {usual} at {later} ms"
        );
    }
}

#[test]
fn short_waits_get_free_slots_beside_a_slow_node() {
    let (served, failed) = serve(100, 24, 12, secs(15) / 100);
    assert!(
        failed * 20 <= served,
        "{failed} fail, and {served} are served"
    );
}

/// Returns how a short wait for a full semaphore ends if all messages are late from `stall` into the call.
fn error_of_a_short_wait(stall: Millis) -> ErrorKind {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let held = fill(&fleet.semaphore(2), 2).await;
        let stalled_from = clock.millis() + 1_000 + stall;
        let delay = move |now| if now < stalled_from { 1 } else { 150 };
        let nodes = [0, 1, 2].map(|index| fleet.connect(index, delay));
        let client = client_on(&clock, nodes);
        let (result, ()) = tokio::join!(client.mutex("other").run(async {}), sleep(secs(1)));
        result.unwrap();

        let call = client.semaphore("pool", 2).wait(secs(1) / 10).acquire();
        let kind = call.await.unwrap_err().kind();
        drop(held);
        sleep(secs(20)).await;
        kind
    })
}

#[test]
fn a_short_wait_reports_an_outage_only_if_no_majority_has_answered_it() {
    assert_eq!(error_of_a_short_wait(0), ErrorKind::NoQuorum);
    for stall in 2..12 {
        assert_eq!(error_of_a_short_wait(stall), ErrorKind::Taken, "{stall} ms");
    }
}

#[test]
fn a_very_short_wait_lets_a_slow_node_settle_a_split_vote() {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let client = fleet.client(50);
        while clock.millis() < 3_000 {
            client
                .mutex("other")
                .run(sleep(secs(1) / 10))
                .await
                .unwrap();
        }
        let stale = client_on(&clock, [fleet.connect(1, |_| 0)])
            .mutex("pool")
            .held()
            .await;

        let limit = ms(2);
        client
            .mutex("pool")
            .wait(limit)
            .run(async {})
            .await
            .unwrap();
        sleep(secs(1)).await;
        client
            .lock_all(["pool"])
            .wait(limit)
            .run(async {})
            .await
            .unwrap();
        drop(stale);
        sleep(secs(1)).await;
    });
}

#[test]
fn a_hung_dispatcher_delays_one_handover_of_a_small_semaphore_briefly() {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let semaphore = fleet.client(10_000).semaphore("pool", 2);
        let mut held = fill(&semaphore, 2).await;
        let mut callers = JoinSet::new();
        for _ in 0..4 {
            let semaphore = semaphore.clone();
            callers.spawn(async move { semaphore.held().await });
        }
        clock.until(1_000).await;

        for _ in 0..3 {
            held.pop().unwrap().release().await.unwrap();
            held.push(callers.join_next().await.unwrap().unwrap());
        }

        assert!(clock.millis() < 1_250, "{} ms", clock.millis());
        drop((held, callers));
        sleep(secs(40)).await;
    });
}

#[test]
fn a_try_uses_the_slots_that_a_node_has_read_in_time() {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let client = |node| client_on(&clock, [node]);
        let pool = client(fleet.connect(0, |_| 0)).semaphore("pool", 100);
        let held = pool.acquire_many(70).await.unwrap();
        // Each message takes 3 ms after the one before, so a scan gets only a third of its replies.
        let free_at = AtomicU64::new(0);
        let narrow = fleet.connect(0, move |now| {
            free_at.fetch_max(now, Ordering::Relaxed);
            free_at.fetch_add(3, Ordering::Relaxed) + 3 - now
        });
        let pool = client(narrow).semaphore("pool", 100);

        for _ in 0..10 {
            pool.acquire_now().await.unwrap().release().await.unwrap();
            sleep(secs(1)).await;
        }
        held.release().await.unwrap();
    });
}

#[test]
fn callers_that_lose_their_reservations_do_not_all_enter_all_queues() {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let (client, dispatcher) = (fleet.client(2), fleet.connect(0, |_| 0));
        let semaphore = client.semaphore("pool", 16).expiry(secs(600));
        let mut held = fill(&semaphore, 16).await;
        for guard in held[..8].iter().flat_map(|permit| permit.guards()) {
            dispatcher
                .release(guard.name(), guard.token(), Succession::HandOver)
                .await
                .unwrap();
        }

        let mut callers = JoinSet::new();
        for number in 0..8 {
            let semaphore = semaphore.clone();
            callers.spawn(async move { (number, semaphore.held().await) });
            tokio::task::yield_now().await;
        }
        sleep(secs(1)).await;

        let last = held[15].guards().iter().next().unwrap().name().clone();
        // One of them, and at most the door's holder.
        assert!(client.inspect(last).await.unwrap().waiting() <= 2);
        for number in 0..8 {
            held.pop().unwrap().release().await.unwrap();
            let (served, permit) = timeout(secs(1), callers.join_next())
                .await
                .unwrap()
                .unwrap()
                .unwrap();
            assert_eq!(served, number);
            held.insert(0, permit);
            sleep(secs(1) / 10).await;
        }
        drop(held);
        sleep(secs(1)).await;
    });
}

#[test]
fn a_permit_that_came_in_time_is_returned_however_late_the_call_is_polled() {
    // With 100 slots, the slot comes through a reservation.
    for slots in [1, 2, 100] {
        simulate(async |clock| {
            let fleet = Fleet::new(clock);
            let mut held = fill(&fleet.semaphore(slots), slots).await;
            let semaphore = fleet.semaphore(slots).wait(secs(5));
            let mut call = Box::pin(semaphore.acquire());
            timeout(secs(1) / 5, &mut call).await.unwrap_err();

            held.pop().unwrap().release().await.unwrap();
            sleep(secs(6)).await;

            assert!(call.await.unwrap().guards().is_valid(), "{slots} slots");
            drop(held);
            sleep(secs(1)).await;
        });
    }
}

#[test]
fn a_reserved_slot_lapses_if_its_call_is_never_polled_again() {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let mut held = fill(&fleet.semaphore(100), 100).await;
        let semaphore = fleet.semaphore(100);
        let mut call = Box::pin(semaphore.acquire());
        timeout(secs(1) / 5, &mut call).await.unwrap_err();

        held.pop().unwrap().release().await.unwrap();

        held.push(fleet.semaphore(100).wait(secs(16)).held().await);
        drop((held, call));
        sleep(secs(1)).await;
    });
}

#[test]
fn the_number_of_slots_stays_fixed_while_a_permit_is_valid() {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let held = fleet.semaphore(1).renew(false).held().await;
        let waiter = fleet.semaphore(1).renew(false);
        let (permit, _) = tokio::join!(waiter.acquire(), async {
            sleep(secs(5)).await;
            held.release().await
        });
        let permit = permit.unwrap();

        sleep(permit.guards().remaining() - secs(1) / 20).await;

        let refusal = fleet.semaphore(2).try_acquire().await.unwrap_err();
        assert_eq!(refusal.kind(), ErrorKind::Invalid);
        sleep(secs(1)).await;
    });
}

#[test]
fn a_wait_that_ends_while_a_majority_is_down_reports_no_quorum() {
    simulate(async |clock| {
        let fleet = Fleet::new(clock);
        let _held = fill(&fleet.semaphore(1), 1).await;
        let waiter = fleet.semaphore(1).wait(secs(1) / 4);

        let (refusal, ()) = tokio::join!(waiter.acquire(), async {
            sleep(secs(1) / 10).await;
            fleet.servers[..2]
                .iter()
                .for_each(|server| server.set_down(true));
        });

        assert_eq!(refusal.unwrap_err().kind(), ErrorKind::NoQuorum);
        sleep(secs(20)).await;
    });
}

#[test]
fn the_number_of_slots_stays_fixed_when_a_waiter_takes_an_expired_slot() {
    // The slot expires at various times between two renewals of the capacity lease.
    for seconds in 1..=8 {
        simulate(async |clock| {
            let fleet = Fleet::new(clock);
            let holder = fleet.semaphore(1).expiry(seconds * secs(1)).renew(false);
            let _held = holder.held().await;
            let permit = fleet.semaphore(1).renew(false).held().await;

            sleep(permit.guards().remaining() - secs(1) / 20).await;

            let refusal = fleet.semaphore(2).try_acquire().await.unwrap_err();
            assert_eq!(refusal.kind(), ErrorKind::Invalid, "after {seconds} s");
            sleep(secs(1)).await;
        });
    }
}

/// The reply to a heartbeat can prolong a permit after the caller has got it.
#[test]
fn the_number_of_slots_stays_fixed_for_a_permit_that_is_granted_during_a_heartbeat() {
    let mut was_prolonged = false;
    for seed in 0..4 {
        simulate_with_seed(seed, async |clock| {
            let fleet = Fleet::new(clock);
            let semaphore = |slots, later| {
                let node = fleet.connect(0, move |now| if now < 1_000 { 1 } else { later });
                let client = client_on(&clock, node);
                client.semaphore("pool", slots).max_hold(secs(8))
            };
            let held = semaphore(1, 1).held().await;

            // The first heartbeat is sent after 2.4 to 2.67 s, so it usually crosses the grant.
            let waiter = semaphore(1, 150);
            let (permit, ()) = tokio::join!(waiter.acquire(), async {
                sleep(secs(5) / 2).await;
                drop(held);
            });
            let permit = permit.unwrap();
            let first_end = permit.guards().valid_until();
            sleep(secs(1)).await;
            was_prolonged |= permit.guards().valid_until() > first_end;

            sleep(permit.guards().remaining() - secs(1) / 20).await;

            let refusal = semaphore(2, 1).try_acquire().await.unwrap_err();
            assert_eq!(refusal.kind(), ErrorKind::Invalid, "seed {seed}");
            sleep(secs(1)).await;
        });
    }
    assert!(was_prolonged, "no heartbeat has crossed the grant");
}

#[test]
fn a_leftover_lease_costs_a_permit_two_round_trips_of_a_slow_node() {
    simulate(async |clock| {
        let servers = Server::start(3, clock);
        let pool =
            delayed_client(&servers, clock, |index, _| [1, 1, 50][index]).semaphore("pool", 2);
        for _ in 0..6 {
            drop(pool.acquire_many(2).await.unwrap());
            sleep(secs(1)).await;
        }
        let near = delayed_client(&servers[..1], clock, |_, _| 0);
        _ = near
            .mutex("{pool}:redsync:slot:0")
            .held()
            .await
            .into_lease();
        let began = clock.millis();

        let permit = pool.acquire_many(2).await.unwrap();

        assert!(clock.millis() - began < 250, "{}", clock.millis() - began);
        permit.release().await.unwrap();
        finish_background_work().await;
    });
}
