//! Runs random tests of everything that servers send: replies, INFO, errors, pushes. `scripts/fuzz`
//! runs them for longer.

use std::collections::VecDeque;
use std::fmt;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use redsync_testkit::fuzz;
use tokio::io::AsyncWriteExt;

use super::dialect::pushes::Pushes;
use super::dialect::{faults, keys};
use super::*;
use crate::node::Grant;
use crate::node::redis::config::account::Account;
use crate::node::redis::dialect::client::{Messages, Reply};
use crate::node::redis::wire::{
    Command, ErrorReply, Multiplexer, RequestError, Value, decode_replies,
};
use crate::protocol::{Expiry, Fence, Proposal, Round, Ticket};
use crate::sync::Mutex;

/// A server that sends these replies, and then nothing more.
#[derive(Debug)]
struct Scripted(Mutex<VecDeque<Result<Reply, NodeFault>>>);

impl Client for Scripted {
    fn execute(&self, _: Command) -> Answer<'_, Reply> {
        let said = self.0.lock().pop_front();
        Box::pin(ready(said.unwrap_or_else(|| {
            Err(NodeFault::disconnected("it says no more"))
        })))
    }

    fn subscribe<'a>(&'a self, _: &'a str, _: Messages) -> Answer<'a, bool> {
        Box::pin(ready(Ok(true)))
    }
}

impl fmt::Display for Scripted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("redis://fuzz")
    }
}

/// Returns the result of `answer`, which must not wait. Formats it, because messages may show it.
fn now<T: fmt::Debug>(answer: Answer<'_, T>) -> Option<T> {
    match pin!(answer).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(result)) => {
            let _ = format!("{result:?}");
            Some(result)
        }
        Poll::Ready(Err(fault)) => {
            let _ = format!("{fault} {fault:?}");
            None
        }
        Poll::Pending => panic!("it waits, with all answers there"),
    }
}

/// Makes every kind of request to a server that answers each with `replies`, in this order.
fn send_every_request(replies: &VecDeque<Result<Reply, NodeFault>>) {
    let node = || RedisNode::with_client(Scripted(Mutex::new(replies.clone())));
    let name = LockName::new("orders").unwrap();
    let token = Token::from_text("5f1c@web-2:311").unwrap();
    let plain = Claim::new(
        name.clone(),
        token.clone(),
        Expiry::new(Duration::from_secs(8)).unwrap(),
    );
    let fenced = plain
        .clone()
        .fenced(Proposal::new(Fence::MIN, Proposal::DEFAULT_RETENTION));
    let client = ClientId::random();

    for claim in [&plain, &fenced] {
        now(node().acquire(claim));
        now(node().extend(claim, IfFree::Retake));
        let place = Place::new(claim.clone(), Ticket::from_micros(1), Round::new(1));
        now(node().yield_lease(&client, &place));
        let places = [place.clone(), place];
        if let Some(entered) = now(node().enter(&client, &places)) {
            assert_eq!(entered.places.len(), places.len());
        }
    }

    now(node().release(&name, &token, Succession::HandOver));
    if let Some(look) = now(node().inspect(&name)) {
        let shown = look
            .holder
            .iter()
            .map(ToString::to_string)
            .chain(look.queue.iter().map(ToString::to_string));
        for shown in shown {
            assert!(!shown.chars().any(char::is_control), "{shown:?}");
        }
    }

    now(node().identity());
    now(node().uptime(&name));
    now(node().health_warnings());

    let node = node();
    let expiry = plain.expiry;
    if let Some(examination) = now(Box::pin(node.examine(expiry, None, true))) {
        let shown = examination
            .findings
            .iter()
            .flat_map(|finding| [Some(&finding.message), finding.fix.as_ref()]);
        let shown = shown
            .chain([examination.server.as_ref(), examination.run_id.as_ref()])
            .flatten();
        for shown in shown {
            assert!(!shown.chars().any(char::is_control), "{shown:?}");
        }
    }
}

/// Takes the input as bytes on the wire, and then as the description of a tree of values.
#[test]
fn replies() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().build().unwrap();
    let _timers = runtime.enter();
    fuzz("replies", include_str!("../../fuzz/replies.txt"), |input| {
        let replies = decode_replies(input).into_iter().take(9);
        let replies: VecDeque<_> = replies
            .map(|value| Reply::read(value, &Account::default()))
            .collect();
        if !replies.is_empty() {
            send_every_request(&replies);
        }

        let mut rest = input;
        let mut replies = VecDeque::new();
        while !rest.is_empty() && replies.len() < 4 {
            replies.push_back(Reply::read(value(&mut rest, 4), &Account::default()));
        }
        send_every_request(&replies);
    });
}

/// Takes the input as what a server sends on a connection, in pieces. Each request gets one reply
/// or an error.
#[test]
fn connection() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    fuzz(
        "connection",
        include_str!("../../fuzz/connection.txt"),
        |input| {
            runtime.block_on(async {
                let (client, mut server) = tokio::io::duplex(1 << 16);
                let (wire, driver) = Multiplexer::new(Box::new(client), Box::new(|_| ()));
                let send = |verb| wire.send(&Command::new(verb).arg("a"));
                let replies = ["GET", "SUBSCRIBE", "GET"].map(send);
                drop(send("GET"));

                let serving = async {
                    let size = usize::from(input.first().copied().unwrap_or(1) % 16) + 1;
                    for piece in input.chunks(size) {
                        // An error means that the client has refused what came before.
                        let _ = server.write_all(piece).await;
                        tokio::task::yield_now().await;
                    }
                    drop(server);
                };

                tokio::join!(driver, serving);
                for reply in replies {
                    let _ = format!("{:?}", reply.await);
                }
            });
        },
    );
}

/// Builds the value that `bytes` describe.
fn value(bytes: &mut &[u8], depth: u32) -> Value {
    let mut next = || {
        let (&first, rest) = bytes.split_first().unwrap_or((&0, &[]));
        *bytes = rest;
        first
    };
    let (kind, size) = (next() % 8, next());
    match kind {
        0 => Value::Nil,
        1 => Value::Int(i64::from(size.cast_signed())),
        2 => Value::Int(i64::MIN >> (size % 64)),
        3 => Value::Int(i64::MAX >> (size % 64)),
        4 | 5 => {
            let text = &bytes[..bytes.len().min(size.into())];
            *bytes = &bytes[text.len()..];
            match kind {
                4 => Value::Text(text.to_vec()),
                _ => Value::Error(ErrorReply::new(String::from_utf8_lossy(text))),
            }
        }
        _ if depth == 0 => Value::Nil,
        _ => Value::Array((0..size % 8).map(|_| value(bytes, depth - 1)).collect()),
    }
}

/// Takes the input as three answers to INFO, separated by empty lines.
#[test]
fn facts() {
    fuzz("facts", include_str!("../../fuzz/facts.txt"), |input| {
        let text = String::from_utf8_lossy(input);
        let answers = text
            .splitn(3, "\n\n")
            .map(|text| Ok(Reply::Text(text.as_bytes().to_vec())));
        let replies: VecDeque<_> = answers.collect();
        let node = RedisNode::with_client(Scripted(Mutex::new(
            replies.iter().chain(&replies).cloned().collect(),
        )));

        now(node.uptime(&LockName::new("name").unwrap()));
        now(node.health_warnings());
        now(RedisNode::with_client(Scripted(Mutex::new(replies))).identity());
    });
}

/// Takes the input as an error message of a server, of the operating system or of a library.
#[test]
fn faults() {
    fuzz("faults", include_str!("../../fuzz/faults.txt"), |input| {
        let text = String::from_utf8_lossy(input).into_owned();
        let line = format!("-{}\r\n", text.replace(['\r', '\n'], " "));
        let cause = Arc::new(std::io::Error::other(text));
        let broken = RequestError {
            is_sent: true,
            cause,
        };

        let account = Account::default();
        let first = input.get(..64).unwrap_or(input);
        for fault in [
            faults::connect_fault(&broken, &[], false, &account),
            faults::connect_fault(&broken, first, true, &account),
            faults::disconnect_fault(&broken),
        ] {
            let _ = format!("{fault} {fault:?}");
        }

        // Some servers quote the command. The token in it must stay secret, because it controls the
        // lock.
        let said = line.trim_start_matches('-').trim_end();
        let quoting = format!("-ERR unknown {said}, with args beginning with: 'hunter2'\r\n");
        let said = decode_replies(quoting.as_bytes()).pop();
        let fault = said.and_then(|said| Reply::read(said, &account).err());
        assert!(
            fault.is_none_or(|fault| !fault.to_string().contains("hunter2")),
            "{quoting}"
        );
    });
}

/// Keeps the last grant.
#[derive(Debug, Default)]
struct LastGrant(Mutex<Option<Grant>>);

impl Listener for LastGrant {
    fn granted(&self, grant: Grant) {
        *self.0.lock() = Some(grant);
    }

    fn freed(&self, name: LockName) {
        assert!(!name.as_str().is_empty());
    }

    fn interrupted(&self) {}
}

#[test]
fn pushes() {
    let pushes = Pushes::default();
    let client = ClientId::random();
    let last = Arc::new(LastGrant::default());
    let listener: Arc<dyn Listener> = last.clone();
    pushes.listen(&client, Arc::downgrade(&listener));
    let channel = keys::channel(&client);

    fuzz("pushes", include_str!("../../fuzz/pushes.txt"), |input| {
        let deliver = |payload: &[u8]| {
            pushes.message(&channel, payload, true);
            last.0.lock().take()
        };
        if let Some(grant) = deliver(input) {
            let Grant {
                name,
                token,
                round,
                fence,
                ..
            } = &grant;
            let round = round.as_u32();
            let fence = fence.map_or_default(Fence::as_u64);
            let length = token.as_str().len();
            let again = deliver(format!("{round}:{fence}:{length}:{token}{name}").as_bytes());
            assert_eq!(again, Some(grant));
        }

        // As a channel name, the input must reach no listener.
        pushes.message(&String::from_utf8_lossy(input), b"freed:orders", true);
    });
}
