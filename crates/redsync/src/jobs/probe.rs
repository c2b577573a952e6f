//! Tests whether the replicas keep up, before a job that runs at most once writes its record (protocol §12).
//!
//! A probe stores nothing that matters. So it may take long, and may end at any point.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use super::recording::about_record;
use super::run_records::{Due, Rule, RunRecords};
use crate::error::{Error, NodeError, Operation};
use crate::node::fault::UNREPLICATED;
use crate::node::replica_wait::{REPLICATION_TIME, ReplicaWait};
use crate::protocol::{Instant, LockName, ScheduledTime};

/// The replicas have kept up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) ended: Instant,
    pub(super) took: Duration,
}

impl RunRecords {
    /// Returns until when a caller that arrived at `arrival` waits for replicas: to the end of its wait,
    /// or without a limit for one expiry.
    pub(super) fn end_for_replicas(&self, arrival: Instant) -> Instant {
        let end = self.config.options().wait.end(arrival);
        end.unwrap_or_else(|| self.engine.clock.now() + self.expiry())
    }

    /// Returns how long replicas get even after that end.
    pub(super) fn least_for_replicas(&self) -> Duration {
        let wait = &self.config.options().wait;
        if wait.is_deadline() {
            SHORTEST_PROBE
        } else {
            REPLICATION_TIME
        }
    }

    /// Waits until the replicas of a majority keep up, on the servers that will get the record of the run
    /// that is `due`. Returns `None` if nodes fail for other reasons, which the next request deals with.
    ///
    /// # Errors
    ///
    /// If the replicas still lag at the `end`, or the client is shut down.
    pub(super) async fn probe(&self, due: &Due, end: Instant) -> Result<Option<Probe>, Error> {
        let (engine, name) = (&self.engine, self.name_of_record(due)?);
        let began = engine.clock.now();
        let end = end.max(began + self.least_for_replicas());

        loop {
            let limit = engine.time_until(Some(end));
            let terms = ReplicaWait {
                limit,
                is_probe: true,
            };
            let probing = terms.scope(self.replicate_on_majority(&name));
            let timeout = limit.saturating_add(self.timeout() + REPLICATION_TIME);
            let probed = tokio::select! {
                biased;
                probed = engine.timeout(timeout, probing) => probed,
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
    pub(super) async fn is_replicated(&self, name: &LockName) -> bool {
        let terms = ReplicaWait {
            limit: SHORTEST_PROBE,
            is_probe: true,
        };
        let probing = terms.scope(self.replicate_on_majority(name));
        let probed = self.engine.timeout(SHORTEST_PROBE, probing).await;
        matches!(probed, Some(Ok(())))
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
                let (job, errors) = (Some(self.job.clone()), std::mem::take(&mut errors));
                Poll::Ready(Err(engine.no_quorum(job, Operation::Lock, errors)))
            } else if errors.len() + waiting.len() <= tolerated {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// In a cluster, the name decides which server gets the record.
    fn name_of_record(&self, due: &Due) -> Result<LockName, Error> {
        Ok(match self.rule {
            Rule::Period(period) => {
                let micros = u64::try_from(due.time.as_micros()).unwrap_or(u64::MAX);
                period.mark_of(&self.job, period.number_at(micros))?
            }
            Rule::Time(_) => ScheduledTime::names(&self.job)?[due.place].clone(),
        })
    }
}

pub(super) fn lacks_replicas(error: &Error) -> bool {
    error.nodes().iter().any(|node| node.has_code(UNREPLICATED))
}

/// Even the shortest wait leaves the replicas this long, which is a round trip to any region. A probe
/// also counts for this long.
pub(super) const SHORTEST_PROBE: Duration = Duration::from_millis(500);
