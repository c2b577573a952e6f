//! `Redsync::election`: one candidate leads at a time, and observers learn who.

#[path = "../../examples/leader.rs"]
mod example;

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::calendar::Calendar;
use crate::support::scripted::Kind;
use crate::support::stores::Stores;
use crate::support::{
    DEADLINE, Held, assert_matches, before_expiry, connect_to, connect_with_query_timeouts, soon,
};
use redsync::inspect::{LeaderState, Observer};
use redsync::{Election, ErrorKind, Fence, Leadership, Wait};
use redsync_testkit::{RedisServer, ms, secs, servers};
use tokio::task::JoinSet;
use tokio::time::sleep;

#[tokio::test(flavor = "multi_thread")]
async fn one_candidate_leads_at_a_time_and_terms_grow() {
    for stores in Stores::of_each_kind() {
        let (leaders, terms) = (
            Arc::new(AtomicU32::new(0)),
            Arc::new(Mutex::new(Vec::new())),
        );
        let mut candidates = Vec::new();
        for _ in 0..6 {
            let election = stores.client().await.election("scheduler");
            let (leaders, terms) = (Arc::clone(&leaders), Arc::clone(&terms));
            candidates.push(tokio::spawn(async move {
                let lead = election.lead(|leadership| {
                    let (leaders, terms) = (&leaders, &terms);
                    async move {
                        assert_eq!(
                            leaders.fetch_add(1, Ordering::SeqCst),
                            0,
                            "another candidate leads"
                        );
                        terms.lock().unwrap().push(leadership.term());
                        // Time for another candidate to break the rule.
                        sleep(ms(5)).await;
                        leaders.fetch_sub(1, Ordering::SeqCst);
                    }
                });
                lead.await.unwrap();
            }));
        }
        for candidate in candidates {
            candidate.await.unwrap();
        }
        let terms = terms.lock().unwrap();
        assert!(
            terms.len() == 6 && terms.is_sorted_by(|a, b| a < b),
            "{}: {terms:?}",
            stores.kind
        );
    }
}

/// Tells how the work of a leader ended.
struct Work {
    leadership: Arc<Leadership>,
    ended: Arc<Mutex<Vec<(Fence, bool)>>>,
}

impl Drop for Work {
    fn drop(&mut self) {
        let is_held = self.leadership.guard().is_valid();
        self.ended
            .lock()
            .unwrap()
            .push((self.leadership.term(), is_held));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_work_of_a_lost_leader_ends_before_another_leads_and_starts_anew() {
    for stores in Stores::of_each_kind() {
        // Without renewal, the leader loses its lock. The allowance for drift is its time to end
        // the work.
        let first = stores
            .client()
            .await
            .election("scheduler")
            .expiry(secs(2))
            .drift_factor(0.25)
            .timeout_factor(0.5)
            .renew(false);
        let second = stores.client().await.election("scheduler");
        let ended = Arc::new(Mutex::new(Vec::new()));
        let (starts, started) = (
            Arc::new(AtomicU32::new(0)),
            Arc::new(tokio::sync::Notify::new()),
        );
        let leading = tokio::spawn({
            let (ended, starts, started) = (
                Arc::clone(&ended),
                Arc::clone(&starts),
                Arc::clone(&started),
            );
            async move {
                let lead = first.lead(|leadership| {
                    let work = Work {
                        leadership,
                        ended: Arc::clone(&ended),
                    };
                    let is_first = starts.fetch_add(1, Ordering::SeqCst) == 0;
                    started.notify_one();
                    async move {
                        let _work = work;
                        if is_first {
                            pending::<()>().await;
                        }
                    }
                });
                lead.await
            }
        });
        started.notified().await;

        let leadership = soon(second.campaign()).await.unwrap();

        assert_eq!(
            ended.lock().unwrap().len(),
            1,
            "{}: the work has not ended",
            stores.kind
        );
        assert_eq!(starts.load(Ordering::SeqCst), 1);
        leadership.resign().await.unwrap();
        before_expiry(leading).await.unwrap().unwrap();
        let ended = ended.lock().unwrap();
        assert!(
            starts.load(Ordering::SeqCst) == 2 && ended[0].0 < ended[1].0,
            "{ended:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_leader_ends_its_work_before_it_releases_the_lock() {
    for stores in Stores::of_each_kind() {
        let (first, second) = (stores.client().await, stores.client().await);
        let (ended, leads) = (Arc::new(Mutex::new(Vec::new())), AtomicBool::new(false));
        let election = first.election("scheduler");
        let lead = election.lead(|leadership| {
            let work = Work {
                leadership,
                ended: Arc::clone(&ended),
            };
            leads.store(true, Ordering::SeqCst);
            async move {
                let _work = work;
                pending::<()>().await;
            }
        });
        let has_started = async {
            while !leads.load(Ordering::SeqCst) {
                // Polls, because the work has no other way to tell.
                sleep(ms(1)).await;
            }
        };

        tokio::select! {
            _ = lead => panic!("the work never ends"),
            () = has_started => {}
        }

        assert!(
            matches!(ended.lock().unwrap().as_slice(), [(_, true)]),
            "{}: {ended:?}",
            stores.kind
        );
        let leadership = before_expiry(second.election("scheduler").campaign())
            .await
            .unwrap();
        assert!(leadership.guard().is_valid());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_resigns_hands_over_to_the_next_candidate() {
    for stores in Stores::of_each_kind() {
        let election =
            |client: redsync::Redsync| client.election("scheduler").expiry(10 * DEADLINE);
        let (first, second) = (
            election(stores.client().await),
            election(stores.client().await),
        );
        let leadership = first.campaign().await.unwrap();
        let term = leadership.term();
        let waiting = tokio::spawn(async move { second.campaign().await });
        let redsync = stores.client().await;
        while redsync.inspect("scheduler").await.unwrap().waiting() == 0 {}

        leadership.resign().await.unwrap();

        // The expiry is far longer than the deadline.
        let next = soon(waiting).await.unwrap().unwrap();
        assert!(term < next.term(), "{}", stores.kind);
        next.resign().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_does_not_end_a_candidate() {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    let election = calendar.client(&nodes).election("scheduler");
    nodes[0].hangs(Kind::ALL);
    let error = election.campaign().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NoQuorum);
    let leading = tokio::spawn(async move { election.lead(async |_| "led").await });
    // Longer than a campaign lasts without an answer.
    sleep(secs(24)).await;
    assert!(!leading.is_finished());

    nodes[0].answers(Kind::ALL);

    assert_eq!(soon(leading).await.unwrap().unwrap(), "led");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limited_wait_ends_a_candidate() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let leadership = redsync.election("scheduler").campaign().await.unwrap();

    let election = redsync.election("scheduler").wait(Wait::tries(1));
    let error = election.lead(async |_| ()).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Taken);
    leadership.resign().await.unwrap();
}

/// The next state that is not `Unknown`: a look during a handover may see no majority.
async fn next_known(observer: &mut Observer) -> LeaderState {
    let known = async {
        loop {
            match observer.next().await.unwrap() {
                LeaderState::Unknown => {}
                state => return state,
            }
        }
    };
    soon(known).await
}

fn observe(election: &Election) -> Observer {
    election.observe().every(ms(10))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_learns_the_leaders_label_and_term() {
    for stores in Stores::of_each_kind() {
        let election = stores
            .client()
            .await
            .election("scheduler")
            .owner("10.0.0.7:8080");
        let mut observer = observe(&stores.client().await.election("scheduler"));
        assert_eq!(next_known(&mut observer).await, LeaderState::Vacant);

        let leadership = election.campaign().await.unwrap();

        let LeaderState::Led(leader) = next_known(&mut observer).await else {
            panic!("no leader")
        };
        assert_eq!(
            (leader.label.as_str(), leader.term),
            ("10.0.0.7:8080", leadership.term())
        );
        leadership.resign().await.unwrap();
        assert_eq!(
            next_known(&mut observer).await,
            LeaderState::Vacant,
            "{}",
            stores.kind
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_sees_terms_only_grow() {
    for stores in Stores::of_each_kind() {
        let mut candidates = JoinSet::new();
        let (began, has_seen_enough) = (Instant::now(), Arc::new(AtomicBool::new(false)));
        for _ in 0..3 {
            let election = stores.client().await.election("scheduler");
            let has_seen_enough = Arc::clone(&has_seen_enough);
            candidates.spawn(async move {
                let mut led = 0;
                // On a busy machine, the observer misses most terms.
                while led < 10
                    || (!has_seen_enough.load(Ordering::SeqCst) && began.elapsed() < DEADLINE)
                {
                    // Long enough for a look.
                    election.lead(|_| sleep(ms(15))).await.unwrap();
                    led += 1;
                }
            });
        }
        let mut observer = observe(&stores.client().await.election("scheduler"));
        let mut terms = Vec::new();
        loop {
            tokio::select! {
                ended = candidates.join_next() => match ended {
                    Some(ended) => ended.unwrap(),
                    None => break,
                },
                state = observer.next() => if let LeaderState::Led(leader) = state.unwrap() {
                    terms.push(leader.term);
                    has_seen_enough.store(terms.len() > 3, Ordering::SeqCst);
                }
            }
        }
        assert!(
            terms.len() > 3 && terms.is_sorted_by(|a, b| a <= b),
            "{}: {terms:?}",
            stores.kind
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_is_unknown_while_no_majority_answers() {
    let servers = servers(3);
    let redsync = connect_with_query_timeouts(&servers).await;
    let leadership = redsync.election("scheduler").campaign().await.unwrap();
    let mut observer = observe(&redsync.election("scheduler"));
    assert_matches!(next_known(&mut observer).await, LeaderState::Led(_));

    servers[0].pause();
    servers[1].pause();

    assert_eq!(soon(observer.next()).await.unwrap(), LeaderState::Unknown);
    servers[0].resume();
    servers[1].resume();
    let LeaderState::Led(leader) = next_known(&mut observer).await else {
        panic!("no leader")
    };
    assert_eq!(leader.term, leadership.term());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_without_a_fence_is_no_leader() {
    let server = RedisServer::start();
    let redsync = connect_to(&server).await;
    let mut observer = observe(&redsync.election("scheduler"));
    redsync
        .election("scheduler")
        .campaign()
        .await
        .unwrap()
        .resign()
        .await
        .unwrap();
    assert_eq!(observer.next().await.unwrap(), LeaderState::Vacant);
    let leadership = redsync.election("scheduler").campaign().await.unwrap();
    assert_matches!(next_known(&mut observer).await, LeaderState::Led(_));
    leadership.resign().await.unwrap();

    let guard = redsync.mutex("scheduler").held().await;

    assert_eq!(observer.next().await.unwrap(), LeaderState::Unknown);
    guard.unlock().await.unwrap();
}

#[test]
fn a_program_without_async_leads_and_observes() {
    let server = RedisServer::start();
    let redsync = redsync::blocking::Redsync::connect([server.url()]).unwrap();
    let election = redsync.election("scheduler").owner("web-1");
    let mut observer = election.observe().every(ms(10));
    assert_eq!(observer.next().unwrap(), LeaderState::Vacant);

    let leadership = election.campaign().unwrap();

    let LeaderState::Led(leader) = observer.next().unwrap() else {
        panic!("no leader")
    };
    assert_eq!(
        (leader.label.as_str(), leader.term),
        ("web-1", leadership.term())
    );
    assert_eq!(leadership.run(|_| "led").unwrap(), "led");
    leadership.resign().unwrap();
    assert_eq!(server.get("scheduler"), None);
    assert_eq!(observer.next().unwrap(), LeaderState::Vacant);
}

#[test]
fn the_example_runs() {
    example::main().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_a_campaign_at_once_and_lets_the_leader_finish_under_its_lock() {
    let redsync = redsync::Redsync::connect("memory:").await.unwrap();
    let (election, began) = (redsync.election("scheduler"), tokio::time::Instant::now());
    let candidate = async || {
        let led = election.lead_until(sleep(secs(60)), |leadership| async move {
            leadership.stop_requested().await;
            // The last step outlasts the expiry.
            sleep(secs(30)).await;
            "finished"
        });
        (led.await.unwrap(), began.elapsed().as_secs())
    };

    let ended = tokio::join!(biased; candidate(), candidate());

    assert_eq!(ended, ((Some("finished"), 90), (None, 60)));
    assert!(
        redsync
            .inspect("scheduler")
            .await
            .unwrap()
            .holder()
            .is_none()
    );
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_a_campaign_during_an_outage() {
    let node = redsync::node::MemoryNode::new();
    let election = redsync::Redsync::new(node.clone())
        .unwrap()
        .election("scheduler");
    node.set_down(true);

    let led = election.lead_until(sleep(secs(60)), |_| async {}).await;

    assert_eq!(led.unwrap(), None);
}

#[test]
fn a_stop_reaches_the_work_of_a_blocking_leader() {
    let election = redsync::blocking::Redsync::connect("memory:")
        .unwrap()
        .election("scheduler");
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let mut stop = Some(stop);

    let led = election.lead_until(stopped, |leadership, _| {
        let before = leadership.stop_requested(Duration::ZERO);
        stop.take().unwrap().send(()).unwrap();
        (before, leadership.stop_requested(DEADLINE))
    });

    assert_eq!(led.unwrap(), Some((false, true)));
    assert_eq!(election.lead_until(async {}, |_, _| ()).unwrap(), None);
}
