//! Groups several held locks so that they act as one. `lock_all` returns them, and a semaphore's
//! permit wraps them.
//!
//! Each method applies the method of `Guard` to all locks and combines the results. Locks are
//! released in reverse order.

use std::collections::BTreeMap;

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};

use std::task::{Context, Poll};
use std::time::Duration;

use crate::engine::caller::Caller;
use crate::engine::state::TokenState;
use crate::error::{Error, Lost};
use crate::events;
use crate::lock::blocking_work::on_thread;
use crate::lock::fenced::{MaybeFence, Sealed};
use crate::lock::guard::{Guard, track_cancellation, track_suspension};
use crate::lock::lease::Lease;
use crate::lock::lost::{LostSignal, unless_lost};
use crate::lock::release_request::ReleaseRequest;
use crate::protocol::{Fence, Instant};
pub(crate) use crate::sync::join_all;

/// Several held locks. They are exclusive together until [`valid_until`](Guards::valid_until), and
/// renew themselves until they are dropped. [`Redsync::lock_all`](crate::Redsync::lock_all) returns
/// them.
///
/// **Loss.** If one of the locks is lost, the guards are no longer valid. [`lost`](Guards::lost)
/// then completes, and says which lock it was. The other locks stay held until the guards are
/// dropped.
///
/// **Release.** [`unlock`](Guards::unlock) releases all locks and reports how it went. Dropped
/// guards release in the background.
///
/// **One lock.** [`get`](Guards::get) and [`iter`](Guards::iter) give the [`Guard`] of each lock,
/// with its token, its lease and its fencing token. Each lock has a fencing token of its own: send
/// each resource the fencing token of its own lock.
#[must_use = "guards that are dropped release their locks; bind them with `let _guards =`, \
              because `let _ =` drops them at once"]
pub struct Guards<F = ()> {
    /// Sorted by name.
    guards: Vec<Guard<F>>,
}

impl Guards {
    /// Appends the lock that comes next in name order.
    pub(crate) fn push(&mut self, guard: Guard) {
        self.guards.push(guard);
    }

    /// Removes and returns the locks from index `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        Self::new(self.guards.split_off(at))
    }

    /// Returns the guards, unless one has lapsed while the call collected the others.
    pub(crate) fn unless_lapsed(self) -> Result<Self, Error> {
        match self.iter().find(|guard| !guard.is_valid()) {
            Some(lapsed) => Err(lapsed.state.exhausted_error()),
            None => Ok(self),
        }
    }

    /// Releases all locks of a failed call, as [`Guard::undo_within`] does.
    pub(crate) async fn undo_within(self, at_most: Duration) {
        let guards = self.into_vec().into_iter().rev();
        join_all(guards.map(|guard| guard.undo_within(at_most))).await;
    }

    /// Converts the guards into fenced ones, if `F` is a fence.
    pub(crate) fn fenced<F: MaybeFence>(self) -> Result<Guards<F>, Error> {
        let guards: Result<_, Error> = self.into_vec().into_iter().map(Guard::fenced).collect();
        guards.map(Guards::new)
    }

    /// Extends the leases that need it after a wait in the queue. See
    /// [`TokenState::extend_after_wait`].
    pub(crate) async fn extend_after_wait(&self) {
        let states = self.iter().map(Guard::state);
        join_all(states.map(|state| async move { state.extend_after_wait().await })).await;
    }

    /// Renews all locks together from now on, for `caller`.
    pub(crate) fn renew_together(&self, caller: Caller) {
        TokenState::renew_together(&self.iter().map(Guard::state).collect::<Vec<_>>(), caller);
    }
}

impl<F> Guards<F> {
    /// Wraps `guards`, which must be sorted by name.
    pub(crate) const fn new(guards: Vec<Guard<F>>) -> Self {
        Self { guards }
    }

    /// Returns a future that completes when another client requests the release of one of the
    /// locks. See [`Guard::release_requested`].
    pub fn release_requested(&self) -> impl Future<Output = ReleaseRequest> + Send + use<F> {
        any(self.iter().map(Guard::release_requested).collect())
    }

    /// Runs `work` while all locks are exclusive, and drops it when one of them is lost. See
    /// [`Guard::run`].
    ///
    /// Tasks, threads and child processes that the work starts do not stop with it; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// [`Lost`] if a lock is lost before `work` completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`. The guards stay valid.
    pub async fn run<W: Future>(&self, work: W) -> Result<W::Output, Lost> {
        let output = {
            let work = pin!(work);
            let running = pin!(unless_lost(self.lost(), LostSignals::check, work));
            track_cancellation(&self.guards, running).await
        };
        output.inspect_err(events::work_cancelled)
    }

    pub(crate) async fn run_and_release<W: Future>(self, work: W) -> Result<W::Output, Error> {
        let output = {
            let running = pin!(self.run(work));
            track_suspension(&self.guards, running).await?
        };
        events::released_after_work(self.unlock().await);
        Ok(output)
    }

    /// Calls `work` on a thread that may block and that owns the guards meanwhile.
    pub(crate) async fn run_on_thread_and_release<T: Send + 'static>(
        mut self,
        work: impl FnOnce(&LostSignals) -> T + Send + 'static,
    ) -> Result<T, Error>
    where
        F: MaybeFence,
    {
        let blocking_work: Vec<_> = self.guards.iter_mut().map(Guard::move_to_thread).collect();
        let (guards, output) = on_thread(self, |guards| {
            let output = guards.lost().run(work);
            drop(blocking_work);
            output
        })
        .await?;

        events::released_after_work(guards.unlock().await);
        Ok(output)
    }

    /// Extends all locks at once, so that each lasts for its expiry from now. See
    /// [`Guard::extend`].
    ///
    /// # Errors
    ///
    /// As [`Guard::extend`], for the first lock that could not be extended.
    ///
    /// # Cancel safety
    ///
    /// As [`Guard::extend`].
    pub async fn extend(&self) -> Result<(), Error> {
        self.lost().check()?;
        let extended = join_all(self.iter().map(Guard::extend)).await;
        extended.into_iter().collect()
    }

    /// Works like [`extend`](Self::extend), but does not wait for servers that restart. The
    /// `redsync` command uses this, because it needs that time to end its child process.
    #[doc(hidden)]
    pub async fn extend_without_retries(&self) -> Result<(), Error> {
        self.lost().check()?;

        let extend = async |guard: &Guard<F>| {
            guard.state.reconnect().await;
            guard.state.extend(guard.state.config.timing.expiry).await
        };

        let extended = join_all(self.iter().map(extend)).await;
        extended.into_iter().collect()
    }

    /// Returns the time from which `max_hold` counts. The `redsync` command uses this to say why a
    /// lock ends.
    #[doc(hidden)]
    pub fn held_since(&self) -> Instant {
        let times = self.iter().map(|guard| guard.state.held_since());
        times.min().unwrap_or_default()
    }

    /// Releases all locks at once. See [`Guard::unlock`].
    ///
    /// # Errors
    ///
    /// As [`Guard::unlock`], for the first lock with an error. The others are released
    /// nevertheless.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The release goes on in the background.
    pub async fn unlock(self) -> Result<(), Error> {
        let released = join_all(self.into_vec().into_iter().rev().map(Guard::unlock)).await;
        released.into_iter().rev().collect()
    }
}

/// Generates the methods that async and blocking `Guards` share. `Guard` and `Guards` refer to the
/// types of the calling module.
macro_rules! guards_methods {
    () => {
        impl<F> Guards<F> {
            pub(crate) fn into_vec(mut self) -> Vec<Guard<F>> {
                std::mem::take(&mut self.guards)
            }

            /// Returns the guards of the individual locks, sorted by name.
            pub fn iter(&self) -> std::slice::Iter<'_, Guard<F>> {
                self.guards.iter()
            }

            /// Returns the guard of the lock called `name`.
            pub fn get(&self, name: impl AsRef<str>) -> Option<&Guard<F>> {
                self.iter()
                    .find(|guard| guard.name().as_str() == name.as_ref())
            }

            /// Returns the instant until which all locks are exclusive: the earliest end of any of
            /// them. See [`Guard::valid_until`].
            pub fn valid_until(&self) -> Instant {
                self.iter()
                    .map(Guard::valid_until)
                    .min()
                    .unwrap_or_default()
            }

            /// Returns true if all locks are exclusive now. It reads the local clock and sends no
            /// request. Once false, it stays false.
            pub fn is_valid(&self) -> bool {
                self.iter().all(Guard::is_valid)
            }

            /// Returns how long all locks stay exclusive if no renewal succeeds, or zero if one of
            /// them is lost.
            pub fn remaining(&self) -> Duration {
                self.iter().map(Guard::remaining).min().unwrap_or_default()
            }

            /// Returns a future that completes when one of the locks is no longer exclusive.
            /// [`Lost::name`] says which. See [`Guard::lost`].
            pub fn lost(&self) -> LostSignals {
                self.iter().map(Guard::lost).collect()
            }

            /// Returns a future that completes when one of the guards is at risk. See
            /// [`Guard::at_risk`].
            pub fn at_risk(&self) -> impl Future<Output = ()> + Send + use<F> {
                any(self.iter().map(Guard::at_risk).collect())
            }

            /// Consumes the guards without releasing the locks, and returns their leases, sorted by
            /// name. See [`Guard::into_lease`].
            pub fn into_leases(self) -> Vec<Lease> {
                self.into_vec().into_iter().map(Guard::into_lease).collect()
            }
        }

        impl Guards<Fence> {
            /// Returns the fence of each lock, keyed by the lock's name.
            pub(crate) fn fences(&self) -> BTreeMap<String, Fence> {
                self.iter()
                    .map(|guard| (guard.name().as_str().to_owned(), guard.fence()))
                    .collect()
            }

            /// Returns the fence of the first lock. For a permit of one slot, that is the only one.
            pub(crate) fn first_fence(&self) -> Result<Fence, Error> {
                Sealed::of(self.iter().next().map(Guard::fence))
            }
        }

        /// Drops the fencing tokens from the type, for code that takes any guards. The
        /// [leases](Guard::lease) still contain them.
        impl From<Guards<Fence>> for Guards {
            fn from(guards: Guards<Fence>) -> Self {
                Self {
                    guards: guards.into_vec().into_iter().map(Guard::from).collect(),
                }
            }
        }

        /// Wraps one lock, for code that takes several.
        impl<F> From<Guard<F>> for Guards<F> {
            fn from(guard: Guard<F>) -> Self {
                Self {
                    guards: vec![guard],
                }
            }
        }

        impl<'a, F> IntoIterator for &'a Guards<F> {
            type Item = &'a Guard<F>;
            type IntoIter = std::slice::Iter<'a, Guard<F>>;

            fn into_iter(self) -> Self::IntoIter {
                self.iter()
            }
        }

        /// Releases the locks in reverse order of their names, so that a waiter that gets an
        /// earlier lock finds the later ones free.
        impl<F> Drop for Guards<F> {
            fn drop(&mut self) {
                while self.guards.pop().is_some() {}
            }
        }

        impl<F> fmt::Debug for Guards<F> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_list().entries(self).finish()
            }
        }
    };
}

#[cfg(feature = "blocking")]
pub(crate) use guards_methods;

guards_methods!();

/// Completes when one of several guards is no longer exclusive, and says which. [`Guards::lost`]
/// returns it.
///
/// It is to [`Guards`] what [`LostSignal`] is to a [`Guard`].
///
/// # Cancel safety
///
/// May be dropped at any point.
#[derive(Clone, Debug)]
#[must_use = "a future does nothing unless it is awaited"]
pub struct LostSignals(Vec<LostSignal>);

impl LostSignals {
    /// Returns true if all guards are exclusive now. No request is sent.
    pub fn is_valid(&self) -> bool {
        self.0.iter().all(LostSignal::is_valid)
    }

    /// As [`is_valid`](LostSignals::is_valid), for use with `?` before a step that must not happen
    /// twice.
    ///
    /// # Errors
    ///
    /// [`Lost`] when one of the guards is no longer exclusive.
    pub fn check(&self) -> Result<(), Lost> {
        most_informative(self.0.iter().filter_map(|signal| signal.check().err()))
            .map_or(Ok(()), Err)
    }

    /// Calls `work` on this thread if all guards are exclusive, and checks again when it returns.
    pub(crate) fn run<T>(&self, work: impl FnOnce(&Self) -> T) -> Result<T, Lost> {
        let _blocking_work: Vec<_> = self.0.iter().map(LostSignal::blocking_work).collect();
        self.check()?;

        let output = work(self);
        self.check().map(|()| output)
    }
}

impl FromIterator<LostSignal> for LostSignals {
    fn from_iter<I: IntoIterator<Item = LostSignal>>(signals: I) -> Self {
        Self(signals.into_iter().collect())
    }
}

impl Future for LostSignals {
    type Output = Lost;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Lost> {
        let ended = self
            .0
            .iter_mut()
            .filter_map(|signal| match Pin::new(signal).poll(context) {
                Poll::Ready(lost) => Some(lost),
                Poll::Pending => None,
            });
        most_informative(ended).map_or(Poll::Pending, Poll::Ready)
    }
}

/// Picks the most informative of several endings: a loss before a release, and one with a known
/// cause before one without.
fn most_informative(ended: impl Iterator<Item = Lost>) -> Option<Lost> {
    ended.min_by_key(|lost| (lost.was_released(), lost.cause().is_none()))
}

/// Completes when one of the futures does, with its output.
pub(crate) fn any<T, W: Future<Output = T>>(futures: Vec<W>) -> impl Future<Output = T> {
    let mut running: Vec<_> = futures.into_iter().map(Box::pin).collect();
    poll_fn(move |context| {
        let mut outputs = running
            .iter_mut()
            .map(|future| future.as_mut().poll(context));
        outputs.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
}
