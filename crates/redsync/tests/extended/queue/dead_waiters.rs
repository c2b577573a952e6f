//! Holders and waiters that die, stop or give up, and how long they delay the next waiter.

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use crate::support::workers::{Entry, EventKind, Fleet, assert_exclusive, when};
use crate::support::{DEADLINE, Held, connect, connect_to, timed, wait_until_empty};
use redsync::clock::{Clock, SystemClock};
use redsync::{Error, Guard, Mutex, Redsync};
use redsync_testkit::{RedisServer, Stopwatch, ms, secs, servers, wait_until};
use tokio::time::timeout;

const EXPIRY: Duration = secs(2);
/// An expiry with which no lease ends, and no waiter sends a heartbeat, before a test's deadline.
const LONG: Duration = secs(120);
/// How much later than one expiry the next waiter may get the lock.
const MARGIN: Duration = ms(250);

fn wait_for_queue(servers: &[RedisServer], name: &str, waiters: usize) {
    wait_until("every waiter is in the queue", DEADLINE, || {
        servers.iter().all(|server| server.waiting(name) == waiters)
    });
}

/// Returns the number of lock commands that the server has processed. Includes commands inside
/// scripts, so clients have sent fewer.
fn commands(server: &RedisServer) -> u64 {
    ["evalsha", "eval", "set"]
        .iter()
        .map(|command| server.command_count(command))
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_holder_blocks_waiters_for_one_expiry_and_causes_few_commands() {
    const WAITERS: usize = 100;
    let fleet = servers(1);
    let server = &fleet[0];
    let mut workers = Fleet::start(5, &fleet);
    workers.enter(
        4,
        Entry::new(WAITERS, "name").expiry(EXPIRY).holding_for(LONG),
    );
    workers.held(WAITERS, DEADLINE);
    for number in 0..WAITERS {
        // The first waiter keeps the lock for a while, so that the commands until its grant can be
        // counted.
        let hold = if number == 0 { ms(300) } else { Duration::ZERO };
        workers.enter(
            number % 4,
            Entry::new(number, "name").expiry(EXPIRY).holding_for(hold),
        );
    }
    wait_for_queue(&fleet, "name", WAITERS);
    let before = commands(server);
    let stalls = Stopwatch::start();
    workers.kill(4);
    let left = ms(server.pttl("name").try_into().unwrap_or(0));
    let lease_ends = SystemClock.now() + left.min(EXPIRY);
    let late = workers
        .held(0, EXPIRY + DEADLINE)
        .saturating_since(lease_ends);
    let sent = commands(server) - before;
    workers.all_freed(WAITERS, DEADLINE);
    assert_eq!(
        workers.order(EventKind::Held)[1..],
        (0..WAITERS).collect::<Vec<_>>()
    );
    assert!(
        late <= MARGIN + stalls.stalled(),
        "the first waiter had the lock {late:?} after the expiry"
    );
    assert!(
        sent < 2 * WAITERS as u64,
        "{sent} commands for {WAITERS} waiters"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_skips_killed_waiters_at_once() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let mut workers = Fleet::start(4, &servers);
        let holder = redsync
            .mutex("name")
            .expiry(LONG)
            .fail_fast(false)
            .held()
            .await;
        for number in 0..4 {
            workers.enter(number, Entry::new(number, "name").expiry(LONG));
            // The clocks that tickets come from agree to within milliseconds.
            tokio::time::sleep(ms(50)).await;
        }
        wait_for_queue(&servers, "name", 4);
        (0..3).for_each(|worker| workers.kill(worker));
        // A server that has answered this has also seen the connections close.
        servers
            .iter()
            .for_each(|server| drop(server.command(&["PING"])));

        holder.unlock().await.unwrap();

        workers.held(3, DEADLINE);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_waiter_delays_others_by_one_expiry_and_gets_the_lock_after_it_resumes() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let mut workers = Fleet::start(2, &servers);
        let holder = redsync
            .mutex("name")
            .expiry(EXPIRY)
            .fail_fast(false)
            .held()
            .await;
        workers.enter(0, Entry::new(0, "name").expiry(EXPIRY));
        // The clocks that tickets come from agree to within milliseconds.
        tokio::time::sleep(ms(50)).await;
        workers.enter(1, Entry::new(1, "name").expiry(EXPIRY).holding_for(ms(600)));
        wait_for_queue(&servers, "name", 2);
        workers.stop(0);
        let (stalls, released) = (Stopwatch::start(), SystemClock.now());
        holder.unlock().await.unwrap();
        let took = workers
            .held(1, EXPIRY + DEADLINE)
            .saturating_since(released);
        workers.go_on(0);
        workers.all_freed(2, DEADLINE);
        println!("{nodes} nodes: the second waiter had the lock after {took:?}");
        assert_exclusive(&workers.log);
        assert_eq!(workers.order(EventKind::Held), [1, 0]);
        let gap = when(&workers.log, EventKind::Held, 0).unwrap();
        let gap = gap.saturating_since(when(&workers.log, EventKind::Freeing, 1).unwrap());
        println!(
            "{nodes} nodes: the resumed waiter had the lock {gap:?} after the second released it"
        );
        let margin = MARGIN + stalls.stalled();
        assert!(
            took <= EXPIRY + margin,
            "{nodes} nodes: the second waiter had the lock after {took:?}"
        );
        assert!(
            gap <= margin,
            "{nodes} nodes: the resumed waiter had the lock {gap:?} after the second"
        );
    }
}

/// A wait that advances only when the test polls it. Its background work continues on its own.
struct ManualWait(Pin<Box<dyn Future<Output = Result<Guard, Error>> + Send>>);

impl ManualWait {
    fn new(mutex: Mutex) -> Self {
        Self(Box::pin(async move { mutex.lock().await }))
    }

    fn poll_once(&mut self) -> bool {
        self.0
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_ready()
    }

    /// Polls until this wait is in the queue of all `servers`, as one of `waiters`.
    fn poll_until_in_queue(&mut self, servers: &[RedisServer], name: &str, waiters: usize) {
        wait_until("the wait is in the queue", DEADLINE, || {
            assert!(
                !self.poll_once(),
                "the wait returned while another client has the lock"
            );
            servers.iter().all(|server| server.waiting(name) == waiters)
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_wait_leaves_the_queue() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let redsync = connect(&servers).await;
        let holder = redsync
            .mutex("name")
            .expiry(EXPIRY)
            .fail_fast(false)
            .held()
            .await;
        let mut wait = ManualWait::new(redsync.mutex("name").expiry(EXPIRY));
        wait.poll_until_in_queue(&servers, "name", 1);
        drop(wait);
        wait_until("the queue is empty", ms(500), || {
            servers.iter().all(|server| server.waiting("name") == 0)
        });
        holder.unlock().await.unwrap();
        wait_until_empty(&servers);
    }
}

/// Abandons the first waiter right after its grant. Returns the time until the second waiter has
/// the lock.
async fn time_until_second_holder(
    nodes: usize,
    expiry: Duration,
    abandon: impl FnOnce(ManualWait) -> Option<ManualWait>,
) -> Duration {
    let servers = servers(nodes);
    let (redsync, other) = (connect(&servers).await, connect(&servers).await);
    let holder = other
        .mutex("name")
        .expiry(expiry)
        .fail_fast(false)
        .held()
        .await;
    let token = holder.token().as_str().to_owned();
    let mut first = ManualWait::new(redsync.mutex("name").expiry(expiry));
    first.poll_until_in_queue(&servers, "name", 1);
    // The clocks that tickets come from agree to within milliseconds.
    tokio::time::sleep(ms(50)).await;
    let mutex = other.mutex("name").expiry(expiry);
    let second = tokio::spawn(async move { mutex.lock().await });
    wait_for_queue(&servers, "name", 2);
    holder.unlock().await.unwrap();
    wait_until("the first was granted the lock", DEADLINE, || {
        servers
            .iter()
            .all(|server| server.get("name").is_some_and(|held| held != token))
    });
    let _kept = abandon(first);
    let (took, guard) = timed(timeout(EXPIRY + DEADLINE, second)).await;
    let guard = guard
        .expect("the second waiter gets the lock")
        .unwrap()
        .unwrap();
    assert!(guard.is_valid());
    guard.unlock().await.unwrap();
    took
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_dropped_after_its_grant_hands_the_lock_over() {
    for nodes in [1, 3] {
        let took = time_until_second_holder(nodes, LONG, |_dropped| None).await;
        assert!(took < DEADLINE, "{nodes} nodes: handed over after {took:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_granted_wait_that_is_never_polled_blocks_others_for_one_expiry_at_most() {
    for nodes in [1, 3] {
        let took = time_until_second_holder(nodes, EXPIRY, Some).await;
        println!("{nodes} nodes: the second waiter had the lock after {took:?}");
        assert!(
            took <= EXPIRY + MARGIN,
            "{nodes} nodes: the second waiter had the lock after {took:?}"
        );
    }
}

/// Polls one wait for the lock once and never again. Returns the time until another client has the
/// lock.
async fn time_after_single_poll(redsync: &Redsync, other: &Redsync) -> Duration {
    // Sometimes the nodes answer within the first poll, and the wait returns a guard. Then the test
    // tries again.
    let _left = std::iter::repeat_with(|| ManualWait::new(redsync.mutex("name").expiry(EXPIRY)))
        .find_map(|mut wait| (!wait.poll_once()).then_some(wait));
    // The requests of that poll reach the nodes before those of the other client.
    tokio::time::sleep(ms(20)).await;
    let (took, guard) = timed(timeout(
        EXPIRY + DEADLINE,
        other.mutex("name").expiry(EXPIRY).lock(),
    ))
    .await;
    guard
        .expect("the other client gets the lock")
        .unwrap()
        .unlock()
        .await
        .unwrap();
    took
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_is_polled_once_blocks_others_for_one_expiry_at_most() {
    let server = RedisServer::start();
    let took = time_after_single_poll(&connect_to(&server).await, &connect_to(&server).await).await;
    assert!(
        took <= EXPIRY + MARGIN,
        "the other client had the lock after {took:?}"
    );
    let servers = servers(3);
    let took = time_after_single_poll(&connect(&servers).await, &connect(&servers).await).await;
    assert!(
        took <= EXPIRY + MARGIN,
        "the other client had the lock after {took:?}"
    );
}
