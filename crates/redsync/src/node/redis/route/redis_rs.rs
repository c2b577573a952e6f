//! Adapts connections of the redis crate, for programs that already have one.
//!
//! [`RedisRs`] implements [`Client`] by converting commands and replies. [`RedisRsPushes`] forwards
//! Pub/Sub messages and counts disconnections, so that the next command can restore the
//! subscriptions. `from_fn` replaces the connections that come from a pool.

mod from_fn;

use std::any::type_name;
use std::collections::HashMap;
use std::error::Error;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{AsyncConnectionConfig, PushInfo, PushKind, RedisError, RedisResult, Value};

use self::from_fn::FromFn;
use crate::node::overdue::Overdue;
use crate::node::redis::config::account::Account;
use crate::node::redis::dialect::client::{Client, Command, Messages, Reply};
use crate::node::redis::dialect::faults::refused;
use crate::node::{Answer, CONNECT_TIMEOUT, NodeFault};
use crate::sync::Mutex;

/// A connection of the [redis crate](https://docs.rs/redis) as a [`Client`]: a
/// `MultiplexedConnection` or a `ConnectionManager` from version 1 of that crate. For a pool, see
/// [`from_fn`](Self::from_fn). The examples need its features `tokio-comp` and `connection-manager`.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use redsync::Redsync;
/// use redsync::redis::{RedisNode, RedisRs};
///
/// let client = redis::Client::open("redis://10.0.0.1")?;
/// let connection = client.get_connection_manager().await?;
///
/// let node = RedisNode::with_client(RedisRs::new("redis://10.0.0.1", connection));
/// let redsync = Redsync::new([node])?;
/// # Ok(()) }
/// ```
///
/// Waiters poll the server, unless it can notify them: see [`with_pushes`](Self::with_pushes).
///
/// **Do not** pass a `MultiplexedConnection` to `new` in a long-lived program: it does not connect
/// again after it has broken. The other connections of redsync, which
/// [`Redsync::connect`](crate::Redsync::connect) makes, are faster and notice failovers.
pub struct RedisRs<C> {
    name: String,
    source: Source<C>,
    pushes: Option<RedisRsPushes>,
    /// How many connections had broken or been replaced when the client last subscribed to all
    /// channels.
    resubscribed_at: AtomicU64,
}

/// Where the connection comes from.
enum Source<C> {
    Fixed(C),
    /// The function runs only in a task of its own, so it cannot unwind into a caller.
    Function(AssertUnwindSafe<Arc<FromFn<C>>>),
}

/// Receives the server's messages from a connection of the redis crate, so that waiters learn of
/// their turn at once.
///
/// Pass [`sender`](Self::sender) to the connection's `set_push_sender`, and this value to
/// [`RedisRs::with_pushes`]. The connection must use RESP3 (`?protocol=resp3`).
///
/// ```
/// use redsync::redis::{RedisNode, RedisRs, RedisRsPushes};
///
/// async fn locks() -> Result<redsync::Redsync, Box<dyn std::error::Error>> {
///     let pushes = RedisRsPushes::default();
///     let config = redis::aio::ConnectionManagerConfig::new().set_push_sender(pushes.sender());
///     let client = redis::Client::open("redis://127.0.0.1?protocol=resp3")?;
///     let manager = client.get_connection_manager_with_config(config).await?;
///
///     let node = RedisNode::with_client(RedisRs::new("127.0.0.1", manager).with_pushes(&pushes));
///     Ok(redsync::Redsync::new([node])?)
/// }
/// ```
#[derive(Clone, Default)]
pub struct RedisRsPushes(Arc<Mutex<Subscribed>>);

#[derive(Default)]
struct Subscribed {
    channels: HashMap<String, Messages>,
    /// How often a connection has broken.
    breaks: u64,
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> RedisRs<C> {
    /// Creates a client that uses `connection`. Messages call the server `name`, which must not
    /// contain a password.
    pub fn new(name: impl Into<String>, connection: C) -> Self {
        Self::with_source(name.into(), Source::Fixed(connection))
    }

    /// Creates a client that gets its connection from the function `connect`, such as one that takes
    /// it from a pool. Messages call the server `name`, which must not contain a password, and must
    /// differ for each server.
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use redsync::redis::{RedisNode, RedisRs};
    ///
    /// let client = redis::Client::open("redis://10.0.0.1")?;
    /// let node = RedisNode::with_client(RedisRs::from_fn("10.0.0.1", move || {
    ///     let client = client.clone();
    ///     async move { client.get_multiplexed_async_connection().await }
    /// }));
    /// let redsync = redsync::Redsync::new([node])?;
    /// # Ok(()) }
    /// ```
    ///
    /// redsync keeps one connection for all locks, so take it out of the pool for good:
    ///
    /// | pool | the body of the `async` block |
    /// | --- | --- |
    /// | deadpool-redis | `pool.get().await.map(deadpool_redis::Connection::take)` |
    /// | bb8-redis | `pool.dedicated_connection().await` |
    ///
    /// It calls `connect` at the first request. It calls it again after the connection has broken, has
    /// answered `READONLY`, or has had requests and no reply for 2 s. The request that finds this out
    /// fails, because this client sends no command twice. If a server hangs for longer, an attempt to lock may
    /// still reach it afterwards, and its key then stays for one expiry.
    ///
    /// By default, the redis crate ends each request after 500 ms, and each attempt to connect after 1 s.
    /// For a slower server, create the connections with `set_response_timeout(None)` and
    /// `set_connection_timeout(None)`. If replies can take longer than 2 s, each new connection delays
    /// the renewals further, so also choose a longer expiry, such as 30 s.
    ///
    /// One call runs at a time, in a task of its own, and at most ten begin in a second. A call that
    /// takes longer than 10 s is dropped.
    ///
    /// **This client cannot detect a failover.** If a replica takes over and lacks a lock's key, two
    /// clients can hold that lock. For such a server, give redsync a URL with `?failover=on`.
    #[doc(alias = "pool", alias = "deadpool", alias = "bb8")]
    pub fn from_fn<F, E>(
        name: impl Into<String>,
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<C, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        let function = FromFn::new(move || {
            let connecting = connect();
            Box::pin(async {
                connecting
                    .await
                    .map_err(|error| no_connection(error.into()))
            })
        });
        let source = Source::Function(AssertUnwindSafe(Arc::new(function)));
        Self::with_source(name.into(), source)
    }

    const fn with_source(name: String, source: Source<C>) -> Self {
        Self {
            name,
            source,
            pushes: None,
            resubscribed_at: AtomicU64::new(0),
        }
    }

    /// Makes the server notify waiters through `pushes`.
    #[must_use]
    pub fn with_pushes(self, pushes: &RedisRsPushes) -> Self {
        Self {
            pushes: Some(pushes.clone()),
            ..self
        }
    }

    async fn send(&self, command: Command) -> Result<Reply, NodeFault> {
        match &self.source {
            Source::Fixed(connection) => to_answer(request(connection.clone(), &command).await),
            Source::Function(function) => function.send(command).await,
        }
    }

    /// Sends `command`, and restores the subscriptions meanwhile. The command does not wait for them, or a
    /// later command could overtake it.
    async fn send_and_subscribe(&self, command: Command) -> Result<Reply, NodeFault> {
        tokio::join!(biased; self.subscribe_again(), self.send(command)).1
    }

    /// Subscribes to all channels again if the connection has broken since.
    async fn subscribe_again(&self) {
        let Some(pushes) = &self.pushes else { return };
        let replacements = match &self.source {
            Source::Fixed(_) => 0,
            Source::Function(function) => function.replacements(),
        };
        let breaks = pushes.0.lock().breaks + replacements;
        if self.resubscribed_at.load(Relaxed) >= breaks {
            return;
        }

        let channels = pushes.0.lock().channels.clone();
        let Ok(supports_pushes) = self.supports_pushes().await else {
            return;
        };
        for (channel, messages) in &channels {
            if supports_pushes {
                let subscribe = Command::new("SUBSCRIBE").arg(channel);
                match self.send(subscribe).await {
                    Ok(_) => continue,
                    Err(fault) if !is_lasting(&fault) => return,
                    Err(_) => {}
                }
            }
            messages.ended();
        }

        // Recorded last, because the caller may drop this future before.
        self.resubscribed_at.fetch_max(breaks, Relaxed);
        pushes.interrupted();
    }

    /// Returns true if the connection uses RESP3. Otherwise a subscription would make it useless
    /// for all other commands.
    async fn supports_pushes(&self) -> Result<bool, NodeFault> {
        match self.send(Command::new("HELLO")).await {
            Ok(Reply::Array(fields)) => Ok(fields
                .chunks(2)
                .any(|field| field == [Reply::Text(b"proto".into()), Reply::Int(3)])),
            Err(fault) if !is_lasting(&fault) => Err(fault),
            _ => Ok(false),
        }
    }
}

impl RedisRs<MultiplexedConnection> {
    /// Creates a client that opens its connections with `client`.
    pub(crate) fn from_client(client: redis::Client) -> Self {
        let target = client.get_connection_info();
        let name = match target.redis_settings().db() {
            0 => target.addr().to_string(),
            database => format!("{}/{database}", target.addr()),
        };
        // The engine times the requests, and the redis crate's defaults are shorter than its limits.
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_TIMEOUT))
            .set_response_timeout(None);

        Self::from_fn(name, move || {
            let (client, config) = (client.clone(), config.clone());
            async move {
                client
                    .get_multiplexed_async_connection_with_config(&config)
                    .await
            }
        })
    }
}

impl RedisRsPushes {
    /// Returns the function for the redis crate's `set_push_sender`.
    pub fn sender(
        &self,
    ) -> impl Fn(PushInfo) -> Result<(), redis::aio::SendError> + Send + Sync + 'static {
        let pushes = self.clone();
        move |push| {
            pushes.dispatch(&push);
            Ok(())
        }
    }

    fn dispatch(&self, push: &PushInfo) {
        match (&push.kind, push.data.as_slice()) {
            (PushKind::Disconnection, _) => {
                self.0.lock().breaks += 1;
                self.interrupted();
            }
            (PushKind::Message, [Value::BulkString(channel), Value::BulkString(payload)]) => {
                let channel = String::from_utf8_lossy(channel);
                let found = self.0.lock().channels.get(&*channel).cloned();
                if let Some(messages) = found {
                    messages.message(payload);
                }
            }
            _ => {}
        }
    }

    /// Makes the waiters poll the server, because pushes may have been lost.
    fn interrupted(&self) {
        let channels = self.0.lock().channels.clone();
        for messages in channels.values() {
            messages.interrupted();
        }
    }
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> Client for RedisRs<C> {
    fn execute(&self, command: Command) -> Answer<'_, Reply> {
        Box::pin(self.send_and_subscribe(command))
    }

    fn execute_for_node(&self, command: Command) -> Answer<'_, Reply> {
        // `from_fn` replaces a hung connection by itself.
        if matches!(self.source, Source::Function(_)) || is_multiplexed(type_name::<C>()) {
            Box::pin(Overdue::multiplexed(self.send_and_subscribe(command)))
        } else {
            self.execute(command)
        }
    }

    fn subscribe<'a>(&'a self, channel: &'a str, messages: Messages) -> Answer<'a, bool> {
        Box::pin(async move {
            let Some(pushes) = &self.pushes else {
                return Ok(false);
            };
            if !self.supports_pushes().await? {
                return Ok(false);
            }

            let subscribe = Command::new("SUBSCRIBE").arg(channel);
            pushes
                .0
                .lock()
                .channels
                .insert(channel.to_owned(), messages);

            match self.send(subscribe).await {
                Ok(_) => Ok(true),
                Err(fault) => {
                    pushes.0.lock().channels.remove(channel);
                    // The user may lack the permission.
                    if is_lasting(&fault) {
                        Ok(false)
                    } else {
                        Err(fault)
                    }
                }
            }
        })
    }

    fn connecting(&self) -> Option<Answer<'_, ()>> {
        match &self.source {
            Source::Fixed(_) => None,
            Source::Function(function) => function.connecting(),
        }
    }
}

/// Returns true for the redis crate's own connections, which are all multiplexed. A program's type may
/// be a pool. This goes by the type's name, because most of them need a feature that redsync leaves off.
/// The module counts too, because a program may itself be called `redis`.
fn is_multiplexed(type_name: &str) -> bool {
    type_name.starts_with("redis::aio::") || type_name.starts_with("redis::cluster_")
}

async fn request(mut connection: impl ConnectionLike, command: &Command) -> RedisResult<Value> {
    let mut request = redis::Cmd::new();
    for part in command.parts() {
        request.arg(part);
    }
    connection.req_packed_command(&request).await
}

fn to_answer(reply: RedisResult<Value>) -> Result<Reply, NodeFault> {
    to_reply(reply.map_err(|error| to_fault(&error))?)
}

/// Converts an error of the function for connections.
fn no_connection(error: Box<dyn Error + Send + Sync>) -> NodeFault {
    let error: Arc<dyn Error + Send + Sync> = error.into();
    NodeFault::unreachable(format!("cannot get a connection: {error}")).with_source(error)
}

/// Returns true if the server has refused, and would refuse again.
fn is_lasting(fault: &NodeFault) -> bool {
    fault.code().is_some() && !fault.is_transient()
}

fn to_fault(error: &RedisError) -> NodeFault {
    match error.code() {
        Some(code) => refused(
            code,
            error.detail().unwrap_or_default(),
            &Account::unknown(),
        ),
        None if error.is_connection_refusal() => NodeFault::unreachable(error.to_string()),
        // The server may have got the command.
        None => NodeFault::disconnected(error.to_string()).with_timeout(error.is_timeout()),
    }
}

fn to_reply(value: Value) -> Result<Reply, NodeFault> {
    let all = |values: Vec<Value>| {
        values
            .into_iter()
            .map(to_reply)
            .collect::<Result<_, _>>()
            .map(Reply::Array)
    };

    match value {
        Value::Nil => Ok(Reply::Nil),
        Value::Int(number) => Ok(Reply::Int(number)),
        Value::Boolean(yes) => Ok(Reply::Int(yes.into())),
        Value::BulkString(text) => Ok(Reply::Text(text)),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => {
            Ok(Reply::Text(text.into_bytes()))
        }
        Value::Okay => Ok(Reply::Text(b"OK".to_vec())),
        Value::Array(values) | Value::Set(values) => all(values),
        Value::Map(pairs) => all(pairs.into_iter().flat_map(<[Value; 2]>::from).collect()),
        Value::ServerError(error) => Err(refused(
            error.code(),
            error.details().unwrap_or_default(),
            &Account::unknown(),
        )),
        // The confirmation of a subscription.
        Value::Push { .. } => Ok(Reply::Nil),
        _ => Err(NodeFault::nonsense(
            "the server sent a reply of an unknown type",
        )),
    }
}

impl<C> fmt::Display for RedisRs<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl<C> fmt::Debug for RedisRs<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RedisRs({})", self.name)
    }
}

impl fmt::Debug for RedisRsPushes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "RedisRsPushes({} channels)",
            self.0.lock().channels.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_connections_of_the_redis_crate_count_as_multiplexed() {
        assert!(is_multiplexed(type_name::<MultiplexedConnection>()));
        assert!(is_multiplexed(type_name::<redis::aio::ConnectionManager>()));
        // As text, because this type needs a feature that redsync leaves off.
        let cluster = "redis::cluster_handling::async_connection::ClusterConnection";
        assert!(is_multiplexed(cluster));
        assert!(!is_multiplexed(type_name::<Mutex<MultiplexedConnection>>()));
        assert!(!is_multiplexed("redis::Pool"));
    }
}
