//! The temporary directory with all files of one server.

use std::fs;
use std::path::{Path, PathBuf};

use crate::place;
use crate::watchdog::{Notice, notify};

/// A directory that is removed on drop, or else by the watchdog.
#[derive(Debug)]
pub(crate) struct ServerDirectory {
    path: PathBuf,
}

impl ServerDirectory {
    pub(crate) fn create() -> Self {
        let path = tempfile::Builder::new()
            .prefix(place::NAME_PREFIX)
            .tempdir_in(place::parent())
            .unwrap_or_else(|error| {
                panic!(
                    "cannot make a directory in {}: {error}",
                    place::parent().display()
                )
            })
            .keep();
        notify(&Notice::DirectoryMade(&path));
        Self { path }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.path.join("redis.sock")
    }

    pub(crate) fn configuration(&self) -> PathBuf {
        self.path.join("redis.conf")
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The server's output before it opens its log, such as errors in its configuration.
    pub(crate) fn output(&self) -> PathBuf {
        self.path.join("output")
    }

    /// The last lines of the server's output and log, for panic messages.
    pub(crate) fn log_tail(&self) -> String {
        let written: String = [self.output(), self.log()]
            .iter()
            .map(|file| String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned())
            .collect();
        let lines: Vec<&str> = written.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

impl Drop for ServerDirectory {
    fn drop(&mut self) {
        match fs::remove_dir_all(&self.path) {
            Err(_) if self.path.exists() => {} // The watchdog removes it at the end of the test process.
            _ => notify(&Notice::DirectoryRemoved(&self.path)),
        }
    }
}

const LOG_TAIL_LINES: usize = 20;
