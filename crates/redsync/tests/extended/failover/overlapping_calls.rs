//! A server that has just started grants leases, but the restart guard does not count them yet. Such a lease
//! refuses the other calls of the same client. They must report "no quorum", because nobody holds the lock.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use redsync::{Error, ErrorKind, Redsync, Wait};
use redsync_testkit::{RedisServer, ms, secs, servers};
use tokio::time::{sleep, timeout};

use crate::support::network::{Condition, simulate};

const KINDS: [&str; 7] = [
    "mutex",
    "fenced",
    "readers and writers",
    "lock_all",
    "one slot",
    "three slots",
    "many slots",
];

/// Makes the call with this `number`, which waits as `wait` says.
fn call(
    locks: &Redsync,
    kind: &str,
    name: &str,
    number: u32,
    wait: Wait,
) -> BoxFuture<'static, Result<(), Error>> {
    let permit = |slots| {
        let semaphore = locks.semaphore(name, slots).expiry(EXPIRY);
        semaphore
            .wait(wait.clone())
            .acquire()
            .map(|it| it.map(drop))
    };
    let mutex = match kind {
        "one slot" => return permit(1).boxed(),
        "three slots" => return permit(3).boxed(),
        "many slots" => return permit(20).boxed(),
        "lock_all" => {
            let both = locks.lock_all([name, &format!("{name} {}", number % 2)]);
            let locking = both.expiry(EXPIRY).wait(wait).lock();
            return locking.map(|it| it.map(drop)).boxed();
        }
        "readers and writers" if number.is_multiple_of(2) => locks.rw_mutex(name).read(),
        _ => locks.mutex(name),
    };
    let mutex = mutex.expiry(EXPIRY).wait(wait);
    match kind {
        "fenced" => mutex.fenced().lock().map(|it| it.map(drop)).boxed(),
        _ => mutex.lock().map(|it| it.map(drop)).boxed(),
    }
}

/// Long enough that no server's quarantine ends during a test.
const EXPIRY: Duration = secs(3_600);

fn assert_no_call_gets_taken(servers: &[RedisServer], query: &str) {
    let (try_once, queue) = (Wait::tries(1), Wait::up_to(secs(5)));
    let poll = Wait::up_to(secs(5)).retry_delay(ms(100));
    let ways = [
        ("tries", vec![try_once.clone()]),
        ("waiters", vec![queue.clone()]),
        ("both", vec![queue, try_once]),
        ("pollers", vec![poll]),
    ];

    let mut wrong = Vec::new();
    simulate(async |network| {
        let urls = servers.iter().map(|server| server.url() + query);
        let builder = network.builder().restart_guard(true).urls(urls);
        let builder = if query.is_empty() {
            builder
        } else {
            builder.max_expiry(EXPIRY)
        };
        let locks = builder.build().unwrap();
        for server in servers {
            network.set(server, Condition::RoundTrip(ms(2)));
        }

        for (way, waits) in &ways {
            // Callers of a semaphore cannot poll.
            let kinds = KINDS
                .iter()
                .filter(|it| *way != "pollers" || !it.contains("slot"));
            for (kind, gap) in kinds.flat_map(|kind| [0, 1, 300].map(|gap| (kind, ms(gap)))) {
                let name = format!("{kind}, {way}, {gap:?} apart");
                let calls = (0..12).map(|number| {
                    let wait = waits[number as usize / 2 % waits.len()].clone();
                    let call = call(&locks, kind, &name, number, wait);
                    sleep(gap * number).then(|()| call)
                });
                let errors = join_all(calls).await.into_iter().map(Result::unwrap_err);
                let mut others = errors.filter(|error| error.kind() != ErrorKind::NoQuorum);
                wrong.extend(others.next().map(|error| format!("{name}: {error}")));
            }
        }
    });
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn calls_get_no_quorum_from_a_new_primary() {
    assert_no_call_gets_taken(&servers(1), "?failover=on");
}

#[test]
fn calls_get_no_quorum_from_three_new_servers() {
    assert_no_call_gets_taken(&servers(3), "");
}

#[test]
fn a_cancelled_call_makes_no_other_one_report_a_holder() {
    let server = RedisServer::start();
    simulate(async |network| {
        let builder = network.builder().restart_guard(true).expiry(EXPIRY);
        let locks = builder.urls(server.url()).build().unwrap();
        locks.check_nodes().await.unwrap();

        for limit in (1..10).map(ms) {
            let mutex = locks.mutex(format!("{limit:?}"));
            let tries = (1..20).map(|number| sleep(ms(number)).then(|()| mutex.lock_now()));
            let (_, tried) = tokio::join!(timeout(limit, mutex.lock()), join_all(tries));

            for error in tried.into_iter().map(Result::unwrap_err) {
                assert_eq!(error.kind(), ErrorKind::NoQuorum, "{limit:?}: {error}");
            }
        }
    });
}

#[test]
fn a_lock_that_is_held_on_a_new_server_is_taken() {
    let server = RedisServer::start();
    simulate(async |network| {
        let locks = network.client(&server.url());
        for holder in [locks.mutex("mutex"), locks.rw_mutex("readers").read()] {
            let holder = holder.expiry(EXPIRY);
            let guarded = locks.mutex(holder.name()).expiry(EXPIRY);
            let guarded = guarded.restart_guard(true).wait(secs(1));
            let reader = holder.clone().restart_guard(true);
            assert_eq!(
                reader.lock_now().await.unwrap_err().kind(),
                ErrorKind::NoQuorum
            );
            sleep(ms(1)).await;
            let _guard = holder.lock().await.unwrap();

            let (tried, waited) = tokio::join!(guarded.lock_now(), guarded.lock());

            for error in [tried, waited].map(Result::unwrap_err) {
                assert_eq!(error.kind(), ErrorKind::Taken, "{error}");
            }
        }
    });
}

#[test]
fn a_lone_waiter_is_told_that_a_semaphore_on_a_new_server_is_full() {
    let server = RedisServer::start();
    simulate(async |network| {
        let unguarded = network.client(&server.url());
        let holder = unguarded.semaphore("full", 1).expiry(EXPIRY);
        let _permit = holder.acquire().await.unwrap();
        let builder = network.builder().restart_guard(true).urls(server.url());
        let locks = builder.connect().await.unwrap();
        // By then the server is old enough for the queue's short expiry, but not for the permit's.
        sleep(secs(10)).await;

        let waiter = locks.semaphore("full", 1).expiry(EXPIRY).wait(secs(1));
        let error = waiter.acquire().await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Taken, "{error}");
    });
}
