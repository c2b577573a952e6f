//! The edges of put-backs: what else happens while a holder puts its lock back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use redsync::node::{Claim, Expiry, Node, random_token, this_process};
use redsync::redis::RedisNode;
use redsync::{LockName, Redsync};
use redsync_testkit::{Front, Proxy, Quirk, RedisServer, ms, secs, servers, wait_until};
use tokio::time::sleep;

use crate::support::network::{Condition, Network, simulate};
use crate::support::put_back::{LONG, still_client};
use crate::support::warnings::all_warnings;
use crate::support::{DEADLINE, Held, assert_free, soon};

/// Takes the lock `name` for a holder that will not put it back.
async fn hold_without_guard(server: &RedisServer) {
    let name = LockName::new("name").unwrap();
    let claim = Claim::new(
        name,
        random_token(&this_process()),
        Expiry::new(LONG).unwrap(),
    );
    let node = RedisNode::open(&server.url()).unwrap();
    node.acquire(&claim).await.unwrap();
}

#[test]
fn a_waiter_proposes_the_time_at_the_end_of_a_pause_or_an_outage() {
    for is_outage in [false, true] {
        let server = RedisServer::start();
        simulate(async |network| {
            let url = if is_outage {
                network.set(&server, Condition::Refusing);
                server.url()
            } else {
                Network::remote_url(&server)
            };
            // The server's clock stands nearly still, so the fence itself cannot show it.
            let proposals = Arc::new(std::sync::Mutex::new(Vec::new()));
            let seen = Arc::clone(&proposals);
            network.intercept(move |words| {
                if let [.., ticket, _, proposal, _] = words
                    && words.contains(&"{name}:redsync:line")
                    && let (Ok(ticket), Ok(proposal)) =
                        (ticket.parse::<u64>(), proposal.parse::<u64>())
                {
                    seen.lock().unwrap().push(proposal.saturating_sub(ticket));
                }
                None
            });
            let mutex = network.builder().urls(url).build().unwrap().mutex("name");
            let waiter = tokio::spawn(mutex.expiry(secs(40)).fenced().lock());

            sleep(secs(30)).await;
            network.heal();
            let _guard = waiter.await.unwrap().unwrap();

            let ahead_of_ticket = *proposals.lock().unwrap().last().unwrap();
            assert!(
                ahead_of_ticket > 15_000_000,
                "{is_outage}: {ahead_of_ticket}"
            );
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_holder_that_meets_a_replica_sees_its_promotion() {
    let (primary, stranger) = (RedisServer::start(), RedisServer::start());
    let replica = RedisServer::builder().replica_of(&stranger).start();
    let address = Proxy::before(&primary);
    let mutex = still_client([address.url()]).mutex("name");
    let _guard = mutex.renew(false).held().await;

    address.lead_to(&replica);
    primary.kill();
    wait_until("it has met the replica", DEADLINE, || {
        replica.command_count("client|tracking") > 0
    });
    replica.command(&["REPLICAOF", "NO", "ONE"]);

    wait_until("the lock is back", DEADLINE, || {
        replica.get("name").is_some()
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_back_keeps_the_end_that_another_process_has_set() {
    const LATER: i64 = 6_000_000;
    let old = [Quirk::InfoShows("uptime_in_seconds", "900000")];
    let servers = servers(3);
    let fronts = Vec::from_iter(servers.iter().map(|it| Front::before(it, &old)));
    let mutex = still_client(fronts.iter().map(Front::url)).mutex("name");
    let _guard = mutex.renew(false).fail_fast(false).held().await;
    for server in &servers {
        wait_until("it has the lock", DEADLINE, || server.get("name").is_some());
        server.command(&["PEXPIRE", "name", &LATER.to_string()]);
    }
    let scripts =
        |server: &RedisServer| server.command_count("evalsha") + server.command_count("eval");
    let before = scripts(&servers[1]);

    servers[0].restart();

    wait_until("it is put back", DEADLINE, || {
        servers[0].get("name").is_some() && scripts(&servers[1]) > before
    });
    assert!(servers[1].pttl("name") > LATER / 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn put_backs_in_batches_keep_a_later_end_too() {
    const LATER: i64 = 6_000_000;
    let server = RedisServer::builder().persistent().start();
    let redsync = still_client([server.url()]);
    let mutexes = Vec::from_iter((0..200).map(|n| redsync.mutex(format!("{n}")).renew(false)));
    let (plain, fenced) = mutexes.split_at(100);
    let fenced = Vec::from_iter(fenced.iter().map(|it| it.clone().fenced()));
    let _guards = (
        join_all(plain.iter().map(Held::held)).await,
        join_all(fenced.iter().map(Held::held)).await,
    );
    for mutex in &mutexes {
        server.command(&["PEXPIRE", mutex.name(), &LATER.to_string()]);
    }

    server.restart();

    wait_until("all are asked for", DEADLINE, || {
        server.command_count("pttl") + server.command_count("pexpire") >= 300
    });
    assert!(mutexes.iter().all(|it| server.pttl(it.name()) > LATER / 2));
}

#[tokio::test]
async fn a_burst_of_flushes_starts_one_visit_of_the_guards() {
    let server = RedisServer::start();
    let redsync = still_client([server.url()]);
    let _guard = redsync.mutex("name").held().await;
    let tasks = tokio::runtime::Handle::current().metrics();
    let before = tasks.num_alive_tasks();

    // This thread is the runtime's only one, so the client reads all announcements together.
    let burst = "redis.call('SELECT', 1) for _ = 1, 500 do redis.call('FLUSHDB') end";
    server.command(&["EVAL", burst, "0"]);
    let mut most = 0;
    let counting = async {
        loop {
            most = most.max(tasks.num_alive_tasks());
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        inspected = redsync.inspect("name") => drop(inspected.unwrap()),
        () = counting => {}
    }

    assert!(most < before + 20, "{most}");
}

#[test]
fn a_renewal_that_arrives_right_after_a_flush_gets_no_grant() {
    let server = Arc::new(RedisServer::start());
    simulate(async |network| {
        hold_without_guard(&server).await;
        let redsync = network.builder().urls(server.url()).build().unwrap();
        let waiter = tokio::spawn(redsync.mutex("name").lock());
        sleep(ms(100)).await;

        let has_flushed = Arc::new(AtomicBool::new(false));
        let (flushing, flag) = (Arc::clone(&server), Arc::clone(&has_flushed));
        network.intercept(move |words| {
            if words.contains(&"{name}:redsync:line") && !flag.swap(true, Ordering::Relaxed) {
                flushing.flushall();
            }
            None
        });
        while !has_flushed.load(Ordering::Relaxed) {
            sleep(ms(10)).await;
        }
        sleep(ms(500)).await;

        assert_eq!(server.get("name"), None);
        waiter.await.unwrap().unwrap().unlock().await.unwrap();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_that_is_held_back_proposes_no_time_that_has_yet_to_come() {
    let server = RedisServer::start();
    hold_without_guard(&server).await;
    // With a real clock, because a request that a closed connection cuts off is retried after a pause.
    let redsync = redsync::Redsync::builder()
        .urls(server.url())
        .build()
        .unwrap();
    let _waiter = tokio::spawn(redsync.mutex("name").fenced().lock());
    let proposal = || {
        // On a slow machine, the waiter has the lock by now.
        if let Some(fence) = server
            .get("{name}:redsync:fence")
            .filter(|_| server.waiting("name") == 0)
        {
            return fence.parse().ok();
        }
        let entry = server.command(&["ZRANGE", "{name}:redsync:line", "1", "1"]);
        let entry = entry.array().first()?.text().to_owned();
        entry
            .split('\0')
            .nth(1)?
            .split(':')
            .nth(3)?
            .parse::<u64>()
            .ok()
    };
    wait_until("it waits", DEADLINE, || server.waiting("name") == 1);
    let before = proposal();

    for _ in 0..2 {
        server.flushall();
        server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
        wait_until("it is back", DEADLINE, || proposal().is_some());
    }

    let after = proposal();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros();
    assert!(before <= after && u128::from(after.unwrap()) <= now + 100_000);
}

#[test]
fn a_request_that_waits_for_its_connection_through_a_flush_gets_no_grant() {
    let server = RedisServer::start();
    simulate(async |network| {
        hold_without_guard(&server).await;
        let redsync = network.builder().urls(server.url()).build().unwrap();
        let waiter = tokio::spawn(redsync.mutex("name").lock());
        sleep(ms(100)).await;

        // The queue entry outlasts this flush, so only the client can hold the waiter back.
        network.set_open(&server, Condition::Closing);
        server.command(&[
            "EVAL",
            "redis.call('DEL', 'name') redis.call('SELECT', 1) redis.call('FLUSHDB')",
            "0",
        ]);
        sleep(ms(500)).await;

        assert_eq!(server.get("name"), None);
        waiter.await.unwrap().unwrap().unlock().await.unwrap();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_is_heard_on_a_server_that_hides_its_replication_id() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Quirk::InfoWithout("master_replid")]);
    let _guard = still_client([front.url()]).mutex("name").held().await;

    server.flushall();

    wait_until("the lock is back", DEADLINE, || {
        server.get("name").is_some()
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_closes_at_client_tracking_serves_locks() {
    let server = RedisServer::start();
    let closes = Quirk::ClosesAt("CLIENT");
    for quirks in [
        &[closes, Quirk::InfoWithout("master_replid")][..],
        &[closes],
    ] {
        let front = Front::before(&server, quirks);
        let redsync = Redsync::builder().urls(front.url()).build().unwrap();

        let guard = soon(redsync.mutex("name").lock()).await.unwrap();

        guard.unlock().await.unwrap();
        assert_free(&still_client([server.url()]).mutex("name")).await;
    }
}

#[test]
fn a_put_back_that_lands_after_the_release_is_not_logged() {
    all_warnings();
    let server = RedisServer::start();
    simulate(async |network| {
        let redsync = network.builder().urls(server.url()).build().unwrap();
        let guard = redsync.mutex("released early").held().await;
        network.set(&server, Condition::RoundTrip(ms(100)));

        server.flushall();
        network.collect_pushes();
        while server.get("released early").is_none() {
            sleep(ms(1)).await;
        }
        _ = guard.unlock().await;

        let is_logged = |it: &String| it.contains("put back") && it.contains("released early");
        assert!(!all_warnings().iter().any(is_logged));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_notes_a_server_that_announces_no_flush_and_names_a_missing_right() {
    let server = RedisServer::builder()
        .user("app", "secret", "~* &* +@all -client")
        .start();
    let lacking = Front::before(&server, &[Quirk::Refuses("CLIENT", "ERR unknown command")]);
    for (url, expected) in [
        (server.url(), None),
        (server.url() + "?protocol=resp2", Some(None)),
        (lacking.url(), Some(None)),
        (
            server.url().replace("://", "://app:secret@"),
            Some(Some("ACL SETUSER app +client|tracking")),
        ),
    ] {
        let node = Arc::new(RedisNode::open(&url).unwrap());
        let redsync = Redsync::new([Arc::clone(&node) as Arc<dyn Node>]).unwrap();
        redsync.inspect("name").await.unwrap();

        let examined = node
            .examine(Expiry::new(secs(8)).unwrap(), None, false)
            .await;

        let findings = examined.unwrap().findings;
        let note = findings.iter().find(|it| it.kind == "unheard_flushes");
        assert_eq!(note.map(|it| it.fix.as_deref()), expected, "{url}");
    }
}
