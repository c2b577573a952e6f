//! A try that asks again while callers of the same moment split the votes, so that a free lock has a winner (protocol §6).

use std::sync::Arc;

use crate::error::{Error, NodeError};
use crate::leases::Core;
use crate::lock::attempt::attempt;
use crate::lock::guard::Guard;
use crate::protocol::{Instant, Outlook, Race};
use crate::settings::Settings;

/// Makes one try, until `end`. Each of its requests has a new token.
///
/// Cancel safe, as [`attempt`].
pub(crate) async fn try_once(
    core: &Arc<Core>,
    settings: &Arc<Settings>,
    end: Option<Instant>,
) -> Result<Guard, Error> {
    let ticket = || core.tickets.draw(&core.clock, core.clock.now());
    let mut settling = Settling::begin(core, settings, end);
    let mut split = None;
    loop {
        let error = match attempt(core, settings, ticket, end).await {
            Ok(guard) => return Ok(guard),
            Err(error) => error,
        };
        if settling.outlook(&error) != Outlook::Split || !settling.pause().await {
            // A request that the limit cut short says less than the one before.
            return Err(split.filter(|_| core.time_until(end).is_zero()).unwrap_or(error));
        }
        split = Some(error);
    }
}

/// One try in its [`Race`] with others.
pub(crate) struct Settling<'a> {
    core: &'a Core,
    is_reader: bool,
    began: Instant,
    unix_millis: u64,
    end: Option<Instant>,
    /// Made when the first request has failed.
    race: Option<Race>,
}

impl<'a> Settling<'a> {
    /// Call this before the first token is drawn.
    pub(crate) fn begin(core: &'a Core, settings: &Settings, end: Option<Instant>) -> Self {
        let began = core.clock.now();
        let unix_millis = core.clock.wall_micros() / 1000;
        Self { core, is_reader: settings.is_shared, began, unix_millis, end, race: None }
    }

    pub(crate) fn race(&mut self) -> &mut Race {
        self.race.get_or_insert_with(|| {
            Race::new(self.unix_millis, self.is_reader, self.core.clock.now().saturating_since(self.began))
        })
    }

    /// What the `error` of a request says about its lock.
    pub(crate) fn outlook(&mut self, error: &Error) -> Outlook {
        let Error::Taken { nodes, .. } = error else { return Outlook::Closed };
        let refusals = nodes.iter().map(|node| match node {
            NodeError::Taken { holder, .. } => Some(holder.token()),
            _ => None,
        });
        let quorum = self.core.quorum;
        self.race().outlook(quorum, &refusals.collect::<Vec<_>>())
    }

    /// Gives rivals time to give way. False if the try is over.
    pub(crate) async fn pause(&mut self) -> bool {
        let left = self.core.time_until(self.end);
        let Some(pause) = self.race().pause(rand::random()).filter(|pause| *pause < left) else {
            return false;
        };
        match pause.is_zero() {
            true => tokio::task::yield_now().await,
            false => self.core.clock.sleep_until(self.core.clock.now() + pause).await,
        }
        true
    }
}
