//! Keeps the record of a job that runs at most once, which precedes the work (protocol §12).
//!
//! 1. The caller has [probed](super::probe) the replicas, and holds the lock.
//! 2. It notes the start, writes an [`EarlyRecord`], and gives the replicas a moment to confirm that.
//! 3. If that fails, it withdraws the record, and goes back to the probe. So a long wait leaves no record.
//! 4. An [`Unstarted`] withdraws the record if the call ends in any other way before the work begins.
//! 5. For as long as the lock is held, a task puts the record back if a node has lost its data.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::Once;
use super::notes::{AttemptLog, EarlierNotes};
use super::orders::Draft;
use super::probe::{Probe, SHORTEST_PROBE, lacks_replicas};
use super::recording::about_record;
use super::run_records::{Due, Rule, RunRecords};
use crate::error::{Error, NodeError, Operation};
use crate::events::RequestKind;
use crate::lock::guard::Guard;
use crate::lock::lost::{LostSignal, unless_lost};
use crate::node::fault::UNREPLICATED;
use crate::node::replica_wait::{REPLICATION_TIME, ReplicaWait};
use crate::node::{Applied, Claim, Node, NodeFault, Succession};
use crate::protocol::{Instant, LockName, RequestTimeout, Token, token_id};
use crate::sync::Mutex;

/// A run that is due, and has yet to be recorded.
pub(super) struct Start<'a> {
    pub(super) job: &'a Once,
    pub(super) records: &'a RunRecords,
    pub(super) due: &'a Due,
    /// When the caller arrived.
    pub(super) began: Instant,
    pub(super) probe: Option<Probe>,
    pub(super) log: Option<AttemptLog>,
    /// The notes from before this attempt, until its start is noted.
    pub(super) earlier: Option<EarlierNotes>,
}

impl Start<'_> {
    /// Records the run under `guard`. After an error or a cancellation, the job stays due.
    pub(super) async fn record(mut self, guard: Guard) -> Result<(Guard, Arc<EarlyRecord>), Error> {
        let engine = &self.records.engine;
        let mut unstarted = Unstarted::default();
        let guard = &*unstarted.guard.insert(guard);

        let now = engine.clock.now();
        let mut for_replicas = self.records.end_for_replicas(self.began);
        let for_nodes = for_replicas.max(now + self.records.expiry());
        if let Some(max_hold) = guard.state.config.options().max_hold {
            // That time is meant for the work.
            for_replicas = for_replicas.min(now + max_hold / 10);
        }

        let error = loop {
            let trying = self.try_to_record(guard, for_replicas, &mut unstarted.record);
            let tried = unless_lost(guard.lost(), LostSignal::check, pin!(trying)).await;
            let error = match tried {
                Ok(Ok(record)) => {
                    self.records.remember_own(&record.claim, self.began);
                    record.keep_while_locked();
                    unstarted.record = None;
                    let guard = unstarted.guard.take().expect("it was inserted above");
                    return Ok((guard, record));
                }
                Ok(Err(error)) => error,
                // SAFETY RULE (protocol §12): the job starts only while its caller holds the lock.
                Err(lost) => lost.into(),
            };

            let withdrawn = match &unstarted.record {
                Some(record) => record.withdraw(for_nodes).await,
                None => Ok(()),
            };
            unstarted.record = None;
            if let Err(error) = withdrawn {
                break error;
            }

            let end = if lacks_replicas(&error) {
                for_replicas
            } else {
                for_nodes
            };
            // After a shutdown, the caller still needs to know why the record is missing.
            if !guard.is_valid() || engine.pause_before_retry(error.clone(), end).await.is_err() {
                break error;
            }
        };

        // The start alone would look like a crash.
        if let Some(log) = self.log.filter(|_| self.earlier.is_none()) {
            let noting = async move { log.failed(None, "its run could not be recorded").await };
            engine.tasks.run_cold(noting);
        }
        Err(error)
    }

    /// Writes a new record, which is in `draft` from before its first request.
    async fn try_to_record(
        &mut self,
        guard: &Guard,
        for_replicas: Instant,
        draft: &mut Option<Arc<EarlyRecord>>,
    ) -> Result<Arc<EarlyRecord>, Error> {
        let (records, engine) = (self.records, &self.records.engine);

        // A standby's probe is as old as its wait for the lock.
        let is_fresh = |probe: &Probe| engine.clock.now() < probe.ended + SHORTEST_PROBE;
        let probe = match self.probe.take().filter(is_fresh) {
            Some(probe) => Some(probe),
            None => records.probe(self.due, for_replicas).await?,
        };
        let lag = probe.map_or_default(|probe| probe.took);
        let spare = engine.time_until(Some(for_replicas));
        let spare = spare.clamp(records.least_for_replicas(), REPLICATION_TIME);

        let record = Arc::new(EarlyRecord::new(self, guard.lost())?);
        *draft = Some(Arc::clone(&record));
        self.note(guard).await;
        record.write(lag + spare).await?;
        Ok(record)
    }

    /// Notes the start, because the record alone would look like a success. A slow note must leave most
    /// of the lock's validity to the record and the work.
    async fn note(&mut self, guard: &Guard) {
        let Some(log) = &self.log else { return };
        let engine = &self.records.engine;
        if let Some(earlier) = self.earlier.take() {
            let keeping = log.keep_crash(earlier);
            engine.timeout(guard.remaining() / 8, keeping).await;
        }
        // The second try is for a connection that has just broken.
        let noting = async { log.started().await || log.started().await };
        engine.timeout(guard.remaining() / 4, noting).await;
    }
}

/// One try to record a run before its work.
///
/// SAFETY RULE (protocol §12): each try has its own token, so that a late removal cannot hit a later try.
#[derive(Debug)]
pub(super) struct EarlyRecord {
    records: RunRecords,
    claim: Claim,
    began: Instant,
    created: Instant,
    lock: LostSignal,
    log: Option<AttemptLog>,
    /// How often the nodes had reported a loss of data before.
    notices_before: u32,
    writes: Mutex<Writes>,
}

#[derive(Debug, Default)]
struct Writes {
    /// The nodes that may have the record, with its name on each.
    sent: Vec<(Arc<dyn Node>, LockName)>,
    /// How many nodes have stored it while the lock was held.
    stored_in_time: usize,
    is_withdrawn: bool,
}

impl EarlyRecord {
    fn new(start: &Start<'_>, lock: LostSignal) -> Result<Self, Error> {
        let mut records = start.job.records()?;
        records.basis.clone_from(&start.records.basis);
        Ok(Self {
            claim: records.claim()?,
            began: start.began,
            created: records.engine.clock.now(),
            lock,
            log: start.log.clone(),
            notices_before: records.engine.notices.count(),
            writes: Mutex::default(),
            records,
        })
    }

    /// Writes the record to a majority of nodes, whose replicas must confirm it within `limit`.
    async fn write(self: &Arc<Self>, limit: Duration) -> Result<(), Error> {
        let record = self.records.prepare(&self.claim, self.began)?;
        let timeout = self.records.timeout() + limit + REPLICATION_TIME;

        let write_to = |node: Arc<dyn Node>| {
            let (this, record) = (Arc::clone(self), record.clone());
            async move {
                let permit = |name: &LockName| this.permit_write(&node, name);
                let written = record.write_to(&*node, Some(&permit)).await;
                this.count_write(&node, written.as_ref().err());

                let name = written?;
                confirm(&*node, &name, &this.claim.token, limit).await?;
                Ok(name)
            }
        };
        self.records.write_to_majority(timeout, write_to).await
    }

    /// Remembers that `name` is about to be written on `node`. Fails if it is too late for that, as on a slow
    /// node after the others have failed.
    fn permit_write(&self, node: &Arc<dyn Node>, name: &LockName) -> Result<(), NodeFault> {
        let is_locked = self.lock.is_valid();
        let mut writes = self.writes.lock();
        if writes.is_withdrawn || !is_locked {
            return Err(NodeFault::unreachable("it has answered too late"));
        }

        let is_known = |it: &(Arc<dyn Node>, LockName)| Arc::ptr_eq(&it.0, node) && it.1 == *name;
        if !writes.sent.iter().any(is_known) {
            writes.sent.push((Arc::clone(node), name.clone()));
        }
        Ok(())
    }

    fn count_write(&self, node: &Arc<dyn Node>, fault: Option<&NodeFault>) {
        let is_locked = self.lock.is_valid();
        let mut writes = self.writes.lock();
        match fault {
            None if is_locked => writes.stored_in_time += 1,
            Some(fault) if fault.applied() == Applied::No => {
                writes.sent.retain(|(other, _)| !Arc::ptr_eq(other, node));
            }
            _ => {}
        }
    }
}

/// # Withdrawing it
impl EarlyRecord {
    /// Removes the record of a run that will not start. While a majority fails, retries for one expiry, and
    /// at least until `end`.
    pub(super) async fn withdraw(&self, end: Instant) -> Result<(), Error> {
        let (records, engine) = (&self.records, &self.records.engine);
        let now = engine.clock.now();
        self.writes.lock().is_withdrawn = true;
        records.forget_own(&self.claim);

        loop {
            // On a hung server, the removal then follows the write, even if this process has ended.
            let sent = self.writes.lock().sent.clone();
            let age = engine.clock.now().saturating_since(self.created);
            for (node, name) in &sent {
                node.recall(name, &self.claim.token, Succession::HandOver, age);
            }

            if !sent.is_empty() && !self.may_remove() {
                return Err(self.may_remain(&sent));
            }
            let Err(error) = self.remove(&sent).await else {
                break;
            };

            let is_minority = error.nodes().len() <= engine.quorum.tolerated();
            let end = if is_minority {
                now + records.timeout()
            } else {
                end.max(now + records.expiry())
            };
            match engine.pause_before_retry(error, end).await {
                Ok(()) => {}
                Err(_) if is_minority => break,
                Err(_) => return Err(self.may_remain(&sent)),
            }
        }

        if self.writes.lock().stored_in_time > 0 {
            // If this fails, a machine that has copied the record skips the job, and says so.
            let ordering = Box::pin(self.order_removal());
            engine.timeout(records.timeout(), ordering).await;
        }
        Ok(())
    }

    /// Voids the record where it may be left: in the copies of other machines, and on a node that has failed.
    async fn order_removal(&self) -> Result<(), Error> {
        let mut draft = Draft::read(&self.records.engine, &self.records.job).await?;
        let id = token_id(self.claim.token.as_str());
        draft.stored.order.remove(draft.now, id);

        let gap = match self.records.rule {
            Rule::Period(period) => period.length(),
            Rule::Time(time) => Duration::from_secs(time.until).saturating_sub(draft.now),
        };
        draft.write(gap).await
    }

    /// SAFETY RULE (protocol §12): without the lock, remove only what a majority has stored in time. The next
    /// holder has then seen it, and skipped the job. If that runs 0.3.0, it takes a later write for the record
    /// of its own run.
    fn may_remove(&self) -> bool {
        let stored_in_time = self.writes.lock().stored_in_time;
        stored_in_time >= self.records.engine.quorum.majority() || self.lock.is_valid()
    }

    /// Releases the record that was `sent`, and fails unless each node confirms that.
    async fn remove(&self, sent: &[(Arc<dyn Node>, LockName)]) -> Result<(), Error> {
        let (records, engine) = (&self.records, &self.records.engine);
        let names_on = |node: &Arc<dyn Node>| -> Vec<LockName> {
            let on_node = sent.iter().filter(|(other, _)| Arc::ptr_eq(other, node));
            on_node.map(|(_, name)| name.clone()).collect()
        };
        let has_names = |index: &usize| !names_on(&engine.nodes[*index]).is_empty();

        let nodes = engine.all_nodes().filter(has_names);
        let mut answers =
            engine.broadcast(RequestKind::Release, nodes, records.timeout(), |node| {
                let (names, token) = (names_on(&node), self.claim.token.clone());
                async move {
                    for name in names {
                        node.release(&name, &token, Succession::HandOver).await?;
                    }
                    Ok(())
                }
            });

        let mut errors = Vec::new();
        while let Some((_, result)) = answers.next().await {
            errors.extend(result.err());
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(self.no_quorum(errors))
    }

    fn may_remain(&self, sent: &[(Arc<dyn Node>, LockName)]) -> Error {
        // Another caller's record has the same name.
        let owner = self.claim.token.owner().unwrap_or("this client");
        let error = |(node, name): &(Arc<dyn Node>, LockName)| {
            let fault = NodeFault::disconnected(
                "it has stopped answering, and may keep the record of a run that has not started",
            );
            let fix =
                format!("if the next call says that it ran on {owner}, unlock {name} by force");
            NodeError::failed(node.to_string(), fault.with_fix(fix))
        };
        self.no_quorum(sent.iter().map(error).collect())
    }

    fn no_quorum(&self, errors: Vec<NodeError>) -> Error {
        let (job, engine) = (Some(self.records.job.clone()), &self.records.engine);
        about_record(engine.no_quorum(job, Operation::Lock, errors))
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.writes.lock().is_withdrawn
    }
}

/// # Putting it back
impl EarlyRecord {
    /// SAFETY RULE (protocol §12): the record returns with the lock, from the same notice. If it returned only
    /// after the work, a standby would repeat the job of a holder that has crashed.
    fn keep_while_locked(self: &Arc<Self>) {
        let this = Arc::clone(self);
        self.records.engine.tasks.run_uncounted(async move {
            let (notices, mut known) = (&this.records.engine.notices, this.notices_before);
            loop {
                known = tokio::select! {
                    biased;
                    count = notices.after(known) => count,
                    _ = this.lock.clone() => return,
                };
                if this.is_withdrawn() || !this.lock.is_valid() {
                    return;
                }

                let noting = async {
                    if let Some(log) = &this.log {
                        log.started().await;
                    }
                };
                // After a failure, the end of the work tries again.
                _ = tokio::join!(this.put_back(), noting);
            }
        });
    }

    /// Writes the record again, if a node has reported a loss of data since.
    pub(super) async fn put_back(&self) -> Result<(), Error> {
        if self.records.engine.notices.count() == self.notices_before {
            return Ok(());
        }
        self.records.write_as(&self.claim, self.began).await
    }
}

/// Withdraws a record when it is dropped, unless the work has [begun](Self::begin).
#[derive(Default)]
pub(crate) struct Unstarted {
    record: Option<Arc<EarlyRecord>>,
    /// Released after the record, so that a standby finds the job due.
    guard: Option<Guard>,
}

impl Unstarted {
    pub(super) const fn new(record: Option<Arc<EarlyRecord>>) -> Self {
        Self {
            record,
            guard: None,
        }
    }

    pub(crate) fn begin(mut self) {
        self.record = None;
    }
}

impl Drop for Unstarted {
    fn drop(&mut self) {
        let Some(record) = self.record.take() else {
            return;
        };
        let engine = Arc::clone(&record.records.engine);
        let guard = Arc::new(Mutex::new(self.guard.take()));

        engine.clean_up(move || {
            let (record, guard) = (Arc::clone(&record), Arc::clone(&guard));
            Box::pin(async move {
                // If this fails, the note of the start shows the run as failed.
                let mut withdrawing = pin!(record.withdraw(record.created));
                // A process that is exiting has no time for two round trips to a distant node.
                let engine = &record.records.engine;
                let withdrawn = engine
                    .timeout(RequestTimeout::LEAST, &mut withdrawing)
                    .await;

                let guard = guard.lock().take();
                let unlocking = async { guard?.unlock().await.ok() };
                match withdrawn {
                    Some(_) => _ = unlocking.await,
                    None => _ = tokio::join!(withdrawing, unlocking),
                }
            })
        });
    }
}

/// Waits at most `limit` until the replicas of `node` have the record `name`.
///
/// SAFETY RULE (protocol §12): read the record again afterwards. The confirmation may come from a server that
/// has taken over without it, or with that of another try.
async fn confirm(
    node: &dyn Node,
    name: &LockName,
    token: &Token,
    limit: Duration,
) -> Result<(), NodeFault> {
    let Some(replicating) = node.replicate(name) else {
        return Ok(());
    };
    let terms = ReplicaWait {
        limit,
        is_probe: false,
    };
    terms.scope(replicating).await?;

    match node.inspect(name).await?.holder {
        Some(holder) if Token::is_form_of(holder.token(), token.as_str()) => Ok(()),
        _ => Err(NodeFault::refused(
            UNREPLICATED,
            "it has lost the run's record",
        )),
    }
}
