//! Acquires one lock, from the first request until the caller has its guard (protocol §6 and §7).
//!
//! | file | job |
//! |---|---|
//! | `attempt` | asks the nodes with one token |
//! | `split_vote` | repeats attempts while simultaneous callers split the votes |
//! | `queue`, `poll` | wait for a taken lock |
//! | `report` | events, warnings and the final error |

mod attempt;
mod poll;
mod queue;
mod report;
mod split_vote;

use std::sync::Arc;

use crate::engine::queue::waiters::Waiters;
use crate::engine::settings::Settings;
use crate::error::Error;
use crate::lock::guard::Guard;
use crate::protocol::{Instant, Ticket};
use crate::wait::WaitMode;

pub(crate) use self::attempt::attempt;
use self::poll::poll;
pub(crate) use self::queue::try_then_queue;
pub(crate) use self::report::{Acquiring, correct_deadline_error};
pub(crate) use self::split_vote::{SplitVote, try_once};

/// What a call for several locks has done when it begins to wait for one of them.
pub(crate) struct CallSoFar {
    pub(crate) ticket: Ticket,
    /// When the call first asked the nodes for this lock, or now.
    pub(crate) asking_since: Instant,
    /// The error of an attempt at this lock that has just failed.
    pub(crate) refusal: Option<Error>,
}

/// Waits for the lock, in the queue or by polling as `settings` say. With `so_far`, the call has
/// made its first try.
pub(crate) async fn wait_and_lock(
    waiters: &Arc<Waiters>,
    settings: &Arc<Settings>,
    so_far: Option<CallSoFar>,
    acquiring: &mut Acquiring,
) -> Result<Guard, Error> {
    let engine = &waiters.engine;
    let (began, tries) = (acquiring.began, &mut acquiring.tries);
    let locked = match &settings.wait_mode {
        WaitMode::InQueue => try_then_queue(waiters, settings, so_far, began, tries).await,
        WaitMode::Polling(delay) => {
            Box::pin(poll(engine, settings, delay, so_far, began, tries)).await
        }
    };

    let mut guard = locked.map_err(|error| correct_deadline_error(engine, settings, error))?;
    guard.requested_at = began;
    Ok(guard)
}
