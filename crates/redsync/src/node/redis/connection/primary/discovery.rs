//! Sends one command to several sentinels or members of a cluster in parallel, to find a
//! primary or the slot map. Each server gets a connection of its own, apart from those that carry
//! locks.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use tokio::time::timeout;

use crate::clock::node::TimerInstant;
use crate::node::NodeFault;
use crate::node::redis::config::account::Account;
use crate::node::redis::config::auth::Login;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::connection::addresses::Addresses;
use crate::node::redis::connection::handshake::{Established, Handshake, RawConnection};
use crate::node::redis::dialect::client::Command;
use crate::node::redis::dialect::faults::refused;
use crate::node::redis::wire::Value;
use crate::runtime::cold::Cold;
use crate::sync::Mutex;

/// What each server answered, by its index.
pub(crate) type Replies = Vec<(usize, Result<Value, NodeFault>)>;

/// What a query does if the first address of a name accepts its connection, and then stays silent.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum IfSilent {
    #[default]
    AskOtherAddresses,
    Wait,
}

/// Sends `command` to all `servers` in parallel. Returns as soon as `is_enough` accepts the
/// replies, or else after [`SLOW_SERVER_WAIT`]. If no server has replied by then, waits for the first.
///
/// Cancel safe: the command changes nothing.
pub(crate) async fn query_all(
    servers: &[Endpoint],
    (login, account): (&Login, &Account),
    command: &Command,
    if_silent: IfSilent,
    is_enough: impl Fn(&Replies) -> bool,
) -> Replies {
    let unconnected = |_| IdleConnections {
        idle: Mutex::default(),
        if_silent,
    };
    let connections: Vec<_> = servers.iter().map(unconnected).collect();
    Query::new(&connections, servers, (login, account), command)
        .until(is_enough)
        .await
}

/// Sends `commands` to one server, on a new connection. So all replies come from one process. `address`
/// is the one to use among those of the endpoint's name.
pub(crate) async fn query_one<const N: usize>(
    (endpoint, address): (&Endpoint, Option<SocketAddr>),
    (login, account): (&Login, &Account),
    commands: &[Command; N],
) -> Result<[Value; N], NodeFault> {
    let established = ask_any_address(
        endpoint,
        (login, account),
        commands,
        Addresses::only(Vec::from_iter(address)),
        IfSilent::Wait,
    );
    let answers = established.await?.answers.try_into();
    answers.map_err(|_| NodeFault::nonsense("the server has not answered each command"))
}

/// Logs in and sends `commands`. A name may stand for several sentinels or members, and any of them
/// can answer. So this also asks the other `addresses` if the first is silent, or closes without a reply.
#[inline(never)]
fn ask_any_address<'a>(
    endpoint: &'a Endpoint,
    (login, account): (&'a Login, &'a Account),
    commands: &'a [Command],
    addresses: Addresses,
    if_silent: IfSilent,
) -> Cold<'a, Result<Established, NodeFault>> {
    Box::pin(async move {
        let handshake = Handshake {
            endpoint,
            addresses: &addresses,
            login,
            account,
            commands,
            fallback: None,
            better_than: None,
            on_connected: &|| (),
        };
        let mut first = handshake.perform();
        let ask_others =
            |others| ask_any_address(endpoint, (login, account), commands, others, if_silent);

        let mut others = None;
        let ended = loop {
            if if_silent == IfSilent::Wait {
                break first.await;
            }
            if let Ok(ended) = timeout(NEXT_ADDRESS_DELAY, &mut first).await {
                break ended;
            }
            others = addresses.others().map(ask_others);
            if let Some(asking) = &mut others {
                tokio::select! {
                    biased;
                    ended = &mut first => break ended,
                    asked = asking => return if is_useful(&asked) { asked } else { first.await },
                }
            }
        };

        if ended.is_ok() || addresses.has_reply() {
            return ended;
        }
        let Some(asking) = others.or_else(|| addresses.others().map(ask_others)) else {
            return ended;
        };
        let asked = asking.await;
        if is_useful(&asked) { asked } else { ended }
    })
}

/// Returns false if a server has failed, has refused the commands, or knows nothing, like a member
/// that has not joined its cluster yet.
fn is_useful(asked: &Result<Established, NodeFault>) -> bool {
    let has_content = |answer: &Value| match answer {
        Value::Error(_) | Value::Nil => false,
        Value::Array(items) => !items.is_empty(),
        Value::Int(_) | Value::Text(_) => true,
    };
    asked
        .as_ref()
        .is_ok_and(|it| it.answers.iter().any(has_content))
}

/// The unanswered requests of one command to several servers, each with its server's index.
/// Dropping them closes their connections.
pub(crate) struct Query<'a>(Vec<(usize, Cold<'a, Result<Value, NodeFault>>)>);

impl<'a> Query<'a> {
    /// Prepares a query that reuses `connections`, one entry per server, and leaves them open.
    pub(crate) fn new(
        connections: &'a [IdleConnections],
        servers: &'a [Endpoint],
        (login, account): (&'a Login, &'a Account),
        command: &'a Command,
    ) -> Self {
        let requests = connections
            .iter()
            .zip(servers)
            .map(|(idle, server)| idle.request(server, login, account, command));
        Self(requests.enumerate().collect())
    }

    /// Collects replies for as long as [`query_all`] does.
    pub(crate) async fn until(&mut self, is_enough: impl Fn(&Replies) -> bool) -> Replies {
        let mut answers = Replies::new();
        let mut grace = Box::pin(tokio::time::sleep(SLOW_SERVER_WAIT));
        let mut is_late = false;
        poll_fn(|context| {
            self.0
                .retain_mut(|(index, reply)| match reply.as_mut().poll(context) {
                    Poll::Pending => true,
                    Poll::Ready(answer) => {
                        answers.push((*index, answer));
                        false
                    }
                });

            is_late = is_late || grace.as_mut().poll(context).is_ready();
            let has_answer = answers.iter().any(|(_, answer)| answer.is_ok());
            if self.0.is_empty() || is_enough(&answers) || (is_late && has_answer) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;

        answers
    }

    /// Waits for the remaining replies, so that the connections to slow servers stay open.
    pub(crate) async fn finish(mut self) {
        while !self.0.is_empty() {
            self.until(|_| false).await;
        }
    }
}

/// Returns the fault to report. Prefers one that a person can correct to a refused connection.
pub(crate) fn most_useful_fault(answers: Replies) -> Option<NodeFault> {
    answers
        .into_iter()
        .filter_map(|(_, answer)| answer.err())
        .max_by_key(|fault| fault.remedy().is_some())
}

/// The connections to one server that are kept open between queries. Only a slow server, whose
/// queries overlap, has more than one.
#[derive(Default)]
pub(crate) struct IdleConnections {
    idle: Mutex<Vec<RawConnection>>,
    if_silent: IfSilent,
}

impl IdleConnections {
    #[inline(never)]
    fn request<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        login: &'a Login,
        account: &'a Account,
        command: &'a Command,
    ) -> Cold<'a, Result<Value, NodeFault>> {
        Box::pin(async move {
            // Taken out, so that a cancelled query closes the connection: the server may never reply.
            let idle = self.idle.lock().pop();
            let began = TimerInstant::now();
            let answered = match idle {
                Some(mut open) => open
                    .request(command)
                    .await
                    .ok()
                    .map(|answer| (open, answer)),
                None => None,
            };

            let (open, answer) = match answered {
                // After an error, the login may have ended.
                None | Some((_, Value::Error(_))) => {
                    let commands = std::slice::from_ref(command);
                    let addresses = Addresses::default();
                    let Established {
                        open, mut answers, ..
                    } = ask_any_address(
                        endpoint,
                        (login, account),
                        commands,
                        addresses,
                        self.if_silent,
                    )
                    .await?;
                    (open, answers.pop().unwrap_or(Value::Nil))
                }
                Some(answered) => answered,
            };

            let mut idle = self.idle.lock();
            if began.elapsed() < SLOW_SERVER_WAIT {
                idle.clear();
            }
            idle.push(open);
            match answer {
                Value::Error(error) => Err(refused(error.code(), error.details(), account)),
                answer => Ok(answer),
            }
        })
    }
}

/// How long a query waits for slow servers, unless none has replied yet.
const SLOW_SERVER_WAIT: Duration = Duration::from_millis(500);

/// How long one address of a name may be silent before a query goes to the others too.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(200);
