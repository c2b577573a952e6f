//! Sends one request to several nodes at once, and decides as soon as the replies allow it.
//!
//! [`Answers`] yields each node's reply or timeout as it arrives, and a [`QuorumCall`] counts the
//! replies as votes. Neither borrows anything, so a background task can wait for the slow nodes
//! after the caller has its result.

use std::future::poll_fn;
use std::mem::{replace, take};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::engine::Engine;
use crate::engine::patience::{Patience, TimedOut};
use crate::engine::request_timer::RequestTimer;
use crate::error::{Error, NodeError, Operation};
use crate::events::{self, RequestKind};
use crate::node::overdue::Overdue;
use crate::node::{Answer, Look, Node, NodeFault, Remedy, Uptime};
use crate::protocol::{Instant, LockName, Quorum, Tally, Verdict};
use crate::runtime::cold::Cold;

/// The result of one node.
pub(crate) type NodeResult<T> = Result<T, NodeError>;

impl Engine {
    /// Prepares a request to the nodes with the indexes `voters`. The `timeout` runs from now, but
    /// nothing is sent until the first reply is awaited.
    pub(crate) fn broadcast<T, F: Future<Output = Result<T, NodeFault>> + Send + 'static>(
        self: &Arc<Self>,
        kind: RequestKind,
        voters: impl IntoIterator<Item = usize>,
        timeout: Duration,
        send: impl Fn(Arc<dyn Node>) -> F,
    ) -> Answers<T> {
        let started = self.clock.now();
        let prepare = |index| {
            let reply = send(Arc::clone(&self.nodes[index]));
            (index, Request::Open(Box::pin(reply)))
        };
        let requests = voters.into_iter().map(prepare).collect();

        Answers {
            engine: Arc::clone(self),
            requests,
            kind,
            started,
            timeout,
            timer: RequestTimer::default(),
            may_be_denied: false,
            may_reuse_handshake: false,
            at_timeout: AtTimeout::Drop,
        }
    }

    /// Prepares such a request to all nodes.
    #[inline]
    pub(crate) fn ask_all<T, F: Future<Output = Result<T, NodeFault>> + Send + 'static>(
        self: &Arc<Self>,
        kind: RequestKind,
        timeout: Duration,
        send: impl Fn(Arc<dyn Node>) -> F,
    ) -> Answers<T> {
        self.broadcast(kind, self.all_nodes(), timeout, send)
    }

    /// Prepares a request that inspects the lock `name`.
    pub(crate) fn inspect(
        self: &Arc<Self>,
        name: &LockName,
        voters: impl IntoIterator<Item = usize>,
        timeout: Duration,
    ) -> Answers<Look> {
        self.broadcast(RequestKind::Look, voters, timeout, |node| {
            let name = name.clone();
            async move { node.inspect(&name).await }
        })
    }
}

/// Reads how long `node` has kept its leases. Sends nothing unless `matters` is set.
///
/// SAFETY RULE (protocol §10): call this after the reply that depends on it. A restart in between
/// then only lowers the uptime.
pub(crate) async fn uptime_if(
    matters: bool,
    node: &dyn Node,
    name: &LockName,
) -> Result<Uptime, NodeFault> {
    if matters {
        node.uptime(name).await.map_err(NodeFault::perhaps_applied)
    } else {
        Ok(Uptime::Unbroken)
    }
}

/// The replies of several nodes to one request, in the order of their arrival.
pub(crate) struct Answers<T> {
    engine: Arc<Engine>,
    /// The requests whose replies the caller has not taken yet, with the index of each node.
    requests: Vec<(usize, Request<T>)>,
    kind: RequestKind,
    started: Instant,
    timeout: Duration,
    timer: RequestTimer,
    may_be_denied: bool,
    may_reuse_handshake: bool,
    at_timeout: AtTimeout<T>,
}

/// What becomes of a request that reaches its timeout.
enum AtTimeout<T> {
    Drop,
    /// The function is [`Engine::wait_longer`]. It is named only where it is needed, so that it is
    /// not compiled for each kind of reply.
    WaitLonger(Patience, WaitLonger<T>),
    PassOn(Box<dyn Fn(TimedOut<T>) + Send + Sync>),
}

type WaitLonger<T> =
    fn(&Arc<Engine>, TimedOut<T>, RequestKind, Patience) -> Option<Cold<'static, NodeResult<T>>>;

enum Request<T> {
    Open(Answer<'static, T>),
    /// A patient request after its timeout.
    Overdue(Cold<'static, NodeResult<T>>),
    Returned(NodeResult<T>),
}

impl<T> Answers<T> {
    /// Marks a request for which users need no permission. The metrics then do not count a denial
    /// as a node error.
    pub(crate) const fn may_be_denied(mut self) -> Self {
        self.may_be_denied = true;
        self
    }

    /// Marks a request that a node may answer from its handshake. Such a reply counts as being as slow
    /// as that was, or a distant node would seem near.
    pub(crate) const fn may_reuse_handshake(mut self) -> Self {
        self.may_reuse_handshake = true;
        self
    }

    /// Gives up at once after a stall that lasts until `end`.
    pub(super) const fn too_late_at(mut self, end: Instant) -> Self {
        self.timer.too_late_at = Some(end);
        self
    }

    /// With a `patience`, lets the request outlast its timeout on late nodes.
    #[inline]
    pub(crate) fn with_patience(mut self, patience: Option<Patience>) -> Self
    where
        T: Send + 'static,
    {
        if let Some(patience) = patience {
            self.at_timeout = AtTimeout::WaitLonger(patience, Engine::wait_longer);
        }
        self
    }

    /// Passes each request that times out to `take`, instead of dropping it.
    pub(super) fn pass_on_timeouts(
        mut self,
        take: impl Fn(TimedOut<T>) + Send + Sync + 'static,
    ) -> Self {
        self.at_timeout = AtTimeout::PassOn(Box::new(take));
        self
    }

    /// Returns the next reply with the index of its node. At the deadline, returns a
    /// [`Timeout`](NodeError::Timeout) for each remaining node. Returns `None` after the last node.
    ///
    /// Cancel safe: no reply is lost.
    pub(crate) fn next(&mut self) -> impl Future<Output = Option<(usize, NodeResult<T>)>> {
        poll_fn(|context| self.poll_next(context))
    }

    /// Waits for the remaining replies and discards them. A dropped request would count as
    /// unanswered, which may get its connection closed.
    pub(crate) async fn finish(mut self) {
        while self.next().await.is_some() {}
    }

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

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<(usize, NodeResult<T>)>> {
        if let Some(returned) = self.take_returned() {
            return Poll::Ready(Some(returned));
        }

        // Polls every request, so the first poll sends all of them before any reply is counted.
        let (mut is_waiting, mut has_open) = (!self.requests.is_empty(), false);
        for at in 0..self.requests.len() {
            let (index, request) = &mut self.requests[at];
            let reply = match request {
                Request::Open(reply) => {
                    let Poll::Ready(reply) = reply.as_mut().poll(context) else {
                        has_open = true;
                        continue;
                    };
                    reply.map_err(|source| NodeError::failed(self.engine.node_name(*index), source))
                }
                Request::Overdue(reply) => match reply.as_mut().poll(context) {
                    Poll::Ready(reply) => reply,
                    Poll::Pending => continue,
                },
                Request::Returned(_) => continue,
            };
            self.record(at, reply);
            is_waiting = false;
        }
        if !is_waiting {
            return Poll::Ready(self.take_returned());
        }
        if !has_open {
            return Poll::Pending;
        }

        let deadline = self.started + self.timeout;
        ready!(self.timer.poll(&*self.engine.clock, deadline, context));
        self.time_out();
        self.poll_next(context)
    }

    /// Stores the outcome of the request at this position.
    #[inline(always)]
    fn record(&mut self, at: usize, reply: NodeResult<T>) {
        let (engine, (index, request)) = (&self.engine, &mut self.requests[at]);
        let mut took = engine.clock.now().saturating_since(self.started);
        if self.may_reuse_handshake {
            took = took.max(engine.latencies[*index].round_trip());
        }
        match (&reply, &request) {
            (Ok(_), Request::Open(_)) => {
                engine.record_reply(*index, self.started, took, self.timeout);
            }
            _ => engine.record_failure(*index),
        }

        let counts =
            |error: &&NodeError| !self.may_be_denied || error.remedy() != Some(Remedy::Access);
        let error = reply.as_ref().err().filter(counts);
        events::answered(&*engine.nodes[*index], self.kind, took, error);
        *request = Request::Returned(reply);
    }

    /// Handles the deadline, at which all remaining requests are open.
    #[cold]
    fn time_out(&mut self) {
        for at in 0..self.requests.len() {
            let (index, request) = &mut self.requests[at];
            let error = NodeError::timeout(*index, self.engine.node_name(*index), self.timeout);
            let Request::Open(reply) = replace(request, Request::Returned(Err(error.clone())))
            else {
                continue;
            };

            let timed_out = TimedOut {
                index: *index,
                sent: self.started,
                reply,
            };
            let (rest, report) = Overdue::with_report(|| match &self.at_timeout {
                AtTimeout::Drop => {
                    drop(timed_out);
                    None
                }
                AtTimeout::PassOn(take) => {
                    take(timed_out);
                    None
                }
                AtTimeout::WaitLonger(patience, wait_longer) => {
                    wait_longer(&self.engine, timed_out, self.kind, *patience)
                }
            });
            match rest {
                Some(rest) => *request = Request::Overdue(rest),
                None => self.record(at, Err(error.explained_by(report))),
            }
        }
    }

    fn awaits(&self, index: usize) -> bool {
        self.requests.iter().any(|(other, _)| *other == index)
    }

    /// Takes a reply that has already arrived.
    fn take_returned(&mut self) -> Option<(usize, NodeResult<T>)> {
        let at = self
            .requests
            .iter()
            .position(|(_, request)| matches!(request, Request::Returned(_)))?;

        match self.requests.remove(at) {
            (index, Request::Returned(returned)) => Some((index, returned)),
            (_, Request::Open(_) | Request::Overdue(_)) => None,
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
    /// Those of a majority that agrees or refuses. Otherwise all, so that the error says of each
    /// node why it does not count.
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

        // Records the replies that have arrived already, so that they need no background task.
        while let Some((index, returned)) = self.answers.take_returned() {
            _ = (self.on_reply)(index, returned);
        }
    }

    /// Like [`decide`](Self::decide) with [`Replies::Enough`], but does not wait for slow nodes to
    /// settle a split vote.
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
            Verdict::OutOfReach => {
                self.deciding_errors() > tolerated
                    || self.deciding_errors() + outstanding <= tolerated
            }
        }
    }

    /// Returns true if a majority has answered that it does not agree.
    fn is_refused(&self) -> bool {
        let refusals = self.errors.iter().filter(|error| error.is_answer());
        refusals.count() >= self.tally.quorum().majority()
    }

    /// Returns `Ok` if a majority agreed. Otherwise moves the nodes' errors into one error.
    ///
    /// Acquiring returns "no quorum" if so many nodes failed that no majority could answer, else
    /// "taken". Extending and releasing return "taken" or "expired" if so many nodes deny the lease
    /// that it has no majority, whatever the silent nodes would answer. Otherwise they return "no
    /// quorum", because the state is unknown.
    pub(crate) fn result(&mut self, name: &LockName) -> Result<(), Error> {
        if self.verdict() == Verdict::Reached {
            return Ok(());
        }

        let is_decisive = self.deciding_errors() > self.tally.quorum().tolerated();
        let operation = self.operation;
        let total = self.tally.quorum().nodes();
        let nodes = take(&mut self.errors);
        let name = name.clone();

        Err(match (operation, is_decisive) {
            (Operation::Lock, false) => Error::taken(name, operation, nodes),
            (Operation::Lock, true) | (_, false) => {
                Error::no_quorum(Some(name), operation, total, nodes)
            }
            (_, true) => Error::denied(name, operation, nodes),
        })
    }

    /// Counts the errors that decide the kind of failure: failed nodes when acquiring, denials when
    /// extending or releasing.
    fn deciding_errors(&self) -> usize {
        let is_lock = self.operation == Operation::Lock;
        self.errors
            .iter()
            .filter(|error| error.is_answer() != is_lock)
            .count()
    }
}

#[cfg(test)]
mod tests {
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
