//! Gets a re-entrant call its right to work, and runs the work under it.
//!
//! The outermost call acquires the lock from the nodes. A nested call only waits for its turn in the
//! enclosing scope.

use std::convert::identity;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::slice;
use std::sync::Arc;
use std::task::Poll;

use tokio::task::{consume_budget, unconstrained, yield_now};

use super::scope::{OpenScope, Scope, Turn, WorkKind};
use crate::error::Error;
use crate::events;
use crate::lock::blocking_work::on_thread;
use crate::lock::fenced::{MaybeFence, Sealed};
use crate::lock::guard::{Guard, track_cancellation, track_suspension};
use crate::lock::lost::{LostSignal, unless_lost};
use crate::lock::mutex::Mutex;
use crate::protocol::Fence;
use crate::random;
use crate::wait::{Wait, WaitLimit, WaitMode};

/// A re-entrant call's right to work.
pub(crate) enum Access {
    Outermost(Guard),
    Nested(Turn),
}

/// Boxed, because each level of nesting would otherwise add its size to the program's future.
type Pending<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

impl Access {
    /// Waits for the lock or for the turn, as the options of `mutex` say.
    pub(super) fn wait<F: MaybeFence>(mutex: Mutex<F>) -> Pending<Self> {
        Box::pin(async move {
            // Checked at each poll, because a call that is waiting can be moved into the work.
            let inside = poll_fn(|_| {
                enclosing(&mutex)
                    .transpose()
                    .map_or(Poll::Pending, Poll::Ready)
            });
            let scope = match enclosing(&mutex)? {
                Some(scope) => scope,
                None => tokio::select! {
                    biased;
                    scope = inside => scope?,
                    guard = async { mutex.lock().await } => return Ok(guard?.into()),
                },
            };

            // If tokio's budget delayed the first poll, a later caller could overtake this one.
            let waiting = pin!(wait_for_turn(&scope, &mutex.options.wait));
            let turn = unconstrained(unless_lost(scope.lost(), LostSignal::check, waiting)).await;
            let has_yielded = yield_if_busy().await;
            let turn = match turn? {
                Err(refusal @ Error::Taken { .. }) if has_yielded => {
                    wait_while_queue_moves(&scope).await.ok_or(refusal)
                }
                turn => turn,
            };
            turn.map(Self::Nested)
        })
    }

    /// Returns `None` if the lock or the turn is taken.
    pub(super) fn try_now<F: MaybeFence>(mutex: Mutex<F>) -> Pending<Option<Self>> {
        Box::pin(async move {
            let Some(scope) = enclosing(&mutex)? else {
                return Ok(mutex.try_lock().await?.map(Self::from));
            };
            // A loop of tries must also let the call that has the turn go on.
            let has_yielded = yield_if_busy().await;
            let turn = match scope.try_turn() {
                None if has_yielded => wait_while_queue_moves(&scope).await,
                turn => turn,
            };
            Ok(turn.map(Self::Nested))
        })
    }

    /// Returns `None` unless the caller is inside a closure of the blocking interface. The turn is
    /// always free there, because the calls of one thread cannot run side by side.
    #[cfg(feature = "blocking")]
    pub(crate) fn nested_in_closure<F: MaybeFence>(
        mutex: &Mutex<F>,
    ) -> Result<Option<Self>, Error> {
        Ok(enclosing(mutex)?
            .and_then(|scope| scope.try_turn())
            .map(Self::Nested))
    }

    /// Returns the fence of the outermost call.
    pub(crate) fn fence(&self) -> Result<Fence, Error> {
        let lock = match self {
            Self::Outermost(guard) => &guard.state,
            Self::Nested(turn) => &turn.enclosing.lock,
        };
        Fence::of(lock.fence())
    }

    pub(crate) fn open(self, kind: WorkKind) -> Result<OpenScope, Error> {
        match self {
            Self::Outermost(guard) => Ok(OpenScope::outermost(guard)),
            Self::Nested(turn) => Ok(OpenScope::nested(&turn, kind)?),
        }
    }

    /// Runs `work` in a new scope, until the lock is lost or the enclosing call ends.
    pub(super) async fn run<W: Future>(self, work: W) -> Result<W::Output, Error> {
        let scope = self.open(WorkKind::Future)?;
        let output = {
            let work = pin!(work);
            let inside = pin!(scope.poll_inside(work));
            let running = pin!(unless_lost(scope.lost(), LostSignal::check, inside));

            // A nested call's scope records its cancellation.
            let guards = scope.guard().map_or_default(slice::from_ref);
            track_suspension(guards, pin!(track_cancellation(guards, running))).await
        };
        let output = output
            .and_then(identity)
            .inspect_err(events::work_cancelled)?;
        release(scope).await;
        Ok(output)
    }

    /// Calls `work` in a new scope, on a thread that owns the scope meanwhile.
    pub(super) async fn run_on_thread<T: Send + 'static>(
        mut self,
        work: impl FnOnce(&LostSignal) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let blocking_work = match &mut self {
            Self::Outermost(guard) => guard.move_to_thread(),
            Self::Nested(turn) => turn.enclosing.lost().blocking_work(),
        };
        let scope = self.open(WorkKind::Closure)?;
        let surroundings = scope.surroundings();
        let working = on_thread(scope, |scope| {
            let _blocking_work = blocking_work;
            surroundings.enter(|| scope.call_inside(work))
        });

        let (scope, output) = working.await?;
        release(scope).await;
        Ok(output)
    }
}

impl<F> From<Guard<F>> for Access {
    fn from(guard: Guard<F>) -> Self {
        Self::Outermost(guard.with_fence(()))
    }
}

/// Returns the scope that a call of `mutex` enters. Fails if the call needs more than the outermost
/// one has acquired.
fn enclosing<F: MaybeFence>(mutex: &Mutex<F>) -> Result<Option<Arc<Scope>>, Error> {
    let Some(scope) = Scope::enclosing(&mutex.redsync.engine, mutex.name()) else {
        return Ok(None);
    };

    let held = &scope.lock.config.settings;
    if (held.is_shared && !mutex.is_shared) || (F::IS_FENCED && !held.is_fenced) {
        return Err(Error::WouldDeadlock {
            name: held.name.clone(),
        });
    }
    Ok(Some(scope))
}

async fn wait_for_turn(scope: &Arc<Scope>, wait: &Wait) -> Result<Turn, Error> {
    let engine = &scope.lock.engine;
    let mut turn = pin!(Arc::clone(scope).turn());

    let result = match wait.checked()? {
        // The caller keeps its place, for as long as its tries would take.
        (WaitLimit::Tries(tries), WaitMode::Polling(delay)) => {
            let mut pauses = (1..tries).map(|tried| delay.after(tried, random::number()));
            let mut result = scope.try_turn().map(Ok);
            while result.is_none()
                && let Some(pause) = pauses.next()
            {
                result = engine.timeout(pause, turn.as_mut()).await;
            }
            result
        }
        _ => engine.timeout_at(wait.end(engine.clock.now()), turn).await,
    };
    Ok(result.ok_or_else(|| Error::turn_taken(scope.lock.config.claim.name.clone()))??)
}

/// Gives a refused call a second chance after its task has used up tokio's budget. The call with the
/// turn may only have yielded for the same reason, and then passes the turn on at once.
async fn wait_while_queue_moves(scope: &Arc<Scope>) -> Option<Turn> {
    let standstill = async {
        let mut owner = None;
        while std::mem::replace(&mut owner, scope.turn_owner()) != owner {
            for _ in 0..YIELDS_PER_TURN {
                yield_now().await;
            }
        }
    };
    let turn = unconstrained(async {
        tokio::select! {
            biased;
            turn = Arc::clone(scope).turn() => turn.ok(),
            () = standstill => None,
        }
    });

    let turn = turn.await?;
    yield_if_busy().await;
    Some(turn)
}

/// Yields if the task has used up tokio's budget, so that a loop of nested calls lets the runtime
/// renew the lock. It yields only once, or many joined calls would take quadratic time.
/// Returns true if it has yielded.
///
/// A call never yields after its work. It could be cancelled then, and the result would be lost.
async fn yield_if_busy() -> bool {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            Poll::Ready(true)
        } else {
            pin!(consume_budget()).poll(context).map(|()| false)
        }
    })
    .await
}

/// Closes `scope`, and releases the lock if this was the outermost call.
async fn release(scope: OpenScope) {
    if let Some(guard) = scope.finish() {
        events::released_after_work(Box::pin(guard.unlock()).await);
    }
}

/// The owner of the turn may need one poll to take it, and one after a yield. The third allows for
/// `join!`, which changes the order of its polls.
const YIELDS_PER_TURN: usize = 3;
