//! A waiting call that the program keeps, but no longer polls, as after a lost `select!`.

use std::pin::{Pin, pin};
use std::time::Duration;

use redsync::{Error, ErrorKind, Redsync, Wait};
use redsync_testkit::{ms, secs};
use tokio::time::{sleep, timeout};

use crate::support::crowd::{ROUND_TRIP, distant_clients};

const EXPIRY: Duration = secs(2);

#[derive(Clone, Copy, Debug)]
enum Wanted {
    Mutex,
    Names,
    Permits(u32),
}

const ALL: [Wanted; 4] = [
    Wanted::Mutex,
    Wanted::Names,
    Wanted::Permits(1),
    Wanted::Permits(3),
];

/// Returns a function that keeps the locks, and says whether they are valid.
async fn take(
    redsync: &Redsync,
    wanted: Wanted,
    wait: Wait,
) -> Result<Box<dyn Fn() -> bool>, Error> {
    Ok(match wanted {
        Wanted::Mutex => {
            let held = redsync.mutex("b").expiry(EXPIRY).wait(wait).lock().await?;
            Box::new(move || held.is_valid())
        }
        Wanted::Names => {
            let locks = redsync.lock_all(["a", "b", "c", "d"]);
            let held = locks.expiry(EXPIRY).wait(wait).lock().await?;
            Box::new(move || held.is_valid())
        }
        Wanted::Permits(permits) => {
            let semaphore = redsync.semaphore("pool", 3).expiry(EXPIRY);
            let held = semaphore.wait(wait).acquire_many(permits).await?;
            Box::new(move || held.guards().is_valid())
        }
    })
}

/// Polls `call` while `other` is in its way, and for `after_release` longer. Returns false if the
/// call has ended by then.
async fn set_aside(
    mut call: Pin<&mut impl Future>,
    other: &Redsync,
    after_release: Duration,
) -> bool {
    let mutex = take(other, Wanted::Mutex, Wait::forever()).await.unwrap();
    let permits = take(other, Wanted::Permits(3), Wait::forever())
        .await
        .unwrap();
    assert!(timeout(EXPIRY / 4, &mut call).await.is_err());

    drop((mutex, permits));
    timeout(after_release, call).await.is_err()
}

#[tokio::test(start_paused = true)]
async fn others_get_the_locks_within_two_expiries() {
    for wanted in ALL {
        let clients = distant_clients(2, 3);
        let mut call = pin!(take(&clients[0], wanted, Wait::forever()));
        assert!(set_aside(call.as_mut(), &clients[1], Duration::ZERO).await);

        let wait = || Wait::up_to(EXPIRY * 2);
        let both = tokio::try_join!(
            take(&clients[1], Wanted::Names, wait()),
            take(&clients[1], Wanted::Permits(3), wait()),
        );
        assert!(both.is_ok(), "{wanted:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_polled_again_returns_valid_guards_that_are_renewed() {
    for wanted in ALL {
        for after_release in [Duration::ZERO, ROUND_TRIP * 3 / 2] {
            for pause in (1_350..3_000).step_by(55).chain([60_000]) {
                let clients = distant_clients(2, 1);
                let mut call = pin!(take(&clients[0], wanted, Wait::forever()));
                if !set_aside(call.as_mut(), &clients[1], after_release).await {
                    break;
                }
                sleep(ms(pause)).await;

                let is_valid = call.await.unwrap();
                sleep(EXPIRY * 2).await;
                assert!(is_valid(), "{wanted:?} after {pause} ms");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_polled_after_its_limit_fails_and_blames_no_node() {
    for wanted in ALL {
        let clients = distant_clients(2, 1);
        let mut call = pin!(take(&clients[0], wanted, Wait::up_to(EXPIRY)));
        assert!(set_aside(call.as_mut(), &clients[1], Duration::ZERO).await);
        sleep(EXPIRY * 3).await;

        let kind = call.await.err().map(|error| error.kind());
        assert!(
            matches!(kind, Some(ErrorKind::Taken | ErrorKind::ValidityExhausted)),
            "{kind:?} for {wanted:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_polled_keeps_its_first_locks_through_a_long_wait() {
    let clients = distant_clients(2, 1);
    let _held = take(&clients[1], Wanted::Mutex, Wait::forever())
        .await
        .unwrap();
    let rival = async {
        sleep(ROUND_TRIP * 4).await;
        let before = clients[1].inspect("a").await.unwrap();
        sleep(EXPIRY * 5).await;
        [before, clients[1].inspect("a").await.unwrap()]
    };

    let seen = tokio::select! {
        _ = take(&clients[0], Wanted::Names, Wait::forever()) => panic!("b is taken"),
        seen = rival => seen.map(|lock| lock.holder().unwrap().token().to_owned()),
    };
    assert_eq!(seen[0], seen[1]);
}
