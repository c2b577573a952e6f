//! Tries to acquire a lock without waiting. Simultaneous callers may each get a minority of the
//! nodes, so a try repeats its attempt until one of them has won.

use std::sync::Arc;

use crate::engine::Engine;
use crate::engine::settings::Settings;
use crate::error::{Error, NodeError};
use crate::lock::guard::Guard;
use crate::protocol::{Instant, Outlook, Race};
use crate::random;
use crate::wait::TryLimit;

use super::attempt::attempt;
use crate::engine::acquire::IfTaken;

/// Tries to acquire the lock without waiting for a holder. Makes further attempts only while
/// simultaneous callers split the votes, so that a free lock has a winner.
///
/// Cancel safe, like [`attempt`].
pub(crate) async fn try_once(
    engine: &Arc<Engine>,
    settings: &Arc<Settings>,
    limit: TryLimit,
) -> Result<Guard, Error> {
    let deadline = limit.end();
    let ticket = || engine.draw_ticket(engine.clock.now());
    let mut split_vote = SplitVote::begin(engine, settings, deadline);
    let mut split_error = None;

    loop {
        let error = match attempt(engine, settings, ticket, IfTaken::Fail, limit).await {
            Ok(guard) => return Ok(guard),
            Err(error) => error,
        };

        if split_vote.outlook(&error) != Outlook::Split || !split_vote.pause().await {
            // If the limit cut this attempt short, the previous error is more informative.
            return Err(split_error
                .filter(|_| engine.time_until(deadline).is_zero())
                .unwrap_or(error));
        }
        split_error = Some(error);
    }
}

/// Decides whether a try repeats its attempt after a split vote. The rules are in [`Race`].
pub(crate) struct SplitVote<'a> {
    engine: &'a Engine,
    is_reader: bool,
    began: Instant,
    unix_millis: u64,
    deadline: Option<Instant>,
    /// Created when the first attempt has failed.
    race: Option<Race>,
}

impl<'a> SplitVote<'a> {
    /// Call this before the first token is drawn.
    pub(crate) fn begin(
        engine: &'a Engine,
        settings: &Settings,
        deadline: Option<Instant>,
    ) -> Self {
        Self {
            engine,
            is_reader: settings.is_shared,
            began: engine.clock.now(),
            unix_millis: engine.clock.wall_micros() / 1000,
            deadline,
            race: None,
        }
    }

    pub(crate) fn race(&mut self) -> &mut Race {
        self.race.get_or_insert_with(|| {
            let elapsed = self.engine.clock.now().saturating_since(self.began);
            Race::new(self.unix_millis, self.is_reader, elapsed)
        })
    }

    /// Judges from the `error` of an attempt whether the lock is held or the votes are split.
    pub(crate) fn outlook(&mut self, error: &Error) -> Outlook {
        let Error::Taken { nodes, .. } = error else {
            return Outlook::Closed;
        };

        let refusals = nodes.iter().map(|node| match node {
            NodeError::Taken { holder, .. } => Some(holder.token()),
            _ => None,
        });
        let quorum = self.engine.quorum;
        self.race().outlook(quorum, &refusals.collect::<Vec<_>>())
    }

    /// Backs off, so that rival callers can release their leases. Returns false if the try must end
    /// instead.
    pub(crate) async fn pause(&mut self) -> bool {
        let left = self.engine.time_until(self.deadline);
        let pause = self.race().pause(random::number());
        let Some(pause) = pause.filter(|pause| *pause < left) else {
            return false;
        };

        if pause.is_zero() {
            tokio::task::yield_now().await;
        } else {
            // After a shutdown, the next attempt fails.
            let end = self.engine.clock.now() + pause;
            _ = self.engine.pause_until(end).await;
        }

        true
    }
}
