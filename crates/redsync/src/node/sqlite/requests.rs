//! Runs the node's requests on the file. Each request that writes applies one step of the
//! protocol's node rules in one transaction. The others only read, which blocks no other process.

use std::sync::Arc;
use std::time::Duration;

use super::columns::{fence, now_nanos};
use super::lock::{FileStep, load, load_lease};
use super::queue::{first_entries, length};
use super::run_records::is_record;
use super::store::Store;
use crate::node::messages::{acquired, no_places};
use crate::node::{
    Acquired, Claim, ClientId, Entered, Extended, Grant, IfFree, Look, NodeFault, Place, Released,
    Succession,
};
use crate::protocol::{LockName, Round, Token};

impl Store {
    pub(super) fn acquire(
        &mut self,
        claim: &Claim,
        timeout: Duration,
    ) -> Result<Acquired, NodeFault> {
        // Forgetting a job writes a note, which is named like a record.
        if !is_record(&claim.name) {
            self.check_mount()?;
        }

        let name = &claim.name;
        let token = &claim.token;
        let claim = claim.unnamed();
        let clock = Arc::clone(&self.clock);

        // Reading blocks no other process. So clients that poll do not delay the holder's release.
        let (lock, now) =
            self.read(|connection| load_lease(connection, name.as_str(), || clock.now()))?;
        if let Some(holder) = lock.holder(now)
            && !lock.is_held_by(&claim.token)
            && !lock.is_free_for(&claim.token)
        {
            return Ok(Acquired::Taken(holder));
        }

        let step = |store: &mut Self| {
            acquired(store.step(name, Some(token), |step| step.acquire(&claim))?)
        };
        if !is_record(name) {
            return self.grant(timeout, step);
        }

        // A record must survive a power failure too.
        self.grant(timeout, |store| {
            store.read(|connection| connection.pragma_update(None, "synchronous", "FULL"))?;
            let acquired = step(store);
            let _ =
                store.read(|connection| connection.pragma_update(None, "synchronous", "NORMAL"));
            acquired
        })
    }

    pub(super) fn extend(&mut self, claim: &Claim, if_free: IfFree) -> Result<Extended, NodeFault> {
        self.step(&claim.name, Some(&claim.token), |step| {
            claim.extend_in(step, if_free)
        })
    }

    pub(super) fn enter(
        &mut self,
        client: &ClientId,
        places: &[Place],
    ) -> Result<Entered, NodeFault> {
        let name = &places.first().ok_or_else(no_places)?.claim.name;
        let about = if let [only] = places {
            Some(&only.claim.token)
        } else {
            None
        };
        let places: Vec<_> = places.iter().map(Place::unnamed).collect();

        self.grant(Duration::ZERO, |store| {
            store.step(name, about, |step| {
                let placed = step.enter(&client.to_string(), &places)?;
                Ok(Entered::from_step(placed, step))
            })
        })
    }

    pub(super) fn yield_lease(
        &mut self,
        client: &ClientId,
        place: &Place,
    ) -> Result<Entered, NodeFault> {
        let name = &place.claim.name;
        let about = Some(&place.claim.token);
        let place = place.unnamed();

        self.grant(Duration::ZERO, |store| {
            store.step(name, about, |step| {
                let placed = step.yield_lease(&client.to_string(), &place)?;
                Ok(Entered::from_step(placed, step))
            })
        })
    }

    pub(super) fn release(
        &mut self,
        name: &LockName,
        token: &Token,
        succession: Succession,
    ) -> Result<Released, NodeFault> {
        self.step(name, Some(token), |step| {
            step.release(&token.clone().into(), succession)
        })
    }

    /// Releases these tokens and removes their queue entries, in one transaction.
    pub(super) fn leave(&mut self, waiters: &[(LockName, Token)]) -> Result<(), NodeFault> {
        if waiters.is_empty() {
            return Ok(());
        }

        self.change(|change| {
            for (name, token) in waiters {
                change.step(name, Some(token), |step| {
                    step.release(&token.clone().into(), Succession::HandOver)
                })?;
            }
            Ok(())
        })
    }

    pub(super) fn inspect(&mut self, name: &LockName) -> Result<Look, NodeFault> {
        let clock = Arc::clone(&self.clock);
        self.read(|connection| {
            // The transaction gives all queries the same view of the file. It has nothing to
            // commit.
            let view = connection.unchecked_transaction()?;
            let (lock, now) = load(
                &view,
                name.as_str(),
                None,
                || clock.now(),
                clock.wall_micros(),
            )?;
            let queue = first_entries(&view, name.as_str())?;
            let waiting = length(&view, name.as_str())?;

            Ok(Look::from_lock(&lock, queue, waiting, now).at(clock.wall_micros()))
        })
    }

    /// Returns the valid leases that were handed over after `since`, and the time of the last one.
    pub(super) fn handed_over(&mut self, since: i64) -> Result<(Vec<Grant>, i64), NodeFault> {
        let clock = Arc::clone(&self.clock);
        self.read(|connection| {
            let mut statement = connection.prepare_cached(
                "SELECT name, token, granted, round, fence FROM redsync_leases
                 WHERE round IS NOT NULL AND granted > ?1 AND granted <= ?2 AND ends > ?2
                 UNION ALL SELECT name, token, granted, round, fence FROM redsync_readers
                 WHERE round IS NOT NULL AND granted > ?1 AND granted <= ?2 AND ends > ?2
                 ORDER BY granted",
            )?;
            let mut rows = statement.query((since, now_nanos(&*clock)))?;

            let mut grants = Vec::new();
            let mut last = since;
            while let Some(row) = rows.next()? {
                last = row.get(2)?;
                if let Some((name, token)) = name_and_token(row)? {
                    let fence = row.get::<_, Option<i64>>(4)?.and_then(fence);
                    grants.push(Grant::new(name, token, Round::new(row.get(3)?)).fenced(fence));
                }
            }
            Ok((grants, last))
        })
    }

    /// Returns the waiters that were notified of a free name after `since`, and the time of the
    /// last one.
    pub(super) fn freed(&mut self, since: i64) -> Result<(Vec<(LockName, Token)>, i64), NodeFault> {
        self.read(|connection| {
            let mut statement = connection.prepare_cached(
                "SELECT name, token, freed FROM redsync_line WHERE freed IS NOT NULL AND freed > ?1 ORDER BY freed",
            )?;
            let mut rows = statement.query([since])?;

let mut freed = Vec::new();
let mut last = since;
            while let Some(row) = rows.next()? {
                last = row.get(2)?;
                freed.extend(name_and_token(row)?);
            }
            Ok((freed, last))
        })
    }

    fn step<T>(
        &mut self,
        name: &LockName,
        about: Option<&Token>,
        request: impl Fn(&mut FileStep<'_, '_>) -> rusqlite::Result<T>,
    ) -> Result<T, NodeFault> {
        self.change(|change| change.step(name, about, &request))
    }
}

/// Reads the name and the token at the beginning of a row. `None` if this library did not write
/// them.
fn name_and_token(row: &rusqlite::Row<'_>) -> rusqlite::Result<Option<(LockName, Token)>> {
    let name: String = row.get(0)?;
    let token: String = row.get(1)?;
    Ok(LockName::new(name).ok().zip(Token::from_text(token).ok()))
}
