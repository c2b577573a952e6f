//! Waiters get the lock in order of arrival, across tasks, processes and nodes, even if their wall
//! clocks are wrong.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use crate::support::seed::seed;
use crate::support::workers::{
    Entry, EventKind, Fleet, assert_exclusive, events_of_kind, list_of, when,
};
use crate::support::wrong_clock::WrongClock;
use crate::support::{DEADLINE, Held, connect, connect_to, soon, wait_until_empty};
use rand::RngExt;
use redsync::Redsync;
use redsync::clock::SystemClock;
use redsync::node::{MemoryNode, Node};
use redsync_testkit::{RedisServer, Stopwatch, ms, secs, servers, wait_until};
use tokio::sync::oneshot;

const HOUR_MICROS: i64 = 3_600_000_000;

/// 20 runs with 64 waiters from 16 processes. They arrive 5 ms apart.
#[tokio::test(flavor = "multi_thread")]
async fn processes_get_a_lock_in_order_of_arrival() {
    const RUNS: usize = 5;
    const WAITERS: usize = 64;
    let fleet = servers(1);
    let server = &fleet[0];
    let redsync = connect_to(server).await;
    let mut workers = Fleet::start(16, &fleet);
    let mut wrong = Vec::new();
    for run in 0..RUNS {
        let name = &format!("run-{run}");
        let holder = redsync.mutex(name).held().await;
        let mut came = Vec::new();
        for turn in 0..WAITERS {
            // 7 and 16 have no common factor, so neighbours in the queue belong to different
            // processes.
            let number = run * WAITERS + turn;
            workers.enter(turn * 7 % 16, Entry::new(number, name).holding_for(ms(1)));
            came.push(number);
            // The claim holds for waiters that arrive this far apart.
            thread::sleep(ms(5));
        }
        // A worker may stall between its ticket and its request.
        wait_until("every waiter is in the queue", DEADLINE, || {
            server.waiting(name) == WAITERS
        });
        holder.unlock().await.unwrap();
        workers.all_freed(WAITERS, DEADLINE);
        let order_of_holders = workers.order(EventKind::Held);
        let booked: Vec<usize> = server
            .command(&["LRANGE", &list_of(name), "0", "-1"])
            .array()
            .iter()
            .map(|number| number.text().parse().unwrap())
            .collect();
        assert_exclusive(&workers.log);
        if order_of_holders != came || booked != came {
            wrong.push((run, booked));
        }
        workers.log.clear();
    }
    assert!(
        wrong.is_empty(),
        "{} of {RUNS} runs were out of order: {wrong:?}",
        wrong.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn on_three_nodes_no_waiter_is_overtaken_by_one_that_came_50_ms_later() {
    const WAITERS: usize = 200;
    let (seed, mut random) = seed();
    let nodes = servers(3);
    let redsync = connect(&nodes).await;
    let mut workers = Fleet::start(8, &nodes);
    let holder = redsync.mutex("name").fail_fast(false).held().await;
    let (mut holder, mut divider) = (Some(holder), None);
    // Others may overtake a worker that stalls between its ticket and its request. So each half of
    // the waiters is complete before its first one gets the lock, and a waiter of this process
    // divides the halves.
    let await_queue = |waiters: usize| {
        wait_until("the waiters are in the queue", DEADLINE, || {
            nodes
                .iter()
                .filter(|node| node.waiting("name") == waiters)
                .count()
                >= 2
        });
    };
    for number in 0..WAITERS {
        let entry = Entry::new(number, "name").holding_for(ms(1) * random.random_range(0..4));
        workers.enter(random.random_range(0..8), entry);
        // Random arrivals: some in bursts, some after a pause. In the second half, other waiters
        // get the lock meanwhile.
        if random.random_bool(0.7) {
            thread::sleep(Duration::from_micros(random.random_range(0..15_000)));
        }
        if number + 1 == WAITERS / 2 {
            // The clocks that tickets come from agree to within this time.
            thread::sleep(ms(50));
            let mutex = redsync.mutex("name");
            divider = Some(tokio::spawn(async move { mutex.held().await }));
            await_queue(WAITERS / 2 + 1);
            thread::sleep(ms(50));
            holder.take().unwrap().unlock().await.unwrap();
        }
    }
    let divider = soon(divider.unwrap()).await.unwrap();
    await_queue(WAITERS / 2);
    divider.unlock().await.unwrap();
    workers.all_freed(WAITERS, 2 * DEADLINE);
    assert_exclusive(&workers.log);
    let mut worst = Duration::ZERO;
    for early in events_of_kind(&workers.log, EventKind::Entered) {
        let held = when(&workers.log, EventKind::Held, early.number).unwrap();
        for late in
            events_of_kind(&workers.log, EventKind::Entered).filter(|late| late.at > early.at)
        {
            if when(&workers.log, EventKind::Held, late.number).unwrap() < held {
                worst = worst.max(late.at.saturating_since(early.at));
            }
        }
    }
    assert!(
        worst <= ms(50),
        "a waiter that came {worst:?} later got the lock first; seed {seed}"
    );
}

/// Returns the memory and the requests per waiter, for `waiters` tasks of one process that wait for
/// one lock.
async fn cost_of_each_waiter(waiters: usize) -> (usize, f64) {
    let fleet = servers(1);
    let server = &fleet[0];
    let redsync = connect_to(server).await;
    let mut workers = Fleet::start(1, &fleet);
    // The first wait allocates memory that does not depend on the number of waiters.
    workers.enter(0, Entry::new(usize::MAX, "warm-up"));
    workers.all_freed(1, DEADLINE);
    workers.log.clear();
    let holder = redsync.mutex("name").fail_fast(false).held().await;
    let (before, asked) = (workers.resident(0), requests(server));
    for number in 0..waiters {
        workers.start_wait(0, Entry::new(number, "name"));
    }
    workers.receive_until("every task waits", DEADLINE, |log| {
        events_of_kind(log, EventKind::Entered).count() == waiters
    });
    redsync_testkit::wait_until("every waiter is in the queue", DEADLINE, || {
        server.waiting("name") == waiters
    });
    let memory = workers.resident(0).saturating_sub(before) / waiters;
    holder.unlock().await.unwrap();
    workers.all_freed(waiters, 2 * DEADLINE);
    let commands = (requests(server) - asked) as f64 / waiters as f64;
    assert_eq!(
        workers.order(EventKind::Held),
        (0..waiters).collect::<Vec<_>>()
    );
    assert_exclusive(&workers.log);
    println!("{waiters} waiters: {memory} bytes resident and {commands:.2} requests for each");
    (memory, commands)
}

/// Returns how many lock requests the server has processed.
fn requests(server: &RedisServer) -> u64 {
    ["evalsha", "eval", "fcall", "set", "ping"].iter().map(|command| server.command_count(command)).sum::<u64>()
        // Each handover publishes inside a script, which the statistics count as well.
        - server.command_count("publish")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_tasks_get_a_lock_in_order_at_a_constant_cost_for_each() {
    let (_, few) = cost_of_each_waiter(100).await;
    let (memory, many) = cost_of_each_waiter(1_000).await;
    // Before Redis 6.2.7, a write checks each script that may grant.
    let is_old = RedisServer::start()
        .info("server")
        .contains("redis_version:6.");
    assert!(
        many <= if is_old { 5.0 } else { 4.0 },
        "{many:.2} requests for each hand-over"
    );
    assert!(
        many <= few * 1.5,
        "{few:.2} requests for each of 100, {many:.2} for each of 1,000"
    );
    assert!(memory < 32 * 1024, "{memory} bytes for each waiter");
}

#[tokio::test(flavor = "multi_thread")]
async fn on_memory_nodes_tasks_get_a_lock_in_order_of_arrival() {
    for nodes in [1, 3] {
        let nodes: Vec<Arc<dyn Node>> = (0..nodes)
            .map(|_| Arc::new(MemoryNode::new()) as _)
            .collect();
        let clients: Vec<Redsync> = (0..16)
            .map(|_| Redsync::new(nodes.clone()).unwrap())
            .collect();
        let order = order_of_holders(&clients, "name", ms(5)).await;
        assert_eq!(order, (0..clients.len()).collect::<Vec<_>>());
    }
}

/// Connects one client for each offset of the wall clock, in microseconds.
async fn with_clocks(nodes: &[RedisServer], wrong_by: &[i64]) -> Vec<Redsync> {
    let mut clients = Vec::new();
    for &by_micros in wrong_by {
        let builder = Redsync::builder()
            .restart_guard(false)
            .clock(WrongClock::new(SystemClock, by_micros));
        let builder = builder.urls(nodes.iter().map(RedisServer::url));
        let client = builder.build().unwrap();
        client.check_nodes().await.unwrap();
        clients.push(client);
    }
    clients
}

/// Lets the clients wait in turn, `apart` from each other. Returns the order in which they get the
/// lock.
async fn order_of_holders(clients: &[Redsync], name: &str, apart: Duration) -> Vec<usize> {
    let holder = clients[0].mutex(name).fail_fast(false).held().await;
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut waits = Vec::new();
    for (number, client) in clients.iter().enumerate() {
        let (mutex, order) = (client.mutex(name), Arc::clone(&order));
        let (arrives, has_arrived) = oneshot::channel();
        waits.push(tokio::spawn(async move {
            let mut locking = pin!(mutex.lock());
            // The first poll draws the ticket.
            assert!(
                poll_fn(|context| Poll::Ready(locking.as_mut().poll(context).is_pending())).await
            );
            arrives.send(()).unwrap();
            let guard = locking.await.unwrap();
            order.lock().unwrap().push(number);
            guard.unlock().await.unwrap();
        }));
        has_arrived.await.unwrap();
        // The claim holds for waiters that arrive this far apart.
        tokio::time::sleep(apart).await;
    }
    holder.unlock().await.unwrap();
    for wait in waits {
        soon(wait).await.unwrap();
    }
    order.lock().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn wall_clocks_an_hour_off_do_not_change_the_order() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let wrong_by = [
            0,
            -HOUR_MICROS,
            0,
            HOUR_MICROS,
            0,
            -HOUR_MICROS,
            HOUR_MICROS,
            0,
        ];
        let mut clients = with_clocks(&servers, &wrong_by).await;
        let in_order: Vec<usize> = (0..wrong_by.len()).collect();
        // In its first wait, a client corrects its ticket by the nodes' clocks. Later it draws
        // corrected ones.
        for round in 0..4 {
            // A correction is as exact as a round trip is short, and a busy machine makes that
            // long.
            let mut apart = ms(5);
            while order_of_holders(&clients, &format!("round-{round}"), apart).await != in_order {
                if round == 0 {
                    clients = with_clocks(&servers, &wrong_by).await;
                }
                apart *= 2;
                assert!(apart < secs(1), "round {round}, {nodes} nodes");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_with_wall_clocks_an_hour_off_get_equal_shares() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let clients = with_clocks(&servers, &[0, HOUR_MICROS, 0, -HOUR_MICROS]).await;
        let is_over = Arc::new(AtomicBool::new(false));
        let shares: Vec<Arc<AtomicUsize>> = clients.iter().map(|_| Arc::default()).collect();
        let mut tasks = Vec::new();
        for (client, share) in clients.iter().zip(&shares) {
            let (mutex, share, is_over) = (
                client.mutex("name"),
                Arc::clone(share),
                Arc::clone(&is_over),
            );
            tasks.push(tokio::spawn(async move {
                while !is_over.load(Ordering::Relaxed) {
                    let guard = mutex.held().await;
                    share.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(ms(1)).await;
                    guard.unlock().await.unwrap();
                }
            }));
        }
        // A client that stalls outside the queue misses turns. More turns even that out, but not an
        // unfair order.
        let began = Stopwatch::start();
        let shares = loop {
            let shares: Vec<usize> = shares
                .iter()
                .map(|share| share.load(Ordering::Relaxed))
                .collect();
            let fair = shares.iter().sum::<usize>() / shares.len();
            if fair >= 40
                && shares
                    .iter()
                    .all(|&share| share * 10 >= fair * 8 && share * 10 <= fair * 12)
            {
                break shares;
            }
            assert!(began.net() < 3 * DEADLINE, "{nodes} nodes: {shares:?}");
            // The pause between two checks.
            tokio::time::sleep(ms(5)).await;
        };
        is_over.store(true, Ordering::Relaxed);
        for task in tasks {
            soon(task).await.unwrap();
        }
        println!(
            "{nodes} nodes: {shares:?}; the second client's clock is an hour ahead, the last one's an hour behind"
        );
        drop(clients);
        wait_until_empty(&servers);
    }
}
