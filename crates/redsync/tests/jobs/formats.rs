//! What a program gets if it prints or serialises a job's values.

use redsync::inspect::SkipReason;
use redsync::{Once, Redsync};
use redsync_testkit::secs;
use serde_json::json;

use crate::support::calendar::{Calendar, START};

const HOUR: u64 = 3_600;

/// Returns an hourly job whose run for `START` has succeeded on `web-1`.
async fn job_that_has_run() -> (Calendar, Redsync, Once) {
    let calendar = Calendar::new();
    let client = calendar.client(&calendar.nodes(1));
    let job = client.once_at("job", "TZ=UTC @hourly").owner("web-1");
    job.run(async { Ok::<_, ()>(()) })
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    calendar.at(600.0).await;
    (calendar, client, job)
}

async fn reason(job: &Once) -> String {
    job.skip_reason().await.unwrap().unwrap().to_string()
}

#[tokio::test(start_paused = true)]
async fn a_state_is_one_word_that_fits_a_column() {
    let (_, client, _) = job_that_has_run().await;

    let state = client.job("job").await.unwrap().unwrap().state(secs(300));

    assert_eq!(format!("{state:4}|"), "ok  |");
}

#[tokio::test(start_paused = true)]
async fn a_skip_says_its_reason() {
    let (calendar, client, job) = job_that_has_run().await;
    assert_eq!(
        reason(&job).await,
        "the job has run on web-1, and is due again within 50 min 0 s"
    );

    client.skip_job("job").await.unwrap().unwrap();
    assert_eq!(
        reason(&job).await,
        "the job has run on web-1, and its next run is skipped"
    );

    calendar.at(HOUR as f64).await;
    assert_eq!(reason(&job).await, "an operator has asked to skip this run");

    client
        .pause_job("job", secs(3 * HOUR))
        .await
        .unwrap()
        .unwrap();
    calendar.at(2.0 * HOUR as f64).await;
    let (said, until) = (reason(&job).await, START + 4 * HOUR);
    assert!(
        said.ends_with(&format!(" has paused the job until Unix time {until}")),
        "{said}"
    );

    assert_eq!(
        SkipReason::InDoubt.to_string(),
        "the nodes cannot say whether the job has run"
    );
}

#[tokio::test(start_paused = true)]
async fn an_order_says_what_follows_from_it() {
    let (_, client, _) = job_that_has_run().await;
    let (first, second) = (START + HOUR, START + 2 * HOUR);

    let skipped = client.skip_job("job").await.unwrap().unwrap();
    let resumed = client.resume_job("job").await.unwrap();

    assert_eq!(
        skipped.to_string(),
        format!(
            "the job runs next at Unix time {second}; the change concerns its run for Unix time {first}"
        )
    );
    assert_eq!(
        resumed.to_string(),
        format!(
            "the job runs next at Unix time {first}; it no longer skips its run for Unix time {first}"
        )
    );
}

#[tokio::test(start_paused = true)]
async fn a_job_has_the_members_that_the_command_documents() {
    let (calendar, client, job) = job_that_has_run().await;
    calendar.at(HOUR as f64).await;
    let _turn = job.begin().await.unwrap().unwrap();
    calendar.at(HOUR as f64 + 2.0).await;
    client.pause_job("job", secs(60)).await.unwrap().unwrap();

    let job = client.job("job").await.unwrap().unwrap();

    assert_eq!(
        json!(job),
        json!({
            "name": "job",
            "state": "paused",
            "schedule": job.schedule.as_ref().unwrap(),
            "next": START + 2 * HOUR,
            "due": job.due.as_secs(),
            "running": { "owner": "web-1", "for_ms": 2_000 },
            "paused": { "by": job.paused_by.as_ref().unwrap(), "until": START + HOUR + 62 },
            "last_success": {
                "scheduled": START,
                "started": START,
                "owner": "web-1",
                "outcome": "succeeded",
                "took_ms": 0,
                "exit_code": null,
                "reason": null,
            },
            "last_failure": null,
        })
    );
}

#[tokio::test(start_paused = true)]
async fn an_order_has_the_members_that_the_command_documents() {
    let (_, client, _) = job_that_has_run().await;

    let skipped = client.skip_job("job").await.unwrap().unwrap();

    assert_eq!(
        json!(skipped),
        json!({
            "scheduled": START + HOUR,
            "paused_until": null,
            "next": START + 2 * HOUR,
            "is_due": false,
            "is_running": false,
            "ended_pause": null,
            "ended_skip": null,
        })
    );
}
