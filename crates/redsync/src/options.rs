//! A lock's options, and what one attempt makes of them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;
use crate::identity::{drawn_reader_token, drawn_token};
use crate::lost::OnLost;
use crate::node::{Claim, Succession};
use crate::protocol::{
    Drift, DriftFactor, Expiry, Fence, InvalidOption, LeaseEnds, LockName, OwnerLabel, Payload, Proposal,
    Quarantine, RequestTimeout, Ticket, TimeoutFactor, Token,
};
use crate::wait::{Patience, Wait, Waiting};

/// Options for a lock, as a value: keep it, and use it for many locks with [`Mutex::with`](crate::Mutex::with).
///
/// [`Mutex`](crate::Mutex) has the same methods. A wrong value is an error when the lock is first used. Go's redsync: `Option`,
/// `OptionFunc`.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// use std::time::Duration;
/// use redsync::{LockOptions, Redsync};
///
/// let nightly = LockOptions::new().expiry(Duration::from_secs(60)).wait(Duration::from_secs(600));
///
/// let redsync = Redsync::connect(["memory:"]).await?;
/// let guard = redsync.mutex("backup").with(nightly.clone()).lock().await?;
/// # guard.unlock().await?;
/// # Ok::<(), redsync::Error>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct LockOptions {
    pub(crate) expiry: Option<Duration>,
    pub(crate) lock_delay: Option<Duration>,
    pub(crate) drift_factor: Option<f64>,
    pub(crate) timeout_factor: Option<f64>,
    pub(crate) wait: Wait,
    pub(crate) token_fn: Option<TokenFn>,
    pub(crate) owner: Option<String>,
    pub(crate) payload: Option<String>,
    pub(crate) wait_for_all: bool,
    pub(crate) leaves_lost_leases: bool,
    pub(crate) keeps_by_hand: bool,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) hold_at_least: Option<Duration>,
    pub(crate) on_lost: Option<OnLost>,
    pub(crate) restart_guard: Option<bool>,
    pub(crate) confirm_grants: Option<bool>,
    pub(crate) succession: Succession,
    pub(crate) fence_retention: Option<Duration>,
}

#[derive(Clone)]
pub(crate) struct TokenFn(pub(crate) Arc<dyn Fn() -> String + Send + Sync>);

impl fmt::Debug for TokenFn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a function")
    }
}

impl LockOptions {
    /// The default expiry: 8 s.
    pub const DEFAULT_EXPIRY: Duration = Duration::from_secs(8);

    /// A counter that starts anew starts at the clock's time. Clocks may differ by a second, so this leaves a margin.
    const LEAST_RETENTION: Duration = Duration::from_secs(10);

    /// The default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Checks the options, for the lock called `name`.
    pub(crate) fn checked(
        &self,
        name: &LockName,
        process: &OwnerLabel,
        defaults: &Defaults,
    ) -> Result<Settings, Error> {
        let expiry = Expiry::new(self.expiry.unwrap_or(Self::DEFAULT_EXPIRY))?;
        let restart_guard = self.restart_guard.unwrap_or(defaults.restart_guard);
        let max_expiry = defaults.max_expiry.filter(|_| restart_guard);
        let lock_delay = self.lock_delay.unwrap_or_default();
        let lease = check_ceiling(expiry, lock_delay, max_expiry)?;
        let drift_factor = self.drift_factor.map_or(Ok(DriftFactor::default()), DriftFactor::new)?;
        let timeout_factor = self.timeout_factor.map_or(Ok(TimeoutFactor::default()), TimeoutFactor::new)?;
        let (patience, waiting) = self.wait.checked()?;
        if let Some(max_hold) = self.max_hold.filter(|max_hold| *max_hold < expiry.as_duration()) {
            let reason = format!(
                "{max_hold:?} is shorter than the expiry, {expiry}; the first lease lasts as long as that"
            );
            return Err(InvalidOption::new("max_hold", reason).into());
        }
        let hold_at_least = self.hold_at_least.map(|at_least| self.checked_hold(at_least)).transpose()?;
        let fence_retention = match self.fence_retention {
            Some(retention) if retention < Self::LEAST_RETENTION.max(expiry.as_duration()) => {
                let reason = format!("{retention:?} is shorter than the expiry, {expiry}, or than 10 s");
                return Err(InvalidOption::new("fence_retention", reason).into());
            }
            Some(retention) => retention.max(lease.as_duration()),
            None => Proposal::DEFAULT_RETENTION.max(lease.as_duration()),
        };
        let owner = self.owner.as_ref().map_or_else(|| Ok(process.clone()), OwnerLabel::new)?;
        let payload = self.payload.as_ref().map(Payload::new).transpose()?;
        Ok(Settings {
            name: name.clone(),
            beside: None,
            expiry,
            outage: expiry.as_duration(),
            lock_delay,
            lease,
            drift_factor,
            timeout_factor,
            drift: Drift::of(expiry, drift_factor)?,
            patience,
            waiting,
            owner,
            payload,
            token_fn: self.token_fn.clone(),
            wait_for_all: self.wait_for_all,
            repair_on_extend: !self.leaves_lost_leases,
            renew: !self.keeps_by_hand,
            max_hold: self.max_hold,
            hold_at_least,
            on_lost: self.on_lost.clone(),
            restart_guard,
            max_expiry,
            confirm_grants: self.confirm_grants.unwrap_or(defaults.confirm_grants),
            succession: self.succession,
            fence_retention,
            is_fenced: false,
            is_shared: false,
        })
    }

    /// Checks `hold_at_least`, which becomes the expiry of a lease.
    fn checked_hold(&self, at_least: Duration) -> Result<Duration, InvalidOption> {
        let refuse = |reason: String| Err(InvalidOption::new("hold_at_least", reason));
        match self.max_hold {
            Some(max_hold) if at_least > max_hold => {
                refuse(format!("{at_least:?} is longer than max_hold, {max_hold:?}"))
            }
            _ if at_least > Expiry::MAX.as_duration() => {
                refuse(format!("{} s is longer than the longest expiry, 2^53 ms", at_least.as_secs()))
            }
            _ => Ok(at_least),
        }
    }
}

/// The options of all locks without options of their own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Defaults {
    pub(crate) restart_guard: bool,
    /// The longest expiry of any client, if there is such a limit.
    pub(crate) max_expiry: Option<Expiry>,
    pub(crate) confirm_grants: bool,
}

/// Returns how long the nodes keep a lease: the expiry that the client trusts, and the lock delay.
///
/// SAFETY RULE (protocol §10): no lease is longer than the restart guard of other clients assumes.
fn check_ceiling(
    expiry: Expiry,
    lock_delay: Duration,
    max_expiry: Option<Expiry>,
) -> Result<Expiry, InvalidOption> {
    let lease = Expiry::new(expiry.as_duration().saturating_add(lock_delay))
        .map_err(|_| InvalidOption::new("lock_delay", "with the expiry, it is longer than 2^53 ms"))?;
    match max_expiry {
        Some(most) if lease > most => {
            let with_delay = if lock_delay.is_zero() { "" } else { " with lock_delay" };
            Err(InvalidOption::new(
                "expiry",
                format!(
                    "{lease}{with_delay} is longer than max_expiry, {most}: after a failover, nodes wait only for that long; \
                     renewed guards need no long expiry"
                ),
            ))
        }
        _ => Ok(lease),
    }
}

/// [`LockOptions`] that were checked.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) name: LockName,
    /// Another lease, which each extension of the lock prolongs, too.
    pub(crate) beside: Option<Claim>,
    expiry: Expiry,
    /// How long a waiter goes on while too few nodes answer.
    pub(crate) outage: Duration,
    lock_delay: Duration,
    /// How long the nodes keep a lease: for the expiry and the lock delay.
    lease: Expiry,
    drift_factor: DriftFactor,
    timeout_factor: TimeoutFactor,
    drift: Drift,
    pub(crate) patience: Patience,
    pub(crate) waiting: Waiting,
    owner: OwnerLabel,
    payload: Option<Payload>,
    token_fn: Option<TokenFn>,
    wait_for_all: bool,
    repair_on_extend: bool,
    renew: bool,
    max_hold: Option<Duration>,
    hold_at_least: Option<Duration>,
    on_lost: Option<OnLost>,
    restart_guard: bool,
    max_expiry: Option<Expiry>,
    confirm_grants: bool,
    succession: Succession,
    fence_retention: Duration,
    is_fenced: bool,
    is_shared: bool,
}

impl Settings {
    /// The same settings, with fences if `is_fenced`.
    pub(crate) fn fenced(self, is_fenced: bool) -> Self {
        Self { is_fenced, ..self }
    }

    /// The same settings, for a reader if `is_shared`.
    pub(crate) fn shared(self, is_shared: bool) -> Self {
        Self { is_shared, ..self }
    }

    /// The same settings for the lock called `name`.
    pub(crate) fn named(&self, name: LockName) -> Self {
        Self { name, ..self.clone() }
    }

    /// The configuration of one attempt. Calls `ticket` only for a lock with fences. The token shows `wall_micros`, the time.
    ///
    /// SAFETY RULE (protocol §3): a token belongs to one attempt; each call draws a new one.
    pub(crate) fn config(
        &self,
        wall_micros: u64,
        ticket: impl FnOnce() -> Ticket,
    ) -> Result<AttemptConfig, Error> {
        let token = match &self.token_fn {
            None => {
                let draw = if self.is_shared { drawn_reader_token } else { drawn_token };
                let token = draw(&self.owner, wall_micros / 1_000, self.renew);
                self.payload.as_ref().map_or_else(|| token.clone(), |payload| token.with_payload(payload))
            }
            Some(TokenFn(function)) => Token::from_text(function())?,
        };
        // SAFETY RULE (protocol §14): nodes tell readers from others by their tokens.
        if token.is_shared() != self.is_shared {
            let reason = match self.is_shared {
                true => "a reader's must be made by `node::drawn_reader_token`",
                false => "it is a reader's, and this lock is exclusive",
            };
            return Err(InvalidOption::new("token", reason).into());
        }
        let fence = self.is_fenced.then(|| ticket().into());
        Ok(self.config_for(token, fence))
    }

    /// The configuration for `token`, which has the lock already or asks for it with `fence`.
    pub(crate) fn config_for(&self, token: Token, fence: Option<Fence>) -> AttemptConfig {
        let mut claim = Claim::new(self.name.clone(), token, self.lease);
        claim.fence = fence.map(|fence| Proposal::new(fence, self.fence_retention));
        AttemptConfig {
            claim,
            beside: self.beside.clone(),
            expiry: self.expiry,
            outage: self.outage,
            lock_delay: self.lock_delay,
            drift_factor: self.drift_factor,
            timeout_factor: self.timeout_factor,
            drift: self.drift,
            request_timeout: self.request_timeout(),
            wait_for_all: self.wait_for_all,
            repair_on_extend: self.repair_on_extend,
            renew: self.renew,
            max_hold: self.max_hold,
            hold_at_least: self.hold_at_least,
            on_lost: self.on_lost.clone(),
            restart_guard: self.restart_guard,
            max_expiry: self.max_expiry,
            confirm_grants: self.confirm_grants,
            succession: self.succession,
        }
    }

    pub(crate) fn expiry(&self) -> Duration {
        self.expiry.as_duration()
    }

    pub(crate) fn request_timeout(&self) -> RequestTimeout {
        RequestTimeout::of(self.expiry, self.timeout_factor)
    }
}

/// What one attempt asks for, and how its guard keeps the lock.
#[derive(Clone, Debug)]
pub(crate) struct AttemptConfig {
    /// What the nodes are asked for. Its leases last for the expiry and the lock delay.
    pub(crate) claim: Claim,
    /// Another lease, which each extension of the lock prolongs, too. Nothing depends on the answer.
    pub(crate) beside: Option<Claim>,
    /// How long the client trusts a lease, but for the drift allowance.
    pub(crate) expiry: Expiry,
    /// How long a waiter goes on while too few nodes answer.
    pub(crate) outage: Duration,
    /// How much longer the nodes keep the lease of a client that has lost the lock.
    pub(crate) lock_delay: Duration,
    drift_factor: DriftFactor,
    timeout_factor: TimeoutFactor,
    pub(crate) drift: Drift,
    pub(crate) request_timeout: RequestTimeout,
    pub(crate) wait_for_all: bool,
    pub(crate) repair_on_extend: bool,
    pub(crate) renew: bool,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) hold_at_least: Option<Duration>,
    pub(crate) on_lost: Option<OnLost>,
    pub(crate) restart_guard: bool,
    max_expiry: Option<Expiry>,
    pub(crate) confirm_grants: bool,
    pub(crate) succession: Succession,
}

impl AttemptConfig {
    /// How long a lease is trusted after its request was sent: the expiry less the drift allowance.
    pub(crate) fn trusted(&self) -> Duration {
        LeaseEnds::trusted(self.expiry, self.drift)
    }

    /// How long the votes of a restarted node are withheld, if they are.
    ///
    /// SAFETY RULE (protocol §10): a node votes when it can have forgotten nothing that still keeps this lock closed. The other clients
    /// have the same options.
    pub(crate) fn quarantine(&self) -> Option<Quarantine> {
        let lease = self.max_expiry.unwrap_or(self.claim.expiry);
        let longest =
            Expiry::new(self.hold_at_least.unwrap_or_default()).map_or(lease, |hold| hold.max(lease));
        let drift = Drift::of(longest, self.drift_factor).unwrap_or(self.drift);
        self.restart_guard.then(|| Quarantine::of(longest, drift))
    }

    /// The same configuration with another expiry.
    pub(crate) fn retimed(&self, expiry: Expiry) -> Result<Self, Error> {
        let lease = check_ceiling(expiry, self.lock_delay, self.max_expiry)?;
        let mut config = self.clone();
        (config.expiry, config.claim.expiry) = (expiry, lease);
        if let Some(proposal) = &mut config.claim.fence {
            proposal.retention = proposal.retention.max(lease.as_duration());
        }
        config.drift = Drift::of(expiry, self.drift_factor)?;
        config.request_timeout = RequestTimeout::of(expiry, self.timeout_factor);
        Ok(config)
    }
}

/// The options' methods, for [`LockOptions`] and for each type that carries them.
macro_rules! option_methods {
    ([$($parameter:ident)?] $carrier:ty, $($options:ident).*) => {
        impl $(<$parameter>)? $carrier {
            /// How long a lease lasts unless it is renewed: 3 ms to 2⁵³ ms. Default: 8 s.
            ///
            /// If a holder crashes, the lock is free after this time, unless there is a [`lock_delay`](Self::lock_delay). All clients of a lock should use the same expiry; see
            /// [`restart_guard`](Self::restart_guard).
            ///
            /// Go's redsync: `WithExpiry`, `SetExpiry`.
            #[must_use]
            pub fn expiry(mut self, expiry: std::time::Duration) -> Self {
                self $(.$options)* .expiry = Some(expiry);
                self
            }

            /// How much longer than its expiry a lock stays closed if its holder **loses** it: through a crash, a suspended machine or
            /// a broken network. Default: 0. After a release, the next client gets the lock at once.
            ///
            /// Use it if the lock protects something that cannot compare [fences](crate::Fence): mail, a printer, another company's
            /// interface. Requests that a lost holder has sent then have this time to arrive, or to time out. Choose more than the
            /// longest timeout of such a request. **Do not** use it in place of fences where the resource can compare them: a
            /// process may be paused for longer than any delay.
            ///
            /// The nodes keep each lease for the expiry and the delay, and the client trusts it for the expiry only. So each crash
            /// costs the delay, too. [`max_expiry`](crate::Builder::max_expiry) must allow both together.
            #[must_use]
            pub fn lock_delay(mut self, delay: std::time::Duration) -> Self {
                self $(.$options)* .lock_delay = Some(delay);
                self
            }

            /// How long `lock` waits for a lock that is taken, and in which way: a [`Duration`](std::time::Duration), or a
            /// [`Wait`](crate::Wait). Default: in the queue, for as long as it takes.
            ///
            /// Go's redsync: `WithTries`, `WithRetryDelay`, `WithRetryDelayFunc`; a context with a deadline.
            #[must_use]
            pub fn wait(mut self, wait: impl Into<$crate::wait::Wait>) -> Self {
                self $(.$options)* .wait = wait.into();
                self
            }

            /// Whether guards renew themselves in the background, each time a third of the expiry has passed.
            /// Default: on. If off, a guard lasts for its expiry unless the caller [extends](crate::Guard::extend) it, as in
            /// Go's redsync.
            #[must_use]
            pub fn renew(mut self, renew: bool) -> Self {
                self $(.$options)* .keeps_by_hand = !renew;
                self
            }

            /// How long renewal may keep the lock held after its acquisition: at least the expiry. Then the guard is lost, and
            /// the next client gets the lock. Default: no limit, so a task that hangs holds its lock until the process ends.
            ///
            /// It does not limit [`Guard::extend`](crate::Guard::extend).
            #[must_use]
            pub fn max_hold(mut self, duration: std::time::Duration) -> Self {
                self $(.$options)* .max_hold = Some(duration);
                self
            }

            /// How long the lock stays closed after its acquisition, even if it is released earlier: at most
            /// [`max_hold`](Self::max_hold). Default: no such time.
            ///
            /// A short job that ten machines start at once would otherwise run ten times, because each release hands the lock to the next
            /// waiter. With `hold_at_least`, such a release returns at once, and no client gets the lock for the rest of the time. Let
            /// the others give up by then: use [`try_lock`](crate::Mutex::try_lock), or a short [`wait`](Self::wait).
            ///
            /// The time counts from when the caller gets the guard, or [adopts](crate::Mutex::adopt) the lease. A lock that was lost is
            /// not kept closed. If the holder crashes, its lock is free after the expiry. **Do not** use it to run a job exactly once
            /// in a period: a caller that comes later still gets its turn. [`Once`](crate::Once) is for that.
            ///
            /// A restarted node may have forgotten a closed lock, so its vote does not count for this time either; see
            /// [`restart_guard`](Self::restart_guard). A caller of the same lock without this option needs a
            /// [`max_expiry`](crate::Builder::max_expiry) of this length.
            #[must_use]
            pub fn hold_at_least(mut self, duration: std::time::Duration) -> Self {
                self $(.$options)* .hold_at_least = Some(duration);
                self
            }

            /// A function that is called when a guard is lost, right after [`Guard::lost`](crate::Guard::lost) completes. It is
            /// called once for each lost guard, and not when a guard is released.
            ///
            /// **It must not block.** It runs in the background, and the functions of other guards wait for it.
            #[must_use]
            pub fn on_lost(mut self, function: impl Fn(&$crate::error::Lost) + Send + Sync + 'static) -> Self {
                self $(.$options)* .on_lost = Some($crate::lost::OnLost::new(function));
                self
            }

            /// The label that tells people who holds the lock. It is part of each token: 1 to 128 bytes, printable, without
            /// blanks. Default: `host:pid`.
            #[must_use]
            pub fn owner(mut self, label: impl Into<String>) -> Self {
                self $(.$options)* .owner = Some(label.into());
                self
            }

            /// What the holder tells other people about its work, such as `nightly backup of db-3`: 1 to 256 bytes without control
            /// characters. Default: nothing.
            ///
            /// It is part of each token, so it costs no request. [`Holder::payload`](crate::inspect::Holder::payload) returns it. It
            /// stays the same while the lock is held. Keep data that changes under a key of your own.
            #[must_use]
            pub fn payload(mut self, text: impl Into<String>) -> Self {
                self $(.$options)* .payload = Some(text.into());
                self
            }

            /// Whether a release frees the lock instead of handing it to the next waiter in the queue. Default: off.
            ///
            /// With hand-over, a busy lock is never free. Programs that poll for it, as those that use other libraries do, may
            /// then never get it. Set this in all redsync clients of a lock that such programs share. A release then tells the
            /// next waiter, and the first client that asks gets the lock.
            #[must_use]
            pub fn barging(mut self, barging: bool) -> Self {
                self $(.$options)* .succession = match barging {
                    true => $crate::node::Succession::Barging,
                    false => $crate::node::Succession::HandOver,
                };
                self
            }

            /// Whether a node that restarted must be up before it votes for as long as the lock may stay closed: for the expiry, the
            /// [`lock_delay`](Self::lock_delay) or [`hold_at_least`](Self::hold_at_least), and the drift allowance. It may have
            /// forgotten another holder. Default: on with several nodes, and where another server may take a node's place, as
            /// with Sentinel. Off with one independent node.
            ///
            /// The time depends on this client's options, unless [`Builder::max_expiry`](crate::Builder::max_expiry) is longer. So all
            /// clients of a lock should use the same ones. Turn this off if the servers keep every write through a restart
            /// (`appendfsync always`).
            #[must_use]
            pub fn restart_guard(mut self, guard: bool) -> Self {
                self $(.$options)* .restart_guard = Some(guard);
                self
            }

            /// Whether a waiter confirms a hand-over with the node before it takes the lock as its own. Default: off. It costs
            /// one round trip for each hand-over.
            ///
            /// A node announces a hand-over by a message. On a Redis server, other users may have the permission to publish such
            /// messages. Turn this on if you do not trust them. Messages with a fence more than a second ahead of the clock are
            /// always confirmed.
            #[must_use]
            pub fn confirm_grants(mut self, confirm: bool) -> Self {
                self $(.$options)* .confirm_grants = Some(confirm);
                self
            }

            /// How long nodes keep the counter of a lock's [fences](crate::Fence) after its last use: at least 10 s, and at least
            /// the expiry. Default: 30 days. Locks without fences have no counter.
            ///
            /// A forgotten counter starts anew at the clock's time in microseconds. Fences then still grow, as long as the clocks
            /// are right to the second. A counter is one small key on each node.
            #[must_use]
            pub fn fence_retention(mut self, duration: std::time::Duration) -> Self {
                self $(.$options)* .fence_retention = Some(duration);
                self
            }

            /// Whether a valid guard takes its lease again on nodes that lost it or were out of reach. Default: on, so that a
            /// rolling restart of the servers costs no lock.
            ///
            /// It does so only after a majority of nodes has confirmed its leases. So it never revives a lock that is lost.
            ///
            /// Go's redsync: `WithSetNXOnExtend`.
            #[must_use]
            pub fn repair_on_extend(mut self, repair: bool) -> Self {
                self $(.$options)* .leaves_lost_leases = !repair;
                self
            }

            /// The share of the expiry that is allowed for clocks of different speeds: 0 or more, less than 1. Default: 0.01.
            /// Another 2 ms are always added.
            ///
            /// Go's redsync: `WithDriftFactor`, `SetDriftFactor`. Source: Redlock, "Safety arguments".
            #[must_use]
            pub fn drift_factor(mut self, factor: f64) -> Self {
                self $(.$options)* .drift_factor = Some(factor);
                self
            }

            /// The share of the expiry that a node may take to answer, connecting included: more than 0, less than 1. Default:
            /// 0.05. The time is clamped to 50 ms to 2 s, and is never longer than the expiry.
            ///
            /// On a busy machine, a lock with an expiry of a second or less may need a larger share.
            ///
            /// Go's redsync: `WithTimeoutFactor`.
            #[must_use]
            pub fn timeout_factor(mut self, factor: f64) -> Self {
                self $(.$options)* .timeout_factor = Some(factor);
                self
            }

            /// Whether a call returns as soon as the result is certain, while slow nodes finish in the background. Default: on.
            /// If off, a call waits for every node, up to its timeout. An error then says what each node answered.
            ///
            /// Go's redsync: `WithFailFast`.
            #[must_use]
            pub fn fail_fast(mut self, fail_fast: bool) -> Self {
                self $(.$options)* .wait_for_all = !fail_fast;
                self
            }

            /// Does nothing, because the client asks all nodes at once. Go's redsync: `WithShufflePools`.
            #[doc(hidden)]
            #[must_use]
            pub fn shuffle_nodes(self, _shuffle: bool) -> Self {
                self
            }

            /// A function that makes the tokens, in place of [random ones](crate::Token::drawn). It is called once for each
            /// attempt, and returns 1 to 512 bytes.
            ///
            /// **It must never return the same text twice.** Nodes take two clients with one token for one client, and grant the
            /// lock to both.
            ///
            /// Go's redsync: `WithGenValueFunc`. For its `WithValue`, see [`Mutex::adopt`](crate::Mutex::adopt).
            #[must_use]
            pub fn token_fn(mut self, function: impl Fn() -> String + Send + Sync + 'static) -> Self {
                self $(.$options)* .token_fn = Some($crate::options::TokenFn(std::sync::Arc::new(function)));
                self
            }
        }
    };
}

pub(crate) use option_methods;

option_methods!([] LockOptions,);
