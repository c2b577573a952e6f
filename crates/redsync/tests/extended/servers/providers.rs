//! Providers, proxies and compatible servers. What they lack costs a feature, but neither the lock
//! nor its exclusion.

use redsync::{Mutex, Redsync};
use redsync_testkit::Quirk::*;
use redsync_testkit::{Client, Front, Provider, Quirk, RedisServer, ms, secs, servers, wait_until};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::support::{
    DEADLINE, Held, assert_contains, assert_taken, client_for, soon, with_causes,
};

/// A lock whose waiters renew their places only after the test's deadline, and whose requests have
/// time on a busy machine.
fn patient(redsync: &Redsync, name: &str) -> Mutex {
    redsync.mutex(name).expiry(secs(600))
}

/// Lets two clients take turns, with and without fences. `waiting` counts the waiters for a lock.
async fn take_turns(first: &Redsync, second: &Redsync, waiting: impl Fn(&str) -> usize) {
    let (ann, bob) = (patient(first, "a"), patient(second, "a"));
    let plain = ann.try_lock().await.unwrap().expect("the lock is free");
    assert_taken(&bob).await;
    plain.unlock().await.unwrap();

    let held = soon(ann.clone().fenced().held()).await;
    let waiter = tokio::spawn(async move { bob.fenced().lock().await });
    wait_until("the second client waits", DEADLINE, || {
        waiting("a") == 1 || waiter.is_finished()
    });
    assert!(!waiter.is_finished(), "{:?}", waiter.await);
    let fence = held.fence();
    held.extend().await.unwrap();
    held.unlock().await.unwrap();

    let handed = soon(waiter).await.unwrap().unwrap();
    assert!(handed.fence() > fence);
    assert_taken(&ann).await;
    handed.unlock().await.unwrap();
}

async fn take_turns_with(server: &RedisServer, quirks: &[Quirk]) {
    println!("with {quirks:?}");
    let front = Front::before(server, quirks);
    let connect = || Redsync::connect([front.url()]);
    take_turns(
        &connect().await.unwrap(),
        &connect().await.unwrap(),
        |name| server.waiting(name),
    )
    .await;
}

#[test]
fn clients_connect_to_each_provider_and_take_turns() {
    Provider::on_each(|provider, imitation| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        runtime.unwrap().block_on(async {
            let connect = || Redsync::connect([imitation.url()]);
            if provider == Provider::Garnet {
                return assert_contains(&with_causes(&connect().await.unwrap_err()), &["scripts"]);
            }
            take_turns(
                &connect().await.unwrap(),
                &connect().await.unwrap(),
                |name| imitation.waiting(name),
            )
            .await;
        });
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn each_field_and_section_of_info_is_optional() {
    let server = RedisServer::start();
    let fields = [
        "run_id",
        "uptime_in_seconds",
        "redis_version",
        "redis_mode",
        "role",
        "master_replid",
        "maxmemory",
    ];
    let sections = ["Server", "Replication", "Memory"];
    let refusals = [
        Refuses("INFO", "ERR unknown command 'INFO'"),
        Refuses("INFO", "NOPERM no"),
        ClosesAt("INFO"),
    ];
    for quirk in fields
        .map(InfoWithout)
        .into_iter()
        .chain(sections.map(InfoWithoutSection))
        .chain(refusals)
    {
        take_turns_with(&server, &[quirk]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_refusal_of_hello_leads_to_resp2() {
    for server in [
        RedisServer::start(),
        RedisServer::builder().password("secret").start(),
    ] {
        for quirk in [
            Refuses("HELLO", "ERR unknown command 'hello'"),
            Refuses("HELLO", "unsupported command 'hello'"),
            Refuses("HELLO", "invalid request"),
            Refuses("HELLO", "NOPROTO unsupported protocol version"),
            Refuses("HELLO", "NOAUTH Authentication required."),
            ClosesAt("HELLO"),
        ] {
            take_turns_with(&server, &[quirk]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_looks_whole_keeps_locks_with_any_one_limit() {
    for quirk in [
        Refuses("SCRIPT", "ERR unknown command 'SCRIPT'"),
        ClosesAt("SCRIPT"),
        Refuses("SUBSCRIBE", "ERR unknown command 'SUBSCRIBE'"),
        ClosesAt("SUBSCRIBE"),
        OnlyListensAfterSubscribe,
        BarsInScripts("TIME"),
        BarsInScripts("INFO"),
        ScriptsNeedAKey,
        DeclaredKeysOnly,
        ScoresAsNumbers,
        NoGlobalUnpack,
    ] {
        // The client checks the rights of a named user by a script of its own.
        let server = RedisServer::builder()
            .user("app", "secret", "~* &* +@all")
            .start();
        println!("with {quirk:?}");
        let front = Front::before(&server, &[quirk]);
        let client = || client_for([format!("redis://app:secret@{}", front.address())]);
        take_turns(&client(), &client(), |name| server.waiting(name)).await;
    }
}

#[tokio::test]
async fn simultaneous_requests_through_a_sharding_proxy_get_no_held_lock() {
    // With and without HELLO. In both cases, INFO is that of a whole Redis.
    for quirks in [Provider::Predixy.quirks(), Vec::new()] {
        let shards = servers(2);
        let front = Front::before_shards(&shards, &quirks);
        let (holder, rival) = (client_for([front.url()]), client_for([front.url()]));
        let names: Vec<String> = (0..32).map(|number| format!("name:{number}")).collect();
        let mut held = Vec::new();
        for name in &names {
            held.push(patient(&holder, name).fenced().held().await);
        }
        assert!(shards.iter().all(|shard| !shard.keys().is_empty()));
        rival.check_nodes().await.unwrap();

        let mut tries = JoinSet::new();
        for mutex in names.iter().map(|name| patient(&rival, name).fenced()) {
            tries.spawn(async move { mutex.try_lock().await.unwrap() });
        }

        let twice = tries.join_all().await.into_iter().flatten().count();
        assert_eq!(twice, 0, "locks with two holders, with {quirks:?}");
    }
}

#[tokio::test]
async fn a_nil_for_set_nx_get_grants_no_held_lock() {
    for quirks in [Provider::Miniredis.quirks(), vec![SetNxGetAnswersNil]] {
        let server = RedisServer::start();
        let front = Front::before(&server, &quirks);
        let _held = patient(&client_for([front.url()]), "name").held().await;
        let rival = patient(&client_for([front.url()]), "name");
        // The first request of a connection may take another way than later ones.
        for _ in 0..3 {
            assert!(
                rival.try_lock().await.unwrap().is_none(),
                "two holders, with {quirks:?}"
            );
        }
    }
}

/// The script takes such a grant back, because its waiter seems dead.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_does_not_trust_a_grant_for_which_publish_counted_nobody() {
    let server = RedisServer::start();
    take_turns_with(
        &server,
        &[Provider::RedisEnterprise.quirks(), vec![PublishCountsZero]].concat(),
    )
    .await;
    take_turns_with(&server, &[InfoWithout("master_replid"), PublishCountsZero]).await;
    // This one looks like a whole Redis.
    take_turns_with(&server, &[PublishCountsZero]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_comes_as_an_array_is_no_reply() {
    for quirks in [Provider::Kvrocks.quirks(), vec![MessagesAsArrays]] {
        let server = RedisServer::start();
        let front = Front::before(&server, &quirks);
        let (holder, rival) = (client_for([front.url()]), client_for([front.url()]));
        let _held = patient(&holder, "held").held().await;
        // Each handover sends a message, while the tries below wait for their replies.
        let mut hand_overs = JoinSet::new();
        for mutex in [&holder, &rival].map(|client| patient(client, "turn")) {
            hand_overs.spawn(async move {
                for _ in 0..100 {
                    // Long enough for the other client to join the queue.
                    mutex.run(sleep(ms(2))).await.unwrap();
                }
            });
        }

        let tries = async {
            for round in 0.. {
                let (free, held) = (
                    patient(&rival, &format!("free:{round}")),
                    patient(&rival, "held"),
                );
                let (free, held) = tokio::join!(biased; free.try_lock(), held.try_lock());
                assert!(!matches!(held, Ok(Some(_))), "two holders, with {quirks:?}");
                assert!(free.unwrap().is_some() && held.is_ok(), "{held:?}");
            }
        };
        tokio::select! {
            ended = timeout(3 * DEADLINE, hand_overs.join_all()) => assert!(ended.is_ok(), "the clients take their turns"),
            () = tries => {}
        }
    }
}

#[tokio::test]
async fn three_servers_that_do_not_identify_themselves_grant_a_lock_without_the_restart_guard() {
    for quirk in [
        InfoWithout("run_id"),
        InfoShows("run_id", "0"),
        Refuses("INFO", "ERR unknown command 'INFO'"),
    ] {
        let servers = servers(3);
        let fronts: Vec<Front> = servers
            .iter()
            .map(|server| Front::before(server, &[quirk]))
            .collect();
        let connect = || {
            Redsync::builder()
                .restart_guard(false)
                .urls(fronts.iter().map(Front::url))
                .connect()
        };
        let (holder, rival) = (connect().await.unwrap(), connect().await.unwrap());
        let guard = patient(&holder, "name")
            .try_lock()
            .await
            .unwrap()
            .expect("the lock is free");
        assert!(
            patient(&rival, "name").try_lock().await.unwrap().is_none(),
            "two holders, with {quirk:?}"
        );
        guard.unlock().await.unwrap();
    }
}

#[tokio::test]
async fn an_uptime_that_cannot_be_true_counts_as_unknown() {
    let server = RedisServer::start();
    let try_with = async |quirk| {
        let front = Front::before(&server, &[quirk]);
        let guard = patient(&client_for([front.url()]), "name")
            .restart_guard(true)
            .try_lock()
            .await?;
        guard.expect("the lock is free").unlock().await
    };
    try_with(InfoShows("uptime_in_seconds", "86400"))
        .await
        .unwrap();
    for quirk in [
        TimeOfDayAsUptime,
        InfoShows("uptime_in_seconds", "18446744073709551615"),
    ] {
        let error = try_with(quirk)
            .await
            .expect_err("the server has just started");
        assert_contains(&error, &["does not report its uptime"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_was_busy_during_the_greeting_votes_afterwards() {
    let server = RedisServer::builder()
        .config("lua-time-limit", "10")
        .start();
    let front = Front::before(&server, &[InfoShows("uptime_in_seconds", "86400")]);
    let mut other_program = Client::connect(server.address()).unwrap();
    other_program
        .send(&["EVAL", "while true do end", "0"])
        .unwrap();
    let is_busy = || !server.accepts(&["PING"]);
    wait_until("the server is busy", DEADLINE, is_busy);
    let mutex = patient(&client_for([front.url()]), "name").restart_guard(true);
    mutex.try_lock().await.unwrap_err();
    assert!(front.command_count("INFO") > 0);

    server.command(&["SCRIPT", "KILL"]);

    let guard = soon(mutex.lock()).await.unwrap();
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_without_a_reason_is_blamed_on_the_command_if_the_keys_pass() {
    let server = RedisServer::builder()
        .user("app", "secret", "~* &* +@all")
        .start();
    for (command, rule) in [("DEL", "+del"), ("ZREM", "+zrem")] {
        let front = Front::before(
            &server,
            &[Refuses(command, "NOPERM app has no ACL permissions")],
        );
        let redsync = client_for([front.url().replace("://", "://app:secret@")]);

        let error = redsync
            .mutex("job")
            .lock_now()
            .await
            .unwrap_err()
            .to_string();

        assert!(
            error.ends_with(&format!("ACL SETUSER app {rule}")),
            "{error}"
        );
        assert_eq!(server.get("job"), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_lasting_refusal_of_a_subscription_is_remembered() {
    let server = RedisServer::start();
    server.set("a", "another holder's token", Some(600_000));

    for (refusal, passes) in [
        ("BUSY Redis is busy running a script", true),
        ("OOM command not allowed", true),
        ("NOPERM no permissions to access a channel", false),
    ] {
        let front = Front::before(&server, &[Refuses("SUBSCRIBE", refusal)]);
        let waiter = tokio::spawn(patient(&client_for([front.url()]), "a").lock());

        wait_until("the waiter polls", DEADLINE, || {
            front.command_count("evalsha") >= 3
        });

        assert_eq!(front.command_count("subscribe") > 1, passes, "{refusal}");
        waiter.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_password_gets_its_error_whatever_becomes_of_hello_and_sends_no_lock() {
    let server = RedisServer::builder().password("secret").start();
    for quirks in [
        &[][..],
        &[Refuses("HELLO", "ERR unknown command 'HELLO'")],
        &[Refuses("HELLO", "NOAUTH Authentication required")],
        &[ClosesAt("HELLO")],
    ] {
        let front = Front::before(&server, quirks);
        let url = |password| format!("redis://:{password}@{}", front.address());

        let error = client_for([url("mistyped")])
            .mutex("a")
            .lock()
            .await
            .unwrap_err();

        assert_contains(&error, &["wrong user or password"]);
        // The greeting has one EVAL, which changes nothing.
        assert!(front.command_count("eval") <= front.command_count("script"));
        for command in ["set", "evalsha"] {
            assert_eq!(front.command_count(command), 0, "{quirks:?}");
        }
        let guard = client_for([url("secret")]).mutex("a").held().await;
        guard.unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_is_loaded_again_if_the_server_was_short_of_memory() {
    let server = RedisServer::start();
    let front = Front::before(&server, &[Refuses("SCRIPT", "OOM command not allowed")]);
    let mutex = patient(&client_for([front.url()]), "a").fenced();

    for _ in 0..5 {
        mutex.held().await.unlock().await.unwrap();
    }

    // One load is the handshake's.
    assert!(front.command_count("script") > 2);
}
