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
        assert_eq!(
            (beside.code, beside.stdout.as_str()),
            (Some(0), "beside\n"),
            "{beside}"
        );
        let writer = machine.run_sh("--try prices", "echo writes");
        assert_eq!(
            (writer.code, writer.stdout.as_str()),
            (Some(75), ""),
            "{writer}"
        );
        assert!(writer.stderr.contains("held by readers"), "{writer}");
        let status = machine.redsync(["status", "-q", "prices"]);
        assert!(
            status
                .stdout
                .starts_with("prices is held by readers (free in "),
            "{status}"
        );
        assert!(
            status.stdout.contains("; 1 reader: web-1 \"report\"\n"),
            "{status}"
        );
        let status = machine.redsync(["status", "-q", "--json", "prices"]);
        assert!(status.stdout.contains("\"owner\":\"web-1\""), "{status}");
        let list = machine.redsync(["ls", "-q", "prices"]);
        assert!(
            list.stdout.starts_with("prices  readers  shared  free in "),
            "{list}"
        );
        let waiter = machine.start_sh("-v prices", "true");
        wait_until("a writer learns that readers may stay", SOON, || {
            waiter.stderr().contains(" unless renewed")
        });
        drop(reader);
    }
}

#[test]
fn a_shared_lease_is_extended_and_released_by_its_line() {
    let machine = Machine::new();
    let (one, other) = (
        machine.lock("-q --shared prices"),
        machine.lock("-q --shared prices"),
    );
    assert_eq!(
        machine
            .redsync(["extend", "-q", &one, "--expiry", "1m"])
            .code,
        Some(0)
    );
    assert_eq!(machine.redsync(["unlock", "-q", &one]).code, Some(0));
    assert_eq!(
        machine
            .redsync(["status", "-q", "--exit-code", "prices"])
            .code,
        Some(0),
        "another still reads"
    );
    assert_eq!(machine.redsync(["unlock", "-q", &other]).code, Some(0));
    assert_eq!(
        machine
            .redsync(["status", "-q", "--exit-code", "prices"])
            .code,
        Some(1)
    );
}

#[test]
fn an_operator_takes_a_lock_from_all_readers() {
    let machine = Machine::new();
    let leases = [
        machine.lock("-q --shared prices"),
        machine.lock("-q --shared prices"),
    ];
    let forced = machine.redsync(["unlock", "--force", "--yes", "prices"]);
    assert_eq!(forced.code, Some(0), "{forced}");
    assert!(
        forced
            .stdout
            .contains("was taken from readers and is now free"),
        "{forced}"
    );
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
        assert_eq!(refused.code, Some(64), "{refused}");
        assert!(refused.stderr.contains("--shared"), "{refused}");
    }
    // The reader waits for the writer, and the writer for the reader.
    let nested = finish(&mut machine.shell("$redsync run -q --shared a -- $redsync run a true"));
    assert!(
        nested.code == Some(64) && nested.stderr.contains("would deadlock"),
        "{nested}"
    );
}
