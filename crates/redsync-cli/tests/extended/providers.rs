//! The command on imitations of providers, proxies and compatible servers.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use redsync_testkit::{Kvrocks, Provider, Stopwatch, Twemproxy, secs, wait_until};

use crate::support::{Machine, Outcome, Running, SOON};

#[test]
fn each_provider_serves_all_commands_or_both_doctor_and_run_refuse_it() {
    Provider::on_each(|provider, imitation| {
        serves_or_is_refused(provider, &imitation.url(), &|name| imitation.waiting(name));
    });
}

#[test]
#[ignore = "needs Kvrocks and twemproxy: scripts/test-other-servers"]
fn real_servers_serve_the_commands_as_their_imitations_do() {
    let (kvrocks, twemproxy) = (Kvrocks::start(), Twemproxy::start());
    for (provider, url) in [
        (Provider::Kvrocks, kvrocks.url()),
        (Provider::Twemproxy, twemproxy.url()),
    ] {
        println!("on {provider:?}");
        let machine = Machine::with_urls(&url);
        let waiting =
            |name: &str| match machine.redsync(["status", "--json", name]).json()["waiting"]
                .as_u64()
            {
                Some(waiting) => waiting as usize,
                None => panic!("status shows no waiters"),
            };
        serves_or_is_refused(provider, &url, &waiting);
    }
}

/// Counts the waiters for a lock.
type Waiting<'a> = &'a dyn Fn(&str) -> usize;

fn serves_or_is_refused(provider: Provider, url: &str, waiting: Waiting<'_>) {
    let machine = Machine::with_urls(url).with_default_restart_guard();
    let (run, doctor) = (
        machine.run_sh("--expiry 1m --try first", "true"),
        machine.redsync(["doctor", "--json"]),
    );
    assert_eq!(
        doctor.json()["can_lock"],
        run.code == Some(0),
        "doctor: {doctor}\nrun: {run}"
    );
    if provider == Provider::Garnet {
        return refuses_at_once_for_lack_of_scripts(&machine);
    }
    succeeded(run);

    // Longer than the expiry, so it ends well only if its renewals work.
    let renewing = machine.start_sh("--expiry 3s renewed", "sleep 3.5");
    let holder = hold(&machine, "holder", "--owner ann job");
    shows_the_holder(&machine, provider);
    hands_over_with_a_larger_fence(&machine, waiting, holder);
    readers_share_the_lock_between_writers(&machine, waiting);
    runs_a_job_once(&machine);
    succeeded(renewing.outcome());
}

fn refuses_at_once_for_lack_of_scripts(machine: &Machine) {
    let (run, doctor) = (
        machine.run_sh("--wait 1m job", "true"),
        machine.redsync(["doctor"]),
    );
    assert!(
        run.code != Some(0) && run.stderr.contains("--lua-transaction-mode") && run.net < SOON,
        "{run}"
    );
    assert!(
        doctor.code != Some(0) && doctor.stdout.contains("does not run scripts"),
        "{doctor}"
    );
}

fn shows_the_holder(machine: &Machine, provider: Provider) {
    let rival = machine.run_sh("--expiry 5m --try job", "true");
    rival.exits(75);
    let status = succeeded(machine.redsync(["status", "--json", "job"]));
    assert_eq!(
        (&status.json()["state"], &status.json()["owner"]),
        (&"held".into(), &"ann".into()),
        "{status}"
    );
    assert_eq!(status.json()["fence"], fence(machine, "holder"), "{status}");

    let ls = machine.redsync(["ls"]);
    if provider == Provider::Twemproxy {
        // It has no SCAN. An empty list would be a lie.
        ls.exits(69);
        ls.stdout_is("");
        ls.stderr_has("SCAN");
    } else {
        let is_listed = ls
            .stdout
            .lines()
            .any(|line| line.starts_with("job ") && line.contains("ann"));
        ls.exits(0);
        assert!(is_listed, "{ls}");
    }
}

fn hands_over_with_a_larger_fence(machine: &Machine, waiting: Waiting<'_>, holder: Running) {
    let waiter = queue(machine, waiting, "waiter", "job");
    let released = Stopwatch::start();
    release(machine, "holder", holder);
    assert!(fence(machine, "waiter") > fence(machine, "holder"));
    assert!(
        released.net() < PROMPTLY,
        "the hand-over took {:?}",
        released.elapsed()
    );
    release(machine, "waiter", waiter);
}

fn readers_share_the_lock_between_writers(machine: &Machine, waiting: Waiting<'_>) {
    let writer = hold(machine, "writer", "book");
    let first = queue(machine, waiting, "reader-1", "--shared book");
    release(machine, "writer", writer);
    machine.wait_for_file("reader-1");
    let second = hold(machine, "reader-2", "--shared book");
    let status = succeeded(machine.redsync(["status", "book"]));
    status.stdout_has("2 readers");

    let writer = queue(machine, waiting, "next-writer", "book");
    release(machine, "reader-1", first);
    assert_eq!(machine.read("next-writer"), "", "a writer beside a reader");
    release(machine, "reader-2", second);
    assert!(fence(machine, "next-writer") > fence(machine, "writer"));
    release(machine, "next-writer", writer);
}

fn runs_a_job_once(machine: &Machine) {
    for _ in 0..2 {
        succeeded(machine.redsync([
            "once",
            "--expiry",
            "1m",
            "--every",
            "1h",
            "report",
            "-c",
            "echo ran >> runs",
        ]));
    }
    assert_eq!(machine.read("runs"), "ran\n");
}

/// Starts a client that writes its fence to the file `who`, and holds the lock until [`release`].
///
/// As a waiter, it renews its entry only after the test's deadline. So only a notice or polling
/// gets it the lock in time.
fn start(machine: &Machine, who: &str, options: &str) -> Running {
    machine.fifo(&format!("{who}.end"));
    machine.start_sh(
        &format!("--expiry 5m {options}"),
        &format!("exec 3<> {who}.end; echo $REDSYNC_FENCE > {who}; read end <&3"),
    )
}

#[track_caller]
fn hold(machine: &Machine, who: &str, options: &str) -> Running {
    let mut client = start(machine, who, options);
    wait_until(&format!("{who} holds"), SOON, || {
        !machine.read(who).is_empty() || !client.is_running()
    });
    assert!(client.is_running(), "{}", client.outcome());
    client
}

#[track_caller]
fn queue(machine: &Machine, waiting: Waiting<'_>, who: &str, options: &str) -> Running {
    let (mut client, name) = (
        start(machine, who, options),
        options.rsplit(' ').next().unwrap(),
    );
    wait_until(&format!("{who} waits"), SOON, || {
        waiting(name) == 1 || !client.is_running()
    });
    assert!(client.is_running(), "{}", client.outcome());
    assert_eq!(machine.read(who), "", "two holders");
    client
}

#[track_caller]
fn release(machine: &Machine, who: &str, client: Running) {
    // Opened for reading too, so that this does not block if the client has ended.
    let mut pipe = File::options()
        .read(true)
        .write(true)
        .open(machine.path(&format!("{who}.end")))
        .unwrap();
    pipe.write_all(b"end\n").unwrap();
    succeeded(client.outcome());
}

#[track_caller]
fn fence(machine: &Machine, who: &str) -> u64 {
    machine.wait_for_file(who).parse().unwrap()
}

#[track_caller]
fn succeeded(outcome: Outcome) -> Outcome {
    outcome.exits(0);
    outcome
}

/// Enough for a busy machine, and far less than the 100 s after which a waiter renews its entry.
const PROMPTLY: Duration = secs(10);
