//! Short forms of the steps that most tests take.
//!
//! `#[track_caller]` does not work on an `async fn`. So each function notes its caller before it
//! returns a future, and a failure names that line.

use std::fmt::Debug;
use std::panic::Location;
use std::time::{Duration, Instant};

use redsync::{Guard, Guards, LockAll, MaybeFence, Mutex, Permit, Semaphore};
use redsync_testkit::{Stopwatch, wait_until};
use tokio::time::timeout;

use super::{DEADLINE, RELEASE_DEADLINE};

/// Acquires a lock that the test expects to get.
pub(crate) trait Held {
    type Guard;

    #[track_caller]
    fn held(&self) -> impl Future<Output = Self::Guard>;
}

impl<F: MaybeFence> Held for Mutex<F> {
    type Guard = Guard<F>;

    fn held(&self) -> impl Future<Output = Guard<F>> {
        succeeds(self.lock())
    }
}

impl<F: MaybeFence> Held for LockAll<F> {
    type Guard = Guards<F>;

    fn held(&self) -> impl Future<Output = Guards<F>> {
        succeeds(self.lock())
    }
}

impl<F: MaybeFence> Held for Semaphore<F> {
    type Guard = Permit<F>;

    fn held(&self) -> impl Future<Output = Permit<F>> {
        succeeds(self.acquire())
    }
}

/// Fails unless one attempt gets the lock. Drops the guard.
#[track_caller]
pub(crate) fn assert_free<F: MaybeFence>(mutex: &Mutex<F>) -> impl Future<Output = ()> {
    let (caller, attempt) = (Location::caller(), succeeds(mutex.try_lock()));
    async move { assert!(attempt.await.is_some(), "{caller}: the lock is taken") }
}

/// Fails unless one attempt finds another holder.
#[track_caller]
pub(crate) fn assert_taken<F: MaybeFence>(mutex: &Mutex<F>) -> impl Future<Output = ()> {
    let (caller, attempt) = (Location::caller(), succeeds(mutex.try_lock()));
    async move { assert!(attempt.await.is_none(), "{caller}: the lock is free") }
}

/// Awaits `event` for at most [`DEADLINE`], not counting the machine's stalls. A lease expires in that
/// time, so a wait for a release needs [`before_expiry`].
#[track_caller]
pub(crate) fn soon<T>(event: impl Future<Output = T>) -> impl Future<Output = T> {
    let mut event = Box::pin(event);
    succeeds(async move {
        let (began, mut limit, mut excused) = (Stopwatch::start(), DEADLINE, Duration::ZERO);
        loop {
            let result = timeout(limit, &mut event).await;
            limit = began.stalled().saturating_sub(excused);
            excused += limit;
            if result.is_ok() || limit < DEADLINE / 100 {
                return result;
            }
        }
    })
}

/// Awaits an `event` that follows a release, for at most [`RELEASE_DEADLINE`].
#[track_caller]
pub(crate) fn before_expiry<T>(event: impl Future<Output = T>) -> impl Future<Output = T> {
    succeeds(timeout(RELEASE_DEADLINE, event))
}

/// Polls a `condition` that a release makes true, for at most [`RELEASE_DEADLINE`].
#[track_caller]
pub(crate) fn wait_for_release(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    let is_late = || began.elapsed() > RELEASE_DEADLINE;
    wait_until(what, DEADLINE, || is_late() || condition());
    assert!(!is_late(), "not before the lease may expire: {what}");
}

#[track_caller]
pub(super) fn succeeds<T, E: Debug>(
    call: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = T> {
    let caller = Location::caller();
    async move {
        call.await
            .unwrap_or_else(|error| panic!("{caller}: {error:?}"))
    }
}

/// Fails with the value unless it matches the pattern.
macro_rules! assert_matches {
    ($value:expr, $pattern:pat $(if $condition:expr)? $(,)?) => {
        match $value {
            $pattern $(if $condition)? => {}
            ref other => panic!("{other:?} does not match {}", stringify!($pattern $(if $condition)?)),
        }
    };
}
pub(crate) use assert_matches;
