//! A real server restarts under holders of each kind, at an address that is not loopback. The address
//! exists only in a network namespace of the test's own, which has no other interface.

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use redsync::{Redsync, go};
use redsync_testkit::{ChildTest, RedisServer, child_test_under, ms, secs, wait_until};
use tokio::time::sleep;

use crate::support::{DEADLINE, patient_builder};

const ADDRESS: &str = "10.77.25.1";
const EXPIRY: Duration = secs(6);

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn a_restart_at_another_address_gives_no_kind_of_lock_a_second_holder() {
    let wrapper = ["unshare", "--user", "--map-root-user", "--net"];
    let mut test = child_test_under(&wrapper, module_path!(), "in_a_network_namespace");
    ChildTest::start(test.env("REDSYNC_TEST_IN_NAMESPACE", "1")).passes();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a child of the test above"]
async fn in_a_network_namespace() {
    std::env::var("REDSYNC_TEST_IN_NAMESPACE").expect("the parent has made a namespace");
    for words in ["link set lo up", &format!("address add {ADDRESS} dev lo")] {
        assert!(
            Command::new("ip")
                .args(words.split(' '))
                .status()
                .unwrap()
                .success()
        );
    }
    let server = RedisServer::builder()
        .config("bind", "0.0.0.0")
        .config("protected-mode", "no")
        .start();
    let url = format!("redis://{ADDRESS}:{}", server.port());
    let counters = KINDS.map(|_| Holders::default());
    let everyone = || {
        let kinds = KINDS.iter().zip(&counters);
        join_all(kinds.map(|(kind, holders)| hold(kind, &url, holders)))
    };

    tokio::join!(everyone(), async {
        while counters.iter().any(|it| it.entered.load(SeqCst) == 0) {
            sleep(ms(10)).await;
        }
        server.restart();
        everyone().await;
    });

    let most = counters.each_ref().map(|it| it.most.load(SeqCst));
    assert_eq!(most, KINDS.map(|_| 1), "{KINDS:?}");
    wait_until("each second caller has worked", DEADLINE, || {
        counters.iter().all(|it| it.entered.load(SeqCst) == 2)
    });
}

const KINDS: [&str; 6] = ["mutex", "reader", "several", "semaphore", "election", "go"];

/// Works under a lock of this `kind`, with a new client. A first holder may lose its lock.
async fn hold(kind: &str, url: &str, holders: &Holders) {
    let builder = patient_builder().urls(url).expiry(EXPIRY);
    let locks: Redsync = builder.build().unwrap();
    let is_first = holders.entered.load(SeqCst) == 0;
    let work = holders.work();
    match kind {
        "reader" if is_first => _ = locks.mutex(kind).shared().run(work).await,
        "mutex" | "reader" => _ = locks.mutex(kind).run(work).await,
        "several" => _ = locks.lock_all(["a", "b"]).run(work).await,
        "semaphore" => _ = locks.semaphore(kind, 1).run(work).await,
        "election" => {
            _ = locks
                .election(kind)
                .campaign()
                .await
                .unwrap()
                .run(work)
                .await;
        }
        _ => {
            let options = [go::set_expiry(EXPIRY), go::set_tries(1_000)];
            let mut mutex = go::Redsync::new([url]).unwrap().new_mutex(kind, options);
            mutex.lock().await.unwrap();
            let end = mutex.until().unwrap();
            _ = tokio::time::timeout_at(end.into(), work).await;
        }
    }
}

/// Counts the holders of one lock, outside Redis.
#[derive(Default)]
struct Holders {
    entered: AtomicUsize,
    now: AtomicUsize,
    most: AtomicUsize,
}

impl Holders {
    /// The first holder works beyond the pause, and the second leaves at once.
    async fn work(&self) {
        struct Leave<'a>(&'a AtomicUsize);
        impl Drop for Leave<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, SeqCst);
            }
        }

        let _leave = Leave(&self.now);
        self.most
            .fetch_max(self.now.fetch_add(1, SeqCst) + 1, SeqCst);
        if self.entered.fetch_add(1, SeqCst) == 0 {
            sleep(EXPIRY * 2).await;
        }
    }
}
