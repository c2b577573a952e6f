//! A named user's new lock names need no further requests, and it gets no lock that it could not
//! release.

use std::time::Instant;

use redsync::{Error, Mutex, Redsync};
use redsync_testkit::{Cluster, Front, RedisServer, servers};

use crate::support::{DEADLINE, assert_contains, client_for, cluster};

const ORDERS: &str = "+@all ~order-* ~{order-*}:redsync:*";

/// Adds rules to the user `app`. Only the last one may be a selector.
fn permit(server: &RedisServer, rules: &str) {
    let (plain, selector) = rules.split_at(rules.find('(').unwrap_or(rules.len()));
    let mut command = vec!["ACL", "SETUSER", "app", "on", ">secret"];
    command.extend(
        plain
            .split(' ')
            .chain([selector])
            .filter(|rule| !rule.is_empty()),
    );
    server.command(&command);
}

fn as_user(url: &str) -> Redsync {
    client_for([url.replace("://", "://app:secret@") + "?failover=off"])
}

fn is_before_7(server: &RedisServer) -> bool {
    server.info("server").contains("redis_version:6.")
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Plain,
    Fenced,
    Reader,
}

const KINDS: [Kind; 3] = [Kind::Plain, Kind::Fenced, Kind::Reader];

/// Takes the lock and releases it. Returns false if it is held.
async fn try_pair(redsync: &Redsync, name: &str, kind: Kind) -> Result<bool, Error> {
    let mutex = match kind {
        Kind::Reader => redsync.rw_mutex(name).read(),
        Kind::Plain | Kind::Fenced => redsync.mutex(name),
    };

    if matches!(kind, Kind::Fenced) {
        let Some(guard) = mutex.fenced().try_lock().await? else {
            return Ok(false);
        };
        guard.unlock().await.unwrap();
    } else {
        let Some(guard) = mutex.try_lock().await? else {
            return Ok(false);
        };
        guard.unlock().await.unwrap();
    }
    Ok(true)
}

async fn lock_and_unlock(mutex: &Mutex) {
    let guard = mutex.try_lock().await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

/// Locks `name` with ever new numbers for `#`, until a lock is granted without a script.
async fn lock_until_unchecked(redsync: &Redsync, server: &RedisServer, name: &str) {
    let scripts = || server.command_counts(["eval", "evalsha"]);
    let began = Instant::now();
    for number in 1000.. {
        let before = scripts();
        let mutex = redsync.mutex(name.replace('#', &number.to_string()));
        let guard = mutex.lock().await.unwrap();
        let is_unchecked = scripts() == before;
        guard.unlock().await.unwrap();
        if is_unchecked {
            return;
        }
        assert!(number < 1200 || began.elapsed() < DEADLINE, "{name}");
    }
}

/// Fails unless `name` is refused without a lease. Returns the rules that the error suggests.
async fn refusal(redsync: &Redsync, name: &str, kind: Kind, server: &RedisServer) -> String {
    let error = try_pair(redsync, name, kind).await.unwrap_err().to_string();
    assert_contains(
        &error,
        &["user app lacks permissions to take and release this lock"],
    );
    assert_eq!(server.get(name), None);
    error.split_once("SETUSER app ").unwrap().1.to_owned()
}

#[tokio::test]
async fn a_new_name_costs_two_requests_for_each_kind_of_lock() {
    for shards in [servers(1), servers(2)] {
        for shard in &shards {
            permit(shard, ORDERS);
        }
        let front = Front::before_shards(&shards, &[]);
        let redsync = as_user(&front.url());
        let requests = || -> u64 {
            ["evalsha", "eval", "get"]
                .map(|verb| front.command_count(verb))
                .iter()
                .sum()
        };
        // The reader's release script is not cached before its first use.
        for number in 100..120 {
            lock_and_unlock(&redsync.rw_mutex(format!("order-{number}")).read()).await;
        }
        let before = requests();

        for number in 0..12 {
            let name = format!("order-{number}");
            assert!(try_pair(&redsync, &name, KINDS[number % 3]).await.unwrap());
        }

        assert_eq!(requests() - before, 24);
    }
}

#[tokio::test]
async fn a_new_name_that_is_held_is_not_granted() {
    let server = RedisServer::start();
    permit(&server, ORDERS);
    let (redsync, holder) = (as_user(&server.url()), client_for([server.url()]));
    lock_and_unlock(&redsync.mutex("order-first")).await;

    for kind in KINDS {
        let name = format!("order-{kind:?}");
        let _guard = holder.mutex(&name).lock().await.unwrap();
        assert!(!try_pair(&redsync, &name, kind).await.unwrap());
    }
}

#[tokio::test]
async fn a_lock_that_could_not_be_released_is_refused_whatever_came_before() {
    for server in [RedisServer::start(), cluster()] {
        let rules = [
            "~job",
            "~job %R~{job}*",
            "%W~job ~{job}*",
            "~job ~{job}*line ~{job}*readers %R~{job}*",
            "(~job ~{job}* +@all -del)",
            "(~job ~{job}* +@all -zcard)",
            "~job (~{job}* +@all)",
        ];
        let has_selectors = !is_before_7(&server);
        for rules in &rules[..if has_selectors { rules.len() } else { 1 }] {
            server.command(&["ACL", "DELUSER", "app"]);
            permit(&server, &format!("{ORDERS} {rules}"));
            let redsync = as_user(&server.url());

            let suggested = refusal(&redsync, "job", Kind::Plain, &server).await;
            for kind in KINDS {
                lock_and_unlock(&redsync.mutex("order-first")).await;
                assert_eq!(refusal(&redsync, "job", kind, &server).await, suggested);
            }
            if has_selectors {
                lock_until_unchecked(&redsync, &server, "order-#").await;
                assert_eq!(
                    refusal(&redsync, "job", Kind::Plain, &server).await,
                    suggested
                );
            }

            permit(&server, &suggested);
            lock_and_unlock(&redsync.mutex("job")).await;
        }
    }
}

#[tokio::test]
async fn names_under_a_wildcard_soon_need_no_check_and_log_no_denial() {
    let server = cluster();
    assert!(!is_before_7(&server), "this test needs Redis 7");

    for (rules, name) in [
        ("+@all ~*", "#"),
        (ORDERS, "{order-#}:redsync:slot:1"),
        ("+@all ~user:*:cart ~{user:*:cart}:*", "user:#:cart"),
        ("+@all ~é[[]*-x* ~{é[[]*-x*", "é[#-x#"),
        ("+@all (+@all ~order-* ~{order-*)", "order-#"),
    ] {
        server.command(&["ACL", "DELUSER", "app"]);
        permit(&server, rules);
        lock_until_unchecked(&as_user(&server.url()), &server, name).await;
    }
    assert!(server.command(&["ACL", "LOG"]).array().is_empty());
}

#[tokio::test]
async fn a_learned_pattern_is_no_wider_than_the_rules() {
    let server = cluster();
    for (keys, denied) in [
        ("~{order-1*", "order-200"),
        ("~{order-???}*", "order-1000"),
        ("~{order-???*}:*", "order-1"),
        ("~{order-[^4]*", "order-400"),
    ] {
        server.command(&["ACL", "DELUSER", "app"]);
        permit(&server, &format!("+@all ~order-* {keys}"));
        let redsync = as_user(&server.url());
        for number in 100..110 {
            lock_and_unlock(&redsync.mutex(format!("order-{number}"))).await;
        }

        refusal(&redsync, denied, Kind::Plain, &server).await;
    }
}

#[tokio::test]
async fn the_rules_of_one_shard_do_not_count_for_another() {
    let shards = servers(2);
    permit(&shards[0], ORDERS);
    permit(&shards[1], "+@all ~order-*");
    let front = Front::before_shards(&shards, &[]);
    let redsync = as_user(&front.url());

    let mut granted = 0;
    for number in 0..300 {
        if let Ok(guard) = redsync.mutex(format!("order-{number}")).try_lock().await {
            guard.unwrap().unlock().await.unwrap();
            granted += 1;
        }
    }

    assert!((110..190).contains(&granted), "{granted}");
    assert_eq!(shards[1].keys(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_name_is_granted_while_its_slot_moves() {
    let cluster = Cluster::start();
    (0..3).for_each(|number| permit(cluster.server(number), ORDERS));
    let redsync = as_user(&cluster.url());
    lock_and_unlock(&redsync.mutex("order-1")).await;
    let slot = cluster.slot_of("order-2");
    let moving = cluster.begin_move(slot, (cluster.owner(slot) + 1) % 3);

    let guard = redsync.mutex("order-2").try_lock().await.unwrap().unwrap();

    moving.finish();
    guard.unlock().await.unwrap();
}
