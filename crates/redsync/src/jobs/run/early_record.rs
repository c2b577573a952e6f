//! Keeps the record of a job that runs at most once, which precedes the work (protocol §12).
//!
//! 1. The caller has [probed](crate::jobs::store::replicas) the replicas, and holds the lock.
//! 2. It stores the start, writes an [`EarlyRecord`], and gives the replicas a moment to confirm that.
//! 3. If that fails, it withdraws the record, and goes back to the probe. So a long wait leaves no record.
//! 4. An [`Unstarted`] withdraws the record if the call ends in any other way before the work begins.
//! 5. For as long as the lock is held, a task restores the record if a node has lost its data.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::EarlierAttempts;
use super::attempt::Attempt;
use super::call::Call;
use super::query::Finding;
use crate::error::{Error, NodeError, Operation};
use crate::jobs::store::JobStore;
use crate::jobs::store::periodic::micros;
use crate::jobs::store::records::{SentRecord, about_record};
use crate::jobs::store::replicas::{Probe, SHORTEST_PROBE, confirm, lacks_replicas};
use crate::lock::guard::Guard;
use crate::lock::lost::{LostSignal, unless_lost};
use crate::node::replica_wait::REPLICATION_TIME;
use crate::node::{Applied, Claim, Node, NodeFault};
use crate::protocol::{Instant, LockName, RequestTimeout, Run, ScheduledTime, token_id};
use crate::sync::Mutex;

/// # Probing the replicas
impl Call {
    /// Waits until the replicas keep up, on the servers that will get the record of the run that `finding` has
    /// found due. They get a moment even after the `end`.
    pub(super) async fn probe(
        &self,
        finding: &Finding,
        end: Instant,
    ) -> Result<Option<Probe>, Error> {
        let job = &self.store.job;
        let name = match self.run {
            Run::Periodic(period) => {
                period.record_of(job, period.number_at(micros(finding.time)))?
            }
            Run::Scheduled(_) => {
                // The new record takes the name that the last one does not have.
                let [one, other] = ScheduledTime::names(job)?;
                let last = finding.decision.record.as_ref();
                if last.is_some_and(|last| last.name == one) {
                    other
                } else {
                    one
                }
            }
        };
        let end = end.max(self.engine().clock.now() + self.least_for_replicas());
        self.store.probe(&name, end, self.timeout()).await
    }

    /// Returns until when a caller that arrived at `arrival` waits for replicas: to the end of its wait, or without
    /// a limit for one expiry.
    pub(super) fn end_for_replicas(&self, arrival: Instant) -> Instant {
        let end = self.config.options().wait.end(arrival);
        end.unwrap_or_else(|| self.engine().clock.now() + self.expiry())
    }

    fn least_for_replicas(&self) -> Duration {
        if self.config.options().wait.is_deadline() {
            SHORTEST_PROBE
        } else {
            REPLICATION_TIME
        }
    }
}

impl Attempt {
    /// Records the run under `guard`. After an error or a cancellation, the job stays due.
    pub(super) async fn record_early(
        &self,
        guard: Guard,
        probe: Option<Probe>,
        earlier: EarlierAttempts,
    ) -> Result<(Guard, Arc<EarlyRecord>), Error> {
        let (call, engine) = (&self.call, self.call.engine());
        let mut unstarted = Unstarted::default();
        let guard = &*unstarted.guard.insert(guard);

        let deadlines = Deadlines::new(self, guard);
        let mut tries = Tries {
            attempt: self,
            guard,
            deadlines,
            probe,
            earlier: Some(earlier),
        };

        let error = loop {
            let trying = tries.next(&mut unstarted.record);
            let tried = unless_lost(guard.lost(), LostSignal::check, pin!(trying)).await;
            let error = match tried {
                Ok(Ok(record)) => {
                    call.remember_own_run(&self.finding, &record.claim.token, self.began);
                    record.restore_while_locked();
                    unstarted.record = None;
                    let guard = unstarted.guard.take().expect("it was inserted above");
                    return Ok((guard, record));
                }
                Ok(Err(error)) => error,
                // SAFETY RULE (protocol §12): the job starts only while its caller holds the lock.
                Err(lost) => lost.into(),
            };

            let withdrawn = match &unstarted.record {
                Some(record) => record.withdraw(deadlines.for_nodes).await,
                None => Ok(()),
            };
            unstarted.record = None;
            if let Err(error) = withdrawn {
                break error;
            }

            let end = deadlines.after(&error);
            // After a shutdown, the caller still needs to know why the record is missing.
            if !guard.is_valid() || engine.pause_before_retry(error.clone(), end).await.is_err() {
                break error;
            }
        };

        // The start alone would look like a crash.
        let has_logged_start = tries.earlier.is_none();
        if has_logged_start && let Some(log) = self.log.clone() {
            let logging = async move { log.failed(None, "its run could not be recorded").await };
            engine.tasks.run_cold(logging);
        }
        Err(error)
    }
}

/// Until when an attempt tries to write its record.
#[derive(Clone, Copy)]
struct Deadlines {
    /// While the replicas lag.
    for_replicas: Instant,
    /// While the nodes themselves fail.
    for_nodes: Instant,
}

impl Deadlines {
    fn new(attempt: &Attempt, guard: &Guard) -> Self {
        let (call, now) = (&attempt.call, attempt.call.engine().clock.now());
        let end_of_wait = call.end_for_replicas(attempt.began);
        Self {
            for_replicas: match guard.state.config.options().max_hold {
                // That time is meant for the work.
                Some(max_hold) => end_of_wait.min(now + max_hold / 10),
                None => end_of_wait,
            },
            for_nodes: end_of_wait.max(now + call.expiry()),
        }
    }

    /// Returns the deadline for another try after `error`.
    fn after(self, error: &Error) -> Instant {
        if lacks_replicas(error) {
            self.for_replicas
        } else {
            self.for_nodes
        }
    }
}

/// The tries of one attempt to write its record.
struct Tries<'a> {
    attempt: &'a Attempt,
    guard: &'a Guard,
    deadlines: Deadlines,
    /// The probe from before the lock, until the first try.
    probe: Option<Probe>,
    /// The entries from before this attempt, until its start is stored.
    earlier: Option<EarlierAttempts>,
}

impl Tries<'_> {
    /// Writes a new record, which is in `pending` from before its first request.
    async fn next(
        &mut self,
        pending: &mut Option<Arc<EarlyRecord>>,
    ) -> Result<Arc<EarlyRecord>, Error> {
        let (call, engine) = (&self.attempt.call, self.attempt.call.engine());

        // A standby's probe is as old as its wait for the lock.
        let is_fresh = |probe: &Probe| engine.clock.now() < probe.ended + SHORTEST_PROBE;
        let probe = match self.probe.take().filter(is_fresh) {
            Some(probe) => Some(probe),
            None => {
                call.probe(&self.attempt.finding, self.deadlines.for_replicas)
                    .await?
            }
        };
        let lag = probe.map_or_default(|probe| probe.took);
        let spare = engine.time_until(Some(self.deadlines.for_replicas));
        let spare = spare.clamp(call.least_for_replicas(), REPLICATION_TIME);

        let record = Arc::new(EarlyRecord::new(self.attempt, self.guard.lost())?);
        *pending = Some(Arc::clone(&record));
        self.log_start().await;
        record.write(lag + spare).await?;
        Ok(record)
    }

    /// Stores the start, because the record alone would look like a success. A slow node must leave most of the
    /// lock's validity to the record and the work.
    async fn log_start(&mut self) {
        let Some(log) = &self.attempt.log else { return };
        let engine = self.attempt.call.engine();
        if let Some(mut earlier) = self.earlier.take() {
            let storing = self.attempt.store_earlier_crash(&mut earlier);
            engine.timeout(self.guard.remaining() / 8, storing).await;
        }
        // The second try is for a connection that has just broken.
        let logging = async { log.started().await || log.started().await };
        engine.timeout(self.guard.remaining() / 4, logging).await;
    }
}

/// One try to record a run before its work.
///
/// SAFETY RULE (protocol §12): each try has its own token, so that a late removal cannot hit a later try.
#[derive(Debug)]
pub(super) struct EarlyRecord {
    attempt: Attempt,
    claim: Claim,
    created: Instant,
    lock: LostSignal,
    /// How often the nodes had reported a loss of data before.
    notices_before: u32,
    writes: Mutex<Writes>,
}

#[derive(Debug, Default)]
struct Writes {
    /// The nodes that may have the record, with its name on each.
    sent: Vec<SentRecord>,
    /// How many nodes have stored it while the lock was held.
    stored_in_time: usize,
    is_withdrawn: bool,
}

impl EarlyRecord {
    fn new(attempt: &Attempt, lock: LostSignal) -> Result<Self, Error> {
        let mut attempt = attempt.clone();
        attempt.call = attempt.call.renewed()?;
        let engine = attempt.call.engine();
        Ok(Self {
            claim: attempt.new_claim()?,
            created: engine.clock.now(),
            lock,
            notices_before: engine.notices.count(),
            writes: Mutex::default(),
            attempt,
        })
    }

    /// Writes the record to a majority of nodes, whose replicas must confirm it within `limit`.
    async fn write(self: &Arc<Self>, limit: Duration) -> Result<(), Error> {
        let call = &self.attempt.call;
        let mut record = self.attempt.new_record(&self.claim);
        record.precedes_work = true;
        let timeout = call.timeout() + limit + REPLICATION_TIME;

        let write_to = |node: Arc<dyn Node>| {
            let (this, record) = (Arc::clone(self), record.clone());
            async move {
                let check = |name: &LockName| this.check_write(&node, name);
                let written = record.write_to(&*node, Some(&check)).await;
                this.count_write(&node, written.as_ref().err());

                let name = written?;
                confirm(&*node, &name, &this.claim.token, limit).await?;
                Ok(name)
            }
        };
        call.store
            .write_record(timeout, call.patience(), write_to)
            .await
    }

    /// Remembers that `name` is about to be written on `node`. Fails if it is too late for that, as on a slow
    /// node after the others have failed.
    fn check_write(&self, node: &Arc<dyn Node>, name: &LockName) -> Result<(), NodeFault> {
        let is_locked = self.lock.is_valid();
        let mut writes = self.writes.lock();
        if writes.is_withdrawn || !is_locked {
            return Err(NodeFault::unreachable("it has answered too late"));
        }

        let is_known = |it: &SentRecord| Arc::ptr_eq(&it.0, node) && it.1 == *name;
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
        let (call, engine) = (&self.attempt.call, self.attempt.call.engine());
        let (now, token) = (engine.clock.now(), &self.claim.token);
        self.writes.lock().is_withdrawn = true;
        call.forget_own_run(token);

        loop {
            let sent = self.writes.lock().sent.clone();
            let age = engine.clock.now().saturating_since(self.created);
            JobStore::recall_record(&sent, token, age);

            if !sent.is_empty() && !self.may_remove() {
                return Err(self.may_remain(&sent));
            }
            let Err(error) = call.store.remove_record(&sent, token, call.timeout()).await else {
                break;
            };

            let is_minority = error.nodes().len() <= engine.quorum.tolerated();
            let end = if is_minority {
                now + call.timeout()
            } else {
                end.max(now + call.expiry())
            };
            match engine.pause_before_retry(error, end).await {
                Ok(()) => {}
                Err(_) if is_minority => break,
                Err(_) => return Err(self.may_remain(&sent)),
            }
        }

        if self.writes.lock().stored_in_time > 0 {
            // If this fails, a machine that remembers the record skips the job, and says so.
            let ordering = Box::pin(self.void());
            engine.timeout(call.timeout(), ordering).await;
        }
        Ok(())
    }

    /// Voids the record where it may be left: in the local records of other machines, and on a node that has failed.
    async fn void(&self) -> Result<(), Error> {
        let call = &self.attempt.call;
        let store = JobStore::for_operator(call.engine(), call.store.job.as_str())?;
        let (mut stored, now) = store.read_order().await?;
        stored
            .order
            .remove(now, token_id(self.claim.token.as_str()));

        let gap = match call.run {
            Run::Periodic(period) => period.length(),
            Run::Scheduled(time) => Duration::from_secs(time.until).saturating_sub(now),
        };
        store.write_order(stored, now, gap).await
    }

    /// SAFETY RULE (protocol §12): without the lock, remove only what a majority has stored while it was held. The
    /// next holder has then seen the record, and skipped the job.
    ///
    /// Otherwise this could happen: our write is delayed, and B runs the job. The node loses its data, and our write
    /// arrives. B wants to restore its record, finds ours, and is content. Our removal then lets C repeat the job.
    fn may_remove(&self) -> bool {
        let stored_in_time = self.writes.lock().stored_in_time;
        stored_in_time >= self.attempt.call.engine().quorum.majority() || self.lock.is_valid()
    }

    fn may_remain(&self, sent: &[SentRecord]) -> Error {
        // Another caller's record has the same name.
        let owner = self.claim.token.owner().unwrap_or("this client");
        let error = |(node, name): &SentRecord| {
            let fault = NodeFault::disconnected(
                "it has stopped answering, and may keep the record of a run that has not started",
            );
            let fix = format!(
                "if the next call skips the job because of a run on {owner}, unlock {name} by force"
            );
            NodeError::failed(node.to_string(), fault.with_fix(fix))
        };
        let errors = sent.iter().map(error).collect();
        about_record(self.attempt.call.store.no_quorum(Operation::Lock, errors))
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.writes.lock().is_withdrawn
    }
}

/// # Restoring it
impl EarlyRecord {
    /// SAFETY RULE (protocol §12): the record returns with the lock, from the same notice. If it returned only
    /// after the work, a standby would repeat the job of a holder that has crashed.
    fn restore_while_locked(self: &Arc<Self>) {
        let this = Arc::clone(self);
        self.attempt.call.engine().tasks.run_uncounted(async move {
            let (notices, mut known) = (&this.attempt.call.engine().notices, this.notices_before);
            loop {
                known = tokio::select! {
                    biased;
                    count = notices.after(known) => count,
                    _ = this.lock.clone() => return,
                };
                if this.is_withdrawn() || !this.lock.is_valid() {
                    return;
                }

                let logging = async {
                    if let Some(log) = &this.attempt.log {
                        log.started().await;
                    }
                };
                // After a failure, the end of the work tries again.
                _ = tokio::join!(this.restore(), logging);
            }
        });
    }

    /// Writes the record again, if a node has reported a loss of data since.
    pub(super) async fn restore(&self) -> Result<(), Error> {
        if self.attempt.call.engine().notices.count() == self.notices_before {
            return Ok(());
        }
        self.attempt.write_record(&self.claim).await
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
        let engine = Arc::clone(record.attempt.call.engine());
        let guard = Arc::new(Mutex::new(self.guard.take()));

        engine.clean_up(move || {
            let (record, guard) = (Arc::clone(&record), Arc::clone(&guard));
            Box::pin(async move {
                // If this fails, the entry of the start shows the run as failed.
                let mut withdrawing = pin!(record.withdraw(record.created));
                // A process that is exiting has no time for two round trips to a distant node.
                let engine = record.attempt.call.engine();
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
