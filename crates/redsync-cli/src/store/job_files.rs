//! Keeps this user's local records of jobs, for the case that the nodes lose their data (protocol §12). The library
//! decides what a record has, and when it counts.
//!
//! A job's last run is in one [`JobFile`]. Its pause or skip, if it ever had one, is in a second file, whose name does
//! not depend on the job's period, because an operator may not know that. The files are spread over 64 directories.
//! Each new file removes expired ones from its directory, so the cleanup keeps pace with the growth.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use const_fnv1a_hash::fnv1a_hash_str_64;
use redsync::inspect::next_times;
use redsync::{JobFile, JobMemory};
use redsync_proto::{LocalRecord, Order, ScheduledTime, Timestamp};

use crate::report::Report;
use crate::show::time::now_in_millis;
use crate::store::former_records::FormerRecord;
use crate::store::local_store::LocalStore;
use crate::store::nodes::Client;

/// The files of one job.
#[derive(Clone, Debug)]
pub(crate) struct JobFiles {
    run: PathBuf,
    order: PathBuf,
    cadence: Cadence,
    former: Option<Arc<FormerRecord>>,
    /// What the last load has returned. A part that is still the same is not written, because another call may have
    /// changed it since.
    loaded: Arc<Mutex<LocalRecord>>,
    /// Why the first write has failed.
    error: Arc<OnceLock<io::Error>>,
}

/// When a job runs, as far as this call knows.
#[derive(Clone, Debug)]
pub(crate) enum Cadence {
    Period(Duration),
    Schedule(String),
    /// A schedule whose text the call does not have.
    Unknown,
}

impl JobFiles {
    /// Returns `None` if the nodes are on this machine anyway, or if the user has no directory.
    pub(crate) fn open(client: &Client, job: &str, cadence: Cadence) -> Option<Self> {
        if client.is_local() {
            return None;
        }
        let directory = LocalStore::directory_for_jobs()?;
        let period = match cadence {
            Cadence::Period(period) => period.as_secs(),
            Cadence::Schedule(_) | Cadence::Unknown => 0,
        };
        let path = |part: &str| {
            let hash = fnv1a_hash_str_64(&format!(
                "{}\n{}\n{job}\n{part}",
                client.databases(),
                client.prefix
            ));
            directory.join(format!(
                "jobs/{:02}/{hash:016x}",
                (hash >> 32) % DIRECTORIES
            ))
        };
        Some(Self {
            run: path(&period.to_string()),
            order: path("order"),
            cadence,
            former: FormerRecord::open(&directory, client, job, period).map(Arc::new),
            loaded: Arc::default(),
            error: Arc::default(),
        })
    }

    /// Forgets the last run, whose record an operator has removed. The order that says so may not be stored, or get lost.
    pub(crate) fn forget_run(&self) {
        let mut record = LocalRecord::from_bytes(self.load());
        record.run = None;
        self.store(record.to_bytes());
    }

    /// Ends a call. After an edit of the schedule, the files may have to last longer. Warns if a write has failed,
    /// unless the user has no right to it, which `doctor` reports.
    pub(crate) fn finish(&self, report: &Report) {
        self.store(self.load());

        use io::ErrorKind::{FileTooLarge, PermissionDenied, ReadOnlyFilesystem};
        if let Some(error) = self.error.get()
            && !matches!(
                error.kind(),
                PermissionDenied | ReadOnlyFilesystem | FileTooLarge
            )
        {
            let path = self.run.display();
            let message = format!(
                "the job's local record was not stored, so a flush may repeat its run: {path}: {error}"
            );
            report.warning("no_copy", &message);
        }
    }

    /// Stores `part`, which was `loaded` before the change.
    fn write(&self, path: &Path, part: LocalRecord, loaded: LocalRecord) -> io::Result<()> {
        let (file, bytes) = (JobFile::new(path), part.to_bytes());
        let stored = file.read();
        if bytes == loaded.to_bytes() && stored.is_some_and(|(other, _)| other != bytes) {
            return Ok(());
        }
        if bytes == [0; 48] {
            return stored.map_or(Ok(()), |_| fs::remove_file(path));
        }

        // The last time that the part is about, and a recent reading of the nodes' clock.
        let (last, now) = match part.run {
            Some(run) => (run.began, run.called),
            None => (
                Duration::from_secs(part.order.end().unwrap_or_default()),
                part.order
                    .called_off_at()
                    .map_or_default(Timestamp::since_epoch),
            ),
        };
        let expiry = Duration::from_secs(self.expiry_after(last).as_secs());
        match (stored, path.parent()) {
            (Some((same, until)), _) if same == bytes && until >= expiry => return Ok(()),
            (None, Some(directory)) => {
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(directory)?;
                // Either clock may be wrong.
                remove_expired(directory, now.min(Duration::from_millis(now_in_millis())));
            }
            _ => {}
        }
        file.write(bytes, expiry)
    }

    /// Returns when no call can be for the time `last` any more.
    fn expiry_after(&self, last: Duration) -> Duration {
        let next = match &self.cadence {
            Cadence::Period(period) => Some(last + *period),
            Cadence::Schedule(schedule) => next_times(schedule, last, 1)
                .ok()
                .and_then(|it| Some(it.first()?.0)),
            Cadence::Unknown => None,
        };
        next.unwrap_or(last + LONGEST_GAP) + ScheduledTime::TOLERANCE
    }
}

impl JobMemory for JobFiles {
    fn load(&self) -> [u8; 48] {
        let read = |path| LocalRecord::from_bytes(JobFile::new(path).load());
        let mut record = LocalRecord {
            run: read(&self.run).run,
            order: read(&self.order).order,
        };
        if let Some(former) = &self.former {
            former.add_to(&mut record);
        }
        *self.loaded.lock().unwrap_or_else(PoisonError::into_inner) = record;
        record.to_bytes()
    }

    fn store(&self, bytes: [u8; 48]) {
        let record = LocalRecord::from_bytes(bytes);
        let loaded = *self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let split = |LocalRecord { run, order }| {
            [
                LocalRecord {
                    run,
                    order: Order::default(),
                },
                LocalRecord { run: None, order },
            ]
        };
        let parts = split(record).into_iter().zip(split(loaded));
        for (path, (part, loaded)) in [&self.run, &self.order].into_iter().zip(parts) {
            if let Err(error) = self.write(path, part, loaded) {
                _ = self.error.set(error);
            }
        }
        if let Some(former) = &self.former {
            former.clear_what_has_ended(&record);
        }
    }
}

/// Removes the files in `directory` that had expired by `now`, and those that are damaged and no longer being written.
fn remove_expired(directory: &Path, now: Duration) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
    let start = usize::try_from(now_in_millis()).unwrap_or(0) % paths.len().max(1);
    paths.rotate_left(start);

    for path in paths.into_iter().take(FILES_PER_CLEANUP) {
        let is_expired = match JobFile::new(&path).read() {
            Some((_, expiry)) => expiry < now,
            None => {
                let modified = fs::metadata(&path).and_then(|it| it.modified());
                modified
                    .is_ok_and(|it| it.elapsed().is_ok_and(|age| age > ScheduledTime::TOLERANCE))
            }
        };
        if is_expired {
            _ = fs::remove_file(path);
        }
    }
}

/// Writes a file as a job would, and removes it.
pub(crate) fn try_to_write() -> io::Result<()> {
    let no_home = || io::Error::other("the user has no state directory");
    let path = LocalStore::directory_for_jobs()
        .ok_or_else(no_home)?
        .join("jobs/trial");
    JobFile::new(&path).write([0; 48], Duration::ZERO)?;
    // Another `doctor` may have removed it.
    _ = fs::remove_file(path);
    Ok(())
}

const DIRECTORIES: u64 = 64;

/// How many files one call reads, from a place that differs each time. More would delay it.
const FILES_PER_CLEANUP: usize = 32;

/// What stands for the interval of an unknown schedule. It is also the longest period.
const LONGEST_GAP: Duration = Duration::from_hours(1000 * 24);
