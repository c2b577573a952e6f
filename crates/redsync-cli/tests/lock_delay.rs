//! `--lock-delay`: a lock that its command has lost stays closed for a while.

use std::time::Instant;

use crate::support::Machine;
use redsync_testkit::{RedisServer, ms};
use rustix::process::Signal;

#[test]
fn a_lock_stays_closed_for_the_delay_after_redsync_ended_its_command() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        // The limit ends the command as if the lock were lost.
        let options = "-q --expiry 1s --max-hold 1s --lock-delay 2s mail";
        let began = Instant::now();
        let lost = machine.run_sh(options, "exec sleep 60");
        lost.exits(74);
        machine.run_sh("-q mail", "true").exits(0);
        assert!(
            began.elapsed() > ms(2_900),
            "closed for {:?}",
            began.elapsed()
        );
    }
}

#[test]
fn a_lock_stays_closed_for_the_delay_after_a_crash() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let running = machine.start_sh(
        "--expiry 1s --lock-delay 1h mail",
        "echo $$ > pid; exec sleep 60",
    );
    machine.wait_for_file("pid");
    running.signal(Signal::KILL);
    running.outcome();
    assert!(server.pttl("mail") > 3_590_000);
}

#[test]
fn a_release_opens_a_lock_with_a_delay_at_once() {
    let machine = Machine::new();
    let lease = machine.lock("-q --lock-delay 1h mail");
    let extended = machine.redsync(["extend", &lease]);
    extended.stdout_starts_with("redsync:8000+3600000:mail:");
    machine.redsync(["unlock", &lease]).exits(0);
    machine
        .run_sh("-q --lock-delay 1h --try mail", "true")
        .exits(0);
    machine.run_sh("-q --try mail", "true").exits(0);
}
