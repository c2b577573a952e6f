//! Follows the sentinels if the URL has `failover=off` (protocol §10).
//!
//! A task polls them for a few seconds after each reply of the server, because they need that long to
//! agree. An idle client keeps no connection to them. If most of them name another server, the task
//! dials that, and switches if it is a primary. Sentinels may be out of date, so otherwise it stays.

use std::sync::{Arc, Weak};

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Shared;
use crate::node::CONNECT_TIMEOUT;
use crate::node::redis::config::address::{SentinelPrimary, Target};
use crate::node::redis::config::lookups::Lookups;
use crate::node::redis::connection::discovery::{IdleConnections, Query};
use crate::node::redis::connection::open::Connection;
use crate::node::redis::connection::sentinel::POLL_INTERVAL;
use crate::node::redis::dialect::slots::HostAndPort;
use crate::runtime::cold::Cold;

/// What the requests on one connection share with the task that follows the sentinels.
pub(crate) struct Follower {
    /// The server to which the connection leads.
    server: HostAndPort,
    /// Notified at each reply.
    pub(super) activity: Notify,
}

impl Follower {
    /// Creates the follower of a connection to the `server` that the sentinels have just named.
    pub(crate) fn new(server: HostAndPort) -> Self {
        Self {
            server,
            activity: Notify::new(),
        }
    }
}

/// Ends after a switch to another server, or with `None` if there are no sentinels to follow.
#[inline(never)]
pub(super) fn follow_sentinels(
    shared: &Arc<Shared>,
    connection: &Arc<Connection>,
) -> Cold<'static, Option<()>> {
    let task = match (&connection.follower, &shared.dialler.address.target) {
        (Some(follower), Target::SentinelPrimary(watched)) => Some(Following {
            follower: Arc::clone(follower),
            watched: SentinelPrimary::clone(watched),
            shared: Arc::downgrade(shared),
            connection: Arc::downgrade(connection),
        }),
        _ => None,
    };
    Box::pin(async move {
        task?.run().await;
        Some(())
    })
}

struct Following {
    follower: Arc<Follower>,
    watched: SentinelPrimary,
    shared: Weak<Shared>,
    connection: Weak<Connection>,
}

impl Following {
    async fn run(mut self) {
        sleep(POLL_INTERVAL).await;
        loop {
            self.follower.activity.notified().await;

            let sentinels = self.watched.sentinels.iter();
            let connections: Vec<_> = sentinels.map(|_| IdleConnections::default()).collect();
            let mut polls_left = POLLS_AFTER_REQUEST;
            while polls_left > 0 {
                if self.poll(&connections).await {
                    return;
                }
                polls_left -= 1;
                if std::pin::pin!(self.follower.activity.notified()).enable() {
                    polls_left = POLLS_AFTER_REQUEST;
                }
            }
        }
    }

    /// Asks the sentinels, and takes at least [`POLL_INTERVAL`]. Returns true at once after a switch.
    async fn poll(&mut self, connections: &[IdleConnections]) -> bool {
        let (watched, command) = (&self.watched, self.watched.command());
        let next_poll = sleep(POLL_INTERVAL);
        let login = (&watched.login, &watched.account);
        let mut query = Query::new(connections, &watched.sentinels, login, &command);
        let named = |answers: &_| watched.majority_answer(answers).flatten();
        let answers = timeout(CONNECT_TIMEOUT, query.until(|it| named(it).is_some())).await;

        if let Some(named) = named(&answers.unwrap_or_default())
            && named != self.follower.server
            && self.switch_to(&named).await.is_some()
        {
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
        let lookups = Lookups::default();
        let dial = lookups.scope(shared.dialler.open_at(endpoint, None, None));
        let new = lookups.timeout(CONNECT_TIMEOUT, dial).await?.ok()?;

        let is_replica = new.server_info.as_ref().is_some_and(|it| it.is_replica());
        if is_replica || !shared.switch(&self.connection.upgrade()?, new) {
            return None;
        }
        *shared.dialler.named_primary.lock() = Some(named.clone());
        Some(())
    }
}

const POLLS_AFTER_REQUEST: u32 = 4;
