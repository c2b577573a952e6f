//! A fleet of clients that work all the time, and that record each violation of a lock's promises.
//!
//! Each client runs a fenced lock, a lock with a minimum hold, a leader, a semaphore and a scheduled
//! job. A client can be stopped cleanly, and started again with other nodes.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use redsync::{Error, ErrorKind, Fence, Redsync};
use redsync_testkit::{ms, secs, wait_until};
use tokio::time::sleep;

const CLIENTS: usize = 3;
const SLOTS: u32 = 2;
const MINIMUM_HOLD: Duration = secs(2);
pub(super) const JOB: &str = "job";
const SCHEDULE: &str = "*/2 * * * * *";
/// Longer than the pause of a new server.
pub(super) const PATIENCE: Duration = secs(90);

pub(super) struct Fleet {
    clients: Vec<Client>,
    ledger: Arc<Ledger>,
}

impl Fleet {
    /// Starts all clients, and waits until they have done each kind of work.
    pub(super) fn start(nodes: &[String]) -> Self {
        let ledger = Arc::<Ledger>::default();
        let clients = (0..CLIENTS).map(|_| Client::start(nodes, &ledger));
        let fleet = Self {
            clients: clients.collect(),
            ledger,
        };
        fleet.await_progress();
        fleet
    }

    /// Gives `nodes` to one client after the other. Old and new clients work side by side.
    pub(super) fn roll_out(&mut self, nodes: &[String]) {
        for _ in 0..CLIENTS {
            self.restart_one(nodes);
        }
    }

    /// Replaces the oldest client, and waits until each kind of work has been done again.
    pub(super) fn restart_one(&mut self, nodes: &[String]) {
        drop(self.clients.remove(0));
        self.clients.push(Client::start(nodes, &self.ledger));
        self.await_progress();
    }

    fn await_progress(&self) {
        for work in self.ledger.all_work() {
            let before = work.done.load(SeqCst);
            wait_until("the work goes on", PATIENCE, || {
                self.assert_no_violation();
                work.done.load(SeqCst) > before
            });
        }
    }

    /// Stops all clients, and fails if any promise was broken.
    pub(super) fn finish(mut self) {
        self.await_progress();
        self.clients.clear();
        self.assert_no_violation();
    }

    /// Adds a client with other `nodes`, and waits until two clients hold one lock.
    pub(super) fn await_second_holder(mut self, nodes: &[String]) {
        self.clients.push(Client::start(nodes, &self.ledger));
        wait_until("two clients hold one lock", PATIENCE, || {
            let violations = self.ledger.violations.lock().unwrap();
            violations
                .iter()
                .any(|it| it == "more than 1 held one name")
        });
    }

    fn assert_no_violation(&self) {
        let violations = self.ledger.violations.lock().unwrap().clone();
        assert!(violations.is_empty(), "{violations:#?}");
    }
}

/// One program. Dropping it lets its work end, and waits for that.
struct Client {
    is_stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Client {
    fn start(nodes: &[String], ledger: &Arc<Ledger>) -> Self {
        let is_stopping = Arc::<AtomicBool>::default();
        let (nodes, ledger, stop) = (nodes.to_vec(), Arc::clone(ledger), Arc::clone(&is_stopping));
        let program = async move {
            let locks = Redsync::connect(nodes).await.unwrap();
            let program = Program {
                locks: &locks,
                ledger: &ledger,
                is_stopping: &stop,
            };
            tokio::join!(
                program.repeat(|| program.hold_lock()),
                program.repeat(|| program.hold_at_least()),
                program.repeat(|| program.lead()),
                program.repeat(|| program.use_slot()),
                program.repeat(|| program.call_job()),
            );
            locks.drain(PATIENCE).await;
        };
        let thread = thread::spawn(|| {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(program);
        });

        Self {
            is_stopping,
            thread: Some(thread),
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.is_stopping.store(true, SeqCst);
        if !thread::panicking() {
            self.thread.take().unwrap().join().unwrap();
        }
    }
}

#[derive(Clone, Copy)]
struct Program<'a> {
    locks: &'a Redsync,
    ledger: &'a Ledger,
    is_stopping: &'a AtomicBool,
}

impl Program<'_> {
    async fn repeat<F: Future<Output = Result<(), Error>>>(self, call: impl Fn() -> F) {
        while !self.is_stopping.load(SeqCst) {
            match call().await {
                // A caller may fail to get a lock. A holder must not fail to keep one.
                Err(error) if error.kind() == ErrorKind::Lost => self.ledger.violate(error),
                // The pause between two calls.
                _ => sleep(ms(50)).await,
            }
        }
    }

    async fn hold_lock(self) -> Result<(), Error> {
        let mutex = self.locks.mutex("lock").fenced();
        let guard = mutex.wait(secs(3)).lock().await?;
        let work = &self.ledger.lock;
        work.check_fence(guard.fence(), self.ledger);
        guard.run(work.perform(1, 30, self.ledger)).await?;
        guard.unlock().await
    }

    async fn hold_at_least(self) -> Result<(), Error> {
        let called = Instant::now();
        let mutex = self.locks.mutex("paced").hold_at_least(MINIMUM_HOLD);
        let work = async {
            let last = self.ledger.last_paced_call.lock().unwrap().replace(called);
            // A hold counts from the request, which the manual lets be a little early.
            if last.is_some_and(|last| last.elapsed() < MINIMUM_HOLD * 9 / 10) {
                self.ledger.violate("a minimum hold was cut short");
            }
            self.ledger.paced.perform(1, 10, self.ledger).await;
        };
        mutex.try_run(work).await.map(drop)
    }

    /// A term lasts for longer than a third of the expiry, so the leader renews its lock.
    async fn lead(self) -> Result<(), Error> {
        let election = self.locks.election("leader").wait(secs(3));
        let leadership = election.campaign().await?;
        let work = &self.ledger.leader;
        work.check_fence(leadership.term(), self.ledger);
        leadership.run(work.perform(1, 3_000, self.ledger)).await?;
        leadership.resign().await
    }

    async fn use_slot(self) -> Result<(), Error> {
        let semaphore = self.locks.semaphore("slots", SLOTS);
        let work = |slot, fence| {
            self.ledger.each_slot[slot as usize].check_fence(fence, self.ledger);
            self.ledger.slots.perform(SLOTS, 200, self.ledger)
        };
        semaphore.fenced().wait(secs(3)).run(work).await
    }

    async fn call_job(self) -> Result<(), Error> {
        let Some(turn) = self.locks.once_at(JOB, SCHEDULE).begin().await? else {
            return Ok(());
        };
        let time = turn.scheduled();
        if !self.ledger.job_times.lock().unwrap().insert(time) {
            self.ledger
                .violate(format!("the job ran twice for {time:?}"));
        }
        self.ledger.job.perform(1, 30, self.ledger).await;
        turn.finish().await
    }
}

/// What the fleet has done, and what has gone wrong.
#[derive(Default)]
struct Ledger {
    lock: Work,
    paced: Work,
    leader: Work,
    slots: Work,
    each_slot: [Work; SLOTS as usize],
    job: Work,
    last_paced_call: Mutex<Option<Instant>>,
    job_times: Mutex<BTreeSet<Duration>>,
    violations: Mutex<Vec<String>>,
}

impl Ledger {
    const fn all_work(&self) -> [&Work; 5] {
        [
            &self.lock,
            &self.paced,
            &self.leader,
            &self.slots,
            &self.job,
        ]
    }

    fn violate(&self, what: impl Display) {
        self.violations.lock().unwrap().push(what.to_string());
    }
}

/// The work under one name.
#[derive(Default)]
struct Work {
    holders: AtomicU32,
    done: AtomicU32,
    last_fence: AtomicU64,
}

impl Work {
    async fn perform(&self, most_holders: u32, millis: u64, ledger: &Ledger) {
        if self.holders.fetch_add(1, SeqCst) >= most_holders {
            ledger.violate(format!("more than {most_holders} held one name"));
        }
        // The work takes time, so that a second holder would overlap it.
        sleep(ms(millis)).await;
        self.holders.fetch_sub(1, SeqCst);
        self.done.fetch_add(1, SeqCst);
    }

    fn check_fence(&self, fence: Fence, ledger: &Ledger) {
        let last = self.last_fence.swap(fence.as_u64(), SeqCst);
        if fence.as_u64() <= last {
            ledger.violate(format!("fence {fence} follows {last}"));
        }
    }
}
