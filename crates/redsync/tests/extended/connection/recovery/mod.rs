//! A client that has lived through short faults works like a new one.
//!
//! The old client holds a lock, waits for another and tries a third while the faults happen. Then the
//! test observes both clients. `REDSYNC_SEED` sets the first seed, and `REDSYNC_RECOVERY_SEEDS` how many
//! are played.

mod deployment;

use std::time::Duration;

use redsync::Redsync;
use redsync::inspect::Search;
use redsync_simulation::Random;
use redsync_testkit::{Stopwatch, ms, repetitions, secs};
use tokio::time::{sleep, timeout};

use self::deployment::{Deployment, Fault, Kind};
use crate::support::seed::seed;

#[test]
fn no_single_fault_leaves_a_client_worse_than_a_new_one() {
    let table = [
        (Kind::One, Fault::ReturnsAsReplica),
        (Kind::Unguarded, Fault::ReturnsAsReplica),
        (Kind::One, Fault::WritePause),
        (Kind::One, Fault::SlowConnection),
        (Kind::One, Fault::ClosedHandshakes(2)),
        (Kind::Three, Fault::ClosedHandshakes(3)),
        (Kind::One, Fault::Denial("resetchannels")),
        (Kind::One, Fault::Denial("-info")),
        (Kind::Cluster, Fault::Crash),
    ];
    let plans = table.map(|(kind, fault)| Plan {
        seed: None,
        kind,
        faults: vec![(fault, secs(6))],
    });
    play_all(&plans);
}

#[test]
fn random_faults_leave_a_client_no_worse_than_a_new_one() {
    let (first, _) = seed();
    let count = std::env::var("REDSYNC_RECOVERY_SEEDS");
    let count = count.map_or(repetitions(7, 100), |count| count.parse().unwrap());
    play_all(&(first..first + count).map(Plan::draw).collect::<Vec<_>>());
}

fn play_all(plans: &[Plan]) {
    let mut failed = Vec::new();
    for batch in plans.chunks(SIDE_BY_SIDE) {
        std::thread::scope(|scope| {
            let start = |plan| (plan, scope.spawn(move || Plan::play(plan)));
            for (plan, thread) in batch.iter().map(start).collect::<Vec<_>>() {
                failed.extend(thread.join().is_err().then(|| format!("{plan:?}")));
            }
        });
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[derive(Debug)]
struct Plan {
    #[expect(dead_code, reason = "a failure prints it")]
    seed: Option<u64>,
    kind: Kind,
    /// Each fault, and how long it lasts.
    faults: Vec<(Fault, Duration)>,
}

impl Plan {
    fn draw(seed: u64) -> Self {
        let mut random = Random(seed);
        let kind = Kind::ALL[seed as usize % Kind::ALL.len()];
        let mut faults: Vec<_> = (0..random.within(1..4))
            .map(|_| (random.choose(&kind.faults()), ms(random.within(500..6_000))))
            .collect();
        // The servers need long before they can fail over again.
        if let Some(at) = faults.iter().position(|(fault, _)| fault.is_failover()) {
            faults.truncate(at + 1);
        }
        Self {
            seed: Some(seed),
            kind,
            faults,
        }
    }

    #[tokio::main(worker_threads = 1)]
    async fn play(&self) {
        let deployment = Deployment::start(self.kind).await;
        let (old, rival) = (deployment.client("old"), deployment.client("rival"));
        let _held = old.mutex("{a}:held").lock().await.unwrap();
        let awaited = rival.mutex("{a}:awaited").lock().await.unwrap();
        let mutex = old.mutex("{a}:awaited");
        // A long outage ends a wait.
        let waiter = tokio::spawn(async move {
            while mutex.lock().await.is_err() {
                sleep(ms(100)).await;
            }
        });
        let mutex = old.mutex("{a}:tried");
        let tries = tokio::spawn(async move {
            loop {
                _ = mutex.try_lock().await;
                sleep(ms(300)).await;
            }
        });
        while deployment.queue("{a}:awaited").is_empty() {
            sleep(ms(20)).await;
        }

        for (fault, time) in &self.faults {
            deployment.inject(*fault, *time);
        }
        let since_faults = Stopwatch::start();
        drop((awaited, rival));

        let new = deployment.client("new");
        let mut listed = Vec::new();
        // In a cluster, these are on three shards.
        for tag in ["a", "b", "c"] {
            listed.push(new.mutex(format!("listed:{{{tag}}}")).lock().await.unwrap());
        }
        let handover = timeout(3 * RECOVERY, waiter).await;
        assert!(handover.is_ok(), "{self:?}: the waiter never gets its lock");

        for round in 0.. {
            let is_last = since_faults.net() >= RECOVERY;
            let name = |user| format!("{{a}}:{user}:{round}");
            let of_old = Observation::of(&old, "old", &name("old"), &deployment).await;
            let of_new = Observation::of(&new, "new", &name("new"), &deployment).await;
            if of_old.is_as_good_as(&of_new) && of_new.is_healthy() {
                break;
            }
            let is_in_time = !is_last || !of_new.is_healthy();
            assert!(
                is_in_time && since_faults.net() < 3 * RECOVERY,
                "{self:?}\nold: {of_old:?}\nnew: {of_new:?}"
            );
        }
        tries.abort();
    }
}

/// How well a client works.
#[derive(Debug)]
struct Observation {
    listed: usize,
    /// Of three tries for free locks.
    granted_tries: usize,
    /// On how many servers its waiter has subscribed.
    subscriptions: usize,
    /// How often that waiter has renewed its queue entry in two seconds.
    idle_requests: usize,
    has_handover: bool,
}

impl Observation {
    async fn of(client: &Redsync, user: &str, name: &str, deployment: &Deployment) -> Self {
        let search = Search::matching("listed:*").unwrap();
        let listed = client.list(&search).await.unwrap().held().count();
        let mut granted_tries = 0;
        for number in 0..3 {
            let tried = client.mutex(format!("{name}:{number}")).try_lock().await;
            granted_tries += usize::from(matches!(tried, Ok(Some(_))));
        }

        let holder = deployment.client("rival").mutex(name).lock().await.unwrap();
        let waiter = tokio::spawn(client.mutex(name).lock());
        let mut entries = Vec::new();
        // The subject is a rate. A busy machine only lowers it.
        for _ in 0..20 {
            sleep(ms(100)).await;
            entries.push(deployment.queue(name));
        }
        entries.dedup();
        let subscriptions = deployment.subscriptions(user, name);
        drop(holder);

        Self {
            listed,
            granted_tries,
            subscriptions,
            idle_requests: entries.len(),
            has_handover: matches!(timeout(secs(5), waiter).await, Ok(Ok(Ok(_)))),
        }
    }

    fn is_healthy(&self) -> bool {
        self.listed == 3 && self.granted_tries >= 2 && self.subscriptions > 0 && self.has_handover
    }

    fn is_as_good_as(&self, other: &Self) -> bool {
        self.is_healthy()
            && self.subscriptions >= other.subscriptions
            && self.idle_requests <= other.idle_requests + 3
    }
}

/// How long after the last fault a client may still be worse than a new one.
const RECOVERY: Duration = secs(22);

const SIDE_BY_SIDE: usize = 10;
