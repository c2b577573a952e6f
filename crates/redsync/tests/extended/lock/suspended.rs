//! A holder is stopped (SIGSTOP) until its lock expires, and then resumed. It does no more work
//! under the lock and notices the loss at once.
//!
//! The holder is this test binary in a child process. Each line that it prints has the time just
//! before it checked its guard. So a valid line after the guard's end is an error, wherever the
//! stop fell.

use std::io::Write;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock, Mutex};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use crate::support::{DEADLINE, Held, client_for};
use redsync::clock::{Clock, SystemClock};
use redsync_testkit::{ChildTest, RedisServer, child_test, child_test_under, ms, secs, wait_until};
use rustix::process::Signal;
use tokio::time::MissedTickBehavior;

const ROUNDS: usize = 5;
const STOP: Duration = secs(2);

/// Tells the child process to be a holder. Contains the server's URL and the lock's name.
const HOLDER: &str = "REDSYNC_TEST_HOLDER";

/// The output of one holder, and what happened to the lock.
#[derive(Debug)]
struct Round {
    lines: Vec<Line>,
    /// True if the key still has the token of the next holder.
    next_holder_is_unaffected: bool,
}

#[derive(Debug)]
struct Line {
    who: String,
    nanos: u64,
    is_valid: bool,
}

impl Round {
    /// Returns the end of the guard.
    fn end(&self) -> u64 {
        self.lines
            .iter()
            .find(|line| line.who == "end")
            .expect("the holder reports its end")
            .nanos
    }

    fn lines_by<'a>(&'a self, who: &'a str) -> impl Iterator<Item = &'a Line> {
        self.lines.iter().filter(move |line| line.who == who)
    }

    /// Returns the lines of `who` from after the end.
    fn late<'a>(&'a self, who: &'a str) -> impl Iterator<Item = &'a Line> {
        let end = self.end();
        self.lines_by(who).filter(move |line| line.nanos >= end)
    }
}

static RESULTS: LazyLock<Vec<Round>> = LazyLock::new(|| {
    let server = &RedisServer::start();
    thread::scope(|scope| {
        let rounds: Vec<_> = (0..ROUNDS)
            .map(|round| scope.spawn(move || run_round(server, round)))
            .collect();
        rounds
            .into_iter()
            .map(|round| round.join().expect("the round succeeds"))
            .collect()
    })
});

fn run_round(server: &RedisServer, round: usize) -> Round {
    let name = format!("round {round}");
    let mut test = child_test(module_path!(), "run_does_no_work_after_the_end");
    let mut holder = ChildTest::start(test.env(HOLDER, format!("{} {name}", server.url())));
    let written = holder.take_lines();
    let lines = Arc::new(Mutex::new(Vec::<Line>::new()));
    let reading = thread::spawn({
        let lines = Arc::clone(&lines);
        move || {
            for line in written {
                lines.lock().unwrap().extend(parsed(&line));
            }
        }
    });
    wait_until(
        "the holder works and waits under the lock",
        DEADLINE,
        || {
            let lines = lines.lock().unwrap();
            ["work", "wait"]
                .into_iter()
                .all(|who| lines.iter().filter(|line| line.who == who).count() > 50)
        },
    );
    // Long enough for a renewal, and different in each round.
    thread::sleep(ms(600 + rand::random_range(0..300)));

    holder.signal(Signal::STOP);
    let stopped = std::time::Instant::now();
    let rival = redsync::blocking::Redsync::connect([server.url()]).unwrap();
    let rival = rival
        .mutex(&name)
        .expiry(secs(60))
        .wait(STOP)
        .lock()
        .expect("the lease runs out");
    // The rest of the stop.
    thread::sleep(STOP.saturating_sub(stopped.elapsed()));
    holder.signal(Signal::CONT);

    wait_until("the holder ends", DEADLINE, || holder.has_passed());
    reading.join().unwrap();
    let lines = std::mem::take(&mut *lines.lock().unwrap());
    let next_holder_is_unaffected = server.get(&name).as_deref() == Some(rival.token().as_str());
    Round {
        lines,
        next_holder_is_unaffected,
    }
}

fn parsed(line: &str) -> Option<Line> {
    let mut words = line.strip_prefix('@')?.split(' ');
    let who = words.next()?.to_owned();
    Some(Line {
        who,
        nanos: words.next()?.parse().ok()?,
        is_valid: words.next()?.parse().ok()?,
    })
}

/// The holder's part, in the child process.
async fn hold(url: &str, name: &str) {
    let redsync = client_for([url.to_owned()]);
    let guard = Arc::new(
        redsync
            .mutex(name)
            .expiry(secs(1))
            .timeout_factor(0.25)
            .held()
            .await,
    );
    let checking = thread::spawn({
        let guard = Arc::clone(&guard);
        move || {
            let mut is_valid = true;
            while is_valid {
                let now = SystemClock.now().as_nanos();
                is_valid = guard.is_valid();
                // The stop may come in between. So a valid guard gets the time before, and a lost
                // one the time after.
                report(
                    "check",
                    if is_valid {
                        now
                    } else {
                        SystemClock.now().as_nanos()
                    },
                    is_valid,
                );
                // The pause between two checks.
                thread::sleep(ms(1));
            }
        }
    });
    let waiting = tokio::spawn({
        let (mut signal, mut ticks) = (guard.lost(), ticks());
        std::future::poll_fn(move |context| {
            let now = SystemClock.now().as_nanos();
            if Pin::new(&mut signal).poll(context).is_ready() {
                report("lost", SystemClock.now().as_nanos(), false);
                return Poll::Ready(());
            }
            while ticks.poll_tick(context).is_ready() {
                report("wait", now, true);
            }
            Poll::Pending
        })
    });

    let mut running = pin!(run(&guard));
    let is_lost = running.as_mut().await;
    report("end", guard.valid_until().as_nanos(), !is_lost);
    waiting.await.unwrap();
    checking.join().unwrap();
}

/// Works under the guard. Returns true if the guard was lost.
async fn run(guard: &redsync::Guard) -> bool {
    let now = std::cell::Cell::new(0);
    let mut running = pin!(guard.run(async {
        let mut ticks = ticks();
        loop {
            ticks.tick().await;
            report("work", now.get(), true);
        }
    }));
    let ran: Result<(), _> = std::future::poll_fn(|context| {
        now.set(SystemClock.now().as_nanos());
        running.as_mut().poll(context)
    })
    .await;
    ran.is_err_and(|lost| !lost.was_released())
}

fn ticks() -> tokio::time::Interval {
    let mut ticks = tokio::time::interval(ms(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

fn report(who: &str, nanos: u64, is_valid: bool) {
    // Writing fails if the parent has ended.
    let _ = writeln!(std::io::stdout().lock(), "\n@{who} {nanos} {is_valid}");
}

#[test]
fn run_does_no_work_after_the_end() {
    if let Ok(holder) = std::env::var(HOLDER) {
        let (url, name) = holder.split_once(' ').unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        return runtime.unwrap().block_on(hold(url, name));
    }
    for round in &*RESULTS {
        assert!(
            round.lines_by("work").count() > 50,
            "the holder worked before the stop"
        );
        assert_eq!(
            round
                .late("work")
                .map(|line| line.nanos - round.end())
                .collect::<Vec<_>>(),
            [0; 0]
        );
    }
}

#[test]
fn run_returns_lost_after_a_long_stop() {
    for round in &*RESULTS {
        assert!(round.lines_by("end").all(|line| !line.is_valid));
    }
}

#[test]
fn the_guard_is_invalid_at_the_first_check_after_the_stop() {
    for round in &*RESULTS {
        let first = round
            .late("check")
            .next()
            .expect("the holder checks after the stop");
        assert!(!first.is_valid);
        assert!(
            first.nanos - round.end() > u64::try_from((STOP / 4).as_nanos()).unwrap(),
            "the stop was too short"
        );
    }
}

#[test]
fn the_lost_signal_completes_before_other_work_in_the_same_task() {
    for round in &*RESULTS {
        assert!(
            round.lines_by("wait").count() > 50,
            "the waiter ran before the stop"
        );
        assert_eq!(
            round
                .late("wait")
                .map(|line| line.nanos - round.end())
                .collect::<Vec<_>>(),
            [0; 0]
        );
        assert_eq!(round.late("lost").count(), 1);
    }
}

#[test]
fn the_next_holder_keeps_the_lock() {
    for round in &*RESULTS {
        assert!(round.next_holder_is_unaffected);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn the_clock_counts_suspended_time() {
    // A time namespace shifts the boot time clock but not the monotonic clock. To the process
    // inside, the machine seems to have been suspended for a day.
    const INSIDE: &str = "REDSYNC_TEST_INSIDE_TIME_NAMESPACE";
    const DAY: u64 = 86_400;
    let now = SystemClock.now().as_nanos() / 1_000_000_000;
    if let Ok(outside) = std::env::var(INSIDE) {
        let outside: u64 = outside.parse().unwrap();
        assert!(
            now >= outside + DAY,
            "{now} s inside, {outside} s outside: the suspended day is not counted"
        );
        return;
    }
    let day = DAY.to_string();
    let wrapper = ["unshare", "--map-root-user", "--time", "--boottime", &day];
    let mut test = child_test_under(&wrapper, module_path!(), "the_clock_counts_suspended_time");
    ChildTest::start(test.env(INSIDE, now.to_string())).passes();
}
