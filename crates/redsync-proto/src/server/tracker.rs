//! Decides whether the server at one address may have lost leases, and why.
//!
//! The client reports each handshake and each flush that the server announces. The tracker answers with a
//! [`DataLoss`] if holders must restore their leases. It also describes the server as a [`ServerRun`], from which
//! the client computes the *quarantine*: the time after a loss in which it accepts no grant of that server.

use core::net::SocketAddr;
use core::time::Duration;

use super::history::History;
use super::{Run, ServerFacts};
use crate::{Instant, ServerRun};

/// What a client knows of the server at one address.
#[derive(Debug)]
pub struct ServerTracker {
    roles: Roles,
    history: History,
    /// What the latest handshake has read.
    connected: Option<ServerFacts>,
    /// The last server that a handshake has found able to grant locks.
    primary: Option<Primary>,
    /// The number of that server's flushes that the client knows of. `None` if the server does not announce them.
    known_flushes: Option<u64>,
}

impl ServerTracker {
    /// Creates a tracker that has met no server.
    pub fn new(roles: Roles) -> Self {
        Self {
            roles,
            history: History::default(),
            connected: None,
            primary: None,
            known_flushes: None,
        }
    }

    /// Records the handshake of the connection that the client uses from `now` on. Returns a loss if the server
    /// may lack leases that the client has got at this address.
    ///
    /// SAFETY RULE (protocol §10): a client that has seen the server change needs no other evidence of a loss.
    pub fn record_handshake(
        &mut self,
        facts: ServerFacts,
        findings: Findings,
        now: Instant,
    ) -> Option<DataLoss> {
        let was_replica = self.history.shows_promotion(&facts);
        let run = self.history.record(facts, now).clone();
        self.connected = Some(run.facts.clone());
        if !self.may_grant(&run.facts) {
            return None;
        }

        let has_missed_flush = self.update_flush_count(&run.facts, findings.announces_flushes);
        let found = Primary::new(run, findings);
        let (primary, loss) = match self.primary.take() {
            // The same primary as before.
            Some(known) if found.run.continues(&known.run) => {
                let loss = has_missed_flush.then_some(DataLoss::Flush);
                (known.updated_by(found), loss)
            }
            // The first server that the client meets.
            None if !was_replica => (found, None),
            // Another server, or a replica that has been promoted.
            _ => {
                let successor = found.into_successor(was_replica, now);
                let loss = if findings.leaves_fallback {
                    DataLoss::Fallback
                } else if successor.promotion.time().is_some() {
                    DataLoss::Promotion
                } else {
                    DataLoss::Restart
                };
                (successor, Some(loss))
            }
        };
        self.primary = Some(primary);
        loss
    }

    /// Records a handshake in which the server has refused `INFO`, and the client has skipped no silent address.
    /// It shows only that an earlier silence is over.
    pub fn record_blind_handshake(&mut self) {
        if let Some(primary) = &mut self.primary {
            primary.silence = None;
        }
    }

    /// Records a reading on a connection that is already in use. Behind a proxy, it may show another server.
    ///
    /// That changes the [`run`](Self::run), but starts no quarantine: a proxy that alternates between servers
    /// would prolong it forever.
    pub fn record_reading(&mut self, facts: ServerFacts, now: Instant) {
        self.history.record(facts, now);
    }

    /// Records that the server has announced a flush, so that the next handshake does not report it again.
    pub fn record_flush(&mut self) -> DataLoss {
        if let Some(flushes) = &mut self.known_flushes {
            *flushes = flushes.saturating_add(1);
        }
        DataLoss::Flush
    }

    /// Records that the connection has ended.
    pub fn record_disconnect(&mut self, now: Instant) {
        self.history.record_disconnect(now);
    }

    /// Records that the primary is not the first server at its address after all.
    pub fn record_not_first(&mut self) {
        if let Some(primary) = &mut self.primary {
            primary.is_first = false;
        }
    }

    /// Discards the findings on the primary. Those of the next handshake count as if it were the client's first.
    pub fn discard_findings(&mut self) {
        self.primary = None;
    }

    /// Returns the run of the latest reading.
    pub fn run(&self) -> Option<&Run> {
        self.history.latest()
    }

    /// Returns true if the primary counts as the first server at its address. See [`Findings::is_first`].
    pub fn is_first(&self) -> bool {
        self.primary.as_ref().is_some_and(|it| it.is_first)
    }

    /// Returns true if a server with these `facts` may grant locks.
    pub fn may_grant(&self, facts: &ServerFacts) -> bool {
        !facts.is_replica || self.roles == Roles::Ignored
    }

    /// Returns true if the latest handshake has found a replica that grants no locks.
    pub fn is_at_replica(&self) -> bool {
        self.connected
            .as_ref()
            .is_some_and(|it| !self.may_grant(it))
    }

    /// Describes the server for the rule of the quarantine. `None` before the first handshake.
    ///
    /// Each grant asks for this, so it reads the `clock` only for a time that it reports.
    #[inline]
    pub fn describe(&self, clock: impl Fn() -> Instant) -> Option<ServerRun> {
        if self.is_at_replica() {
            // A replica grants nothing, so a grant means that it was promoted a moment ago.
            return Some(ServerRun {
                since_promotion: Some(Duration::ZERO),
                ..ServerRun::default()
            });
        }

        let primary = self.primary.as_ref()?;
        let (started, took_over_at) = (primary.run.facts.started, primary.run.took_over_at);
        let (serves_since, promoted_at) = match self.roles {
            Roles::Respected => (started.max(took_over_at), primary.promotion.time()),
            // A promotion starts no quarantine here, so the age counts from the server's start. The time of the
            // takeover stands in only if the server hides its start.
            Roles::Ignored => (started.or(took_over_at), None),
        };

        let ago = |time: Instant| clock().saturating_since(time);
        Some(ServerRun {
            age: if primary.is_first {
                None
            } else {
                serves_since.map(ago)
            },
            is_local: primary.is_local,
            is_first: primary.is_first,
            since_promotion: promoted_at.map(ago),
            // After a promotion, the age may count from the takeover, so the start is given too.
            since_start: promoted_at.and(started).map(ago),
            has_kept_data: primary.has_kept_data,
            is_witnessed: primary.is_witnessed,
            restart_guard: None,
            silent_address: primary.silence.map(|(address, time)| (address, ago(time))),
        })
    }

    /// Stores the server's count of flushes. Returns true if the client has missed the announcement of a flush.
    fn update_flush_count(&mut self, facts: &ServerFacts, announces_flushes: bool) -> bool {
        let known = self.known_flushes.take();
        if announces_flushes {
            self.known_flushes = facts.command_counts.as_ref().map(|it| it.flushes);
        }
        matches!((known, self.known_flushes), (Some(known), Some(counted)) if counted > known)
    }
}

/// Whether a client distinguishes primaries from replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Roles {
    /// A replica grants no locks, and a promotion starts a quarantine.
    Respected,
    /// The URL has `failover=off`. A replica may grant locks, and a promotion starts no quarantine.
    Ignored,
}

/// What a handshake has found out besides the [`ServerFacts`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Findings {
    /// True if the server is on this machine.
    pub is_local: bool,
    /// True if it is local, and no living client has met another server at its address. No predecessor has then
    /// granted a lease that is still held.
    pub is_first: bool,
    /// When the server was promoted.
    pub promotion: Promotion,
    /// True if the server has started from an append-only file that had data.
    pub has_kept_data: bool,
    /// True if the server announces each flush on this connection.
    pub announces_flushes: bool,
    /// True if the client returns from a fallback address, which has led it to another primary.
    pub leaves_fallback: bool,
    /// An address of the same name that the client has skipped, because it did not answer, and when. It may
    /// lead to another server, with leases of its own.
    pub silence: Option<(SocketAddr, Instant)>,
}

/// When a primary was promoted.
#[derive(Clone, Copy, Debug, Default)]
pub enum Promotion {
    /// Nothing suggests that it was ever a replica.
    #[default]
    Never,
    /// It may have been a replica, but the client cannot date the promotion. Counting from now would give each new
    /// client a full quarantine, so only a client that sees the takeover itself starts one.
    TimeUnknown,
    /// At this time or earlier.
    By(Instant),
}

impl Promotion {
    const fn time(self) -> Option<Instant> {
        match self {
            Self::By(time) => Some(time),
            Self::Never | Self::TimeUnknown => None,
        }
    }
}

/// Why a server may have lost its leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataLoss {
    /// The client has used another primary at a fallback address, and has renewed its leases only there.
    Fallback,
    /// Another process has taken the server's place.
    Restart,
    /// A replica has become the primary.
    Promotion,
    /// A database was flushed. The server does not say which.
    Flush,
}

impl DataLoss {
    /// Returns true for [`Flush`](Self::Flush).
    pub const fn is_flush(self) -> bool {
        matches!(self, Self::Flush)
    }

    /// Returns the word for this cause in events. Programs match these words.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fallback => "detour",
            Self::Restart => "restart",
            Self::Promotion => "promotion",
            Self::Flush => "flush",
        }
    }
}

/// A server that may grant locks, with the [`Findings`] that last for its whole run.
#[derive(Debug)]
struct Primary {
    run: Run,
    is_local: bool,
    is_first: bool,
    promotion: Promotion,
    has_kept_data: bool,
    /// True if the client has seen this server take over.
    is_witnessed: bool,
    /// The silent address that the client has skipped to reach this server, and when.
    silence: Option<(SocketAddr, Instant)>,
}

impl Primary {
    fn new(run: Run, findings: Findings) -> Self {
        Self {
            run,
            is_local: findings.is_local,
            is_first: findings.is_first,
            promotion: findings.promotion,
            has_kept_data: findings.has_kept_data,
            is_witnessed: false,
            silence: findings.silence,
        }
    }

    /// Adds a `later` handshake with the same server. The findings of the first handshake stay, so that a
    /// reconnect starts no quarantine.
    fn updated_by(self, later: Self) -> Self {
        let promotion = match (self.promotion, later.promotion) {
            (Promotion::By(one), Promotion::By(other)) => Promotion::By(one.min(other)),
            (first, _) => first,
        };
        let has_run_id = !later.run.facts.run_id.is_empty();
        let silence = match later.silence {
            None => None,
            // The run id proves that the client is still with its server, so this silence is no new risk.
            Some(_) if has_run_id => self.silence,
            Some(silence) => Some(silence),
        };
        Self {
            run: later.run,
            promotion,
            silence,
            ..self
        }
    }

    /// Adds that the client has seen this server take over, at `now`.
    fn into_successor(self, was_replica: bool, now: Instant) -> Self {
        let promotion = match self.promotion {
            Promotion::Never if !was_replica => Promotion::Never,
            Promotion::Never | Promotion::TimeUnknown => Promotion::By(now),
            Promotion::By(time) => Promotion::By(time),
        };
        Self {
            is_first: false,
            is_witnessed: true,
            promotion,
            ..self
        }
    }
}

#[cfg(test)]
mod tests;
