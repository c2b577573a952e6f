//! An hourly job. Each instance has the loop, and one of them runs the job.

use std::env;
use std::error::Error;
use std::time::Duration;

use redsync::Redsync;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // The loop logs its failures.
    tracing_subscriber::fmt::init();
    let mut terminate = signal(SignalKind::terminate())?;
    let locks =
        Redsync::connect(env::var("REDIS_URL").map_err(|error| format!("REDIS_URL: {error}"))?)
            .await?;
    let schedule = env::var("SCHEDULE").unwrap_or_else(|_| "@hourly".into());

    // At SIGTERM, a report that is being made still finishes.
    locks
        .once_at("lock:report", schedule)
        .repeat(terminate.recv(), make_report)
        .await?;
    Ok(())
}

async fn make_report(scheduled: Duration) -> std::io::Result<()> {
    println!("makes the report for {}", scheduled.as_secs());
    Ok(())
}
