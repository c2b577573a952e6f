//! Subscribes a client to the channel on which a lock's server pushes grants.
//!
//! In a cluster, the channel must be in the lock's hash slot. A test shows whether the pushes of a
//! script really reach the subscriber.

use std::pin::pin;

use super::{Route, Server};
use crate::node::redis::connection::capabilities::Probe;
use crate::node::redis::dialect::client::{Messages, Reply};
use crate::node::redis::dialect::keys;
use crate::node::redis::dialect::pushes::echo_command;
use crate::node::redis::dialect::slots::lock_slot;
use crate::node::{ClientId, NodeFault};
use crate::protocol::LockName;
use crate::runtime::cold::Cold;

impl Route {
    /// Subscribes the client to its channel. Returns the channel as the scripts take it, or an
    /// empty string if the client cannot subscribe.
    #[inline(never)]
    pub(crate) fn push_channel<'a>(
        &'a self,
        client: &'a ClientId,
        name: &'a LockName,
    ) -> Cold<'a, Result<String, NodeFault>> {
        Box::pin(async move {
            let (is_subscribed, kind, channel) = match &self.server {
                Server::Single(server) => {
                    let is_cluster = server.connection().await?.capabilities.is_cluster;
                    let (kind, verb, channel) = if is_cluster {
                        let slot = lock_slot(name);
                        ('S', "SSUBSCRIBE", keys::channel_in_slot(client, slot))
                    } else {
                        ('P', "SUBSCRIBE", keys::channel(client))
                    };
                    (server.subscribe(name, verb, &channel).await?, kind, channel)
                }
                Server::Cluster(cluster) => {
                    let slot = lock_slot(name);
                    let (address, server) = cluster.server(Some(slot)).await?;
                    server.watch_slot(slot);
                    let channel = keys::channel_in_slot(client, slot);
                    let subscribing = server.subscribe(name, "SSUBSCRIBE", &channel);
                    let is_subscribed = cluster
                        .unless_replaced(Some(slot), &address, pin!(subscribing))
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
                    let subscribing =
                        || own.subscribe(&channel, Messages::new(&channel, &self.pushes, channels));
                    let is_subscribed = channels.subscribe(&channel, subscribing).await?;
                    (is_subscribed, 'P', channel)
                }
            };

            Ok(if is_subscribed {
                format!("{kind}{channel}")
            } else {
                String::new()
            })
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
    /// [`push_channel`](Self::push_channel) has returned. The node's own connections run this test
    /// when they subscribe.
    pub(crate) async fn test_own_client(&self, name: &LockName, contact: &str) {
        if let Server::Client {
            counts_receivers, ..
        } = &self.server
            && let Some(channel) = contact.get(1..)
            && counts_receivers.get() == Probe::Untested
        {
            match self.execute(echo_command(name, channel)).await {
                Err(fault) if fault.code().is_none() || fault.is_transient() => {}
                echo => counts_receivers.settle(matches!(echo, Ok(Reply::Int(1..)))),
            }
        }
    }
}
