//! Servers and machines whose clocks libfaketime has set.

use std::env;
use std::ops::Range;

use crate::support::doctor::{doctor, in_json, sound};
use crate::support::{Machine, Running};
use redsync::clock::{Clock, SystemClock};
use redsync_testkit::{faketime_library, servers};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: libfaketime")]
fn a_clock_that_is_an_hour_ahead_is_a_warning() {
    // The clock stands still, so the test has half a minute.
    let ahead = sound()
        .driven_clock(SystemClock.wall_micros() + 3_630_000_000)
        .start();
    let servers = [sound().start(), sound().start(), ahead];
    let machine = Machine::with_nodes(&servers);
    let (code, text) = doctor(&machine);
    let warning = format!(
        "{}\n  warning: its clock is 1 h 0 min ahead of this machine's: when it is corrected, locks last longer\n    \
         fix: synchronise the clocks (NTP)\n",
        servers[2].url()
    );
    assert!(text.starts_with(&warning), "{text}");
    assert_eq!(
        (code, text.matches(": ok\n").count()),
        (Some(1), 2),
        "{text}"
    );
    let (object, kinds) = in_json(&machine);
    assert_eq!(kinds, ["warning clock"]);
    assert!(
        (3_500_000..3_640_000).contains(&object["nodes"][0]["clock_ahead_ms"].as_i64().unwrap()),
        "{object}"
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: libfaketime")]
fn if_all_clocks_are_ahead_this_machines_is_wrong() {
    let micros = SystemClock.wall_micros() + 3_630_000_000;
    let servers = [0, 1].map(|_| sound().driven_clock(micros).start());
    let (code, text) = doctor(&Machine::with_nodes(&servers));
    let note = "this machine\n  note: its clock is 1 h 0 min behind all nodes: locks work, but `status` shows wrong times\n";
    assert!(text.contains(note), "{text}");
    assert_eq!(
        (code, text.matches(": ok\n").count()),
        (Some(0), 2),
        "{text}"
    );
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: libfaketime")]
fn machines_with_wrong_clocks_run_a_job_exactly_once_in_each_period() {
    // For a longer run: REDSYNC_ONCE_SECONDS=120 REDSYNC_ONCE_EVERY=10.
    let number =
        |name: &str, default: u64| env::var(name).map_or(default, |text| text.parse().unwrap());
    let (seconds, every) = (
        number("REDSYNC_ONCE_SECONDS", 9),
        number("REDSYNC_ONCE_EVERY", 3),
    );
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);
    // The job sees the time of this machine, without the preloaded library that changes it.
    let job = "unset LD_PRELOAD; echo $called $(date +%s.%N) >> runs; sleep 0.1";
    let end = SystemClock.wall_micros() / 1_000_000 + seconds;
    let script = |ahead: i32| {
        format!(
            "while [ $(date +%s) -lt {end} ]; do\n\
             export called=$(date +%s.%N)\n\
             LD_PRELOAD=\"$library\" FAKETIME={ahead:+}s \"$redsync\" once -q --every {every}s job -c '{job}' || exit\n\
             echo $called $(date +%s.%N) >> calls\n\
             sleep 0.2\n\
             done"
        )
    };
    let hosts: Vec<Running> = [-5, -4, -2, 0, 1, 3, 4, 5]
        .into_iter()
        .map(|ahead| {
            let mut host = machine.shell(&script(ahead));
            host.env("library", faketime_library())
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            Running::start(&mut host)
        })
        .collect();
    for host in hosts {
        let outcome = host.outcome();
        outcome.exits(0);
        outcome.stderr_is("");
    }

    // Each span begins with a call. It ends when the job starts (`runs`), or when redsync exits
    // (`calls`). A run counts from a moment within its span, so the bounds below allow for a slow
    // machine.
    let spans = |file: &str| -> Vec<Range<f64>> {
        let span = |(from, to): (&str, &str)| from.parse().unwrap()..to.parse().unwrap();
        machine
            .read(file)
            .lines()
            .map(|line| span(line.split_once(' ').unwrap()))
            .collect()
    };
    let (runs, calls, period) = (spans("runs"), spans("calls"), every as f64);
    assert!(runs.len() >= 2, "{runs:?}");
    for pair in runs.windows(2) {
        let (last, next) = (&pair[0], &pair[1]);
        // After a stall of the machine, the job counts as rarely called, and is due after two
        // thirds of a period.
        let is_called = calls
            .iter()
            .any(|call| call.start > next.end - period * 2.0 / 7.0 && call.end < next.start);
        let least = if is_called {
            period * 0.98
        } else {
            period * 2.0 / 3.0
        };
        assert!(
            next.end - last.start > least,
            "{next:?} follows too early: {runs:?}"
        );
    }
    for call in &calls {
        // The job is due one period after the end of the last call that ran it, at the latest.
        let last = runs
            .iter()
            .rfind(|run| run.end < call.end)
            .expect("the first call runs the job");
        let recorded = calls
            .iter()
            .find(|call| call.start.total_cmp(&last.start).is_eq())
            .unwrap()
            .end;
        assert!(
            call.start < recorded + period,
            "{call:?} skipped a job that was due: {runs:?}"
        );
    }
}
