//! Handles pushes: the Pub/Sub messages by which a script notifies a waiter of a grant, or of a
//! free lock. Each client has its own channel. This file parses a message, and passes it to that
//! client's listener.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::client::Command;
use super::keys;
use super::retries::next_pause;
use super::scripts::ECHO;
use super::slots::lock_slot;
use crate::node::{ClientId, Grant, Listener, NodeFault};
use crate::protocol::{Fence, LockName, Round, Token};
use crate::sync::Mutex;

/// The listeners, by client.
#[derive(Debug, Default)]
pub(crate) struct Pushes(Mutex<HashMap<ClientId, Weak<dyn Listener>>>);

impl Pushes {
    pub(crate) fn listen(&self, client: &ClientId, listener: Weak<dyn Listener>) {
        let mut listeners = self.0.lock();
        listeners.retain(|_, listener| listener.strong_count() > 0);
        listeners.insert(client.clone(), listener);
    }

    /// Passes a message on to the channel's listener. If `is_trusted` is false, the waiter must
    /// confirm a grant.
    pub(crate) fn message(&self, channel: &str, payload: &[u8], is_trusted: bool) {
        let Some(client) = keys::parse_client(channel) else {
            return;
        };
        let Some(listener) = self.0.lock().get(client).and_then(Weak::upgrade) else {
            return;
        };

        match std::str::from_utf8(payload).ok().and_then(parse) {
            Some(Notice::Granted(grant)) => {
                listener.granted(Grant {
                    needs_confirming: !is_trusted,
                    ..grant
                });
            }
            Some(Notice::Freed(name)) => listener.freed(name),
            None => {}
        }
    }

    /// Notifies all listeners that messages may have been lost.
    pub(crate) fn interrupted(&self) {
        for listener in self.listeners() {
            listener.interrupted();
        }
    }

    /// Does the same for the locks in these `slots` of a cluster.
    pub(crate) fn interrupted_in(&self, slots: &HashSet<u16>) {
        for listener in self.listeners() {
            listener.interrupted_for(&|name| slots.contains(&lock_slot(name)));
        }
    }

    fn listeners(&self) -> Vec<Arc<dyn Listener>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }
}

enum Notice {
    Granted(Grant),
    Freed(LockName),
}

/// Reads `freed:NAME` or `ROUND:FENCE:LENGTH:TOKENNAME`. LENGTH is the token's, in bytes. FENCE is
/// 0 if there is none.
fn parse(text: &str) -> Option<Notice> {
    let (first, rest) = text.split_once(':')?;
    if first == "freed" {
        return LockName::new(rest).ok().map(Notice::Freed);
    }

    let (fence, rest) = rest.split_once(':')?;
    let (length, rest) = rest.split_once(':')?;
    let (token, name) = rest.split_at_checked(length.parse().ok()?)?;
    let token = Token::from_text(token).ok()?;
    let name = LockName::new(name).ok()?;
    let fence = match fence {
        "0" => None,
        fence => Some(fence.parse::<Fence>().ok()?),
    };

    let round = Round::new(first.parse().ok()?);
    Some(Notice::Granted(
        Grant::new(name, token, round).fenced(fence),
    ))
}

/// The subscriptions of one connection.
#[derive(Debug, Default)]
pub(crate) struct Channels(Mutex<HashMap<Box<str>, Arc<Subscription>>>);

/// One try to subscribe to a channel.
#[derive(Debug, Default)]
struct Subscription {
    /// Whether it has worked, and when the answer came.
    answer: OnceCell<(bool, Instant)>,
    /// The pause that came before this try.
    pause: Duration,
}

impl Channels {
    /// Returns the result of the subscription to `channel`, if there has been one.
    pub(crate) fn is_subscribed(&self, channel: &str) -> Option<bool> {
        Some(self.0.lock().get(channel)?.answer.get()?.0)
    }

    /// Records that the server has ended the subscription to `channel`.
    pub(crate) fn forget(&self, channel: &str) {
        self.0.lock().remove(channel);
    }

    /// Subscribes once. Returns false if the server or the client refuses subscriptions. After a
    /// transient refusal, the next call tries again. After any other, it does so after a pause,
    /// because each denial enters the server's ACL log.
    pub(crate) async fn subscribe<F: Future<Output = Result<bool, NodeFault>>>(
        &self,
        channel: &str,
        subscribing: impl FnOnce() -> F,
    ) -> Result<bool, NodeFault> {
        let subscription = self.next_try(channel);
        let ask = || async { Ok::<_, NodeFault>((subscribing().await?, Instant::now())) };
        match subscription.answer.get_or_try_init(ask).await {
            Err(fault) if fault.is_transient() => Ok(false),
            answer => Ok(answer?.0),
        }
    }

    /// Returns the last try for `channel`, or a new one if that is due.
    fn next_try(&self, channel: &str) -> Arc<Subscription> {
        let mut channels = self.0.lock();
        let Some(last) = channels.get_mut(channel) else {
            return Arc::clone(channels.entry(channel.into()).or_default());
        };
        let pause = next_pause(last.pause);
        if matches!(last.answer.get(), Some((false, at)) if at.elapsed() >= pause) {
            let answer = OnceCell::new();
            *last = Arc::new(Subscription { answer, pause });
        }
        Arc::clone(last)
    }
}

/// Returns the request that tests whether `PUBLISH` in a script counts the subscriber of `channel`.
/// Its keys begin as the lock `name` does.
pub(crate) fn echo_command(name: &LockName, channel: &str) -> Command {
    let keys = keys::spread(name, 2);
    let keys: Vec<_> = keys.iter().map(|key| [key.as_str(), "", ""]).collect();
    ECHO.by_source(&keys).arg(channel)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_may_contain_colons_in_its_token_and_name() {
        let Some(Notice::Granted(grant)) = parse("7:0:5:a:b:cna:me") else {
            panic!("it is one")
        };
        assert_eq!(
            (grant.token.as_str(), grant.name.as_str()),
            ("a:b:c", "na:me")
        );
        assert_eq!((grant.round, grant.fence), (Round::new(7), None));
        let Some(Notice::Granted(grant)) = parse("7:12:1:tn") else {
            panic!("it is one")
        };
        assert_eq!(grant.fence, Fence::new(12).ok());
        assert!(matches!(parse("freed:x:y"), Some(Notice::Freed(name)) if name.as_str() == "x:y"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_subscription_is_tried_again_after_growing_pauses_until_it_works() {
        let (channels, mut asked) = (Channels::default(), Vec::new());

        for second in 0..3_000 {
            let subscribing = || {
                asked.push(second);
                std::future::ready(Ok(second > 1_500))
            };
            channels.subscribe("channel", subscribing).await.unwrap();
            tokio::time::advance(Duration::from_secs(1)).await;
        }

        assert_eq!(asked, [0, 10, 30, 70, 150, 310, 630, 1_230, 1_830]);
    }

    #[test]
    fn malformed_messages_are_ignored() {
        for text in [
            "",
            "7",
            "7:5",
            "7:0:5",
            "7:0:9:token",
            "x:0:1:tn",
            "7:0:1:t",
            "freed:",
            "7:0:1:éa",
            "7:x:1:tn",
            "7:-1:1:tn",
        ] {
            assert!(parse(text).is_none(), "{text}");
        }
    }
}
