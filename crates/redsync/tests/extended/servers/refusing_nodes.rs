//! Servers that refuse requests. The errors name the cause and the remedy, and no data changes.

use std::thread;
use std::time::{Duration, Instant};

use redsync::node::FaultKind;
use redsync::{Error, ErrorKind, Fence, Guard, Lease, NodeError, Redsync, Remedy, Wait};
use redsync_testkit::{RedisServer, ms, secs, servers, wait_until};

use crate::support::{
    DEADLINE, Held, assert_contains, connect, connect_to, soon, wait_for_release, wait_until_empty,
    with_causes,
};

/// Returns the error text of the only node.
#[track_caller]
fn refusal(error: &Error) -> String {
    let [NodeError::Failed { source, .. }] = error.nodes() else {
        panic!("not the failure of one node: {error:?}");
    };
    assert_eq!(source.kind(), FaultKind::Refused, "{error:?}");
    assert_contains(&error, &[&source.to_string()]);
    with_causes(error)
}

fn url_of(server: &RedisServer, user: &str, password: &str) -> String {
    format!("redis://{user}:{password}@{}", server.address())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_wrong_password() {
    let server = RedisServer::builder().password("right").start();

    let error = Redsync::connect([url_of(&server, "", "wrong")])
        .await
        .unwrap_err();

    assert_contains(&refusal(&error), &["wrong user or password", "WRONGPASS"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_missing_password() {
    let server = RedisServer::builder().password("right").start();

    let error = Redsync::connect([format!("redis://{}", server.address())])
        .await
        .unwrap_err();

    assert_contains(
        &refusal(&error),
        &["the server requires a password", "NOAUTH"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_missing_permission_for_set() {
    let server = RedisServer::builder()
        .user("ann", "secret", "~* +@all -set")
        .start();
    let redsync = Redsync::connect([url_of(&server, "ann", "secret")])
        .await
        .unwrap();

    let error = redsync
        .mutex("name")
        .wait(Wait::tries(1))
        .lock()
        .await
        .unwrap_err();

    assert_contains(
        &refusal(&error),
        &[
            "user ann lacks permissions",
            "NOPERM",
            "ACL SETUSER ann +set",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_without_the_right_to_run_scripts_gets_no_lock() {
    let server = RedisServer::builder()
        .user("ann", "secret", "~* +@all -evalsha -eval")
        .start();
    let redsync = Redsync::connect([url_of(&server, "ann", "secret")])
        .await
        .unwrap();

    let error = redsync.mutex("name").lock().await.unwrap_err();

    assert_contains(
        &refusal(&error),
        &[
            "user ann lacks permissions",
            "NOPERM",
            "ACL SETUSER ann +eval +evalsha",
        ],
    );
    assert_eq!(
        server.get("name"),
        None,
        "the client must not take a lock that it cannot release"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_gets_no_lock_that_it_may_not_release_and_the_error_names_the_missing_rules() {
    for (rules, missing) in [
        ("~lock:* &* +@all", "ACL SETUSER ann ~{lock:a}:redsync:*"),
        (
            "~lock:* ~{lock:*}:redsync:* &* +@all -del",
            "ACL SETUSER ann +del",
        ),
        (
            "~lock:* ~{lock:*}:redsync:* &* +@all -pexpire -zremrangebyrank",
            "ACL SETUSER ann +pexpire +zremrangebyrank",
        ),
        ("~{lock:*}:redsync:* &* +@all", "ACL SETUSER ann ~lock:a"),
    ] {
        let server = RedisServer::builder().user("ann", "secret", rules).start();
        let redsync = Redsync::connect([url_of(&server, "ann", "secret")])
            .await
            .unwrap();
        let mutex = redsync.mutex("lock:a");

        for (way, error) in [
            ("plain", mutex.lock().await.unwrap_err()),
            ("fenced", mutex.clone().fenced().lock().await.unwrap_err()),
            (
                "polling",
                mutex
                    .clone()
                    .wait(Wait::tries(32).retry_delay(ms(10)))
                    .lock()
                    .await
                    .unwrap_err(),
            ),
        ] {
            assert_contains(
                &refusal(&error),
                &[missing, "NOPERM", "user ann lacks permissions"],
            );
            assert_eq!(error.remedy(), Some(Remedy::Access), "{way}: {error}");
        }
        assert_eq!(
            server.keys(),
            [""; 0],
            "{rules}: the client must not take the lock"
        );
        server.command(&["ACL", "SETUSER", "ann", "allkeys", "+@all"]);
        mutex
            .lock()
            .await
            .expect("the client checks the permissions again")
            .unlock()
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_gets_no_lock_that_it_may_not_release() {
    let server = RedisServer::builder()
        .user("ann", "secret", "~lock:* &* +@all -del")
        .start();
    let all = connect_as_testkit(&server).await;
    let holder = all.mutex("lock:a").held().await;
    let redsync = Redsync::connect([url_of(&server, "ann", "secret")])
        .await
        .unwrap();

    let error = soon(redsync.mutex("lock:a").lock()).await.unwrap_err();

    assert_contains(
        &refusal(&error),
        &["ACL SETUSER ann +del ~{lock:a}:redsync:*"],
    );
    holder.unlock().await.unwrap();
    assert_eq!(server.get("lock:a"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_checks_permissions_once_for_each_prefix_of_names() {
    let server = RedisServer::builder()
        .user("ann", "secret", format!("{FEW_PERMISSIONS} +script"))
        .start();
    let redsync = Redsync::connect([url_of(&server, "ann", "secret")])
        .await
        .unwrap();
    redsync
        .mutex("orders:1")
        .held()
        .await
        .unlock()
        .await
        .unwrap();
    let scripts = || {
        server
            .command_counts(["evalsha", "eval"])
            .iter()
            .sum::<u64>()
    };
    let before = scripts();

    for number in 0..10 {
        redsync
            .mutex(format!("orders:{number}"))
            .held()
            .await
            .unlock()
            .await
            .unwrap();
    }

    assert_eq!(scripts() - before, 10, "one script for each release");
    assert_eq!(
        server.command(&["ACL", "LOG"]).array().len(),
        0,
        "the client must not send denied commands"
    );
}

async fn connect_as_testkit(server: &RedisServer) -> Redsync {
    let kit = "redsync-testkit";
    Redsync::connect([url_of(server, kit, kit)]).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_key_that_the_user_may_not_use() {
    let server = RedisServer::builder()
        .user("ann", "secret", "~orders:* +@all")
        .start();
    let redsync = Redsync::connect([url_of(&server, "ann", "secret")])
        .await
        .unwrap();

    let error = redsync
        .mutex("report")
        .wait(Wait::tries(1))
        .lock()
        .await
        .unwrap_err();

    assert_contains(
        &refusal(&error),
        &[
            "user ann lacks permissions",
            "NOPERM",
            "~report ~{report}:redsync:*",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn few_permissions_suffice_to_lock() {
    let server = RedisServer::builder()
        .user("ann", "secret", FEW_PERMISSIONS)
        .start();
    let redsync = Redsync::connect([url_of(&server, "ann", "secret")])
        .await
        .unwrap();

    let guard = redsync.mutex("orders:42").held().await;
    guard.extend().await.unwrap();
    redsync
        .inspect("orders:42")
        .await
        .unwrap()
        .holder()
        .unwrap();
    guard.unlock().await.unwrap();

    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn few_permissions_suffice_to_wait() {
    for channels in ["", "&redsync:grants:* +subscribe +publish"] {
        let rules = format!("{FEW_PERMISSIONS} {channels}");
        let server = RedisServer::builder().user("ann", "secret", &rules).start();
        let redsync = Redsync::connect([url_of(&server, "ann", "secret")])
            .await
            .unwrap();
        let guard = redsync.mutex("orders:42").held().await;
        let next = redsync.mutex("orders:42");
        let waiting = tokio::spawn(async move { next.lock().await });
        wait_until("the waiter is in the queue", DEADLINE, || {
            server.keys().len() > 1
        });

        guard.unlock().await.unwrap();

        // Far less than the interval at which waiters renew their places, and than the expiry.
        let next = tokio::time::timeout(secs(1), waiting)
            .await
            .expect("the waiter gets the lock");
        next.unwrap().unwrap().unlock().await.unwrap();
        assert_eq!(server.keys(), [""; 0], "{rules}");
    }
}

/// All permissions for locks whose names begin with `orders:`. A waiter that may not subscribe
/// polls instead.
const FEW_PERMISSIONS: &str = "resetchannels ~orders:* ~{orders:* +hello +info +eval +evalsha +time \
    +set +get +del +pexpire +pttl \
    +zadd +zrem +zrank +zscore +zrange +zrangebyscore +zcard +zremrangebyrank";

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_server_without_memory() {
    let server = full_server();
    let redsync = connect_to(&server).await;

    let error = redsync
        .mutex("name")
        .wait(Wait::tries(1))
        .lock()
        .await
        .unwrap_err();

    assert_contains(&refusal(&error), &["the server is out of memory", "OOM"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_still_extends_and_releases_a_lock() {
    let server = RedisServer::builder()
        .config("maxmemory-policy", "noeviction")
        .start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    server.command(&["CONFIG", "SET", "maxmemory", "1mb"]);
    fill(&server);

    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();

    assert_eq!(server.get("name"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_works_with_one_of_three_servers_full() {
    let mut servers = servers(2);
    servers.push(full_server());
    let redsync = connect(&servers).await;

    let guard = redsync.mutex("name").held().await;
    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();
}

/// Starts a server that refuses every further key.
fn full_server() -> RedisServer {
    let server = RedisServer::builder()
        .config("maxmemory", "1mb")
        .config("maxmemory-policy", "noeviction")
        .start();
    fill(&server);
    server
}

/// Adds keys until `server` refuses them. A server that exceeds its limit from the start refuses
/// the first one.
fn fill(server: &RedisServer) {
    let value = "x".repeat(1000);
    for number in 0..10_000 {
        let reply = server
            .try_command(&["SET", &format!("fill:{number}"), &value])
            .unwrap();
        if reply.error().is_some_and(|error| error.starts_with("OOM")) {
            return;
        }
    }
    panic!("the server never refuses a key");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_for_a_replica_asks_for_its_primary() {
    let primary = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&primary).start();
    let redsync = connect_to(&replica).await;

    let error = redsync
        .mutex("name")
        .wait(Wait::tries(1))
        .lock()
        .await
        .unwrap_err();

    assert_contains(
        &refusal(&error),
        &["read-only replica", "name its primary instead", "READONLY"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_server_that_loads_its_data() {
    // 0.1 ms for each key, so that loading takes more than a second.
    let server = RedisServer::builder()
        .persistent()
        .config("key-load-delay", "100")
        .start();
    let script = "for n = 1, 16000 do redis.call('SET', 'key:' .. n, n) end";
    server.command(&["EVAL", script, "0"]);
    let redsync = connect_to(&server).await;
    // While it loads, the server answers once in 1,024 keys. A new connection needs several
    // answers.
    let mutex = redsync
        .mutex("name")
        .wait(Wait::tries(1))
        .timeout_factor(0.5);
    let began = Instant::now();

    let errors = thread::scope(|scope| {
        // Returns when the server has loaded its data.
        let restarting = scope.spawn(|| server.restart());
        let mut errors = Vec::new();
        while !restarting.is_finished() && began.elapsed() < DEADLINE {
            let locked = tokio::task::block_in_place(|| {
                tokio::runtime::Handle::current().block_on(mutex.lock())
            });
            if let Err(error) = locked {
                errors.push(with_causes(&error));
            }
            // The pause between two tries, far less than the loading time.
            thread::sleep(ms(20));
        }
        errors
    });

    let text = errors
        .iter()
        .find(|error| error.contains("LOADING"))
        .unwrap_or_else(|| {
            panic!("no attempt met the server while it was loading: {errors:?}");
        });
    assert_contains(text, &["the server is still loading its data"]);
    let guard = redsync.mutex("another").held().await;
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_fails_on_a_key_of_another_type_and_leaves_it() {
    let server = RedisServer::start();
    server.command(&["RPUSH", "name", "first", "second"]);
    let redsync = connect_to(&server).await;

    let error = redsync
        .mutex("name")
        .wait(Wait::tries(1))
        .lock()
        .await
        .unwrap_err();

    assert_contains(
        &refusal(&error),
        &[
            "the key with this name holds something other than a lock",
            "WRONGTYPE",
        ],
    );
    assert_eq!(list(&server), ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn extending_and_unlocking_fail_on_a_key_of_another_type_and_leave_it() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    server.command(&["DEL", "name"]);
    server.command(&["RPUSH", "name", "first", "second"]);

    let extended = guard.extend().await.unwrap_err();
    let unlocked = guard.unlock().await.unwrap_err();

    assert_contains(&refusal(&extended), &["WRONGTYPE"]);
    assert_contains(&refusal(&unlocked), &["WRONGTYPE"]);
    assert_eq!(list(&server), ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_queue_key_of_another_type() {
    for (name, line) in [
        ("name", "{name}:redsync:line"),
        ("{a}:1", "{a}:1:redsync:tagged:line"),
    ] {
        let server = RedisServer::start();
        let redsync = connect_to(&server).await;
        let holder = redsync.mutex(name).held().await;
        server.command(&["SET", line, "something else"]);

        let waiting = redsync
            .mutex(name)
            .expiry(secs(2))
            .lock()
            .await
            .unwrap_err();
        let unlocked = holder.unlock().await.unwrap_err();

        let text = format!(
            "the key {line:?} holds something other than the queue of this lock; delete it"
        );
        assert_contains(&refusal(&waiting), &[&text, "WRONGTYPE"]);
        assert_contains(&refusal(&unlocked), &[&text, "WRONGTYPE"]);
        assert_eq!(server.get(line).as_deref(), Some("something else"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_refuses_a_name_that_is_another_locks_key() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let text = "invalid name: it contains \"}:redsync:\"";
    for name in [
        "{x}:redsync:line",
        "{x}:redsync:fence",
        "{x}:redsync:redsync:grants:0",
    ] {
        for error in [
            redsync.mutex(name).try_lock().await.unwrap_err(),
            redsync.mutex(name).fenced().lock().await.unwrap_err(),
            redsync.inspect(name).await.unwrap_err(),
        ] {
            assert_eq!(error.kind(), ErrorKind::Invalid, "{name}: {error}");
            assert_contains(&error, &[text]);
        }
        let line = format!("redsync:8000:{}:1700000000000000", name.replace(':', "%3A"));
        assert_contains(
            &line.parse::<Lease>().unwrap_err().to_string(),
            &["invalid lease: ", text],
        );
        let parts = Lease::from_parts(name, "1700000000000000", secs(8));
        assert_contains(&parts.unwrap_err().to_string(), &[text]);
    }
    assert_eq!(server.keys(), Vec::<String>::new());
}

fn list(server: &RedisServer) -> Vec<String> {
    let reply = server.command(&["LRANGE", "name", "0", "-1"]);
    reply
        .array()
        .iter()
        .map(|element| element.text().to_owned())
        .collect()
}

/// Invalid values of a fence counter.
const INVALID_COUNTERS: [&[&str]; 6] = [
    &["RPUSH", COUNTER, "first"],
    &["SET", COUNTER, "junk"],
    &["SET", COUNTER, "9007199254740993"],
    &["HSET", COUNTER, "field", "1"],
    &["SET", COUNTER, "-5"],
    &["SET", COUNTER, "1e3"],
];

/// The largest counter. No node can raise it.
const LARGEST_COUNTER: &[&str] = &["SET", COUNTER, "9007199254740991"];

const COUNTER: &str = "{name}:redsync:fence";

const EXPIRY: Duration = secs(2);

fn corrupt(server: &RedisServer, command: &[&str]) {
    server.command(&["DEL", COUNTER]);
    server.command(command);
}

/// True if the server's counter equals `fence`.
fn counts_to(server: &RedisServer, fence: Fence) -> bool {
    server.command(&["TYPE", COUNTER]).text() == "string"
        && server.get(COUNTER) == Some(fence.to_string())
}

/// Corrupts the counters of the `spoilt` servers while a fenced waiter is in the queue. Then hands
/// the lock over to this waiter.
async fn hand_over_with_counters(
    servers: &[RedisServer],
    corrupted: &[RedisServer],
    command: &[&str],
) -> Result<Guard<Fence>, Error> {
    let redsync = connect(servers).await;
    // A node that the holder misses would grant the waiter a lease, and no place.
    wait_for_release("the last holder has left every node", || {
        servers.iter().all(|server| server.get("name").is_none())
    });
    let holder = redsync.mutex("name").fail_fast(false).held().await;
    let next = redsync.mutex("name").fenced();
    let waiting = tokio::spawn(async move { next.lock().await });
    wait_until("the waiter is in the queue of every node", DEADLINE, || {
        servers.iter().all(|server| server.waiting("name") == 1)
    });
    corrupted.iter().for_each(|server| corrupt(server, command));
    holder.unlock().await.unwrap();
    soon(waiting).await.unwrap()
}

/// Fails unless `error` names at least two of `servers` (or the only one) and the invalid counter.
#[track_caller]
fn assert_names_invalid_counters(error: &Error, servers: &[RedisServer]) {
    assert_eq!(error.kind(), ErrorKind::NoQuorum, "{error}");
    let text = error.to_string();
    let named = servers
        .iter()
        .filter(|server| text.contains(&server.address()))
        .count();
    assert!(
        named >= servers.len().min(2),
        "the error names {named} servers: {text}"
    );
    assert_contains(&text, &["fence", "counter", "not a number"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_holder_repairs_one_invalid_counter() {
    let servers = servers(3);
    for command in INVALID_COUNTERS {
        corrupt(&servers[0], command);
        let redsync = connect(&servers).await;

        // The next renewal repairs the counter.
        let guard = redsync.mutex("name").expiry(EXPIRY).fenced().held().await;

        wait_until("the counter is repaired", DEADLINE, || {
            counts_to(&servers[0], guard.fence())
        });
        assert!(guard.is_valid(), "{command:?}");
        let former = guard.fence();
        guard.unlock().await.unwrap();
        let guard = redsync.mutex("name").fenced().held().await;
        assert!(guard.fence() > former, "{command:?}");
        guard.unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hand_over_repairs_one_invalid_counter() {
    let servers = servers(3);
    for command in INVALID_COUNTERS {
        let guard = hand_over_with_counters(&servers, &servers[..1], command)
            .await
            .unwrap();

        wait_until("the counter is repaired", DEADLINE, || {
            counts_to(&servers[0], guard.fence())
        });
        assert!(guard.is_valid(), "{command:?}");
        guard.unlock().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_lock_is_refused_if_a_majority_of_counters_is_invalid() {
    for (nodes, corrupted) in [(1, 1), (3, 2), (3, 3)] {
        let servers = servers(nodes);
        for command in INVALID_COUNTERS.into_iter().chain([LARGEST_COUNTER]) {
            servers[..corrupted]
                .iter()
                .for_each(|server| corrupt(server, command));
            let kept = || {
                let of = |server: &RedisServer| {
                    ["DUMP", "PTTL"].map(|command| server.command(&[command, COUNTER]))
                };
                servers.iter().map(of).take(corrupted)
            };
            let before: Vec<_> = kept().collect();
            let redsync = connect(&servers).await;

            let error = redsync
                .mutex("name")
                .fenced()
                .wait(Wait::tries(1))
                .lock()
                .await
                .unwrap_err();

            assert_names_invalid_counters(&error, &servers[..corrupted]);
            assert!(
                kept().eq(before),
                "{command:?}: the server must keep the invalid value"
            );
            wait_for_release("the lock is released", || {
                servers.iter().all(|server| server.get("name").is_none())
            });
            // Waits for all nodes, because one that still has this lease would not name its counter
            // in the next round.
            redsync
                .mutex("name")
                .fail_fast(false)
                .held()
                .await
                .unlock()
                .await
                .unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_waiter_releases_a_lock_whose_counters_are_all_invalid() {
    for nodes in [1, 3] {
        let servers = servers(nodes);
        for command in INVALID_COUNTERS.into_iter().chain([LARGEST_COUNTER]) {
            let error = hand_over_with_counters(&servers, &servers, command)
                .await
                .unwrap_err();

            assert_names_invalid_counters(&error, &servers);
            wait_for_release("the lock is released", || {
                servers.iter().all(|server| server.get("name").is_none())
            });
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flushed_script_costs_one_eval() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let mutex = redsync.mutex("name");
    mutex.held().await.unlock().await.unwrap();
    let guard = mutex.held().await;
    server.command(&["SCRIPT", "FLUSH"]);
    let evals = server.command_count("eval");

    guard.unlock().await.unwrap();
    assert_eq!(server.command_count("eval"), evals + 1);

    mutex.held().await.unlock().await.unwrap();
    assert_eq!(
        server.command_count("eval"),
        evals + 1,
        "the server has loaded the script"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_work_while_scripts_are_flushed_repeatedly() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    for _ in 0..20 {
        let guard = redsync.mutex("name").held().await;
        servers
            .iter()
            .for_each(|server| drop(server.command(&["SCRIPT", "FLUSH"])));
        guard.extend().await.unwrap();
        servers
            .iter()
            .for_each(|server| drop(server.command(&["SCRIPT", "FLUSH"])));
        guard.unlock().await.unwrap();
        wait_until_empty(&servers);
    }
}
