//! Three machines call a job with a schedule, through mishaps. The judge knows which time each call
//! was meant for, and never asks redsync.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redsync::Once;
use redsync_testkit::secs;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::calendar::{Calendar, START, wipe};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// Timers start calls a little early, or late by up to most of the gap.
    Delays,
    StartsByHand,
    /// By up to two minutes.
    WrongClocks,
    /// A third of the attempts fail.
    Failures,
    /// All nodes restart without their data, and an operator starts the job by hand afterwards.
    LostData,
    /// The machines run the loop, and all are often down at a scheduled time.
    Deployments,
}

/// A schedule, and whether it has the minute with this number since a Monday's midnight.
type Schedule = (&'static str, fn(u64) -> bool);

const SCHEDULES: [Schedule; 5] = [
    ("30 2 * * *", |minute| minute % 1_440 == 150),
    ("0 9,17 * * 1-5", |minute| {
        [540, 1_020].contains(&(minute % 1_440)) && minute / 1_440 % 7 < 5
    }),
    ("@hourly", |minute| minute % 60 == 0),
    ("*/7 * * * *", |minute| minute % 60 % 7 == 0),
    ("* * * * *", |_| true),
];

const TIMES: usize = 12;

/// For each planned time, its successful runs: true for one that redsync has called a guess.
type Runs = BTreeMap<u64, Vec<bool>>;

#[tokio::test(start_paused = true)]
async fn each_time_runs_once_despite_delays_starts_by_hand_and_deployments() {
    for story in [
        Scenario::Delays,
        Scenario::StartsByHand,
        Scenario::Deployments,
        Scenario::Failures,
    ] {
        each_case(story, |case, at_most_once, runs| {
            let may_miss = at_most_once && story == Scenario::Failures;
            assert!(
                runs.values()
                    .all(|runs| runs == &[false] || may_miss && runs.is_empty()),
                "{case}: {runs:?}"
            );
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_time_runs_once_on_machines_with_wrong_clocks() {
    each_case(Scenario::WrongClocks, |case, _, runs| {
        assert!(
            runs.values().all(|runs| runs == &[false]),
            "{case}: {runs:?}"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn after_lost_data_a_time_runs_twice_only_as_a_guess_and_at_most_once_misses_one_time_at_most()
 {
    each_case(Scenario::LostData, |case, at_most_once, runs| {
        let missed = runs.values().filter(|runs| runs.is_empty()).count();
        let repeats: Vec<bool> = runs
            .values()
            .flat_map(|runs| runs.iter().skip(1).copied())
            .collect();
        match at_most_once {
            true => assert!(
                repeats.is_empty() && missed <= usize::from(case.contains("* * * *")),
                "{case}: {runs:?}"
            ),
            false => assert!(repeats == [true] && missed == 0, "{case}: {runs:?}"),
        }
    })
    .await;
}

async fn each_case(story: Scenario, judge: impl Fn(&str, bool, &Runs)) {
    for (seed, schedule) in (0..).zip(SCHEDULES) {
        for (nodes, at_most_once) in [(1, false), (1, true), (3, false), (3, true)] {
            let case = format!(
                "{story:?}, {}, seed {seed}, {nodes} nodes, at most once: {at_most_once}",
                schedule.0
            );
            let runs = simulate(
                story,
                schedule,
                nodes,
                at_most_once,
                StdRng::seed_from_u64(seed),
            )
            .await;
            judge(&case, at_most_once, &runs);
        }
    }
}

async fn simulate(
    story: Scenario,
    (text, has): Schedule,
    nodes: usize,
    at_most_once: bool,
    mut rng: StdRng,
) -> Runs {
    let plan: Vec<u64> = (10..)
        .filter(|minute| has(*minute))
        .map(|minute| minute * 60)
        .take(TIMES + 1)
        .collect();
    // The moment after this share of the gap that follows a time.
    let after = |index: usize, share: f64| {
        plan[index] as f64 + share * (plan[index + 1] - plan[index]) as f64
    };
    let calendar = Calendar::new();
    let nodes = calendar.nodes(nodes);
    let runs = Arc::new(Mutex::new(
        plan[..TIMES]
            .iter()
            .map(|time| (*time, Vec::new()))
            .collect::<Runs>(),
    ));
    let call = |job: &Once, meant: u64, fails: bool| {
        let (job, runs) = (job.clone(), Arc::clone(&runs));
        async move {
            let Ok(Some(turn)) = job.begin().await else {
                return;
            };
            assert_eq!(turn.scheduled().as_secs(), START + meant);
            sleep(secs(2)).await;
            if !fails {
                runs.lock()
                    .unwrap()
                    .entry(meant)
                    .or_default()
                    .push(turn.guess().is_some());
                turn.finish().await.unwrap();
            }
        }
    };
    let mut tasks = JoinSet::new();
    for machine in 0..3 {
        let clock = calendar.ahead_by(if story == Scenario::WrongClocks {
            rng.random_range(-120_000..120_000)
        } else {
            0
        });
        let job = clock
            .client(&nodes)
            .once_at("job", format!("TZ=UTC {text}"));
        let job = if at_most_once {
            job.at_most_once()
        } else {
            job
        };
        let mut at = |moment: f64, call| tasks.spawn(later(clock.at(moment), call));
        if story == Scenario::Deployments {
            let mut start = plan[0] as f64 - 20.0;
            for index in (1..TIMES).step_by(3).chain([TIMES - 1]) {
                let (job, runs, stop) =
                    (job.clone(), Arc::clone(&runs), clock.at(after(index, 0.7)));
                tasks.spawn(later(clock.at(start), async move {
                    let work = async |time: Duration| {
                        runs.lock()
                            .unwrap()
                            .entry(time.as_secs() - START)
                            .or_default()
                            .push(false);
                        Ok::<(), &str>(())
                    };
                    job.repeat(stop, work).await.unwrap();
                }));
                start = after((index + 1).min(TIMES - 1), rng.random_range(0.1..0.4));
            }
            continue;
        }
        for (index, &time) in plan.iter().enumerate().take(TIMES) {
            let delay = match story {
                Scenario::Delays if rng.random_bool(0.3) => -rng.random_range(0.0..5.0),
                Scenario::Delays => after(index, rng.random_range(0.0..0.8)) - time as f64,
                _ => rng.random_range(0.0..1.0),
            };
            // One machine succeeds.
            let fails = story == Scenario::Failures && machine != index % 3 && rng.random_bool(0.5);
            at(time as f64 + delay, call(&job, time, fails));
            if story == Scenario::StartsByHand && rng.random_bool(0.3)
                || story == Scenario::LostData && index == 4
            {
                at(
                    after(index, rng.random_range(0.5..0.7)),
                    call(&job, time, false),
                );
            }
        }
    }
    if story == Scenario::LostData {
        calendar.at(after(4, 0.3)).await;
        for node in &nodes {
            wipe(node).await;
        }
    }
    tasks.join_all().await;
    runs.lock().unwrap().clone()
}

async fn later(sleep: impl Future<Output = ()>, then: impl Future<Output = ()>) {
    sleep.await;
    then.await;
}
