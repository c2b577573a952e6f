//! Loads and stores a machine's [`LocalRecord`] of a job (protocol §12).

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::Engine;
use crate::protocol::{LocalRecord, QuarantineMode, ScheduledTime};

/// Stores the 48 bytes of a job's local record, for [`Once::memory`](crate::Once::memory).
/// [`JobFile`](crate::JobFile) keeps them in a file.
///
/// The bytes belong to one job, on one set of nodes with one prefix. They hold no secret. Both methods are called
/// on the job's task, so they must be quick. If they fail, the job goes on without its local record.
pub trait JobMemory: Debug + Send + Sync + 'static {
    /// Returns the bytes that were last stored, or zeros.
    fn load(&self) -> [u8; 48];

    /// Replaces them.
    fn store(&self, bytes: [u8; 48]);
}

/// Where a job keeps its local record. Without a place, the record is always empty.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalStore(pub(super) Option<Arc<dyn JobMemory>>);

impl LocalStore {
    pub(super) fn load(&self) -> LocalRecord {
        let bytes = self.0.as_ref().map(|memory| memory.load());
        bytes.map_or_default(LocalRecord::from_bytes)
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut LocalRecord)) {
        let Some(memory) = &self.0 else { return };
        let before = memory.load();
        let mut record = LocalRecord::from_bytes(before);
        change(&mut record);
        if record.to_bytes() != before {
            memory.store(record.to_bytes());
        }
    }
}

/// Returns the part of a `local` record that counts on these nodes. `current` is the job's latest scheduled time.
///
/// Tests empty their server and expect the job to run again, unless it runs `at_most_once`. Such a server has no restart
/// guard, or is on loopback. But so is that of a single machine, whose operator relies on a pause.
pub(super) fn part_that_counts(
    local: LocalRecord,
    engine: &Engine,
    at_most_once: bool,
    current: Option<ScheduledTime>,
) -> LocalRecord {
    if at_most_once {
        local
    } else if engine.defaults.quarantine_mode == QuarantineMode::Off {
        LocalRecord::default()
    } else if is_on_loopback(engine) {
        local.orders_in_force(Duration::from_micros(engine.clock.wall_micros()), current)
    } else {
        local
    }
}

fn is_on_loopback(engine: &Engine) -> bool {
    let mut servers = engine
        .nodes
        .iter()
        .filter_map(|node| node.server_run())
        .peekable();
    servers.peek().is_some() && servers.all(|server| server.is_local)
}

/// A local record that ends with its process.
#[cfg(feature = "schedule")]
#[derive(Debug, Default)]
pub(super) struct InProcess(crate::sync::Mutex<LocalRecord>);

#[cfg(feature = "schedule")]
impl JobMemory for InProcess {
    fn load(&self) -> [u8; 48] {
        self.0.lock().to_bytes()
    }

    fn store(&self, bytes: [u8; 48]) {
        *self.0.lock() = LocalRecord::from_bytes(bytes);
    }
}
