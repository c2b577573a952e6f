//! A conformance suite for the [`Node`] contract of redsync.
//!
//! redsync's own nodes pass it, and yours can be checked with it. A node that keeps every clause
//! is fit to store locks.
//!
//! ```
//! use std::sync::Arc;
//!
//! use redsync::node::MemoryNode;
//!
//! # #[tokio::main]
//! # async fn main() {
//! redsync_conformance::check(Arc::new(MemoryNode::new())).await.assert_ok();
//! # }
//! ```
//!
//! Each [`Clause`] is one claim, such as
//! `release_by_another_token_keeps_the_lease_and_names_the_holder`. The suite checks many clauses
//! at once, on locks with random names. So the store may have other users. The suite releases
//! every lease. Fence counters expire after a minute.
//!
//! The suite does not check what needs several nodes: two nodes have the same
//! [`identity`](Node::identity) exactly if they share a store.
//!
//! # Time
//!
//! Some clauses wait for leases to end by the node's clock. This clock must run in real time, and
//! the runtime's clock must not be paused. The suite allows for slow machines and clock drift:
//!
//! * A lease must not end before its expiry, counted from before the request, less 1 % and 2 ms. It
//!   must end within 5 s afterwards.
//! * A node may count the deadline of a place in whole seconds.
//! * A fence may differ from the node's clock by 2 s instead of the 1 s in the contract, because
//!   clocks can be set.
//!
//! The suite takes a few seconds, and longer if leases never end.
//!
//! # Pushes
//!
//! The suite registers many clients with the node. If an answer to `enter` contains a poll
//! interval, the node does not push, and the suite polls. If the node reports an interrupted
//! connection during a clause, the suite repeats the clause: waiters may have lost their places.
//!
//! A node whose [`offer`](Node::offer) returns `None` keeps the clauses about offers. A node that
//! does not push may also decline each offer.
//!
//! | file | idea |
//! |---|---|
//! | `clause` | a clause, and the list of all clauses |
//! | `claims` | the claims, one file for each part of the contract |
//! | `trial` | one check of a clause: its locks and tokens, and the expected answers |
//! | `report` | the result |

mod claims;
mod clause;
mod report;
mod trial;

use std::sync::Arc;

use futures_util::future::join_all;
use redsync::node::Node;

pub use self::clause::{Clause, clauses};
pub use self::report::{Failure, Report};

/// Checks `node` against every clause and reports all failures.
///
/// # Panics
///
/// Panics outside a tokio runtime with time enabled. A panic of the node becomes a failure in the
/// report.
///
/// # Cancel safety
///
/// Dropping the future ends the suite. It may leave leases under random names that begin with
/// `redsync-conformance:`. Most expire within minutes, one after the longest expiry that the node
/// grants.
pub async fn check(node: Arc<dyn Node>) -> Report {
    let clauses = clauses();
    let mut verdicts = vec![Ok(()); clauses.len()];
    let (mut first, mut last) = (Vec::new(), Vec::new());
    for (clause, verdict) in clauses.iter().zip(&mut verdicts) {
        let checking = clause.check(Arc::clone(&node));
        let group = if clause.drops_answers() {
            &mut last
        } else {
            &mut first
        };
        group.push(async move { *verdict = checking.await });
    }
    join_all(first).await;
    join_all(last).await;

    Report::new(
        node.to_string(),
        clauses.iter().map(|clause| clause.name).zip(verdicts),
    )
}
