//! Times the polls of a client's first waiter, on a node that cannot push.
//!
//! Such a node grants the lease to a waiter that does not know it, so the lock is idle until that
//! waiter polls. The regular polls are too rare for a busy lock. So the first waiter estimates when
//! its turn comes, and polls after a quarter of that time. With a half, one late waiter would make
//! the others late too. The longer a holder stays, the rarer these quick polls become, until only
//! the regular ones remain.

use alloc::string::String;
use core::time::Duration;

use crate::{Holder, Instant, Ticket};

/// The schedule of quick polls for one node.
#[derive(Debug, Default)]
pub(super) struct QuickPolls {
    pub(super) next: Option<Instant>,
    /// `None` if the node pushes, or has not queued the first waiter.
    pub(super) progress: Option<Progress>,
    /// The last holder's token, and since when it has had the lease.
    holder: Option<(String, Instant)>,
}

/// How the first waiter has moved up in the queue.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) ticket: Ticket,
    /// When it drew the ticket. It may have waited for other locks before it joined this queue.
    pub(super) arrived: Instant,
    pub(super) joined: Instant,
    pub(super) position: u64,
    /// By how many positions it has moved up.
    pub(super) moves: u64,
    /// The interval of its regular polls.
    pub(super) regular: Duration,
}

impl QuickPolls {
    /// Records a grant to this client. Polling is then useless until the release.
    pub(super) fn granted(&mut self, now: Instant) {
        self.stop();
        self.holder = Some((String::new(), now));
    }

    pub(super) fn stop(&mut self) {
        self.next = None;
        self.progress = None;
    }

    /// Plans the next poll after a reply that names `holder`.
    pub(super) fn plan(&mut self, holder: &Holder, now: Instant) {
        let Some(progress) = &self.progress else {
            return;
        };

        let held_since = match &self.holder {
            Some((token, since)) if token == holder.token() => *since,
            Some(_) => now,
            None => progress.arrived - progress.lead_of(holder),
        };
        self.holder = Some((holder.token().into(), held_since));

        let count = |number: u64| number.min(1 << 20) as u32;
        let pace = now.saturating_since(progress.joined) / (count(progress.moves) + 1);
        let by_pace = (pace / 4).max(MIN_INTERVAL) * count(progress.position).max(1);
        let interval = by_pace.max(now.saturating_since(held_since) / 4);

        if interval < progress.regular {
            self.next = self.next.into_iter().chain([now + interval]).min();
        }
    }
}

impl Progress {
    /// Returns how long before this waiter `holder` arrived, if its token says so. Otherwise it
    /// counts as a long holder.
    fn lead_of(&self, holder: &Holder) -> Duration {
        let arrived = self.ticket.as_micros() / 1_000;
        let lead = |since| Duration::from_millis(arrived.saturating_sub(since));
        holder.since().map_or(self.regular * 4, lead)
    }
}

/// A node that asks for rarer polls than this does push. The polls only back its pushes up.
pub(super) const MAX_INTERVAL_WITHOUT_PUSHES: Duration = Duration::from_millis(200);

/// The shortest interval, for each position in the queue.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
