//! Sends one command to several sentinels or members of a cluster in parallel, to find a
//! primary or the slot map. Each server gets a connection of its own, apart from those that carry
//! locks.

use std::future::{Future, poll_fn};
use std::task::Poll;
use std::time::Duration;

use super::handshake::{Established, Handshake, RawConnection};
use crate::node::NodeFault;
use crate::node::redis::config::account::Account;
use crate::node::redis::config::auth::Login;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::dialect::client::Command;
use crate::node::redis::dialect::faults::refused;
use crate::node::redis::wire::Value;
use crate::runtime::cold::Cold;
use crate::sync::Mutex;

/// What each server answered, by its index.
pub(crate) type Replies = Vec<(usize, Result<Value, NodeFault>)>;

/// Sends `command` to all `servers` in parallel. Returns as soon as `is_enough` accepts the
/// replies, or else after [`GRACE`]. If no server has replied by then, waits for the first.
///
/// Cancel safe: the command changes nothing.
pub(crate) async fn query_all(
    servers: &[Endpoint],
    (login, account): (&Login, &Account),
    command: &Command,
    is_enough: impl Fn(&Replies) -> bool,
) -> Replies {
    let connections: Vec<IdleConnection> =
        servers.iter().map(|_| IdleConnection::default()).collect();
    query_all_reusing(&connections, servers, (login, account), command, is_enough).await
}

/// Does what [`query_all`] does, but reuses `connections`, one per server, and leaves them open.
pub(crate) async fn query_all_reusing(
    connections: &[IdleConnection],
    servers: &[Endpoint],
    (login, account): (&Login, &Account),
    command: &Command,
    is_enough: impl Fn(&Replies) -> bool,
) -> Replies {
    let mut pending = Vec::with_capacity(servers.len());
    for (index, (connection, server)) in connections.iter().zip(servers).enumerate() {
        pending.push((index, connection.request(server, login, account, command)));
    }

    let mut answers = Replies::new();
    let mut grace = Box::pin(tokio::time::sleep(GRACE));
    let mut is_late = false;
    poll_fn(|context| {
        pending.retain_mut(|(index, reply)| match reply.as_mut().poll(context) {
            Poll::Pending => true,
            Poll::Ready(answer) => {
                answers.push((*index, answer));
                false
            }
        });

        is_late = is_late || grace.as_mut().poll(context).is_ready();
        let has_answer = answers.iter().any(|(_, answer)| answer.is_ok());
        if pending.is_empty() || is_enough(&answers) || (is_late && has_answer) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;

    answers
}

/// Returns the fault to report. Prefers one that a person can correct to a refused connection.
pub(crate) fn most_useful_fault(answers: Replies) -> Option<NodeFault> {
    answers
        .into_iter()
        .filter_map(|(_, answer)| answer.err())
        .max_by_key(|fault| fault.remedy().is_some())
}

/// A connection to one server that is kept open between queries.
#[derive(Default)]
pub(crate) struct IdleConnection(Mutex<Option<RawConnection>>);

impl IdleConnection {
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
            let idle = self.0.lock().take();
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
                    let handshake = Handshake {
                        endpoint,
                        login,
                        account,
                        commands,
                        fallback: None,
                        on_connected: &|| (),
                    };
                    let Established {
                        open, mut answers, ..
                    } = handshake.perform().await?;
                    (open, answers.pop().unwrap_or(Value::Nil))
                }
                Some(answered) => answered,
            };

            *self.0.lock() = Some(open);
            match answer {
                Value::Error(error) => Err(refused(error.code(), error.details(), account)),
                answer => Ok(answer),
            }
        })
    }
}

/// How long a query waits for slow servers, unless none has replied yet.
const GRACE: Duration = Duration::from_millis(500);
