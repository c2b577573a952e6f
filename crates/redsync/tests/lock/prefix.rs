//! A client's prefix is part of every key, and of no name. Permissions for keys fit it.

use redsync::inspect::Search;
use redsync::{ErrorKind, Redsync};
use redsync_testkit::{RedisServer, secs, temporary_directory};

use crate::support::{
    DEADLINE, Held, assert_contains, assert_free, assert_taken, before_expiry, patient_builder,
    soon,
};

fn client(url: &str, prefix: &str) -> Redsync {
    patient_builder()
        .urls([url])
        .prefix(prefix)
        .build()
        .unwrap()
}

async fn listed(redsync: &Redsync, pattern: &str) -> Vec<String> {
    let listing = redsync
        .list(&Search::matching(pattern).unwrap())
        .await
        .unwrap();
    assert!(listing.failures.is_empty(), "{listing:?}");
    listing
        .held()
        .map(|(lock, _)| lock.name.to_string())
        .collect()
}

#[tokio::test]
async fn the_key_is_prefix_and_name() {
    let server = RedisServer::start();
    let [staging, live, plain] =
        ["staging:", "live:", ""].map(|prefix| client(&server.url(), prefix));

    let guard = staging.mutex("a").held().await;

    assert_eq!(
        server.get("staging:a").as_deref(),
        Some(guard.token().as_str())
    );
    assert_taken(&plain.mutex("staging:a")).await;
    assert_free(&live.mutex("a")).await;
    assert_free(&staging.mutex("staging:a")).await;
}

#[tokio::test]
async fn a_lease_is_adopted_under_its_own_prefix_only() {
    let server = RedisServer::start();
    let [one, same, other] = ["p:", "p:", "q:"].map(|prefix| client(&server.url(), prefix));
    let lease = one.mutex("a").held().await.into_lease();

    assert!(other.adopt(&lease).await.is_err());
    let guard = same.adopt(&lease).await.unwrap();
    assert!(same.inspect(guard.name()).await.unwrap().holder().is_some());
    guard.unlock().await.unwrap();

    assert_eq!(server.keys(), [""; 0]);
}

#[tokio::test]
async fn a_waiter_with_a_prefix_hears_of_the_hand_over() {
    let (server, directory) = (RedisServer::start(), temporary_directory());
    for url in [
        server.url(),
        format!("sqlite://{}", directory.path().join("locks.db").display()),
    ] {
        let (first, second) = (client(&url, "p:"), client(&url, "p:"));
        let holder = first.mutex("a").expiry(DEADLINE * 10).held().await;
        let mutex = second.mutex("a").expiry(DEADLINE * 10);
        let waiter = tokio::spawn(async move { mutex.lock().await });
        while first.inspect("a").await.unwrap().waiting() == 0 {
            tokio::task::yield_now().await;
        }

        holder.unlock().await.unwrap();

        before_expiry(waiter)
            .await
            .unwrap()
            .unwrap()
            .unlock()
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn semaphores_and_listings_stay_within_the_prefix() {
    for prefix in ["p:", "{p}:", "*[p]?"] {
        let server = RedisServer::start();
        let (own, plain) = (client(&server.url(), prefix), client(&server.url(), ""));
        let _outside = (
            plain.mutex("xpy").held().await,
            plain.semaphore("s", 1).held().await,
        );
        let _inside = (
            own.mutex("a").held().await,
            own.semaphore("s", 1).held().await,
        );

        assert!(
            plain
                .semaphore(format!("{prefix}s"), 1)
                .try_acquire()
                .await
                .unwrap()
                .is_none(),
            "{prefix}"
        );
        assert_eq!(listed(&own, "a*").await, ["a"], "{prefix}");
        let mut all = listed(&own, "*").await;
        // The semaphore's own lock may not be released yet.
        all.retain(|name| name != "s");
        assert_eq!(
            all,
            ["a", "{s}:redsync:slot:0", "{s}:redsync:slots"],
            "{prefix}"
        );
    }
}

#[tokio::test]
async fn two_key_patterns_suffice_for_every_kind_of_lock() {
    let rules = "~app:* ~{app:*}:redsync:* &redsync:grants:* +@all";
    let server = RedisServer::builder().user("ann", "secret", rules).start();
    let redsync = client(&format!("redis://ann:secret@{}", server.address()), "app:");

    let guards = redsync.lock_all(["a", "{b}c"]).fenced().held().await;
    let _reader = redsync.rw_mutex("r").read().held().await;
    let _permits = (
        redsync.semaphore("s", 2).held().await,
        redsync.semaphore("{t}", 2).held().await,
    );
    let _leadership = redsync.election("e").campaign().await.unwrap();
    let job = redsync.once("job", secs(86_400));
    assert!(job.run(async { Ok::<_, std::io::Error>(()) }).await.is_ok());

    assert!(job.is_done().await.unwrap());
    assert!(guards.get("a").is_some());
    assert!(redsync.inspect("e").await.unwrap().holder().is_some());
    assert!(listed(&redsync, "*").await.contains(&"{b}c".to_owned()));
    let holder = redsync.inspect("a").await.unwrap().holder().unwrap();
    assert!(
        redsync
            .mutex("a")
            .request_release(&holder, "")
            .await
            .unwrap()
    );
    soon(guards.get("a").unwrap().release_requested()).await;
    redsync.mutex("a").force_unlock(&holder).await.unwrap();
    assert_eq!(server.get("app:a"), None);
}

#[tokio::test]
async fn a_prefix_or_name_that_makes_no_key_is_invalid() {
    for prefix in ["p".repeat(513), "{p}:redsync:".to_owned()] {
        let error = Redsync::builder()
            .urls(["memory:"])
            .prefix(prefix)
            .build()
            .unwrap_err();
        assert_contains(&error, &["invalid prefix"]);
    }
    let redsync = client("memory:", "{p}:");
    for name in [
        "n".repeat(1021),
        "redsync:fence".to_owned(),
        "redsync:slots".to_owned(),
    ] {
        assert_eq!(
            redsync.mutex(&name).lock().await.unwrap_err().kind(),
            ErrorKind::Invalid
        );
        assert_eq!(
            redsync.inspect(&name).await.unwrap_err().kind(),
            ErrorKind::Invalid
        );
    }
}

#[tokio::test]
async fn the_suggested_rules_open_the_keys_of_the_lock_and_not_those_of_others() {
    let server = RedisServer::builder()
        .user("ann", "secret", "&* +@all")
        .start();
    let redsync = client(&format!("redis://ann:secret@{}", server.address()), "");
    for name in [
        "*",
        "a?b",
        "a[x]b",
        "a b",
        "a\nb",
        "a'b",
        "a\"b",
        "a\\b",
        "x allkeys",
        "{*}",
        "a\u{a0}ü",
    ] {
        server.command(&["ACL", "SETUSER", "ann", "resetkeys"]);
        let error = redsync.mutex(name).lock().await.unwrap_err().to_string();
        let advice = &error[error.find("ACL SETUSER").unwrap()..];
        assert!(!advice.contains(['"', '\'']), "{advice}");

        server.command(&advice.split_whitespace().collect::<Vec<_>>());

        redsync
            .mutex(name)
            .fenced()
            .lock()
            .await
            .expect(advice)
            .unlock()
            .await
            .unwrap();
        assert!(
            redsync.inspect("axb").await.unwrap().nodes()[0]
                .answer
                .is_err(),
            "{advice}"
        );
    }
}
