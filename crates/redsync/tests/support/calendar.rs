//! Machines and nodes on tokio's paused time, with a known date.

use std::time::Duration;

use redsync::clock::{Clock, Instant, Sleep, TokioClock};
use redsync::inspect::Search;
use redsync::node::{Node, Succession};
use redsync::{LockName, Redsync, Token};

use crate::support::client_on;
use crate::support::scripted::Scripted;

/// Monday, 2027-01-04, 00:00 UTC.
pub(crate) const START: u64 = 1_799_020_800;

/// A wall clock that shows [`START`] at first, plus `ahead_millis`.
#[derive(Clone, Debug)]
pub(crate) struct Calendar {
    clock: TokioClock,
    began: Instant,
    ahead_millis: i64,
}

impl Calendar {
    pub(crate) fn new() -> Self {
        let clock = TokioClock::new();
        Self {
            began: clock.now(),
            clock,
            ahead_millis: 0,
        }
    }

    pub(crate) fn ahead_by(&self, ahead_millis: i64) -> Self {
        Self {
            ahead_millis,
            ..self.clone()
        }
    }

    /// Sleeps until this clock shows `seconds` after the start.
    pub(crate) fn at(&self, seconds: f64) -> Sleep {
        let elapsed = seconds - self.ahead_millis as f64 / 1e3;
        self.sleep_until(self.began + Duration::from_secs_f64(elapsed.max(0.0)))
    }

    /// The seconds since the start.
    pub(crate) fn seconds(&self) -> u64 {
        self.wall_micros() / 1_000_000 - START
    }

    pub(crate) fn nodes(&self, count: usize) -> Vec<Scripted> {
        (0..count)
            .map(|_| Scripted::with_clock(self.clone()))
            .collect()
    }

    pub(crate) fn client(&self, nodes: &[Scripted]) -> Redsync {
        client_on(self, nodes.to_vec())
    }
}

impl Clock for Calendar {
    fn now(&self) -> Instant {
        self.clock.now()
    }

    fn wall_micros(&self) -> u64 {
        let elapsed = u64::try_from(self.now().saturating_since(self.began).as_micros()).unwrap();
        (START * 1_000_000 + elapsed).saturating_add_signed(self.ahead_millis * 1_000)
    }

    fn sleep_until(&self, deadline: Instant) -> Sleep {
        self.clock.sleep_until(deadline)
    }
}

/// Restarts `node` without the records of the job "job".
pub(crate) async fn wipe(node: &Scripted) {
    remove(node, &["job:done:at:0", "job:done:at:1"]).await;
    node.restart();
}

/// Removes all leases.
pub(crate) async fn flush(node: &Scripted) {
    let everything = Search::matching("*").unwrap();
    let page = node.list(&everything, "").await.unwrap();
    let names: Vec<_> = page.locks.iter().map(|lock| lock.name.as_str()).collect();
    remove(node, &names).await;
    node.reports_flush();
}

/// Removes the leases with these `names`, whoever holds them.
pub(crate) async fn remove(node: &Scripted, names: &[&str]) {
    for name in names.iter().map(|name| LockName::new(name).unwrap()) {
        if let Some(holder) = node.inspect(&name).await.unwrap().holder {
            node.release(
                &name,
                &Token::from_text(holder.token()).unwrap(),
                Succession::HandOver,
            )
            .await
            .unwrap();
        }
    }
}
