//! A store whose files are removed, whose log fills up, or which is another program's database.

use std::path::Path;
use std::{env, fs};

use redsync::node::SqliteNode;
use redsync::{LockOptions, Redsync};
use redsync_testkit::{ChildTest, child_test, repetitions, secs, temporary_directory};
use rusqlite::Connection;

use crate::support::{Held, assert_contains, assert_free, assert_taken, patient_builder};

fn client(path: impl AsRef<Path>) -> Redsync {
    let options = LockOptions::new().expiry(secs(600)).renew(false);
    patient_builder()
        .nodes(SqliteNode::new(path))
        .lock_options(options)
        .build()
        .unwrap()
}

/// Takes the lock if it can, and keeps the files open.
#[tokio::test]
#[ignore = "a child process of the test below"]
async fn rival() {
    let Ok(path) = env::var("STORE") else { return };
    let locks = client(path);
    let guard = locks.mutex("name").try_lock().await.ok().flatten();
    println!("@tried");
    std::io::stdin().read_line(&mut String::new()).unwrap();
    println!("@{}", standing(&locks, guard).await);
}

/// Says how the rival stands after the first holder has asked for an hour.
async fn standing(locks: &Redsync, guard: Option<redsync::Guard>) -> &'static str {
    match guard {
        Some(guard) if guard.extend().await.is_ok() => "holds",
        _ => match locks
            .inspect("name")
            .await
            .ok()
            .and_then(|it| it.holder())
            .map(|it| it.time_left())
        {
            Some(redsync::inspect::TimeLeft::For(left)) if left < secs(600) => "misses the renewal",
            _ => "is kept out",
        },
    }
}

#[tokio::test]
async fn no_removal_of_files_lets_two_holders_go_on() {
    for (subset, is_in_process) in (1..8).flat_map(|subset| [(subset, true), (subset, false)]) {
        let directory = temporary_directory();
        let path = directory.path().join("locks.db");
        let (ours, theirs) = (client(&path), client(&path));
        let job = ours.once("job", secs(1_000 * 86_400));
        job.begin().await.unwrap().unwrap().finish().await.unwrap();
        let guard = ours.mutex("name").held().await;
        // An idle node keeps the old files open in this process.
        assert_taken(&theirs.mutex("name")).await;

        let suffixes = ["", "-wal", "-shm"].into_iter().zip([1, 2, 4]);
        let removed: Vec<_> = suffixes
            .filter_map(|(suffix, bit)| (subset & bit > 0).then_some(suffix))
            .collect();
        for suffix in &removed {
            fs::remove_file(format!("{}{suffix}", path.display())).unwrap();
        }

        let renew = async || guard.extend_by(secs(3_600)).await.is_ok();
        let (is_renewed, rival) = if is_in_process {
            let taken = theirs.mutex("name").try_lock().await.ok().flatten();
            (renew().await, standing(&theirs, taken).await.to_owned())
        } else {
            let mut rival =
                ChildTest::start(child_test(module_path!(), "rival").env("STORE", &path));
            rival.await_line("@tried");
            let is_renewed = renew().await;
            rival.tell("");
            (is_renewed, rival.passes())
        };

        assert!(
            !is_renewed || rival.contains("is kept out"),
            "{removed:?}: {rival}"
        );
        if removed == ["-shm"] {
            assert!(is_renewed && job.is_done().await.unwrap());
        }
        assert_free(&ours.mutex("another")).await;
        assert_eq!(
            pragma::<String>(&path, "integrity_check"),
            "ok",
            "{removed:?}"
        );
    }
}

#[tokio::test]
async fn the_log_stays_within_its_reserved_space() {
    let directory = temporary_directory();
    let (path, log) = (
        directory.path().join("locks.db"),
        directory.path().join("locks.db-wal"),
    );
    let locks = client(&path);
    let guard = locks.mutex("name").held().await;
    let reserved = fs::metadata(&log).unwrap().len().max(1_100_000);

    for _ in 0..repetitions(600, 5_000) {
        guard.extend().await.unwrap();
    }
    for _ in 0..200 {
        locks.mutex("short").run(async {}).await.unwrap();
    }

    assert!(fs::metadata(&log).unwrap().len() <= reserved);
}

#[tokio::test]
async fn another_program_s_database_is_refused_and_not_changed() {
    for version in [0, 1, 4, 7] {
        let directory = temporary_directory();
        let path = directory.path().join("app.db");
        let setup = format!("CREATE TABLE orders (id); PRAGMA user_version = {version}");
        Connection::open(&path)
            .unwrap()
            .execute_batch(&setup)
            .unwrap();
        let state = || {
            (
                fs::read(&path).unwrap(),
                fs::metadata(&path).unwrap().permissions(),
            )
        };
        let (before, locks) = (state(), client(&path));

        let tried = locks.mutex("name").try_lock().await;

        assert_contains(&tried.unwrap_err(), &["another program's database"]);
        assert!(state() == before, "version {version} was changed");
    }
}

fn pragma<T: rusqlite::types::FromSql>(path: &Path, name: &str) -> T {
    Connection::open(path)
        .unwrap()
        .pragma_query_value(None, name, |row| row.get(0))
        .unwrap()
}
