//! Connects to the nodes before a request, and keeps each attempt within the caller's wait limit
//! (protocol §6).
//!
//! The wait limit is a deadline, but the caller must not miss a free lock just because the server
//! is far away. So in the first attempt, each step may take a few of that server's measured round
//! trips, even after the deadline. A server that has never answered gets no extra time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::engine::Engine;
use crate::engine::settings::Settings;
use crate::error::{Error, NodeError, Operation};
use crate::node::latency::LatencyEstimate;
use crate::node::{FaultKind, NodeFault};
use crate::protocol::{Instant, LockName};
use crate::runtime::cold::Cold;
use crate::wait::TryLimit;

impl Engine {
    /// Returns true if a majority of the nodes has a connection for requests about the lock `name`.
    #[inline]
    pub(crate) fn is_connected(&self, name: Option<&LockName>) -> bool {
        let connecting = self
            .nodes
            .iter()
            .filter(|node| node.connecting(name).is_some())
            .count();
        connecting <= self.quorum.tolerated()
    }

    /// Waits until a majority of the nodes is connected, or cannot be. The others go on connecting
    /// in the background.
    ///
    /// Call this before a request, so that connecting counts neither against its timeout nor
    /// against the validity. Cancel safe.
    pub(crate) async fn connect(&self, name: Option<&LockName>) {
        if !self.is_connected(name) {
            self.try_connect(name).await;
        }
    }

    /// Connects like [`connect`](Self::connect), and returns the faults of the nodes that failed
    /// meanwhile.
    #[inline(never)]
    pub(crate) fn try_connect<'a>(
        &'a self,
        name: Option<&'a LockName>,
    ) -> Cold<'a, Vec<NodeFault>> {
        Box::pin(async move {
            let connecting =
                self.nodes
                    .iter()
                    .zip(&self.latencies)
                    .filter_map(|(node, latency)| {
                        let latency = Arc::clone(latency);
                        let connecting = node.connecting(name)?;
                        Some(Box::pin(LatencyEstimate::scope(Some(latency), connecting)))
                    });
            let mut connecting: Vec<_> = connecting.collect();
            let mut missing = connecting.len().saturating_sub(self.quorum.tolerated());

            let mut faults = Vec::new();
            poll_fn(|context| {
                connecting.retain_mut(|node| match node.as_mut().poll(context) {
                    Poll::Ready(connected) => {
                        missing = missing.saturating_sub(connected.is_ok().into());
                        faults.extend(connected.err());
                        false
                    }
                    Poll::Pending => true,
                });

                if missing == 0 || connecting.len() < missing {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            })
            .await;

            faults
        })
    }

    /// Connects like [`connect`](Self::connect), for one attempt. Fails if `limit` is reached
    /// first.
    #[inline(never)]
    pub(crate) fn connect_within<'a>(
        &'a self,
        settings: &'a Settings,
        limit: TryLimit,
    ) -> Cold<'a, Result<(), Error>> {
        Box::pin(async move {
            let name = Some(&settings.name);
            let began = self.clock.now();
            let mut connecting = pin!(self.connect(name));
            let mut end = limit.end();

            while self.timeout_at(end, &mut connecting).await.is_none() && !self.is_connected(name)
            {
                let now = self.clock.now();
                let after = now.saturating_since(began);
                let missing = self
                    .all_nodes()
                    .filter(|index| self.nodes[*index].connecting(name).is_some());

                // The deadline has passed. In a first attempt, wait on while some node's next step is
                // not overdue.
                let time_left = |latency: &LatencyEstimate| {
                    latency
                        .reply_timeout()
                        .min(settings.timeout())
                        .saturating_sub(latency.since_last_step().min(after))
                };
                let left = missing
                    .clone()
                    .map(|index| time_left(&self.latencies[index]))
                    .max();

                let Some(left) = left.filter(|left| limit.is_first() && !left.is_zero()) else {
                    let timed_out =
                        |index: usize| NodeError::timeout(index, self.node_name(index), after);
                    let errors = missing.map(timed_out).collect();
                    return Err(self.no_quorum(name.cloned(), Operation::Lock, errors));
                };

                end = Some(now + left);
            }

            Ok(())
        })
    }

    /// Returns how long `limit` allows the attempt's next request to take.
    pub(crate) fn request_time_limit(&self, settings: &Settings, limit: TryLimit) -> Duration {
        let left = self.time_until(limit.end());
        if left < settings.timeout() {
            left.max(self.reply_timeout(settings, limit))
        } else {
            left
        }
    }

    /// Returns how long a majority may take to answer a request of the first attempt, even after
    /// the deadline.
    pub(crate) fn reply_timeout(&self, settings: &Settings, limit: TryLimit) -> Duration {
        let mut timeouts: Vec<_> = self
            .latencies
            .iter()
            .map(|latency| latency.reply_timeout())
            .collect();
        // A node that has never answered says nothing about the others.
        timeouts.retain(|timeout| limit.is_first() && !timeout.is_zero());
        timeouts.sort_unstable();

        timeouts
            .get(self.quorum.majority() - 1)
            .map_or_default(|timeout| settings.timeout().min(*timeout))
    }

    /// Connects for an attempt, if necessary. Returns true if the attempt reuses older connections,
    /// which the network may have dropped silently.
    pub(crate) async fn connect_for_try(
        &self,
        settings: &Settings,
        limit: TryLimit,
    ) -> Result<bool, Error> {
        if self.is_connected(Some(&settings.name)) {
            if self.nodes.iter().any(|it| it.checking_primary().is_some()) {
                self.await_primaries(limit).await;
            }
            return Ok(true);
        }

        self.connect_within(settings, limit).await?;
        // The client may only have waited for the sentinels, and kept an old connection.
        Ok(self.may_fail_over() && self.is_connected(Some(&settings.name)))
    }

    /// Waits until a majority of the nodes knows its primary. Leaves half of the time before the `limit`
    /// to the attempt.
    #[inline(never)]
    fn await_primaries(&self, limit: TryLimit) -> Cold<'_, ()> {
        let nodes = self.nodes.iter();
        let mut checks: Vec<_> = nodes.filter_map(|it| it.checking_primary()).collect();
        let end = limit.end().map(|end| {
            let now = self.clock.now();
            now + end.saturating_since(now) / 2
        });
        let enough = poll_fn(move |context| {
            checks.retain_mut(|check| check.as_mut().poll(context).is_pending());
            if checks.len() <= self.quorum.tolerated() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        Box::pin(async move { _ = self.timeout_at(end, enough).await })
    }

    /// Returns true if the request sent at `sent` failed with `error` because its connections were
    /// dead, and new ones are open now. The caller may then repeat it.
    pub(crate) async fn has_reconnected(
        &self,
        settings: &Settings,
        limit: TryLimit,
        sent: Instant,
        error: &Error,
    ) -> bool {
        let Error::NoQuorum { nodes, .. } = error else {
            return false;
        };

        let is_connected = || self.is_connected(Some(&settings.name));
        if self.time_until(limit.end()).is_zero() {
            return false;
        }

        if is_connected() {
            // Another caller may have reconnected already.
            let waited = self.clock.now().saturating_since(sent);
            return nodes.iter().any(|node| match node {
                NodeError::Failed { source, .. } => source.kind() == FaultKind::Disconnected,
                NodeError::Timeout { index, .. } => {
                    self.latencies[*index].has_connected_within(waited)
                }
                _ => false,
            });
        }

        // A node expects a new connection to take as long as the last one. After a timeout, the
        // network path may have changed, so it gets more time.
        let was_silent = nodes
            .iter()
            .any(|node| matches!(node, NodeError::Timeout { .. }));
        let grace = if was_silent {
            settings.timeout() / 2
        } else {
            Duration::ZERO
        };
        let end = self.clock.now() + grace;

        while self.connect_within(settings, limit).await.is_ok() && !is_connected() {
            let next = self.clock.now() + RECONNECT_PAUSE;
            if next > limit.end().map_or(end, |limit| limit.min(end)) {
                break;
            }
            self.clock.sleep_until(next).await;
        }

        is_connected()
    }
}

const RECONNECT_PAUSE: Duration = Duration::from_millis(5);
