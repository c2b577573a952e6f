//! The claim under load: two sides compete for one lock, and never hold it at once.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use redsync::{Redsync, Wait, go};
use tokio::time::sleep;

use crate::agent::{Agent, LockAnswer};
use crate::verdict::{Claim, EXPIRY, Failure, done, ensure};

/// The interface through which our side locks.
#[derive(Clone, Copy)]
pub(crate) enum Interface {
    Guards,
    Go,
}

/// Runs both sides at once, and checks the results of their work.
pub(crate) async fn check(redsync: &Redsync, interface: Interface, peer: &mut Agent) -> Claim {
    let work = Work::default();
    let end = Instant::now() + DEADLINE;
    let ours = async {
        match interface {
            Interface::Guards => our_turns(redsync, &work, end).await,
            Interface::Go => our_ported_turns(redsync.clone().into(), &work, end).await,
        }
    };
    let (ours, theirs) = tokio::join!(ours, their_turns(peer, &work, end));
    let overlaps = work.overlaps.get();
    ensure(overlaps == 0, || {
        format!("both sides held the lock at once, {overlaps} times")
    })?;
    let (ours, theirs) = (ours?, theirs?);
    ensure(ours.had == TURNS && theirs.had == TURNS, || {
        format!(
            "after {DEADLINE:?} we had {} of {TURNS} turns, the peer {}",
            ours.had, theirs.had
        )
    })?;
    let written = work.written.get();
    ensure(written == 2 * TURNS, || {
        format!("{written} writes are left of {}: some were lost", 2 * TURNS)
    })?;
    ensure(ours.refused > 0 && theirs.refused > 0, || {
        format!(
            "there was no contention: we were refused {} times, the peer {}",
            ours.refused, theirs.refused
        )
    })
}

async fn our_turns(redsync: &Redsync, work: &Work, end: Instant) -> Result<Turns, Failure> {
    let refusals = Arc::new(AtomicU32::new(0));
    let polling = |wait: Wait| {
        let counter = Arc::clone(&refusals);
        wait.retry_delay_fn(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            RETRY_DELAY
        })
    };
    let mutex = redsync.mutex(NAME).expiry(EXPIRY);
    let mut turns = Turns::default();
    while turns.had < TURNS {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        let guard = match mutex.clone().wait(polling(Wait::up_to(left))).lock().await {
            Ok(guard) => guard,
            Err(redsync::Error::Taken { .. }) => break,
            Err(error) => return Err(format!("our lock: {error}").into()),
        };
        work.turn().await;
        ensure(guard.is_valid(), || {
            "our guard expired within its turn".to_owned()
        })?;
        guard
            .unlock()
            .await
            .map_err(|error| format!("our unlock: {error}"))?;
        turns.had += 1;
        sleep(COURTESY).await;
    }
    turns.refused = refusals.load(Ordering::Relaxed);
    Ok(turns)
}

async fn our_ported_turns(
    redsync: go::Redsync,
    work: &Work,
    end: Instant,
) -> Result<Turns, Failure> {
    let mut mutex = redsync.new_mutex(NAME, [go::set_expiry(EXPIRY), go::set_tries(1)]);
    let mut turns = Turns::default();
    while turns.had < TURNS && Instant::now() < end {
        match mutex.lock().await {
            Ok(()) => {}
            Err(go::Error::Taken) => {
                turns.refused += 1;
                sleep(RETRY_DELAY).await;
                continue;
            }
            Err(error) => return Err(format!("our lock: {error}").into()),
        }
        work.turn().await;
        let ended = mutex.extend().await.and(mutex.unlock().await);
        ended.map_err(|error| format!("our extend or unlock: {error}"))?;
        turns.had += 1;
        sleep(COURTESY).await;
    }
    Ok(turns)
}

async fn their_turns(peer: &mut Agent, work: &Work, end: Instant) -> Result<Turns, Failure> {
    let mut turns = Turns::default();
    while turns.had < TURNS && Instant::now() < end {
        if let LockAnswer::Taken = peer.lock(NAME, EXPIRY).await? {
            turns.refused += 1;
            sleep(RETRY_DELAY).await;
            continue;
        }
        work.turn().await;
        done(peer.unlock(NAME).await?)?;
        turns.had += 1;
        sleep(COURTESY).await;
    }
    Ok(turns)
}

/// The turns of one side.
#[derive(Default)]
struct Turns {
    had: u32,
    refused: u32,
}

/// The work that only the lock protects: a turn reads a number, waits, and writes it plus one.
#[derive(Default)]
struct Work {
    is_held: Cell<bool>,
    overlaps: Cell<u32>,
    written: Cell<u32>,
}

impl Work {
    async fn turn(&self) {
        if self.is_held.replace(true) {
            self.overlaps.set(self.overlaps.get() + 1);
        }
        let read = self.written.get();
        // Gives the other side time to interfere. There is no event to wait for.
        sleep(Duration::from_millis(3)).await;
        self.written.set(read + 1);
        self.is_held.set(false);
    }
}

const NAME: &str = "interop:contention";

/// The number of turns for each side.
const TURNS: u32 = 30;

/// The time limit. A lost lease blocks both sides for its expiry.
const DEADLINE: Duration = Duration::from_secs(20);

const RETRY_DELAY: Duration = Duration::from_millis(3);

/// After a turn, a side pauses for longer than a retry takes, because locks promise no order.
const COURTESY: Duration = Duration::from_millis(6);
