//! Tells the program what became of a call: its events, its warnings, and its error at the limit.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::Engine;
use crate::engine::settings::Settings;
use crate::error::{Error, NodeError};
use crate::events;
use crate::lock::guard::Guard;
use crate::protocol::{Instant, LockName, Quorum, RequestTimeout};
use crate::wait::WaitLimit;

/// Logs each reason for a long wait once.
#[derive(Default)]
pub(super) struct WaitWarnings {
    pub(super) has_warned_of_data: bool,
    pub(super) has_warned_of_restart: bool,
}

impl WaitWarnings {
    /// Warns if `refusal` shows that the key is probably not a lock.
    pub(super) fn warn_of_data(&mut self, name: &LockName, refusal: &Error) {
        if !self.has_warned_of_data {
            self.has_warned_of_data = events::waits_behind_data(name, refusal);
        }
    }

    /// Warns if `refusal` comes from nodes that have just restarted. A call for several locks warns
    /// only once for all of them.
    pub(super) fn warn_of_restart(&mut self, settings: &Settings, refusal: &Error) {
        if let Some(wait) = refusal.wait_for_restarted()
            && !self.has_warned_of_restart
        {
            self.has_warned_of_restart = true;
            if settings
                .role
                .call()
                .is_none_or(|call| call.is_first_restart_warning())
            {
                events::waits_for_restarted(&settings.name, wait, refusal);
            }
        }
    }
}

/// Corrects the error of a wait that ended at its time limit, if it has one.
///
/// The limit may have cut the last request's timeout below a node's usual round trip. Such a node
/// does not count as failed if it is connected and has replied before. If the nodes have just granted
/// another lock of the call, only a full timeout counts. Without these timeouts, "no quorum" may turn
/// into "taken".
pub(crate) fn correct_deadline_error(engine: &Engine, settings: &Settings, error: Error) -> Error {
    if !matches!(settings.limit, WaitLimit::UpTo(_)) {
        return error;
    }
    let Error::NoQuorum {
        name: Some(name),
        operation,
        total,
        nodes,
        ..
    } = error
    else {
        return error;
    };

    let timeout = settings.timeout();
    let is_cut_short = |error: &NodeError| match error {
        NodeError::Timeout { after, .. } if *after < timeout => {
            engine.node_index(error).is_some_and(|index| {
                let latency = &engine.latencies[index];
                let is_connected = engine.nodes[index].connecting(Some(&name)).is_none();
                let usual = latency.reply_timeout().max(RequestTimeout::LEAST);
                is_connected
                    && latency.has_replied()
                    && (*after < usual || settings.role.follows_a_grant())
            })
        }
        _ => false,
    };

    let nodes: Vec<NodeError> = nodes
        .into_iter()
        .filter(|error| !is_cut_short(error))
        .collect();
    let failed = nodes.iter().filter(|error| !error.is_answer()).count();
    if failed <= engine.quorum.tolerated() {
        Error::taken(name, operation, nodes)
    } else {
        Error::no_quorum(Some(name), operation, total, nodes)
    }
}

/// How the tries of one call have gone so far.
#[derive(Default)]
pub(crate) struct Tries {
    pub(crate) count: u32,
    /// True if another client had the lock.
    pub(super) has_met_holder: bool,
    /// True if another client had at least one lease. Callers that arrive together can split a free lock like that.
    has_met_rival: bool,
}

impl Tries {
    #[cold]
    pub(super) fn note_refusal(&mut self, refusal: &Error, quorum: Quorum) {
        let tokens = refusal.nodes().iter().filter_map(|node| match node {
            NodeError::Taken { holder, .. } => Some(holder.token()),
            _ => None,
        });
        let leases_of = |token| tokens.clone().filter(|other| *other == token).count();
        let most = tokens.clone().map(leases_of).max().unwrap_or(0);
        self.has_met_holder |= most >= quorum.majority();
        self.has_met_rival |= most > 0;
    }
}

/// Emits the event for one call to acquire a lock: acquired, not acquired, or cancelled if it is
/// dropped before [`end`](Self::end).
pub(crate) struct Acquiring {
    engine: Arc<Engine>,
    name: LockName,
    pub(super) began: Instant,
    pub(crate) tries: Tries,
    is_over: bool,
}

impl Acquiring {
    pub(crate) fn begin(engine: &Arc<Engine>, name: &LockName, began: Instant) -> Self {
        Self {
            engine: Arc::clone(engine),
            name: name.clone(),
            began,
            tries: Tries::default(),
            is_over: false,
        }
    }

    pub(crate) fn end(mut self, locked: Result<Guard, Error>) -> Result<Guard, Error> {
        self.is_over = true;

        match &locked {
            Ok(guard) => events::acquired(
                &self.name,
                self.tries.count,
                || self.waited(),
                || guard.remaining(),
            ),
            Err(error) => events::not_acquired(&self.name, self.tries.count, self.waited(), error),
        }
        locked.map(|mut guard| {
            // A refusal may show only a part of a holder's leases. A split is over within one request's timeout.
            let has_outlasted_split = || self.waited() > guard.state.config.timing.timeout;
            guard.has_waited =
                self.tries.has_met_holder || self.tries.has_met_rival && has_outlasted_split();
            guard.given_to_caller()
        })
    }

    fn waited(&self) -> Duration {
        self.engine.clock.now().saturating_since(self.began)
    }
}

impl Drop for Acquiring {
    fn drop(&mut self) {
        if !self.is_over {
            events::cancelled(&self.name, self.tries.count, self.waited());
        }
    }
}
