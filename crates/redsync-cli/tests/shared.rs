//! `--shared`: commands that read hold a lock together.

use crate::support::{Machine, SOON, finish};
use redsync_testkit::{servers, wait_until};

#[test]
fn commands_that_read_run_together_and_one_that_writes_runs_alone() {
    let servers = servers(3);
    for machine in [Machine::new(), Machine::with_nodes(&servers)] {
        let reader = machine.start_sh(
            "-q --shared --owner web-1 --payload report prices",
            "echo reads > reads; exec sleep 60",
        );
        wait_until("a command reads", SOON, || machine.path("reads").exists());
        let beside = machine.run_sh("-q --shared --try prices", "echo beside");
        beside.exits(0);
        beside.stdout_is("beside\n");
        let writer = machine.run_sh("--try prices", "echo writes");
        writer.exits(75);
        writer.stdout_is("");
        writer.stderr_has("held by readers");
        let status = machine.redsync(["status", "-q", "prices"]);
        status.stdout_starts_with("prices is held by readers (free in ");
        status.stdout_has("; 1 reader: web-1 \"report\"\n");
        let status = machine.redsync(["status", "-q", "--json", "prices"]);
        status.stdout_has("\"owner\":\"web-1\"");
        let list = machine.redsync(["ls", "-q", "prices"]);
        list.stdout_starts_with("prices  readers  shared  free in ");
        let waiter = machine.start_sh("-v prices", "true");
        waiter.wait_for_stderr(" unless renewed");
        drop(reader);
    }
}

#[test]
fn a_shared_lease_is_extended_and_released_by_its_line() {
    let machine = Machine::new();
    let (one, other) = (
        machine.lock("--expiry 10m -q --shared prices"),
        machine.lock("--expiry 10m -q --shared prices"),
    );
    machine
        .redsync(["extend", "-q", &one, "--expiry", "1m"])
        .exits(0);
    machine.redsync(["unlock", "-q", &one]).exits(0);
    assert_eq!(
        machine
            .redsync(["status", "-q", "--exit-code", "prices"])
            .code,
        Some(0),
        "another still reads"
    );
    machine.redsync(["unlock", "-q", &other]).exits(0);
    machine
        .redsync(["status", "-q", "--exit-code", "prices"])
        .exits(1);
}

#[test]
fn an_operator_takes_a_lock_from_all_readers() {
    let machine = Machine::new();
    let leases = [
        machine.lock("--expiry 10m -q --shared prices"),
        machine.lock("--expiry 10m -q --shared prices"),
    ];
    let forced = machine.redsync(["unlock", "--force", "--yes", "prices"]);
    forced.exits(0);
    forced.stdout_has("was taken from readers and is now free");
    for lease in leases {
        assert_ne!(
            machine.redsync(["extend", "-q", &lease]).code,
            Some(0),
            "{lease} was ended"
        );
    }
}

#[test]
fn shared_is_refused_where_it_would_mislead_or_deadlock() {
    let machine = Machine::new();
    let words = [
        "run -q --shared a --and b -- true",
        "lead --shared a -- true",
        "once --every 1m --shared a -- true",
    ];
    for words in words {
        let refused = machine.redsync(words.split(' '));
        refused.exits(64);
        refused.stderr_has("--shared");
    }
    // The reader waits for the writer, and the writer for the reader.
    let nested = finish(&mut machine.shell("$redsync run -q --shared a -- $redsync run a true"));
    nested.exits(64);
    nested.stderr_has("would deadlock");
}
