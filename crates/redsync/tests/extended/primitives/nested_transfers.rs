//! Four processes move money under nested re-entrant locks, while one of three servers is killed.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs};

use redsync::{Error, ErrorKind, Redsync};
use redsync_testkit::{ChildTest, child_test, secs, servers, temporary_directory, wait_until};

use crate::support::{assert_matches, client_for};

const PATIENCE: Duration = secs(120);

#[test]
fn nested_transfers_of_four_processes_lose_no_update() {
    let seconds = env::var("REDSYNC_HISTORY_SECONDS").map_or(2, |text| text.parse().unwrap());
    let (servers, folder) = (servers(3), temporary_directory());
    let urls: Vec<_> = servers.iter().map(|server| server.url()).collect();
    let mut worker = child_test(module_path!(), "worker");
    worker.env("NODES", urls.join(" ")).current_dir(&folder);
    let workers = [(); 4].map(|()| ChildTest::start(&mut worker));
    let journal = || fs::read_to_string(folder.path().join("journal")).unwrap_or_default();
    let work_for_half_of_the_time = || {
        let (began, before) = (Instant::now(), journal().len());
        wait_until("transfers go on", PATIENCE, || {
            began.elapsed().as_secs() >= seconds / 2 && journal().len() > before + 100
        });
    };

    work_for_half_of_the_time();
    servers[0].kill();
    work_for_half_of_the_time();
    fs::write(folder.path().join("stop"), "").unwrap();

    for mut worker in workers {
        worker.passes();
    }
    for (account, sign) in [("a", -1), ("b", 1)] {
        let updates = journal().matches(account).count() as i64;
        println!("{updates} updates of {account}");
        assert_eq!(balance(folder.path().join(account)), sign * updates);
    }
}

#[tokio::test]
#[ignore = "a child process of the test above"]
async fn worker() {
    let Ok(nodes) = env::var("NODES") else { return };
    let locks = client_for(nodes.split(' ').map(str::to_owned));
    // The folder is gone if the test has failed.
    while env::current_dir().is_ok() && !Path::new("stop").exists() {
        let batch = async { tokio::try_join!(transfer(&locks), transfer(&locks)) };
        if let Err(error) = under_both(&locks, batch).await {
            // A lock on a bare majority can be lost with the killed server.
            assert_matches!(error.kind(), ErrorKind::Lost | ErrorKind::NoQuorum);
        }
    }
}

async fn transfer(locks: &Redsync) -> Result<(), Error> {
    // Two debits and two credits, so that calls for one name run side by side.
    let pair = || async { tokio::try_join!(add(locks, "a", -1), add(locks, "b", 1)) };
    under_both(locks, async { tokio::try_join!(pair(), pair()) }).await
}

async fn under_both<T>(
    locks: &Redsync,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<(), Error> {
    let [a, b] = ["a", "b"].map(|name| locks.mutex(name).reentrant());
    a.run(b.run(Box::pin(work))).await??.map(drop)
}

/// Reads, yields and writes, so calls that overlap lose an update.
async fn add(locks: &Redsync, account: &str, amount: i64) -> Result<(), Error> {
    let update = async {
        let before = balance(account);
        tokio::task::yield_now().await;
        fs::write(account, (before + amount).to_string()).unwrap();
        let journal = fs::File::options()
            .create(true)
            .append(true)
            .open("journal");
        journal.unwrap().write_all(account.as_bytes()).unwrap();
    };
    locks.mutex(account).reentrant().run(update).await
}

fn balance(file: impl AsRef<Path>) -> i64 {
    fs::read_to_string(file).map_or(0, |text| text.parse().unwrap())
}
