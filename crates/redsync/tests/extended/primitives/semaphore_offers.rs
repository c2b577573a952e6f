//! One node reserves a semaphore's free slots for the waiters, so that many pass at once.

use std::time::Duration;

use redsync::node::{MemoryNode, Node, Succession};
use redsync::{ErrorKind, Permit, Redsync, Semaphore};
use redsync_simulation::{Server, SimulatedClock};
use redsync_testkit::{RedisServer, secs, servers, wait_until};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::support::crowd::{ROUND_TRIP, distant, distant_clients};
use crate::support::scripted::{Kind, Scripted};
use crate::support::{DEADLINE, Held, client_for, client_on, connect, connect_to, soon};

const MINUTE: Duration = secs(60);

/// Returns a semaphore on distant nodes, those nodes, and the data of the first, which is the
/// dispatcher.
fn distant_semaphore(slots: u32, nodes: usize) -> (Semaphore, Vec<Scripted>, MemoryNode) {
    let clock = SimulatedClock::start();
    let servers = Server::start(nodes, clock);
    let node = |server| {
        let node = Scripted::around(distant(server, true), clock);
        node.answers(&[Kind::Offer]);
        node
    };
    let nodes: Vec<_> = servers.iter().map(node).collect();
    let semaphore = client_on(&clock, nodes.clone()).semaphore("pool", slots);
    (semaphore, nodes, servers[0].node())
}

async fn take(semaphore: Semaphore) -> Permit {
    semaphore.held().await
}

async fn fill(semaphore: &Semaphore, slots: u32) -> Vec<Permit> {
    let mut held = Vec::new();
    for _ in 0..slots {
        held.push(take(semaphore.clone()).await);
    }
    held
}

/// Serves five callers for each slot, with work of ten round trips on average. Returns the share of
/// the slots that is in use after the first round and before the last.
async fn share_in_use(semaphore: &Semaphore, slots: u32) -> f64 {
    let start = Instant::now();
    let (from, until) = (start + ROUND_TRIP * 20, start + ROUND_TRIP * 50);
    let visit = |number: u32| {
        let semaphore = semaphore.clone();
        let work = async move {
            let began = Instant::now();
            sleep(ROUND_TRIP * (50 + number * 37 % 101) / 10).await;
            Instant::now().min(until) - began.max(from)
        };
        async move { semaphore.run(work).await.unwrap() }
    };

    let worked = (0..slots * 5)
        .map(visit)
        .collect::<JoinSet<_>>()
        .join_all()
        .await;
    worked
        .into_iter()
        .sum::<Duration>()
        .div_duration_f64((until - from) * slots)
}

#[tokio::test(start_paused = true)]
async fn a_rush_gets_free_slots_in_a_few_round_trips() {
    for (clients, nodes) in [(1, 1), (8, 3)] {
        let (clients, began) = (distant_clients(clients, nodes), Instant::now());
        let callers = clients.iter().cycle().take(48);
        let calls: JoinSet<_> = callers.map(|it| take(it.semaphore("pool", 50))).collect();

        let _held = calls.join_all().await;
        assert!(began.elapsed() <= ROUND_TRIP * 12, "{:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_semaphore_uses_its_slots_at_a_cost_that_does_not_grow() {
    for (slots, nodes) in [(32, 1), (32, 3), (100, 1)] {
        let (semaphore, nodes, _) = distant_semaphore(slots, nodes);
        let share = share_in_use(&semaphore, slots).await;

        let requests = nodes[0].requests(Kind::ALL).len() + nodes[0].count(Kind::Offer);
        let per_permit = requests / (slots as usize * 5);
        assert!(
            share >= 0.75 && per_permit <= 16,
            "{share:.2} of {slots}, {per_permit} requests"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn under_overload_callers_share_renewals_and_another_size_is_still_refused() {
    let (semaphore, nodes, dispatcher) = distant_semaphore(8, 1);
    let expiry = ROUND_TRIP * 100;
    let semaphore = semaphore.expiry(expiry).wait(ROUND_TRIP * 20);
    let other = Redsync::new(dispatcher).unwrap().semaphore("pool", 9);

    // Four callers in each round trip, for three expiries. No call lasts until its own renewal.
    let mut calls = JoinSet::new();
    for _ in 0..300 {
        for semaphore in std::iter::repeat_n(semaphore.clone(), 4) {
            let work = async { sleep(ROUND_TRIP * 10).await };
            calls.spawn(async move { semaphore.run(work).await });
        }
        sleep(ROUND_TRIP).await;
    }

    let renewals = || {
        let mut all = nodes[0].requests(&[Kind::Acquire]);
        all.retain(|request| request.name.as_str().ends_with(":slots"));
        all
    };
    assert!(renewals().len() < calls.len() / 3, "{}", renewals().len());
    for pair in renewals().windows(2) {
        assert!(pair[1].sent <= pair[0].sent + expiry / 8 + ROUND_TRIP * 2);
    }

    // These permits could outlast a shared renewal.
    for own in [
        semaphore.clone().renew(false),
        semaphore.clone().max_hold(expiry),
        semaphore.clone().expiry(expiry * 2),
    ] {
        let before = renewals().len();
        _ = timeout(ROUND_TRIP, own.acquire()).await;
        assert_eq!(renewals().len(), before + 1);
    }

    // A try always checks the number of slots itself.
    let before = renewals().len();
    _ = semaphore.try_acquire().await;
    assert_eq!(renewals().len(), before + 1);

    let refused = other.try_acquire().await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
}

/// Counts the requests of this `kind` for slots.
fn slot_requests(node: &Scripted, kind: Kind) -> usize {
    let requests = node.requests(&[kind]);
    let for_slots = requests.iter().filter(|it| it.name.slot_number().is_some());
    for_slots.count()
}

#[tokio::test(start_paused = true)]
async fn the_first_waiter_for_many_slots_awaits_an_offer_instead_of_entering_their_queues() {
    let (semaphore, nodes, _) = distant_semaphore(32, 1);
    let mut held = fill(&semaphore, 32).await;
    let entered = slot_requests(&nodes[0], Kind::Enter);

    let waiter = tokio::spawn(take(semaphore.clone()));
    sleep(ROUND_TRIP * 12).await;
    held.pop();
    let _permit = waiter.await.unwrap();

    // It enters only the queue of the slot that is reserved for it.
    assert_eq!(slot_requests(&nodes[0], Kind::Enter), entered + 1);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_keeps_a_slot_that_the_dispatcher_has_granted() {
    let (semaphore, nodes, dispatcher) = distant_semaphore(1, 1);
    let holder = take(semaphore.clone()).await;
    // The slot is free, and no release offers it, when the second waiter gets the door.
    let first = tokio::spawn(take(semaphore.clone()));
    sleep(ROUND_TRIP * 6).await;
    let second = tokio::spawn(take(semaphore.clone()));
    sleep(ROUND_TRIP * 6).await;
    let slot = holder.into_guards().into_leases().remove(0);
    first.abort();
    let released = dispatcher.release(slot.name(), slot.token(), Succession::Barging);
    released.await.unwrap();

    let _permit = second.await.unwrap();

    // The only release is that of the first waiter, who leaves the slot's queue.
    assert_eq!(slot_requests(&nodes[0], Kind::Release), 1);
}

#[tokio::test(start_paused = true)]
async fn another_node_replaces_a_dispatcher_that_is_down() {
    let (semaphore, nodes, _) = distant_semaphore(32, 3);
    let _held = take(semaphore.clone()).await;
    nodes[0].refuses_connection(&[Kind::ALL, &[Kind::Offer]].concat());

    let share = share_in_use(&semaphore, 31).await;
    assert!(share >= 0.7, "{share:.2}");
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_only_the_dispatcher_sees_as_free_admits_nobody() {
    let (semaphore, _, dispatcher) = distant_semaphore(8, 3);
    let semaphore = semaphore.expiry(MINUTE);
    let mut held = fill(&semaphore, 8).await;
    sleep(ROUND_TRIP * 2).await;
    let guard = held[0].guards().iter().next().unwrap();
    let losing = dispatcher.release(guard.name(), guard.token(), Succession::HandOver);
    losing.await.unwrap();

    let first = tokio::spawn(take(semaphore.clone()));
    sleep(ROUND_TRIP * 5).await;
    let second = tokio::spawn(take(semaphore));
    sleep(ROUND_TRIP * 30).await;
    assert!(!first.is_finished() && !second.is_finished());

    held.pop().unwrap().release().await.unwrap();
    sleep(ROUND_TRIP * 3).await;
    assert!(
        first.is_finished() && !second.is_finished(),
        "the first keeps its turn"
    );
}

#[tokio::test(start_paused = true)]
async fn a_slot_that_nobody_offers_is_found_within_a_few_round_trips() {
    for waited in [5, 30, 100] {
        let (semaphore, nodes, _) = distant_semaphore(100, 1);
        let held = semaphore.acquire_many(100).await.unwrap();
        let waiter = tokio::spawn(take(semaphore));
        sleep(ROUND_TRIP * waited).await;

        let guard = held.guards().iter().next().unwrap();
        let releasing = nodes[0].release(guard.name(), guard.token(), Succession::HandOver);
        releasing.await.unwrap();
        assert!(timeout(ROUND_TRIP * 8, waiter).await.is_ok(), "{waited}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_has_its_permit_keeps_no_other_slot_from_a_try() {
    let node = MemoryNode::new();
    let [ann, bob] = [(); 2].map(|()| Redsync::new([node.clone()]).unwrap().semaphore("pool", 8));
    for _ in 0..50 {
        let released = bob.acquire_now().await.unwrap();
        let kept = ann.held().await;
        released.release().await.unwrap();

        let rest = bob
            .try_acquire_many(7)
            .await
            .unwrap()
            .expect("seven are free");
        drop((kept, rest));
        sleep(MINUTE).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dispatcher_that_has_lost_its_data_gets_no_more_offers() {
    let servers = servers(3);
    let semaphore = connect(&servers).await.semaphore("pool", 8);
    let semaphore = semaphore.expiry(MINUTE).fail_fast(false);
    let mut held = fill(&semaphore, 8).await;
    let epoch = |server: &&RedisServer| {
        server
            .get("{pool}:redsync:slots:redsync:tagged:fence")
            .unwrap()
    };
    let dispatcher = servers.iter().min_by_key(epoch).unwrap();

    let callers_on = |server: &RedisServer| {
        server.command(&["ZCARD", "{pool}:redsync:line"]).int() / 2
            + i64::from(server.get("pool").is_some())
    };
    let wait_for = |callers| {
        let mut others = servers.iter().filter(|it| it.url() != dispatcher.url());
        let others = [others.next().unwrap(), others.next().unwrap()];
        wait_until("the callers are at the door", DEADLINE, || {
            others.map(callers_on) == [callers; 2]
        });
    };

    let mut waiters = JoinSet::new();
    wait_for(0);
    for number in 0..6 {
        if number == 3 {
            dispatcher.flushall();
        }
        let semaphore = semaphore.clone();
        waiters.spawn(async move { (number, take(semaphore).await) });
        wait_for(number + 1);
        if number == 0 {
            wait_until("the first caller waits for a slot", DEADLINE, || {
                dispatcher
                    .command(&["ZCARD", "{pool}:redsync:slot:0:redsync:tagged:line"])
                    .int()
                    > 0
            });
        }
    }

    for expected in 0..6 {
        drop(held.remove(0));
        let (number, permit) = soon(waiters.join_next()).await.unwrap().unwrap();
        assert_eq!(number, expected);
        held.push(permit);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_channels_neither_publishes_nor_subscribes_for_a_free_slot() {
    let server = RedisServer::start();
    server.command(&[
        "ACL",
        "SETUSER",
        "ann",
        "on",
        ">secret",
        "~*",
        "resetchannels",
        "+@all",
    ]);
    let ann = client_for([server.url().replace("://", "://ann:secret@")]);
    let denials = || format!("{:?}", server.command(&["ACL", "LOG"]));
    let before = denials();

    let permit = ann.semaphore("pool", 8).expiry(MINUTE).held().await;
    permit.release().await.unwrap();
    ann.drain(DEADLINE).await;
    assert_eq!(denials(), before);

    // The door's holder accepts offers, and is in no slot's queue.
    let held = ann
        .semaphore("pool", 8)
        .expiry(MINUTE)
        .try_acquire_many(8)
        .await
        .unwrap()
        .unwrap();
    server.command(&["SET", "pool", &format!("0ffe{:036x}.0ms6emw7yr@bob", 1)]);
    held.release().await.unwrap();
    ann.drain(DEADLINE).await;

    assert_eq!(denials().matches("toplevel").count(), 1, "{}", denials());
    assert!(
        !denials().contains("grants:0000000000000000"),
        "{}",
        denials()
    );
    assert_eq!(
        connect_to(&server)
            .await
            .semaphore("pool", 8)
            .taken_permits()
            .await
            .unwrap(),
        0
    );
}
