//! A cluster with `?failover=off` replaces a lock's primary, and loses no write. The lock must then
//! stay exclusive, as one of `SET NX` does.
//!
//! The former primary becomes a replica, and passes on the pushes of the new one. The waiters live in
//! paused time, on a network that keeps them from the new primary. So they are certainly subscribed on
//! the former one when the holder releases.

use std::cell::Cell;
use std::convert::Infallible;
use std::sync::mpsc;
use std::thread;

use futures_util::future::join_all;
use redsync::{Builder, Redsync};
use redsync_testkit::{Cluster, RedisServer, secs, wait_until};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::support::network::{Condition, Network, simulate};
use crate::support::{DEADLINE, patient_builder};

#[test]
fn a_planned_failover_gives_no_lock_a_second_holder() {
    let cluster = Cluster::with_node_timeout(secs(60));
    let old = cluster.owner(cluster.slot_of(TAG));
    let new = old + 3;

    let holders = most_holders(&cluster, [old, new], || {
        cluster.server(new).command(&["CLUSTER", "FAILOVER"]);
        cluster.await_failover(old);
    });

    assert_eq!(holders, Kind::ALL.map(|kind| (kind, 1)));
}

#[test]
fn emptying_a_shard_gives_no_lock_a_second_holder() {
    let mut cluster = Cluster::with_node_timeout(secs(60));
    let slot = cluster.slot_of(TAG);
    let (new, old) = (cluster.owner(slot), cluster.add_primary());
    cluster.move_slot(slot, old);

    let holders = most_holders(&cluster, [old, new], || cluster.move_slot(slot, new));

    assert_eq!(holders, Kind::ALL.map(|kind| (kind, 1)));
}

/// Lets clients wait for a lock of each kind, while `replace` makes the `old` primary a replica of the
/// `new` one. Returns how many then work under each lock at the same time, at most.
fn most_holders(
    cluster: &Cluster,
    [old, new]: [usize; 2],
    replace: impl FnOnce(),
) -> [(Kind, usize); 5] {
    let url = format!("{}?failover=off", cluster.url());
    let (old_id, new_id) = (cluster.id(old), cluster.id(new));
    let (old, new) = (cluster.server(old), cluster.server(new));
    let holders = Kind::ALL.map(|kind| Holder::start(&url, kind));
    let workers = Kind::ALL.map(|kind| (kind, Workers::default()));

    simulate(async |network| {
        let wait = async |(kind, workers): &(Kind, Workers), number| {
            let locks = client(network.builder(), &url);
            let is_reader = *kind == Kind::ReadersAndWriters && number % 2 == 0;
            kind.run(&locks, is_reader, workers.work(is_reader)).await;
        };
        let mut waiters = Vec::new();
        for lock in &workers {
            waiters.extend((0..WAITERS).map(|number| Box::pin(wait(lock, number))));
        }

        let operate = async {
            let_clients_act(network).await;
            network.set(new, Condition::Silent);
            replace();
            wait_until("the former primary follows the new one", DEADLINE, || {
                let replicas = new.command(&["CLUSTER", "REPLICAS", &new_id]).to_string();
                replicas.contains(&old_id) && old.info("replication").contains("link_status:up")
            });
            let_clients_act(network).await;
            // A waiter may be renewing its entry just then, and is redirected first. On a slow machine, several are.
            let channels = old.command(&["PUBSUB", "SHARDCHANNELS"]).array().len();
            assert!(channels >= WAITERS * Kind::ALL.len() / 2, "{channels}");

            holders.into_iter().for_each(Holder::release);
            wait_until("the members have all pushes", DEADLINE, || {
                messages(cluster, "received") == messages(cluster, "sent")
            });
            let_clients_act(network).await;
            network.heal();
        };
        tokio::join!(join_all(waiters), operate);
    });

    workers.map(|(kind, workers)| (kind, workers.most.get()))
}

/// Gives the clients their pushes, and the time to react.
async fn let_clients_act(network: &Network) {
    network.collect_pushes();
    sleep(secs(1)).await;
}

/// Returns how many sharded messages all members together have `sent` to each other, or `received`.
fn messages(cluster: &Cluster, direction: &str) -> u64 {
    let field = format!("cluster_stats_messages_publishshard_{direction}:");
    let of_member = |member: &RedisServer| {
        let report = member.command(&["CLUSTER", "INFO"]);
        let count = report.text().lines().find_map(|it| it.strip_prefix(&field));
        count.map_or(0, |count| count.parse().unwrap())
    };
    cluster.servers().iter().map(of_member).sum()
}

/// The expiry is so long that no lease or queue entry ends during a test.
fn client(builder: Builder, url: &str) -> Redsync {
    let builder = builder.restart_guard(false).expiry(secs(600));
    builder.urls([url]).build().unwrap()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Mutex,
    ReadersAndWriters,
    Semaphore,
    Election,
    Job,
}

impl Kind {
    const ALL: [Self; 5] = [
        Self::Mutex,
        Self::ReadersAndWriters,
        Self::Semaphore,
        Self::Election,
        Self::Job,
    ];

    /// Waits for a lock of this kind, and does `work` under it.
    async fn run(self, locks: &Redsync, is_reader: bool, work: impl Future<Output = ()>) {
        let name = format!("{TAG}:{self:?}");
        match self {
            Self::Mutex => locks.mutex(name).run(work).await.unwrap(),
            Self::ReadersAndWriters if is_reader => {
                locks.rw_mutex(name).read().run(work).await.unwrap();
            }
            Self::ReadersAndWriters => locks.rw_mutex(name).write().run(work).await.unwrap(),
            Self::Semaphore => locks.semaphore(name, 1).run(work).await.unwrap(),
            Self::Election => {
                let leadership = locks.election(name).campaign().await.unwrap();
                leadership.run(work).await.unwrap();
            }
            // The job always fails, so that each waiter takes it over.
            Self::Job => {
                let job = locks.once(name, secs(86_400)).run_if_unknown(true);
                let failing = async {
                    work.await;
                    Err::<Infallible, ()>(())
                };
                assert_eq!(job.run(failing).await.unwrap(), Some(Err(())));
            }
        }
    }
}

/// The lock's first holder. It has a thread of its own, and the real network.
struct Holder {
    end_work: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
}

impl Holder {
    fn start(url: &str, kind: Kind) -> Self {
        let url = url.to_owned();
        let (begin_work, work_begins) = mpsc::channel();
        let (end_work, work_ends) = oneshot::channel();
        let thread = thread::spawn(move || {
            tokio::runtime::Runtime::new().unwrap().block_on(async {
                let locks = client(patient_builder(), &url);
                let work = async {
                    begin_work.send(()).unwrap();
                    work_ends.await.unwrap();
                };
                kind.run(&locks, false, work).await;
                assert!(locks.drain(DEADLINE).await);
            });
        });
        work_begins.recv().unwrap();
        Self { end_work, thread }
    }

    fn release(self) {
        self.end_work.send(()).unwrap();
        self.thread.join().unwrap();
    }
}

/// Counts the callers that work under a lock. All readers together count as one.
#[derive(Default)]
struct Workers {
    writers: Cell<usize>,
    readers: Cell<usize>,
    most: Cell<usize>,
}

impl Workers {
    async fn work(&self, is_reader: bool) {
        let count = if is_reader {
            &self.readers
        } else {
            &self.writers
        };
        count.set(count.get() + 1);
        let now = self.writers.get() + self.readers.get().min(1);
        self.most.set(self.most.get().max(now));
        sleep(secs(2)).await;
        count.set(count.get() - 1);
    }
}

/// Keeps all keys of a test in one slot.
const TAG: &str = "{orders}";

/// For each lock.
const WAITERS: usize = 4;
