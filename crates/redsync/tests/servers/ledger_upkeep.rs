//! The ledger's size, its listing, and the choice to keep it.

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::future::join_all;
use redsync::Redsync;
use redsync::inspect::Search;
use redsync::node::Expiry;
use redsync::node::{Answer, Node, NodeFault};
use redsync::redis::{Client, Command, Messages, RedisNode, RedisRs, Reply};
use redsync_testkit::{Front, Provider, Quirk, RedisServer, secs, wait_until};

use super::evicting_servers::{
    LEDGER, LONG, add_expired_entries, cache, each_deployment, evict, members, old_client,
};
use crate::support::{
    DEADLINE, Held, assert_contains, assert_free, assert_taken, client_for, connect_to,
    patient_builder, soon,
};

#[tokio::test(flavor = "multi_thread")]
async fn each_request_sweeps_up_to_3072_expired_members() {
    let server = cache().start();
    let redsync = connect_to(&server).await;
    add_expired_entries(&server, 3_500);
    // This is what 0.2.0 writes on a server with 32 bits.
    server.command(&["ZADD", LEDGER, "-2147483648", "narrow"]);

    let _first = redsync.mutex("first").expiry(LONG).held().await;
    assert_eq!(members(&server), 7_001 - 3_072 + 2);
    redsync.inspect("other").await.unwrap();
    assert_eq!(members(&server), 7_001 - 2 * 3_072 + 2);
    let _second = redsync.mutex("second").expiry(LONG).held().await;

    assert_eq!(members(&server), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_ledger_goes_away_on_a_server_that_no_longer_evicts() {
    let server = RedisServer::start();
    add_expired_entries(&server, 5_000);

    let _guard = connect_to(&server).await.mutex("name").held().await;

    wait_until("only the lock is left", DEADLINE, || {
        server.keys() == ["name"]
    });
    assert_eq!(server.command_count("evalsha"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_ledger_drains_on_a_server_that_no_longer_evicts() {
    for (server, url) in each_deployment() {
        let mutex = |name: &str| client_for([url.clone()]).mutex(name).expiry(LONG);
        let reader = mutex("{a}old").shared().held().await;
        evict(&server);
        server.command(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);

        let _guards = (
            mutex("{a}new").held().await,
            mutex("{a}fenced").fenced().held().await,
        );
        // The writer restores only the lease. The other reader's release must not free the lock.
        assert_taken(&mutex("{a}old")).await;
        let other = mutex("{a}old").shared().held().await;
        other.unlock().await.unwrap();
        assert_taken(&mutex("{a}old")).await;

        reader.unlock().await.unwrap();
        assert!(!server.keys().iter().any(|key| key.ends_with(":ledger")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_cluster_a_late_fence_starts_at_the_clock_and_leaves_no_ledger() {
    let [_, (server, url)] = each_deployment();
    let mutex = client_for([url]).mutex("name").expiry(LONG).fenced();
    mutex.held().await.unlock().await.unwrap();
    assert_eq!(server.keys(), ["{name}:redsync:fence"]);
    evict(&server);

    // The request is on its way before the clock is read.
    server.command(&["CLIENT", "PAUSE", "600000", "WRITE"]);
    let late = tokio::spawn(async move { mutex.held().await.fence() });
    wait_until("the request waits", DEADLINE, || {
        server.info("clients").contains("blocked_clients:1")
    });
    let time = server.command(&["TIME"]);
    let part = |index: usize| time.array()[index].text().parse::<u64>().unwrap();
    server.command(&["CLIENT", "UNPAUSE"]);

    assert!(u64::from(late.await.unwrap()) >= part(0) * 1_000_000 + part(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_ends_although_each_lock_is_renewed_between_its_pages() {
    for (server, url) in each_deployment() {
        let redsync = client_for([url.clone()]);
        // On a cluster, one ledger is large and many are small.
        let names = (0..1_500).map(|n| {
            if n < 1_200 {
                format!("{{a}}{n}")
            } else {
                format!("{n}")
            }
        });
        let mutexes = Vec::from_iter(names.map(|name| redsync.mutex(name).expiry(LONG)));
        let guards = join_all(mutexes.iter().map(Held::held)).await;
        let node = RedisNode::open(&url).unwrap();

        let (mut next, mut names, mut pages) = (Some(String::new()), Vec::new(), 0);
        while let Some(cursor) = next {
            assert!(
                join_all(guards.iter().map(|it| it.extend()))
                    .await
                    .iter()
                    .all(Result::is_ok)
            );
            evict(&server);
            let page = node.list(&Search::everything(), &cursor).await.unwrap();
            assert!(page.locks.len() < 1_000, "a page has no bound");
            names.extend(page.locks.into_iter().map(|lock| lock.name));
            (next, pages) = (page.next, pages + 1);
            assert!(pages < 30, "the listing does not end");
        }

        names.sort();
        names.dedup();
        assert_eq!(names.len(), guards.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_counts_once_towards_the_limit_of_a_listing() {
    let server = cache().start();
    let add = r"local token = string.rep('a', 40) .. '@test'
        for n = 1, 51000 do
            redis.call('SET', n, token, 'EX', 600)
            redis.call('ZADD', KEYS[1], '4000000000000', n .. '\255', '4000000000000', n .. '\255' .. token .. '\255')
        end";
    server.command(&["EVAL", add, "1", LEDGER]);

    let listing = connect_to(&server)
        .await
        .list(&Search::everything())
        .await
        .unwrap();

    assert_eq!((listing.locks.len(), listing.is_cut), (51_000, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_zscan_gets_the_other_locks_and_the_command_that_adds_it() {
    let server = cache().user("old", "secret", "~* &* +@all -zscan").start();
    let redsync = old_client(&server);
    let _evicted = redsync.mutex("evicted").expiry(LONG).held().await;
    evict(&server);
    let _present = redsync.mutex("present").expiry(LONG).held().await;

    let listing = redsync.list(&Search::everything()).await.unwrap();
    assert_eq!((listing.held().count(), listing.failures.len()), (1, 0));
    let (_, command) = listing.omissions[0].rsplit_once(": ").unwrap();
    server.command(&Vec::from_iter(command.split(' ')));

    let listing = redsync.list(&Search::everything()).await.unwrap();
    assert_eq!((listing.held().count(), listing.omissions.len()), (2, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn miniredis_gets_no_ledger_but_another_server_without_info_does() {
    for (provider, keys) in [(Provider::Miniredis, 1), (Provider::Fakeredis, 2)] {
        let server = RedisServer::start();
        let front = Front::before(&server, &provider.quirks());

        let _guard = client_for([front.url()]).mutex("name").held().await;

        assert_eq!(server.keys().len(), keys, "{provider:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_says_whether_locks_are_protected_if_the_server_hides_its_policy() {
    let hidden = Quirk::InfoWithoutSection("Memory");
    for (quirks, words) in [
        (
            vec![Quirk::Refuses("INFO", "ERR unknown command")],
            "are protected",
        ),
        (Provider::Twemproxy.quirks(), "are protected"),
        (vec![hidden], "are protected"),
        (
            vec![hidden, Quirk::BarsInScripts("TIME")],
            "are not protected",
        ),
    ] {
        let server = RedisServer::start();
        let front = Front::before(&server, &quirks);
        let node = RedisNode::open(&front.url()).unwrap();

        let examination = node.examine(Expiry::new(LONG).unwrap(), None, false).await;

        let findings = examination.unwrap().findings;
        let note = findings.iter().find(|it| it.kind == "hidden_eviction");
        assert_contains(&note.expect(words).message, &[words, "ledger"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_sends_no_password_to_a_replica_beside_a_plain_url() {
    let secured = || {
        RedisServer::builder()
            .password("secret")
            .config("masterauth", "secret")
    };
    let primary = secured().config("min-replicas-to-write", "1").start();
    let replica = secured().replica_of(&primary).start();
    wait_until("the replica follows", secs(30), || {
        primary
            .info("replication")
            .contains("min_slaves_good_slaves:1")
    });
    let node = RedisNode::open(&format!("{}?failover=on", primary.url())).unwrap();

    let examination = node.examine(Expiry::new(LONG).unwrap(), None, true).await;

    let findings = examination.unwrap().findings;
    assert!(
        findings.iter().any(|it| it.kind == "replica_unchecked"),
        "{findings:?}"
    );
    assert_eq!(replica.command_count("hello"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_programs_connection_to_a_proxy_gets_only_commands_with_a_key() {
    let server = cache().start();
    let front = Front::before(&server, &[Quirk::ClosesAt("INFO")]);
    let mutex = own_client(&front.url(), |_| None)
        .await
        .mutex("name")
        .expiry(LONG);

    let _guard = mutex.held().await;

    evict(&server);
    assert_taken(&mutex).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_programs_connection_gets_no_ledger_if_only_scripts_cannot_see_noeviction() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Quirk::BarsInScripts("INFO")]);

    let _guard = own_client(&front.url(), |_| None)
        .await
        .mutex("name")
        .held()
        .await;

    assert_eq!(server.keys(), ["name"]);
}

#[tokio::test]
async fn concurrent_first_locks_share_one_question() {
    let questions = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&questions);
    let server = RedisServer::start();
    let redsync = own_client(&server.url(), move |command| {
        counted.fetch_add(usize::from(is_question(command)), SeqCst);
        Some(Box::pin(pending()))
    })
    .await;
    let mutexes = Vec::from_iter((0..50).map(|n| redsync.mutex(format!("{n}")).expiry(LONG)));
    tokio::time::pause();

    let calls = join_all(mutexes.iter().map(|it| it.try_lock()));
    assert!(
        tokio::time::timeout(redsync_testkit::ms(40), calls)
            .await
            .is_err()
    );

    assert_eq!(questions.load(SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_question_to_a_hung_shard_delays_no_lock_on_another() {
    let server = RedisServer::start();
    let redsync = own_client(&server.url(), |command| {
        let is_healthy = command.parts().any(|part| part == b"healthy");
        (!is_healthy).then(|| Box::pin(pending()) as _)
    })
    .await;
    let (hung, healthy) = (
        redsync.mutex("hung").expiry(LONG),
        redsync.mutex("healthy").expiry(LONG),
    );

    tokio::select! {
        biased;
        _ = hung.lock() => panic!("the hung shard has answered"),
        locked = soon(healthy.lock()) => drop(locked.unwrap()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn questions_that_fail_do_not_turn_the_ledger_on() {
    let (server, questions) = (RedisServer::start(), AtomicUsize::new(0));
    let redsync = own_client(&server.url(), move |command| {
        let fails = is_question(command) && questions.fetch_add(1, SeqCst) < 3;
        fails.then(|| Box::pin(async { Err(NodeFault::disconnected("timed out")) }) as _)
    })
    .await;

    let _guard = soon(redsync.mutex("name").expiry(LONG).lock())
        .await
        .unwrap();

    assert_eq!(server.keys(), ["name"]);
    assert_free(&redsync.mutex("other")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_own_connection_keeps_the_ledger_where_scripts_have_no_flags() {
    let server = cache().start();
    let redsync = own_client(&server.url(), |command| {
        // As Redis 6 does.
        let refusal = NodeFault::refused("ERR", "Error compiling script");
        let has_flags = command.parts().any(|part| part.starts_with(b"#!lua"));
        has_flags.then(|| Box::pin(async { Err(refusal) }) as _)
    })
    .await;

    let _guard = soon(redsync.mutex("name").expiry(LONG).lock())
        .await
        .unwrap();

    assert!(server.keys().iter().any(|key| key == LEDGER));
}

/// Returns true for the command that reads INFO.
fn is_question(command: &Command) -> bool {
    command
        .parts()
        .any(|part| part == b"memory" || part == b"INFO")
}

type Interceptor = dyn Fn(&Command) -> Option<Answer<'static, Reply>> + Send + Sync;

/// Returns a client on a connection that does not reconnect. `intercept` may answer in the server's place.
async fn own_client(
    url: &str,
    intercept: impl Fn(&Command) -> Option<Answer<'static, Reply>> + Send + Sync + 'static,
) -> Redsync {
    let config = redis::AsyncConnectionConfig::new()
        .set_response_timeout(None)
        .set_connection_timeout(None);
    let client = redis::Client::open(url).unwrap();
    let connection = client
        .get_multiplexed_async_connection_with_config(&config)
        .await;
    let client = Intercepted(
        RedisRs::new("own", connection.unwrap()),
        Box::new(intercept),
    );
    patient_builder()
        .nodes(RedisNode::with_client(client))
        .build()
        .unwrap()
}

struct Intercepted(RedisRs<redis::aio::MultiplexedConnection>, Box<Interceptor>);

impl Client for Intercepted {
    fn execute(&self, command: Command) -> Answer<'_, Reply> {
        (self.1)(&command).unwrap_or_else(|| self.0.execute(command))
    }

    fn subscribe<'a>(&'a self, channel: &'a str, messages: Messages) -> Answer<'a, bool> {
        self.0.subscribe(channel, messages)
    }
}

impl fmt::Display for Intercepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("own")
    }
}

impl fmt::Debug for Intercepted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("own")
    }
}
