//! A semaphore: never more than its number of callers at a time, in the order of arrival, and no
//! slot lies idle.

use std::collections::HashSet;
use std::env;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::scripted::{Kind, Scripted};
use crate::support::{
    DEADLINE, Held, assert_contains, before_expiry, client_for, client_on, cluster, connect,
    connect_to, default_client, keys_on, patient_builder, soon, timed, wait_for_release,
};
use rand::RngExt;
use redsync::clock::TokioClock;
use redsync::{ErrorKind, LostSignals, Permit, Redsync, Semaphore, Wait};
use redsync_testkit::{Proxy, RedisServer, Stopwatch, ms, secs, servers, wait_until};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// A wait that ends before a request's deadline. It outlasts a stall of the machine, in which nodes
/// would seem to fail.
const SHORT_WAIT: Duration = ms(380);

/// Who works. Fails if more work than there are slots, or two in one slot.
struct OccupancyCheck {
    slots: usize,
    workers: Mutex<Vec<(u32, LostSignals)>>,
    entered: AtomicU32,
}

impl OccupancyCheck {
    fn new(slots: usize) -> Arc<Self> {
        Arc::new(Self {
            slots,
            workers: Mutex::default(),
            entered: AtomicU32::new(0),
        })
    }

    /// Waits for a permit, works for `length`, and releases it.
    async fn visit(&self, semaphore: &Semaphore, length: Duration) {
        self.work(semaphore.acquire().await.expect("the nodes answer"), length)
            .await;
    }

    async fn work(&self, permit: Permit, length: Duration) {
        let slot = permit.slot();
        let others: Vec<u32> = {
            let mut workers = self.workers.lock().unwrap();
            workers.push((slot, permit.guards().lost()));
            // A guard that was lost on a busy machine does not count.
            workers
                .iter()
                .filter(|(_, lost)| lost.is_valid())
                .map(|(slot, _)| *slot)
                .collect()
        };
        assert!(others.len() <= self.slots, "{others:?} work at once");
        assert!(
            others.iter().filter(|other| **other == slot).count() <= 1,
            "two work in slot {slot}"
        );
        self.entered.fetch_add(1, Ordering::Relaxed);
        sleep(length).await;
        {
            let mut workers = self.workers.lock().unwrap();
            let at = workers
                .iter()
                .position(|(other, _)| *other == slot)
                .unwrap();
            drop(workers.remove(at));
        }
        // It may have been lost.
        let _ = permit.release().await;
    }

    fn entered(&self) -> u32 {
        self.entered.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn never_more_callers_work_than_there_are_slots() {
    for (servers, slots) in [(servers(1), 3), (servers(3), 2), (servers(3), 5)] {
        let room = OccupancyCheck::new(slots as usize);
        let mut callers = JoinSet::new();
        for _ in 0..4 {
            let semaphore = connect(&servers).await.semaphore("render", slots);
            for _ in 0..3 {
                let (room, semaphore) = (Arc::clone(&room), semaphore.clone());
                callers.spawn(async move {
                    for _ in 0..4 {
                        room.visit(&semaphore, ms(50)).await;
                    }
                });
            }
        }

        let all = async { while callers.join_next().await.transpose().unwrap().is_some() {} };
        timeout(DEADLINE * 6, all)
            .await
            .expect("everybody gets a permit");

        assert_eq!(room.entered(), 48);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_slot_lies_idle_while_callers_wait() {
    for (servers, slots) in [
        (servers(1), 1),
        (servers(1), 3),
        (servers(3), 2),
        (servers(3), 5),
    ] {
        let mut callers = JoinSet::new();
        for _ in 0..4 {
            // A caller that missed a release would only notice it at its next renewal, after 20 s.
            let semaphore = connect(&servers)
                .await
                .semaphore("render", slots)
                .expiry(secs(60));
            for semaphore in [semaphore.clone(), semaphore.clone(), semaphore] {
                callers.spawn(async move { semaphore.held().await });
            }
        }

        let mut held: Vec<Permit> = Vec::new();
        while let Some(permit) = soon(callers.join_next()).await {
            held.push(permit.unwrap());
            if held.len() == slots as usize {
                let any = rand::rng().random_range(0..held.len());
                held.swap_remove(any).release().await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_get_permits_in_the_order_of_arrival() {
    for servers in [servers(1), servers(3)] {
        let (ann, bob) = (connect(&servers).await, connect(&servers).await);
        let held = [0, 1].map(|_| ann.semaphore("render", 2));
        let mut held = vec![held[0].held().await, held[1].held().await];
        // The holders leave the door and the queues in the background. Their places must not count
        // as a caller's.
        wait_for_release("the door is free and nobody waits", || {
            keys_on(&servers)
                .iter()
                .all(|(_, key)| key != "render" && !key.ends_with(":line"))
        });
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut waiting = JoinSet::new();
        for number in 0..5 {
            let (semaphore, order) = (
                [&ann, &bob][number % 2]
                    .semaphore("render", 2)
                    .owner(format!("caller-{number}")),
                Arc::clone(&order),
            );
            waiting.spawn(async move {
                let permit = semaphore.held().await;
                order.lock().unwrap().push(number);
                permit
            });
            // The first one waits for the slots, and the others behind it.
            let (name, behind) = if number == 0 {
                ("{render}:redsync:slot:0", 1)
            } else {
                ("render", number)
            };
            wait_until("the caller waits", DEADLINE, || {
                // On a busy machine, a waiter may have the lease of one node, and then it is not in
                // the queue there.
                servers
                    .iter()
                    .filter(|server| waits(server, name) >= behind)
                    .count()
                    > servers.len() / 2
            });
        }

        for number in 0..5 {
            // A node that lags can send a caller to a slot that is taken, and the manual lets the next
            // caller overtake it until it has noticed. So no slot is freed before that.
            wait_until("the next caller waits for both slots", DEADLINE, || {
                (0..2).all(|slot| {
                    let queue = format!("{{render}}:redsync:slot:{slot}:redsync:tagged:line");
                    let has_caller = |server: &&RedisServer| {
                        let waiters = server.command(&["ZRANGE", &queue, "0", "-1"]);
                        let label = format!("@caller-{number}");
                        waiters
                            .array()
                            .iter()
                            .any(|token| token.text().ends_with(&label))
                    };
                    servers.iter().filter(has_caller).count() > servers.len() / 2
                })
            });
            held.remove(0).release().await.unwrap();
            held.push(waiting.join_next().await.unwrap().unwrap());
            assert_eq!(order.lock().unwrap().len(), number + 1);
        }

        assert_eq!(*order.lock().unwrap(), [0, 1, 2, 3, 4]);
    }
}

/// How many callers have a place in the queue of the lock `name`.
fn waits(server: &RedisServer, name: &str) -> usize {
    let queue = match name.contains('{') {
        true => format!("{name}:redsync:tagged:line"),
        false => format!("{{{name}}}:redsync:line"),
    };
    usize::try_from(server.command(&["ZCARD", &queue]).int()).unwrap() / 2
}

#[tokio::test(flavor = "multi_thread")]
async fn the_slot_of_a_dead_holder_is_free_after_its_expiry() {
    let servers = servers(3);
    let (ann, bob) = (connect(&servers).await, connect(&servers).await);
    let semaphore = |redsync: &Redsync| redsync.semaphore("render", 2).expiry(secs(2));
    let (dead, alive) = (semaphore(&ann).held().await, semaphore(&ann).held().await);
    let slot = dead.slot();
    let began = Instant::now();
    // From here on, nothing renews or releases it.
    drop(dead.into_guards().into_leases());

    let next = soon(semaphore(&bob).acquire()).await.unwrap();

    assert_eq!(next.slot(), slot);
    assert!(began.elapsed() > secs(1), "{:?}", began.elapsed());
    assert!(alive.guards().is_valid());
}

#[tokio::test(flavor = "multi_thread")]
async fn several_permits_are_acquired_all_or_none() {
    for servers in [servers(1), servers(3)] {
        let (ann, bob) = (connect(&servers).await, connect(&servers).await);
        // A node that the holder misses would grant the waiting caller a lease, and no place.
        let two = ann
            .semaphore("render", 3)
            .fail_fast(false)
            .acquire_many(2)
            .await
            .unwrap();
        let slots: Vec<u32> = two.slots().collect();
        assert!(
            slots.len() == 2 && slots[0] < slots[1] && two.slot() == slots[0],
            "{slots:?}"
        );
        assert!(
            bob.semaphore("render", 3)
                .try_acquire_many(2)
                .await
                .unwrap()
                .is_none()
        );

        let all = bob.semaphore("render", 3);
        let waiting = tokio::spawn(async move { all.acquire_many(3).await.unwrap() });
        let slot = format!("{{render}}:redsync:slot:{}", slots[0]);
        wait_until("the caller waits", DEADLINE, || {
            servers.iter().all(|server| waits(server, &slot) == 1)
        });
        assert!(
            ann.semaphore("render", 3)
                .try_acquire()
                .await
                .unwrap()
                .is_none(),
            "the waiting caller has it"
        );
        two.release().await.unwrap();

        let all = before_expiry(waiting).await.unwrap();
        assert_eq!(all.slots().collect::<Vec<_>>(), [0, 1, 2]);
        all.release().await.unwrap();
        ann.semaphore("render", 3)
            .try_acquire()
            .await
            .unwrap()
            .expect("all are free")
            .release()
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_that_want_several_slots_do_not_keep_each_other_from_them() {
    for servers in [servers(1), servers(3)] {
        let mut callers = JoinSet::new();
        for _ in 0..6 {
            let semaphore = connect(&servers).await.semaphore("render", 3);
            callers.spawn(async move {
                for _ in 0..10 {
                    semaphore
                        .acquire_many(2)
                        .await
                        .unwrap()
                        .release()
                        .await
                        .unwrap();
                }
            });
        }

        let all = async { while callers.join_next().await.transpose().unwrap().is_some() {} };
        timeout(DEADLINE * 3, all)
            .await
            .expect("everybody gets its permits");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_cluster_all_keys_of_a_semaphore_are_in_one_slot_of_it() {
    let server = cluster();
    let (ann, bob) = (connect_to(&server).await, connect_to(&server).await);
    for name in ["render", "{render}:42", "a{b}c"] {
        let held = ann.semaphore(name, 2).acquire_many(2).await.unwrap();
        let semaphore = bob.semaphore(name, 2);
        let waiting = tokio::spawn(async move { semaphore.held().await });
        let slot = held.guards().iter().next().unwrap().name().clone();
        wait_until("the caller waits", DEADLINE, || {
            waits(&server, slot.as_str()) == 1
        });
        let slots: HashSet<i64> = server
            .keys()
            .iter()
            .map(|key| server.command(&["CLUSTER", "KEYSLOT", key]).int())
            .collect();
        assert_eq!(slots.len(), 1, "{:?}", server.keys());
        held.release().await.unwrap();
        before_expiry(waiting)
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
        server.flushall();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_does_not_wait_gets_each_free_slot() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    for slots in [1, 4, 40] {
        let semaphore = redsync.semaphore(format!("render:{slots}"), slots);
        let mut held = Vec::new();
        for _ in 0..slots {
            held.push(semaphore.try_acquire().await.unwrap().expect("one is free"));
        }
        let mut numbers: Vec<u32> = held.iter().map(Permit::slot).collect();
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..slots));
        assert!(semaphore.try_acquire().await.unwrap().is_none());
        let error = semaphore
            .clone()
            .wait(SHORT_WAIT)
            .acquire()
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Taken);
        assert_contains(
            &error,
            &["semaphore \"render:", "does not have enough free slots"],
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_node_neither_delays_a_caller_that_does_not_wait_nor_changes_its_error() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // With so many slots, a caller looks for free ones.
    let semaphore = redsync.semaphore("render", 20);
    let held = semaphore.acquire_many(20).await.unwrap();
    servers[2].pause();

    // A request to the hung node takes 2 s, and a search for free slots 1 s.
    let (took, tried) = timed(semaphore.clone().try_acquire()).await;
    let error = semaphore
        .clone()
        .wait(SHORT_WAIT)
        .acquire()
        .await
        .unwrap_err();

    assert!(tried.unwrap().is_none() && took < secs(1), "{took:?}");
    assert_eq!(error.kind(), ErrorKind::Taken, "{error}");
    servers[2].resume();
    held.release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn of_many_callers_that_try_at_once_as_many_succeed_as_there_are_slots() {
    for servers in [servers(1), servers(3)] {
        let mut clients = Vec::new();
        for _ in 0..10 {
            clients.push(connect(&servers).await);
        }
        let mut succeeded = Vec::new();
        for round in 0..10 {
            let mut tries = JoinSet::new();
            for redsync in &clients {
                let semaphore = redsync.semaphore(format!("render:{round}"), 3);
                tries.spawn(async move { semaphore.try_acquire().await.unwrap() });
            }
            let permits: Vec<Permit> = tries.join_all().await.into_iter().flatten().collect();
            succeeded.push(permits.len());
        }
        println!("{} nodes: {succeeded:?} of 3", servers.len());
        // On several nodes, each of three callers may get one lease of a slot, and then none gets
        // the slot.
        let most = succeeded.iter().filter(|number| **number == 3).count();
        assert!(
            most >= if servers.len() == 1 { 10 } else { 1 },
            "{succeeded:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_callers_that_reach_two_of_three_nodes_each_do_not_get_two_slots() {
    let servers = servers(3);
    let room = OccupancyCheck::new(2);
    let mut callers = JoinSet::new();
    let mut proxies = Vec::new();
    for cut_off in 0..3 {
        let proxy = Proxy::before(&servers[cut_off]);
        let urls = (0..3).map(|node| {
            if node == cut_off {
                proxy.url()
            } else {
                servers[node].url()
            }
        });
        let redsync = client_for(urls);
        redsync.check_nodes().await.unwrap();
        let semaphore = redsync.semaphore("render", 2).expiry(secs(2));
        semaphore.held().await.release().await.unwrap();
        // The node still gets the requests, but the caller does not learn of that.
        proxy.drop_replies();
        proxies.push(proxy);
        let room = Arc::clone(&room);
        callers.spawn(async move {
            for _ in 0..20 {
                room.visit(&semaphore, ms(20)).await;
            }
        });
    }

    let all = async { while callers.join_next().await.transpose().unwrap().is_some() {} };
    timeout(DEADLINE * 6, all)
        .await
        .expect("everybody gets a permit");

    assert_eq!(room.entered(), 60);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_number_of_slots_is_refused_until_the_last_permit_has_expired() {
    for servers in [servers(1), servers(3)] {
        let (ann, bob) = (connect(&servers).await, connect(&servers).await);
        let semaphore = |redsync: &Redsync, slots| {
            redsync
                .semaphore("render", slots)
                .expiry(secs(600))
                .fail_fast(false)
        };
        let permit = semaphore(&ann, 2).held().await;
        let name = "{render}:redsync:slots";
        let let_mark_end_in = |millis| {
            for server in &servers {
                server.command(&["PEXPIRE", name, millis]);
            }
        };
        // The mark is renewed with the permit.
        let_mark_end_in("100000");
        permit.guards().extend().await.unwrap();
        let is_renewed = |server: &RedisServer| (100_001..=600_000).contains(&server.pttl(name));
        assert!(servers.iter().all(is_renewed));

        let waited = semaphore(&bob, 3).acquire().await.unwrap_err();
        let tried = semaphore(&bob, 3).try_acquire().await.unwrap_err();

        for error in [waited, tried] {
            assert_eq!(error.kind(), ErrorKind::Invalid);
            assert_contains(
                &error,
                &["invalid slots: semaphore \"render\" is in use with a slot count of 2, not 3"],
            );
        }
        permit.release().await.unwrap();
        let mark = || servers.iter().any(|server| server.get(name).is_some());
        assert!(servers.iter().all(is_renewed));
        let_mark_end_in("1");
        wait_until("the mark expires", DEADLINE, || !mark());
        semaphore(&bob, 3).held().await.release().await.unwrap();

        // An operator need not wait for that.
        let present = bob
            .inspect(name)
            .await
            .unwrap()
            .holder()
            .expect("the mark is there");
        bob.mutex(name).force_unlock(&present).await.unwrap();
        semaphore(&ann, 2).held().await.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_keep_the_number_of_slots_for_as_long_as_a_permit_is_held() {
    let redsync = default_client(["memory:"]);
    let _permit = redsync.semaphore("render", 2).held().await;

    sleep(secs(60)).await;

    let error = redsync
        .semaphore("render", 3)
        .try_acquire()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_without_a_majority_learns_of_the_other_number_from_a_single_node() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let other = connect_to(&servers[0])
        .await
        .semaphore("render", 5)
        .expiry(secs(60));
    other.held().await.release().await.unwrap();
    servers[1].pause();

    let semaphore = redsync.semaphore("render", 2);
    let tried = semaphore.try_acquire().await.unwrap_err();
    let waited = semaphore.wait(secs(2)).acquire().await.unwrap_err();

    servers[1].resume();
    for error in [tried, waited] {
        assert_contains(&error, &["is in use with a slot count of 5, not 2"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_number_of_slots_is_refused_while_a_released_slot_stays_closed() {
    for servers in [servers(1), servers(3)] {
        let redsync = connect(&servers).await;
        let semaphore = |slots| {
            redsync
                .semaphore("render", slots)
                .expiry(secs(1))
                .timeout_factor(0.5)
        };
        semaphore(1)
            .hold_at_least(secs(60))
            .held()
            .await
            .release()
            .await
            .unwrap();
        // The mark and the slot would have expired by now.
        sleep(secs(2)).await;

        let error = semaphore(2).try_acquire().await.unwrap_err();

        assert_contains(&error, &["is in use with a slot count of 1, not 2"]);
        assert!(semaphore(1).try_acquire().await.unwrap().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_caller_keeps_the_capacity_lease_and_notices_another_number() {
    let server = RedisServer::start();
    let (ann, bob) = (connect_to(&server).await, connect_to(&server).await);
    let semaphore = |redsync: &Redsync| redsync.semaphore("render", 2).expiry(secs(1));
    // Nothing renews these leases or their mark.
    let held = semaphore(&ann)
        .expiry(secs(60))
        .acquire_many(2)
        .await
        .unwrap()
        .into_guards()
        .into_leases();
    let mark = "{render}:redsync:slots";
    server.command(&["PEXPIRE", mark, "1000"]);
    let waiting = tokio::spawn(async move { semaphore(&bob).acquire().await });

    // Longer than the mark would last by itself.
    sleep(secs(3)).await;
    let present = server
        .get(mark)
        .expect("the waiting caller renews the mark");
    server.command(&["SET", mark, &present.replace("2-slots", "5-slots")]);

    let error = soon(waiting).await.unwrap().unwrap_err();
    assert_contains(&error, &["is in use with a slot count of 5, not 2"]);
    assert_eq!(held.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_free_slot_takes_one_round_trip() {
    const LATENCY: Duration = secs(1);
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    // With this expiry, the node may take two seconds.
    let semaphore = client_for([proxy.url()])
        .semaphore("render", 1)
        .expiry(secs(40));
    // The first call also connects. The second one finds the mark.
    semaphore.held().await.release().await.unwrap();
    let free = || server.get("render").is_none() && server.get("{render}:redsync:slot:0").is_none();
    wait_for_release("the door and the slot are free", free);
    proxy.delay(LATENCY);

    let began = Stopwatch::start();
    let _permit = semaphore.held().await;

    assert!(began.net() < LATENCY * 3 / 2, "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_gives_up_leaves_only_the_capacity_lease() {
    let servers = servers(3);
    let (ann, bob) = (connect(&servers).await, connect(&servers).await);
    let all = ann.semaphore("render", 3).acquire_many(3).await.unwrap();
    let left = || {
        let keys = keys_on(&servers).into_iter().map(|(_, key)| key);
        keys.filter(|key| !key.contains(":slots") && !key.contains(":slot:"))
            .collect::<Vec<_>>()
    };
    let queues = || {
        keys_on(&servers)
            .into_iter()
            .any(|(_, key)| key.ends_with(":line"))
    };

    assert!(
        bob.semaphore("render", 3)
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
    let error = bob
        .semaphore("render", 3)
        .wait(SHORT_WAIT)
        .acquire()
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Taken);
    let semaphore = bob.semaphore("render", 3);
    let waiting = tokio::spawn(async move { semaphore.acquire().await });
    wait_until("the caller waits", DEADLINE, queues);
    waiting.abort();

    wait_for_release("nobody waits", || left().is_empty() && !queues());
    all.release().await.unwrap();
    let slots = || {
        keys_on(&servers)
            .into_iter()
            .any(|(_, key)| key.contains(":slot:"))
    };
    wait_for_release("all slots are free", || !slots());
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_numbers_and_polling_are_refused() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    for (semaphore, permits, reason) in [
        (redsync.semaphore("render", 0), 1, "invalid slots: 0 slots"),
        (
            redsync.semaphore("render", 257),
            1,
            "invalid slots: 257 is more than 256",
        ),
        (
            redsync.semaphore("render", 2),
            3,
            "invalid permits: 3 is not between 1 and the number of slots, 2",
        ),
        (redsync.semaphore("render", 2), 0, "invalid permits: 0"),
        (redsync.semaphore("", 2), 1, "invalid name"),
        (redsync.semaphore("n".repeat(1010), 2), 1, "invalid name"),
        (
            redsync.semaphore("render", 2).wait(Wait::tries(2)),
            1,
            "invalid wait",
        ),
    ] {
        let error = semaphore.acquire_many(permits).await.unwrap_err();
        assert_contains(&error, &[reason]);
    }
    assert!(server.keys().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn each_slot_has_its_own_fences() {
    let servers = servers(3);
    let semaphore = connect(&servers).await.semaphore("render", 2).fenced();
    let first = semaphore.acquire_many(2).await.unwrap();
    let earlier: Vec<_> = first.fences().collect();
    first.release().await.unwrap();

    let second = semaphore.acquire_many(2).await.unwrap();

    for ((slot, earlier), (same, later)) in earlier.into_iter().zip(second.fences()) {
        assert!(slot == same && earlier < later);
    }
}

/// Nodes restart one after the other, and callers come and go. `REDSYNC_HISTORY_SECONDS` is how
/// long.
#[tokio::test(flavor = "multi_thread")]
async fn restarts_of_a_node_let_no_more_callers_in() {
    let length =
        env::var("REDSYNC_HISTORY_SECONDS").map_or(3, |seconds| seconds.parse().expect("a number"));
    let (servers, room) = (servers(3), OccupancyCheck::new(2));
    let is_over = Arc::new(AtomicBool::new(false));
    let mut callers = JoinSet::new();
    for _ in 0..5 {
        // With the restart guard, a node that has lost its leases does not vote.
        let semaphore = default_client(servers.iter().map(RedisServer::url))
            .semaphore("render", 2)
            .expiry(secs(2))
            .timeout_factor(0.25);
        let (room, is_over) = (Arc::clone(&room), Arc::clone(&is_over));
        callers.spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                if let Ok(permit) = semaphore.clone().wait(secs(5)).acquire().await {
                    let length = ms(rand::rng().random_range(0..50));
                    room.work(permit, length).await;
                }
            }
        });
    }
    // All servers have just started, so they do not vote yet.
    wait_until("somebody works", 3 * DEADLINE, || room.entered() > 0);

    let began = Instant::now();
    for server in servers.iter().cycle() {
        if began.elapsed() > secs(length) {
            break;
        }
        server.kill();
        // While it is down, the other two decide.
        sleep(secs(1) / 5).await;
        server.restart();
        let before = room.entered();
        // Its vote counts again after the expiry. Until then, no other may restart.
        sleep(secs(5) / 2).await;
        wait_until(
            "a caller gets a permit after the restart",
            3 * DEADLINE,
            || room.entered() > before,
        );
    }
    is_over.store(true, Ordering::Relaxed);

    let all = async { while callers.join_next().await.transpose().unwrap().is_some() {} };
    timeout(DEADLINE * 2, all).await.expect("the callers end");
    println!("{} permits in {:?}", room.entered(), began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_count_of_taken_permits_follows_the_permits_of_other_clients() {
    let server = RedisServer::start();
    let semaphore = connect_to(&server).await.semaphore("pool", 4);
    let observer = connect_to(&server).await.semaphore("pool", 4).fenced();
    assert_eq!(observer.taken_permits().await.unwrap(), 0);
    assert!(server.keys().is_empty(), "counting writes nothing");

    let one = semaphore.held().await;
    let two = semaphore.acquire_many(2).await.unwrap();
    assert_eq!(observer.taken_permits().await.unwrap(), 3);

    two.release().await.unwrap();
    assert_eq!(observer.taken_permits().await.unwrap(), 1);

    one.release().await.unwrap();
    assert_eq!(observer.taken_permits().await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn taken_permits_are_counted_by_the_number_of_slots_that_is_in_use() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let _permit = redsync
        .semaphore("pool", 3)
        .expiry(secs(600))
        .acquire_many(3)
        .await
        .unwrap();

    assert_eq!(
        redsync.semaphore("pool", 1).taken_permits().await.unwrap(),
        3
    );
    assert_eq!(
        redsync
            .semaphore("pool", 0)
            .taken_permits()
            .await
            .unwrap_err()
            .kind(),
        ErrorKind::Invalid
    );

    assert_eq!(server.command(&["DEL", "{pool}:redsync:slots"]).int(), 1);
    assert_eq!(
        redsync.semaphore("pool", 3).taken_permits().await.unwrap(),
        3
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn counting_taken_permits_needs_a_majority() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let semaphore = redsync.semaphore("pool", 2).expiry(secs(600));
    servers[0].kill();
    let _permit = semaphore.held().await;
    assert_eq!(semaphore.taken_permits().await.unwrap(), 1);

    servers[1].kill();

    let error = semaphore.taken_permits().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoQuorum);
    assert_contains(
        &error,
        &["no quorum to inspect lock \"pool\": 2 of 3 nodes failed"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn inspecting_a_semaphore_shows_the_holder_of_each_slot() {
    let server = RedisServer::start();
    let redsync = patient_builder()
        .urls(server.url())
        .prefix("app:")
        .connect()
        .await
        .unwrap();
    assert!(redsync.inspect_semaphore("pool").await.unwrap().is_none());
    let permit = redsync
        .semaphore("pool", 3)
        .timeout_factor(0.25)
        .owner("ann")
        .held()
        .await;

    let inspection = redsync
        .inspect_semaphore("pool")
        .await
        .unwrap()
        .expect("it is in use");

    assert_eq!(inspection.taken(), 1);
    assert_eq!(inspection.slots().len(), 3);
    assert_eq!(
        inspection.slots()[permit.slot() as usize]
            .holder()
            .unwrap()
            .owner(),
        Some("ann")
    );
}

#[tokio::test(start_paused = true)]
async fn a_caller_of_several_permits_finds_free_slots_without_entering_their_queues() {
    let clock = TokioClock::new();
    let node = Scripted::with_clock(clock.clone());
    let redsync = client_on(&clock, node.clone());
    let pool = redsync.semaphore("pool", 16);
    let _held = pool.acquire_many(8).await.unwrap();

    // Its first attempt is at random slots, and nearly always meets a taken one.
    let _rest = pool.acquire_many(8).await.unwrap();

    let entered = node.requests(&[Kind::Enter]);
    assert!(
        entered
            .iter()
            .all(|request| request.name.as_str() == "pool"),
        "{entered:?}"
    );
}
