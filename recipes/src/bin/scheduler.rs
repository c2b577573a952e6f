//! An hourly job in tokio-cron-scheduler. Each instance schedules it, and one of them runs it.

use std::env;
use std::error::Error;
use std::time::Duration;

use redsync::Redsync;
use tokio::signal::unix::{SignalKind, signal};
use tokio_cron_scheduler::{Job, JobScheduler};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let locks =
        Redsync::connect([env::var("REDIS_URL").map_err(|error| format!("REDIS_URL: {error}"))?]).await?;
    // A server that has just started cannot say whether the job has run. A second report does no harm.
    let report = locks.once("lock:report", Duration::from_secs(3_600)).run_if_unknown(true);

    let schedule = env::var("SCHEDULE").unwrap_or_else(|_| "0 0 * * * *".into());
    let job = Job::new_async(schedule, move |_, _| {
        let report = report.clone();
        Box::pin(async move {
            match report.run(make_report()).await {
                Ok(Some(Ok(()))) => {}
                Ok(Some(Err(error))) => {
                    eprintln!("the report failed, and the next caller repeats it: {error}");
                }
                Ok(None) => println!("skips the report"),
                Err(error) => eprintln!("{error}"),
            }
        })
    })?;
    let mut scheduler = JobScheduler::new().await?;
    scheduler.add(job).await?;
    scheduler.start().await?;

    // A job that is cut off is not recorded, so an instance that waits for it runs it again.
    terminate.recv().await;
    scheduler.shutdown().await?;
    locks.shutdown().await;
    Ok(())
}

async fn make_report() -> std::io::Result<()> {
    println!("makes the report");
    Ok(())
}
