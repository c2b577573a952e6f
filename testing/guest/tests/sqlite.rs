//! Two guests on one SQLite file. They must agree on the time and on the boot.

use std::path::PathBuf;
use std::time::Instant;
use std::{env, thread};

use tempfile::TempDir;

use crate::process::{LONG, Process, SHORT};

#[test]
fn the_store_is_the_file_that_the_url_names() {
    let store = Store::new();

    assert_eq!(Process::guest(&store.url(), LONG).ask("try"), "held");

    assert!(
        store.file().is_file(),
        "{} made no {}",
        store.url(),
        store.file().display()
    );
}

#[test]
fn an_older_and_a_younger_process_exclude_each_other() {
    let store = Store::new();
    let mut older = Process::guest(&store.url(), SHORT);
    assert_eq!(older.ask("try"), "held");
    // Clocks that start with their process would differ by more than the expiry.
    thread::sleep(SHORT + SHORT / 3);
    let mut younger = Process::guest(&store.url(), SHORT);

    assert_eq!(younger.ask("try"), "taken");
    assert_eq!(older.ask("unlock"), "released");

    assert_eq!(younger.ask("try"), "held");
    assert_eq!(older.ask("try"), "taken");
    assert_eq!(younger.ask("unlock"), "released");
}

#[test]
fn a_release_hands_the_lock_to_a_waiting_process() {
    let store = Store::new();
    let mut holder = Process::guest(&store.url(), LONG);
    assert_eq!(holder.ask("try"), "held");
    let mut waiter = Process::guest(&store.url(), LONG);
    waiter.queue_behind(&mut holder);

    assert_eq!(holder.ask("unlock"), "released");

    assert_eq!(waiter.answer(), "held");
    assert_eq!(holder.ask("try"), "taken");
}

#[test]
fn the_lock_of_a_killed_process_lasts_until_its_expiry() {
    let store = Store::new();
    let (mut holder, mut next) = (
        Process::guest(&store.url(), SHORT),
        Process::guest(&store.url(), SHORT),
    );
    let asked = Instant::now();
    assert_eq!(holder.ask("try"), "held");

    drop(holder);

    assert_eq!(next.ask("lock"), "held");
    assert!(
        asked.elapsed() > SHORT * 9 / 10,
        "early: {:?}",
        asked.elapsed()
    );
}

struct Store(TempDir);

impl Store {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("locks.db")
    }

    /// `sqlite:///PATH`, or `sqlite:///DRIVE:/PATH` for Windows.
    fn url(&self) -> String {
        let path = match env::var_os("REDSYNC_TEST_DRIVE") {
            Some(drive) => {
                PathBuf::from(drive).join(self.file().strip_prefix(env::temp_dir()).unwrap())
            }
            None => self.file(),
        };
        format!(
            "sqlite:///{}",
            path.to_str()
                .unwrap()
                .replace('\\', "/")
                .trim_start_matches('/')
        )
    }
}
