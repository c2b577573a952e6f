//! Implements the future of one request on an open connection.
//!
//! It reports the outcome to the reconnecting connection: a reply, a broken connection, or a
//! timeout if it is dropped or overdue. These reports decide when the connection is replaced.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::open::Connection;
use super::reconnecting::Shared;
use super::silence::Timeout;
use crate::clock::node::CoarseInstant;
use crate::node::overdue::Overdue;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::wire::{Pending, Value};
use crate::node::{Answer, NodeFault};

/// The future of a command's reply.
pub(crate) enum Executing<'a> {
    /// On an open connection. The future is written by hand because it is on the hot path: each
    /// lock polls several of them.
    Direct(Exchange<'a>),
    /// On a connection that has yet to be made, or by another client.
    Boxed(Answer<'a, Reply>),
}

impl Future for Executing<'_> {
    type Output = Result<Reply, NodeFault>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Direct(exchange) => {
                let shared = exchange.shared;
                Pin::new(exchange)
                    .poll(context)
                    .map(|value| shared.read(value?))
            }
            Self::Boxed(answer) => answer.as_mut().poll(context),
        }
    }
}

/// One command and its reply.
pub(crate) struct Exchange<'a> {
    shared: &'a Arc<Shared>,
    connection: Arc<Connection>,
    since: CoarseInstant,
    stage: Stage,
}

enum Stage {
    /// Sent when the future is first polled.
    Unsent(Command),
    Sent(Pending),
    /// Its timeout has been reported, with this patience.
    Overdue(Pending, Duration),
    Answered,
}

impl<'a> Exchange<'a> {
    #[inline]
    pub(crate) fn begin(
        shared: &'a Arc<Shared>,
        connection: Arc<Connection>,
        command: Command,
    ) -> Self {
        Self {
            shared,
            connection,
            since: CoarseInstant::now(),
            stage: Stage::Unsent(command),
        }
    }

    /// Creates an exchange whose command has already been sent.
    pub(crate) fn sent(
        shared: &'a Arc<Shared>,
        connection: Arc<Connection>,
        reply: Pending,
    ) -> Self {
        Self {
            shared,
            connection,
            since: CoarseInstant::now(),
            stage: Stage::Sent(reply),
        }
    }

    /// Returns false if the server had no time to answer.
    fn report_timeout(&self, patience: Option<Duration>) -> bool {
        let timeout = Timeout::new(self.since, CoarseInstant::now(), patience);
        timeout
            .inspect(|timeout| self.shared.on_timeout(&self.connection, *timeout))
            .is_some()
    }

    #[cold]
    fn become_overdue(&mut self, patience: Duration) {
        Overdue::report_progress();
        self.stage = match std::mem::replace(&mut self.stage, Stage::Answered) {
            Stage::Sent(reply) if self.report_timeout(Some(patience)) => {
                Stage::Overdue(reply, patience)
            }
            stage => stage,
        };
    }
}

impl Future for Exchange<'_> {
    type Output = Result<Value, NodeFault>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let overdue = Overdue::current();
        if let Stage::Unsent(command) = &this.stage {
            if overdue.is_some() {
                Overdue::check_send()?;
            }
            this.stage = Stage::Sent(this.connection.wire.send(command));
        }

        let (Stage::Sent(reply) | Stage::Overdue(reply, _)) = &mut this.stage else {
            unreachable!("a future is not polled any more after it has completed");
        };
        let Poll::Ready(reply) = Pin::new(reply).poll(context) else {
            if let Some(overdue) = overdue {
                this.become_overdue(overdue.patience);
            }
            return Poll::Pending;
        };

        if overdue.is_none() {
            this.shared.slowness.record_timely(this.since);
        }
        this.stage = Stage::Answered;
        Poll::Ready(this.shared.on_reply(&this.connection, this.since, reply))
    }
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        match self.stage {
            Stage::Sent(_) => _ = self.report_timeout(None),
            Stage::Overdue(_, patience) => _ = self.report_timeout(Some(patience)),
            Stage::Unsent(_) | Stage::Answered => {}
        }
    }
}
