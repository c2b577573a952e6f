//! Many processes increment a counter under one lock.

use std::fs;
use std::thread;

use crate::support::{Machine, SOON, is_alive, locks_on};
use redsync_testkit::{repetitions, servers, wait_until};
use rustix::process::Signal;

const PROCESSES: usize = 8;

#[test]
fn eight_processes_count_on_one_machine() {
    count(&Machine::new());
}

#[test]
fn eight_processes_count_across_three_nodes() {
    let servers = servers(3);
    count(&Machine::with_nodes(&servers));
    assert!(servers.iter().all(|server| locks_on(server).is_empty()));
}

fn count(machine: &Machine) {
    fs::write(machine.path("f"), "0\n").unwrap();
    let rounds = repetitions(8, 50);
    thread::scope(|scope| {
        for _ in 0..PROCESSES {
            scope.spawn(|| {
                for _ in 0..rounds {
                    let outcome =
                        machine.run_sh("--quiet counter", "n=$(cat f); n=$((n+1)); echo $n > f");
                    outcome.exits(0);
                    outcome.stderr_is("");
                }
            });
        }
    });
    assert_eq!(machine.read("f"), format!("{}\n", PROCESSES * rounds));
}

#[test]
fn other_processes_continue_after_the_expiry_of_a_killed_holder() {
    let machine = Machine::new();
    fs::write(machine.path("f"), "0\n").unwrap();
    let doomed = machine.start_sh("--expiry 2s counter", "echo $$ > pid; exec sleep 60");
    let orphan = machine.wait_for_file("pid");
    thread::scope(|scope| {
        for _ in 1..PROCESSES {
            scope.spawn(|| {
                for _ in 0..5 {
                    let outcome =
                        machine.run_sh("--quiet counter", "n=$(cat f); n=$((n+1)); echo $n > f");
                    outcome.exits(0);
                }
            });
        }
        assert_eq!(machine.read("f"), "0\n");
        doomed.signal(Signal::KILL);
        let killed = doomed.outcome();
        assert_eq!(crate::support::ended_by(&killed), Some(9), "{killed}");
    });
    assert_eq!(machine.read("f"), "35\n");
    wait_until("the orphan is gone", SOON, || !is_alive(&orphan));
}
