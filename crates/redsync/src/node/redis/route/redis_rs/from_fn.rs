//! Keeps one connection that a function of the program has returned, and calls the function again
//! when that connection is unfit.
//!
//! A task makes the call, so a cancelled command does not cancel it. Commands wait in the task's
//! channel, and the task sends them in their order before any other command can use the connection.

use std::future::ready;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{RedisResult, Value};
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::{request, to_answer};
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::{Answer, CONNECT_TIMEOUT, NodeFault};
use crate::runtime::cold;
use crate::sync::Mutex;

/// The program's function, and the connection that it has returned last.
pub(super) struct FromFn<C> {
    connect: Box<dyn Fn() -> Answer<'static, C> + Send + Sync>,
    state: Mutex<State<C>>,
    /// How many connections the function has returned.
    connections: AtomicU64,
}

struct State<C> {
    phase: Phase<C>,
    /// When the last call of the function began, or will begin.
    called_at: Option<Instant>,
}

enum Phase<C> {
    Idle,
    Calling(mpsc::UnboundedSender<QueuedRequest>),
    Up(Arc<Watched<C>>),
    Down(NodeFault),
}

/// A request that waits for the next connection.
struct QueuedRequest {
    /// `None` if it has nothing to send.
    command: Option<Command>,
    sent: oneshot::Sender<Answer<'static, Reply>>,
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> FromFn<C> {
    pub(super) fn new(connect: impl Fn() -> Answer<'static, C> + Send + Sync + 'static) -> Self {
        Self {
            connect: Box::new(connect),
            state: Mutex::new(State {
                phase: Phase::Idle,
                called_at: None,
            }),
            connections: AtomicU64::new(0),
        }
    }

    /// Sends `command` once, on the current connection or on the next.
    pub(super) async fn send(self: &Arc<Self>, command: Command) -> Result<Reply, NodeFault> {
        self.enqueue(Some(command)).await
    }

    /// Returns a future that waits for a connection, unless there is one. A call that has taken longer
    /// than a connection should, as with an exhausted pool, is not worth waiting for.
    pub(super) fn connecting(self: &Arc<Self>) -> Option<Answer<'_, ()>> {
        let state = self.state.lock();
        let limit = match &state.phase {
            Phase::Up(connection) if connection.is_fit() => return None,
            Phase::Calling(_) => CONNECT_TIMEOUT.saturating_sub(state.since_call()),
            Phase::Idle | Phase::Up(_) | Phase::Down(_) => CONNECT_TIMEOUT,
        };
        Some(Box::pin(async move {
            match timeout(limit, self.enqueue(None)).await {
                Ok(connected) => connected.map(drop),
                Err(_) => Err(no_connection_within(CONNECT_TIMEOUT)),
            }
        }))
    }

    /// Returns how often the connection has been replaced.
    pub(super) fn replacements(&self) -> u64 {
        self.connections.load(Relaxed).saturating_sub(1)
    }

    fn enqueue(self: &Arc<Self>, command: Option<Command>) -> Answer<'static, Reply> {
        let mut state = self.state.lock();
        let requests = match &state.phase {
            Phase::Up(connection) if connection.is_fit() => return connection.send(command),
            Phase::Down(fault) if state.since_call() < CALL_INTERVAL => {
                return Box::pin(ready(Err(fault.clone())));
            }
            // Otherwise the function has panicked, or the task's runtime has ended or stalled.
            Phase::Calling(requests) if !requests.is_closed() && state.since_call() < STALLED => {
                requests.clone()
            }
            Phase::Idle | Phase::Calling(_) | Phase::Up(_) | Phase::Down(_) => {
                let pause = CALL_INTERVAL.saturating_sub(state.since_call());
                let (requests, queue) = mpsc::unbounded_channel();
                state.phase = Phase::Calling(requests.clone());
                state.called_at = Some(Instant::now() + pause);
                cold::spawn(Arc::clone(self).call_after(pause, queue));
                requests
            }
        };

        let (sent, answer) = oneshot::channel();
        _ = requests.send(QueuedRequest { command, sent });
        Box::pin(async {
            match answer.await {
                Ok(answer) => answer.await,
                Err(_) => Err(NodeFault::disconnected(
                    "the function for connections has panicked, or its runtime has ended",
                )),
            }
        })
    }

    async fn call_after(
        self: Arc<Self>,
        pause: Duration,
        mut queue: mpsc::UnboundedReceiver<QueuedRequest>,
    ) {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let connected = match timeout(CALL_LIMIT, (self.connect)()).await {
            Ok(connected) => connected.map(Watched::new),
            Err(_) => Err(no_connection_within(CALL_LIMIT)),
        };
        self.connections
            .fetch_add(connected.is_ok().into(), Relaxed);

        // A first poll sends its command only if tokio's budget allows it, and if the connection's buffer has
        // room. So the connection gets time to work after each batch. Callers that arrive meanwhile get
        // no such pauses, or a busy client would never leave this loop.
        let (mut served, waiting) = (0, queue.len());
        unconstrained(async {
            while let Some(request) = self.next_request(&mut queue, &connected) {
                request.serve(&connected);
                served += 1;
                if served % BATCH == 0 && served <= waiting {
                    yield_now().await;
                }
            }
        })
        .await;
    }

    /// Returns the next request. If there is none, it ends the call in the same step, so that no
    /// command overtakes a queued one.
    fn next_request(
        &self,
        queue: &mut mpsc::UnboundedReceiver<QueuedRequest>,
        connected: &Result<Arc<Watched<C>>, NodeFault>,
    ) -> Option<QueuedRequest> {
        let mut state = self.state.lock();
        match queue.try_recv() {
            Ok(request) => return Some(request),
            Err(TryRecvError::Empty) => {
                state.phase = connected.clone().map_or_else(Phase::Down, Phase::Up);
            }
            // Another call has replaced this one.
            Err(TryRecvError::Disconnected) => {}
        }
        None
    }
}

impl<C> State<C> {
    fn since_call(&self) -> Duration {
        self.called_at.map_or(Duration::MAX, |at| at.elapsed())
    }
}

impl QueuedRequest {
    /// Sends the command, unless its caller is gone, and gives the caller the future of the reply.
    fn serve<C: ConnectionLike + Clone + Send + Sync + 'static>(
        self,
        connected: &Result<Arc<Watched<C>>, NodeFault>,
    ) {
        if self.sent.is_closed() {
            return;
        }
        let mut answer = match connected {
            Ok(connection) => connection.send(self.command),
            Err(fault) => Box::pin(ready(Err(fault.clone()))),
        };
        // The first poll sends the command.
        if let Poll::Ready(reply) = answer
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            answer = Box::pin(ready(reply));
        }
        _ = self.sent.send(answer);
    }
}

/// A connection, and what its replies have shown.
struct Watched<C> {
    connection: C,
    /// True once it has broken, or its server has become a replica.
    has_failed: AtomicBool,
    /// When the first request after the last reply was sent.
    unanswered_since: Mutex<Option<Instant>>,
    is_probing: AtomicBool,
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> Watched<C> {
    fn new(connection: C) -> Arc<Self> {
        Arc::new(Self {
            connection,
            has_failed: AtomicBool::new(false),
            unanswered_since: Mutex::default(),
            is_probing: AtomicBool::new(false),
        })
    }

    fn is_fit(&self) -> bool {
        let unanswered_since = *self.unanswered_since.lock();
        let is_hung = unanswered_since.is_some_and(|since| since.elapsed() >= HUNG_AFTER);
        !is_hung && !self.has_failed.load(Relaxed)
    }

    /// Returns a future that sends `command`. Without one, the reply is nil.
    fn send(self: &Arc<Self>, command: Option<Command>) -> Answer<'static, Reply> {
        let watched = Arc::clone(self);
        Box::pin(async move {
            let Some(command) = command else {
                return Ok(Reply::Nil);
            };
            let probe = DropGuard::new(&watched, Self::probe);
            let reply = watched.request(&command).await;
            if !reply.as_ref().is_err_and(|error| error.is_timeout()) {
                DropGuard::dismiss(probe);
            }
            to_answer(reply)
        })
    }

    async fn request(&self, command: &Command) -> RedisResult<Value> {
        self.unanswered_since
            .lock()
            .get_or_insert_with(Instant::now);
        let reply = request(self.connection.clone(), command).await;

        let has_failed = match &reply {
            // The redis crate's own timeout shows no more than a cancelled call does.
            Err(error) if error.is_timeout() => return reply,
            Err(error) => error
                .code()
                .is_none_or(|code| is_demotion(code, error.detail())),
            Ok(Value::ServerError(error)) => is_demotion(error.code(), error.details()),
            Ok(_) => false,
        };
        self.has_failed.fetch_or(has_failed, Relaxed);
        *self.unanswered_since.lock() = None;
        reply
    }

    /// Sends a command in place of a request whose reply the client will not see. Only that tells a hung
    /// connection from a cancelled call. The command is `TIME`, because the documented permissions lack `PING`.
    fn probe(self: &Arc<Self>) {
        if let Ok(runtime) = Handle::try_current()
            && !self.is_probing.swap(true, Relaxed)
        {
            let watched = Arc::clone(self);
            cold::spawn_in(&runtime, async move {
                _ = timeout(HUNG_AFTER, watched.request(&Command::new("TIME"))).await;
                watched.is_probing.store(false, Relaxed);
            });
        }
    }
}

/// Only a replica's refusal counts, unlike on the node's own connections. A server that is loading or
/// lacks replicas would make the client take ten connections a second from the program's pool.
///
/// Before Redis 7.0, the error of a command in a script is a part of the script's error.
fn is_demotion(code: &str, details: Option<&str>) -> bool {
    code == "READONLY" || details.is_some_and(|details| details.contains("-READONLY "))
}

fn no_connection_within(limit: Duration) -> NodeFault {
    NodeFault::unreachable(format!("no connection within {limit:?}"))
}

/// A connection is replaced if it has had requests, and no reply, for this long.
const HUNG_AFTER: Duration = Duration::from_secs(2);

/// The redis crate buffers 50 commands.
const BATCH: usize = 16;

/// The shortest time between the starts of two calls of the function.
const CALL_INTERVAL: Duration = Duration::from_millis(100);

/// A call is dropped after this time. A pool without timeouts may wait for a hung connection forever.
const CALL_LIMIT: Duration = Duration::from_secs(10);

/// If a call's task has not ended by this time, its runtime does not run.
const STALLED: Duration = CALL_LIMIT.saturating_add(Duration::from_secs(1));
