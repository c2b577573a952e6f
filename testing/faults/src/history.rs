//! What has happened in one simulation: the calls, the guards, and the leases that the nodes had.

use std::ops::Range;

use redsync::{ErrorKind, Fence, LockName, Token};
use redsync_simulation::Millis;
use redsync_simulation::rules::Ending;

use crate::log::Log;
use crate::scenario::Scenario;

/// Later than anything in a simulation.
pub(crate) const NEVER: Millis = Millis::MAX / 2;

#[derive(Clone)]
pub(crate) struct History {
    pub(crate) scenario: Scenario,
    /// In the order in which they began.
    pub(crate) calls: Vec<Call>,
    /// In the order in which the callers got them.
    pub(crate) holds: Vec<Hold>,
    /// The tokens that a node had, or was about to get, when some node lost its data, and that time.
    pub(crate) tokens_at_data_loss: Vec<(Token, Millis)>,
    /// The locks with an `acquire` in flight when its node lost its data, and that time.
    pub(crate) requests_at_data_loss: Vec<(LockName, Millis)>,
    /// The tokens for which a node applied a request after a later one.
    pub(crate) reordered_tokens: Vec<Token>,
    /// The furthest that a fence counter, or an extension's fence, was ahead of the node's clock.
    pub(crate) counter_lead: Millis,
    /// The furthest that the proposed fence of a grant was behind the time in its token.
    pub(crate) proposal_lag: Millis,
    pub(crate) log: Log,
    /// What the clients have left behind.
    pub(crate) leftovers: Vec<String>,
    /// A line for each event, if it was asked for.
    pub(crate) trace: Option<String>,
}

/// One call to acquire a lock.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) client: usize,
    pub(crate) wait: WaitMode,
    pub(crate) is_reader: bool,
    pub(crate) time: Range<Millis>,
    pub(crate) outcome: Outcome,
    /// When the caller stopped polling it for a while, or [`NEVER`].
    pub(crate) unpolled_from: Millis,
    /// How often `on_lost` was called.
    pub(crate) reported_losses: usize,
    /// When the nodes confirmed that the job has run.
    pub(crate) recorded_at: Option<Millis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitMode {
    Forever,
    UpTo(Millis),
    PollUpTo(Millis),
    Tries(u32),
    Try,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It has not returned.
    Pending,
    Acquired,
    /// The job was not due.
    Skipped,
    /// A try that finds the lock taken counts as `Taken`.
    Failed(ErrorKind),
    /// Its future was dropped, or its process died.
    Dropped,
}

/// One guard, from when its caller got it.
#[derive(Clone, Debug)]
pub(crate) struct Hold {
    /// The index of its call.
    pub(crate) call: usize,
    pub(crate) name: LockName,
    pub(crate) token: Token,
    pub(crate) fence: Option<Fence>,
    /// From the acquisition until the caller gave the guard up, or found it lost.
    pub(crate) time: Range<Millis>,
    /// `None` if its process died.
    pub(crate) ending: Option<Ending>,
    pub(crate) unlocked: Option<Result<(), ErrorKind>>,
    pub(crate) extensions: Vec<Extension>,
    /// The state at the start of the hold, and after each change.
    pub(crate) samples: Vec<Sample>,
}

/// A caller's `extend` or `extend_by`.
#[derive(Clone, Debug)]
pub(crate) struct Extension {
    pub(crate) time: Range<Millis>,
    pub(crate) expiry: Millis,
    /// `None` if it was cancelled.
    pub(crate) result: Option<Result<(), ErrorKind>>,
}

/// What a guard says at one moment, and what the nodes have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) at: Millis,
    /// The end of the guard's validity. For a lost guard, it is no later than the sample.
    pub(crate) valid_until: Millis,
    /// When the lease ends on each node; zero if it has no lease.
    pub(crate) lease_ends: Vec<Millis>,
    /// How many extensions the caller has begun.
    pub(crate) extensions: usize,
    /// True until the last of them has ended.
    pub(crate) is_extending: bool,
}

impl History {
    pub(crate) fn new(scenario: Scenario, trace: Option<String>) -> Self {
        Self {
            scenario,
            calls: Vec::new(),
            holds: Vec::new(),
            tokens_at_data_loss: Vec::new(),
            requests_at_data_loss: Vec::new(),
            reordered_tokens: Vec::new(),
            counter_lead: 0,
            proposal_lag: 0,
            log: Log::default(),
            leftovers: Vec::new(),
            trace,
        }
    }

    pub(crate) fn call_of(&self, hold: &Hold) -> &Call {
        &self.calls[hold.call]
    }

    /// Returns each pair of holds that exclude each other, the earlier one first.
    pub(crate) fn rivals(&self) -> impl Iterator<Item = (&Hold, &Hold)> {
        self.holds.iter().enumerate().flat_map(|(index, later)| {
            let excludes = |earlier: &&Hold| {
                earlier.name == later.name
                    && !(earlier.token.is_shared() && later.token.is_shared())
            };
            self.holds[..index]
                .iter()
                .filter(excludes)
                .map(move |earlier| (earlier, later))
        })
    }
}

impl Call {
    pub(crate) const fn was_polled_late(&self) -> bool {
        self.unpolled_from != NEVER
    }
}

impl Hold {
    /// Returns the time in which the caller had the guard, and the guard was valid.
    pub(crate) fn valid(&self) -> Range<Millis> {
        // The last renewal may show only in the sample after the loss.
        let last = self.samples.iter().rfind(|sample| sample.is_valid());
        let lost = self.samples.iter().find(|sample| !sample.is_valid());
        let end = last
            .into_iter()
            .chain(lost)
            .map(|sample| sample.valid_until)
            .max();
        let found_lost = lost.map_or(NEVER, |sample| sample.at);
        self.time.start..end.unwrap_or(0).min(self.time.end).min(found_lost)
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.ending == Some(Ending::Lost)
    }
}

impl Sample {
    pub(crate) const fn is_valid(&self) -> bool {
        self.at < self.valid_until
    }
}

impl WaitMode {
    pub(crate) const fn queues(self) -> bool {
        matches!(self, Self::Forever | Self::UpTo(_))
    }
}
