//! A failover behind a stable address: commands keep their locks, and no process needs a restart.

use crate::support::{Machine, SOON};
use redsync_testkit::{Pair, wait_until};

#[test]
fn a_command_keeps_its_lock_through_a_failover_and_a_waiter_gets_it_in_its_turn() {
    let pair = Pair::start();
    let machine = Machine::with_urls(&pair.proxy.url());
    for fifo in ["end", "end-of-waiter"] {
        machine.fifo(fifo);
    }
    let holding = machine.start_sh("--expiry 5s backup", "echo held > held; read line < end");
    machine.wait_for_file("held");
    let script = "echo $REDSYNC_FENCE > waited; read line < end-of-waiter";
    let waiting = machine.start_sh("--expiry 5s backup", script);
    wait_until("the second command is in the queue", SOON, || {
        pair.first.waiting("backup") == 1
    });
    let token = pair.first.get("backup").unwrap();
    pair.fail_over();
    // More than the lease had left when the primary changed.
    wait_until("the lock is renewed on the new primary", SOON, || {
        pair.second.get("backup").as_ref() == Some(&token) && pair.second.pttl("backup") > 4_000
    });
    // Several renewals: each one raises the remaining time again.
    for _ in 0..3 {
        wait_until("the lease is due for renewal", SOON, || {
            pair.second.pttl("backup") < 3_800
        });
        wait_until("the holder renews the lease", SOON, || {
            pair.second.pttl("backup") > 4_000
        });
    }
    assert_eq!(pair.second.get("backup"), Some(token.clone()));
    assert_eq!(machine.read("waited"), "");
    assert!(holding.stderr().is_empty(), "{}", holding.stderr());
    std::fs::write(machine.path("end"), "\n").unwrap();
    holding.outcome().exits(0);
    assert_ne!(pair.second.get("backup"), Some(token));
    machine.wait_for_file("waited");
    std::fs::write(machine.path("end-of-waiter"), "\n").unwrap();
    waiting.outcome().exits(0);
    assert_eq!(pair.second.get("backup"), None);
}
