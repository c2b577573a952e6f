//! Waits for password files that a sidecar or an agent has yet to write.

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
    let (began, mut waited) = (Instant::now(), Duration::ZERO);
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
        let left = limit.map_or(POLL, |limit| limit.saturating_sub(waited));
        if urls.len() - late.len() >= Quorum::majority_of(urls.len()) || left.is_zero() {
            return waited;
        }
        if waited.is_zero() {
            // Leaves the path out, because a password may stand there by mistake.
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
        sleep(left.min(POLL)).await;
        waited = began.elapsed();
    }
}

/// Any other fault does not pass by itself, and the attempt reports it.
fn is_missing(path: &PathBuf) -> bool {
    match fs::metadata(path) {
        Ok(file) => file.is_file() && file.len() == 0,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

const POLL: Duration = Duration::from_millis(100);
