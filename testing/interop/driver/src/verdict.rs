//! The result of a claim, and helpers for all claims.

use std::error::Error;
use std::time::Duration;

use crate::agent::Outcome;

/// Success, or the failure of a claim.
pub(crate) type Claim = Result<(), Failure>;

/// The observation that contradicts a claim, or an error.
pub(crate) type Failure = Box<dyn Error>;

pub(crate) fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Claim {
    match holds {
        true => Ok(()),
        false => Err(otherwise().into()),
    }
}

pub(crate) fn done(outcome: Outcome) -> Claim {
    match outcome {
        Outcome::Done => Ok(()),
        Outcome::Failed(why) => Err(format!("the peer failed: {why}").into()),
    }
}

/// The expiry of leases that must not expire during a test.
pub(crate) const EXPIRY: Duration = Duration::from_secs(30);
