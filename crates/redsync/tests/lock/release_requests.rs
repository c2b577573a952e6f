//! A client asks the holder of a lock to release it, and a holder tells others about its work.

use crate::support::stores::Stores;
use crate::support::{Held, assert_contains, soon};
use redsync::Redsync;
use redsync_testkit::ms;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
async fn a_request_reaches_the_present_holder_and_no_later_one() {
    for stores in Stores::of_each_kind() {
        let (first, second) = (stores.client().await, stores.client().await);
        let guard = first.mutex("index").held().await;
        let mutex = second.mutex("index").owner("ops-1:7");
        let holder = second.inspect("index").await.unwrap().holder().unwrap();

        assert!(mutex.request_release(&holder, "a deploy").await.unwrap());
        let is_new = mutex
            .request_release(&holder, "another deploy")
            .await
            .unwrap();
        assert!(!is_new, "the nodes keep the first request");

        let request = soon(guard.release_requested()).await;
        assert_eq!(
            (&*request.by, request.reason.as_deref()),
            ("ops-1:7", Some("a deploy")),
            "{}",
            stores.kind
        );
        guard.unlock().await.unwrap();
        let next = first.mutex("index").held().await;
        let heard = timeout(ms(1_500), next.release_requested()).await;
        assert!(heard.is_err(), "the next holder heard {heard:?}");
        next.unlock().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_reaches_all_readers() {
    let redsync = Redsync::connect(["memory:"]).await.unwrap();
    let lock = redsync.rw_mutex("prices");
    let (first, second) = (lock.read().held().await, lock.read().held().await);
    let holder = redsync.inspect("prices").await.unwrap().holder().unwrap();

    lock.write()
        .request_release(&holder, "new prices")
        .await
        .unwrap();

    let later = lock.read().held().await;
    for guard in [first, second] {
        let request = soon(guard.release_requested()).await;
        assert_eq!(request.reason.as_deref(), Some("new prices"));
        guard.unlock().await.unwrap();
    }
    let heard = timeout(ms(1_500), later.release_requested()).await;
    assert!(heard.is_err(), "a later reader heard {heard:?}");
}

#[tokio::test(start_paused = true)]
async fn a_reason_is_shown_with_its_vowel_signs() {
    let redsync = Redsync::connect(["memory:"]).await.unwrap();
    let lock = redsync.mutex("prices");
    let guard = lock.held().await;
    let holder = redsync.inspect("prices").await.unwrap().holder().unwrap();

    lock.request_release(&holder, "नए मूल्य").await.unwrap();

    let request = soon(guard.release_requested()).await;
    assert_contains(&request, &[": नए मूल्य"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn others_see_a_holders_payload() {
    for stores in Stores::of_each_kind() {
        let redsync = stores.client().await;
        let guard = redsync
            .mutex("name")
            .owner("db-3")
            .payload("nightly backup: 3 of 8")
            .held()
            .await;

        let holder = redsync.inspect("name").await.unwrap().holder().unwrap();
        assert_eq!(
            (holder.owner(), holder.payload()),
            (Some("db-3"), Some("nightly backup: 3 of 8"))
        );
        assert!(holder.renews().unwrap() && holder.since().is_some());
        // A lease hands the payload on.
        let lease = guard.into_lease().to_string().parse().unwrap();
        redsync.adopt(&lease).await.unwrap().unlock().await.unwrap();
    }
}

#[tokio::test]
async fn a_wrong_payload_or_reason_is_refused_in_words() {
    let redsync = Redsync::connect(["memory:"]).await.unwrap();
    for (payload, why) in [
        ("", "it is empty"),
        ("a\nb", "control characters"),
        (&*"x".repeat(257), "257 bytes"),
    ] {
        let error = redsync
            .mutex("name")
            .payload(payload)
            .lock()
            .await
            .unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
    let guard = redsync.mutex("name").held().await;
    let holder = redsync.inspect("name").await.unwrap().holder().unwrap();
    let error = redsync
        .mutex("name")
        .request_release(&holder, "a\tb")
        .await
        .unwrap_err();
    assert_contains(&error, &["control characters"]);
    guard.unlock().await.unwrap();
}
