//! The previous release and this one share servers and stores, as during a rolling upgrade.
//! `scripts/test-previous-release` builds that release, and runs these tests.

use std::{env, fs};

use redsync_testkit::{RedisServer, wait_until};

use crate::support::{Machine, Outcome, Running, SOON};

#[test]
#[ignore = "needs the previous release"]
fn each_excludes_the_other_and_hands_over_with_a_higher_fence() {
    in_both_directions(|first, second| {
        let work = "echo $REDSYNC_FENCE > held; until [ -e over ]; do sleep 0.05; done";
        let holder = first.start(&format!("run --expiry 1h --owner ann job -c '{work}'"));
        let fence: u64 = first.machine.wait_for_file("held").parse().unwrap();

        second.run("run --expiry 1h --try job true").exits(75);
        let waiter = second.start("run --expiry 1h job -c 'echo $REDSYNC_FENCE'");
        wait_until("the holder's version sees the waiter", SOON, || {
            first.run("status --json job").json()["waiting"] == 1
        });
        let status = second.run("status --json job").json();
        assert_eq!(status["owner"], "ann");
        assert_eq!(status["fence"], fence);

        fs::write(first.machine.path("over"), "").unwrap();
        holder.outcome().exits(0);
        // Without a push, the waiter would ask again only after minutes.
        let next: u64 = waiter.outcome().stdout.trim().parse().unwrap();
        assert!(next > fence);
    });
}

#[test]
#[ignore = "needs the previous release"]
fn each_extends_and_releases_the_other_s_lease() {
    in_both_directions(|first, second| {
        let lease = first.run("lock --expiry 1h 'a job: 1'").stdout;

        second
            .run(&format!("extend --expiry 2h '{}'", lease.trim()))
            .exits(0);
        let status = first.run("status --json 'a job: 1'").json();
        assert!(status["time_left_ms"].as_u64() > Some(3_600_000));
        second.run(&format!("unlock '{}'", lease.trim())).exits(0);

        first.run("run --expiry 1h --try 'a job: 1' true").exits(0);
    });
}

#[test]
#[ignore = "needs the previous release"]
fn each_reads_the_other_s_records_of_jobs() {
    let scheduled = "--schedule 'TZ=UTC 0 0 29 2 */7'";
    in_both_directions(|first, second| {
        for job in ["--every 2400h report", &format!("{scheduled} bill")] {
            let once = format!("once --expiry 1h --skipped 9 {job} true");
            first.run(&once).exits(0);
            second.run(&once).exits(9);
        }
        first
            .run(&format!(
                "once --expiry 1h --owner ann {scheduled} dump -c 'exit 3'"
            ))
            .exits(3);

        let jobs = second.run("jobs");
        jobs.stdout_has("bill  ok");
        jobs.stdout_has("on ann: exit code 3");
    });
}

/// Runs `test` with each version as the first, on a new local store and on a new server.
fn in_both_directions(test: impl Fn(Version<'_>, Version<'_>)) {
    let old = env::var("REDSYNC_PREVIOUS_RELEASE").expect("run scripts/test-previous-release");
    let new = env!("CARGO_BIN_EXE_redsync");
    for programs in [[&old, new], [new, &old]] {
        let server = RedisServer::start();
        for machine in &[Machine::new(), Machine::with_nodes([&server])] {
            let [first, second] = programs.map(|program| Version { machine, program });
            test(first, second);
        }
    }
}

struct Version<'a> {
    machine: &'a Machine,
    program: &'a str,
}

impl Version<'_> {
    fn start(&self, arguments: &str) -> Running {
        let mut shell = self
            .machine
            .shell(&format!("exec \"$redsync\" {arguments}"));
        Running::start(shell.env("redsync", self.program))
    }

    fn run(&self, arguments: &str) -> Outcome {
        self.start(arguments).outcome()
    }
}
