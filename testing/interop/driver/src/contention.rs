//! The claim under load: two sides compete for one lock, and never hold it at once.

use std::time::{Duration, Instant};

use redsync::{Redsync, Wait, go};
use tokio::sync::watch;
use tokio::time::{sleep, timeout_at};

use crate::agent::{Agent, LockAnswer};
use crate::verdict::{Claim, EXPIRY, done, ensure};

/// The interface through which our side locks.
#[derive(Clone, Copy)]
pub(crate) enum Interface {
    Guards,
    Go,
}

/// Runs both sides at once, and checks the score.
pub(crate) async fn check(redsync: &Redsync, interface: Interface, peer: &mut Agent) -> Claim {
    let contest = Contest {
        score: watch::Sender::new(Score::default()),
        deadline: Instant::now() + DEADLINE,
    };
    let ours = async {
        match interface {
            Interface::Guards => our_turns(redsync, &contest).await,
            Interface::Go => our_ported_turns(redsync.clone().into(), &contest).await,
        }
    };
    let (our_result, their_result) = tokio::join!(ours, their_turns(peer, &contest));
    let score = *contest.score.borrow();
    ensure(!score.has_overlap, || {
        "both sides held the lock at once".to_owned()
    })?;
    our_result.and(their_result)?;
    let [ours, theirs] = score.sides;
    ensure(score.is_complete(), || {
        format!(
            "after {DEADLINE:?} we had {} of {TURNS} turns, the peer {}",
            ours.had, theirs.had
        )
    })
}

async fn our_turns(redsync: &Redsync, contest: &Contest) -> Claim {
    let mutex = redsync.mutex(NAME).expiry(EXPIRY);
    while contest.goes_on() {
        let left = contest.deadline.saturating_duration_since(Instant::now());
        let counting = contest.clone();
        let polling = Wait::up_to(left).retry_delay_fn(move |_| {
            counting.count_refusal(Side::Ours);
            RETRY_DELAY
        });
        let guard = match mutex.clone().wait(polling).lock().await {
            Ok(guard) => guard,
            Err(redsync::Error::Taken { .. }) => break,
            Err(error) => return Err(format!("our lock: {error}").into()),
        };
        contest.turn(Side::Ours).await;
        ensure(guard.is_valid(), || {
            "our guard expired within its turn".to_owned()
        })?;
        guard
            .unlock()
            .await
            .map_err(|error| format!("our unlock: {error}"))?;
        contest.pause(Side::Ours).await;
    }
    Ok(())
}

async fn our_ported_turns(redsync: go::Redsync, contest: &Contest) -> Claim {
    let mut mutex = redsync.new_mutex(NAME, [go::set_expiry(EXPIRY), go::set_tries(1)]);
    while contest.goes_on() {
        match mutex.lock().await {
            Ok(()) => {}
            Err(go::Error::Taken) => {
                contest.count_refusal(Side::Ours);
                sleep(RETRY_DELAY).await;
                continue;
            }
            Err(error) => return Err(format!("our lock: {error}").into()),
        }
        contest.turn(Side::Ours).await;
        let ended = mutex.extend().await.and(mutex.unlock().await);
        ended.map_err(|error| format!("our extend or unlock: {error}"))?;
        contest.pause(Side::Ours).await;
    }
    Ok(())
}

async fn their_turns(peer: &mut Agent, contest: &Contest) -> Claim {
    while contest.goes_on() {
        if let LockAnswer::Taken = peer.lock(NAME, EXPIRY).await? {
            contest.count_refusal(Side::Theirs);
            sleep(RETRY_DELAY).await;
            continue;
        }
        contest.turn(Side::Theirs).await;
        done(peer.unlock(NAME).await?)?;
        contest.pause(Side::Theirs).await;
    }
    Ok(())
}

/// What both sides share. Both go on until each has had its turns, so a holder always has a rival.
#[derive(Clone)]
struct Contest {
    score: watch::Sender<Score>,
    deadline: Instant,
}

impl Contest {
    fn goes_on(&self) -> bool {
        !self.score.borrow().is_decided() && Instant::now() < self.deadline
    }

    fn count_refusal(&self, side: Side) {
        self.score
            .send_modify(|score| score.sides[side as usize].refused += 1);
    }

    /// The work that only the lock protects. It lasts until the rival is refused, because turns of
    /// a fixed length can fall into each other's pauses and never meet.
    async fn turn(&self, side: Side) {
        let refusals = |score: &Score| score.sides[side.rival() as usize].refused;
        let before = refusals(&self.score.borrow());
        self.score.send_modify(|score| {
            score.has_overlap |= score.is_held;
            score.is_held = true;
        });
        let was_contended = self.wait_for(|score| refusals(score) > before).await;
        self.score.send_modify(|score| {
            score.is_held = false;
            score.sides[side as usize].had += u32::from(was_contended);
        });
    }

    /// After every other turn, both sides race for the free lock. After the others, the rival goes
    /// first, because locks promise no order and a slow side would starve.
    async fn pause(&self, side: Side) {
        let had = self.score.borrow().sides[side as usize].had;
        if had.is_multiple_of(2) {
            sleep(RETRY_DELAY).await;
        } else {
            self.wait_for(|score| score.is_held).await;
        }
    }

    /// Returns false if the contest ends before the event.
    async fn wait_for(&self, event: impl Fn(&Score) -> bool) -> bool {
        let mut changes = self.score.subscribe();
        let seen = changes.wait_for(|score| event(score) || score.is_decided());
        matches!(timeout_at(self.deadline.into(), seen).await, Ok(Ok(score)) if event(&score))
    }
}

#[derive(Clone, Copy)]
enum Side {
    Ours,
    Theirs,
}

impl Side {
    fn rival(self) -> Self {
        match self {
            Self::Ours => Self::Theirs,
            Self::Theirs => Self::Ours,
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Score {
    sides: [Turns; 2],
    is_held: bool,
    has_overlap: bool,
}

impl Score {
    fn is_complete(&self) -> bool {
        self.sides.iter().all(|turns| turns.had >= TURNS)
    }

    fn is_decided(&self) -> bool {
        self.has_overlap || self.is_complete()
    }
}

/// The turns of one side.
#[derive(Clone, Copy, Default)]
struct Turns {
    had: u32,
    refused: u32,
}

const NAME: &str = "interop:contention";

/// The least number of contended turns for each side.
const TURNS: u32 = 30;

/// The time limit. A lost lease blocks both sides for its expiry.
const DEADLINE: Duration = Duration::from_secs(20);

const RETRY_DELAY: Duration = Duration::from_millis(3);
