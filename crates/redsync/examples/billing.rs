//! A small billing service. It bills each month at most once, and shows what an operator sees and
//! can order. Meanwhile, its background tasks run in their own tokio tasks.
//!
//! ```sh
//! cargo run --example billing --features schedule,serde                       # in memory
//! cargo run --example billing --features schedule,serde -- redis://127.0.0.1  # on a server
//! ```

use std::process::ExitCode;
use std::time::Duration;

use redsync::inspect::Job;
use redsync::{Builder, Error, Redsync};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::sleep;

const INVOICES: &str = "lock:invoices";

#[tokio::main]
async fn main() -> ExitCode {
    let url = std::env::args().nth(1).unwrap_or_else(|| "memory:".into());
    match serve(Redsync::builder().urls([url]), |line| println!("{line}")).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("billing failed ({}): {error}", error.kind());
            ExitCode::FAILURE
        }
    }
}

pub(crate) async fn serve(builder: Builder, mut say: impl FnMut(String)) -> Result<(), Error> {
    // The two clients differ only in the label that `redsync jobs` shows.
    let service = builder.clone().owner("billing").connect().await?;
    let operator = builder.owner("operator").connect().await?;
    let mut tasks = spawn_tasks(&service);

    match bill(&service).await {
        Err(error) if error.is_in_doubt() => {
            // A real operator first looks whether this month's invoices exist.
            say(format!("in doubt: {error}"));
            let retried = operator.retry_job(INVOICES).await??;
            say(format!("retried: {retried}"));
            say(bill(&service).await?);
        }
        billed => say(billed?),
    }
    say(bill(&service).await?);

    // The first `?` is for the nodes, the second for a refusal.
    let paused = operator
        .pause_job(INVOICES, Duration::from_secs(1))
        .await??;
    say(format!("paused: {}", json!(paused)));
    if let Some(job) = operator.job(INVOICES).await? {
        say(format!("{}: {}", job.state(Job::DEFAULT_GRACE), json!(job)));
    }

    while let Some(ended) = tasks.join_next().await {
        say(ended.expect("no task panics")?);
    }
    Ok(())
}

/// Sends this month's invoices, unless some machine has tried that already.
async fn bill(service: &Redsync) -> Result<String, Error> {
    let job = service.once_at(INVOICES, "TZ=UTC @monthly").at_most_once();
    let sending = async { Ok::<_, std::io::Error>(17) };
    Ok(match job.run(sending).await? {
        Some(Ok(count)) => format!("sent {count} invoices"),
        Some(Err(error)) => format!("the invoices failed: {error}"),
        None => match job.skip_reason().await? {
            Some(reason) => format!("skipped: {reason}"),
            None => "skipped, but due again".to_owned(),
        },
    })
}

/// These futures borrow their lock, so each task's `async move` block owns it.
fn spawn_tasks(service: &Redsync) -> JoinSet<Result<String, Error>> {
    let mut tasks = JoinSet::new();

    let account = service.mutex("lock:accounts:42").fenced();
    let charge = async |fence| format!("charged with fence {fence}");
    tasks.spawn(async move { account.run(charge).await });

    let election = service.election("lock:collector");
    let collect = async |_| "collected the debts".to_owned();
    tasks.spawn(async move { election.lead(collect).await });

    let reminders = service.once_at("lock:reminders", "* * * * * *");
    let sender = "billing@example.com".to_owned();
    tasks.spawn(async move {
        // A real service stops at SIGTERM.
        let stop = sleep(Duration::from_secs(2));
        reminders
            .repeat(stop, async |_| remind(&sender).await)
            .await?;
        Ok("stopped the reminders".to_owned())
    });
    tasks
}

async fn remind(sender: &str) -> std::io::Result<()> {
    println!("{sender} sends reminders");
    Ok(())
}
