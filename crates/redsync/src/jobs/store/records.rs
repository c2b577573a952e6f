//! Writes a run record to a majority of the nodes, and removes it again if its work never begins (protocol §12).

use std::sync::Arc;
use std::time::Duration;

use super::lease::{ALWAYS, WriteCheck};
use super::{JobStore, periodic, scheduled};
use crate::engine::broadcast::uptime_if;
use crate::engine::patience::Patience;
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::node::{Claim, Node, NodeFault, Succession, Uptime};
use crate::protocol::{LockName, Order, Run, Token, token_id};

/// A run record on its way to the nodes.
#[derive(Clone)]
pub(crate) struct NewRecord {
    pub(crate) job: LockName,
    pub(crate) run: Run,
    pub(crate) at_most_once: bool,
    /// True if the work starts only after this write.
    pub(crate) precedes_work: bool,
    /// Its token. The name and the expiry depend on the node, and are set for each write.
    pub(crate) claim: Claim,
    /// How long ago its run began.
    pub(crate) ago: Duration,
    /// Says which of the nodes' records are void.
    pub(crate) order: Order,
}

impl NewRecord {
    /// Writes it to one node, and returns its name there.
    pub(crate) async fn write_to(
        self,
        node: &dyn Node,
        check: Option<WriteCheck<'_>>,
    ) -> Result<LockName, NodeFault> {
        let check = check.unwrap_or(ALWAYS);
        match self.run {
            Run::Periodic(period) => periodic::write(node, period, self, check).await,
            Run::Scheduled(time) => scheduled::write(node, time, self, check).await,
        }
    }
}

/// A node that may have a record, and the record's name there.
pub(crate) type SentRecord = (Arc<dyn Node>, LockName);

impl JobStore {
    /// Calls `write_to` for each node, and waits until a majority has returned the record's name.
    pub(crate) async fn write_record<W>(
        &self,
        timeout: Duration,
        patience: Option<Patience>,
        write_to: impl Fn(Arc<dyn Node>) -> W,
    ) -> Result<(), Error>
    where
        W: Future<Output = Result<LockName, NodeFault>> + Send + 'static,
    {
        let answers = self.engine.ask_all(RequestKind::Acquire, timeout, |node| {
            let writing = write_to(Arc::clone(&node));
            async move { uptime_if(node.may_fail_over(), &*node, &writing.await?).await }
        });

        let engine = Arc::clone(&self.engine);
        // SAFETY RULE (protocol §12): a write does not count during a failover, while another server may answer
        // for the node without the record.
        let vote = move |index: usize, result| {
            let wait = match result? {
                Uptime::Unbroken | Uptime::AtLeast(_) => return Ok(()),
                Uptime::Contested(left) => Some(left),
                Uptime::Unknown => None,
            };
            Err(NodeError::withheld(engine.node_name(index), wait))
        };
        let answers = answers.with_patience(patience);
        let written = self.engine.await_majority(&self.job, answers, vote).await;
        written.map_err(about_record)
    }

    /// Queues the removal of a record right behind its write, which was `sent` `age` ago. A server that hangs then
    /// applies both, even if this process has ended.
    pub(crate) fn recall_record(sent: &[SentRecord], token: &Token, age: Duration) {
        for (node, name) in sent {
            node.recall(name, token, Succession::HandOver, age);
        }
    }

    /// Removes the record with `token` wherever it was `sent`. Fails unless each of these nodes confirms that.
    pub(crate) async fn remove_record(
        &self,
        sent: &[SentRecord],
        token: &Token,
        timeout: Duration,
    ) -> Result<(), Error> {
        let engine = &self.engine;
        let names_on = |node: &Arc<dyn Node>| -> Vec<LockName> {
            let on_node = sent.iter().filter(|(other, _)| Arc::ptr_eq(other, node));
            on_node.map(|(_, name)| name.clone()).collect()
        };
        let has_names = |index: &usize| !names_on(&engine.nodes[*index]).is_empty();

        let nodes = engine.all_nodes().filter(has_names);
        let mut answers = engine.broadcast(RequestKind::Release, nodes, timeout, |node| {
            let (names, token) = (names_on(&node), token.clone());
            async move {
                for name in names {
                    node.release(&name, &token, Succession::HandOver).await?;
                }
                Ok(())
            }
        });

        let mut errors = Vec::new();
        while let Some((_, result)) = answers.next().await {
            errors.extend(result.err());
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(about_record(self.no_quorum(Operation::Lock, errors)))
    }

    /// Returns true if, on a majority, the job's lock is free and the record with this `name` and `id` is still
    /// there. Its run has then ended, so nobody will remove it.
    pub(crate) async fn has_ended(&self, name: &LockName, id: u32, timeout: Duration) -> bool {
        let mut replies = self.engine.ask_all(RequestKind::Look, timeout, |node| {
            let (job, name) = (self.job.clone(), name.clone());
            async move {
                let is_free = node.inspect(&job).await?.holder.is_none();
                let record = node.inspect(&name).await?.holder;
                Ok(is_free && record.is_some_and(|record| token_id(record.token()) == id))
            }
        });

        let mut missing = self.engine.quorum.majority();
        while missing > 0 {
            match replies.next().await {
                Some((_, Ok(true))) => missing -= 1,
                Some(_) => {}
                None => return false,
            }
        }
        self.engine.finish_soon(replies.finish());
        true
    }
}

/// Returns the fault of a write that precedes the work, if it finds another record of its run.
///
/// SAFETY RULE (protocol §12): it neither uses nor replaces that. Its caller may yet withdraw it, or may have done
/// the job after a forced unlock.
pub(super) fn recorded_by_another() -> NodeFault {
    NodeFault::refused("TAKEN", "another caller has just recorded this run")
}

/// Makes `error` say that it is about a run's record, and not about the job's lock.
pub(crate) fn about_record(mut error: Error) -> Error {
    if let Error::NoQuorum {
        is_about_record, ..
    } = &mut error
    {
        *is_about_record = true;
    }
    error
}
