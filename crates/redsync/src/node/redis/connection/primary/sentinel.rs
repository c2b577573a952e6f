//! Supports a server that Sentinel watches. The sentinels know which one is the primary.
//!
//! Before each connection, the client queries all sentinels in parallel, and connects to the
//! address that most of them name. A sentinel may be out of date, so the server itself has to say
//! that it is the primary.
//!
//! A primary that is replaced for maintenance does not notice it for a while, and goes on granting
//! leases. So the client polls the sentinels while it sends requests, and disconnects from a server
//! that they no longer name.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::discovery::{IdleConnections, Query, Replies, most_useful_fault};
use crate::clock::node::NodeClock;
use crate::node::redis::config::address::SentinelPrimary;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::wire::{Command, Value};
use crate::node::{CONNECT_TIMEOUT, NodeFault, Remedy};
use crate::protocol::words::{Message, quoted};
use crate::protocol::{Instant, Quorum};
use crate::runtime::cold::{self, Cold};

/// An address, or `None` from a sentinel that does not know the name.
type Named = Option<(String, u16)>;

impl SentinelPrimary {
    /// Queries the sentinels for the primary's address. Keeps the connections to them for later
    /// polls.
    ///
    /// # Errors
    ///
    /// If no sentinel answers, or if none knows the name.
    #[inline(never)]
    pub(crate) fn find(&self) -> Cold<'_, Result<(Endpoint, Sentinels), NodeFault>> {
        Box::pin(async move {
            let polled_at = NodeClock::now();
            let connections: Vec<IdleConnections> = self
                .sentinels
                .iter()
                .map(|_| IdleConnections::default())
                .collect();
            let answers = self.query(&connections).await;

            match most_named(&answers) {
                Some((Some((host, port)), _)) => {
                    let server = self.sentinels[0].at(host.clone(), port).map_err(|error| {
                        NodeFault::unreachable(format!("the sentinels name {host:?}: {error}"))
                    })?;

                    let named = Some((host, port));
                    let is_agreed = self.majority_answer(&answers).as_ref() == Some(&named);
                    let status = Status {
                        polled_at,
                        named_at: polled_at,
                        majority_at: if is_agreed {
                            polled_at
                        } else {
                            Instant::default()
                        },
                        expected_votes: count_votes(&named, &answers),
                        is_awaited: true,
                        is_replaced: false,
                    };
                    let sentinels = Sentinels {
                        watched: self.clone(),
                        connections,
                        server: named,
                        status: watch::Sender::new(status),
                    };
                    Ok((server, sentinels))
                }
                Some((None, _)) => {
                    let name = &self.primary;
                    let message = format!(
                        "the sentinels do not monitor a primary called {}",
                        quoted(name)
                    );
                    Err(NodeFault::unreachable(message)
                        .with_fix("`SENTINEL masters` lists them")
                        .with_remedy(Remedy::Node))
                }
                None => Err(no_answer_fault(answers)),
            }
        })
    }

    /// Returns the answers as soon as most sentinels agree. Waits for the others at most for
    /// [`REPLY_TIMEOUT`] after the first address.
    async fn query(&self, connections: &[IdleConnections]) -> Replies {
        let (received, mut so_far) = watch::channel(Replies::new());
        let is_decided = |answers: &Replies| {
            received.send_if_modified(|known| {
                let is_news = known.len() < answers.len();
                known.clone_from(answers);
                is_news
            });
            self.majority_answer(answers).is_some()
        };
        let others_are_silent = async {
            _ = so_far
                .wait_for(|answers| named_servers(answers).any(|named| named.is_some()))
                .await;
            sleep(REPLY_TIMEOUT).await;
        };

        let login = (&self.login, &self.account);
        let command = self.command();
        let mut query = Query::new(connections, &self.sentinels, login, &command);
        tokio::select! {
            biased;
            answers = query.until(is_decided) => answers,
            () = others_are_silent => received.borrow().clone(),
        }
    }

    pub(crate) fn command(&self) -> Command {
        Command::new("SENTINEL")
            .arg("GET-MASTER-ADDR-BY-NAME")
            .arg(&self.primary)
    }

    /// Returns the answer that more than half of all sentinels gave.
    pub(crate) fn majority_answer(&self, answers: &Replies) -> Option<Named> {
        let (named, votes) = most_named(answers)?;
        (votes >= Quorum::majority_of(self.sentinels.len())).then_some(named)
    }
}

/// The sentinels of an open connection, which polls them.
///
/// SAFETY RULE (protocol §10): a grant or an extension counts only if the sentinels have named its
/// server within [`RECENT`]. If they are silent, it counts nevertheless. Otherwise no lock could be
/// taken while they are down.
pub(crate) struct Sentinels {
    watched: SentinelPrimary,
    connections: Vec<IdleConnections>,
    /// The server to which the connection leads.
    server: Named,
    status: watch::Sender<Status>,
}

#[derive(Clone, Copy)]
struct Status {
    /// When the last poll began.
    polled_at: Instant,
    /// When the last poll began in which the sentinels named this server.
    named_at: Instant,
    /// When the last poll began in which more than half of all sentinels named this server.
    majority_at: Instant,
    /// How many sentinels named this server in the last complete poll. Requests do not wait for
    /// more replies than that.
    expected_votes: usize,
    /// False if they did not answer in time. No request waits for them then.
    is_awaited: bool,
    /// True if they name another server.
    is_replaced: bool,
}

impl Status {
    fn delays_requests(&self, now: Instant) -> bool {
        let is_awaited = self.is_awaited || now.saturating_since(self.polled_at) >= FRESH;
        is_awaited && now.saturating_since(self.named_at) >= FRESH
    }
}

impl Sentinels {
    /// Starts a poll in `runtime`, if [`POLL_INTERVAL`] has passed since the last. Calls `leave` if
    /// the sentinels name another server.
    pub(crate) fn poll_if_due(
        self: &Arc<Self>,
        runtime: &Handle,
        leave: impl FnOnce() + Send + 'static,
    ) {
        let now = NodeClock::now();
        let is_due = self.status.send_if_modified(|status| {
            let since = now.saturating_since(status.polled_at);
            if since < POLL_INTERVAL {
                return false;
            }

            // After an idle period, requests wait for the sentinels again, even if the last poll
            // had no reply.
            status.polled_at = now;
            status.is_awaited |= since >= FRESH;
            true
        });
        if !is_due {
            return;
        }

        let sentinels = Arc::clone(self);
        cold::spawn_in(runtime, async move {
            sentinels.poll(now, Box::new(leave)).await;
        });
    }

    /// Polls all sentinels. Publishes their answer as soon as enough have replied, so that requests
    /// need not wait for the slowest.
    #[inline(never)]
    fn poll(&self, polled_at: Instant, leave: Box<dyn FnOnce() + Send>) -> Cold<'_, ()> {
        Box::pin(async move {
            let SentinelPrimary {
                sentinels,
                login,
                account,
                ..
            } = &self.watched;
            let expected_votes = self.status.borrow().expected_votes;
            let is_replaced = |answers: &Replies| {
                let named = self.watched.majority_answer(answers).flatten();
                self.record_agreement(polled_at, answers);
                let votes = count_votes(&self.server, answers);
                if named == self.server
                    || (votes >= expected_votes && self.judge(answers) == NamedPrimary::This)
                {
                    self.record(polled_at, NamedPrimary::This);
                }
                named.is_some() && named != self.server
            };

            let command = self.watched.command();
            let mut query = Query::new(&self.connections, sentinels, (login, account), &command);

            let primary = match timeout(POLL_INTERVAL, query.until(is_replaced)).await {
                Ok(answers) => {
                    self.record_agreement(polled_at, &answers);
                    let votes = count_votes(&self.server, &answers);
                    // If none named this server, the next poll must not be decided by its first reply.
                    self.status.send_modify(|status| {
                        status.expected_votes = if votes > 0 { votes } else { usize::MAX }
                    });
                    self.judge(&answers)
                }
                Err(_) => NamedPrimary::Nothing,
            };

            self.record(polled_at, primary);
            if primary == NamedPrimary::Another {
                return leave();
            }
            _ = timeout(CONNECT_TIMEOUT, query.finish()).await;
        })
    }

    fn record_agreement(&self, polled_at: Instant, answers: &Replies) {
        if self.watched.majority_answer(answers).as_ref() == Some(&self.server) {
            self.status
                .send_modify(|status| status.majority_at = status.majority_at.max(polled_at));
        }
    }

    fn judge(&self, answers: &Replies) -> NamedPrimary {
        match most_named(answers) {
            Some((named, _)) if named == self.server => NamedPrimary::This,
            // They do not know the primary.
            Some((None, _)) | None => NamedPrimary::Nothing,
            Some((_, votes)) if votes == count_votes(&self.server, answers) => {
                NamedPrimary::Nothing
            }
            Some(_) => NamedPrimary::Another,
        }
    }

    fn record(&self, polled_at: Instant, primary: NamedPrimary) {
        self.status.send_modify(|status| match primary {
            NamedPrimary::This => {
                status.named_at = status.named_at.max(polled_at);
                status.is_awaited = true;
            }
            NamedPrimary::Another => status.is_replaced = true,
            NamedPrimary::Nothing => status.is_awaited = false,
        });
    }

    /// Waits until the sentinels have named this server within [`RECENT`], or have timed out.
    ///
    /// # Errors
    ///
    /// If they name another server. The reply that has just arrived from this one does not count
    /// then.
    pub(crate) async fn confirm(&self) -> Result<(), NodeFault> {
        self.wait_for_verdict(RECENT).await
    }

    /// Does what [`confirm`](Self::confirm) does, but before a request, so that its reply need not
    /// wait.
    pub(crate) async fn prepare(&self) -> Result<(), NodeFault> {
        self.wait_for_verdict(FRESH).await
    }

    /// Returns true if [`poll_if_due`](Self::poll_if_due) and [`prepare`](Self::prepare) would wait
    /// for the sentinels.
    pub(crate) fn is_awaited(&self) -> bool {
        self.status.borrow().delays_requests(NodeClock::now())
    }

    /// Returns an instant at which the server was certainly not replaced yet.
    pub(crate) fn last_sight(&self) -> Instant {
        self.status.borrow().majority_at - LEFT_WITHIN.saturating_sub(RECENT)
    }

    /// Returns [`last_sight`](Self::last_sight), if most sentinels have named the server lately.
    /// Their silence does not count here.
    pub(crate) fn recent_sight(&self) -> Option<Instant> {
        let seen = self.last_sight();
        (NodeClock::now().saturating_since(seen) < LEFT_WITHIN).then_some(seen)
    }

    async fn wait_for_verdict(&self, max_age: Duration) -> Result<(), NodeFault> {
        let now = NodeClock::now();
        let is_settled = |status: &Status| {
            status.is_replaced
                || !status.is_awaited
                || now.saturating_since(status.named_at) < max_age
        };

        let mut status = *self.status.borrow();
        if !is_settled(&status) {
            let mut changes = self.status.subscribe();
            let limit = REPLY_TIMEOUT.saturating_sub(now.saturating_since(status.polled_at));
            // Boxed, to keep the future of a guarded lock small.
            match Box::pin(timeout(limit, changes.wait_for(is_settled))).await {
                Ok(Ok(settled)) => status = *settled,
                _ => self.record(now, NamedPrimary::Nothing),
            }
        }

        if status.is_replaced {
            return Err(NodeFault::disconnected(
                "the sentinels now name another primary",
            ));
        }
        Ok(())
    }
}

/// Which server the sentinels name as the primary.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NamedPrimary {
    This,
    Another,
    /// Most of them are silent, or they do not agree.
    Nothing,
}

/// The shortest interval between two polls.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How old the sentinels' confirmation may be when the server's reply arrives. A busy client polls
/// more often than that, and never waits.
const RECENT: Duration = Duration::from_secs(2);

/// For how long a former primary may go on granting leases that count. The sentinels tell each
/// other of a takeover within a second.
pub(crate) const LEFT_WITHIN: Duration = Duration::from_secs(3);

/// How old the confirmation may be when a request begins, so that it is still [`RECENT`] when the
/// reply arrives.
pub(crate) const FRESH: Duration = Duration::from_millis(1_500);

/// How long requests wait for the sentinels, from the start of a poll.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the answer that most sentinels gave, and their number. Any address wins over "unknown",
/// because a sentinel may have lost its configuration.
fn most_named(answers: &Replies) -> Option<(Named, usize)> {
    let counted = named_servers(answers).map(|answer| (count_votes(&answer, answers), answer));
    let (votes, most) = counted.max_by_key(|(votes, answer)| (answer.is_some(), *votes))?;
    Some((most, votes))
}

fn count_votes(server: &Named, answers: &Replies) -> usize {
    named_servers(answers)
        .filter(|answer| answer == server)
        .count()
}

fn named_servers(answers: &Replies) -> impl Iterator<Item = Named> {
    answers
        .iter()
        .filter_map(|(_, answer)| parse_address(answer.as_ref().ok()?))
}

/// Reads a sentinel's answer: host and port, or nil. `None` if it is neither.
fn parse_address(answer: &Value) -> Option<Named> {
    match answer {
        Value::Nil => Some(None),
        Value::Array(parts) => match parts.as_slice() {
            [Value::Text(host), Value::Text(port)] => {
                let port = std::str::from_utf8(port).ok()?.parse().ok()?;
                Some(Some((String::from_utf8(host.clone()).ok()?, port)))
            }
            _ => None,
        },
        _ => None,
    }
}

/// Returns the fault for a query in which no sentinel gave an address.
fn no_answer_fault(answers: Replies) -> NodeFault {
    let Some(fault) = most_useful_fault(answers) else {
        return NodeFault::unreachable("no sentinel gave an address");
    };

    let mut message = fault.message();
    if fault.code() == Some("NOAUTH") {
        // Its fix is the login before the hosts, which is only for the primary.
        message = Message::new(message.cause());
    }
    if fault.remedy() == Some(Remedy::Access) {
        message.push_fix("set their login with ?sentinel_user=USER&sentinel_password=PASSWORD");
    }

    let unreachable = NodeFault::unreachable_with(&message.preceded_by("no sentinel answers: "))
        .with_acl_command(fault.has_acl_command());
    match fault.remedy() {
        Some(remedy) => unreachable.with_remedy(remedy),
        None => unreachable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_wait_neither_after_a_fresh_answer_nor_for_silent_sentinels() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let table = [(9, 9, true), (9, 0, false), (9, 0, true), (0, 0, false)];
        let waits = table.map(|(polled, named, is_awaited)| {
            let status = Status {
                polled_at: at(polled),
                named_at: at(named),
                majority_at: at(named),
                expected_votes: 3,
                is_awaited,
                is_replaced: false,
            };
            status.delays_requests(at(10))
        });
        assert_eq!(waits, [false, false, true, true]);
    }

    fn winner(ports: &[Option<u16>]) -> Option<(Option<u16>, usize)> {
        let answer = |port: &Option<u16>| match port {
            None => Value::Nil,
            Some(port) => Value::Array(vec![
                Value::Text(b"10.0.0.1".to_vec()),
                Value::Text(port.to_string().into_bytes()),
            ]),
        };
        let answers: Replies = ports.iter().map(|port| (0, Ok(answer(port)))).collect();
        most_named(&answers).map(|(named, votes)| (named.map(|(_, port)| port), votes))
    }

    #[test]
    fn the_address_that_most_sentinels_name_wins() {
        assert_eq!(winner(&[Some(1), Some(2), Some(2)]), Some((Some(2), 2)));
        assert_eq!(
            winner(&[None, None, Some(1)]),
            Some((Some(1), 1)),
            "two sentinels forgot the name"
        );
        assert_eq!(winner(&[None]), Some((None, 1)));
        assert_eq!(winner(&[]), None);
    }
}
