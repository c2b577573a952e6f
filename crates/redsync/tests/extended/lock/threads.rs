//! Guards on eight threads, whose clock holds its readers up at random. The simulations have one
//! thread, so they cannot show such races. The server's keys are the judge.

use std::sync::Arc;
use std::thread;

use redsync::clock::SystemClock;
use redsync::{Error, Mutex, Redsync};
use redsync_testkit::{RedisServer, ms, repetitions, secs};
use tokio::time::sleep;

use crate::support::DEADLINE;
use crate::support::hooked_clock::HookedClock;
use crate::support::runtimes::multi_thread;

#[test]
fn each_lease_ends_as_its_last_call_has_promised() {
    let (server, runtime) = (RedisServer::start(), multi_thread(8));
    let pause = || {
        if rand::random_ratio(1, 12) {
            thread::sleep(ms(2));
        }
    };
    let builder = Redsync::builder().clock(HookedClock(SystemClock, Arc::new(pause)));
    let locks = builder.urls(server.url()).expiry(secs(3)).build().unwrap();

    let play = |caller: usize| {
        let mut promises = Vec::new();
        for round in 0..repetitions(12, 60) {
            let name = format!("{caller}:{round}");
            let mutex = locks
                .mutex(&name)
                .timeout_factor(0.25)
                .renew(round % 4 == 0);
            let ending = ENDINGS[caller % ENDINGS.len()];
            // A call that fails on a busy machine promises nothing.
            if let Ok(true) = runtime.block_on(hold(mutex, round % 4 == 0, ending)) {
                assert!(
                    ending != Ending::Release || server.get(&name).is_none(),
                    "{name} is held"
                );
                promises.push((name, ending));
            }
        }
        promises
    };
    let promises: Vec<_> = thread::scope(|scope| {
        let callers: Vec<_> = (0..24)
            .map(|caller| scope.spawn(move || play(caller)))
            .collect();
        callers
            .into_iter()
            .flat_map(|it| it.join().unwrap())
            .collect()
    });
    assert!(runtime.block_on(locks.drain(DEADLINE)));

    for ending in ENDINGS {
        assert!(promises.iter().any(|(_, it)| *it == ending), "{ending:?}");
    }
    for (name, ending) in promises {
        let left = server.pttl(&name);
        let is_right = if ending == Ending::Release {
            left == -2
        } else {
            left > 3_000
        };
        assert!(is_right, "{name} has {left} ms after {ending:?}");
    }
}

/// Waits for the lock, and ends its guard while a background request is likely to be under way.
/// Returns false if the machine has stalled for longer than the client waits for such a request.
async fn hold(mutex: Mutex, is_renewed: bool, ending: Ending) -> Result<bool, Error> {
    let first = mutex.lock().await?;
    tokio::spawn(async {
        sleep(ms(rand::random_range(320..400))).await;
        first.unlock().await
    });
    let mutex = match ending {
        Ending::MinimumHold => mutex.hold_at_least(secs(3_600)),
        Ending::HandOn | Ending::Release => mutex,
    };
    let guard = mutex.lock().await?;
    if is_renewed {
        sleep(guard.remaining().mul_f64(rand::random_range(0.3..0.333))).await;
    }

    let began = std::time::Instant::now();
    if ending != Ending::MinimumHold {
        guard.extend_by(secs(3_600)).await?;
    }
    match ending {
        Ending::HandOn => drop(guard.into_lease()),
        Ending::MinimumHold | Ending::Release => guard.unlock().await?,
    }
    Ok(ending != Ending::HandOn || began.elapsed() < ms(250))
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    HandOn,
    MinimumHold,
    Release,
}

const ENDINGS: [Ending; 3] = [Ending::HandOn, Ending::MinimumHold, Ending::Release];
