//! The files of the SQLite store: permissions, refused files and a full disk.
#![cfg(unix)]

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::runtimes::current_thread;
use crate::support::{Held, assert_contains, assert_matches, assert_taken};
use redsync::node::{Acquired, Claim, Expiry, Extended, IfFree, Node, Sharing, SqliteNode};
use redsync::{LockName, Redsync};
use redsync_testkit::{ChildTest, child_test_under, secs};
use rusqlite::Connection;
use tempfile::TempDir;

fn directory() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn client_of_store(node: SqliteNode) -> Redsync {
    Redsync::new(node).expect("one node")
}

async fn use_once(node: SqliteNode) {
    client_of_store(node)
        .mutex("name")
        .lock()
        .await
        .expect("the lock is free")
        .unlock()
        .await
        .unwrap();
}

async fn refusal(path: impl AsRef<Path>) -> String {
    let redsync = client_of_store(SqliteNode::new(path));
    redsync
        .mutex("name")
        .try_lock()
        .await
        .expect_err("the store cannot be used")
        .to_string()
}

/// The database, its log and its shared memory.
fn files(path: &Path) -> [PathBuf; 3] {
    ["", "-wal", "-shm"].map(|suffix| PathBuf::from(format!("{}{suffix}", path.display())))
}

fn modes(path: &Path) -> [u32; 3] {
    files(path).map(|file| fs::metadata(file).unwrap().mode() & 0o7777)
}

fn set_modes(path: &Path, mode: u32) {
    for file in files(path) {
        fs::set_permissions(file, Permissions::from_mode(mode)).unwrap();
    }
}

#[tokio::test]
async fn only_their_owner_may_use_new_files() {
    let directory = directory();
    let path = directory.path().join("locks.db");
    use_once(SqliteNode::new(&path)).await;
    assert_eq!(modes(&path), [0o600; 3]);
}

#[tokio::test]
async fn opening_a_store_removes_read_access_for_others_unless_they_may_write() {
    let directory = directory();
    let path = directory.path().join("locks.db");
    use_once(SqliteNode::new(&path)).await;
    for (former, present) in [
        (0o644, 0o600),
        (0o640, 0o600),
        (0o660, 0o660),
        (0o666, 0o666),
    ] {
        set_modes(&path, former);
        use_once(SqliteNode::new(&path)).await;
        assert_eq!(modes(&path), [present; 3], "{former:o}");
    }
}

#[tokio::test]
async fn a_shared_store_sets_the_mode_of_all_its_files() {
    for (sharing, mode) in [
        (Sharing::Owner, 0o600),
        (Sharing::Group, 0o660),
        (Sharing::All, 0o666),
    ] {
        let directory = directory();
        let path = directory.path().join("locks.db");
        use_once(SqliteNode::new(&path).shared_with(sharing)).await;
        assert_eq!(modes(&path), [mode; 3], "{sharing:?}");
        let names = fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(names, 3, "the directory contains other files");
        set_modes(&path, 0o644);
        use_once(SqliteNode::new(&path).shared_with(sharing)).await;
        assert_eq!(modes(&path), [mode; 3], "{sharing:?}");
    }
}

#[tokio::test]
async fn a_url_sets_the_mode_of_a_store() {
    let directory = directory();
    let path = directory.path().join("locks.db");
    let redsync = Redsync::connect([format!("sqlite://{}?mode=0660", path.display())])
        .await
        .unwrap();
    redsync.mutex("name").held().await.unlock().await.unwrap();
    assert_eq!(modes(&path), [0o660; 3]);
}

#[tokio::test]
async fn a_name_with_an_encoded_blank_keeps_its_store() {
    let directory = directory();
    let path = directory.path().join("my%20locks.db");
    let held = client_of_store(SqliteNode::new(&path))
        .mutex("name")
        .held()
        .await;
    // Another program's file, which is no reason to change the store.
    fs::write(directory.path().join("my locks.db"), "").unwrap();

    let by_url = Redsync::connect([format!("sqlite://{}", path.display())])
        .await
        .unwrap();

    assert_taken(&by_url.mutex("name")).await;
    held.unlock().await.unwrap();
}

#[tokio::test]
async fn a_store_is_not_created_beside_one_that_is_only_encoded_otherwise() {
    for (first, second) in [
        ("my%20locks.db", "my locks.db"),
        ("my locks.db", "my%20locks.db"),
    ] {
        let directory = directory();
        let [first, second] = [first, second].map(|name| directory.path().join(name));
        use_once(SqliteNode::new(&first)).await;

        let error = Redsync::connect([format!("sqlite://{}", second.display())])
            .await
            .unwrap_err();

        let name = first.file_name().unwrap().to_str().unwrap();
        assert_contains(
            &error,
            &[&format!("\"{name}\" already exists"), "write the same name"],
        );
        assert!(!second.exists());
    }
}

#[tokio::test]
async fn a_store_refuses_symbolic_links() {
    for at in 0..3 {
        let directory = directory();
        let path = directory.path().join("locks.db");
        use_once(SqliteNode::new(&path)).await;
        let link = &files(&path)[at];
        let elsewhere = directory.path().join("elsewhere");
        for target in [Some(""), None] {
            let _ = fs::remove_file(link);
            let _ = fs::remove_file(&elsewhere);
            if let Some(text) = target {
                fs::write(&elsewhere, text).unwrap();
            }
            symlink(&elsewhere, link).unwrap();

            let message = refusal(&path).await;

            assert_contains(
                &message,
                &[
                    "cannot be opened: it is a symbolic link",
                    &link.display().to_string(),
                ],
            );
            assert_eq!(
                fs::read_to_string(&elsewhere).ok().as_deref(),
                target,
                "{}",
                link.display()
            );
        }
    }
}

#[tokio::test]
async fn a_store_refuses_files_with_hard_links() {
    for at in 0..3 {
        let directory = directory();
        let path = directory.path().join("locks.db");
        use_once(SqliteNode::new(&path)).await;
        let link = &files(&path)[at];
        let elsewhere = directory.path().join("elsewhere");
        fs::remove_file(link).unwrap();
        fs::write(&elsewhere, "").unwrap();
        fs::hard_link(&elsewhere, link).unwrap();

        let message = refusal(&path).await;

        assert_contains(
            &message,
            &["several names (hard links)", &link.display().to_string()],
        );
        assert_contains(
            &message,
            &[
                "`find /",
                &format!(" -xdev -samefile {}` lists them", link.display()),
            ],
        );
        let find = message.split('`').nth(1).unwrap();
        // Searches the test's directory instead of the whole file system.
        let find = find.replacen(
            find.split(' ').nth(1).unwrap(),
            &directory.path().display().to_string(),
            1,
        );
        let found = std::process::Command::new("sh")
            .args(["-c", &find])
            .output()
            .unwrap();
        assert_contains(
            &String::from_utf8_lossy(&found.stdout),
            &[&elsewhere.display().to_string()],
        );
        assert_eq!(fs::read_to_string(&elsewhere).unwrap(), "");
        assert_eq!(
            fs::metadata(&elsewhere).unwrap().mode() & 0o777,
            0o644 & !umask()
        );
    }
}

fn umask() -> u32 {
    let directory = directory();
    let path = directory.path().join("file");
    fs::write(&path, "").unwrap();
    0o666 & !(fs::metadata(path).unwrap().mode() & 0o777)
}

#[tokio::test]
async fn a_store_refuses_other_kinds_of_files_at_once() {
    let directory = directory();
    let path = directory.path().join("locks.db");
    assert!(
        Command::new("mkfifo")
            .arg(&path)
            .status()
            .unwrap()
            .success()
    );
    assert_contains(&refusal(&path).await, &["it is not a regular file"]);
}

#[tokio::test]
async fn a_store_reserves_space_before_it_grants() {
    let directory = directory();
    let path = directory.path().join("locks.db");
    let redsync = client_of_store(SqliteNode::new(&path));
    redsync.inspect("name").await.unwrap();
    assert!(
        fs::metadata(&files(&path)[1]).unwrap().len() < 100_000,
        "inspect must not reserve space"
    );

    let guard = redsync.mutex("name").held().await;

    let log = fs::metadata(&files(&path)[1]).unwrap();
    assert!(
        log.len() > 1_000_000 && log.blocks() * 512 > 1_000_000,
        "{} {}",
        log.len(),
        log.blocks()
    );
    let free: i64 = Connection::open(&path)
        .unwrap()
        .pragma_query_value(None, "freelist_count", |row| row.get(0))
        .unwrap();
    assert!(free > 16, "{free}");
    guard.unlock().await.unwrap();
}

/// Names the small disk for the child process.
const SMALL_DISK: &str = "REDSYNC_TEST_SMALL_DISK";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn renewals_succeed_on_a_full_disk() {
    if let Ok(disk) = std::env::var(SMALL_DISK) {
        let runtime = current_thread();
        runtime.block_on(renew_on_a_full_disk(Path::new(&disk)));
        println!("renewed");
        return;
    }
    let disk = directory();
    // The mount namespace ends with the child process, and the file system with it.
    let mount = "mount -t tmpfs -o size=3m disk \"$0\" && exec \"$@\"";
    let disk = disk.path().to_str().unwrap();
    let wrapper = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        mount,
        disk,
    ];
    let mut test = child_test_under(&wrapper, module_path!(), "renewals_succeed_on_a_full_disk");
    let said = ChildTest::start(test.env(SMALL_DISK, disk)).passes();
    assert_contains(&said, &["renewed"]);
}

async fn renew_on_a_full_disk(disk: &Path) {
    let path = disk.join("locks.db");
    let node = SqliteNode::new(&path);
    let claim = claim("name");
    assert_matches!(node.acquire(&claim).await.unwrap(), Acquired::Granted(_));
    fill(disk);
    let size = fs::metadata(&files(&path)[1]).unwrap().len();
    // Each renewal appends a page to the log. Together they exceed its size.
    for renewal in 0..2_000 {
        let extended = node.extend(&claim, IfFree::Leave).await;
        assert!(
            matches!(extended, Ok(Extended::Extended(_))),
            "renewal {renewal}: {extended:?}"
        );
    }
    assert_eq!(fs::metadata(&files(&path)[1]).unwrap().len(), size);
    // An open read transaction prevents the log from restarting, so the log reaches its end.
    // Renewals fail until the reader has finished.
    let reader = Connection::open(&path).unwrap();
    reader
        .execute_batch("BEGIN; SELECT count(*) FROM redsync_leases")
        .unwrap();
    let mut renewals = 0;
    while node.extend(&claim, IfFree::Leave).await.is_ok() {
        renewals += 1;
        assert!(renewals < 1_000, "the log has an end");
    }
    reader.execute_batch("COMMIT").unwrap();
    let extended = node.extend(&claim, IfFree::Leave).await;
    assert_matches!(extended, Ok(Extended::Extended(_)));
    // Other processes see the lock as taken.
    let other = SqliteNode::new(&path);
    assert_matches!(
        other.acquire(&self::claim("name")).await.unwrap(),
        Acquired::Taken(_)
    );
    // A new store cannot reserve space on the full disk and refuses to grant.
    let error = SqliteNode::new(disk.join("another.db"))
        .acquire(&claim)
        .await
        .unwrap_err();
    assert_contains(&error, &["full"]);
}

fn claim(name: &str) -> Claim {
    let owner = redsync::node::this_process();
    let expiry = Expiry::new(secs(60)).unwrap();
    Claim::new(
        LockName::new(name).unwrap(),
        redsync::node::random_token(&owner),
        expiry,
    )
}

fn fill(disk: &Path) {
    let mut file = fs::File::create(disk.join("fill")).unwrap();
    for size in [65_536, 4_096, 1] {
        while file.write_all(&vec![b'x'; size]).is_ok() {}
    }
    assert!(
        fs::write(disk.join("more"), [b'x'; 4_096]).is_err(),
        "the disk is full"
    );
}
