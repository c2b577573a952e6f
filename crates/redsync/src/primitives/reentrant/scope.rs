//! Tracks inside which re-entrant calls the current work runs.
//!
//! Each call that is working has a [`Scope`], which is on a thread-local stack while the work is
//! polled. A nested call finds the innermost scope of its lock there, and takes that scope's *turn*:
//! a local mutex that lets one nested call work at a time.
//!
//! A nested future can be moved out of the enclosing work. So it owns neither its place in the queue
//! for the turn, nor the lock. A scope does, and closing a scope also closes those nested in it. The
//! exception is the scope of a thread, which cannot be stopped: it stays open until the thread's
//! closure returns.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};

use super::turns::{Place, Turns};
use crate::engine::Engine;
use crate::engine::caller::Caller;
use crate::engine::holding::work::BlockingWork;
use crate::engine::state::TokenState;
use crate::error::Lost;
use crate::lock::guard::Guard;
use crate::lock::lost::LostSignal;
use crate::sync::Mutex;

/// The work of one re-entrant call.
pub(super) struct Scope {
    /// The lock that the outermost call has acquired.
    pub(super) lock: Arc<TokenState>,
    /// Those of the calls that are nested in this one.
    turns: Arc<Turns>,
    /// Lives while the scope is open, and until a poll that has begun returns.
    hold: Weak<dyn Send + Sync>,
    /// `None` once the scope is closed.
    open: Mutex<Option<OpenState>>,
}

struct OpenState {
    hold: Hold,
    /// The places of the nested calls whose work has not begun, by their numbers.
    waiting: BTreeMap<u64, Place>,
    /// The scopes of the nested futures that are working, and of some that have ended.
    nested: Vec<Weak<Scope>>,
    /// True while the work waits at an await.
    is_suspended: bool,
    /// Wakes this scope's future when an enclosing scope closes.
    waker: Option<Waker>,
}

impl OpenState {
    fn add_nested(&mut self, scope: &Arc<Scope>) {
        // Only when the list is full, so that a call takes constant time on average.
        if self.nested.len() == self.nested.capacity() {
            self.nested.retain(|scope| scope.strong_count() > 0);
            self.nested.reserve(self.nested.len());
        }
        self.nested.push(Arc::downgrade(scope));
    }
}

/// Keeps other callers out until it is dropped. It contains either the guard, or a turn and the hold
/// of the enclosing scope.
type Hold = Arc<dyn Send + Sync>;

impl Scope {
    fn new(lock: &Arc<TokenState>, turns: Arc<Turns>, hold: Hold) -> Arc<Self> {
        let open = OpenState {
            hold,
            waiting: BTreeMap::new(),
            nested: Vec::new(),
            is_suspended: false,
            waker: None,
        };
        Arc::new(Self {
            lock: Arc::clone(lock),
            turns,
            hold: Arc::downgrade(&open.hold),
            open: Mutex::new(Some(open)),
        })
    }

    /// Returns the innermost scope of this lock around the caller.
    pub(super) fn enclosing(engine: &Arc<Engine>, name: &str) -> Option<Arc<Self>> {
        let mut scopes = Self::around_caller(engine).into_iter();
        scopes.find(|scope| scope.lock.config.claim.name.as_str() == name)
    }

    /// Returns the scopes of one client around the caller, innermost first.
    fn around_caller(engine: &Arc<Engine>) -> Vec<Arc<Self>> {
        // Work can poll other tasks on its thread, as a `LocalSet` does. Those are not inside.
        let if_around = |(caller, scope): &(Caller, Arc<Self>)| {
            let is_around = *caller == Caller::current() && Arc::ptr_eq(&scope.lock.engine, engine);
            is_around.then(|| Arc::clone(scope))
        };
        STACK.with_borrow(|stack| stack.iter().rev().filter_map(if_around).collect())
    }

    /// Takes the turn, unless another nested call has it or waits for it.
    pub(super) fn try_turn(self: &Arc<Self>) -> Option<Turn> {
        self.keep_place(Turns::try_take)
    }

    /// Waits for the turn, behind all earlier callers. Fails when the scope closes.
    pub(super) async fn turn(self: Arc<Self>) -> Result<Turn, Lost> {
        if let Some(turn) = self.keep_place(|turns| Some(turns.queue_up())) {
            self.turns.wait(turn.number).await;
            if self.is_open() {
                return Ok(turn);
            }
        }
        Err(self.ended())
    }

    pub(super) fn turn_owner(&self) -> Option<u64> {
        self.turns.owner()
    }

    /// Takes a place with `take`, and keeps it for the caller. Returns `None` if the scope is closed.
    fn keep_place(self: &Arc<Self>, take: fn(&Arc<Turns>) -> Option<Place>) -> Option<Turn> {
        let mut open = self.open.lock();
        let waiting = &mut open.as_mut()?.waiting;
        let place = take(&self.turns)?;
        let number = place.number;
        waiting.insert(number, place);
        Some(Turn {
            enclosing: Arc::clone(self),
            number,
        })
    }

    fn is_open(&self) -> bool {
        self.open.lock().is_some()
    }

    pub(super) fn lost(&self) -> LostSignal {
        LostSignal::new(Arc::clone(&self.lock))
    }

    /// Calls `work` with this scope on the stack.
    fn enter<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        STACK.with_borrow_mut(|stack| stack.push((Caller::current(), Arc::clone(self))));
        let _pop = DropGuard::new((), |()| drop(STACK.with_borrow_mut(Vec::pop)));
        work()
    }

    /// Returns the hold for one poll, and registers `waker` for the scope's end.
    fn hold_for_poll(&self, waker: &Waker) -> Option<Hold> {
        let mut open = self.open.lock();
        let state = open.as_mut()?;
        // A panic during the poll is no cancellation.
        state.is_suspended = false;
        let (hold, previous) = (Arc::clone(&state.hold), state.waker.replace(waker.clone()));

        // Dropping a waker may drop a task that closes this scope.
        drop(open);
        drop(previous);
        Some(hold)
    }

    /// Records that the work is unfinished, so that closing this scope interrupts it.
    fn suspend(&self) {
        let was_open = self
            .open
            .lock()
            .as_mut()
            .map(|state| state.is_suspended = true);
        if was_open.is_none() {
            self.lock.record_interruption();
        }
    }

    /// Closes this scope and those of its nested futures. Returns the waker of its own future.
    fn close(&self) -> Option<Waker> {
        let state = self.open.lock().take()?;
        if state.is_suspended {
            self.lock.record_interruption();
        }
        let nested = state.nested.iter().filter_map(Weak::upgrade);
        nested
            .filter_map(|scope| scope.close())
            .for_each(Waker::wake);
        state.waker
    }

    /// Returns the error for a call whose enclosing call has ended.
    fn ended(&self) -> Lost {
        match self.lost().check() {
            Err(lost) => lost,
            // A call further out, or a thread, still has the lock.
            Ok(()) => Lost::released(self.lock.config.claim.name.clone()),
        }
    }
}

/// A nested call's right to work.
pub(crate) struct Turn {
    pub(super) enclosing: Arc<Scope>,
    /// The number of its place, which the enclosing scope keeps until the work begins.
    number: u64,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut open = self.enclosing.open.lock();
        let place = open
            .as_mut()
            .and_then(|state| state.waiting.remove(&self.number));

        // Dropping a place wakes a task.
        drop(open);
        drop(place);
    }
}

/// The kind of work in a scope.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkKind {
    Future,
    Closure,
}

/// Closes its scope when it is dropped.
pub(crate) struct OpenScope {
    scope: Arc<Scope>,
    /// Only the outermost call has it.
    guard: Option<Arc<Guard>>,
    /// The scope whose turn a nested call has.
    enclosing: Option<Arc<Scope>>,
}

impl OpenScope {
    pub(super) fn outermost(guard: Guard) -> Self {
        let guard = Arc::new(guard);
        Self {
            scope: Scope::new(&guard.state, Turns::new(&guard.state), guard.clone()),
            guard: Some(guard),
            enclosing: None,
        }
    }

    /// Opens the scope of a nested call. Fails if the enclosing call has ended.
    pub(super) fn nested(turn: &Turn, kind: WorkKind) -> Result<Self, Lost> {
        let enclosing = Arc::clone(&turn.enclosing);
        let scope = enclosing.open.lock().as_mut().map(|outer| {
            let place = outer.waiting.remove(&turn.number);
            let hold = Arc::new((place, Arc::clone(&outer.hold)));
            let scope = Scope::new(&enclosing.lock, Turns::new(&enclosing.lock), hold);
            if kind == WorkKind::Future {
                outer.add_nested(&scope);
            }
            scope
        });

        let scope = scope.ok_or_else(|| enclosing.ended())?;
        enclosing.turns.record_poll();
        Ok(Self {
            scope,
            guard: None,
            enclosing: Some(enclosing),
        })
    }

    pub(super) fn guard(&self) -> Option<&Guard> {
        self.guard.as_deref()
    }

    pub(super) fn lost(&self) -> LostSignal {
        self.scope.lost()
    }

    /// Copies the scopes of this client that are around the caller, for a closure.
    ///
    /// SAFETY RULE (protocol §8): a copy shares the turns of its original. Otherwise the closure's
    /// nested writers could overlap with others.
    pub(super) fn surroundings(&self) -> Surroundings {
        let copy = |original: Arc<Scope>| {
            // The original may be a copy too. It must live on, to pass the end of the enclosing call on.
            let hold = Arc::new((original.hold.upgrade()?, Arc::clone(&original)));
            let renewed = original.lost().blocking_work();
            original.lock.resume_renewing();
            Some(ScopeCopy {
                scope: Scope::new(&original.lock, Arc::clone(&original.turns), hold),
                _renewed: renewed,
                original,
            })
        };
        let scopes = Scope::around_caller(&self.scope.lock.engine).into_iter();
        Surroundings(scopes.filter_map(copy).collect())
    }

    /// Polls `work` inside the scope.
    ///
    /// SAFETY RULE (protocol §8): work is never polled after its scope has closed. If another thread
    /// closes it during a poll, the hold lasts until that poll returns.
    pub(super) fn poll_inside<W: Future>(
        &self,
        mut work: Pin<&mut W>,
    ) -> impl Future<Output = Result<W::Output, Lost>> {
        let mut relay: Option<Arc<WakeRelay>> = None;
        poll_fn(move |context| {
            let Some(_hold) = self.scope.hold_for_poll(context.waker()) else {
                return Poll::Ready(Err(self.scope.ended()));
            };
            let mut poll = |waker: &Waker| {
                let context = &mut Context::from_waker(waker);
                let polled = self.scope.enter(|| work.as_mut().poll(context));
                if polled.is_pending() {
                    self.scope.suspend();
                }
                polled.map(Ok)
            };
            let Some(turns) = self.enclosing.as_ref().map(|it| &it.turns) else {
                return poll(context.waker());
            };

            relay.take_if(|relay| !relay.task.will_wake(context.waker()));
            let relay = relay.get_or_insert_with(|| {
                Arc::new(WakeRelay {
                    task: context.waker().clone(),
                    scope: Arc::downgrade(&self.scope),
                    turns: Arc::downgrade(turns),
                })
            });
            turns.record_poll();
            poll(&Waker::from(Arc::clone(relay)))
        })
    }

    /// Calls `work` inside the scope. Then it closes the scope, because the caller's future may never
    /// be polled again.
    pub(crate) fn call_inside<T>(&self, work: impl FnOnce(&LostSignal) -> T) -> Result<T, Lost> {
        let output = self.scope.enter(|| self.lost().run(work));
        self.scope.close();
        output
    }

    /// Closes the scope. Returns the guard if the caller must release it now. While a nested thread
    /// is working, that thread releases it instead.
    pub(crate) fn finish(self) -> Option<Guard> {
        let guard = self.guard.clone();
        drop(self);
        Arc::into_inner(guard?)
    }
}

impl Drop for OpenScope {
    fn drop(&mut self) {
        // A nested closure may keep the turn, but needs no poll.
        if let Some(enclosing) = &self.enclosing
            && self.scope.is_open()
        {
            enclosing.turns.record_poll();
        }
        self.scope.close();
        if let Some(guard) = &self.guard {
            // If a nested thread keeps the lock, this task's next call does not wait for itself.
            guard.state.set_caller(Caller::NONE);
        }
    }
}

/// The waker of a nested call's work. It tells the turns that their owner needs a poll.
struct WakeRelay {
    task: Waker,
    scope: Weak<Scope>,
    turns: Weak<Turns>,
}

impl Wake for WakeRelay {
    fn wake(self: Arc<Self>) {
        let has_turn = self.scope.upgrade().is_some_and(|it| it.is_open());
        if has_turn && let Some(turns) = self.turns.upgrade() {
            turns.record_wake();
        }
        self.task.wake_by_ref();
    }
}

/// The scopes that a closure takes to its thread, innermost first. Their turns and locks stay held and usable
/// until it returns.
pub(super) struct Surroundings(Vec<ScopeCopy>);

impl Surroundings {
    pub(super) fn enter<T>(mut self, work: impl FnOnce() -> T) -> T {
        match self.0.pop() {
            Some(outermost) => outermost.scope.enter(|| self.enter(work)),
            None => work(),
        }
    }
}

/// A scope that stays open while a closure works, and then for as long as its original does.
struct ScopeCopy {
    _renewed: BlockingWork,
    scope: Arc<Scope>,
    original: Arc<Scope>,
}

impl Drop for ScopeCopy {
    fn drop(&mut self) {
        // The closure may have returned an unfinished nested future.
        let adopt = |original: &mut OpenState| original.add_nested(&self.scope);
        if self.original.open.lock().as_mut().map(adopt).is_none() {
            self.scope.close();
        }
    }
}

thread_local! {
    /// The scopes whose work this thread is running, outermost first, each with its task.
    static STACK: RefCell<Vec<(Caller, Arc<Scope>)>> = const { RefCell::new(Vec::new()) };
}
