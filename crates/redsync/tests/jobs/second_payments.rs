//! Edits, flushes and orders that must lead to no second payment, and to no false statement that invites one.

use redsync::inspect::{JobState, RunStatus, SkipReason};
use redsync::{Error, Once, Redsync};
use redsync_testkit::{RedisServer, secs};

use crate::support::calendar::{Calendar, START, flush};
use crate::support::connect_to;
use crate::support::jobs::Memory;
use crate::support::scripted::Scripted;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
const NIGHTLY: &str = "30 2 * * *";

/// Three nodes, whose clock starts at midnight of day 0.
struct World {
    calendar: Calendar,
    nodes: Vec<Scripted>,
    client: Redsync,
}

impl World {
    fn new() -> Self {
        let calendar = Calendar::new();
        let nodes = calendar.nodes(3);
        Self {
            client: calendar.client(&nodes),
            calendar,
            nodes,
        }
    }

    /// Waits until half past this `hour`.
    async fn at(&self, day: u64, hour: u64) {
        self.calendar
            .at((day * DAY + hour * HOUR + 1_800) as f64)
            .await;
    }

    fn payment(&self, schedule: &str) -> Once {
        let job = self.client.once_at("job", format!("TZ=UTC {schedule}"));
        job.at_most_once()
    }

    async fn flush(&self) {
        for node in &self.nodes {
            flush(node).await;
        }
    }

    async fn state(&self) -> Option<JobState> {
        Some(self.client.job("job").await.unwrap()?.state(secs(300)))
    }
}

/// Returns true if the call has run the work.
async fn pays(job: &Once) -> Result<bool, Error> {
    Ok(job.run(async { Ok::<_, ()>(()) }).await?.is_some())
}

#[tokio::test(start_paused = true)]
async fn a_payment_that_one_machine_has_moved_is_made_once_each_night() {
    let world = World::new();
    for day in 0..2 {
        world.at(day, 2).await;
        assert!(pays(&world.payment(NIGHTLY)).await.unwrap());

        world.at(day, 3).await;
        let error = pays(&world.payment("30 3 * * *")).await.unwrap_err();

        assert!(error.is_in_doubt() && error.to_string().contains("another schedule"));
        assert_eq!(world.state().await, Some(JobState::Unknown));
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_or_a_skip_settles_a_moved_payment_even_if_it_was_off_the_list() {
    for (retries, forgets) in [(true, false), (false, false), (true, true), (false, true)] {
        let world = World::new();
        let moved = world.payment("30 3 * * *");
        world.at(0, 2).await;
        pays(&world.payment(NIGHTLY)).await.unwrap();
        assert!(!forgets || world.client.forget_job("job").await.unwrap());
        world.at(0, 3).await;
        pays(&moved).await.unwrap_err();

        if retries {
            world.client.retry_job("job").await.unwrap().unwrap();
        } else {
            world.client.skip_job("job").await.unwrap().unwrap();
        }

        assert_eq!(pays(&moved).await.unwrap(), retries);
        assert!(!pays(&moved).await.unwrap());
        assert_eq!(world.state().await, Some(JobState::Ok));
        world.at(1, 3).await;
        assert!(pays(&moved).await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_that_moves_no_payment_is_not_refused() {
    for (schedule, day, hour, at_most_once) in [
        ("30 2,3 * * *", 0, 3, true),
        ("30 * * * *", 0, 3, true),
        ("30 14 * * *", 0, 14, true),
        ("30 1 * * *", 1, 1, true),
        ("30 3 * * *", 0, 3, false),
    ] {
        let world = World::new();
        world.at(0, 2).await;
        pays(&world.payment(NIGHTLY)).await.unwrap();

        world.at(day, hour).await;
        let edited = if at_most_once {
            world.payment(schedule)
        } else {
            world.client.once_at("job", format!("TZ=UTC {schedule}"))
        };

        assert!(pays(&edited).await.unwrap(), "{schedule}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_remembered_payment_is_not_said_to_have_fallen_into_a_pause() {
    let world = World::new();
    let job = world.payment(NIGHTLY).memory(Memory::default());
    world.at(0, 2).await;
    pays(&job).await.unwrap();
    world
        .client
        .pause_job("job", secs(HOUR))
        .await
        .unwrap()
        .unwrap();
    pays(&job).await.unwrap();

    world.flush().await;
    let during = job.skip_reason().await.unwrap();
    world.at(0, 4).await;
    let after = job.skip_reason().await.unwrap();

    assert!(
        matches!(during, Some(SkipReason::Paused { .. })),
        "{during:?}"
    );
    assert!(
        matches!(after, Some(SkipReason::Remembered { .. })),
        "{after:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_old_flush_puts_only_the_first_night_of_a_late_payment_in_doubt() {
    let world = World::new();
    world.flush().await;

    let mut nights = Vec::new();
    for day in 1..4 {
        world.at(day, 3).await;
        nights.push(pays(&world.payment(NIGHTLY)).await.is_ok());
    }

    assert_eq!(nights, [false, true, true]);
}

#[tokio::test(start_paused = true)]
async fn a_registration_after_the_flush_proves_nothing_even_if_its_clock_is_behind() {
    let world = World::new();
    world.at(0, 2).await;
    pays(&world.payment(NIGHTLY)).await.unwrap();
    world.flush().await;

    world.at(0, 3).await;
    let behind = world.calendar.ahead_by(-2 * 3_600_000).client(&world.nodes);
    let listing = behind.once_at("job", "TZ=UTC 30 2 * * *");
    let stop = tokio::time::sleep(secs(10));
    listing
        .repeat(stop, async |_| Ok::<_, String>(()))
        .await
        .unwrap();
    assert!(world.state().await.is_some());

    assert!(
        pays(&world.payment(NIGHTLY))
            .await
            .unwrap_err()
            .is_in_doubt()
    );
}

#[tokio::test(start_paused = true)]
async fn a_loop_lists_a_lost_pause_or_skip_as_unknown_until_the_next_order() {
    for pauses in [true, false] {
        let world = World::new();
        let (job, client) = (world.payment(NIGHTLY), &world.client);
        let operating = async {
            world.at(0, 3).await;
            if pauses {
                client
                    .pause_job("job", secs(7 * DAY))
                    .await
                    .unwrap()
                    .unwrap();
            } else {
                client.skip_job("job").await.unwrap().unwrap();
            }
            world.at(0, 4).await;

            world.flush().await;
            world.at(0, 5).await;
            assert_eq!(world.state().await, Some(JobState::Unknown));

            client.resume_job("job").await.unwrap();
            world.at(0, 6).await;
            assert_eq!(world.state().await, Some(JobState::Ok));
        };
        job.repeat(operating, async |_| Ok::<_, String>(()))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn an_order_knows_that_a_job_with_a_period_is_called_often() {
    let server = RedisServer::start();
    let client = connect_to(&server).await;
    // The record of a run that began 18 hours ago.
    pays(&client.once("job", secs(DAY))).await.unwrap();
    let is_record = |key: &String| key.starts_with("job:done:86400:");
    let record = server.keys().into_iter().find(is_record).unwrap();
    server.command(&["EXPIRE", &record, &(5 * DAY - 18 * HOUR).to_string()]);
    assert!(client.resume_job("job").await.unwrap().is_due);

    server.command(&["SET", "job:done:86400:called", "@callers", "EX", "3600"]);

    assert!(!client.resume_job("job").await.unwrap().is_due);
    assert!(client.once("job", secs(DAY)).is_done().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn orders_use_the_schedule_of_a_forgotten_job_and_leave_it_off_the_list() {
    let world = World::new();
    let (job, client) = (world.payment(NIGHTLY), &world.client);
    world.at(0, 2).await;
    job.run(async { Err::<(), _>(()) }).await.unwrap();
    client.pause_job("job", secs(HOUR)).await.unwrap().unwrap();
    world.at(0, 12).await;
    client.forget_job("job").await.unwrap();

    let paused = client.pause_job("job", secs(DAY)).await.unwrap().unwrap();
    let retried = client.retry_job("job").await.unwrap().unwrap();

    assert_eq!(paused.next, Some(secs(START + 2 * DAY + 2 * HOUR + 1_800)));
    assert_eq!(world.state().await, None);
    assert!(retried.is_due && pays(&job).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_retry_finds_the_period_of_a_job_whose_schedule_was_forgotten() {
    let world = World::new();
    pays(&world.payment("@yearly")).await.unwrap();
    world.client.forget_job("job").await.unwrap();
    world.at(0, 2).await;
    let job = world.client.once("job", secs(DAY));
    pays(&job).await.unwrap();

    world.client.retry_job("job").await.unwrap().unwrap();

    assert!(pays(&job).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn the_crash_of_an_earlier_run_does_not_delay_the_reason_for_a_skip() {
    let world = World::new();
    let job = world.payment(NIGHTLY);
    world.at(0, 2).await;
    drop(job.begin().await.unwrap());
    world.at(1, 2).await;
    let _turn = job.begin().await.unwrap();

    let asking = tokio::time::timeout(secs(1) / 2, job.last_run());

    assert_eq!(
        asking.await.unwrap().unwrap().unwrap().status,
        RunStatus::Running
    );
}

#[tokio::test(start_paused = true)]
async fn the_reason_for_a_skip_says_what_has_become_of_a_payment() {
    let world = World::new();
    let job = world.payment(NIGHTLY);
    let status = async |job: &Once| job.last_run().await.unwrap().unwrap().status;
    world.at(0, 2).await;
    let working = async { Err::<(), _>(status(&job).await) };
    assert_eq!(
        job.run(working).await.unwrap(),
        Some(Err(RunStatus::Running))
    );

    // Neither another holder of the lock nor the list hides the failure.
    let other_holder = world.client.mutex("job").lock().await.unwrap();
    world.client.forget_job("job").await.unwrap();
    assert_eq!(status(&job).await, RunStatus::Failed);
    other_holder.unlock().await.unwrap();

    world.at(1, 2).await;
    pays(&job).await.unwrap();
    assert_eq!(status(&job).await, RunStatus::Succeeded);

    let periodic = world.client.once("other", secs(DAY)).at_most_once();
    pays(&periodic).await.unwrap();
    assert_eq!(status(&periodic).await, RunStatus::Started);
}
