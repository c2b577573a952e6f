//! Opens a connection, and asks the server who it is before the first request.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use crate::clock::{Clock, SystemClock};
use crate::node::NodeFault;
use crate::node::redis::client::{Command, Reply};
use crate::node::redis::connect::address::{Address, Failover, Target};
use crate::node::redis::connect::connection::{Connection, ConnectionDriver};
use crate::node::redis::connect::stream::{FirstBytes, connect, speaks_tls};
use crate::node::redis::faults::{
    closed_silently, connect_fault, disconnect_before_use, is_denied, lacks_hello, no_scripts, refused,
    socket_fault, speaks_tls_fault,
};
use crate::node::redis::pushes::Pushes;
use crate::node::redis::servers::facts::{self, Facts};
use crate::node::redis::servers::marker::Marker;
use crate::node::redis::servers::slots::has_moved;
use crate::node::redis::wire::{Broken, OnPush, Value, Wire};
use crate::node::redis::{replies, scripts};

/// The limit for connecting. Callers have shorter deadlines of their own.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// While an attempt is silent, another one starts beside it this often. If packets are lost, the first
/// attempt may never get an answer although the server is back.
pub(crate) const DIAL_AGAIN: Duration = Duration::from_millis(500);

/// The largest number of parallel attempts, because each costs memory for a server's first replies. The first
/// one and the latest ones go on.
const DIALS: usize = 3;

/// Connects to one server.
pub(crate) struct Dialler {
    pub(crate) address: Address,
    /// The listeners for the server's messages.
    pub(crate) pushes: Arc<Pushes>,
    /// True if the server has accepted a connection during the present attempt.
    is_connected: AtomicBool,
    /// True if the server does not know HELLO, which RESP3 needs.
    lacks_hello: AtomicBool,
}

/// A new connection, a signal for its end, and what the server said about itself.
pub(crate) struct Dialled {
    pub(crate) connection: Arc<Connection>,
    pub(crate) is_gone: watch::Receiver<bool>,
    pub(crate) facts: Option<Facts>,
}

impl Dialler {
    pub(crate) fn new(address: Address, pushes: Arc<Pushes>) -> Self {
        Self { address, pushes, is_connected: AtomicBool::new(false), lacks_hello: AtomicBool::new(false) }
    }

    pub(crate) async fn dial_until_answered(self: &Arc<Self>) -> Result<Dialled, NodeFault> {
        self.is_connected.store(false, Ordering::Relaxed);
        let in_time = async {
            let mut dialling = JoinSet::new();
            let mut attempts = VecDeque::<AbortHandle>::with_capacity(DIALS);
            loop {
                if attempts.len() == DIALS
                    && let Some(attempt) = attempts.remove(1)
                {
                    // The first attempt goes on, in case the server is far away.
                    attempt.abort();
                }
                attempts.push_back(dialling.spawn(Arc::clone(self).dial()));
                let again = tokio::time::sleep(DIAL_AGAIN);
                let mut again = pin!(again);
                loop {
                    tokio::select! {
                        biased;
                        Some(dialled) = dialling.join_next() => match dialled {
                            Ok(dialled) => return dialled,
                            Err(error) if error.is_cancelled() && attempts.len() == DIALS => {}
                            Err(_) => return Err(NodeFault::unreachable("the runtime is ending")),
                        },
                        () = &mut again => break,
                    }
                }
            }
        };
        let silent = |_| {
            Err(NodeFault::unreachable(match self.is_connected.load(Ordering::Relaxed) {
                true => format!(
                    "it accepts connections but sends nothing within {CONNECT_TIMEOUT:?}; it may hang, or not be a Redis"
                ),
                false => format!("no connection within {CONNECT_TIMEOUT:?}"),
            }))
        };
        tokio::time::timeout(CONNECT_TIMEOUT, in_time).await.unwrap_or_else(silent)
    }

    /// Connects once, and asks the server who it is.
    async fn dial(self: Arc<Self>) -> Result<Dialled, NodeFault> {
        let Address { target, login, account, .. } = &self.address;
        let found;
        let (endpoint, sentinels) = match target {
            Target::Watched(watched) => {
                let sentinels;
                (found, sentinels) = watched.find().await?;
                (&found, Some(sentinels))
            }
            Target::Server(endpoint) => (endpoint, None),
        };
        let (gone, is_gone) = watch::channel(false);
        let first = FirstBytes::default();
        let transport = connect(endpoint, &first).await;
        let transport = transport.map_err(|error| {
            let fault = socket_fault(&error, &first.read(), endpoint.has_tls(), account);
            match (target, endpoint.host_and_port()) {
                (Target::Watched(_), Some((host, port))) if fault.remedy().is_none() => {
                    let message = format!("the sentinels name {host}:{port} as the primary, but {fault}");
                    NodeFault::unreachable(message)
                }
                _ => fault,
            }
        })?;
        self.is_connected.store(true, Ordering::Relaxed);
        // Without pushes, waiters ask the server.
        let has_pushes = !self.lacks_hello.load(Ordering::Relaxed);
        let (wire, driver) = Wire::new(transport, self.on_push(gone.clone()));
        let driver = tokio::spawn(async move {
            driver.await;
            gone.send_replace(true);
        });
        let driver = ConnectionDriver(driver.abort_handle());
        let greetings: Vec<_> = login.commands(has_pushes).iter().map(|command| wire.send(command)).collect();
        for greeting in greetings {
            match greeting.await {
                Ok(Value::Error(error)) if has_pushes && lacks_hello(&error) => {
                    self.lacks_hello.store(true, Ordering::Relaxed);
                    return Box::pin(self.dial()).await;
                }
                Ok(Value::Error(error)) => return Err(refused(error.code(), error.details(), account)),
                Ok(_) => {}
                Err(broken) if closed_silently(&broken, &first.read()) && speaks_tls(endpoint).await => {
                    return Err(speaks_tls_fault());
                }
                Err(broken) => {
                    return Err(connect_fault(&broken, &first.read(), endpoint.has_tls(), account));
                }
            }
        }
        let ask = |command: Command| wire.send(&command);
        // The release must not need a second round trip for its source: a client that is about to end has no
        // time for it. If the user may not load scripts, EVAL does it later.
        let [server, replication, memory] = Facts::questions();
        let (server, replication, memory, release, ..) = tokio::join!(
            ask(server),
            ask(replication),
            ask(memory),
            ask(scripts::RELEASE.load()),
            // Without this, a release could overtake the `enter` that it undoes, while that is sent again
            // with its source.
            ask(scripts::ENTER.load()),
            // Requests travel together only by this script.
            ask(scripts::BATCH.load()),
        );
        let text = |answer: Result<Value, Broken>| {
            let value = answer.map_err(|error| disconnect_before_use(&error));
            replies::text(value.and_then(|value| Reply::read(value, account)))
        };
        let answers = [text(server)?, text(replication)?, text(memory)?];
        if let Some(fault) = facts::no_store(&answers[0]).or_else(|| no_scripts(&release, account)) {
            return Err(fault);
        }
        // `None` if the server refuses INFO. Then its uptime is unknown.
        let mut facts = Facts::read(&answers, Instant::now());
        if !endpoint.is_verified() {
            facts.iter_mut().for_each(Facts::warn_unverified);
        }
        let is_cluster = facts.as_ref().is_some_and(|facts| facts.is_cluster);
        let marker = match self.address.failover {
            Failover::Never => None,
            Failover::Possible(_) if facts.as_ref().is_some_and(Facts::is_replica) => {
                return Err(NodeFault::unreachable(
                    "the server there is a replica now; its primary may have just changed",
                ));
            }
            Failover::Possible(cut_off) => {
                facts.iter_mut().for_each(Facts::may_fail_over);
                let marker = Marker::on(ask, is_cluster, cut_off).await;
                let marker = match sentinels {
                    Some(sentinels) => marker.named_by(sentinels),
                    None => marker,
                };
                let asked = SystemClock.now();
                let reply = ask(marker.stamping()).await.map_err(|error| disconnect_before_use(&error))?;
                if let Value::Error(error) = &reply
                    // The slot with the marker is just moving.
                    && !has_moved(&reply)
                {
                    let fault = refused(error.code(), error.details(), account);
                    if fault.remedy().is_some() {
                        return Err(if is_denied(&fault) { marker.denied(account) } else { fault });
                    }
                }
                // After another error, the server can still show its locks. It grants none before the script succeeds.
                marker.stamped(&reply, asked);
                Some(marker)
            }
        };
        let connection = Connection::new(wire, driver, marker, has_pushes, facts.as_ref());
        Ok(Dialled { connection: Arc::new(connection), is_gone, facts })
    }

    /// Returns what takes the server's messages. `gone` ends the connection.
    fn on_push(&self, gone: watch::Sender<bool>) -> OnPush {
        let pushes = Arc::clone(&self.pushes);
        Box::new(move |push| match push {
            [Value::Text(kind), Value::Text(channel), Value::Text(payload)]
                if matches!(&**kind, b"message" | b"smessage") =>
            {
                pushes.message(&String::from_utf8_lossy(channel), payload);
            }
            // The client never unsubscribes. If the server does, the channel's slot has moved.
            [Value::Text(kind), ..] if kind == b"sunsubscribe" => _ = gone.send_replace(true),
            _ => {}
        })
    }
}
