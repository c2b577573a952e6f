//! Waits for password files that a sidecar or an agent has yet to write. It polls the files until a
//! majority of the nodes have theirs, or the time is up.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use redsync::node::redacted;
use redsync::redis::RedisNode;
use redsync_proto::Quorum;
use tokio::time::sleep;

use crate::report::Report;

/// Waits until a majority of `urls` have their files, or until `limit`. Returns how long that took.
pub(crate) async fn wait(urls: &[String], limit: Option<Duration>, report: &Report) -> Duration {
    let began = Instant::now();
    let mut waited = Duration::ZERO;
    let files: Vec<Vec<PathBuf>> = urls
        .iter()
        .map(|url| RedisNode::password_files(url))
        .collect();

    loop {
        let late = urls
            .iter()
            .zip(&files)
            .filter(|(_, files)| files.iter().any(is_missing));
        let late: Vec<String> = late.map(|(url, _)| redacted(url)).collect();
        let left = limit.map_or(POLL_INTERVAL, |limit| limit.saturating_sub(waited));
        if urls.len() - late.len() >= Quorum::majority_of(urls.len()) || left.is_zero() {
            return waited;
        }

        if waited.is_zero() {
            // Leave out the path, because it may be a password that was put there by mistake.
            let message = format!(
                "waiting for the password file of {}, which is missing or empty",
                late.join(", ")
            );
            // Without a limit, no error would ever show a mistyped path.
            if limit.is_some() {
                report.note("waiting", &message);
            } else {
                report.warning("waiting", &message);
            }
        }

        sleep(left.min(POLL_INTERVAL)).await;
        waited = began.elapsed();
    }
}

/// Returns true if the file is absent or empty. Waiting does not fix any other fault, and the lock
/// attempt reports it.
fn is_missing(path: &PathBuf) -> bool {
    match fs::metadata(path) {
        Ok(file) => file.is_file() && file.len() == 0,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
