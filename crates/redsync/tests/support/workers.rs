//! Child processes that wait for locks on command and report each step.
//!
//! A worker is this test binary again and runs only the test `worker`. It reads commands from its
//! standard input and writes events to its standard output, with times by the clock that all
//! processes share. It ends with its input; the parent kills and reaps it.

use std::env;
use std::fmt::Display;
use std::io::Write;
use std::pin::Pin;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use redsync::clock::{Clock, SystemClock};
use redsync::{Error, Guard, Redsync};
use redsync_testkit::{ChildTest, Client, RedisServer, Stopwatch, child_test, ms, secs};
use rustix::process::Signal;
use tokio::sync::mpsc;

use crate::support::{DEADLINE, client_for};

/// Tells the child process that it is a worker. Contains the nodes' URLs.
const WORKER: &str = "REDSYNC_TEST_WORKER";

/// A command to wait for a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    /// Identifies the waiter within the test.
    pub(crate) number: usize,
    /// The lock's name, without spaces.
    pub(crate) name: &'a str,
    /// How long the worker holds the lock.
    pub(crate) hold: Duration,
    pub(crate) expiry: Duration,
}

impl<'a> Entry<'a> {
    /// Waits for `name` and releases the lock at once.
    pub(crate) const fn new(number: usize, name: &'a str) -> Self {
        Self {
            number,
            name,
            hold: Duration::ZERO,
            expiry: secs(8),
        }
    }

    pub(crate) const fn holding_for(self, hold: Duration) -> Self {
        Self { hold, ..self }
    }

    pub(crate) const fn expiry(self, expiry: Duration) -> Self {
        Self { expiry, ..self }
    }
}

/// A step of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    /// The worker is connected.
    Ready,
    /// The waiter has drawn its ticket and sent its first request.
    Entered,
    /// The waiter holds the lock.
    Held,
    /// The waiter starts to release the lock.
    Freeing,
    /// The waiter has released the lock.
    Freed,
    /// The waiter did not get the lock, or lost it.
    Failed,
}

/// One reported step.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) what: EventKind,
    /// The number of the waiter.
    pub(crate) number: usize,
    /// The time by [`SystemClock`].
    pub(crate) at: redsync::clock::Instant,
    pub(crate) text: String,
}

/// The workers of one test.
pub(crate) struct Fleet {
    workers: Vec<ChildTest>,
    events: Receiver<Event>,
    sender: Sender<Event>,
    /// All events so far.
    pub(crate) log: Vec<Event>,
}

impl Fleet {
    /// Starts `workers` processes, each with its own connections to all `servers`.
    pub(crate) fn start(workers: usize, servers: &[RedisServer]) -> Self {
        let urls: Vec<String> = servers.iter().map(RedisServer::url).collect();
        let (sender, events) = channel();
        let mut fleet = Self {
            workers: Vec::new(),
            events,
            sender,
            log: Vec::new(),
        };
        for _ in 0..workers {
            fleet
                .workers
                .push(start_worker(&urls.join(" "), fleet.sender.clone()));
        }
        fleet.receive_until("all workers are connected", DEADLINE, |log| {
            events_of_kind(log, EventKind::Ready).count() == workers
        });
        fleet.log.clear();
        fleet
    }

    /// Starts a wait in `worker` and returns once the waiter has its ticket.
    pub(crate) fn enter(&mut self, worker: usize, entry: Entry<'_>) {
        self.start_wait(worker, entry);
        let what = format!("waiter {} has its ticket", entry.number);
        self.receive_until(&what, DEADLINE, |log| {
            events_of_kind(log, EventKind::Entered).any(|event| event.number == entry.number)
        });
    }

    /// Starts a wait in `worker`.
    pub(crate) fn start_wait(&mut self, worker: usize, entry: Entry<'_>) {
        let Entry {
            number,
            name,
            hold,
            expiry,
        } = entry;
        let command = format!(
            "{number} {name} {} {}",
            hold.as_micros(),
            expiry.as_millis()
        );
        self.workers[worker].tell(&command);
    }

    /// Receives events until `is_enough` returns true for all events so far.
    #[track_caller]
    pub(crate) fn receive_until(
        &mut self,
        until: &str,
        within: Duration,
        is_enough: impl Fn(&[Event]) -> bool,
    ) {
        // The stopwatch leaves out the time for which the machine stalls.
        let began = Stopwatch::start();
        while !is_enough(&self.log) {
            match self.events.recv_timeout(within.saturating_sub(began.net())) {
                Ok(event) => {
                    assert!(
                        event.what != EventKind::Failed,
                        "waiter {}: {}",
                        event.number,
                        event.text
                    );
                    self.log.push(event);
                }
                Err(RecvTimeoutError::Timeout) if began.net() < within => {}
                Err(RecvTimeoutError::Timeout) => {
                    panic!(
                        "timed out after {within:?} waiting until {until}; the last event: {:?}",
                        self.log.last()
                    )
                }
                Err(RecvTimeoutError::Disconnected) => unreachable!("the fleet has a sender"),
            }
        }
    }

    /// Waits until waiter `number` holds the lock, and returns the time.
    #[track_caller]
    pub(crate) fn held(&mut self, number: usize, within: Duration) -> redsync::clock::Instant {
        self.receive_until(&format!("waiter {number} holds"), within, |log| {
            when(log, EventKind::Held, number).is_some()
        });
        when(&self.log, EventKind::Held, number).expect("the event is in the log")
    }

    /// Waits until `waiters` waiters have released the lock.
    #[track_caller]
    pub(crate) fn all_freed(&mut self, waiters: usize, within: Duration) {
        self.receive_until("all waiters have released the lock", within, |log| {
            events_of_kind(log, EventKind::Freed).count() >= waiters
        });
    }

    /// Returns the waiters in the order of this step.
    pub(crate) fn order(&self, what: EventKind) -> Vec<usize> {
        let mut events: Vec<&Event> = events_of_kind(&self.log, what).collect();
        events.sort_by_key(|event| event.at);
        events.into_iter().map(|event| event.number).collect()
    }

    /// Kills a worker (SIGKILL) and waits for its end.
    pub(crate) fn kill(&mut self, worker: usize) {
        self.workers[worker].kill();
    }

    /// Stops a worker (SIGSTOP) and waits until all its threads have stopped.
    pub(crate) fn stop(&self, worker: usize) {
        let child = &self.workers[worker];
        child.signal(Signal::STOP);
        redsync_testkit::wait_until("the worker is stopped", DEADLINE, || {
            if !cfg!(target_os = "linux") {
                return redsync_testkit::process_state(child.pid()) == Some('T');
            }
            std::fs::read_dir(format!("/proc/{}/task", child.pid())).is_ok_and(|mut threads| {
                threads.all(|thread| {
                    let stat = thread
                        .and_then(|thread| std::fs::read_to_string(thread.path().join("stat")));
                    // The state follows the name in parentheses.
                    stat.is_ok_and(|stat| {
                        stat.rsplit_once(") ")
                            .is_some_and(|(_, rest)| rest.starts_with('T'))
                    })
                })
            })
        });
    }

    /// Resumes a stopped worker.
    pub(crate) fn go_on(&self, worker: usize) {
        self.workers[worker].signal(Signal::CONT);
    }

    /// Returns the resident memory of a worker in bytes.
    pub(crate) fn resident(&self, worker: usize) -> usize {
        redsync_testkit::resident_bytes(self.workers[worker].pid())
    }
}

/// Returns all events of one kind.
pub(crate) fn events_of_kind(log: &[Event], what: EventKind) -> impl Iterator<Item = &Event> {
    log.iter().filter(move |event| event.what == what)
}

/// Returns when a waiter reached this step.
pub(crate) fn when(
    log: &[Event],
    what: EventKind,
    number: usize,
) -> Option<redsync::clock::Instant> {
    events_of_kind(log, what)
        .find(|event| event.number == number)
        .map(|event| event.at)
}

/// Fails if a waiter held the lock before the previous holder started to release it.
#[track_caller]
pub(crate) fn assert_exclusive(log: &[Event]) {
    let mut held: Vec<&Event> = events_of_kind(log, EventKind::Held).collect();
    held.sort_by_key(|event| event.at);
    for pair in held.windows(2) {
        let freeing = when(log, EventKind::Freeing, pair[0].number);
        let is_exclusive = freeing.is_some_and(|freeing| freeing <= pair[1].at);
        assert!(
            is_exclusive,
            "waiter {} held the lock at the same time as waiter {}",
            pair[1].number, pair[0].number
        );
    }
}

fn start_worker(urls: &str, sender: Sender<Event>) -> ChildTest {
    let mut worker = ChildTest::start(child_test(module_path!(), "worker").env(WORKER, urls));
    let mut events = worker.take_lines().filter_map(|line| parsed(&line));
    thread::spawn(move || events.try_for_each(|event| sender.send(event)));
    worker
}

fn parsed(line: &str) -> Option<Event> {
    let mut words = line.strip_prefix('@')?.splitn(4, ' ');
    let what = match words.next()? {
        "ready" => EventKind::Ready,
        "entered" => EventKind::Entered,
        "held" => EventKind::Held,
        "freeing" => EventKind::Freeing,
        "freed" => EventKind::Freed,
        _ => EventKind::Failed,
    };
    let number = words.next()?.parse().ok()?;
    let at = redsync::clock::Instant::from_nanos(words.next()?.parse().ok()?);
    Some(Event {
        what,
        number,
        at,
        text: words.next().unwrap_or_default().to_owned(),
    })
}

/// The body of the test `worker`. Does nothing unless this process is a worker.
#[test]
#[ignore = "the other processes of tests, which start it"]
fn worker() {
    let Ok(urls) = env::var(WORKER) else { return };
    let (commands, received) = mpsc::unbounded_channel();
    thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            let _ = commands.send(line);
        }
        // The parent has ended.
        std::process::exit(0);
    });
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    runtime
        .expect("the system starts threads")
        .block_on(work(&urls, received));
}

async fn work(urls: &str, mut received: mpsc::UnboundedReceiver<String>) {
    let redsync = client_for(urls.split(' ').map(str::to_owned));
    redsync
        .check_nodes()
        .await
        .expect("the testkit's servers answer");
    let first = urls
        .split(' ')
        .next()
        .and_then(|url| url.strip_prefix("redis://"));
    let records =
        Client::connect(first.expect("a plain URL")).expect("the testkit's servers answer");
    let records = Arc::new(Mutex::new(records));
    say("ready", 0, SystemClock.now(), "");
    while let Some(command) = received.recv().await {
        begin(&redsync, &records, &command);
    }
}

/// Starts a wait. The ticket is drawn when this returns, so the tickets of one worker have the
/// order of its commands.
fn begin(redsync: &Redsync, records: &Arc<Mutex<Client>>, command: &str) {
    let words: Vec<&str> = command.split(' ').collect();
    let [number, name, hold, expiry] = words[..] else {
        panic!("invalid command: {command:?}")
    };
    let number: usize = number.parse().unwrap();
    let (hold, name) = (
        Duration::from_micros(hold.parse().unwrap()),
        name.to_owned(),
    );
    let expiry = ms(expiry.parse().unwrap());
    let mutex = redsync.mutex(&name).expiry(expiry).timeout_factor(0.25);
    let mut waiting: Pin<Box<dyn Future<Output = Result<Guard, Error>> + Send>> =
        Box::pin(async move { mutex.lock().await });
    let entered = SystemClock.now();
    let first = waiting
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()));
    say("entered", number, entered, "");
    let records = Arc::clone(records);
    tokio::spawn(async move {
        let locked = match first {
            Poll::Ready(locked) => locked,
            Poll::Pending => waiting.await,
        };
        let guard = match locked {
            Ok(guard) => guard,
            Err(error) => return say("failed", number, SystemClock.now(), error),
        };
        say("held", number, SystemClock.now(), "");
        let list = list_of(&name);
        let recorded = {
            let mut records = records.lock().unwrap_or_else(PoisonError::into_inner);
            records.ask(&["RPUSH", &list, &number.to_string()])
        };
        if let Err(error) = recorded {
            return say("failed", number, SystemClock.now(), error);
        }
        if !hold.is_zero() {
            tokio::time::sleep(hold).await;
        }
        let freeing = SystemClock.now();
        say("freeing", number, freeing, "");
        match guard.unlock().await {
            Ok(()) => say("freed", number, SystemClock.now(), ""),
            Err(error) => say("failed", number, SystemClock.now(), error),
        }
    });
}

/// The list of all holders of `name`, on the first node.
pub(crate) fn list_of(name: &str) -> String {
    format!("held:{name}")
}

fn say(what: &str, number: usize, at: redsync::clock::Instant, text: impl Display) {
    // Writing fails if the parent has ended.
    let _ = writeln!(
        std::io::stdout().lock(),
        "\n@{what} {number} {} {text}",
        at.as_nanos()
    );
}
