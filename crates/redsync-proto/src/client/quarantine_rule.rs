//! Decides for how long a server that may have forgotten its leases grants none (protocol §10).
//!
//! A quarantine lasts L + W. W is the longest lease. L is the time for which a former primary may go on
//! granting: none after a start, [`RIVAL_TIME`](QuarantineRule::RIVAL_TIME) after a promotion, and what the
//! node reports under the failover guard. Locks, inspections and `doctor` all ask a [`QuarantineRule`].

use core::cmp::Reverse;
use core::net::SocketAddr;
use core::time::Duration;

use crate::words::Message;
use crate::{Drift, DriftFactor, Expiry, InvalidOption, QuarantineLength, Uptime, Withheld};

/// What a node knows of its server without a request. All times are lower bounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerRun {
    /// How long ago the server started, or the client saw it replace another. `None` if it hides that.
    #[doc(hidden)]
    pub age: Option<Duration>,
    /// True if the server is on this machine.
    pub is_local: bool,
    /// True if the server is on this machine, and no living client has met another one at its address.
    #[doc(hidden)]
    pub is_first: bool,
    /// How long ago the server was promoted. `None` if it was not, or hides that.
    #[doc(hidden)]
    pub since_promotion: Option<Duration>,
    /// How long ago the process of a promoted server started. `None` for any other server.
    #[doc(hidden)]
    pub since_start: Option<Duration>,
    /// True if the server is known to have started from an append-only file that had data.
    #[doc(hidden)]
    pub has_kept_data: bool,
    /// True if the client has seen the restart or the promotion itself.
    #[doc(hidden)]
    pub is_witnessed: bool,
    /// The parameter `restart_guard` of the server's URL.
    #[doc(hidden)]
    pub restart_guard: Option<bool>,
    /// An address that the client has passed to reach this server, because it did not answer, and how long ago.
    pub silent_address: Option<(SocketAddr, Duration)>,
}

/// Which evidence puts a server in quarantine. The modes are ordered by how much evidence a handshake must collect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuarantineMode {
    /// None does.
    Off,
    /// The restart guard: each grant needs the node's uptime, and no server is spared.
    Guard,
    /// What the handshakes have shown. It spares the first server at a local address. W is one minute at
    /// most, because a living holder puts its lease back.
    Default,
    /// As `Default`, for leases that outlive their process. Nobody puts those back, so W has no limit after
    /// a start without data.
    Unattended,
}

/// What chooses a client's [`QuarantineMode`], besides its setting.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setup {
    /// The number of nodes.
    pub nodes: usize,
    /// True if any node has the failover guard.
    pub may_fail_over: bool,
    /// True for Go's interface, which grants on several new servers as it does on one.
    pub is_go: bool,
    /// True if the client's leases outlive its process.
    pub is_unattended: bool,
}

impl QuarantineMode {
    /// Returns the mode of a client. `setting` is its `restart_guard`. Without one, those of its `urls` count.
    ///
    /// # Errors
    ///
    /// If there is no `setting`, and only some URLs turn the guard off.
    pub fn of(
        setting: Option<bool>,
        urls: impl Iterator<Item = Option<bool>> + Clone,
        setup: Setup,
    ) -> Result<Self, InvalidOption> {
        let is_off = |url: Option<bool>| url == Some(false);
        if setting.is_none() && urls.clone().any(is_off) && !urls.clone().all(is_off) {
            let reason =
                Message::new("the URLs disagree, because only some have restart_guard=off");
            let reason = reason.with_fix("give all of them the same value");
            return Err(InvalidOption::from_message("restart_guard", reason));
        }

        let default = match setup {
            _ if setup.may_fail_over || (setup.nodes > 1 && !setup.is_go) => Self::Guard,
            _ if setup.is_unattended => Self::Unattended,
            _ => Self::Default,
        };
        let explicit = setting.or(urls.flatten().next());
        Ok(default.overridden_by(explicit))
    }

    /// Returns the mode of a lock with this `restart_guard`.
    #[must_use]
    pub const fn overridden_by(self, restart_guard: Option<bool>) -> Self {
        match restart_guard {
            None => self,
            Some(true) => Self::Guard,
            Some(false) => Self::Off,
        }
    }

    /// Returns true if the quarantine applies by default, and not because the restart guard is on.
    pub const fn is_default(self) -> bool {
        matches!(self, Self::Default | Self::Unattended)
    }
}

/// The times of a lock on which its quarantine depends.
#[derive(Clone, Copy, Debug)]
pub struct LockTimes {
    /// The expiry.
    pub expiry: Expiry,
    /// The expiry and the lock delay.
    pub lease: Expiry,
    /// The minimum hold.
    pub hold: Option<Expiry>,
}

impl From<Expiry> for LockTimes {
    fn from(expiry: Expiry) -> Self {
        Self {
            expiry,
            lease: expiry,
            hold: None,
        }
    }
}

/// The rule for one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuarantineRule {
    mode: QuarantineMode,
    longest_lease: QuarantineLength,
    /// The option that makes that lease longer than usual.
    prolonged_by: Option<QuarantineOption>,
}

/// An option that sets the length of a quarantine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is named after its option")]
pub enum QuarantineOption {
    Expiry,
    LockDelay,
    MaxExpiry,
    HoldAtLeast,
}

impl QuarantineRule {
    /// The default of `max_expiry`. Messages give the reason for any longer W.
    pub const USUAL_WAIT: Duration = Duration::from_secs(10);

    /// For how long a former primary is assumed to go on granting after a promotion.
    pub const RIVAL_TIME: Duration = Duration::from_secs(12);

    /// The limit of W, where that has one.
    pub const LONGEST_WAIT: Duration = Duration::from_mins(1);

    /// The longest quarantine with that limit.
    pub const LONGEST: Duration = Self::RIVAL_TIME.saturating_add(Self::LONGEST_WAIT);

    /// Returns the rule for a lock with these times. `drift` gives the allowance for the longest lease.
    ///
    /// SAFETY RULE (protocol §10): the longest lease is `max_expiry`. Without it, the other clients are assumed to use
    /// the same options.
    #[inline]
    pub fn new(
        mode: QuarantineMode,
        LockTimes {
            expiry,
            lease,
            hold,
        }: LockTimes,
        max_expiry: Option<Expiry>,
        drift: impl FnOnce(Expiry) -> Drift,
    ) -> Self {
        let hold = hold.filter(|_| mode == QuarantineMode::Guard);
        let longest = max_expiry.max(hold).map_or(lease, |it| it.max(lease));

        // The option that a message names as the cause of a long quarantine.
        let option =
            if max_expiry == Some(longest) && (longest > lease || mode == QuarantineMode::Guard) {
                QuarantineOption::MaxExpiry
            } else if longest > lease {
                QuarantineOption::HoldAtLeast
            } else if expiry.as_millis() < lease.as_millis() / 2 {
                // The delay makes up most of the lease.
                QuarantineOption::LockDelay
            } else {
                QuarantineOption::Expiry
            };
        Self {
            mode,
            prolonged_by: (longest.as_duration() > Self::USUAL_WAIT).then_some(option),
            longest_lease: QuarantineLength::of(longest, drift(longest)),
        }
    }

    /// Returns the rule with the default drift factor. `None` if no lock can have this `lease`.
    pub fn usual(
        mode: QuarantineMode,
        lease: Duration,
        max_expiry: Option<Expiry>,
    ) -> Option<Self> {
        let drift = |expiry| Drift::of(expiry, DriftFactor::default()).ok();
        let lease = Expiry::new(lease).ok()?;
        let drift = drift(max_expiry.map_or(lease, |most| most.max(lease)))?;
        Some(Self::new(mode, lease.into(), max_expiry, |_| drift))
    }

    /// Returns which evidence counts.
    pub const fn mode(self) -> QuarantineMode {
        self.mode
    }

    /// Returns true if [`quarantine`](Self::quarantine) needs the uptime that the node reports after a grant.
    pub const fn is_guard(self) -> bool {
        matches!(self.mode, QuarantineMode::Guard)
    }

    /// Returns the quarantine of a node that knows this of its server's `run`, and has `reported` this uptime.
    ///
    /// SAFETY RULE (protocol §10): a quarantine under the restart guard never ends before the default quarantine would.
    #[inline]
    pub fn quarantine(self, run: Option<ServerRun>, reported: Uptime) -> Quarantine {
        let shown = || run.map_or(Quarantine::None, |run| self.shown_by(run));
        match self.mode {
            QuarantineMode::Off => Quarantine::None,
            QuarantineMode::Guard => shown().max(self.longest_lease.quarantine(reported)),
            QuarantineMode::Default | QuarantineMode::Unattended => shown(),
        }
    }

    /// Returns the option that makes W longer than usual, and W after the start of the server of `run`.
    pub fn long_wait(self, run: ServerRun) -> Option<(QuarantineOption, Duration)> {
        let wait = match self.mode {
            QuarantineMode::Off => return None,
            QuarantineMode::Guard => self.longest_lease.as_duration(),
            QuarantineMode::Default | QuarantineMode::Unattended => self.wait_after_start(run),
        };
        Some((self.prolonged_by?, wait))
    }

    fn wait_after_start(self, run: ServerRun) -> Duration {
        let began_empty = !run.has_kept_data && run.since_promotion.is_none();
        if self.mode == QuarantineMode::Unattended && began_empty {
            self.longest_lease.as_duration()
        } else {
            self.limited_wait()
        }
    }

    fn limited_wait(self) -> Duration {
        self.longest_lease.as_duration().min(Self::LONGEST_WAIT)
    }

    /// SAFETY RULE (protocol §10): a young server may have lost leases, unless it is the first. A
    /// promoted one may also lack those that its former primary goes on granting. And a silent
    /// address may lead to another server, with leases of its own.
    fn shown_by(self, run: ServerRun) -> Quarantine {
        let (after_start, wait) = (self.wait_after_start(run), self.limited_wait());
        let quarantine = |age: Option<Duration>, length| {
            age.map_or(Quarantine::None, |age| Quarantine::since(age, length))
        };
        quarantine(run.age.filter(|_| !run.is_first), after_start)
            .max(quarantine(run.since_promotion, Self::RIVAL_TIME + wait))
            .max(quarantine(run.silent_address.map(|(_, ago)| ago), wait))
    }
}

/// The period in which a server grants nothing. Of two quarantines, the greater one ends later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quarantine {
    /// There was none.
    None,
    /// It ended so long ago.
    Over(Reverse<Duration>),
    /// It ends after this time.
    Left(Duration),
    /// The node does not say how long it has been up.
    Unknown,
}

impl Quarantine {
    /// Returns the quarantine of this `length` that began `ago`.
    pub fn since(ago: Duration, length: Duration) -> Self {
        match ago.checked_sub(length) {
            Some(over) => Self::Over(Reverse(over)),
            None => Self::Left(length - ago),
        }
    }

    /// Returns the time until its end, if that is known and yet to come.
    pub const fn left(self) -> Option<Duration> {
        match self {
            Self::Left(left) => Some(left),
            Self::None | Self::Over(_) | Self::Unknown => None,
        }
    }

    /// Checks a grant whose request was sent `ago`.
    ///
    /// # Errors
    ///
    /// [`Withheld`] unless the quarantine was over by then.
    #[inline]
    pub fn vote(self, ago: Duration) -> Result<(), Withheld> {
        let wait = match self {
            Self::None => return Ok(()),
            Self::Over(Reverse(over)) if over >= ago => return Ok(()),
            Self::Over(_) => Some(Duration::ZERO),
            Self::Left(left) => Some(left),
            Self::Unknown => None,
        };
        Err(Withheld { wait })
    }
}

#[cfg(test)]
mod tests;
