//! `redsync lead` keeps a command running on one machine at a time, and `redsync leader` prints who
//! leads.

use std::os::unix::process::CommandExt;

use crate::support::{Machine, Running, SOON, finish, is_alive, is_stopped, locks_on};
use redsync_testkit::{RedisServer, secs, servers, wait_until};
use rustix::process::Signal;

/// Starts a candidate with these options, and the shell text `script` as its command.
#[track_caller]
fn lead(machine: &Machine, options: &str, script: &str) -> Running {
    let words = ["lead"].into_iter().chain(options.split_whitespace());
    machine.start(words.chain(["scheduler", "--", "sh", "-c", script]))
}

#[test]
fn lead_ends_its_command_when_the_leadership_is_lost_and_starts_it_again() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "echo $REDSYNC_FENCE >> terms; echo $$ > pid; exec sleep 60";
    let running = lead(&machine, "--expiry 1s --timeout-factor 0.25", script);
    let first = machine.wait_for_file("pid");

    server.set("scheduler", "another client's token", Some(700));

    let terms = || {
        machine
            .read("terms")
            .lines()
            .map(|term| term.parse().unwrap())
            .collect::<Vec<u64>>()
    };
    wait_until("the former command has ended", SOON, || !is_alive(&first));
    wait_until("the command runs again", SOON, || terms().len() == 2);
    assert!(terms()[0] < terms()[1], "{:?}", terms());
    assert!(
        running.stderr().contains("so redsync ended the command"),
        "{}",
        running.stderr()
    );
    running.signal(Signal::TERM);
    running.outcome().exits(143);
    assert_eq!(terms().len(), 2);
}

#[test]
fn a_command_that_fails_on_one_machine_moves_to_another() {
    let server = RedisServer::start();
    let (broken, sound) = (
        Machine::with_nodes([&server]),
        Machine::with_nodes([&server]),
    );
    let first = lead(
        &broken,
        "--expiry 10m --owner broken",
        "echo run >> runs; exit 3",
    );
    broken.wait_for_file("runs");

    let second = lead(
        &sound,
        "--expiry 10m --owner sound",
        "echo $$ > pid; exec sleep 60",
    );

    sound.wait_for_file("pid");
    let leader = sound.redsync(["leader", "scheduler"]);
    leader.exits(0);
    leader.stdout_is("sound\n");
    // It writes this after its release.
    first.wait_for_stderr("the command has ended (exit status: 3)");
    // The first candidate campaigns again.
    wait_until("it waits", SOON, || server.waiting("scheduler") == 1);
    drop(second);
    let runs = broken.read("runs").lines().count();
    wait_until("it runs its command again", SOON, || {
        broken.read("runs").lines().count() > runs
    });
}

#[test]
fn what_a_command_leaves_running_ends_before_the_next_candidate_leads() {
    let machine = Machine::new();
    let first = lead(&machine, "--once", "sleep 60 & echo $! > worker; exit 3");
    let worker = machine.wait_for_file("worker");
    first.outcome().exits(3);
    assert!(!is_alive(&worker));
}

#[test]
fn after_kill_9_of_the_leader_the_next_one_leads_within_the_expiry() {
    let server = RedisServer::start();
    let (first, second) = (
        Machine::with_nodes([&server]),
        Machine::with_nodes([&server]),
    );
    let leader = lead(
        &first,
        "--expiry 2s --owner first",
        "echo $$ > pid; exec sleep 60",
    );
    let command = first.wait_for_file("pid");
    // With this expiry, no heartbeat of the waiter finds the lock free in time.
    let next = lead(
        &second,
        "--expiry 2m --owner second",
        "echo $$ > pid; exec sleep 60",
    );
    wait_until("the next one waits", SOON, || {
        server.waiting("scheduler") == 1
    });

    leader.signal(Signal::KILL);
    let left = server.pttl("scheduler");
    assert!(left <= 2_000, "the lease lasts for another {left} ms");

    let leads = || {
        server
            .get("scheduler")
            .is_some_and(|token| token.ends_with("@second"))
    };
    // The expiry, and a second for a busy machine.
    wait_until("the next one leads", secs(2 + 1), leads);
    assert!(
        !is_alive(&command),
        "the former leader's command still runs"
    );
    second.wait_for_file("pid");
    drop(next);
}

#[test]
fn lead_survives_an_outage_of_the_nodes() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    server.pause();
    let mut running = lead(&machine, "--wait 1s", "echo $$ > pid; exec sleep 60");
    running.wait_for_stderr("no quorum");
    assert!(running.is_running(), "{}", running.stderr());

    server.resume();

    machine.wait_for_file("pid");
}

#[test]
fn a_signal_ends_a_candidate_in_its_pause() {
    let machine = Machine::new();
    let running = lead(&machine, "", "exit 3");
    running.wait_for_stderr("campaigns again in");

    running.signal(Signal::TERM);

    running.outcome().exits(143);
}

#[test]
fn lead_once_passes_on_the_commands_exit_code() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        lead(&machine, "--once", "exit 3").outcome().exits(3);
    }
    assert_eq!(locks_on(&server), Vec::<String>::new());
}

#[test]
fn lead_refuses_options_under_which_two_commands_could_run() {
    let machine = Machine::new();
    for options in ["--no-fence", "--on-lost warn"] {
        lead(&machine, options, "true").outcome().exits(64);
    }
}

#[test]
fn leader_prints_the_owner_of_the_leader() {
    let server = RedisServer::start();
    for machine in [Machine::new(), Machine::with_nodes([&server])] {
        let vacant = machine.redsync(["leader", "api"]);
        vacant.exits(1);
        vacant.stdout_is("");

        let lead = "$redsync lead --once --owner 10.0.0.7:8080 api -- $redsync leader";
        let text = finish(&mut machine.shell(&format!("{lead} api")));
        text.stdout_is("10.0.0.7:8080\n");
        let json = finish(&mut machine.shell(&format!("{lead} --json api")));
        json.stdout_has(r#""leader":"10.0.0.7:8080""#);
        json.stdout_has(r#""state":"led""#);
    }
}

#[test]
fn leader_exits_with_69_if_no_majority_answers() {
    let machine = Machine::with_urls("redis://127.0.0.1:1");
    let outcome = machine.redsync(["leader", "api"]);
    outcome.exits(69);
    outcome.stdout_is("");
}

#[test]
fn leader_exits_with_77_if_the_server_refuses_the_password() {
    let server = RedisServer::builder().password("sesame").start();
    let url = format!("redis://127.0.0.1:{}", server.port());
    let outcome = Machine::with_urls(&url).redsync(["leader", "api"]);
    outcome.exits(77);
    outcome.stdout_is("");
    outcome.stderr_has("the server requires a password");
}

#[test]
fn leader_watch_prints_a_line_for_each_change() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let watching = machine.start(["leader", "--watch", "scheduler"]);
    wait_until("no candidate leads", SOON, || watching.stdout() == "\n");

    let leader = lead(&machine, "--expiry 10m --owner web-1", "exec sleep 60");

    wait_until("the leader is known", SOON, || {
        watching.stdout().ends_with("\nweb-1\n")
    });
    drop(leader);
    wait_until("no candidate leads", SOON, || {
        watching.stdout().ends_with("web-1\n\n")
    });
}

/// Gives `server` the lease of the leader `web-1`, and this fence counter.
fn set_leader(server: &RedisServer, counter: Option<&str>) {
    if let Some(counter) = counter {
        server.set("{scheduler}:redsync:fence", counter, None);
    }
    server.set("scheduler", "web-1", None);
}

#[test]
fn leader_names_the_holder_without_a_term_if_the_counters_disagree() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    // Two nodes have stalled, and a standby's attempts have raised their counters.
    for (server, counter) in servers.iter().zip(["5", "6", "7"]) {
        set_leader(server, Some(counter));
    }

    let outcome = machine.redsync(["leader", "--json", "scheduler"]);
    let watching = machine.start(["leader", "--watch", "--json", "scheduler"]);

    outcome.exits(0);
    outcome.stdout_has(r#""state":"led""#);
    outcome.stdout_has(r#""term":null"#);
    wait_until("the watcher says the same", SOON, || {
        watching.stdout().ends_with(&outcome.stdout)
    });
}

#[test]
fn leader_names_no_holder_that_lacks_a_majority_of_counters() {
    let servers = servers(3);
    for (server, counter) in servers.iter().zip([Some("5"), None, None]) {
        set_leader(server, counter);
    }

    let outcome = Machine::with_nodes(&servers).redsync(["leader", "scheduler"]);

    outcome.exits(69);
    outcome.stdout_is("");
}

#[test]
fn an_observer_keeps_the_term_of_a_leader_that_it_knows() {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    for server in &servers {
        set_leader(server, Some("5"));
    }
    let watching = machine.start(["leader", "--watch", "--json", "scheduler"]);
    let wait_for = |text| {
        wait_until(text, SOON, || {
            let stdout = watching.stdout();
            stdout.lines().last().is_some_and(|it| it.contains(text))
        });
    };
    wait_for(r#""term":5"#);
    // The watcher prints only changes, so the leader must vanish for a moment.
    servers.iter().for_each(RedisServer::flushall);
    wait_for("vacant");

    for (server, counter) in servers.iter().zip(["6", "7", "8"]) {
        set_leader(server, Some(counter));
    }

    wait_for(r#""term":5"#);
}

#[test]
fn quiet_reports_the_end_of_a_command_only_if_it_has_failed() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);

    let running = lead(&machine, "-q", "[ -e ran ] && exit 3; touch ran");

    running.wait_for_stderr("(exit status: 3)");
    assert!(
        !running.stderr().contains("(exit status: 0)"),
        "{}",
        running.stderr()
    );
}

#[test]
fn ctrl_z_stops_a_standby_that_has_led() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let script = "echo $$ >> terms; exec sleep 60";
    let mut command = machine.command([
        "lead",
        "--expiry",
        "3s",
        "--timeout-factor",
        "0.25",
        "job",
        "-c",
        script,
    ]);
    // In a group of its own, as a shell starts a job. The kernel does not stop an orphaned group.
    let running = Running::start(command.process_group(0));
    let pid = running.pid().as_raw_nonzero().to_string();
    machine.wait_for_file("terms");
    server.set("job", "5f1c@other:1", Some(600_000));
    wait_until("it stands by", SOON, || {
        machine
            .redsync(["status", "job"])
            .stdout
            .contains("1 waiter")
    });

    running.signal(Signal::TSTP);
    wait_until("it stops", SOON, || is_stopped(&pid));
    running.signal(Signal::CONT);
    server.command(&["DEL", "job"]);

    wait_until("it leads again", SOON, || {
        machine.read("terms").lines().count() == 2
    });
    assert!(!is_stopped(&pid));
}
