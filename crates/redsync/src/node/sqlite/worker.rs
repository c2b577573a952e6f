//! Implements the node's thread: it runs jobs one after the other, and polls the file in between.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

use super::listeners::Listeners;
use super::location::Location;
use super::poller::Poller;
use super::store::Store;
use crate::clock::Clock;
use crate::node::{ClientId, Entered, NodeFault, Place, Released, Succession};
use crate::protocol::{LockName, Token};

pub(super) struct Worker {
    pub(super) store: Store,
    poller: Poller,
    clock: Arc<dyn Clock>,
}

pub(super) type Job = Box<dyn FnOnce(&mut Worker) + Send>;

impl Worker {
    pub(super) fn new(
        location: Location,
        listeners: Arc<Listeners>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let store = Store::new(location, Arc::clone(&listeners), Arc::clone(&clock));
        Self {
            store,
            poller: Poller::new(listeners, Arc::clone(&clock)),
            clock,
        }
    }

    /// Runs jobs and polls the file, until the node is dropped and its last job is done.
    pub(super) fn serve(mut self, jobs: &Receiver<Job>) {
        loop {
            let job = match self.poller.due() {
                None => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Some(due) => jobs.recv_timeout(due.saturating_since(self.clock.now())),
            };

            match job {
                Ok(job) => job(&mut self),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }

            self.poller.poll(&mut self.store);
        }

        self.poller.end(&mut self.store);
    }

    pub(super) fn enter(
        &mut self,
        client: &ClientId,
        places: &[Place],
    ) -> Result<Entered, NodeFault> {
        let entered = self.store.enter(client, places)?;
        self.poller
            .entered(client, places, &entered.places, self.store.openings);
        Ok(entered)
    }

    pub(super) fn yield_lease(
        &mut self,
        client: &ClientId,
        place: Place,
    ) -> Result<Entered, NodeFault> {
        let entered = self.store.yield_lease(client, &place)?;
        self.poller
            .entered(client, &[place], &entered.places, self.store.openings);
        Ok(entered)
    }

    pub(super) fn release(
        &mut self,
        name: LockName,
        token: Token,
        succession: Succession,
    ) -> Result<Released, NodeFault> {
        let released = self.store.release(&name, &token, succession)?;
        self.poller.left(name, token);
        Ok(released)
    }
}
