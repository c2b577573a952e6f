//! Waits for the replicas of the nodes, for a job that runs at most once (protocol §12).
//!
//! A *probe* tests whether they keep up, before the record is written. It stores nothing that matters, so it may
//! take long, and may end at any point. A *confirmation* follows the write.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use super::JobStore;
use super::records::about_record;
use crate::error::{Error, NodeError, Operation};
use crate::node::fault::UNREPLICATED;
use crate::node::replica_wait::{REPLICATION_TIME, ReplicaWait};
use crate::node::{Node, NodeFault};
use crate::protocol::{Instant, LockName, Token};

/// The replicas have kept up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    pub(crate) ended: Instant,
    pub(crate) took: Duration,
}

impl JobStore {
    /// Waits until the replicas of a majority keep up, on the servers that will get the record `name`. The requests
    /// themselves may take `overhead`. Returns `None` if nodes fail for other reasons, which the next request deals
    /// with.
    ///
    /// # Errors
    ///
    /// If the replicas still lag at the `end`, or the client is shut down.
    pub(crate) async fn probe(
        &self,
        name: &LockName,
        end: Instant,
        overhead: Duration,
    ) -> Result<Option<Probe>, Error> {
        let engine = &self.engine;
        let began = engine.clock.now();
        loop {
            let limit = engine.time_until(Some(end));
            let timeout = limit.saturating_add(overhead + REPLICATION_TIME);
            let probed = tokio::select! {
                biased;
                probed = engine.timeout(timeout, self.probe_once(name, limit)) => probed,
                () = engine.wait_for_shutdown() => return Err(Error::ShutDown),
            };

            match probed {
                Some(Ok(())) => {
                    let ended = engine.clock.now();
                    let took = ended.saturating_since(began);
                    return Ok(Some(Probe { ended, took }));
                }
                Some(Err(error)) if lacks_replicas(&error) => {
                    engine.pause_before_retry(about_record(error), end).await?;
                }
                _ => return Ok(None),
            }
        }
    }

    /// Returns true if the replicas soon have what the nodes have now, such as the record `name`.
    pub(crate) async fn is_replicated(&self, name: &LockName) -> bool {
        let probing = self.probe_once(name, SHORTEST_PROBE);
        let probed = self.engine.timeout(SHORTEST_PROBE, probing).await;
        matches!(probed, Some(Ok(())))
    }

    async fn probe_once(&self, name: &LockName, limit: Duration) -> Result<(), Error> {
        let terms = ReplicaWait {
            limit,
            is_probe: true,
        };
        terms.scope(self.replicate_on_majority(name)).await
    }

    /// Not a broadcast, which would take the time of this wait for the node's latency.
    async fn replicate_on_majority(&self, name: &LockName) -> Result<(), Error> {
        let engine = &self.engine;
        let start = |index: usize| Some((index, engine.nodes[index].replicate(name)?));
        let mut waiting: Vec<_> = engine.all_nodes().filter_map(start).collect();
        let mut errors = Vec::new();

        poll_fn(|context| {
            waiting.retain_mut(|(index, answer)| {
                let polled = answer.as_mut().poll(context);
                let is_pending = polled.is_pending();
                if let Poll::Ready(Err(fault)) = polled {
                    errors.push(NodeError::failed(engine.node_name(*index), fault));
                }
                is_pending
            });

            let tolerated = engine.quorum.tolerated();
            if errors.len() > tolerated {
                let errors = std::mem::take(&mut errors);
                Poll::Ready(Err(self.no_quorum(Operation::Lock, errors)))
            } else if errors.len() + waiting.len() <= tolerated {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            }
        })
        .await
    }
}

/// Waits at most `limit` until the replicas of `node` have the record `name`.
///
/// SAFETY RULE (protocol §12): read the record again afterwards. The confirmation may come from a server that
/// has taken over without it, or with that of another try.
pub(crate) async fn confirm(
    node: &dyn Node,
    name: &LockName,
    token: &Token,
    limit: Duration,
) -> Result<(), NodeFault> {
    let Some(replicating) = node.replicate(name) else {
        return Ok(());
    };
    let terms = ReplicaWait {
        limit,
        is_probe: false,
    };
    terms.scope(replicating).await?;

    match node.inspect(name).await?.holder {
        Some(holder) if Token::is_form_of(holder.token(), token.as_str()) => Ok(()),
        _ => Err(NodeFault::refused(
            UNREPLICATED,
            "it has lost the run's record",
        )),
    }
}

pub(crate) fn lacks_replicas(error: &Error) -> bool {
    error.nodes().iter().any(|node| node.has_code(UNREPLICATED))
}

/// Even the shortest wait leaves the replicas this long, which is a round trip to any region. A probe
/// also counts for this long.
pub(crate) const SHORTEST_PROBE: Duration = Duration::from_millis(500);
