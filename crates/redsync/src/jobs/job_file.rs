//! Keeps the local record of one job in a file (protocol §12).
//!
//! A writer fills a temporary file and renames it, so a reader finds either the old content or the new. It does not
//! wait for the disk. A checksum shows a file that a power cut or anything else has damaged.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use const_fnv1a_hash::fnv1a_hash_64;

use super::JobMemory;
use crate::events;
use crate::random::unique_bytes;
use crate::sys;

/// A file that stores the *local record* of one job: its last run, pause and skip.
///
/// If the nodes lose their data, the local record keeps this machine from repeating the run.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let state = directory.path();
/// # async fn pay() -> std::io::Result<()> { Ok(()) }
/// use redsync::{JobFile, Redsync};
///
/// let day = std::time::Duration::from_secs(86_400);
/// let payment = |redsync: &Redsync| {
///     let file = JobFile::new(state.join("payment"));
///     redsync.once("lock:pay", day).at_most_once().memory(file)
/// };
///
/// let redsync = Redsync::connect(["memory:"]).await?;
/// assert!(payment(&redsync).run(pay()).await?.is_some());
///
/// // This store is empty, like a server after a flush.
/// let flushed = Redsync::connect(["memory:"]).await?;
/// assert!(payment(&flushed).run(pay()).await?.is_none());
/// # Ok(())
/// # }
/// ```
///
/// Give each job its own file, in a directory that outlasts the process. Use another file if you change the job's
/// nodes, prefix or period. Several processes may share the file of one job. It has 72 bytes, and holds no secret.
///
/// A file that is missing or damaged counts as empty. If it cannot be written, the job goes on, and the event
/// `job's local record was not stored` says so.
#[derive(Clone, Debug)]
pub struct JobFile {
    path: PathBuf,
}

impl JobFile {
    /// Returns the file at `path`. The first write creates it, and its directory.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the record, and the expiry that it was [written](Self::write) with. `None` if the file is missing or
    /// damaged.
    pub fn read(&self) -> Option<([u8; 48], Duration)> {
        // Opening a pipe would block.
        if fs::metadata(&self.path).ok()?.len() != LENGTH {
            return None;
        }
        let content = fs::read(&self.path).ok()?;
        let (record, rest) = content.strip_prefix(MAGIC)?.split_first_chunk()?;
        let expiry = Duration::from_secs(u64::from_le_bytes(*rest.first_chunk()?));
        (content == encode(*record, expiry)).then_some((*record, expiry))
    }

    /// Replaces the file. `expiry` is the time since 1970 after which the record no longer matters. It is only
    /// stored, for a program that has many short-lived jobs and removes their files.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn write(&self, record: [u8; 48], expiry: Duration) -> io::Result<()> {
        // A write beyond `ulimit -f` would kill the process.
        if sys::file_size_limit().is_some_and(|limit| limit < LENGTH) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if let Some(directory) = self.path.parent() {
            fs::create_dir_all(directory)?;
        }

        let temporary = self
            .path
            .with_added_extension(format!("{:x}.tmp", u64::from_le_bytes(unique_bytes())));
        let content = encode(record, expiry);
        let replaced = File::create_new(&temporary)
            .and_then(|mut file| file.write_all(&content))
            .and_then(|()| fs::rename(&temporary, &self.path));
        let Err(error) = replaced else { return Ok(()) };
        _ = fs::remove_file(&temporary);

        // A full disk has no room for a second file, but the first one has the same length.
        if self.read().is_none() {
            return Err(error);
        }
        File::options()
            .write(true)
            .open(&self.path)?
            .write_all(&content)
    }
}

impl JobMemory for JobFile {
    fn load(&self) -> [u8; 48] {
        self.read().map_or([0; 48], |(record, _)| record)
    }

    fn store(&self, bytes: [u8; 48]) {
        if let Err(error) = self.write(bytes, Duration::MAX) {
            events::local_record_not_stored(&self.path, &error);
        }
    }
}

/// Returns the file's content: the magic, the record, the expiry in seconds, and FNV-1a of those.
fn encode(record: [u8; 48], expiry: Duration) -> Vec<u8> {
    let mut content = [&MAGIC[..], &record, &expiry.as_secs().to_le_bytes()].concat();
    content.extend(fnv1a_hash_64(&content, None).to_le_bytes());
    content
}

const MAGIC: &[u8; 8] = b"redsync1";
const LENGTH: u64 = 72;
