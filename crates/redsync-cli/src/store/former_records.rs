//! Reads the local records that 0.3.0 and 0.4.0 have left in the table `last-runs` (protocol §12).

use std::path::Path;
use std::time::Duration;

use redsync_proto::{LocalRecord, LocalRun, Timestamp};

use crate::store::nodes::Client;
use crate::store::table::Table;

/// One job's entries in that table.
#[derive(Debug)]
pub(super) struct FormerRecord {
    table: Table<24>,
    /// The keys of the run and of the order.
    keys: [String; 2],
    /// The key under which 0.3.0 stores the run. `None` for a socket, where it lacks the database.
    older_key: Option<String>,
}

impl FormerRecord {
    /// Returns `None` if `directory` has no table. A job with a schedule has the period 0.
    pub(super) fn open(directory: &Path, client: &Client, job: &str, period: u64) -> Option<Self> {
        let path = directory.join("last-runs");
        if !path.is_file() {
            return None;
        }
        let key = |servers: &str| format!("{servers}\n{}\n{job}\n{period}", client.prefix);
        let addresses = client.addresses().join(",");
        Some(Self {
            table: Table::open(path)?,
            keys: ["run", "order"].map(|part| key(&format!("{part} {}", client.databases()))),
            older_key: (!addresses.contains(":///")).then(|| key(&addresses)),
        })
    }

    /// Adds to `record` what the table has and is later.
    pub(super) fn add_to(&self, record: &mut LocalRecord) {
        let former = self.load();
        record.order = record.order.merge(former.order);
        for run in [former.run, self.older_run()].into_iter().flatten() {
            let (began, retried) = record.run.map_or_default(|it| (it.began, it.retried));
            if run.began.as_secs() > began.as_secs() {
                let retried = retried.max(run.retried);
                record.run = Some(LocalRun { retried, ..run });
            }
        }
    }

    /// Clears a run or an order that `record` has ended. It would return once the job's own files are gone.
    pub(super) fn clear_what_has_ended(&self, record: &LocalRecord) {
        let former = self.load();
        let has_run_ended = |run: LocalRun| {
            record
                .run
                .is_none_or(|it| it.began.as_secs() < run.began.as_secs())
        };
        let ended = [
            (Some(&self.keys[0]), former.run.is_some_and(has_run_ended)),
            (
                self.older_key.as_ref(),
                self.older_run().is_some_and(has_run_ended),
            ),
            (Some(&self.keys[1]), former.order.end() > record.order.end()),
        ];
        for (key, has_ended) in ended {
            if let (Some(key), true) = (key, has_ended) {
                self.table.set(key, [0; 24]);
            }
        }
    }

    fn load(&self) -> LocalRecord {
        let halves = self
            .keys
            .each_ref()
            .map(|key| self.table.get(key).unwrap_or_default());
        LocalRecord::from_bytes(std::array::from_fn(|index| halves.as_flattened()[index]))
    }

    /// Reads 0.3.0's entry: three little-endian counts of milliseconds, of which the second no longer matters.
    fn older_run(&self) -> Option<LocalRun> {
        let bytes = self.table.get(self.older_key.as_ref()?)?;
        let [began, _, called] =
            [0, 1, 2].map(|index| u64::from_le_bytes(bytes.as_chunks().0[index]));
        (began > 0).then_some(LocalRun {
            began: Duration::from_millis(began),
            called: Duration::from_millis(called),
            // It names no retry, but no order can be about a run that began later.
            retried: Some(Timestamp::from_millis(began)),
            id: 0,
        })
    }
}
