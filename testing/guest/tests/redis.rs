//! A guest on a real Redis, alone and with a process of the host.

use std::thread;
use std::time::{Duration, Instant};

use redsync_testkit::{RedisServer, wait_until};

use crate::process::{LONG, Process, SHORT};

#[test]
fn a_guest_locks_and_unlocks() {
    let server = RedisServer::start();
    locks_and_unlocks(&server, &server.url());
}

#[test]
fn a_guest_locks_and_unlocks_over_tls() {
    let server = RedisServer::builder().tls().start();
    locks_and_unlocks(&server, &server.tls_url());
}

fn locks_and_unlocks(server: &RedisServer, url: &str) {
    let mut guest = Process::guest(url, LONG);

    assert_eq!(guest.ask("try"), "held");
    assert_eq!(server.get("lock"), Some(guest.ask("token")));
    assert_eq!(Process::host(url, LONG).ask("try"), "taken");

    assert_eq!(guest.ask("unlock"), "released");
    assert_eq!(server.get("lock"), None);
}

#[test]
fn renewal_keeps_the_lock_beyond_its_expiry() {
    let server = RedisServer::start();
    let mut guest = Process::guest(&server.url(), SHORT);
    assert_eq!(guest.ask("try"), "held");

    // Without renewal, the lease ends in this time.
    thread::sleep(SHORT + SHORT / 3);

    assert_eq!(guest.ask("valid"), "true");
    assert_eq!(server.get("lock"), Some(guest.ask("token")));
}

#[test]
fn a_guard_is_lost_on_time_while_the_server_hangs() {
    let server = RedisServer::start();
    let mut guest = Process::guest(&server.url(), SHORT);
    let asked = Instant::now();
    assert_eq!(guest.ask("try"), "held");

    server.pause();
    let paused = Instant::now();

    assert_eq!(guest.ask("await-loss"), "lost");
    // The second is for a busy machine to pass the answer on.
    assert!(
        paused.elapsed() < SHORT + Duration::from_secs(1),
        "late: {:?}",
        paused.elapsed()
    );
    assert!(
        asked.elapsed() > SHORT * 9 / 10,
        "early: {:?}",
        asked.elapsed()
    );
    assert_eq!(guest.ask("valid"), "false");
}

#[test]
fn a_release_hands_the_lock_over_to_the_host_and_back() {
    let server = RedisServer::start();
    let (mut holder, mut waiter) = (
        Process::guest(&server.url(), LONG),
        Process::host(&server.url(), LONG),
    );
    assert_eq!(holder.ask("try"), "held");

    for _ in 0..2 {
        waiter.queue_behind(&mut holder);
        assert_eq!(holder.ask("unlock"), "released");

        assert_eq!(waiter.answer(), "held");
        assert_eq!(server.get("lock"), Some(waiter.ask("token")));
        (holder, waiter) = (waiter, holder);
    }
}

#[test]
fn a_lease_passes_to_the_host_and_back() {
    let server = RedisServer::start();
    let (mut guest, mut host) = (
        Process::guest(&server.url(), LONG),
        Process::host(&server.url(), LONG),
    );
    assert_eq!(guest.ask("try"), "held");
    let token = guest.ask("token");

    assert_eq!(host.ask(&format!("adopt {}", guest.ask("hand-on"))), "held");
    assert_eq!(guest.ask(&format!("adopt {}", host.ask("hand-on"))), "held");

    assert_eq!(server.get("lock"), Some(token));
    assert_eq!(guest.ask("unlock"), "released");
}

#[test]
fn a_panic_unwinds_and_releases_the_lock() {
    let server = RedisServer::start();
    let mut guest = Process::guest(&server.url(), LONG);

    assert_eq!(guest.ask("panic"), "unwound");

    assert_eq!(Process::host(&server.url(), LONG).ask("lock"), "held");
}

#[test]
fn the_lock_of_a_task_is_released_at_the_exit_and_not_before() {
    let server = RedisServer::start();
    let mut guest = Process::guest(&server.url(), LONG);

    assert_eq!(guest.ask("return"), "working");
    // Time for a release that must not come.
    thread::sleep(Duration::from_millis(300));
    assert!(server.get("lock").is_some());

    assert!(guest.exits());
    wait_until("the lock is released", SHORT, || {
        server.get("lock").is_none()
    });
}

#[test]
fn the_exit_of_a_forked_child_releases_its_own_lock_and_not_its_parents() {
    let server = RedisServer::start();
    let mut parent = Process::host(&server.url(), LONG);
    assert_eq!(parent.ask("return fork"), "working");

    assert_eq!(parent.ask(""), "[0, 0]");

    assert_eq!(
        (server.get("lock").is_some(), server.get("child")),
        (true, None)
    );
    assert!(parent.exits());
    wait_until("the lock is released", SHORT, || {
        server.get("lock").is_none()
    });
}
