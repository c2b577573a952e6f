//! Shared by the tests of `redsync::go`.

use redsync::clock::TokioClock;
use redsync::go::{Error, NodeError, Redsync};

use super::scripted::Scripted;

/// Returns `count` nodes and their client, which follow tokio's paused time.
pub(crate) fn scripted_client(count: usize) -> (Vec<Scripted>, Redsync) {
    let (nodes, client) = scripted_nodes_and_client(count);
    (nodes, client.into())
}

/// The same, with the client that has the library's own interface.
pub(crate) fn scripted_nodes_and_client(count: usize) -> (Vec<Scripted>, redsync::Redsync) {
    let clock = TokioClock::new();
    let nodes: Vec<_> = (0..count)
        .map(|_| Scripted::with_clock(clock.clone()))
        .collect();
    let builder = redsync::Redsync::builder()
        .clock(clock)
        .restart_guard(false);
    (nodes.clone(), builder.nodes(nodes).build().unwrap())
}

/// Returns a result in short: `ok`, `taken`, `other`, or the entries of `NoQuorum`, such as
/// `0 refused, 2 failed`.
pub(crate) fn outcome(result: Result<(), Error>) -> String {
    let entry = |entry: NodeError| match entry {
        NodeError::NodeTaken { node } => format!("{node} refused"),
        NodeError::RedisError { node, .. } => format!("{node} failed"),
    };
    match result {
        Ok(()) => "ok".into(),
        Err(Error::Taken) => "taken".into(),
        Err(Error::NoQuorum(entries)) => entries
            .into_iter()
            .map(entry)
            .collect::<Vec<_>>()
            .join(", "),
        Err(_) => "other".into(),
    }
}
