//! What a real server's evictions mean for a late payment. That check leaves out loopback, so the server has an address
//! in a network namespace of the test's own.

use std::process::Command;

use redsync::LockName;
use redsync::node::Node;
use redsync::redis::RedisNode;
use redsync_testkit::{ChildTest, RedisServer, child_test_under, wait_until};

use crate::support::DEADLINE;

const ADDRESS: &str = "10.77.25.1";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn a_late_payment_doubts_any_eviction_if_its_user_may_keep_no_ledger() {
    let wrapper = ["unshare", "--user", "--map-root-user", "--net"];
    let mut test = child_test_under(&wrapper, module_path!(), "in_a_network_namespace");
    ChildTest::start(test.env("REDSYNC_TEST_IN_NAMESPACE", "1")).passes();
}

#[tokio::test]
#[ignore = "a child of the test above"]
async fn in_a_network_namespace() {
    std::env::var("REDSYNC_TEST_IN_NAMESPACE").expect("the parent has made a namespace");
    let script = format!("ip link set lo up && ip address add {ADDRESS} dev lo");
    assert!(
        Command::new("sh")
            .args(["-c", &script])
            .status()
            .unwrap()
            .success()
    );
    let server = RedisServer::builder()
        .config("bind", "0.0.0.0")
        .config("protected-mode", "no")
        .config("maxmemory-policy", "volatile-lru")
        .start();
    server.command(&[
        "ACL", "SETUSER", "narrow", "on", ">secret", "+@all", "~pay*", "~{pay*",
    ]);
    server.command(&["SET", "page", "text", "EX", "600"]);
    server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    wait_until("the page is evicted", DEADLINE, || server.keys().is_empty());
    server.command(&["CONFIG", "SET", "maxmemory", "100mb"]);

    let record = LockName::new("pay:done:at:0").unwrap();
    for (user, is_in_doubt) in [("", false), ("narrow:secret@", true)] {
        let node = RedisNode::open(&format!("redis://{user}{ADDRESS}:{}", server.port())).unwrap();
        node.inspect(&record).await.unwrap();

        let losses = node.losses(&record).unwrap().await.unwrap();

        assert_eq!(losses.has_evicted, is_in_doubt, "{user}");
    }
}
