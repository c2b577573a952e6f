//! Reads everything about a scheduled job in one round trip: its lock, its two run records, its order and its four
//! entries.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use super::JobStore;
use super::order::StoredOrder;
use crate::admin::inspect::LockState;
use crate::error::Error;
use crate::events::RequestKind;
use crate::node::{Holder, Look, Node, NodeFault};
use crate::protocol::{
    Calendar, Entry, EntryKind, LocalRecord, LockName, ScheduledTime, StoredRuns, Timeline, median,
};
use crate::sync::join_all;

/// What a majority of nodes stored about a job at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) runs: StoredRuns,
    pub(crate) stored: StoredOrder,
    /// The nodes' clock.
    pub(crate) clock: Duration,
    /// Why the entries are missing. A user who may not read them can still run the job.
    pub(crate) entries_error: Option<Error>,
}

impl Snapshot {
    /// Fails unless the entries were read.
    pub(crate) fn complete(mut self) -> Result<Self, Error> {
        self.entries_error.take().map_or(Ok(self), Err)
    }

    /// Returns the job's timeline under the schedule that its entries name.
    pub(crate) fn timeline(&self, local: LocalRecord) -> Timeline {
        #[cfg(feature = "schedule")]
        let calendar = crate::jobs::schedule::Schedule::in_entries(&self.runs);
        #[cfg(not(feature = "schedule"))]
        let calendar = None;
        self.timeline_under(calendar, local)
    }

    pub(crate) fn timeline_under(
        &self,
        calendar: Option<Arc<dyn Calendar>>,
        local: LocalRecord,
    ) -> Timeline {
        let runs = self.runs.clone();
        Timeline::new(runs, self.stored.order, local, self.clock, calendar)
    }
}

impl JobStore {
    pub(crate) async fn snapshot(&self) -> Result<Snapshot, Error> {
        let engine = &self.engine;
        engine.enter_runtime()?;
        let now = Duration::from_micros(engine.clock.wall_micros());

        // A job whose name leaves no room for its records or its entries has none.
        let records = ScheduledTime::names(&self.job).into_iter().flatten();
        let records = records.filter(|name| engine.defaults.check_name(name).is_ok());
        let lock_and_records: Arc<[_]> = [self.job.clone()].into_iter().chain(records).collect();
        let entries = EntryKind::ALL.map(|kind| self.entry_name(kind).ok());

        // In a cluster, each name may be on another server.
        let orders = self.order_names().map_or_default(Vec::from);
        let names = lock_and_records.iter().chain(entries.iter().flatten());
        join_all(names.chain(&orders).map(|name| engine.connect(Some(name)))).await;

        let essentials = engine.ask_all(RequestKind::Look, self.timeout, |node| {
            let (store, names) = (self.clone(), Arc::clone(&lock_and_records));
            async move {
                let (looks, order) = tokio::join!(
                    join_all(names.iter().map(|name| node.inspect(name))),
                    StoredOrder::read(&*node, &store)
                );
                Ok((looks.into_iter().collect::<Result<Vec<_>, _>>()?, order?))
            }
        });
        let entries = engine.ask_all(RequestKind::Look, self.timeout, |node| {
            read_entries(node, entries.clone(), now)
        });
        // An error must not drop the other requests, which would count as unanswered.
        let (essentials, entries) = tokio::join!(
            self.first_majority(essentials),
            self.first_majority(entries.may_be_denied())
        );

        let (looks, orders): (Vec<Vec<Look>>, Vec<_>) = essentials?.into_iter().unzip();
        let locks = looks.iter().map(|looks| &looks[0]);
        let records = looks.iter().flat_map(|looks| &looks[1..]);
        let clock = |look: &Look| look.micros.map_or(now, Duration::from_micros);
        let latest = |kind: EntryKind| {
            let on_nodes = entries.iter().flatten().flat_map(|it| &it[kind as usize]);
            on_nodes.max_by_key(|entry| recency(entry)).cloned()
        };

        let stored = StoredOrder::merged(orders);
        let mut runs = StoredRuns {
            now,
            holder: self.holder(locks.clone().map(|look| look.holder.as_ref()).collect()),
            records: (records.filter_map(|look| Entry::parse(look.holder.clone()?))).collect(),
            registration: latest(EntryKind::Registration),
            start: latest(EntryKind::Start),
            success: latest(EntryKind::Success),
            failure: latest(EntryKind::Failure),
        };
        runs.apply(&stored.order);
        Ok(Snapshot {
            runs,
            stored,
            clock: median(locks.map(clock)),
            entries_error: entries.err(),
        })
    }

    /// Takes the time to [confirm](Self::confirm_crash) a crash, if `snapshot` seems to show one.
    pub(crate) async fn settle(&self, snapshot: &mut Snapshot) -> Result<(), Error> {
        if snapshot.runs.lacks_outcome() {
            self.engine.clock.sleep(OUTCOME_DELAY).await;
            self.confirm_crash(snapshot).await?;
        }
        Ok(())
    }

    /// Reads the job again, [a moment](OUTCOME_DELAY) after `first` has seemed to show a crash. An attempt stores
    /// its outcome while it releases the lock, so that may have been on its way.
    pub(crate) async fn confirm_crash(&self, first: &mut Snapshot) -> Result<(), Error> {
        let mut second = self.snapshot().await?.complete()?;
        if second.runs.crashed_start().is_some() {
            // A frequent job may be at the end of yet another attempt, whose outcome is on its way. So judge the start
            // that was seen first against the outcomes that are stored now.
            second.runs.start = first.runs.start.take();
        }
        *first = second;
        Ok(())
    }

    /// Returns the holder of the job's lock, from that of each node.
    fn holder(&self, holders: Vec<Option<&Holder>>) -> Option<Holder> {
        match LockState::from_answers(self.engine.quorum, &holders) {
            LockState::Held(holder) => Some(holder),
            LockState::Free => None,
            // A node that has the lease may be down or slow.
            LockState::Contended | LockState::Unknown => {
                holders.into_iter().flatten().next().cloned()
            }
        }
    }
}

/// Reads the entries with these `names` on one node. `now` is this machine's clock.
async fn read_entries(
    node: Arc<dyn Node>,
    names: [Option<LockName>; 4],
    now: Duration,
) -> Result<Vec<Option<Entry>>, NodeFault> {
    let read = async |name: Option<LockName>| {
        let Some(name) = name else { return Ok(None) };
        let look = node.inspect(&name).await?;
        // An entry for a future time would hide all later ones. This machine's clock may be the wrong one.
        let now = now.max(look.micros.map_or_default(Duration::from_micros));
        let entry = look.holder.and_then(Entry::parse);
        Ok(entry.filter(|entry| !entry.scheduled.is_far_ahead_of(now)))
    };
    join_all(names.map(read)).await.into_iter().collect()
}

/// Orders the nodes' entries of one kind. An attempt's own outcome beats its crash, and the nodes' clocks may give
/// one failure several dates, of which the first counts.
fn recency(entry: &Entry) -> impl Ord + use<> {
    let attempt = (entry.scheduled.time, entry.holder.since());
    (attempt, !entry.is_crash(), Reverse(entry.ended()))
}

/// How long the outcome of an attempt may take to arrive after its lock is free.
pub(crate) const OUTCOME_DELAY: Duration = Duration::from_secs(1);
