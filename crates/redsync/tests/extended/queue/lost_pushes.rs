//! A node pushes a grant once. These tests lose the push with its connection, with its server or in
//! the network.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{
    DEADLINE, Held, assert_contains, client_for, connect, connect_to, median, soon, timed,
    wait_until_empty,
};
use rand::seq::SliceRandom;
use redsync::clock::{Clock, Instant, SystemClock};
use redsync::{Error, ErrorKind, Guard, Redsync, Wait};
use redsync_testkit::{Proxy, RedisServer, Stopwatch, ms, secs, servers, wait_until};
use tokio::task::JoinHandle;
use tokio::time::timeout;

const EXPIRY: Duration = ms(1_500);
/// The interval at which waiters renew their places.
const RENEWAL_INTERVAL: Duration = ms(500);
/// What a busy machine may add.
const MARGIN: Duration = ms(250);

/// A wait with a limit outlasts an outage, also one that a busy machine makes longer than the
/// expiry.
const PATIENTLY: Wait = Wait::up_to(secs(60));

/// Servers with a proxy before each. The waiter connects through the proxies, the holder directly.
struct Routes {
    servers: Vec<RedisServer>,
    proxies: Vec<Proxy>,
    waiter: Redsync,
    holder: Redsync,
}

impl Routes {
    async fn open(nodes: usize) -> Self {
        let servers = servers(nodes);
        let proxies: Vec<Proxy> = servers.iter().map(Proxy::before).collect();
        let waiter = client_for(proxies.iter().map(Proxy::url));
        waiter.check_nodes().await.unwrap();
        let holder = connect(&servers).await;
        Self {
            servers,
            proxies,
            waiter,
            holder,
        }
    }

    /// Takes the lock on every node.
    async fn hold(&self, name: &str) -> Guard {
        self.holder
            .mutex(name)
            .expiry(EXPIRY)
            .fail_fast(false)
            .held()
            .await
    }

    /// Starts a waiter and returns once it is in the queue of every node.
    fn wait(&self, name: &str, wait: Wait) -> JoinHandle<Result<Guard, Error>> {
        let mutex = self.waiter.mutex(name).expiry(EXPIRY).wait(wait);
        let wait = tokio::spawn(async move { mutex.lock().await });
        self.until_in_queue(name, 1);
        wait
    }

    fn until_in_queue(&self, name: &str, waiters: usize) {
        wait_until("every waiter is in the queue", DEADLINE, || {
            self.servers
                .iter()
                .all(|server| server.waiting(name) == waiters)
        });
    }
}

/// Cuts all connections right before or after the release. Returns the time until the waiter has
/// the lock.
async fn hand_over_times(nodes: usize, is_before: bool) -> Vec<Duration> {
    const ROUNDS: usize = 15;
    let routes = Routes::open(nodes).await;
    let mut delays = Vec::new();
    for round in 0..ROUNDS {
        let name = &format!("round-{round}");
        let guard = routes.hold(name).await;
        let wait = routes.wait(name, PATIENTLY);
        let cut = || routes.proxies.iter().for_each(Proxy::reset);
        if is_before {
            cut();
        }
        let released = Stopwatch::start();
        guard.unlock().await.unwrap();
        if !is_before {
            cut();
        }
        let guard = soon(wait).await.unwrap().unwrap();
        delays.push(released.net());
        guard.lost().check().unwrap();
        // Dropped, not unlocked: after a cut, `unlock` may fail.
        drop(guard);
    }
    delays
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_cut_around_the_release_delays_the_waiter_by_one_renewal_interval_at_most() {
    for nodes in [1, 3] {
        for is_before in [true, false] {
            let delays = hand_over_times(nodes, is_before).await;
            let (worst, median) = (*delays.iter().max().unwrap(), median(delays));
            let when = if is_before { "before" } else { "after" };
            println!(
                "{nodes} nodes, cut right {when} the release: median {median:?}, worst {worst:?}"
            );
            assert!(
                worst <= RENEWAL_INTERVAL + MARGIN,
                "{nodes} nodes, {when}: {worst:?}"
            );
            assert!(median <= ms(150), "{nodes} nodes, {when}: {median:?}");
        }
    }
}

/// The period for which a task held the lock.
#[derive(Clone, Copy, Debug)]
struct Hold {
    from: Instant,
    to: Instant,
}

#[track_caller]
fn assert_apart(holds: &[Hold]) {
    let mut holds = holds.to_vec();
    holds.sort_by_key(|hold| hold.from);
    for pair in holds.windows(2) {
        assert!(
            pair[0].to <= pair[1].from,
            "two tasks hold the lock: {pair:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_waiter_gets_the_lock_although_every_node_restarted() {
    const CALLERS: usize = 50;
    for nodes in [1, 3] {
        let servers = servers(nodes);
        let mut clients = Vec::new();
        for _ in 0..5 {
            clients.push(connect(&servers).await);
        }
        let holder = connect(&servers).await;
        // Without the restart guard, a restart frees the lock of this holder. The test does not
        // check its period.
        let _lease = holder
            .mutex("name")
            .expiry(20 * EXPIRY)
            .fail_fast(false)
            .held()
            .await
            .into_lease();
        let holds = Arc::new(Mutex::new(Vec::new()));
        let mut waits = Vec::new();
        for number in 0..CALLERS {
            let mutex = clients[number % clients.len()]
                .mutex("name")
                .expiry(2 * EXPIRY);
            let holds = Arc::clone(&holds);
            waits.push(tokio::spawn(async move {
                let guard = mutex.held().await;
                let from = SystemClock.now();
                // The work under the lock.
                tokio::time::sleep(ms(3)).await;
                let to = SystemClock.now();
                assert!(guard.is_valid());
                holds.lock().unwrap().push(Hold { from, to });
                guard.unlock().await
            }));
        }
        wait_until("every waiter is in the queue", DEADLINE, || {
            servers
                .iter()
                .all(|server| server.waiting("name") == CALLERS)
        });
        // In random order.
        let mut order: Vec<&RedisServer> = servers.iter().collect();
        order.shuffle(&mut rand::rng());
        order.iter().for_each(|server| server.restart());
        let (took, ()) = timed(async {
            for wait in waits {
                let unlocked = timeout(2 * DEADLINE, wait)
                    .await
                    .expect("every waiter gets the lock")
                    .unwrap();
                // A holder loses its lease if its node restarts. This can happen to one of them.
                if let Err(error) = unlocked {
                    println!("{nodes} nodes: {error}");
                }
            }
        })
        .await;
        println!("{nodes} nodes: all {CALLERS} had the lock {took:?} after the restarts");
        let holds = holds.lock().unwrap();
        assert_eq!(holds.len(), CALLERS);
        assert_apart(&holds);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_the_lock_after_a_silent_outage() {
    for nodes in [1, 3] {
        let routes = Routes::open(nodes).await;
        let guard = routes.hold("name").await;
        let wait = routes.wait("name", PATIENTLY);
        let began = SystemClock.now();
        routes.proxies.iter().for_each(Proxy::black_hole);
        // The release falls into the outage. The outage ends early enough for the client to
        // reconnect before the expiry.
        tokio::time::sleep(ms(300)).await;
        let token = Some(guard.token().as_str().to_owned());
        guard.unlock().await.unwrap();
        assert!(routes.servers.iter().all(|it| it.get("name") != token));
        tokio::time::sleep(ms(400)).await;
        assert!(!wait.is_finished(), "the waiter ended without a push");
        routes.proxies.iter().for_each(Proxy::pass);
        let outage = SystemClock.now().saturating_since(began);
        let (took, guard) = timed(timeout(DEADLINE, wait)).await;
        println!("{nodes} nodes: the waiter had the lock {took:?} after an outage of {outage:?}");
        let guard = guard.expect("the waiter gets the lock").unwrap();
        let guard =
            guard.unwrap_or_else(|error| panic!("{took:?} after an outage of {outage:?}: {error}"));
        assert!(guard.is_valid());
        assert!(
            took <= EXPIRY + MARGIN,
            "{nodes} nodes: the waiter had the lock {took:?} after the outage"
        );
        drop(guard);
        wait_until_empty(&routes.servers);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_waiter_blocks_others_for_one_expiry_at_most() {
    for nodes in [1, 3] {
        let routes = Routes::open(nodes).await;
        let guard = routes.hold("name").await;
        let wait = routes.wait("name", PATIENTLY);
        // The clocks that tickets come from agree to within milliseconds.
        tokio::time::sleep(ms(50)).await;
        let mutex = routes.holder.mutex("name").expiry(EXPIRY);
        let other = tokio::spawn(async move { mutex.lock().await });
        routes.until_in_queue("name", 2);
        routes.proxies.iter().for_each(Proxy::black_hole);
        let released = Stopwatch::start();
        guard.unlock().await.unwrap();
        let guard = soon(other).await.unwrap().unwrap();
        let took = released.net();
        println!("{nodes} nodes: the second waiter had the lock after {took:?}");
        assert!(
            took <= EXPIRY + MARGIN,
            "{nodes} nodes: the second waiter had the lock after {took:?}"
        );
        routes.proxies.iter().for_each(Proxy::pass);
        guard.unlock().await.unwrap();
        wait.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_ends_after_an_expiry_without_a_quorum_and_names_every_node() {
    type Fault = fn(&Proxy);
    let faults: [(&str, Fault); 2] = [("refused", Proxy::refuse), ("silent", Proxy::black_hole)];
    for (nodes, cut) in [(1, 1), (3, 2), (3, 3)] {
        for (what, fault) in faults {
            let routes = Routes::open(nodes).await;
            let _guard = routes.hold("name").await;
            // The outage counts from when the first failed request was sent, which may be before
            // the fault.
            let (stalls, began) = (Stopwatch::start(), std::time::Instant::now());
            let wait = routes.wait("name", Wait::forever());
            routes.proxies[nodes - cut..].iter().for_each(fault);
            let locked = timeout(DEADLINE, wait).await;
            let took = began.elapsed();
            let error = locked.expect("the call ends").unwrap().unwrap_err();
            let case = format!("{cut} of {nodes} nodes {what}");
            println!("{case}: after {took:?}: {error}");
            assert_eq!(error.kind(), ErrorKind::NoQuorum, "{case}: {error}");
            assert!(took >= EXPIRY, "{case}: after {took:?}");
            assert!(
                took <= EXPIRY + RENEWAL_INTERVAL + 2 * MARGIN + stalls.stalled(),
                "{case}: after {took:?}"
            );
            assert_eq!(error.nodes().len(), nodes, "{case}: {error}");
            let addresses: Vec<String> = routes.proxies.iter().map(Proxy::address).collect();
            assert_contains(
                &error,
                &addresses.iter().map(String::as_str).collect::<Vec<_>>(),
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_survives_outages_shorter_than_the_expiry() {
    for nodes in [1, 3] {
        let routes = Routes::open(nodes).await;
        let guard = routes
            .holder
            .mutex("name")
            .expiry(10 * DEADLINE)
            .fail_fast(false)
            .held()
            .await;
        let mutex = routes
            .waiter
            .mutex("name")
            .expiry(2 * EXPIRY)
            .timeout_factor(0.5);
        let wait = tokio::spawn(async move { mutex.lock().await });
        routes.until_in_queue("name", 1);
        // An entry contains the time at which it ends.
        let entry =
            |server: &RedisServer| server.command(&["ZRANGE", "{name}:redsync:line", "0", "-1"]);
        // Together they are longer than the waiter's expiry.
        for _ in 0..4 {
            routes.proxies.iter().for_each(Proxy::refuse);
            // The outage.
            tokio::time::sleep(EXPIRY * 6 / 10).await;
            let before: Vec<_> = routes.servers.iter().map(entry).collect();
            routes.proxies.iter().for_each(Proxy::pass);
            wait_until("the waiter renews its place", DEADLINE, || {
                wait.is_finished()
                    || routes
                        .servers
                        .iter()
                        .zip(&before)
                        .all(|(it, before)| entry(it) != *before)
            });
        }
        assert!(!wait.is_finished(), "the wait ended during an outage");
        guard.unlock().await.unwrap();
        drop(soon(wait).await.unwrap().unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_without_the_right_to_subscribe_get_the_lock_in_order_by_polling() {
    let server = RedisServer::builder()
        .user("no-pubsub", "secret", "~* resetchannels +@all")
        .start();
    let url = server
        .url()
        .replace("redis://", "redis://no-pubsub:secret@");
    let mut clients = Vec::new();
    for _ in 0..4 {
        let client = client_for([url.clone()]);
        client.check_nodes().await.unwrap();
        clients.push(client);
    }
    // The first holder may not publish either; the second may.
    for (round, holder) in [clients.pop().unwrap(), connect_to(&server).await]
        .into_iter()
        .enumerate()
    {
        let name = format!("round-{round}");
        let guard = holder.mutex(&name).expiry(EXPIRY).held().await;
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut waits = Vec::new();
        for (number, client) in clients.iter().enumerate() {
            let (mutex, order) = (client.mutex(&name).expiry(EXPIRY), Arc::clone(&order));
            waits.push(tokio::spawn(async move {
                let guard = mutex.held().await;
                order.lock().unwrap().push(number);
                guard.unlock().await.unwrap();
            }));
            wait_until("the waiter is in the queue", DEADLINE, || {
                server.waiting(&name) == number + 1
            });
        }
        let released = Stopwatch::start();
        guard.unlock().await.unwrap();
        for wait in waits {
            soon(wait).await.unwrap();
        }
        println!(
            "round {round}: all waiters had the lock after {:?}",
            released.net()
        );
        assert_eq!(*order.lock().unwrap(), [0, 1, 2]);
        assert!(
            released.net() <= EXPIRY + MARGIN,
            "the waiters must ask often: {:?}",
            released.net()
        );
    }
    wait_until_empty(std::slice::from_ref(&server));
}
