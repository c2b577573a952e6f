//! Reads who holds each of several locks, with one request to each node. Unlike `inspect`, it
//! returns as soon as a majority agrees on each lock.

use std::sync::Arc;
use std::time::Duration;

use crate::admin::inspect::LockState;
use crate::engine::Engine;
use crate::error::NodeError;
use crate::events::RequestKind;
use crate::node::{Holder, Node, NodeFault};

use crate::protocol::LockName;
use crate::sync::{Mutex, join_all};

/// The states of some locks, in the order of their names, and why nodes have not answered.
pub(crate) struct Reading {
    pub(crate) states: Vec<LockState>,
    pub(crate) errors: Vec<NodeError>,
}

impl Engine {
    /// Reads the states of `names`, which belong to one semaphore, for `timeout` at most.
    pub(crate) async fn read_states(
        self: &Arc<Self>,
        names: Vec<LockName>,
        timeout: Duration,
    ) -> Reading {
        let names: Arc<[LockName]> = names.into();
        let answers = Arc::new(Mutex::new(vec![Vec::new(); names.len()]));
        let mut replies = self.ask_all(RequestKind::Look, timeout, |node| {
            let (names, answers) = (Arc::clone(&names), Arc::clone(&answers));
            async move { read_holders(&*node, &names, &answers).await }
        });

        let mut reading = Reading {
            states: vec![LockState::Unknown; names.len()],
            errors: Vec::new(),
        };
        let is_open =
            |state: &LockState| matches!(state, LockState::Contended | LockState::Unknown);
        while reading.states.iter().any(is_open)
            && let Some((_, answer)) = replies.next().await
        {
            reading.errors.extend(answer.err());
            for (state, holders) in reading.states.iter_mut().zip(&*answers.lock()) {
                let holders: Vec<_> = holders.iter().map(Option::as_ref).collect();
                *state = LockState::from_answers(self.quorum, &holders);
            }
        }

        self.finish_soon(replies.finish());
        reading
    }
}

/// Adds the node's holder of each name to the `answers` for that name. If the node needs a request
/// for each, those that it answers in time count.
async fn read_holders(
    node: &dyn Node,
    names: &[LockName],
    answers: &Mutex<Vec<Vec<Option<Holder>>>>,
) -> Result<(), NodeFault> {
    if let Some(reply) = node.holders(names)
        && let Ok(holders) = reply.await
        && holders.len() == names.len()
    {
        for (answers, holder) in answers.lock().iter_mut().zip(holders) {
            answers.push(holder);
        }
        return Ok(());
    }

    let inspect = |at: usize| async move {
        let look = node.inspect(&names[at]).await?;
        answers.lock()[at].push(look.holder);
        Ok(())
    };
    join_all((0..names.len()).map(inspect))
        .await
        .into_iter()
        .collect()
}
