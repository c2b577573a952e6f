//! What errors say to a programmer who prints them.

use std::error::Error;
use std::future::pending;
use std::time::Duration;

use redsync::node::{MemoryNode, NodeFault};
use redsync::{Lease, Redsync, Wait};
use redsync_testkit::RedisServer;

use crate::support::{assert_contains, connect_to};

const SECOND: Duration = Duration::from_secs(1);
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
        (mutex.clone().max_hold(20 * SECOND), "max_hold is over"),
        (mutex.renew(false), "renewal is off"),
    ] {
        let error = mutex.run(pending::<()>()).await.unwrap_err();
        assert_contains(&error.to_string(), &["its time ran out", reason]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_task_that_holds_a_lock_is_told_that_it_does() {
    async fn refusals(locks: Redsync) -> Vec<String> {
        let mut errors = Vec::new();
        for wait in [Wait::tries(1), Wait::up_to(SECOND)] {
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
    let _guard = locks.mutex("a").lock().await.unwrap();
    let _permit = locks.semaphore("s", 1).acquire().await.unwrap();

    let own = refusals(locks.clone()).await;
    let others = tokio::spawn(refusals(locks)).await.unwrap();

    assert!(own.iter().all(|said| said.contains(ITSELF)), "{own:#?}");
    assert!(!others.concat().contains(ITSELF), "{others:#?}");
}

#[test]
fn a_blocked_thread_is_told_that_it_holds_the_lock() {
    let locks = redsync::blocking::Redsync::connect("memory:").unwrap();
    let _guard = locks.mutex("a").expiry(600 * SECOND).lock().unwrap();

    let error = locks.mutex("a").lock_now().unwrap_err();

    assert_contains(&error.to_string(), &[ITSELF]);
}
