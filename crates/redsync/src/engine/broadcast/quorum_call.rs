//! Counts the replies to one request as votes, and decides as soon as they allow it.
//!
//! A request succeeds when a majority has agreed. If it fails, the error depends on why the other nodes
//! have not. A node *refuses* if it has another holder or no lease ([`NodeError::is_answer`]). It *fails*
//! if it does not reply, or cannot vote yet. [`Count::result`] has the rule.

use std::mem::take;

use super::{Answers, NodeResult, Request};
use crate::error::{Error, NodeError, Operation};
use crate::protocol::{LockName, Quorum, Tally, Verdict};

impl<T> Answers<T> {
    /// Counts the replies as votes on `operation`. A node that gets no request votes "not held".
    pub(crate) fn quorum_call<H: OnReply<T>>(
        self,
        operation: Operation,
        on_reply: H,
    ) -> QuorumCall<T, H> {
        let mut count = Count::new(operation, self.engine.quorum);
        if self.requests.len() < self.engine.nodes.len() {
            for (index, node) in self.engine.nodes.iter().enumerate() {
                if !self.awaits(index) {
                    count.add(Err(NodeError::not_asked(node.to_string())));
                }
            }
        }

        QuorumCall {
            answers: self,
            on_reply,
            count,
        }
    }
}

/// A callback that takes a node's index and reply, records the reply, and returns the node's vote.
pub(crate) trait OnReply<T>:
    FnMut(usize, NodeResult<T>) -> NodeResult<()> + Send + 'static
{
}

impl<T, H: FnMut(usize, NodeResult<T>) -> NodeResult<()> + Send + 'static> OnReply<T> for H {}

/// How many replies a caller waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replies {
    /// As many as make the result certain.
    Enough,
    /// Until a majority has agreed, or a majority has refused. If neither happens, all replies, so that
    /// the error can say of each node why it does not count.
    MajorityOrAll,
    All,
}

/// A request that needs a majority.
pub(crate) struct QuorumCall<T, H> {
    answers: Answers<T>,
    on_reply: H,
    count: Count,
}

impl<T, H: OnReply<T>> QuorumCall<T, H> {
    /// Counts the next reply, and returns the index of its node, or `None` after the last reply.
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<usize> {
        let (index, returned) = self.answers.next().await?;
        self.count.add((self.on_reply)(index, returned));
        Some(index)
    }

    /// Counts the `wanted` replies. Cancel safe.
    pub(crate) async fn decide(&mut self, wanted: Replies) {
        while !self.is_decided(wanted) {
            self.next().await;
        }

        // Records the replies that have arrived already, so that they need no background task. Their
        // votes cannot change the result any more.
        while let Some((index, returned)) = self.answers.take_returned() {
            _ = (self.on_reply)(index, returned);
        }
    }

    /// Like [`decide`](Self::decide) with [`Replies::Enough`]. But if some nodes have refused, none has
    /// failed, and only much slower ones are left, it does not wait for those.
    pub(crate) async fn decide_among_fast_nodes(&mut self) {
        while !self.is_decided(Replies::Enough) {
            let Answers {
                engine, requests, ..
            } = &self.answers;
            let errors = &self.count.errors;
            let is_split = !errors.is_empty() && errors.iter().all(NodeError::is_answer);
            let is_straggler = |(index, request): &(usize, Request<T>)| {
                matches!(request, Request::Open(_)) && engine.is_straggler(*index)
            };
            if is_split && requests.iter().all(is_straggler) {
                return;
            }
            self.next().await;
        }
        self.decide(Replies::Enough).await;
    }

    /// Records replies until node `index` has answered or timed out.
    pub(crate) async fn wait_for_node(&mut self, index: usize) {
        while self.answers.awaits(index) {
            self.next().await;
        }
    }

    /// Waits for the remaining replies and records them. Cancel safe.
    pub(crate) async fn finish(&mut self) {
        while self.next().await.is_some() {}
    }

    pub(crate) fn is_decided(&self, wanted: Replies) -> bool {
        !self.is_open()
            || match wanted {
                Replies::Enough => self.count.is_decided(self.answers.requests.len()),
                Replies::MajorityOrAll => self.is_reached() || self.count.is_refused(),
                Replies::All => false,
            }
    }

    /// Returns true if some reply is outstanding.
    pub(crate) fn is_open(&self) -> bool {
        !self.answers.requests.is_empty()
    }

    /// Returns true if a majority has agreed.
    pub(crate) fn is_reached(&self) -> bool {
        self.count.verdict() == Verdict::Reached
    }

    /// Takes the result for the lock `name`; see [`Count::result`].
    pub(crate) fn result(&mut self, name: &LockName) -> Result<(), Error> {
        self.count.result(name)
    }
}

/// Counts the votes on one request and collects the errors.
pub(crate) struct Count {
    operation: Operation,
    tally: Tally,
    errors: Vec<NodeError>,
}

impl Count {
    pub(crate) const fn new(operation: Operation, quorum: Quorum) -> Self {
        Self {
            operation,
            tally: Tally::new(quorum),
            errors: Vec::new(),
        }
    }

    /// Counts one node's vote.
    pub(crate) fn add(&mut self, returned: Result<(), NodeError>) {
        match returned {
            Ok(()) => self.tally.agree(),
            Err(error) => {
                self.tally.decline();
                self.errors.push(error);
            }
        }
    }

    /// Returns the verdict of the votes so far.
    const fn verdict(&self) -> Verdict {
        self.tally.verdict()
    }

    /// Returns true if the `outstanding` replies can change neither the result nor, after a
    /// failure, the kind of error.
    fn is_decided(&self, outstanding: usize) -> bool {
        let tolerated = self.tally.quorum().tolerated();
        match self.tally.verdict() {
            Verdict::Reached => true,
            Verdict::Open => false,
            // The request has failed, so more replies can only change the kind of error. To acquire, that
            // is "no quorum" if the failures alone rule out a majority, and otherwise "taken".
            Verdict::OutOfReach => {
                let is_decisive = self.deciding_errors() > tolerated;
                let may_become_decisive = self.deciding_errors() + outstanding > tolerated;
                is_decisive || !may_become_decisive
            }
        }
    }

    /// Returns true if a majority has answered that it does not agree.
    fn is_refused(&self) -> bool {
        self.refusals() >= self.tally.quorum().majority()
    }

    /// Returns `Ok` if a majority agreed. Otherwise moves the nodes' errors into one error.
    pub(crate) fn result(&mut self, name: &LockName) -> Result<(), Error> {
        if self.verdict() == Verdict::Reached {
            return Ok(());
        }

        let is_decisive = self.deciding_errors() > self.tally.quorum().tolerated();
        let operation = self.operation;
        let total = self.tally.quorum().nodes();
        let nodes = take(&mut self.errors);
        let name = name.clone();

        Err(match operation {
            // So many nodes have failed that no majority could answer.
            Operation::Lock if is_decisive => Error::no_quorum(Some(name), operation, total, nodes),
            Operation::Lock => Error::taken(name, operation, nodes),
            // So many nodes lack the lease that it has no majority, whatever the others would answer.
            _ if is_decisive => Error::denied(name, operation, nodes),
            // It is unknown whether a majority has the lease.
            _ => Error::no_quorum(Some(name), operation, total, nodes),
        })
    }

    /// Counts the errors that decide the kind of failure if they alone rule out a majority: failures when
    /// acquiring, and refusals when extending or releasing.
    fn deciding_errors(&self) -> usize {
        let refusals = self.refusals();
        if self.operation == Operation::Lock {
            self.errors.len() - refusals
        } else {
            refusals
        }
    }

    fn refusals(&self) -> usize {
        self.errors.iter().filter(|error| error.is_answer()).count()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::{Holder, TimeLeft};

    enum Reply {
        Yes,
        Taken,
        Gone,
        Nothing,
    }

    fn failure(operation: Operation, replies: &[Reply]) -> Option<crate::error::ErrorKind> {
        let mut count = Count::new(operation, Quorum::of(replies.len()).unwrap());
        for reply in replies {
            let node = String::from("node");
            count.add(match reply {
                Reply::Yes => Ok(()),
                Reply::Taken => Err(NodeError::taken(
                    node,
                    Holder::new("other", TimeLeft::Unknown),
                )),
                Reply::Gone => Err(NodeError::not_held(node)),
                Reply::Nothing => Err(NodeError::timeout(0, node, Duration::from_secs(1))),
            });
        }
        count
            .result(&LockName::new("name").unwrap())
            .err()
            .map(|error| error.kind())
    }

    #[test]
    fn acquiring_returns_taken_if_a_majority_could_answer() {
        use crate::error::ErrorKind::{NoQuorum, Taken};
        assert_eq!(
            failure(Operation::Lock, &[Reply::Yes, Reply::Taken, Reply::Nothing]),
            Some(Taken)
        );
        assert_eq!(
            failure(
                Operation::Lock,
                &[Reply::Taken, Reply::Nothing, Reply::Nothing]
            ),
            Some(NoQuorum)
        );
        assert_eq!(
            failure(Operation::Lock, &[Reply::Yes, Reply::Taken]),
            Some(Taken)
        );
        assert_eq!(
            failure(Operation::Lock, &[Reply::Yes, Reply::Nothing]),
            Some(NoQuorum)
        );
        assert_eq!(
            failure(Operation::Lock, &[Reply::Yes, Reply::Yes, Reply::Taken]),
            None
        );
    }

    #[test]
    fn extending_and_releasing_return_expired_only_if_that_is_certain() {
        use crate::error::ErrorKind::{AlreadyExpired, NoQuorum, Taken};
        assert_eq!(
            failure(
                Operation::Unlock,
                &[Reply::Yes, Reply::Gone, Reply::Nothing]
            ),
            Some(NoQuorum)
        );
        assert_eq!(
            failure(
                Operation::Unlock,
                &[Reply::Nothing, Reply::Gone, Reply::Gone]
            ),
            Some(AlreadyExpired)
        );
        assert_eq!(
            failure(Operation::Extend, &[Reply::Yes, Reply::Gone, Reply::Gone]),
            Some(AlreadyExpired)
        );
        assert_eq!(
            failure(Operation::Extend, &[Reply::Taken, Reply::Gone, Reply::Yes]),
            Some(Taken)
        );
        assert_eq!(
            failure(
                Operation::Extend,
                &[Reply::Nothing, Reply::Nothing, Reply::Yes]
            ),
            Some(NoQuorum)
        );
    }

    #[test]
    fn a_count_is_decided_once_the_kind_of_failure_is_certain() {
        let mut count = Count::new(Operation::Lock, Quorum::of(5).unwrap());
        let silent = || NodeError::timeout(0, "node".into(), Duration::ZERO);
        count.add(Err(silent()));
        count.add(Err(silent()));
        count.add(Err(NodeError::taken(
            "node".into(),
            Holder::new("other", TimeLeft::Unknown),
        )));
        // No majority can grant any more. If one more node fails, no majority could answer either.
        assert_eq!(count.verdict(), Verdict::OutOfReach);
        assert!(!count.is_decided(2));
        count.add(Err(silent()));
        assert!(count.is_decided(1));
    }
}
