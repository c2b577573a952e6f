//! A client that waits on behalf of several tokens, and the pushes that it receives.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use redsync::LockName;
use redsync::node::{ClientId, Entered, Grant, Listener, Offer, Offered, Place};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Breach, Trial, Verdict, answered};

/// A client of the node. Its listener ends with its last clone and its last waiter.
#[derive(Clone)]
pub(crate) struct Client {
    trial: Trial,
    id: ClientId,
    listener: Arc<PushListener>,
    /// The poll interval in the node's last answer.
    ask_within: Arc<Mutex<Option<Duration>>>,
}

/// A push from the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Push {
    Granted(Grant),
    Freed(LockName),
    Interrupted,
}

impl Client {
    fn new(trial: Trial) -> Self {
        let is_interrupted = Arc::clone(&trial.is_interrupted);
        let (id, listener) = (
            ClientId::random(),
            Arc::new(PushListener {
                pushes: watch::Sender::default(),
                is_interrupted,
            }),
        );
        let weak = Arc::downgrade(&listener);
        trial.node.listen(&id, weak);
        Self {
            trial,
            id,
            listener,
            ask_within: Arc::default(),
        }
    }

    /// Requests `places`. Reports call the waiters `labels`.
    pub(super) async fn enter_for(
        &self,
        labels: &str,
        places: &[Place],
    ) -> Result<Entered, Breach> {
        let request = format!("enter by {labels}");
        self.note(answered(request, self.trial.node.enter(&self.id, places)).await?)
    }

    /// Yields the lease of the waiter `label`, and requests `place` for it.
    pub(super) async fn yield_for(&self, label: &str, place: &Place) -> Result<Entered, Breach> {
        let request = format!("yield by {label}");
        self.note(answered(request, self.trial.node.yield_lease(&self.id, place)).await?)
    }

    /// Returns `None` if the node takes no offers.
    pub(crate) async fn offer(&self, offer: &Offer) -> Result<Option<Offered>, Breach> {
        match self.trial.node.offer(&self.id, offer) {
            Some(answer) => answered("offer", answer).await.map(Some),
            None => Ok(None),
        }
    }

    pub(crate) fn id(&self) -> &ClientId {
        &self.id
    }

    fn note(&self, entered: Entered) -> Result<Entered, Breach> {
        *self
            .ask_within
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = entered.ask_within;
        Ok(entered)
    }
}

impl Trial {
    /// Returns a new client that can wait and receives pushes.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.clone())
    }
}

/// Received pushes.
impl Client {
    /// Returns how often the client must poll. The node has returned this interval, or it has
    /// reported an interrupted connection.
    pub(crate) fn poll_interval(&self) -> Option<Duration> {
        let returned = *self
            .ask_within
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        returned.or(self
            .listener
            .pushes
            .borrow()
            .contains(&Push::Interrupted)
            .then_some(POLL_INTERVAL_AFTER_INTERRUPTION))
    }

    /// Waits for a push that `is_it` accepts, or for an interruption. Returns false after the
    /// deadline.
    pub(super) async fn waits_for_push(&self, is_it: impl Fn(&Push) -> bool) -> bool {
        let mut pushes = self.listener.pushes.subscribe();
        let it = pushes.wait_for(|pushes| {
            pushes
                .iter()
                .any(|one| *one == Push::Interrupted || is_it(one))
        });
        timeout(PUSH_DEADLINE, it).await.is_ok()
    }

    /// Expects this push, unless the client must poll.
    pub(crate) async fn receives(&self, expected: &Push) -> Verdict {
        if self.poll_interval().is_some() || self.waits_for_push(|pushes| pushes == expected).await
        {
            return Ok(());
        }
        Err(Breach::answered(
            format!("the push {expected:?} within {PUSH_DEADLINE:?}"),
            self.pushes(),
        ))
    }

    /// Expects exactly these pushes in any order, unless the client must poll.
    pub(crate) async fn received_only(&self, expected: &[Push]) -> Verdict {
        for one in expected {
            self.receives(one).await?;
        }
        // An unexpected push has no event that precedes it, so the clause waits a fixed time.
        sleep(LATE_PUSHES).await;
        let pushes = self.pushes();
        if self.poll_interval().is_some() || pushes.len() == expected.len() {
            return Ok(());
        }
        Err(Breach::answered(
            format!("only the pushes {expected:?}"),
            pushes,
        ))
    }

    pub(super) fn pushes(&self) -> Vec<Push> {
        self.listener.pushes.borrow().clone()
    }

    /// Returns the deadline for an expected push or answer.
    pub(super) fn push_deadline() -> Instant {
        Instant::now() + PUSH_DEADLINE
    }
}

#[derive(Debug)]
struct PushListener {
    pushes: watch::Sender<Vec<Push>>,
    is_interrupted: Arc<AtomicBool>,
}

impl Listener for PushListener {
    fn granted(&self, grant: Grant) {
        self.pushes
            .send_modify(|pushes| pushes.push(Push::Granted(grant)));
    }

    fn freed(&self, name: LockName) {
        self.pushes
            .send_modify(|pushes| pushes.push(Push::Freed(name)));
    }

    fn interrupted(&self) {
        self.is_interrupted.store(true, Ordering::SeqCst);
        self.pushes
            .send_modify(|pushes| pushes.push(Push::Interrupted));
    }
}

/// A push that has not arrived by then counts as missing.
const PUSH_DEADLINE: Duration = Duration::from_secs(15);

/// The time in which an unexpected push would arrive.
const LATE_PUSHES: Duration = Duration::from_millis(250);

const POLL_INTERVAL_AFTER_INTERRUPTION: Duration = Duration::from_millis(20);
