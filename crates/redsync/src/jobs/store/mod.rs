//! Reads and writes what a job keeps on the nodes (protocol §12). All of it is stored as leases, because every kind
//! of node has those. The rest of the library sees only records, entries and orders.
//!
//! * `lease`: replaces one lease on one node.
//! * `records`: writes a run record to a majority, and removes it again.
//! * `scheduled` and `periodic`: the two kinds of run record, on one node.
//! * `replicas`: waits until the replicas have a record.
//! * `entries`: writes the registered schedule, and the status of each attempt.
//! * `order`: reads and writes the job's order.
//! * `snapshot`: reads everything about a scheduled job at once.

pub(super) mod entries;
mod lease;
pub(super) mod order;
pub(super) mod periodic;
pub(super) mod records;
pub(super) mod replicas;
pub(super) mod scheduled;
pub(super) mod snapshot;

use std::sync::Arc;
use std::time::Duration;

use self::order::StoredOrder;
use crate::engine::Engine;
use crate::engine::broadcast::Answers;
use crate::error::{Error, NodeError, Operation};
use crate::node::Uptime;
use crate::protocol::{LockName, OwnerLabel, Reading};

/// Access to the leases of one job.
#[derive(Clone, Debug)]
pub(crate) struct JobStore {
    pub(super) engine: Arc<Engine>,
    pub(super) job: LockName,
    /// Who writes.
    pub(super) owner: OwnerLabel,
    /// The timeout of one request.
    pub(super) timeout: Duration,
}

/// What one node has answered to the query of a call.
pub(super) struct NodeAnswer {
    pub(super) reading: Reading,
    pub(super) order: StoredOrder,
    /// An uptime that may be far too short, and so only causes a warning.
    pub(super) advisory_uptime: Uptime,
}

impl JobStore {
    /// Creates the access for the job list or an order, which have only the client's defaults.
    pub(super) fn for_operator(engine: &Arc<Engine>, job: &str) -> Result<Self, Error> {
        let job = LockName::new(job)?;
        engine.defaults.check_name(&job)?;
        Ok(Self {
            engine: Arc::clone(engine),
            job,
            owner: engine.defaults.owner.clone(),
            timeout: engine.defaults.query_timeout,
        })
    }

    /// Returns the first majority of `replies`. A slow minority delays nothing.
    async fn first_majority<T: Send + 'static>(
        &self,
        mut replies: Answers<T>,
    ) -> Result<Vec<T>, Error> {
        let (mut answers, mut errors) = (Vec::new(), Vec::new());
        while answers.len() < self.engine.quorum.majority() {
            match replies.next().await {
                Some((_, Ok(answer))) => answers.push(answer),
                Some((_, Err(error))) => errors.push(error),
                None => return Err(self.no_quorum(Operation::Inspect, errors)),
            }
        }
        self.engine.finish_soon(replies.finish());
        Ok(answers)
    }

    pub(super) fn no_quorum(&self, operation: Operation, errors: Vec<NodeError>) -> Error {
        (self.engine).no_quorum(Some(self.job.clone()), operation, errors)
    }
}
