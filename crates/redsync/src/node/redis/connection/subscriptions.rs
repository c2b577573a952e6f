//! Remembers whether subscriptions break the connections to a server.
//!
//! Some proxies close the connection at `SUBSCRIBE`, or refuse other commands after it. New connections
//! then do without pushes, and waiters poll. An upgrade repeats the last subscription, to find out
//! whether it works again.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use crate::node::overdue::Cutoff;
use crate::node::redis::wire::{Command, Value};
use crate::node::{Applied, NodeFault};
use crate::sync::Mutex;

#[derive(Default)]
pub(super) struct SubscriptionHistory {
    /// How many subscriptions in a row have broken their connection.
    failures: AtomicU32,
    /// The last subscription, and the test of its pushes if there was one.
    last_commands: Mutex<Vec<Command>>,
}

impl SubscriptionHistory {
    pub(super) fn keeps_failing(&self) -> bool {
        self.failures.load(Relaxed) >= MAX_FAILED_SUBSCRIPTIONS
    }

    pub(super) fn last_commands(&self) -> Vec<Command> {
        self.last_commands.lock().clone()
    }

    pub(super) fn record_subscription(&self, command: &Command) {
        *self.last_commands.lock() = vec![command.clone()];
    }

    pub(super) fn record_test_of_pushes(&self, command: &Command) {
        self.last_commands.lock().push(command.clone());
    }

    /// Records the outcome of a subscription. A reply makes up for a single failure, but not for more.
    pub(super) fn record_outcome(&self, outcome: &Result<Value, NodeFault>) {
        match outcome {
            Ok(_) => _ = self.failures.compare_exchange(1, 0, Relaxed, Relaxed),
            Err(fault) if fault.applied() == Applied::Unknown && Cutoff::of(fault).is_none() => {
                self.failures.fetch_add(1, Relaxed);
            }
            Err(_) => {}
        }
    }

    /// Records that the server has refused a command because of a subscription.
    pub(super) fn record_refusal(&self) {
        self.failures.store(MAX_FAILED_SUBSCRIPTIONS, Relaxed);
    }

    pub(super) fn record_recovery(&self) {
        self.failures.store(0, Relaxed);
    }
}

/// A single disconnect may be a coincidence.
pub(crate) const MAX_FAILED_SUBSCRIPTIONS: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_disconnects_in_a_row_or_a_refusal_count_as_lasting() {
        for (events, expected) in [
            ("closed", false),
            ("closed closed", true),
            ("closed answered closed", false),
            ("unsent unsent", false),
            ("overdue overdue", false),
            ("refused answered", true),
            ("refused recovered", false),
        ] {
            let history = SubscriptionHistory::default();
            for event in events.split(' ') {
                match event {
                    "answered" => history.record_outcome(&Ok(Value::Nil)),
                    "closed" => history.record_outcome(&Err(NodeFault::disconnected(""))),
                    "unsent" => history.record_outcome(&Err(NodeFault::unreachable(""))),
                    "overdue" => history.record_outcome(&Err(Cutoff::BeforeCommand.into())),
                    "refused" => history.record_refusal(),
                    _ => history.record_recovery(),
                }
            }
            assert_eq!(history.keeps_failing(), expected, "{events}");
        }
    }
}
