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
use redsync_proto::{LocalRecord, Order, Period, ScheduledTime};

use crate::report::Report;
use crate::show::time::now_in_millis;
use crate::store::former_records::FormerRecord;
use crate::store::local_store::{LocalStore, Scope};
use crate::store::nodes::Client;

/// The files of one job.
#[derive(Clone, Debug)]
pub(crate) struct JobFiles {
    run: PathBuf,
    order: PathBuf,
    cadence: Cadence,
    /// False if the run is neither read nor stored.
    keeps_run: bool,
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
    /// Returns `None` if the nodes are files that outlast a reboot, or if the user has no directory.
    pub(crate) fn open(client: &Client, job: &str, cadence: Cadence) -> Option<Self> {
        if client.is_local() && client.store_scope() != Some(Scope::Machine) {
            return None;
        }
        let directory = LocalStore::directory_for_jobs()?;
        let period = match cadence {
            Cadence::Period(period) => period.as_secs(),
            Cadence::Schedule(_) | Cadence::Unknown => 0,
        };
        let nodes = if client.is_local() {
            // Hosts may share a home directory, but each has a store of its own.
            format!(
                "machine {}",
                rustix::system::uname().nodename().to_string_lossy()
            )
        } else {
            client.databases()
        };
        let path = |part: &str| {
            let hash = fnv1a_hash_str_64(&format!("{nodes}\n{}\n{job}\n{part}", client.prefix));
            directory.join(format!(
                "jobs/{:02}/{hash:016x}",
                (hash >> 32) % DIRECTORIES
            ))
        };
        Some(Self {
            run: path(&period.to_string()),
            order: path("order"),
            cadence,
            keeps_run: true,
            former: FormerRecord::open(&directory, client, job, period).map(Arc::new),
            loaded: Arc::default(),
            error: Arc::default(),
        })
    }

    /// Returns the files for a call. A job in the machine's store may rely on running again after each reboot, unless it
    /// runs `at_most_once`.
    pub(crate) fn for_call(
        client: &Client,
        job: &str,
        cadence: Cadence,
        at_most_once: bool,
    ) -> Option<Self> {
        Some(Self {
            keeps_run: at_most_once || !client.is_local(),
            ..Self::open(client, job, cadence)?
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
        for (path, part) in self.parts(LocalRecord::from_bytes(self.load())) {
            self.keep_error(self.prolong(path, part));
        }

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

    /// Returns each file with the part of `record` that it stores.
    fn parts(&self, record: LocalRecord) -> impl Iterator<Item = (&Path, LocalRecord)> {
        let run = LocalRecord {
            order: Order::default(),
            ..record
        };
        let order = LocalRecord {
            run: None,
            ..record
        };
        let run = self.keeps_run.then_some((self.run.as_path(), run));
        run.into_iter().chain([(self.order.as_path(), order)])
    }

    /// Stores `part`, which has changed. An empty part has no file.
    fn replace(&self, path: &Path, part: LocalRecord) -> io::Result<()> {
        let file = JobFile::new(path);
        match (PartTimes::of(part), file.read()) {
            (None, None) => Ok(()),
            (None, Some(_)) => fs::remove_file(path),
            (Some(times), stored) => {
                if let (None, Some(directory)) = (stored, path.parent()) {
                    prepare(directory, times.seen)?;
                }
                file.write(part.to_bytes(), self.expiry_after(times.last))
            }
        }
    }

    /// Writes `part` again if its file is missing, or would expire too early.
    fn prolong(&self, path: &Path, part: LocalRecord) -> io::Result<()> {
        let needed = PartTimes::of(part).map(|times| self.expiry_after(times.last));
        match JobFile::new(path).read() {
            // Another call has changed it since.
            Some((bytes, _)) if bytes != part.to_bytes() => Ok(()),
            Some((_, expiry)) if Some(expiry) >= needed => Ok(()),
            _ => self.replace(path, part),
        }
    }

    fn keep_error(&self, result: io::Result<()>) {
        if let Err(error) = result {
            _ = self.error.set(error);
        }
    }

    /// Returns the second from which no call can be for the time `last` any more.
    fn expiry_after(&self, last: Duration) -> Duration {
        let next = match &self.cadence {
            Cadence::Period(period) => Some(last + *period),
            Cadence::Schedule(schedule) => next_times(schedule, last, 1)
                .ok()
                .and_then(|it| Some(it.first()?.0)),
            Cadence::Unknown => None,
        };
        let expiry = next.unwrap_or(last + LONGEST_GAP) + ScheduledTime::TOLERANCE;
        Duration::from_secs(expiry.as_secs())
    }
}

impl JobMemory for JobFiles {
    fn load(&self) -> [u8; 48] {
        let read = |path| LocalRecord::from_bytes(JobFile::new(path).load());
        let mut record = LocalRecord {
            run: if self.keeps_run {
                read(&self.run).run
            } else {
                None
            },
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
        for ((path, part), (_, before)) in self.parts(record).zip(self.parts(loaded)) {
            if part != before {
                self.keep_error(self.replace(path, part));
            }
        }
        if let Some(former) = &self.former {
            former.clear_what_has_ended(&record);
        }
    }
}

/// The times in a part of a local record, by the nodes' clock.
#[derive(Clone, Copy)]
struct PartTimes {
    /// The last time that the part is about.
    last: Duration,
    /// A recent reading of that clock.
    seen: Duration,
}

impl PartTimes {
    /// Returns `None` if `part` is empty.
    fn of(part: LocalRecord) -> Option<Self> {
        Some(match part.run {
            Some(run) => Self {
                last: run.began,
                seen: run.called,
            },
            None => Self {
                last: Duration::from_secs(part.order.end()?),
                seen: part.order.called_off_at()?.since_epoch(),
            },
        })
    }
}

/// Makes room for a new file in `directory`, when the nodes' clock has shown `now`.
fn prepare(directory: &Path, now: Duration) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    // Either clock may be wrong.
    remove_expired(directory, now.min(Duration::from_millis(now_in_millis())));
    Ok(())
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

/// What stands for the interval of an unknown schedule.
const LONGEST_GAP: Duration = Period::LONGEST.length();
