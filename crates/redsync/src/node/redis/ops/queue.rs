//! Enters waiters into a lock's queue, renews their entries, and yields leases; all by `enter.lua`.
//!
//! The client subscribes to its channel first, so that it misses no push. If pushes are impossible
//! or unreliable, the result tells the waiter how often to poll.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::node::messages::no_places;
use crate::node::redis::connection::capabilities::Probe;
use crate::node::redis::connection::open::Preloaded;
use crate::node::redis::dialect::client::{Command, Messages, Reply};
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::pushes::echo_command;
use crate::node::redis::dialect::replies::{fence_arguments, parse_entered, unexpected};
use crate::node::redis::dialect::slots::slot_of;
use crate::node::redis::dialect::{keys, scripts};
use crate::node::redis::{RedisNode, Server};
use crate::node::{ClientId, Entered, NodeFault, Place, Placed};
use crate::protocol::LockName;

impl RedisNode {
    pub(crate) async fn enter_queue(
        &self,
        client: &ClientId,
        places: &[Place],
        is_yielding: bool,
    ) -> Result<Entered, NodeFault> {
        let Some(name) = places.first().map(|place| &place.claim.name) else {
            return Err(no_places());
        };
        if keys::is_split(name) {
            self.reject_split_name(name).await?;
        }
        if self.needs_permission_check(name) {
            Box::pin(self.check_permissions(name)).await?;
        }

        self.record_attempt(name, false);
        self.recently_queued.insert(name);
        let channel = self.push_channel(client, name).await?;

        let keys = &Keys::new(name).all();
        let arguments = |command: Command| {
            let command = command.arg(&channel).number(is_yielding.into());
            places.iter().fold(command, |command, place| {
                let (fence, retention) = fence_arguments(place.claim.fence);
                command
                    .arg(place.claim.token.as_str())
                    .number(place.claim.expiry.as_millis())
                    .number(place.ticket.as_micros())
                    .number(place.round.as_u32().into())
                    .number(fence)
                    .number(retention)
            })
        };

        self.preload(name, Preloaded::Enter);
        let entering = self.run(name, &scripts::ENTER, keys, arguments);
        let mut reply = tokio::join!(biased; entering, self.test_own_client(name, &channel)).0?;
        // One call drops a limited number of dead waiters. The reply 1 means that more may be left.
        let mut repeated_calls = RepeatedCalls::default();
        while matches!(reply, Reply::Int(1)) {
            repeated_calls.pause().await;
            let further = self.run(name, &scripts::ENTER, keys, arguments).await;
            reply = further.map_err(NodeFault::perhaps_applied)?;
        }

        let entered = parse_entered(&reply, places.len())
            .ok_or_else(|| unexpected("the enter script", &reply))?;
        let is_granted = entered
            .places
            .iter()
            .any(|placed| matches!(placed, Placed::Granted(_)));
        if is_granted {
            self.confirm_replicas(name).await?;
        }

        Ok(if channel.is_empty() {
            entered.unless_asked_within(POLL_INTERVAL)
        } else if self.may_lose_pushes(name) {
            entered.unless_asked_within(BACKUP_POLL_INTERVAL)
        } else {
            entered
        })
    }

    /// Returns true if the subscription may be on another shard than the lock.
    pub(crate) fn may_lose_pushes(&self, name: &LockName) -> bool {
        let probe = match &self.server {
            Server::Client {
                counts_receivers, ..
            } => counts_receivers.get(),
            _ => self.capabilities(name, |capabilities| capabilities.counts_receivers.get()),
        };
        probe != Probe::Passed
    }

    /// Tests once whether scripts count the program's own client as a receiver of `contact`, which
    /// [`push_channel`](Self::push_channel) has returned. Our connections do so when they subscribe.
    async fn test_own_client(&self, name: &LockName, contact: &str) {
        if let Server::Client {
            counts_receivers, ..
        } = &self.server
            && let Some(channel) = contact.get(1..)
            && counts_receivers.get() == Probe::Untested
        {
            match self.execute(echo_command(name, channel)).await {
                Err(fault) if fault.code().is_none() || fault.may_pass() => {}
                echo => counts_receivers.settle(matches!(echo, Ok(Reply::Int(1..)))),
            }
        }
    }

    /// Subscribes the client to its channel. Returns the channel as the scripts take it, or an
    /// empty string if the client cannot subscribe.
    pub(crate) async fn push_channel(
        &self,
        client: &ClientId,
        name: &LockName,
    ) -> Result<String, NodeFault> {
        let (is_subscribed, kind, channel) = match &self.server {
            Server::Single(server) => {
                let is_cluster = server.connection().await?.capabilities.is_cluster;
                let (kind, verb, channel) = if is_cluster {
                    let slot = slot_of(name.as_str().as_bytes());
                    ('S', "SSUBSCRIBE", keys::channel_in_slot(client, slot))
                } else {
                    ('P', "SUBSCRIBE", keys::channel(client))
                };
                (server.subscribe(name, verb, &channel).await?, kind, channel)
            }
            Server::Cluster(cluster) => {
                let slot = slot_of(name.as_str().as_bytes());
                let (address, server) = cluster.server(Some(slot)).await?;
                let channel = keys::channel_in_slot(client, slot);
                let subscribing = server.subscribe(name, "SSUBSCRIBE", &channel);
                let is_subscribed = cluster
                    .unless_replaced(Some(slot), &address, subscribing)
                    .await?;
                (is_subscribed, 'S', channel)
            }
            Server::Client {
                client: own,
                channels,
                number,
                ..
            } => {
                let channel = keys::node_channel(client, *number);
                let subscribing = || own.subscribe(&channel, Messages::new(&channel, &self.pushes));
                let is_subscribed = channels.subscribe(&channel, subscribing).await?;
                (is_subscribed, 'P', channel)
            }
        };

        Ok(if is_subscribed {
            format!("{kind}{channel}")
        } else {
            String::new()
        })
    }
}

/// The locks that this client has queued for since it last found them free: a direct-mapped cache
/// of the hashes of their names. A wrong answer only makes a release slower.
///
/// It is allocated at the first entry into a queue, so a client without waiters never computes a
/// hash.
#[derive(Default)]
pub(crate) struct RecentlyQueued(OnceLock<Box<[AtomicU64]>>);

impl RecentlyQueued {
    const CAPACITY: usize = 1024;

    fn insert(&self, name: &LockName) {
        let hashes = self
            .0
            .get_or_init(|| (0..Self::CAPACITY).map(|_| AtomicU64::new(0)).collect());
        let hash = Self::hash(name);
        hashes[hash as usize % Self::CAPACITY].store(hash, Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, name: &LockName) {
        let Some(hashes) = self.0.get() else { return };
        let hash = Self::hash(name);
        let entry = &hashes[hash as usize % Self::CAPACITY];
        if entry.load(Ordering::Relaxed) == hash {
            entry.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn contains(&self, name: &LockName) -> bool {
        let Some(hashes) = self.0.get() else {
            return false;
        };
        let hash = Self::hash(name);
        hashes[hash as usize % Self::CAPACITY].load(Ordering::Relaxed) == hash
    }

    fn hash(name: &LockName) -> u64 {
        let mut hasher = DefaultHasher::new();
        name.as_str().hash(&mut hasher);
        hasher.finish()
    }
}

/// Throttles the repeated calls of a script that has not dropped all dead waiters yet.
#[derive(Default)]
pub(crate) struct RepeatedCalls(u32);

impl RepeatedCalls {
    /// The first calls follow without a pause: enough for some 30,000 dead waiters.
    const AT_ONCE: u32 = 128;

    /// The pause before each later call, in case a faulty server never finishes.
    const PAUSE: Duration = Duration::from_millis(20);

    /// Waits before the next call, if necessary. Cancel safe.
    pub(crate) async fn pause(&mut self) {
        self.0 += 1;
        if self.0 > Self::AT_ONCE {
            Box::pin(tokio::time::sleep(Self::PAUSE)).await;
        }
    }
}

/// How often a waiter polls if the server cannot push.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often it polls if pushes may get lost.
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(250);
