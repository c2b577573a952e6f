//! Each way for work to end, with each kind of work, and when the next holder may start.
//!
//! Each row runs in a process of its own, which the test leads through the [`Stage`]s one by one.

use std::future::pending;
use std::process::Stdio;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, io, thread};

use redsync::clock::DrivenClock;
use redsync::node::MemoryNode;
use redsync::{Mutex, Redsync};
use redsync_testkit::{ChildTest, RedisServer, child_test, ms, secs, servers};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::support::warnings::all_warnings;
use crate::support::{Held, client_for, connect_to, soon, wait_for_release};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Returns,
    Fails,
    Panics,
    IsAborted,
    LosesSelect,
    RuntimeCloses,
    MainReturns,
    /// The task is aborted, and the program calls `shutdown`.
    Shutdown,
    /// The runtime is dropped, and the same thread calls redsync in another one.
    NextRuntime,
    /// The runtime is dropped by a thread that then ends, as after a `#[tokio::test]`.
    ThreadEnds,
    /// The runtime ends by `shutdown_background`, and the same thread calls redsync in another one.
    ClosesInBackground,
    /// As `MainReturns`, with a lock delay of [`DELAY`]. The lock counts as free if only that is
    /// left.
    MainReturnsWithDelay,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Async,
    SpawnBlocking,
    RunBlocking,
}

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Stage {
    /// The program has ended the work in the row's way. A thread of the work still runs.
    Cut,
    /// The work has ended, with all its threads.
    Done,
    /// The process has exited.
    Exit,
}

/// From which stage on the lock is free, for the kinds `Async`, `SpawnBlocking` and `RunBlocking`.
///
/// `Cut` for `SpawnBlocking` means that the thread outlives its lock. `Guard` names
/// these rows. With several workers, `NextRuntime` and `ThreadEnds` are like `RuntimeCloses`.
const TABLE: [(Ending, [Stage; 3]); 12] = {
    use Stage::{Cut, Done, Exit};
    [
        (Ending::Returns, [Done, Done, Done]),
        (Ending::Fails, [Done, Done, Done]),
        (Ending::Panics, [Done, Done, Done]),
        (Ending::IsAborted, [Cut, Cut, Done]),
        (Ending::LosesSelect, [Cut, Cut, Done]),
        (Ending::RuntimeCloses, [Exit, Exit, Done]),
        (Ending::MainReturns, [Exit, Exit, Exit]),
        (Ending::Shutdown, [Cut, Cut, Done]),
        (Ending::NextRuntime, [Done, Done, Done]),
        (Ending::ThreadEnds, [Done, Done, Done]),
        (Ending::ClosesInBackground, [Exit, Exit, Done]),
        (Ending::MainReturnsWithDelay, [Exit, Exit, Exit]),
    ]
};

const KINDS: [Kind; 3] = [Kind::Async, Kind::SpawnBlocking, Kind::RunBlocking];

/// No lock expires during a test.
const LONG: Duration = secs(300);

const DELAY: Duration = secs(100);

/// Tells this test binary which row to play, and the servers' URLs.
const ROW: &str = "REDSYNC_TEST_ROW";

#[test]
fn the_next_holder_may_start_when_the_table_says() {
    if let Ok(row) = env::var(ROW) {
        let words: Vec<&str> = row.split(' ').collect();
        let [ending, kind, flavour] = [0, 1, 2].map(|at| words[at].parse::<usize>().unwrap());
        return play(
            TABLE[ending].0,
            KINDS[kind],
            runtime(flavour),
            words[3] == "true",
            &words[4..],
        );
    }
    let servers = servers(3);
    thread::scope(|scope| {
        for (kind, flavour) in (0..KINDS.len()).flat_map(|kind| [(kind, 0), (kind, 1)]) {
            let servers = &servers;
            scope.spawn(move || {
                for ending in 0..TABLE.len() {
                    check_row(&servers[..1], false, ending, kind, flavour);
                }
            });
        }
    });

    // The rows in which a runtime closes, on three nodes and for readers.
    thread::scope(|scope| {
        for (nodes, is_reader) in [(1, true), (3, false), (3, true)] {
            let servers = &servers[..nodes];
            scope.spawn(move || {
                for ending in 8..TABLE.len() {
                    check_row(servers, is_reader, ending, 1, 0);
                }
            });
        }
    });
}

fn check_row(
    servers: &[RedisServer],
    is_reader: bool,
    ending_index: usize,
    kind: usize,
    flavour: usize,
) {
    let urls: Vec<String> = servers.iter().map(RedisServer::url).collect();
    let row = format!(
        "{ending_index} {kind} {flavour} {is_reader} {}",
        urls.join(" ")
    );
    let (ending, stages) = TABLE[ending_index];
    let what = format!("{ending:?}, {:?}, row {row}", KINDS[kind]);

    let has_workers = flavour == 1;
    let free_from = match ending {
        Ending::NextRuntime | Ending::ThreadEnds
            if has_workers && KINDS[kind] != Kind::RunBlocking =>
        {
            Stage::Exit
        }
        _ => stages[kind],
    };
    let delay = if ending == Ending::MainReturnsWithDelay {
        DELAY
    } else {
        Duration::ZERO
    };
    let time_left = |server: &RedisServer| ms(server.pttl(&row).max(0).unsigned_abs());
    let is_free = || {
        servers
            .iter()
            .filter(|server| time_left(server) <= delay)
            .count()
            > servers.len() / 2
    };

    // Each line of its input takes the player to the next stage.
    let mut test = child_test(
        module_path!(),
        "the_next_holder_may_start_when_the_table_says",
    );
    test.env(ROW, &row).env("RUST_BACKTRACE", "0");
    let mut player = ChildTest::start(test.stderr(Stdio::null()));
    player.await_line("@works");
    let mut last_stage = Instant::now();
    for stage in [Stage::Cut, Stage::Done, Stage::Exit] {
        // When `main` returns, the exit follows the last thread at once.
        if matches!(ending, Ending::MainReturns | Ending::MainReturnsWithDelay)
            && (stage == Stage::Done || stage == Stage::Cut && KINDS[kind] == Kind::Async)
        {
            continue;
        }
        last_stage = Instant::now();
        player.tell("");
        match stage {
            Stage::Exit => drop(player.passes()),
            _ => player.await_line(&format!("@{stage:?}")),
        }
        match stage {
            // The exit waits for the release.
            Stage::Exit => assert!(is_free(), "{what}: the lock outlives the process"),
            _ if stage >= free_from => {
                wait_for_release(&format!("{what}: free at {stage:?}"), is_free);
            }
            _ => {
                // Time for a release that must not come.
                thread::sleep(ms(100));
                assert!(!is_free(), "{what}: free at {stage:?}");
            }
        }
    }

    if ending == Ending::MainReturnsWithDelay && KINDS[kind] != Kind::RunBlocking {
        // The delay starts again when the last thread has ended.
        let closed = servers
            .iter()
            .filter(|server| time_left(server) + last_stage.elapsed() > DELAY - ms(20))
            .count();
        assert!(closed > servers.len() / 2, "{what}: the delay is cut short");
    }
}

fn say(word: &str) {
    println!("\n@{word}");
}

/// The part of the child process. This function stands for its `main`.
fn play(ending: Ending, kind: Kind, runtime: Runtime, is_reader: bool, urls: &[&str]) {
    let ((cut, is_cut), (finish, may_finish)) = (oneshot::channel(), oneshot::channel());
    let (exit, may_exit) = oneshot::channel();
    thread::spawn(move || {
        for (_line, go) in io::stdin().lines().zip([cut, finish, exit]) {
            _ = go.send(());
        }
    });
    all_warnings();
    let connect = || client_for(urls.iter().map(|url| (*url).to_owned()));
    let redsync = connect();
    let name = env::var(ROW).unwrap();
    let mutex = if is_reader {
        redsync.rw_mutex(&name).read()
    } else {
        redsync.mutex(&name)
    }
    .expiry(LONG);
    let mutex = if ending == Ending::MainReturnsWithDelay {
        mutex.lock_delay(DELAY)
    } else {
        mutex
    };
    // Async work could finish before `main` returns, and then no delay would apply.
    let (_never, never_finishes) = oneshot::channel();
    let is_endless = ending == Ending::MainReturnsWithDelay && kind == Kind::Async;
    let (work, has_ended) = work(
        mutex,
        ending,
        kind,
        if is_endless {
            never_finishes
        } else {
            may_finish
        },
    );
    let await_end = move || _ = has_ended.recv();
    let done = move || {
        say("Done");
        may_exit.blocking_recv().unwrap();
    };
    let call_again = || self::runtime(0).block_on(connect().inspect(&name)).unwrap();
    runtime.block_on(async {
        if ending == Ending::LosesSelect {
            tokio::select! {
                () = work => {}
                _ = is_cut => {}
            }
            return;
        }
        let task = tokio::spawn(work);
        is_cut.await.unwrap();
        if matches!(ending, Ending::IsAborted | Ending::Shutdown) {
            task.abort();
        }
        if ending == Ending::Shutdown {
            redsync.shutdown().await;
        }
    });

    match ending {
        Ending::MainReturns | Ending::MainReturnsWithDelay => {
            say("Cut");
            drop(runtime);
        }
        Ending::RuntimeCloses | Ending::NextRuntime => {
            say("Cut");
            drop(runtime);
            await_end();
            if ending == Ending::NextRuntime {
                call_again();
            }
            done();
        }
        Ending::ThreadEnds => {
            say("Cut");
            let dropping = thread::spawn(move || {
                drop(runtime);
                await_end();
            });
            dropping.join().unwrap();
            done();
        }
        Ending::ClosesInBackground => {
            runtime.shutdown_background();
            call_again();
            say("Cut");
            await_end();
            done();
        }
        _ => {
            say("Cut");
            let waiting = runtime.spawn_blocking(move || {
                await_end();
                done();
            });
            runtime.block_on(waiting).unwrap();
        }
    }

    // No guard has outlived its runtime.
    assert!(
        !all_warnings()
            .concat()
            .contains("the runtime that renewed guards has ended")
    );
}

/// Returns work under `mutex` that ends when `may_finish` says so, and a channel that closes at
/// that time.
fn work(
    mutex: Mutex,
    ending: Ending,
    kind: Kind,
    may_finish: oneshot::Receiver<()>,
) -> (impl Future<Output = ()>, mpsc::Receiver<()>) {
    let ((go, may_end), (ended, has_ended)) = (oneshot::channel(), mpsc::channel());
    thread::spawn(move || {
        _ = may_finish.blocking_recv();
        drop((go, ended));
    });
    let end = move || match ending {
        Ending::Fails => Err("the test asked for this"),
        Ending::Panics => panic!("the test asked for this"),
        _ => Ok(()),
    };
    let on_thread = move |may_end: oneshot::Receiver<()>| {
        say("works");
        _ = may_end.blocking_recv();
        end()
    };
    let work = async move {
        _ = match kind {
            Kind::Async => {
                let work = async {
                    say("works");
                    _ = may_end.await;
                    end()
                };
                mutex.run(work).await
            }
            Kind::SpawnBlocking => {
                mutex
                    .run(async { spawn_blocking(move || on_thread(may_end)).await.unwrap() })
                    .await
            }
            Kind::RunBlocking => mutex.run_blocking(move |_| on_thread(may_end)).await,
        };
    };
    (work, has_ended)
}

fn runtime(flavour: usize) -> Runtime {
    let mut builder = if flavour == 0 {
        Builder::new_current_thread()
    } else {
        Builder::new_multi_thread()
    };
    builder.worker_threads(2).enable_all().build().unwrap()
}

/// Starts work under a lock, and drops it.
async fn cut_off<W: Future>(run: impl FnOnce(oneshot::Sender<()>) -> W) {
    let (began, has_begun) = oneshot::channel();
    tokio::select! {
        _ = run(began) => panic!("the work has ended"),
        _ = has_begun => {}
    }
}

async fn endless(began: oneshot::Sender<()>) {
    began.send(()).unwrap();
    pending::<()>().await;
}

/// How long `name` stays taken, under paused time.
async fn closed_for(redsync: &Redsync, name: &str) -> Duration {
    let began = tokio::time::Instant::now();
    while redsync.inspect(name).await.unwrap().holder().is_some() {
        sleep(ms(1)).await;
    }
    began.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn cut_off_work_keeps_its_lock_for_20_ms() {
    let server = RedisServer::start();
    let mutex = connect_to(&server).await.mutex("name").expiry(LONG);
    let mut cut = Instant::now();

    cut_off(|began| {
        mutex.run(async {
            cut = Instant::now();
            endless(began).await;
        })
    })
    .await;

    wait_for_release("the lock is released", || server.get("name").is_none());
    assert!(cut.elapsed() >= ms(20), "{:?}", cut.elapsed());
}

#[tokio::test]
async fn a_try_right_after_cut_off_work_gets_the_lock_even_if_the_clock_stands_still() {
    let redsync = Redsync::builder()
        .urls("memory:")
        .clock(DrivenClock::new())
        .build()
        .unwrap();
    let mutex = redsync.mutex("name");

    for mutex in [
        mutex.clone().wait(redsync::Wait::tries(1)),
        mutex.wait(ms(1)),
    ] {
        cut_off(|began| mutex.run(endless(began))).await;

        soon(mutex.lock()).await.unwrap().unlock().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn cut_off_work_of_each_kind_keeps_its_lock_closed_for_the_lock_delay() {
    const DELAY: Duration = secs(2);
    let redsync = Redsync::new(MemoryNode::new()).unwrap();
    let (mutex, all) = (
        redsync.mutex("a").lock_delay(DELAY),
        redsync.lock_all(["a", "b"]).lock_delay(DELAY),
    );
    let (election, job) = (
        redsync.election("a").lock_delay(DELAY),
        redsync.once("a", LONG).lock_delay(DELAY),
    );
    let assert_closed = async || {
        let closed = closed_for(&redsync, "a").await;
        assert!((DELAY..DELAY + ms(10)).contains(&closed), "{closed:?}");
    };

    cut_off(|began| mutex.run(endless(began))).await;
    assert_closed().await;
    cut_off(|began| all.run(endless(began))).await;
    assert_closed().await;
    cut_off(|began| job.run(async { Ok::<_, ()>([endless(began).await]) })).await;
    assert_closed().await;
    cut_off(|began| {
        let mut began = Some(began);
        election.lead(move |_| endless(began.take().unwrap()))
    })
    .await;
    assert_closed().await;
}

#[tokio::test(start_paused = true)]
async fn an_unlock_and_work_that_has_ended_free_the_lock_at_once_after_earlier_work_was_cut_off() {
    let redsync = Redsync::new(MemoryNode::new()).unwrap();
    for unlocks in [true, false] {
        let guard = redsync.mutex("a").lock_delay(LONG).held().await;
        cut_off(|began| guard.run(endless(began))).await;

        if unlocks {
            guard.unlock().await.unwrap();
        } else {
            guard.run(async {}).await.unwrap();
            drop(guard);
        }

        assert!(closed_for(&redsync, "a").await <= ms(1));
    }
}

#[test]
fn cut_off_work_keeps_its_lock_if_its_runtime_closes_next() {
    let server = RedisServer::start();
    // This flavour runs no task after `block_on`, so the runtime certainly closes within the 20 ms.
    let runtime = runtime(0);

    runtime.block_on(async {
        let redsync = connect_to(&server).await;
        let plain = redsync.mutex("plain").expiry(LONG);
        let delayed = redsync.mutex("delayed").expiry(LONG).lock_delay(secs(1));
        let closed = redsync.mutex("closed").expiry(LONG).hold_at_least(2 * LONG);
        cut_off(|began| plain.run(delayed.run(closed.run(endless(began))))).await;
    });
    drop(runtime);

    let left = |name| ms(server.pttl(name).max(0).unsigned_abs());
    assert!(left("plain") > LONG / 2 && left("delayed") > LONG / 2);
    assert!(left("closed") > LONG, "`hold_at_least` still holds");
}

#[tokio::test(start_paused = true)]
async fn a_waiter_gets_the_lock_of_cut_off_work_when_the_lock_delay_is_over() {
    let delay = secs(1);
    let mutex = Redsync::new(MemoryNode::new())
        .unwrap()
        .mutex("a")
        .expiry(LONG)
        .lock_delay(delay);
    let began = tokio::time::Instant::now();

    let (_, next) = tokio::join!(biased; timeout(delay, mutex.run(pending::<()>())), mutex.lock());

    assert_eq!((next.is_ok(), began.elapsed().as_secs()), (true, 2));
}

#[tokio::test(start_paused = true)]
async fn work_that_panics_has_ended_and_is_spared_the_lock_delay() {
    let redsync = Redsync::new(MemoryNode::new()).unwrap();
    let mutex = redsync.mutex("a").lock_delay(LONG);
    let work = async {
        tokio::task::yield_now().await;
        panic!("the test asked for this");
    };

    tokio::spawn(async move { mutex.run(work).await })
        .await
        .unwrap_err();

    assert!(closed_for(&redsync, "a").await <= ms(1));
}
