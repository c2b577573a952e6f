//! Defines how long a caller waits for a lock, and whether it queues or polls.
//!
//! `Wait` stores the caller's choice unchecked. `Wait::checked` splits it into a `WaitLimit` and a
//! `WaitMode`, and `TryLimit` applies the limit to a single try.

use std::time::Duration;

use crate::protocol::{Instant, InvalidOption, RequestTimeout, RetryDelay};

/// Controls how long [`lock`](crate::Mutex::lock) waits for a lock that is taken, and whether it
/// queues or polls. Default: [`Wait::forever`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), redsync::Error> {
/// use std::time::Duration;
/// use redsync::{Redsync, Wait};
///
/// let redsync = Redsync::connect(["memory:"]).await?;
/// let mutex = redsync.mutex("lock:orders:42");
/// let in_queue = mutex.clone().wait(Duration::from_secs(30)).lock().await?;
/// # in_queue.unlock().await?;
/// let like_go = mutex.wait(Wait::tries(32)).lock().await?;
/// # like_go.unlock().await?;
/// # Ok(())
/// # }
/// ```
///
/// **In the queue.** By default a caller waits in the queue that the nodes keep. They serve callers
/// in the order of arrival, and a release hands the lock to the next one directly.
///
/// **Polling.** [`Wait::tries`] and [`retry_delay`](Wait::retry_delay) make the caller retry
/// instead, as Go's redsync and most other libraries do. A polling caller does not enter the queue.
/// On a busy lock it may never succeed, because a release hands the lock to the next caller in the
/// queue; see [`barging`](crate::Mutex::barging).
///
/// **While nodes are down.** A wait with a limit continues until that limit. A wait without one
/// fails with [`Error::NoQuorum`](crate::Error::NoQuorum) if it cannot reach a majority of nodes
/// for longer than the expiry. `lock_all` and a semaphore may take two expiries, because they start
/// over when they lose what they have collected.
///
/// # Overload
///
/// redsync detects overload when a lock repeatedly goes to callers that have just given up, and
/// logs `lock is overloaded`. This works whether callers give up at their limit or are cancelled by
/// a timeout layer. With a timeout layer, however, some callers may be served out of order. Prefer
/// a limit to a timeout layer in two cases:
///
/// * If the work takes more than half of the timeout, most callers of an overloaded lock get it too
///   late to finish. Set the limit to the timeout minus the duration of the work. For example, with
///   a timeout of 800 ms and 500 ms of work, wait for 300 ms.
/// * If the work runs outside `run`, or takes a second or more, redsync does not count its
///   cancellation as a sign of overload.
#[derive(Clone, Debug)]
pub struct Wait {
    limit: WaitLimit,
    delay: Option<Delay>,
    has_whole_first_try: bool,
    /// True if a scheduled job inherited this wait from its client. False for any wait that the
    /// program sets.
    #[cfg_attr(
        not(feature = "schedule"),
        expect(dead_code, reason = "only a schedule's loop reads it")
    )]
    pub(crate) is_client_default: bool,
}

/// How the limit of a wait applies to one try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TryLimit {
    /// Only the connection and request timeouts apply.
    TimeoutsOnly,
    /// The wait has no deadline. Unless it counts its tries, its requests are patient; see
    /// `engine::patience`.
    NoDeadline,
    /// The first try, in which a distant server may take a few round trips longer; see
    /// `engine::connect`.
    First(Instant),
    Later(Instant),
}

impl TryLimit {
    /// Returns the limit for the later tries of a wait that lasts until `end`.
    pub(crate) fn later(end: Option<Instant>) -> Self {
        end.map_or(Self::NoDeadline, Self::Later)
    }

    pub(crate) const fn end(self) -> Option<Instant> {
        match self {
            Self::TimeoutsOnly | Self::NoDeadline => None,
            Self::First(end) | Self::Later(end) => Some(end),
        }
    }

    pub(crate) const fn is_first(self) -> bool {
        matches!(self, Self::First(_))
    }
}

/// When `lock` gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitLimit {
    Tries(u32),
    UpTo(Duration),
    Unbounded,
}

#[derive(Clone, Debug)]
enum Delay {
    Fixed(Duration),
    Function(RetryDelay),
}

/// Whether `lock` queues or polls.
#[derive(Clone, Debug)]
pub(crate) enum WaitMode {
    InQueue,
    /// Tries again after each pause, as Go's redsync does.
    Polling(RetryDelay),
}

impl Wait {
    /// Waits for as long as others hold the lock. The default. In an outage, the call still gives up
    /// after one expiry; see [`Wait`].
    pub const fn forever() -> Self {
        Self {
            limit: WaitLimit::Unbounded,
            delay: None,
            has_whole_first_try: false,
            is_client_default: false,
        }
    }

    /// Waits for `duration` at most; it must not be zero. Passing a [`Duration`] means the same.
    /// Go's redsync: a context with a deadline.
    ///
    /// The limit is a deadline, also while servers are silent. There are two exceptions, so that a
    /// short wait still gets a free lock:
    ///
    /// * A limit under 50 ms does not interrupt the first try, which is then as long as that of
    ///   [`try_lock`](crate::Mutex::try_lock).
    /// * A distant server may finish the first try after the limit, as long as it keeps answering.
    ///   Each answer may take four times its usual round trip, up to the request timeout.
    ///
    /// Otherwise, a DNS lookup or a first response that exceeds the limit makes the call fail even
    /// if the lock is free. To avoid that, [`connect`](crate::Redsync::connect) first, or use
    /// [`with_whole_first_try`](Self::with_whole_first_try).
    ///
    /// For a deadline without exceptions, use [`lock_unless`](crate::Mutex::lock_unless).
    pub const fn up_to(duration: Duration) -> Self {
        Self {
            limit: WaitLimit::UpTo(duration),
            delay: None,
            has_whole_first_try: false,
            is_client_default: false,
        }
    }

    /// Polls up to `tries` times, which must be at least 1, with a random delay of 50 to 250 ms
    /// between tries. Go's redsync makes 32 tries.
    ///
    /// Waiting for the quarantine of a new or restarted server does not use up tries, so the call
    /// may take one expiry longer. `tries(1)` does not wait for the quarantine, and fails instead.
    ///
    /// With `lock_all`, each name has this many tries of its own.
    ///
    /// Go's redsync: `WithTries`, `SetTries`.
    pub const fn tries(tries: u32) -> Self {
        Self {
            limit: WaitLimit::Tries(tries),
            delay: None,
            has_whole_first_try: false,
            is_client_default: false,
        }
    }

    /// Polls with this delay between two tries: more than zero, up to an hour.
    ///
    /// Go's redsync: `WithRetryDelay`, `SetRetryDelay`.
    #[must_use]
    pub fn retry_delay(self, delay: Duration) -> Self {
        Self {
            delay: Some(Delay::Fixed(delay)),
            ..self
        }
    }

    /// Polls with a delay that `function` chooses. It receives the number of tries made so far,
    /// starting at 1. Delays are clamped to between 1 ms and 1 hour.
    ///
    /// Go's redsync: `WithRetryDelayFunc`, `SetRetryDelayFunc`, `DelayFunc`.
    #[must_use]
    pub fn retry_delay_fn(
        self,
        function: impl Fn(u32) -> Duration + Send + Sync + 'static,
    ) -> Self {
        Self {
            delay: Some(Delay::Function(RetryDelay::function(function))),
            ..self
        }
    }

    /// Prevents the limit from interrupting the first try. The wait then gets every lock that
    /// [`try_lock`](crate::Mutex::try_lock) would get, even after a slow lookup of the server's
    /// address. If the servers do not respond, it may end a few seconds late.
    #[must_use]
    pub fn with_whole_first_try(self) -> Self {
        Self {
            has_whole_first_try: true,
            ..self
        }
    }

    /// Validates the limit and the retry delay, and decides between queueing and polling.
    pub(crate) fn checked(&self) -> Result<(WaitLimit, WaitMode), InvalidOption> {
        match self.limit {
            WaitLimit::Tries(0) => {
                return Err(InvalidOption::new("tries", "it is zero; the minimum is 1"));
            }
            WaitLimit::UpTo(Duration::ZERO) => {
                return Err(InvalidOption::new("wait", "it is zero")
                    .with_fix("use lock_now, acquire_now or try_run if you do not want to wait"));
            }
            WaitLimit::Tries(_) | WaitLimit::UpTo(_) | WaitLimit::Unbounded => {}
        }

        let mode = match (&self.delay, self.limit) {
            (Some(Delay::Fixed(delay)), _) => WaitMode::Polling(RetryDelay::fixed(*delay)?),
            (Some(Delay::Function(delay)), _) => WaitMode::Polling(delay.clone()),
            (None, WaitLimit::Tries(_)) => WaitMode::Polling(RetryDelay::default()),
            (None, WaitLimit::UpTo(_) | WaitLimit::Unbounded) => WaitMode::InQueue,
        };
        Ok((self.limit, mode))
    }

    pub(crate) const fn is_unbounded(&self) -> bool {
        matches!(self.limit, WaitLimit::Unbounded)
    }

    /// Returns the deadline of a wait that started at `began`, if it has a time limit.
    pub(crate) fn end(&self, began: Instant) -> Option<Instant> {
        match self.limit {
            WaitLimit::UpTo(limit) => Some(began + limit),
            WaitLimit::Tries(_) | WaitLimit::Unbounded => None,
        }
    }

    /// Returns the limit for the first try of a wait that started at `began`.
    pub(crate) fn first_try(&self, began: Instant) -> TryLimit {
        match self.end(began) {
            Some(end) if !self.first_try_may_outlast() => TryLimit::First(end),
            Some(_) => TryLimit::TimeoutsOnly,
            None => TryLimit::NoDeadline,
        }
    }

    /// Returns true if the wait has a limit that also interrupts its first try.
    pub(crate) fn is_deadline(&self) -> bool {
        matches!(self.limit, WaitLimit::UpTo(_)) && !self.first_try_may_outlast()
    }

    /// Returns true if the wait has a limit that does not interrupt its first try.
    pub(crate) fn first_try_may_outlast(&self) -> bool {
        matches!(self.limit, WaitLimit::UpTo(limit)
            if limit < RequestTimeout::LEAST || self.has_whole_first_try)
    }
}

#[cfg(feature = "schedule")]
impl Wait {
    /// Returns the wait that a job's loop uses while another machine runs the job. A client's
    /// default limit is meant for request handlers, and would keep this machine from taking over.
    pub(crate) fn for_standby(self) -> Self {
        if self.is_client_default {
            Self {
                limit: WaitLimit::Unbounded,
                ..self
            }
        } else {
            self
        }
    }
}

impl Default for Wait {
    fn default() -> Self {
        Self::forever()
    }
}

impl From<Duration> for Wait {
    fn from(duration: Duration) -> Self {
        Self::up_to(duration)
    }
}
