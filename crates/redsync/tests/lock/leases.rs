//! A held lock as a value: written, read and adopted by another process or another library.

use std::time::Duration;

use crate::support::{
    DEADLINE, Held, assert_contains, assert_free, client_for, connect, connect_to, keys_on,
};
use redsync::inspect::LockState;
use redsync::{ErrorKind, Lease};
use redsync_testkit::{Proxy, RedisServer, ms, secs, servers, wait_until};
use tokio::time::timeout;

const MINUTE: Duration = secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn another_client_adopts_extends_and_releases_a_written_lease() {
    let servers = servers(3);
    let (here, there) = (connect(&servers).await, connect(&servers).await);
    let lease = here
        .mutex("orders 42:é")
        .expiry(MINUTE)
        .held()
        .await
        .into_lease();
    let written = lease.to_string();

    let read: Lease = written.parse().unwrap();
    let guard = there.adopt(&read).await.unwrap();

    assert_eq!(read, lease);
    assert_eq!(guard.token(), lease.token());
    assert!(guard.remaining() > secs(50));
    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();
    assert_free(&here.mutex("orders 42:é")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_survives_json() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let lease = redsync.mutex("na\"me\\").held().await.into_lease();
    let json = serde_json::to_string(&lease).unwrap();

    let read: Lease = serde_json::from_str(&json).unwrap();
    // `from_reader` cannot lend its text, unlike `from_str`.
    let streamed: Lease = serde_json::from_reader(json.as_bytes()).unwrap();

    assert_eq!(read, lease);
    assert_eq!(streamed, lease);
    redsync.adopt(&read).await.unwrap().unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn json_without_a_valid_lease_is_refused_with_the_cause() {
    let error = serde_json::from_str::<Lease>("\"redsync:8000:name\"").unwrap_err();

    assert_contains(&error, &["invalid lease", "was the line cut off?"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn into_lease_does_not_release() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let lease = redsync
        .mutex("name")
        .fail_fast(false)
        .held()
        .await
        .into_lease();

    assert!(redsync.drain(DEADLINE).await);

    for server in &servers {
        assert_eq!(server.get("name").as_deref(), Some(lease.token().as_str()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_of_another_lock_is_refused() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let guard = redsync.mutex("name").held().await;
    let another = redsync.mutex("another");

    let adopted = another.adopt(&guard.lease()).await.unwrap_err();
    let released = another.release(&guard.lease()).await.unwrap_err();

    for error in [adopted, released] {
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert_contains(
            &error,
            &["invalid lease: it belongs to lock \"name\", not \"another\""],
        );
    }
    assert!(guard.is_valid());
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_lease_is_not_adopted() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    let lease = Lease::from_parts("name", "long-gone", MINUTE).unwrap();

    let mutex = redsync.mutex("name").fail_fast(false);
    let error = mutex.adopt(&lease).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::AlreadyExpired);
    assert_eq!(keys_on(&servers), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_not_adopted_while_another_client_holds_the_lock() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let lease = redsync.mutex("name").held().await.into_lease();
    server.set("name", "5f1c@other:1", Some(60_000));

    let error = redsync.adopt(&lease).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Taken);
    assert_contains(&error, &["held by other:1"]);
    assert_eq!(server.get("name").as_deref(), Some("5f1c@other:1"));
    assert!(server.pttl("name") > 50_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_on_a_minority_of_nodes_is_not_adopted() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    servers[0].set("name", "token", Some(60_000));
    let lease = Lease::from_parts("name", "token", MINUTE).unwrap();

    let error = redsync.adopt(&lease).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::AlreadyExpired);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_of_another_library_is_adopted_extended_and_released() {
    let servers = servers(3);
    let redsync = connect(&servers).await;
    // The format of Go's redsync: 16 random bytes in base 64.
    let token = "q1Zx+/b4u0r3o0B3m9nD3A==";
    for server in &servers {
        server.set("name", token, Some(5_000));
    }
    let lease = Lease::from_parts("name", token, MINUTE).unwrap();

    let guard = redsync
        .mutex("name")
        .expiry(MINUTE)
        .fail_fast(false)
        .adopt(&lease)
        .await
        .unwrap();

    assert_eq!(guard.token().as_str(), token);
    for server in &servers {
        assert!(server.pttl("name") > 50_000);
    }
    guard.extend().await.unwrap();
    guard.unlock().await.unwrap();
    assert_eq!(keys_on(&servers), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prefix_of_the_holders_token_cannot_adopt_or_release() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    server.set("name", "foobar", Some(60_000));
    let lease = Lease::from_parts("name", "foo", MINUTE).unwrap();

    let adopted = redsync.adopt(&lease).await.unwrap_err();
    let released = redsync.mutex("name").release(&lease).await.unwrap_err();

    assert_eq!(
        (adopted.kind(), released.kind()),
        (ErrorKind::Taken, ErrorKind::Taken)
    );
    assert_eq!(server.get("name").as_deref(), Some("foobar"));
}

#[tokio::test(flavor = "multi_thread")]
async fn release_needs_only_the_lease() {
    let servers = servers(3);
    let (here, there) = (connect(&servers).await, connect(&servers).await);
    let lease = here
        .mutex("name")
        .fail_fast(false)
        .held()
        .await
        .into_lease();

    there
        .mutex("name")
        .fail_fast(false)
        .release(&lease)
        .await
        .unwrap();

    assert_eq!(keys_on(&servers), []);
    let again = there.mutex("name").release(&lease).await.unwrap_err();
    assert_eq!(again.kind(), ErrorKind::AlreadyExpired);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_guard_and_its_origin_are_one_lock() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let origin = redsync.mutex("name").held().await;
    let adopted = redsync.adopt(&origin.lease()).await.unwrap();

    adopted.unlock().await.unwrap();

    assert_eq!(
        redsync.inspect("name").await.unwrap().state(),
        LockState::Free
    );
    assert_eq!(
        origin.unlock().await.unwrap_err().kind(),
        ErrorKind::AlreadyExpired
    );
}

/// Returns the lease of "name" as text. While it is written, an extension to 10 s is in flight; the
/// proxy holds it back.
async fn lease_text_during_extension(proxy: &Proxy) -> String {
    let redsync = client_for([proxy.url()]);
    let guard = redsync.mutex("name").expiry(MINUTE / 2).held().await;
    // The server loads the script with this request.
    guard.extend().await.unwrap();
    proxy.hold();
    let extending = guard.extend_by(secs(10));
    // Until the request is in flight. The proxy reports nothing.
    timeout(ms(50), extending).await.unwrap_err();
    guard.into_lease().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_written_lease_contains_a_pending_extension() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);

    let written = lease_text_during_extension(&proxy).await;

    let bound = written
        .strip_prefix("redsync:10000/")
        .and_then(|rest| rest.split(':').next());
    let bound: u64 = bound
        .and_then(|millis| millis.parse().ok())
        .unwrap_or_else(|| panic!("{written}"));
    assert!((9_000..=10_000).contains(&bound), "{written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_with_a_pending_extension_survives_writing_and_reading() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);

    let written = lease_text_during_extension(&proxy).await;

    let read: Lease = written.parse().unwrap();
    assert_eq!(read.to_string(), written);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_adopted_guard_is_not_valid_for_longer_than_a_pending_extension_allows() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let lease: Lease = lease_text_during_extension(&proxy).await.parse().unwrap();

    let guard = connect_to(&server)
        .await
        .mutex("name")
        .expiry(MINUTE)
        .adopt(&lease)
        .await
        .unwrap();

    // The server now applies the former holder's extension.
    proxy.pass();
    wait_until("the server applies the extension", DEADLINE, || {
        server.pttl("name") < 10_000
    });
    // Asks the server first: until the test reads `remaining`, the server's time can only decrease.
    let server_time = ms(server.pttl("name").unsigned_abs());
    assert!(guard.remaining() <= server_time, "{guard:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_written_lease_without_a_pending_extension_names_none() {
    let server = RedisServer::start();
    let guard = connect_to(&server)
        .await
        .mutex("name")
        .token_fn(|| "5f1c".to_owned())
        .held()
        .await;
    guard.extend().await.unwrap();

    let lease = guard.into_lease();

    assert_eq!(lease.to_string(), "redsync:8000:name:5f1c");
}
