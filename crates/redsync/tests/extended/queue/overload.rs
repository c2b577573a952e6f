//! A lock keeps serving when more callers arrive than it can serve. The whole library runs here in
//! paused time. The protocol crate simulates the rule alone, with more loads.

use std::time::Duration;

use redsync::{ErrorKind, Redsync};
use redsync_testkit::{ms, secs};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::support::Held;
use crate::support::crowd::{
    Call, Ending, LIMIT, Primitive, ROUND_TRIP, WORK, call, crowd, distant_clients, polling_clients,
};

const WARM_UP: Duration = secs(3);
const DURATION: Duration = secs(8);
const SEED: u64 = 1;

/// Five times as many callers as a mutex with [`WORK`] can serve.
const FIVE_TIMES: Duration = ms(15);

/// The served calls in a second, after the warm-up.
fn goodput(calls: &[Call], start: Instant) -> f64 {
    let measured = start + WARM_UP..start + DURATION;
    let is_measured = |call: &&Call| call.began.is_some_and(|began| measured.contains(&began));
    let served = calls
        .iter()
        .filter(is_measured)
        .filter(|call| call.result.is_ok())
        .count();
    served as f64 / (DURATION - WARM_UP).as_secs_f64()
}

/// The goodput of eight callers that wait without a limit, and call again at once.
async fn capacity(redsync: &Redsync, primitive: Primitive, work: Duration) -> f64 {
    let start = Instant::now();
    let mut callers = JoinSet::new();
    for caller in 0..8 {
        let redsync = redsync.clone();
        callers.spawn(async move {
            let mut calls = Vec::new();
            while start.elapsed() < DURATION {
                let number = caller + 8 * calls.len();
                calls.push(call(redsync.clone(), number, primitive, Ending::Never, work).await);
            }
            calls
        });
    }
    goodput(&callers.join_all().await.concat(), start)
}

async fn assert_goodput_near_capacity(primitive: Primitive, work: Duration) {
    // Each client learns the length of the work from its own cancelled calls. With long work, that
    // takes more than the warm-up, and its losses must not count as those of the steady state.
    let learning = if work > WORK { WARM_UP } else { Duration::ZERO };

    for (clients, nodes) in [(1, 1), (4, 3)] {
        let capacity = capacity(&distant_clients(1, nodes)[0], primitive, work).await;
        let mean_gap = Duration::from_secs_f64(1.0 / (5.0 * capacity));

        for ending in [Ending::Wait, Ending::Timeout, Ending::TimeoutBeforeWait] {
            let clients = distant_clients(clients, nodes);
            let start = Instant::now() + learning;
            let call = |redsync, number| call(redsync, number, primitive, ending, work);
            let calls = crowd(&clients, SEED, mean_gap, learning + DURATION, call).await;

            let share = goodput(&calls, start) / capacity;
            assert!(share >= 0.85, "{share:.2} with {ending:?} on {nodes} nodes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_mutex_keeps_serving() {
    assert_goodput_near_capacity(Primitive::Mutex, WORK).await;
}

#[tokio::test(start_paused = true)]
async fn a_read_write_lock_keeps_serving() {
    assert_goodput_near_capacity(Primitive::ReadWrite, WORK).await;
}

#[tokio::test(start_paused = true)]
async fn a_semaphore_keeps_serving() {
    assert_goodput_near_capacity(Primitive::Semaphore, WORK * 6).await;
}

#[tokio::test(start_paused = true)]
async fn several_locks_keep_serving() {
    assert_goodput_near_capacity(Primitive::LockAll, WORK).await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_keeps_serving_on_a_node_that_cannot_push() {
    let start = Instant::now();
    let call = |redsync, number| call(redsync, number, Primitive::Mutex, Ending::Wait, WORK);
    let calls = crowd(&polling_clients(2), SEED, FIVE_TIMES, DURATION, call).await;

    // With pushes it serves 13 calls a second. Each poll adds a round trip and a part of its
    // interval.
    let goodput = goodput(&calls, start);
    assert!(goodput >= 6.0, "{goodput:.1}");
}

#[tokio::test(start_paused = true)]
async fn calls_fail_at_their_limit_and_the_others_are_served_in_order() {
    let call = |redsync, number| call(redsync, number, Primitive::Mutex, Ending::Wait, WORK);
    let calls = crowd(&distant_clients(4, 1), SEED, FIVE_TIMES, DURATION, call).await;

    let (served, failed): (Vec<Call>, Vec<Call>) =
        calls.iter().partition(|call| call.result.is_ok());
    assert!(failed.len() > served.len());
    for call in failed {
        assert_eq!(call.result, Err(Some(ErrorKind::Taken)));
        assert!(
            (LIMIT..LIMIT + ROUND_TRIP * 2).contains(&(call.returned - call.arrived)),
            "{call:?}"
        );
    }
    assert!(served.is_sorted_by_key(|call| call.began));
}

/// Returns by how many calls each caller without a limit was overtaken, among callers with
/// `ending`.
async fn overtakers_of_patient_callers(ending: Ending, has_own_client: bool) -> Vec<usize> {
    let clients = distant_clients(2, 1);
    let impatient = |redsync, number| call(redsync, number, Primitive::Mutex, ending, WORK);
    let patient = |redsync, number| call(redsync, number, Primitive::Mutex, Ending::Never, WORK);
    let patient_client = if has_own_client {
        &clients[1..]
    } else {
        &clients[..1]
    };

    let (others, patient_calls) = tokio::join!(
        crowd(&clients[..1], SEED, FIVE_TIMES, DURATION, impatient),
        crowd(patient_client, SEED + 1, LIMIT, DURATION, patient),
    );

    let overtakers = |call: &Call| {
        assert_eq!(call.result, Ok(()));
        let later = others
            .iter()
            .filter(|other| other.arrived > call.arrived + ROUND_TRIP);
        later
            .filter(|other| other.began.is_some() && other.began < call.began)
            .count()
    };
    patient_calls.iter().map(overtakers).collect()
}

#[tokio::test(start_paused = true)]
async fn a_caller_without_a_limit_keeps_its_turn_in_a_client_that_cancels_nothing() {
    for (ending, has_own_client) in [(Ending::Wait, false), (Ending::Timeout, true)] {
        let overtakers = overtakers_of_patient_callers(ending, has_own_client).await;

        assert_eq!(
            overtakers.iter().max(),
            Some(&0),
            "{overtakers:?} with {ending:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_without_a_limit_is_served_a_few_turns_late_in_a_client_that_cancels_others() {
    let overtakers = overtakers_of_patient_callers(Ending::Timeout, false).await;

    assert!(
        overtakers
            .iter()
            .max()
            .is_some_and(|most| (1..=5).contains(most)),
        "{overtakers:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn after_an_overload_a_hand_over_at_the_last_moment_is_served_again() {
    let clients = distant_clients(1, 1);
    let waiter = |redsync, number| call(redsync, number, Primitive::Mutex, Ending::Wait, WORK);
    crowd(&clients, SEED, FIVE_TIMES, WARM_UP, waiter).await;
    sleep(secs(1)).await;

    for number in 0..8 {
        let holder = clients[0].mutex("hot").held().await;
        let waiting = tokio::spawn(waiter(clients[0].clone(), number));
        sleep(LIMIT - ROUND_TRIP - ms(3)).await;
        holder.unlock().await.unwrap();

        assert_eq!(waiting.await.unwrap().result, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_also_ends_the_calls_that_have_left_the_queue() {
    let clients = distant_clients(1, 1);
    let call = |redsync, number| call(redsync, number, Primitive::Mutex, Ending::Wait, WORK);
    let shutdown = async {
        sleep(WARM_UP * 2).await;
        let began = Instant::now();
        clients[0].shutdown().await;
        began
    };

    let (calls, shutdown) = tokio::join!(
        crowd(&clients, SEED, FIVE_TIMES / 4, WARM_UP * 2, call),
        shutdown
    );

    for call in calls.iter().filter(|call| call.began.is_none()) {
        assert!(call.returned <= shutdown + ROUND_TRIP, "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn bursts_that_only_just_fit_are_all_served_again_after_slow_work() {
    for (primitive, callers, work) in [
        (Primitive::Mutex, 6, 110),
        (Primitive::LockAll, 6, 80),
        (Primitive::Semaphore, 6, 270),
    ] {
        let redsync = &distant_clients(1, 1)[0];
        let mut served = Vec::new();
        for second in 0..20 {
            let work = ms(if second < 5 { work * 5 / 3 } else { work });
            let call = |number| call(redsync.clone(), number, primitive, Ending::Timeout, work);
            let burst: JoinSet<_> = (0..callers).map(call).collect();
            sleep(ms(990)).await;

            let calls = burst.join_all().await;
            served.push(calls.iter().filter(|call| call.result.is_ok()).count());
        }

        assert!(served[4] < callers, "{primitive:?}: {served:?}");
        assert_eq!(served[8..], [callers; 12], "{primitive:?}");
    }
}
