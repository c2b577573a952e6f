//! Redlock on three servers, as with Go's redsync: lock, extend, unlock, and handle the errors.
//!
//! ```sh
//! cargo run --example redlock    # on three nodes in memory
//! cargo run --example redlock -- redis://127.0.0.1:7001 redis://127.0.0.1:7002 redis://127.0.0.1:7003
//! ```

use std::process::ExitCode;
use std::time::Duration;

use redsync::node::MemoryNode;
use redsync::{Error, NodeError, Redsync, Wait};

#[tokio::main]
async fn main() -> ExitCode {
    let urls: Vec<String> = std::env::args().skip(1).collect();
    match charge(&urls).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}", explain(&error));
            ExitCode::FAILURE
        }
    }
}

pub(crate) async fn charge(urls: &[String]) -> Result<(), Error> {
    let locks = if urls.is_empty() {
        Redsync::new([MemoryNode::new(), MemoryNode::new(), MemoryNode::new()])?
    } else {
        Redsync::connect(urls).await?
    };

    let mutex = locks
        .mutex("lock:orders:42")
        // Go's SetExpiry.
        .expiry(Duration::from_secs(8))
        // SetTries and SetRetryDelay. For SetRetryDelayFunc, there is `retry_delay_fn`.
        .wait(Wait::tries(3).retry_delay(Duration::from_millis(500)))
        // SetDriftFactor.
        .drift_factor(0.01);

    println!("locking; on servers that have just started, this takes about one expiry");
    // Keep the guard: dropping it releases the lock.
    let guard = mutex.lock().await?;
    println!("locked for {:.1?}", guard.remaining());

    // `run` cancels the work if the lock is lost.
    guard.run(async { println!("charged order 42") }).await?;

    // This is optional, because the guard renews its lock in the background.
    guard.extend().await?;
    println!("extended");

    guard.unlock().await?;
    println!("unlocked");
    Ok(())
}

/// Says what went wrong, with a line for each node that did not agree.
pub(crate) fn explain(error: &Error) -> String {
    let mut lines = vec![match error {
        Error::Taken { .. } => "someone else holds the lock".to_owned(),
        Error::NoQuorum { .. } => "too few servers voted".to_owned(),
        Error::Lost(_) | Error::AlreadyExpired { .. } => format!("check the order: {error}"),
        _ => error.to_string(),
    }];

    for answer in error.nodes() {
        let what = match answer {
            NodeError::Taken { .. } => "held by someone else".to_owned(),
            NodeError::Withheld { .. } => {
                "may have just started, so its vote does not count".to_owned()
            }
            NodeError::Timeout { after, .. } => format!("no answer within {after:?}"),
            NodeError::Failed { source, .. } => source.to_string(),
            _ => answer.to_string(),
        };
        lines.push(format!("  {}: {what}", answer.node()));
    }
    lines.join("\n")
}
