//! A granted lease, and the answers that the node must give about it.

use std::fmt;
use std::time::{Duration, Instant};

use redsync::Token;
use redsync::inspect::{Holder, TimeLeft};
use redsync::node::{Acquired, Extended, IfFree, Listed, Released};
use tokio::time::sleep;

use super::{Breach, Lock, Owner, Trial, Verdict};

/// A lease that the node has granted.
pub(crate) struct Lease {
    owner: Owner,
    /// The token that answers name.
    token: String,
    expiry: Duration,
    /// Before the request was sent. The lease started no earlier.
    asked: Instant,
    /// When the answer arrived. The lease started no later.
    answered: Instant,
}

impl Lease {
    fn new(owner: Owner, expiry: Duration, asked: Instant) -> Self {
        let token = owner.token().to_string();
        Self {
            owner,
            token,
            expiry,
            asked,
            answered: Instant::now(),
        }
    }

    /// Returns the holder.
    pub(crate) fn owner(&self) -> &Owner {
        &self.owner
    }

    /// Expects that `inspect` returns the holder and its remaining time.
    pub(crate) async fn is_running(&self) -> Verdict {
        let asked = Instant::now();
        match self.owner.lock().inspect().await? {
            Some(holder) if self.is_described_with_time_by(&holder, asked) => Ok(()),
            other => Err(Breach::answered(
                format!("inspect of {} returns Some, {self}", self.owner.lock()),
                other,
            )),
        }
    }

    /// Expects that the lease ends at its expiry and not before.
    pub(crate) async fn runs_out(&self) -> Verdict {
        self.is_observed_until_its_end().await.map(drop)
    }

    /// Same as [`runs_out`](Self::runs_out). Also returns how precise the observation was.
    pub(crate) async fn is_observed_until_its_end(&self) -> Result<Observation, Breach> {
        let mut observation = Observation::Loose;
        loop {
            let asked = Instant::now();
            if self.owner.lock().inspect().await?.is_none() {
                return self.may_have_ended().map(|()| observation);
            }
            if asked.duration_since(self.asked) >= self.expiry * 3 / 4 {
                observation = Observation::Close;
            }
            self.should_not_have_ended_long_ago()?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Expects that `next` acquires the name at the end of this lease and not before.
    pub(crate) async fn is_followed_by(
        &self,
        next: &Owner,
        expiry: Duration,
    ) -> Result<Self, Breach> {
        loop {
            let asked = Instant::now();
            if let Acquired::Granted(_) = next.acquire(expiry).await? {
                self.may_have_ended()?;
                return Ok(Self::new(next.clone(), expiry, asked));
            }
            self.should_not_have_ended_long_ago()?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until this lease would have ended without renewal.
    pub(crate) async fn wait_past_its_end(&self) {
        sleep((self.expiry + OVER).saturating_sub(self.answered.elapsed())).await;
    }

    /// Same as [`wait_past_its_end`](Self::wait_past_its_end), for places in the queue. A node may
    /// count these in whole seconds.
    pub(crate) async fn wait_past_its_end_in_whole_seconds(&self) {
        let seconds = Duration::from_secs(self.expiry.as_millis().div_ceil(1_000) as u64);
        sleep((seconds + OVER).saturating_sub(self.answered.elapsed())).await;
    }

    /// True if the lease may have ended by now, at the earliest time that the contract allows.
    pub(crate) fn may_be_over(&self) -> bool {
        self.asked.elapsed() >= self.expiry.saturating_sub(self.drift())
    }

    /// True if `holder` describes this lease. The request was sent at `asked` and has just been
    /// answered.
    pub(crate) fn is_described_by(&self, holder: &Holder, asked: Instant) -> bool {
        let time_left_fits = match holder.time_left() {
            TimeLeft::For(left) => {
                let least = self.expiry.saturating_sub(self.asked.elapsed());
                let most = self
                    .expiry
                    .saturating_sub(asked.duration_since(self.answered));
                left >= least.min(LIFETIME).saturating_sub(ABOUT)
                    && left <= most.saturating_add(ABOUT)
            }
            TimeLeft::Forever => false,
            TimeLeft::Unknown => true,
        };
        holder.token() == self.token && time_left_fits
    }

    /// Same as [`is_described_by`](Self::is_described_by), and the answer must contain the
    /// remaining time.
    pub(crate) fn is_described_with_time_by(&self, holder: &Holder, asked: Instant) -> bool {
        holder.time_left() != TimeLeft::Unknown && self.is_described_by(holder, asked)
    }

    fn may_have_ended(&self) -> Verdict {
        if self.may_be_over() {
            return Ok(());
        }
        let expected = format!("a lease for {:?} lasts at least that long", self.expiry);
        Err(Breach::new(
            expected,
            format!(
                "free again {:?} after it was asked for",
                self.asked.elapsed()
            ),
        ))
    }

    fn should_not_have_ended_long_ago(&self) -> Verdict {
        if self.answered.elapsed() < self.expiry + LATE {
            return Ok(());
        }
        let expected = format!("a lease for {:?} ends", self.expiry);
        Err(Breach::new(
            expected,
            format!(
                "still taken {:?} after it was granted",
                self.answered.elapsed()
            ),
        ))
    }

    /// The largest allowed difference between two correct clocks.
    fn drift(&self) -> Duration {
        self.expiry / 100 + Duration::from_millis(2)
    }
}

/// Expected answers about leases.
impl Owner {
    /// Expects that `acquire` is granted.
    pub(crate) async fn is_granted(&self, expiry: Duration) -> Result<Lease, Breach> {
        let asked = Instant::now();
        match self.acquire(expiry).await? {
            Acquired::Granted(fence) if self.is_answer(fence) => Ok(self.lease(expiry, asked)),
            other => {
                let granted = self.with_fence("Granted");
                Err(Breach::answered(
                    format!(
                        "acquire of {} by {} is {granted}",
                        self.lock(),
                        self.label()
                    ),
                    other,
                ))
            }
        }
    }

    /// Expects that `acquire` is refused because of `lease`.
    pub(crate) async fn is_refused(&self, expiry: Duration, lease: &Lease) -> Verdict {
        let asked = Instant::now();
        match self.acquire(expiry).await? {
            Acquired::Taken(holder) if lease.is_described_by(&holder, asked) => Ok(()),
            other => {
                let expected = format!(
                    "acquire of {} by {} is Taken by {lease}",
                    self.lock(),
                    self.label()
                );
                Err(Breach::answered(expected, other))
            }
        }
    }

    /// Expects that `extend` succeeds.
    pub(crate) async fn extends(&self, expiry: Duration, if_free: IfFree) -> Result<Lease, Breach> {
        let asked = Instant::now();
        match self.extend(expiry, if_free).await? {
            Extended::Extended(fence) if self.is_answer(fence) => Ok(self.lease(expiry, asked)),
            other => Err(Breach::answered(
                self.expected_answer("extend", if_free, &self.with_fence("Extended")),
                other,
            )),
        }
    }

    /// Expects that `extend` takes a free name.
    pub(crate) async fn retakes(&self, expiry: Duration) -> Result<Lease, Breach> {
        let asked = Instant::now();
        match self.extend(expiry, IfFree::Retake).await? {
            Extended::Retaken => Ok(self.lease(expiry, asked)),
            other => Err(Breach::answered(
                self.expected_answer("extend", IfFree::Retake, "Retaken"),
                other,
            )),
        }
    }

    /// Expects that `extend` does not change the lease of another token.
    pub(crate) async fn cannot_extend(
        &self,
        expiry: Duration,
        if_free: IfFree,
        lease: &Lease,
    ) -> Verdict {
        let asked = Instant::now();
        match self.extend(expiry, if_free).await? {
            Extended::HeldByAnother(holder) if lease.is_described_by(&holder, asked) => Ok(()),
            other => {
                let expected =
                    self.expected_answer("extend", if_free, &format!("HeldByAnother, {lease}"));
                Err(Breach::answered(expected, other))
            }
        }
    }

    /// Expects that `release` does not end the lease of another token.
    pub(crate) async fn cannot_release(&self, lease: &Lease) -> Verdict {
        let asked = Instant::now();
        match self.release().await? {
            Released::HeldByAnother(holder) if lease.is_described_by(&holder, asked) => Ok(()),
            other => {
                let expected = format!(
                    "release of {} by {} returns HeldByAnother, {lease}",
                    self.lock(),
                    self.label()
                );
                Err(Breach::answered(expected, other))
            }
        }
    }

    /// Returns the lease that this owner got with a request sent at `asked`.
    pub(crate) fn lease(&self, expiry: Duration, asked: Instant) -> Lease {
        Lease::new(self.clone(), expiry, asked)
    }
}

impl Lock {
    /// Returns the lease that readers share, of which the longest was requested with this expiry,
    /// no earlier than at `asked`.
    pub(crate) fn is_read_for(&self, expiry: Duration, asked: Instant) -> Lease {
        Lease {
            token: Token::READERS.into(),
            ..self.reader("any").lease(expiry, asked)
        }
    }
}

impl Trial {
    /// Expects that the list consists of `leases`, ordered by name, with their holders and times.
    pub(crate) async fn lists(&self, pattern: &str, leases: &[&Lease]) -> Verdict {
        let asked = Instant::now();
        let listed = self.listed(pattern).await?;
        let is_expected = |(found, lease): (&Listed, &&Lease)| {
            found.name == *lease.owner().lock().name()
                && lease.is_described_with_time_by(&found.holder, asked)
        };
        if listed.len() == leases.len() && listed.iter().zip(leases).all(is_expected) {
            return Ok(());
        }
        let expected: Vec<String> = leases
            .iter()
            .map(|lease| format!("{}: {lease}", lease.owner().lock()))
            .collect();
        Err(Breach::answered(
            format!("list of {pattern:?} returns [{}]", expected.join(", ")),
            listed,
        ))
    }
}

/// How precisely the end of a lease was observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Observation {
    /// The lease was still there in the last quarter of its time, so it did not end much too early.
    Close,
    /// The machine was too slow for a conclusion.
    Loose,
}

/// The end of a sentence about an expected answer.
impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left = self.expiry.saturating_sub(self.asked.elapsed());
        write!(f, "token {:?}, time left about {left:?}", self.token)
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A lease that still exists this long after its expiry counts as endless.
const LATE: Duration = Duration::from_secs(5);

/// How long after its former end a clause checks a renewed lease.
const OVER: Duration = Duration::from_millis(50);

/// The tolerance for the remaining time in answers.
const ABOUT: Duration = Duration::from_secs(2);

/// The remaining time of longer leases is not checked exactly, because a node's clock may end
/// earlier.
const LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
