//! Tests whose subject is what `run` does within real seconds.

use redsync_testkit::{RedisServer, Stopwatch, ms, secs};

use crate::support::Machine;

#[test]
fn run_renews_the_lock_of_a_command_that_runs_longer_than_the_expiry() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let script = "echo held > held; until [ -e enough ]; do sleep 0.1; done; echo over > over";
        let mut running = machine.start_sh("--expiry 3s backup", script);
        machine.wait_for_file("held");
        let (mut refused, held) = (0, Stopwatch::start());
        while running.is_running() && !machine.path("early").exists() {
            let rival = machine.run_sh(
                "--try --expiry 40s backup",
                "test -e over || echo early > early",
            );
            match rival.code {
                Some(75) => refused += 1,
                _ => assert_eq!(rival.code, Some(0), "{rival}"),
            }
            if refused >= 5 && held.elapsed() > secs(7) {
                std::fs::write(machine.path("enough"), "").unwrap();
            }
            // Leaves the processors to other tests. A lease that ended would stay free for longer.
            std::thread::sleep(ms(100));
        }
        assert!(
            !machine.path("early").exists(),
            "a rival got in while the command ran"
        );
        running.outcome().exits(0);
    }
}

#[test]
fn what_a_command_starts_to_clean_up_gets_no_sigterm() {
    // `timeout` leaves the command's group. The many processes make the search for such ones slower
    // than the trap.
    let script = "trap 'timeout 60 sleep 0.2 && echo cleaned; exit' TERM; for i in $(seq 200); do sleep 60 & done; wait";
    let outcome = Machine::new().run_sh("-q --expiry 12s --max-hold 12s backup", script);
    outcome.exits(74);
    outcome.stdout_is("cleaned\n");
}
