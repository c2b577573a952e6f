//! Follows the sentinels if the URL has `failover=off` (protocol §10).
//!
//! A task polls them for a few seconds after each reply of the server, because they need that long to
//! agree. An idle client keeps no connection to them. If most of them name another server, the task
//! dials that, and switches if it is a primary. Sentinels may be out of date, so otherwise it stays.
//!
//! A lock from the former primary would be left behind at that switch. So a new lock waits for the first
//! poll after an idle period, and for the first dial to a server. No other request waits.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::clock::node::NodeClock;
use crate::node::redis::config::address::{Failover, SentinelPrimary, Target};
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::primary::discovery::{IdleConnections, Query};
use crate::node::redis::connection::primary::sentinel::{FRESH, POLL_INTERVAL, REPLY_TIMEOUT};
use crate::node::redis::connection::reconnecting::{ReconnectingConnection, Shared};
use crate::node::redis::dialect::slots::HostAndPort;
use crate::node::{Answer, CONNECT_TIMEOUT};
use crate::protocol::Instant;
use crate::runtime::cold::Cold;

impl ReconnectingConnection {
    /// See [`Node::checking_primary`](crate::node::Node::checking_primary).
    #[inline]
    pub(crate) fn checking_primary(&self) -> Option<Answer<'static, ()>> {
        if self.shared.dialler.address.failover != Failover::Off {
            return None;
        }
        self.current()?.sentinel_watch.as_ref()?.delay_lock()
    }
}

/// What the requests on one connection share with the task that follows the sentinels.
pub(crate) struct SentinelWatch {
    /// The server to which the connection leads.
    server: HostAndPort,
    /// Notified at each reply, and when a new lock needs a poll.
    pub(crate) activity: Notify,
    status: watch::Sender<Status>,
}

#[derive(Clone, Copy)]
struct Status {
    /// The client counts as idle from then on. This is a time and not a flag, because the task does not
    /// run while its runtime or its process is frozen.
    idle_at: Instant,
    /// New locks wait until then.
    awaited_until: Instant,
}

impl Status {
    /// Makes new locks wait for a poll if the client has been idle. Returns true in that case.
    fn end_idle_period(&mut self, now: Instant) -> bool {
        let was_idle = now >= self.idle_at;
        if was_idle {
            self.awaited_until = now + REPLY_TIMEOUT;
            self.idle_at = now + FRESH;
        }
        was_idle
    }
}

impl SentinelWatch {
    /// Creates the watch of a connection to the `server` that the sentinels have just named.
    pub(crate) fn new(server: HostAndPort) -> Self {
        let status = Status {
            idle_at: NodeClock::now() + FRESH,
            awaited_until: Instant::default(),
        };
        Self {
            server,
            activity: Notify::new(),
            status: watch::Sender::new(status),
        }
    }

    /// Returns what a new lock must wait for, if anything.
    #[inline(never)]
    fn delay_lock(&self) -> Option<Answer<'static, ()>> {
        let now = NodeClock::now();
        if self.status.send_if_modified(|it| it.end_idle_period(now)) {
            self.activity.notify_one();
        }
        if self.status.borrow().awaited_until <= now {
            return None;
        }

        let mut status = self.status.subscribe();
        Some(Box::pin(async move {
            loop {
                let end = status.borrow_and_update().awaited_until;
                let left = end.saturating_since(NodeClock::now());
                if left.is_zero() || !matches!(timeout(left, status.changed()).await, Ok(Ok(()))) {
                    return Ok(());
                }
            }
        }))
    }

    /// Records that the task begins a query or a dial. New locks wait for at least `delay` of it.
    fn begin_step(&self, delay: Duration) {
        let now = NodeClock::now();
        self.status.send_modify(|status| {
            status.end_idle_period(now);
            status.idle_at = now + CONNECT_TIMEOUT + FRESH;
            status.awaited_until = status.awaited_until.max(now + delay);
        });
    }

    fn end_poll(&self) {
        let now = NodeClock::now();
        self.status.send_modify(|status| {
            status.idle_at = status.idle_at.min(now + FRESH);
            status.awaited_until = Instant::default();
        });
    }
}

/// Ends after a switch to another server, or with `None` if there are no sentinels to follow.
#[inline(never)]
pub(crate) fn follow_sentinels(
    shared: &Arc<Shared>,
    connection: &Arc<Connection>,
) -> Cold<'static, Option<()>> {
    let task = match (&connection.sentinel_watch, &shared.dialler.address.target) {
        (Some(sentinel_watch), Target::SentinelPrimary(watched)) => Some(WatchTask {
            sentinel_watch: Arc::clone(sentinel_watch),
            watched: SentinelPrimary::clone(watched),
            shared: Arc::downgrade(shared),
            connection: Arc::downgrade(connection),
            unusable: None,
        }),
        _ => None,
    };
    Box::pin(async move {
        task?.run().await;
        Some(())
    })
}

struct WatchTask {
    sentinel_watch: Arc<SentinelWatch>,
    watched: SentinelPrimary,
    shared: Weak<Shared>,
    connection: Weak<Connection>,
    /// The server that the sentinels name, if a dial has not found a primary there.
    unusable: Option<HostAndPort>,
}

impl WatchTask {
    async fn run(mut self) {
        sleep(POLL_INTERVAL).await;
        loop {
            self.sentinel_watch.activity.notified().await;

            let sentinels = self.watched.sentinels.iter();
            let connections: Vec<_> = sentinels.map(|_| IdleConnections::default()).collect();
            let mut polls_left = POLLS_AFTER_REQUEST;
            while polls_left > 0 {
                if self.poll(&connections).await {
                    return;
                }
                polls_left -= 1;
                if std::pin::pin!(self.sentinel_watch.activity.notified()).enable() {
                    polls_left = POLLS_AFTER_REQUEST;
                }
            }
        }
    }

    /// Asks the sentinels, and takes at least [`POLL_INTERVAL`]. Returns true at once after a switch.
    async fn poll(&mut self, connections: &[IdleConnections]) -> bool {
        let (watched, command) = (&self.watched, self.watched.command());
        let next_poll = sleep(POLL_INTERVAL);
        self.sentinel_watch.begin_step(Duration::ZERO);
        let login = (&watched.login, &watched.account);
        let mut query = Query::new(connections, &watched.sentinels, login, &command);
        let named = |answers: &_| watched.majority_answer(answers).flatten();
        let answers = timeout(CONNECT_TIMEOUT, query.until(|it| named(it).is_some())).await;

        let mut has_switched = false;
        match named(&answers.unwrap_or_default()) {
            None => {}
            Some(named) if named == self.sentinel_watch.server => self.unusable = None,
            Some(named) => {
                let is_first_dial = self.unusable.as_ref() != Some(&named);
                let delay = if is_first_dial {
                    CONNECT_TIMEOUT
                } else {
                    Duration::ZERO
                };
                self.sentinel_watch.begin_step(delay);
                has_switched = self.switch_to(&named).await.is_some();
                self.unusable = Some(named);
            }
        }
        self.sentinel_watch.end_poll();
        if has_switched {
            return true;
        }

        _ = tokio::join!(next_poll, timeout(POLL_INTERVAL, query.finish()));
        false
    }

    /// Dials the `named` server, and uses it from now on if it is a primary.
    async fn switch_to(&self, named: &HostAndPort) -> Option<()> {
        let shared = self.shared.upgrade()?;
        let endpoint = self.watched.sentinels[0]
            .at(named.0.clone(), named.1)
            .ok()?;
        let new = shared
            .dialler
            .dial_until_answered(Some(&endpoint))
            .await
            .ok()?;

        let is_replica = new.server_info.as_ref().is_some_and(|it| it.is_replica());
        if is_replica || !shared.switch(&self.connection.upgrade()?, new) {
            return None;
        }
        *shared.dialler.named_primary.lock() = Some(named.clone());
        Some(())
    }
}

const POLLS_AFTER_REQUEST: u32 = 4;
