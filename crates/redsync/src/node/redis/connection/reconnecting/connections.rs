//! Decides which connection to a server is in use: when one is opened, given up, taken back or upgraded.
//!
//! This file does no I/O and reads no clock. Its caller reports each event with the time, and acts on the
//! result. Only the count of a connection's timeouts is elsewhere, in `silence`, so that a healthy
//! reply takes no lock.

use std::mem::replace;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::clock::node::TimerInstant;
use crate::node::NodeFault;

/// The connections to one server. `C` is a connection, and `A` a *connector*: a task that dials
/// until it has opened one, or gives up.
///
/// | state | a caller that needs a connection | what ends the state |
/// | --- | --- | --- |
/// | `Idle` | begins a dial | `begin`: `Connecting` |
/// | `Connecting` | joins the dial, or replaces a stalled one | `opened`: `Up`; `failed`: `Down`; `cancel`: `Idle` |
/// | `Up` | uses the connection | `give_up`: `Idle`, or `Down` if that happens too often |
/// | `Down` | fails during the backoff, and then begins a dial | `begin`: `Connecting` |
///
/// If a silent connection has `answered` before another has opened, any state becomes `Up`.
///
/// No method closes a connection. It returns those that it no longer needs, so that the caller can drop
/// them after unlocking.
pub(super) struct Connections<C, A> {
    state: State<C, A>,
    /// The last connection that has opened, while it is given up only for its silence, and since when.
    silent: Option<(Arc<C>, TimerInstant)>,
    /// The last connection that another has replaced while it was open, and when it was given up. A task
    /// keeps it open for a while, so that attempts can be recalled on it.
    retired: Option<(Weak<C>, TimerInstant)>,
    /// When the rate limit for reconnects permits a full burst again.
    burst_restored_at: Option<TimerInstant>,
    /// How many connections in a row were given up because their server refused to write.
    demotions: u32,
}

pub(super) enum State<C, A> {
    /// No request yet, or the last connection was given up.
    Idle,
    Connecting {
        connector: A,
        since: TimerInstant,
        /// The fault of the previous connector, if that has failed a moment ago.
        failed: Option<NodeFault>,
        /// How many connectors in a row have failed before.
        failures: u32,
    },
    Up(Arc<C>),
    Down {
        fault: NodeFault,
        failures: u32,
        retry_at: TimerInstant,
    },
}

/// What a caller that needs a connection does next.
pub(super) enum Next<'a, C, A> {
    Use(&'a Arc<C>),
    Fail(&'a NodeFault),
    /// It waits for this connector. If the previous one has just failed, it waits only briefly.
    Join(&'a A, Option<&'a NodeFault>),
    /// It gives up, because its runtime is ending and drops new tasks.
    Cancel,
    Begin,
}

/// The task of a connector, as one caller sees it.
pub(super) trait Task {
    /// False while it waits for its first poll, as it does in the queue of a busy worker.
    fn has_begun(&self) -> bool;

    /// False if its runtime has dropped it.
    fn is_running(&self) -> bool;

    fn is_in_this_runtime(&self) -> bool;
}

/// Why a connection should be given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// It seems dead, but may still answer.
    Silent,
    Broken,
    /// Its server has refused to write, and may have been demoted. Its name, or a proxy's address, may
    /// lead to a new primary by now. The connection has this age.
    RefusedWrite(Duration),
    /// This says nothing about its server, so the rate limit does not count it.
    RuntimeEnded,
}

impl<C, A> Connections<C, A> {
    pub(super) const fn new() -> Self {
        Self {
            state: State::Idle,
            silent: None,
            retired: None,
            burst_restored_at: None,
            demotions: 0,
        }
    }

    pub(super) const fn state(&self) -> &State<C, A> {
        &self.state
    }

    #[inline]
    pub(super) const fn current(&self) -> Option<&Arc<C>> {
        match &self.state {
            State::Up(connection) => Some(connection),
            _ => None,
        }
    }

    pub(super) fn uses(&self, connection: &Arc<C>) -> bool {
        self.current().is_some_and(|it| Arc::ptr_eq(it, connection))
    }

    /// Returns the connection that may still carry a request of the last `time`, although it is no
    /// longer in use. Only a request on the same connection is certain to follow that one.
    pub(super) fn used_within(&self, time: Duration, now: TimerInstant) -> Option<Arc<C>> {
        let (connection, given_up) = match (&self.silent, &self.retired) {
            (None, Some((retired, at))) => (retired.upgrade()?, *at),
            (silent, _) => silent.clone()?,
        };
        (now - given_up <= time).then_some(connection)
    }

    /// Decides for a caller that needs a connection. It `has_tried` once it has begun a connector.
    ///
    /// A connector that is older than `limit` may be stalled, so the caller replaces it. In the caller's own
    /// runtime, one that has begun ends by its timeout, and the caller replaces another only once.
    pub(super) fn next(&self, has_tried: bool, limit: Duration, now: TimerInstant) -> Next<'_, C, A>
    where
        A: Task,
    {
        match &self.state {
            State::Up(connection) => Next::Use(connection),
            State::Down {
                fault, retry_at, ..
            } if now < *retry_at => Next::Fail(fault),
            State::Idle | State::Down { .. } => Next::Begin,
            State::Connecting {
                connector,
                since,
                failed,
                ..
            } => {
                let may_replace = !has_tried || !connector.is_in_this_runtime();
                let ends_by_itself = connector.is_in_this_runtime() && connector.has_begun();
                let is_stalled = now - *since >= limit && !ends_by_itself;
                match (connector.is_running(), may_replace) {
                    (true, true) if is_stalled => Next::Begin,
                    (true, _) => Next::Join(connector, failed.as_ref()),
                    (false, true) => Next::Begin,
                    (false, false) => Next::Cancel,
                }
            }
        }
    }

    /// Records that a connector begins. Returns the fault of the previous one, if that is recent.
    pub(super) fn begin(&mut self, connector: A, now: TimerInstant) -> Option<NodeFault> {
        let (failed, failures) = match &self.state {
            State::Down {
                fault,
                failures,
                retry_at,
            } => (
                (now < *retry_at + FAILURE_FORGOTTEN).then(|| fault.clone()),
                *failures,
            ),
            _ => (None, 0),
        };
        self.state = State::Connecting {
            connector,
            since: now,
            failed: failed.clone(),
            failures,
        };
        failed
    }

    /// Forgets the connector, whose runtime is ending.
    pub(super) fn cancel(&mut self) {
        self.state = State::Idle;
    }

    /// Records that the connector has failed, and starts a backoff. `jitter` is between 0.5 and 1.
    pub(super) fn failed(&mut self, fault: NodeFault, jitter: f64, now: TimerInstant) {
        let failures = self.state.failures();
        self.state = State::Down {
            fault,
            failures: failures.saturating_add(1),
            retry_at: now
                + doubled(MIN_BACKOFF, failures)
                    .min(MAX_BACKOFF)
                    .mul_f64(jitter),
        };
    }

    /// Uses the connection that the connector has opened. Returns the silent one.
    ///
    /// SAFETY RULE (protocol §5): that one is never taken back now, because the uptime that the client
    /// knows is that of the new connection's server.
    pub(super) fn opened(&mut self, connection: Arc<C>) -> Option<Arc<C>> {
        self.state = State::Up(connection);
        let (silent, given_up) = self.silent.take()?;
        // A stalled proxy may deliver its requests at any time.
        self.retired = Some((Arc::downgrade(&silent), given_up));
        Some(silent)
    }

    /// Uses `better` in place of `old`. Returns false if `old` is no longer in use.
    pub(super) fn upgrade(&mut self, old: &Arc<C>, better: &Arc<C>, now: TimerInstant) -> bool {
        let is_in_use = self.uses(old);
        if is_in_use {
            self.state = State::Up(Arc::clone(better));
            self.retired = Some((Arc::downgrade(old), now));
        }
        is_in_use
    }

    /// Stops using `connection`. Returns false if it was not in use, or if it stays. If too many have
    /// been given up, callers get `fault` for a while.
    pub(super) fn give_up(
        &mut self,
        connection: &Arc<C>,
        reason: Reason,
        fault: impl FnOnce() -> NodeFault,
        now: TimerInstant,
    ) -> bool {
        if matches!(reason, Reason::Broken | Reason::RuntimeEnded) {
            self.silent.take_if(|(it, _)| Arc::ptr_eq(it, connection));
        }
        if !self.uses(connection) {
            return false;
        }
        match reason {
            Reason::Silent => self.silent = Some((Arc::clone(connection), now)),
            Reason::RefusedWrite(age) if !self.count_demotion(age) => return false,
            _ => {}
        }

        self.state = State::Idle;
        if reason != Reason::RuntimeEnded
            && let Some(retry_at) = self.count_replacement(now)
        {
            self.state = State::Down {
                fault: fault(),
                failures: 0,
                retry_at,
            };
        }
        true
    }

    /// Takes `connection` back if it is the silent one. Returns the state that this ends.
    pub(super) fn answered(&mut self, connection: &Arc<C>) -> Option<State<C, A>> {
        let (silent, _) = self.silent.take_if(|(it, _)| Arc::ptr_eq(it, connection))?;
        Some(replace(&mut self.state, State::Up(silent)))
    }

    /// Counts a refused write on a connection of this `age`. Returns false if it is too young to go.
    fn count_demotion(&mut self, age: Duration) -> bool {
        if age >= DEMOTED_BACKOFF_RESET {
            self.demotions = 0;
        }
        let is_due = self.demotions == 0
            || age >= doubled(MIN_DEMOTED_BACKOFF, self.demotions - 1).min(MAX_DEMOTED_BACKOFF);
        self.demotions = self.demotions.saturating_add(is_due.into());
        is_due
    }

    /// Counts a replaced connection. If there were too many, returns when the next caller may
    /// connect.
    fn count_replacement(&mut self, now: TimerInstant) -> Option<TimerInstant> {
        let full_at = self.burst_restored_at.map_or(now, |at| at.max(now)) + RECONNECT_INTERVAL;
        self.burst_restored_at = Some(full_at);
        Some(now + (full_at - now).checked_sub(RECONNECT_INTERVAL * RECONNECT_BURST)?)
    }
}

impl<C, A> State<C, A> {
    /// Returns how many connectors in a row have failed.
    pub(super) const fn failures(&self) -> u32 {
        match self {
            Self::Connecting { failures, .. } | Self::Down { failures, .. } => *failures,
            Self::Idle | Self::Up(_) => 0,
        }
    }

    pub(super) const fn connector(&self) -> Option<&A> {
        match self {
            Self::Connecting { connector, .. } => Some(connector),
            _ => None,
        }
    }
}

fn doubled(first: Duration, times: u32) -> Duration {
    first.saturating_mul(1 << times.min(10))
}

/// The backoff after a failed connector, during which callers fail at once. It doubles
/// with each failure.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// After this long, a failed connector says nothing about the next one.
const FAILURE_FORGOTTEN: Duration = Duration::from_secs(2);

/// Reconnects are rate-limited: a burst of this many, then one per [`RECONNECT_INTERVAL`]. Some
/// servers accept every connection and then break it.
const RECONNECT_BURST: u32 = 32;
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// If the next server refuses to write too, its connection is kept for at least this long. That
/// backoff doubles with each refusal.
const MIN_DEMOTED_BACKOFF: Duration = Duration::from_millis(250);
const MAX_DEMOTED_BACKOFF: Duration = Duration::from_secs(1);

/// A refusal on a connection of this age resets the backoff.
const DEMOTED_BACKOFF_RESET: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_series_of_events_leaves_the_right_connection_in_use() {
        let table = [
            ("open 1", "up 1"),
            ("open 1, break 1", "idle"),
            ("open 1, break 1, answer 1", "idle"),
            ("open 1, break 1, open 2, break 1, silent 1", "up 2"),
            ("open 1, silent 1", "idle, recalls on 1"),
            ("open 1, silent 1, wait 1001", "idle"),
            ("open 1, silent 1, answer 1", "up 1"),
            ("open 1, silent 1, dial, answer 1", "up 1"),
            ("open 1, silent 1, dial, fail, answer 1", "up 1"),
            ("open 1, silent 1, refuse 1, answer 1", "up 1"),
            ("open 1, silent 1, break 1, answer 1", "idle"),
            ("open 1, silent 1, end 1, answer 1", "idle"),
            ("open 1, silent 1, open 2, answer 1", "up 2, recalls on 1"),
            ("open 1, silent 1, wait 500, open 2, wait 501", "up 2"),
            (
                "open 1, silent 1, open 2, break 2, answer 1",
                "idle, recalls on 1",
            ),
            (
                "open 1, silent 1, open 2, silent 2, answer 1",
                "idle, recalls on 2",
            ),
            (
                "open 1, silent 1, open 2, silent 2, break 1, answer 2",
                "up 2, recalls on 1",
            ),
            ("open 1, refuse 1, answer 1", "idle"),
            ("open 1, refuse 1, open 2, wait 249, refuse 2", "up 2"),
            (
                "open 1, refuse 1, open 2, refuse 2, wait 250, refuse 2",
                "idle",
            ),
            (
                "open 1, refuse 1, open 2, wait 250, refuse 2, open 3, wait 499, refuse 3",
                "up 3",
            ),
            (
                "open 1, refuse 1, open 2, wait 30000, refuse 2, open 3, wait 250, refuse 3",
                "idle",
            ),
            ("open 1, upgrade 1, answer 1", "up 0, recalls on 1"),
            ("open 1, upgrade 1, break 0, answer 1, wait 1001", "idle"),
            ("open 1, break 1, open 2, upgrade 1", "up 2"),
            ("dial, fail", "down for 20ms"),
            ("dial, fail, dial, fail", "down for 40ms"),
            (&"dial, fail, ".repeat(40), "down for 500ms"),
            (
                "dial, fail, dial, open 1, break 1, dial, fail",
                "down for 20ms",
            ),
            ("dial, fail, wait 2019, dial", "connecting after a fault"),
            ("dial, fail, wait 2020, dial", "connecting"),
            (&"open 1, break 1, ".repeat(31), "idle"),
            (&"open 1, break 1, ".repeat(33), "down for 100ms"),
            (&"open 1, wait 100, break 1, ".repeat(40), "idle"),
            (&"open 1, end 1, ".repeat(40), "idle"),
        ];
        for (events, expected) in table {
            assert_eq!(state_after(events), expected, "{events}");
        }
    }

    #[test]
    fn a_caller_replaces_a_connector_in_its_own_runtime_only_once() {
        // The steps of a caller before and after it has tried. The limit is 3 s.
        for (task, seconds, expected) in [
            ("runs here", 3, ["join", "join"]),
            ("queued here", 2, ["join", "join"]),
            ("queued here", 3, ["begin", "join"]),
            ("runs elsewhere", 2, ["join", "join"]),
            ("runs elsewhere", 3, ["begin", "begin"]),
            ("dropped here", 0, ["begin", "cancel"]),
            ("dropped elsewhere", 0, ["begin", "begin"]),
        ] {
            let (mut connections, began) = (Connections::<(), _>::new(), TimerInstant::now());
            connections.begin(task, began);
            let now = began + Duration::from_secs(seconds);

            let steps = [false, true].map(|has_tried| {
                match connections.next(has_tried, Duration::from_secs(3), now) {
                    Next::Use(_) => "use",
                    Next::Fail(_) => "fail",
                    Next::Join(..) => "join",
                    Next::Cancel => "cancel",
                    Next::Begin => "begin",
                }
            });

            assert_eq!(steps, expected, "{task} after {seconds} s");
        }
    }

    impl Task for &str {
        fn has_begun(&self) -> bool {
            self.starts_with("runs")
        }

        fn is_running(&self) -> bool {
            !self.starts_with("dropped")
        }

        fn is_in_this_runtime(&self) -> bool {
            self.ends_with(" here")
        }
    }

    /// The number of an event is that of a connection, or a time in milliseconds. An upgrade leads to 0.
    fn state_after(events: &str) -> String {
        let all = [0, 1, 2, 3].map(Arc::new);
        let mut connections = Connections::new();
        let mut now = TimerInstant::now();
        let mut opened_at = now;
        let fault = || NodeFault::unreachable("down");

        for event in events.split_terminator(", ") {
            let (verb, number) = event.split_once(' ').unwrap_or((event, "0"));
            let number: usize = number.parse().unwrap();
            let mut give_up = |reason| _ = connections.give_up(&all[number], reason, fault, now);
            match verb {
                "silent" => give_up(Reason::Silent),
                "break" => give_up(Reason::Broken),
                "refuse" => give_up(Reason::RefusedWrite(now - opened_at)),
                "end" => give_up(Reason::RuntimeEnded),
                "answer" => _ = connections.answered(&all[number]),
                "upgrade" => _ = connections.upgrade(&all[number], &all[0], now),
                "dial" => _ = connections.begin((), now),
                "fail" => connections.failed(fault(), 1.0, now),
                "open" => {
                    connections.opened(Arc::clone(&all[number]));
                    opened_at = now;
                }
                "wait" => now += Duration::from_millis(number as u64),
                _ => panic!("unknown event: {event}"),
            }
        }

        let state = match connections.state() {
            State::Idle => "idle".to_owned(),
            State::Connecting { failed: None, .. } => "connecting".to_owned(),
            State::Connecting { .. } => "connecting after a fault".to_owned(),
            State::Up(number) => format!("up {number}"),
            State::Down { retry_at, .. } => format!("down for {:?}", *retry_at - now),
        };
        match connections.used_within(Duration::from_secs(1), now) {
            Some(number) => format!("{state}, recalls on {number}"),
            None => state,
        }
    }
}
