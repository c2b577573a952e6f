//! Delivers pushes to this process's waiters by polling the file, because SQLite cannot notify
//! other processes.
//!
//! While there are waiters, the poller reads SQLite's change counter. If the file has changed, it
//! reads the handovers and releases since the last poll, and calls the listeners. The interval
//! backs off from 1 ms while no queue moves.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::listeners::Listeners;
use super::store::{Store, Version};
use crate::clock::Clock;
use crate::node::{ClientId, NodeFault, Place, Placed};
use crate::protocol::{Instant, LockName, Token};

/// This node's waiters, and the state of the file at the last poll.
pub(super) struct Poller {
    listeners: Arc<Listeners>,
    clock: Arc<dyn Clock>,
    waiters: HashMap<(LockName, Token), WatchedEntry>,
    /// The file's version at the last poll.
    version: Option<Version>,
    /// The value of `Store::openings` at the last poll, or when the first waiter entered.
    opening: Option<u64>,
    /// True if this node changed the file itself. The file's version does not show that.
    has_changed_file: bool,
    /// The times of the last handover and of the last `freed` push that this node has seen.
    last_grant: i64,
    last_freed: i64,
    due: Instant,
    interval: Duration,
    /// When a queue last changed.
    moved: Instant,
    swept: Instant,
}

/// A waiter that was answered `Queued` and has had no grant since.
struct WatchedEntry {
    client: ClientId,
    /// When the waiter counts as dead, unless it renews its queue entry.
    deadline: Instant,
}

impl Poller {
    pub(super) fn new(listeners: Arc<Listeners>, clock: Arc<dyn Clock>) -> Self {
        let now = clock.now();
        Self {
            listeners,
            clock,
            waiters: HashMap::new(),
            version: None,
            opening: None,
            has_changed_file: false,
            last_grant: 0,
            last_freed: 0,
            due: now,
            interval: MIN_INTERVAL,
            moved: now,
            swept: now,
        }
    }

    /// Returns when to poll next. `None` without waiters.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.waiters.is_empty()).then_some(self.due)
    }

    /// Records the results for `places`. A waiter that was answered `Granted` gets no push.
    pub(super) fn entered(
        &mut self,
        client: &ClientId,
        places: &[Place],
        placed: &[Placed],
        opening: u64,
    ) {
        let now = self.clock.now();
        self.opening.get_or_insert(opening);

        for (place, placed) in places.iter().zip(placed) {
            let claim = &place.claim;
            let key = (claim.name.clone(), claim.token.clone());
            match placed {
                Placed::Granted(_) => {
                    self.waiters.remove(&key);
                }
                Placed::Queued(_) => {
                    let waiter = WatchedEntry {
                        client: client.clone(),
                        deadline: now + claim.expiry.as_duration(),
                    };
                    let is_new = self.waiters.insert(key, waiter).is_none();
                    if is_new {
                        self.moved = now;
                        self.interval = MIN_INTERVAL;
                    }
                }
            }
        }

        self.has_changed_file = true;
    }

    /// Records that `token` has released its lease or left the queue.
    pub(super) fn left(&mut self, name: LockName, token: Token) {
        self.waiters.remove(&(name, token));
        self.has_changed_file = true;
    }

    /// Polls the file if a poll is due or this node has changed it, and notifies waiters. No
    /// transaction may be under way.
    pub(super) fn poll(&mut self, store: &mut Store) {
        let now = self.clock.now();
        let is_due = self.has_changed_file || now >= self.due;
        if self.waiters.is_empty() || !is_due {
            return;
        }

        self.remove_orphaned_waiters(store);

        self.due = now + self.interval;
        match self.notify(store) {
            Ok(true) => {
                self.moved = now;
                self.interval = MIN_INTERVAL;
                self.due = now + self.interval;
            }
            Ok(false) if now.saturating_since(self.moved) > IDLE_AFTER => {
                self.interval = IDLE_INTERVAL;
            }
            Ok(false) => self.interval = (self.interval * 2).min(MAX_INTERVAL),
            Err(_) => self.due = now + IDLE_INTERVAL,
        }

        if now.saturating_since(self.swept) > SWEEP_INTERVAL {
            self.swept = now;
            // A lease may be granted just before the waiter's deadline. Its push must still be
            // delivered.
            self.waiters
                .retain(|_, waiter| now.saturating_since(waiter.deadline) < SWEEP_INTERVAL);
        }
    }

    /// Removes this node's waiters from the queue, because no process can notify them any more.
    pub(super) fn end(self, store: &mut Store) {
        let keys: Vec<_> = self.waiters.into_keys().collect();
        // If this fails, the entries expire at their deadlines.
        let _ = store.leave(&keys);
    }

    /// Notifies waiters of what happened since the last poll. Returns true if a queue has moved.
    /// Renewed queue entries and locks without waiters change the file too, but do not count.
    fn notify(&mut self, store: &mut Store) -> Result<bool, NodeFault> {
        let version = store.version()?;
        if self.version == Some(version) && !self.has_changed_file {
            return Ok(false);
        }

        let (grants, last_grant) = store.handed_over(self.last_grant)?;
        let (freed, last_freed) = store.freed(self.last_freed)?;

        // Another file has replaced this one. It has no waiters yet.
        let is_another_file = self
            .opening
            .is_some_and(|former| former != version.openings);
        let has_moved = is_another_file || !grants.is_empty() || !freed.is_empty();

        self.version = Some(version);
        self.opening = Some(version.openings);
        self.has_changed_file = false;
        self.last_grant = last_grant;
        self.last_freed = last_freed;

        for grant in grants {
            // Removing the waiter prevents a second push, and one to a waiter that was answered
            // `Granted` and may have released since.
            if let Some(waiter) = self
                .waiters
                .remove(&(grant.name.clone(), grant.token.clone()))
                && let Some(listener) = self.listeners.get(&waiter.client)
            {
                listener.granted(grant);
            }
        }

        for key in freed {
            if let Some(waiter) = self.waiters.get(&key)
                && let Some(listener) = self.listeners.get(&waiter.client)
            {
                listener.freed(key.0);
            }
        }

        if is_another_file {
            for listener in &self.listeners.all() {
                listener.interrupted();
            }
        }

        Ok(has_moved)
    }

    /// Removes the waiters of listeners that are gone, and passes on leases that they were granted.
    fn remove_orphaned_waiters(&mut self, store: &mut Store) {
        let gone = self.listeners.gone();
        if gone.is_empty() {
            return;
        }

        let keys: Vec<_> = self
            .waiters
            .iter()
            .filter(|(_, waiter)| gone.contains(&waiter.client))
            .map(|(key, _)| key.clone())
            .collect();
        if store.leave(&keys).is_err() {
            // The next poll tries again.
            return;
        }

        self.waiters
            .retain(|_, waiter| !gone.contains(&waiter.client));
        for client in &gone {
            self.listeners.forget(client);
        }
        self.has_changed_file = true;
    }
}

/// The interval between polls. It starts at the minimum when a queue moves, and doubles up to the
/// maximum.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
const MAX_INTERVAL: Duration = Duration::from_millis(10);

/// The interval once no queue has moved for [`IDLE_AFTER`].
const IDLE_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// How often expired waiters are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
