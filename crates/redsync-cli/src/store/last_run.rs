//! Stores this machine's copy of a job in a file, for the case that the nodes lose their data (protocol §12).
//! The library decides what the copy has, and when it counts.

use std::time::Duration;

use redsync::JobMemory;
use redsync_proto::{LocalRecord, LocalRun};

use crate::store::local_store::LocalStore;
use crate::store::nodes::Client;
use crate::store::table::Table;

/// This user's copy of one job. The run is one entry of the table, and the order another.
#[derive(Debug)]
pub(crate) struct CopyFile {
    table: Table<24>,
    keys: [String; 2],
    /// The key under which 0.3.0 stores the run. `None` for a socket, where it lacks the database.
    former_key: Option<String>,
}

impl CopyFile {
    /// Returns `None` if the records are on this machine anyway, or if there is no place for the copy. A job with
    /// a schedule has no `period`.
    pub(crate) fn open(client: &Client, job: &str, period: Option<Duration>) -> Option<Self> {
        let (prefix, seconds) = (&client.prefix, period.unwrap_or_default().as_secs());
        let key = |servers: &str| format!("{servers}\n{prefix}\n{job}\n{seconds}");
        let addresses = client.addresses().join(",");

        Some(Self {
            table: (!client.is_local()).then(table)??,
            keys: ["run", "order"].map(|part| key(&format!("{part} {}", client.databases()))),
            former_key: (!addresses.contains(":///")).then(|| key(&addresses)),
        })
    }

    /// Forgets the last run, whose record an operator has removed. The order that says so may not be stored, or get lost.
    pub(crate) fn forget_run(&self) {
        let mut copy = LocalRecord::from_bytes(self.load());
        copy.run = None;
        self.store(copy.to_bytes());
    }

    /// Reads 0.3.0's entry: three little-endian counts of milliseconds, of which the second no longer matters.
    fn former_run(&self) -> Option<LocalRun> {
        let bytes = self.table.get(self.former_key.as_ref()?)?;
        let time =
            |index: usize| Duration::from_millis(u64::from_le_bytes(bytes.as_chunks().0[index]));
        Some(LocalRun {
            began: time(0),
            called: time(2),
            // It has no number, but no order can be about a run that began later.
            retried: u64::try_from(time(0).as_millis()).ok()?,
            id: 0,
        })
    }
}

impl JobMemory for CopyFile {
    fn load(&self) -> [u8; 48] {
        let [run, order] = self.keys.each_ref().map(|key| self.table.get(key));
        let entries = [run.unwrap_or_default(), order.unwrap_or_default()];
        let mut copy =
            LocalRecord::from_bytes(std::array::from_fn(|index| entries.as_flattened()[index]));
        // 0.3.0 may have made a later run on this machine.
        let (began, retried) = copy.run.map_or_default(|run| (run.began, run.retried));
        if let Some(former) = self
            .former_run()
            .filter(|run| run.began.as_secs() > began.as_secs())
        {
            let retried = retried.max(former.retried);
            copy.run = Some(LocalRun { retried, ..former });
        }
        copy.to_bytes()
    }

    fn store(&self, bytes: [u8; 48]) {
        let (run, order) = (bytes.as_chunks().0[0], bytes.as_chunks().0[1]);
        self.table.set(&self.keys[0], run);
        // Most jobs never get an order, and need no room for one.
        if self.table.get(&self.keys[1]).unwrap_or_default() != order {
            self.table.set(&self.keys[1], order);
        }
    }
}

/// Returns true if this user has a place for copies.
pub(crate) fn has_place() -> bool {
    table().is_some() && Table::<24>::has_room()
}

fn table() -> Option<Table<24>> {
    Table::open(LocalStore::directory_for_copies()?.join("last-runs"))
}
