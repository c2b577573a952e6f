//! Loads a [`Lock`] from the file, and saves what a step has changed.
//!
//! A push is stored in a column of the waiter's row, which the waiter's process polls. So a step
//! writes only the rows that it has changed: another reader's row may hold a push that its process
//! has not seen yet.

use std::collections::BTreeMap;
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension};

use super::columns::{TokenText, fence, instant, micros, nanos};
use super::queue::FileQueue;
use super::store::Change;
use crate::protocol::node::{Counter, Lease, Lock, Push, Step};
use crate::protocol::{Fence, Instant, LockName, Token};

pub(super) type FileStep<'a, 'q> = Step<'a, TokenText, FileQueue<'q>>;

impl Change<'_> {
    /// Runs one request on one name. If `about` names a token, only the readers that the request
    /// can affect are loaded.
    pub(super) fn step<T>(
        &self,
        name: &LockName,
        about: Option<&Token>,
        request: impl FnOnce(&mut FileStep<'_, '_>) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        let name = name.as_str();
        let wall_micros = self.clock.wall_micros();
        let (former, now) = load(
            &self.transaction,
            name,
            about,
            || instant(self.now),
            wall_micros,
        )?;

        let mut lock = former.clone();
        let mut queue = FileQueue { change: self, name };
        let listens = |client: &String| !self.listeners.is_gone(client);
        let mut step = Step::new(&mut lock, &mut queue, &listens, now, wall_micros);
        let answer = request(&mut step)?;

        self.save(name, &former, &step)?;
        Ok(answer)
    }

    /// Writes the step's pushes, and the rows that differ from `former`.
    fn save(
        &self,
        name: &str,
        former: &Lock<TokenText>,
        step: &FileStep<'_, '_>,
    ) -> rusqlite::Result<()> {
        let lock = &*step.lock;

        // A grant is stored in the row of its lease, so it is written with that row below.
        let mut grants = BTreeMap::new();
        for ((token, waiter), push) in &step.pushes {
            match push {
                Push::Granted(fence) => {
                    grants.insert(token, (Some(waiter.round.as_u32()), *fence));
                }
                Push::Freed => {
                    self.execute(SET_FREED, (name, &token.0, self.now))?;
                }
            }
        }

        let write = |statement, token: &str, end, (round, fence): (Option<u32>, Option<Fence>)| {
            let row = (
                name,
                token,
                self.now,
                nanos(end),
                &self.boot,
                round,
                fence.map(Fence::as_i64),
            );
            self.execute(statement, row).map(drop)
        };
        let write_if_changed = |statement, token: &TokenText, end| match grants.get(token) {
            None if former.end_of(token) == Some(end) => Ok(()),
            grant => write(statement, &token.0, end, grant.copied().unwrap_or_default()),
        };

        match &lock.lease {
            None => {
                self.execute("DELETE FROM redsync_leases WHERE name = ?1", [name])?;
            }
            Some(Lease {
                token: Some(token),
                end,
            }) => write_if_changed(WRITE_LEASE, token, *end)?,
            Some(_) if lock.lease == former.lease && lock.have_counted == former.have_counted => {}
            Some(shared) => {
                // Any fence in this row means that a reader has already raised the counter.
                let fence = lock
                    .have_counted
                    .then(|| lock.fence().unwrap_or(Fence::MAX));
                write(WRITE_LEASE, Token::READERS, shared.end, (None, fence))?;
            }
        }

        if lock.readers != former.readers {
            // Readers that have crashed leave their rows behind. No row of a former lease counts
            // for a new one.
            let cutoff = if former.readers.is_empty() {
                i64::MAX
            } else {
                self.now
            };
            self.execute(
                "DELETE FROM redsync_readers WHERE name = ?1 AND ends <= ?2",
                (name, cutoff),
            )?;
        }
        let is_removed = |token: &&TokenText| !lock.readers.contains_key(*token);
        for token in former.readers.keys().filter(is_removed) {
            self.execute(
                "DELETE FROM redsync_readers WHERE name = ?1 AND token = ?2",
                (name, &token.0),
            )?;
        }
        for (token, end) in &lock.readers {
            write_if_changed(WRITE_READER, token, *end)?;
        }

        if let Some(counter) = lock.counter.filter(|_| lock.counter != former.counter) {
            let retention = counter.kept_until.saturating_since(step.now);
            let kept_until = micros(u128::from(step.wall_micros) + retention.as_micros());
            self.execute(
                WRITE_COUNTER,
                (name, lock.fence().map_or(SPENT, Fence::as_i64), kept_until),
            )?;
        }

        Ok(())
    }
}

/// Loads the lock without its expired parts. Also returns the time at which it was read.
pub(super) fn load(
    connection: &Connection,
    name: &str,
    about: Option<&Token>,
    now: impl FnOnce() -> Instant,
    wall_micros: u64,
) -> rusqlite::Result<(Lock<TokenText>, Instant)> {
    let (mut lock, now) = load_lease(connection, name, now)?;

    if lock.read_until().is_some() {
        lock.readers = connection
            .prepare_cached(READERS)?
            .query_map((name, nanos(now), about.map(Token::as_str)), |row| {
                Ok((TokenText(row.get(0)?), instant(row.get(1)?)))
            })?
            .collect::<rusqlite::Result<_>>()?;
    }

    lock.counter = connection
        .prepare_cached(
            "SELECT fence, kept_until - ?2 FROM redsync_fences WHERE name = ?1 AND kept_until > ?2",
        )?
        .query_row((name, micros(wall_micros)), |row| {
            let fence = fence(row.get(0)?);
            let kept_until = now + Duration::from_micros(row.get::<_, i64>(1)?.unsigned_abs());
            Ok(Counter {
                fence: fence.unwrap_or(Fence::MAX),
                is_spent: fence.is_none(),
                kept_until,
            })
        })
        .optional()?;

    Ok((lock, now))
}

/// Like [`load`], without the readers and the counter.
pub(super) fn load_lease(
    connection: &Connection,
    name: &str,
    now: impl FnOnce() -> Instant,
) -> rusqlite::Result<(Lock<TokenText>, Instant)> {
    let row: Option<(String, i64, i64, Option<i64>)> = connection
        .prepare_cached("SELECT token, granted, ends, fence FROM redsync_leases WHERE name = ?1")?
        .query_row([name], |row| row.try_into())
        .optional()?;

    // Read the clock after the lease, which may have been granted a moment ago.
    let now = now();
    let mut lock = Lock::default();

    // A lease from the future is from before a reboot.
    if let Some((token, granted, ends, fence)) = row
        && (granted..ends).contains(&nanos(now))
    {
        let token = (token != Token::READERS).then_some(TokenText(token));
        lock.have_counted = token.is_none() && fence.is_some();
        lock.lease = Some(Lease {
            token,
            end: instant(ends),
        });
    }

    Ok((lock, now))
}

/// Selects all readers if `?3` is null. Otherwise selects the reader `?3`, the readers that are
/// also in the queue, which a handover may reach, and the other reader whose lease ends last,
/// which determines the end of the shared lease.
const READERS: &str = "SELECT token, ends FROM redsync_readers WHERE name = ?1 AND ends > ?2 AND ?3 IS NULL
    UNION ALL SELECT token, ends FROM redsync_readers WHERE name = ?1 AND ends > ?2
        AND token IN (SELECT ?3 UNION ALL SELECT token FROM redsync_line WHERE name = ?1)
    UNION ALL SELECT token, max(ends) FROM redsync_readers WHERE name = ?1 AND ends > ?2 AND token <> ?3 GROUP BY name";
const WRITE_LEASE: &str = "INSERT OR REPLACE INTO redsync_leases
    (name, token, granted, ends, boot, round, fence) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
const WRITE_READER: &str = "INSERT OR REPLACE INTO redsync_readers
    (name, token, granted, ends, boot, round, fence) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
const WRITE_COUNTER: &str =
    "INSERT OR REPLACE INTO redsync_fences (name, fence, kept_until) VALUES (?1, ?2, ?3)";
const SET_FREED: &str = "UPDATE redsync_line SET freed = ?3 WHERE name = ?1 AND token = ?2";

/// The column's value for a counter that has reached its maximum.
const SPENT: i64 = i64::MAX;
