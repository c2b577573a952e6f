//! What differs between operating systems, as a program sees it. These tests need no server.

use std::path::Path;

use redsync::clock::{Clock, Instant, SystemClock};
use redsync::node::SqliteNode;
use redsync_testkit::{ChildTest, child_test, ms, temporary_directory};

use crate::support::{Held, assert_taken, default_client};

#[test]
fn all_processes_read_one_clock() {
    if let Some(before) = told() {
        return assert!(SystemClock.now() > Instant::from_nanos(before.parse().unwrap()));
    }
    // A clock that starts at its first reading in each process would lag behind by this time.
    SystemClock.now();
    std::thread::sleep(HEAD_START);

    tell_another_process(
        "all_processes_read_one_clock",
        &SystemClock.now().as_nanos().to_string(),
    );
}

#[tokio::test]
async fn another_process_does_not_get_a_held_sqlite_lock() {
    let client = |url: &str| default_client([url]);
    if let Some(url) = told() {
        return assert_taken(&client(&url).mutex("report")).await;
    }
    let directory = temporary_directory();
    let url = SqliteNode::new(directory.path().join("locks.db")).to_string();
    let holder = client(&url);
    // On a clock that starts at its first reading, the other process would take this lease for one
    // from before a reboot.
    SystemClock.now();
    tokio::time::sleep(HEAD_START).await;
    let _guard = holder.mutex("report").expiry(60 * HEAD_START).held().await;

    tell_another_process("another_process_does_not_get_a_held_sqlite_lock", &url);
}

#[test]
fn the_name_of_a_node_is_a_url_of_its_file() {
    let node = SqliteNode::new("my locks.db");
    assert_eq!(
        SqliteNode::open(&node.to_string()).unwrap().path(),
        node.path()
    );
}

#[test]
fn a_url_names_a_drive_on_windows_only() {
    let names_the_drive =
        |url| SqliteNode::open(url).is_ok_and(|node| node.path() == Path::new(r"C:\app\x.db"));
    for url in [
        r"sqlite:///C:/app/x.db",
        r"sqlite://C:/app/x.db",
        r"sqlite://C:\app\x.db",
        r"sqlite:///C:\app\x.db",
    ] {
        assert_eq!(names_the_drive(url), cfg!(windows), "{url}");
    }
    let refusal = SqliteNode::open(r"sqlite://C:\app\x.db?mode=7")
        .unwrap_err()
        .to_string();
    assert_eq!(refusal.contains("x.db"), cfg!(windows), "{refusal}");
}

#[test]
fn a_path_that_depends_on_the_current_drive_is_refused() {
    assert!(SqliteNode::open("sqlite://C:x.db").is_err());
    assert_eq!(
        SqliteNode::open("sqlite:///app/x.db").is_err(),
        cfg!(windows)
    );
}

/// Runs `test` in another process, where [`told`] returns `text`.
fn tell_another_process(test: &str, text: &str) {
    ChildTest::start(child_test(module_path!(), test).env(TOLD, text)).passes();
}

fn told() -> Option<String> {
    std::env::var(TOLD).ok()
}

const TOLD: &str = "TOLD_BY_THE_TEST";

const HEAD_START: std::time::Duration = ms(500);
