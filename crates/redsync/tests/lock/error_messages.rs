//! What errors say to a programmer who prints them.

use std::error::Error;
use std::future::pending;

use redsync::node::{MemoryNode, NodeFault};
use redsync::{Lease, Redsync, Wait};
use redsync_testkit::{RedisServer, secs};

use crate::support::{Held, assert_contains, connect_to};

const ITSELF: &str = "this task or thread itself";

#[tokio::test(start_paused = true)]
async fn debug_gives_the_name_and_the_sentence_and_its_alternate_form_the_fields() {
    let node = MemoryNode::new();
    let locks = Redsync::new(node.clone()).unwrap();
    let mutex = locks.mutex("a").renew(false);
    let lost = mutex.run(pending::<()>()).await.unwrap_err();
    let option = locks.mutex("").lock().await.unwrap_err();
    let url = Redsync::connect("ftp://127.0.0.1").await.unwrap_err();
    node.set_down(true);
    let outage = mutex.lock_now().await.unwrap_err();

    let errors: [(&dyn Error, _, _); 7] = [
        (&lost, "Lost", "was_released: false"),
        (&option, "InvalidOption", "option: "),
        (&url, "InvalidUrl", "url: "),
        (&outage, "NoQuorum", "total: 1"),
        (&outage.nodes()[0], "Failed", "source: NodeFault {"),
        (&NodeFault::unreachable("down"), "NodeFault", "applied: No"),
        (
            &"x".parse::<Lease>().unwrap_err(),
            "InvalidLease",
            "reason: ",
        ),
    ];
    for (error, name, field) in errors {
        assert_eq!(format!("{error:?}"), format!("{name}({error})"));
        assert_contains(&format!("{error:#?}"), &[name, field]);
    }
}

#[tokio::test]
async fn debug_does_not_show_the_data_under_a_locks_name() {
    let server = RedisServer::start();
    server.command(&["SET", "a", r#"{"card":"simsalabim"}"#]);

    let error = connect_to(&server)
        .await
        .mutex("a")
        .lock_now()
        .await
        .unwrap_err();

    let shown = format!("{error:?} {error:#?} {:?}", error.nodes());
    assert!(
        shown.contains("Taken") && !shown.contains("simsalabim"),
        "{shown}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_loss_names_the_option_that_ended_the_lock() {
    let mutex = Redsync::new(MemoryNode::new()).unwrap().mutex("a");

    for (mutex, reason) in [
        (mutex.clone().max_hold(secs(20)), "max_hold is over"),
        (mutex.renew(false), "renewal is off"),
    ] {
        let error = mutex.run(pending::<()>()).await.unwrap_err();
        assert_contains(&error, &["its time ran out", reason]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_task_that_holds_a_lock_is_told_that_it_does() {
    async fn refusals(locks: Redsync) -> Vec<String> {
        let mut errors = Vec::new();
        for wait in [Wait::tries(1), Wait::up_to(secs(1))] {
            errors.extend([
                locks.mutex("a").wait(wait.clone()).lock().await.err(),
                locks
                    .lock_all(["a", "b"])
                    .wait(wait.clone())
                    .lock()
                    .await
                    .err(),
                locks.semaphore("s", 1).wait(wait).acquire().await.err(),
            ]);
        }
        errors
            .into_iter()
            .map(|error| error.unwrap().to_string())
            .collect()
    }
    let locks = Redsync::new(MemoryNode::new()).unwrap();
    let _guard = locks.mutex("a").held().await;
    let _permit = locks.semaphore("s", 1).held().await;

    let own = refusals(locks.clone()).await;
    let others = tokio::spawn(refusals(locks)).await.unwrap();

    assert!(own.iter().all(|said| said.contains(ITSELF)), "{own:#?}");
    assert!(!others.concat().contains(ITSELF), "{others:#?}");
}

#[test]
fn a_blocked_thread_is_told_that_it_holds_the_lock() {
    let locks = redsync::blocking::Redsync::connect("memory:").unwrap();
    let _guard = locks.mutex("a").expiry(secs(600)).lock().unwrap();

    let error = locks.mutex("a").lock_now().unwrap_err();

    assert_contains(&error, &[ITSELF]);
}

#[tokio::test]
async fn twenty_bytes_that_are_no_text_are_a_lock_if_they_expire() {
    let server = RedisServer::start();
    let locks = connect_to(&server).await;

    for (value, ttl, is_lock) in [
        (r"string.rep('\255', 20)", Some("30000"), true),
        (r"'\255@web-1:7 abcdefghij'", Some("3000000"), true),
        (r"string.rep('\1', 20)", Some("30000"), true),
        (r"string.rep('\255', 20)", None, false),
        (r"string.rep('\255', 19)", Some("30000"), false),
        (r"string.rep('\255', 21)", Some("30000"), false),
        (r"string.rep('ä', 10)", Some("30000"), false),
    ] {
        let script = format!("redis.call('SET', 'a', {value})");
        server.command(&["EVAL", &script, "0"]);
        if let Some(ttl) = ttl {
            server.command(&["PEXPIRE", "a", ttl]);
        }

        let error = locks.mutex("a").lock_now().await.unwrap_err();
        let holder = locks.inspect("a").await.unwrap().holder().unwrap();

        let named = if is_lock { "rslock" } else { "no lock" };
        assert_contains(&error, &[named]);
        assert_eq!(holder.seems_no_lock(), !is_lock, "{value}");
        assert_eq!(holder.owner(), None, "{value}");
    }
}

#[tokio::test]
async fn a_name_that_holds_a_hash_gets_the_advice_to_rename_unless_it_is_redissons() {
    let server = RedisServer::start();
    server.command(&["HSET", "a", "total", "12"]);
    let mutex = connect_to(&server).await.mutex("a");

    let plain = mutex.lock_now().await.unwrap_err();
    let fenced = mutex.fenced().lock_now().await.unwrap_err();

    for error in [plain, fenced] {
        let advice = [
            "WRONGTYPE",
            "another name or --prefix",
            "Redisson, which must keep its name",
        ];
        assert_contains(&error, &advice);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_not_asked_is_not_said_to_lack_the_lease() {
    let nodes = [(); 3].map(|()| MemoryNode::new());
    let locks = Redsync::new(nodes.clone()).unwrap();
    nodes[0].set_down(true);
    let guard = locks.mutex("a").fail_fast(false).held().await;
    nodes[1].set_down(true);

    let extended = guard.extend().await.unwrap_err().to_string();
    let unlocked = guard.unlock().await.unwrap_err().to_string();

    for message in [extended, unlocked] {
        assert!(!message.contains("no such lease"), "{message}");
        assert_contains(&message, &["was not asked"]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_reader_is_told_that_it_waits_behind_a_writer() {
    let locks = Redsync::new(MemoryNode::new()).unwrap();
    let prices = locks.rw_mutex("prices");
    let _reader = tokio::spawn(prices.read().lock()).await.unwrap().unwrap();
    let _writer = tokio::spawn(prices.write().lock());
    tokio::time::sleep(secs(1)).await;

    for wait in [Wait::tries(1), Wait::up_to(secs(1))] {
        let reader = prices.read().wait(wait.clone()).lock().await.unwrap_err();
        let writer = prices.write().wait(wait).lock().await.unwrap_err();

        assert_contains(&reader, &["held by readers", "a writer"]);
        assert_eq!(writer.to_string(), r#"lock "prices" is held by readers"#);
    }
}
