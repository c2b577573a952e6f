//! One question to several servers at once, each on a connection of its own: who is the primary, who keeps which slots.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use crate::node::NodeFault;
use crate::node::redis::client::Command;
use crate::node::redis::connect::account::Account;
use crate::node::redis::connect::endpoint::Endpoint;
use crate::node::redis::connect::greeting::{Greeted, Greeting, Open};
use crate::node::redis::connect::login::Login;
use crate::node::redis::faults::refused;
use crate::node::redis::wire::Value;
use crate::sync::Mutex;

/// What each server answered, by its index.
pub(crate) type Replies = Vec<(usize, Result<Value, NodeFault>)>;

/// Asks all `servers` at once. Returns the answers as soon as `is_enough` accepts them, and those of the first half second
/// otherwise. If no server has answered by then, waits for the first.
///
/// Cancel safe: the question changes nothing.
pub(crate) async fn ask_all(
    servers: &[Endpoint],
    (login, account): (&Login, &Account),
    question: &Command,
    is_enough: impl Fn(&Replies) -> bool,
) -> Replies {
    let lines: Vec<Line> = servers.iter().map(|_| Line::default()).collect();
    ask_again(&lines, servers, (login, account), question, is_enough).await
}

/// As [`ask_all`]. Connections stay open in `lines` for the next question, one for each server.
pub(crate) async fn ask_again(
    lines: &[Line],
    servers: &[Endpoint],
    (login, account): (&Login, &Account),
    question: &Command,
    is_enough: impl Fn(&Replies) -> bool,
) -> Replies {
    type Asking<'a> = Pin<Box<dyn Future<Output = Result<Value, NodeFault>> + Send + 'a>>;
    let mut asking: Vec<(usize, Asking<'_>)> = Vec::with_capacity(servers.len());
    for (index, (line, server)) in lines.iter().zip(servers).enumerate() {
        asking.push((index, Box::pin(line.ask(server, login, account, question))));
    }
    let mut answers = Replies::new();
    let mut patience = Box::pin(tokio::time::sleep(PATIENCE));
    let mut is_late = false;
    poll_fn(|context| {
        asking.retain_mut(|(index, asked)| match asked.as_mut().poll(context) {
            Poll::Pending => true,
            Poll::Ready(answer) => {
                answers.push((*index, answer));
                false
            }
        });
        is_late = is_late || patience.as_mut().poll(context).is_ready();
        let has_answer = answers.iter().any(|(_, answer)| answer.is_ok());
        match asking.is_empty() || is_enough(&answers) || (is_late && has_answer) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
    answers
}

/// Returns the fault to report. One that a person can correct is worth more than a refused connection.
pub(crate) fn most_useful_fault(answers: Replies) -> Option<NodeFault> {
    answers.into_iter().filter_map(|(_, answer)| answer.err()).max_by_key(|fault| fault.remedy().is_some())
}

/// A connection to one server that is idle between two questions.
#[derive(Default)]
pub(crate) struct Line(Mutex<Option<Open>>);

impl Line {
    async fn ask(
        &self,
        endpoint: &Endpoint,
        login: &Login,
        account: &Account,
        question: &Command,
    ) -> Result<Value, NodeFault> {
        // If the caller gives up, the connection ends. It may never answer.
        let idle = self.0.lock().take();
        let answered = match idle {
            Some(mut open) => open.ask(question).await.ok().map(|answer| (open, answer)),
            None => None,
        };
        let (open, answer) = match answered {
            // After an error, the login may have ended.
            None | Some((_, Value::Error(_))) => {
                let questions = std::slice::from_ref(question);
                let greeting =
                    Greeting { endpoint, login, account, questions, fallback: None, on_connected: &|| () };
                let Greeted { open, mut answers, .. } = greeting.greet().await?;
                (open, answers.pop().unwrap_or(Value::Nil))
            }
            Some(answered) => answered,
        };
        *self.0.lock() = Some(open);
        match answer {
            Value::Error(error) => Err(refused(error.code(), error.details(), account)),
            answer => Ok(answer),
        }
    }
}

/// How long slow servers are waited for once another has answered.
const PATIENCE: Duration = Duration::from_millis(500);
