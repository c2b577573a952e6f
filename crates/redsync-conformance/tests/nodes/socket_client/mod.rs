//! A simple custom Redis client that can imitate an older server.

mod subscriptions;

use std::fmt;
use std::future::ready;
use std::sync::Arc;

use redsync::node::{Answer, NodeFault};
use redsync::redis::{Client, Command, Messages, Reply};
use redsync_testkit::RedisServer;

use self::subscriptions::Subscriptions;

/// The server version that the client imitates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Actual,
    /// A server whose `SET` refuses `NX` with `GET`, like Redis 6.
    BeforeSeven,
}

/// A client on the server's unix socket, with a new connection for each command, and optionally one
/// for pushes.
pub(crate) struct SocketClient {
    server: Arc<RedisServer>,
    version: Version,
    subscriptions: Option<Subscriptions>,
}

impl SocketClient {
    pub(crate) fn new(server: Arc<RedisServer>, version: Version) -> Self {
        Self {
            server,
            version,
            subscriptions: None,
        }
    }

    /// Returns a client that supports pushes.
    pub(crate) fn subscribing(server: Arc<RedisServer>, version: Version) -> Self {
        let subscriptions =
            Subscriptions::over(&server.unix_url()).expect("a server that just started");
        Self {
            server,
            version,
            subscriptions: Some(subscriptions),
        }
    }

    fn refuses(&self, parts: &[&str]) -> bool {
        self.version == Version::BeforeSeven
            && parts[0] == "SET"
            && ["NX", "GET"]
                .iter()
                .all(|option| parts[3..].contains(option))
    }
}

impl Client for SocketClient {
    fn execute(&self, command: Command) -> Answer<'_, Reply> {
        Box::pin(async move {
            let parts: Result<Vec<&str>, _> = command.parts().map(std::str::from_utf8).collect();
            let parts =
                parts.map_err(|error| NodeFault::unreachable("not UTF-8").with_source(error))?;
            if self.refuses(&parts) {
                return Err(NodeFault::refused("ERR", "ERR syntax error"));
            }
            // Blocks for the microseconds that a local server takes.
            match self.server.try_command(&parts) {
                Ok(reply) => reply_from(reply),
                Err(error) => Err(NodeFault::disconnected("the socket broke").with_source(error)),
            }
        })
    }

    fn subscribe<'a>(&'a self, channel: &'a str, messages: Messages) -> Answer<'a, bool> {
        match &self.subscriptions {
            Some(subscriptions) => Box::pin(subscriptions.add(channel, messages)),
            None => Box::pin(ready(Ok(false))),
        }
    }
}

fn reply_from(reply: redsync_testkit::Reply) -> Result<Reply, NodeFault> {
    use redsync_testkit::Reply as ServerReply;
    Ok(match reply {
        ServerReply::Nil => Reply::Nil,
        ServerReply::Int(number) => Reply::Int(number),
        ServerReply::Text(text) | ServerReply::Status(text) => Reply::Text(text.into_bytes()),
        ServerReply::Array(list) => {
            Reply::Array(list.into_iter().map(reply_from).collect::<Result<_, _>>()?)
        }
        ServerReply::Error(error) => {
            let code = error.split(' ').next().unwrap_or_default().to_owned();
            return Err(NodeFault::refused(code, error));
        }
    })
}

impl fmt::Display for SocketClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.server.unix_url())
    }
}

impl fmt::Debug for SocketClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SocketClient({self})")
    }
}
