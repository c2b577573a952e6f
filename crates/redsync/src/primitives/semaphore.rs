//! Implements a semaphore: up to k callers at a time.
//!
//! Each permit is a *slot*, an exclusive lock of its own. So ordinary guards handle renewal, loss
//! and release.
//!
//! This file defines the public types. `acquire` gets free slots for a caller, and `capacity` makes
//! all callers agree on the number of slots.

mod acquire;
mod capacity;

use self::acquire::PermitAcquisition;
use crate::engine::caller::Caller;
use crate::error::{Error, Lost};
use crate::lock::fenced::MaybeFence;
use crate::lock::guard::Guard;
use crate::lock::mutex::Mutex;
use crate::lock::pinned_work::pinned;
use crate::options::{LockOptions, option_methods};
use crate::primitives::guards::Guards;
use crate::protocol::{Fence, Slots};
use crate::redsync::Redsync;

/// A named semaphore, returned by [`Redsync::semaphore`](crate::Redsync::semaphore). Each of its
/// slots lets one caller work.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # async fn render() -> std::io::Result<()> { Ok(()) }
/// let redsync = redsync::Redsync::connect(["memory:"]).await?;
/// redsync.semaphore("lock:render", 3).run(async { render().await }).await??; // waits while three others work
/// # Ok(())
/// # }
/// ```
///
/// **A semaphore does not serialise anything.** It limits the load on something that several
/// callers may use at once, such as a slow service or a licence for three seats. To protect data,
/// use a [`Mutex`]. Nor is it a rate limiter: it does not control how often callers work.
///
/// **Slots.** There are 1 to 256. Each permit is one of them, and no two callers hold the same one
/// at a time. A permit [has a number](Permit::slot), starting at 0: use it to choose a port, a
/// directory or an account.
///
/// **The same number everywhere.** All callers must give the same number of slots. The nodes keep
/// it for as long as there are permits, and for about one expiry more. Until then, a caller with
/// another number gets an [`Error::InvalidOption`] that names both numbers. To change the number,
/// stop all callers and wait for one expiry, or use a new name. While both names are in use, their
/// limits add up. A forced unlock does not resize a semaphore that is in use.
///
/// **Order.** Callers get permits in the order of arrival. One that wants several at once keeps
/// those behind it waiting.
///
/// **Crashes.** If a holder crashes, its slot is free after its expiry. If a waiter crashes, free
/// slots may stay unused for up to 3 s, or for the expiry if that is shorter.
///
/// **Options** are those of a [`Mutex`]. Give [`wait`](Semaphore::wait) a duration: a semaphore
/// does not support polling.
///
/// **The name.** The first waiter holds the lock of the semaphore's name. Do not use that name
/// for a [`Mutex`]. While someone holds such a mutex, new callers wait even though slots are free,
/// and only a try still gets a slot. The mutex does not exclude callers that already have a permit,
/// and `redsync status` shows its holder as a waiter.
///
/// # Throughput
///
/// After a caller releases a slot, the next caller needs two round trips to get it, or three on
/// servers that can fail over. With K slots, throughput is at most K / (work time + those round
/// trips).
///
/// Waiters are admitted one at a time, and so more slowly, in the following cases. When such a
/// caller is first in the queue, it also delays the callers behind it.
///
/// * The caller uses [`acquire_many`](Semaphore::acquire_many), [`barging`](Semaphore::barging) or
///   its own [`token_fn`](Semaphore::token_fn).
/// * The server has no Pub/Sub or is behind a proxy, or you supply the connection.
/// * The node takes no [offers](crate::node::Node::offer), as with `sqlite://`.
///
/// If the Redis user's ACL key pattern is just the semaphore's name, such as `~render`, also allow
/// `~{render*}:redsync:*`. Otherwise, acquiring needs extra requests.
#[derive(Clone, Debug)]
pub struct Semaphore<F = ()> {
    /// The lock of the semaphore's own name, with the options for its slots.
    pub(crate) mutex: Mutex<F>,
    slots: u32,
    /// The thread that waits in a blocking call, if there is one.
    caller: Option<Caller>,
}

/// # Semaphores
impl Redsync {
    /// Returns the semaphore called `name`, with 1 to 256 `slots`: the number of callers that can
    /// work at a time. The name is as in [`mutex`](Redsync::mutex).
    ///
    /// This sends no request. An invalid name or number is an error when a permit is first
    /// acquired.
    pub fn semaphore(&self, name: impl AsRef<str>, slots: u32) -> Semaphore {
        Semaphore {
            mutex: self.mutex(name),
            slots,
            caller: None,
        }
    }
}

/// # Getting a permit
impl<F: MaybeFence> Semaphore<F> {
    /// Waits for a permit. If all slots are free, this takes one round trip, and up to three if
    /// some are taken.
    ///
    /// A caller that already holds all permits waits forever, unless [`wait`](Semaphore::wait) sets
    /// a limit.
    ///
    /// # Errors
    ///
    /// * As [`Mutex::lock`]. [`Error::Taken`] means that no slot became free before the limit.
    /// * [`Error::InvalidOption`] also if other callers use the semaphore with another number of
    ///   slots.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. A background task then leaves the queues, and releases what the
    /// nodes have granted.
    ///
    /// If the future is kept but no longer polled, the slots that it has so far lapse within two
    /// expiries. When it is polled again, it takes them again, if its limit allows.
    pub fn acquire(&self) -> impl Future<Output = Result<Permit<F>, Error>> + use<F> {
        self.acquire_many(1)
    }

    /// Acquires a permit if a slot is free, without waiting. It is an error if none is; see
    /// [`Mutex::lock_now`].
    ///
    /// # Errors
    ///
    /// [`Error::Taken`] if all slots are taken, and those of
    /// [`try_acquire`](Semaphore::try_acquire).
    ///
    /// # Cancel safety
    ///
    /// As [`try_acquire`](Semaphore::try_acquire).
    pub fn acquire_now(&self) -> impl Future<Output = Result<Permit<F>, Error>> + use<F> {
        let semaphore = self.clone();
        async move { Permit::new(semaphore.begin(1)?.try_acquire().await?) }
    }

    /// Acquires a permit if a slot is free, without waiting. Returns `None` if all are taken.
    ///
    /// **`?` alone does not stop the caller** then. Prefer [`try_run`](Semaphore::try_run) or
    /// [`acquire_now`](Semaphore::acquire_now).
    ///
    /// It does not join the queue, so it can overtake a waiter while a permit is briefly free: after a
    /// crashed holder's expiry, or during a release on several nodes. That waiter gets the next permit.
    ///
    /// # Errors
    ///
    /// As [`Mutex::try_lock`], and [`Error::InvalidOption`] as [`acquire`](Semaphore::acquire).
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. A background task releases what the nodes have granted.
    pub fn try_acquire(&self) -> impl Future<Output = Result<Option<Permit<F>>, Error>> + use<F> {
        self.try_acquire_many(1)
    }

    /// Waits for `permits` permits, all or none, in one [`Permit`]. Later callers wait until this
    /// one has them.
    ///
    /// # Errors
    ///
    /// As [`acquire`](Semaphore::acquire), and [`Error::InvalidOption`] for 0 permits, or for more
    /// than there are slots.
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](Semaphore::acquire).
    pub fn acquire_many(
        &self,
        permits: u32,
    ) -> impl Future<Output = Result<Permit<F>, Error>> + use<F> {
        let semaphore = self.clone();
        async move { Permit::new(semaphore.begin(permits)?.acquire().await?) }
    }

    /// Acquires `permits` permits if that many slots are free, without waiting. Returns `None` if
    /// not.
    ///
    /// # Errors
    ///
    /// As [`try_acquire`](Semaphore::try_acquire) and [`acquire_many`](Semaphore::acquire_many).
    ///
    /// # Cancel safety
    ///
    /// As [`try_acquire`](Semaphore::try_acquire).
    pub fn try_acquire_many(
        &self,
        permits: u32,
    ) -> impl Future<Output = Result<Option<Permit<F>>, Error>> + use<F> {
        let semaphore = self.clone();
        async move {
            match semaphore.begin(permits)?.try_acquire().await {
                Ok(held) => Permit::new(held).map(Some),
                Err(Error::Taken { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        }
    }
}

/// # Counting permits
impl<F: MaybeFence> Semaphore<F> {
    /// Returns how many permits are taken, by all clients together. It does not take one itself.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let redsync = redsync::Redsync::connect(["memory:"]).await?;
    /// let semaphore = redsync.semaphore("lock:render", 3);
    /// let _permit = semaphore.acquire_many(2).await?;
    /// assert_eq!(semaphore.taken_permits().await?, 2);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The count is a snapshot, for dashboards and logs. To decide whether work may start, call
    /// [`acquire_now`](Semaphore::acquire_now) instead.
    ///
    /// A slot counts if one caller holds it on a majority of the nodes. That includes a crashed
    /// holder until its expiry, and a caller of [`acquire_many`](Semaphore::acquire_many) that
    /// waits for further slots. If other callers use the semaphore with another number of slots,
    /// their slots are counted.
    ///
    /// This costs each node two requests. Behind a proxy, on your own connections, and in the first calls on a
    /// connection, it may cost one more for each slot. [`Redsync::inspect_semaphore`] shows the holders.
    ///
    /// # Errors
    ///
    /// * [`Error::NoQuorum`] if too few nodes answer.
    /// * [`Error::InvalidOption`] for an invalid name, option or number of slots.
    /// * [`Error::Runtime`] outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. Nothing changes on the nodes.
    pub async fn taken_permits(&self) -> Result<u32, Error> {
        let name = self.mutex.settings_without_lease()?.name;
        self.mutex
            .redsync
            .count_taken_slots(&name, Slots::new(self.slots)?)
            .await
    }
}

/// # Fencing
impl Semaphore {
    /// Adds a [`Fence`] to each slot of a permit; see [`Mutex::fenced`].
    ///
    /// **A fencing token orders the holders of one slot only.** The fencing tokens of two slots say
    /// nothing about each other. So a resource must compare them for each slot, by the pair of
    /// [slot](Permit::slot) and fencing token. It can then reject a late write of a former holder
    /// of that slot.
    pub fn fenced(self) -> Semaphore<Fence> {
        Semaphore {
            mutex: self.mutex.fenced(),
            slots: self.slots,
            caller: self.caller,
        }
    }
}

option_methods!([F] Semaphore<F>, mutex.options);

/// # All options at once
impl<F: MaybeFence> Semaphore<F> {
    /// Replaces all options of the semaphore with `options`.
    #[must_use]
    pub fn with(self, options: LockOptions) -> Self {
        Self {
            mutex: self.mutex.with(options),
            ..self
        }
    }
}

impl<F: MaybeFence> Semaphore<F> {
    /// Returns a copy whose caller is this thread, and not the task that acquires for it.
    #[cfg(feature = "blocking")]
    pub(crate) fn for_this_thread(&self) -> Self {
        Self {
            caller: Some(Caller::this_thread()),
            ..self.clone()
        }
    }

    fn begin(&self, permits: u32) -> Result<PermitAcquisition, Error> {
        PermitAcquisition::begin(&self.mutex, self.caller, self.slots, permits)
    }
}

/// One or more slots of a [`Semaphore`], held by one caller. It renews itself until it is dropped.
///
/// If it is lost, another caller may have the slot. [`guards`](Permit::guards) shows when that
/// happens, and [`run`](Permit::run) stops the work in time.
#[derive(Debug)]
#[must_use = "a permit that is dropped ends; bind it with `let _permit =`, \
              because `let _ =` drops it at once"]
pub struct Permit<F = ()> {
    /// One for each slot, sorted by slot number. Never empty.
    guards: Guards<F>,
}

impl<F: MaybeFence> Permit<F> {
    fn new(held: Guards) -> Result<Self, Error> {
        Ok(Self {
            guards: held.fenced()?,
        })
    }
}

/// # Working and releasing
impl<F> Permit<F> {
    /// Runs `work` while the permit is valid, and drops it when the permit is lost; see
    /// [`Guards::run`].
    ///
    /// Tasks, threads and child processes that the work starts do not stop with it; see
    /// [what runs under the lock](crate::Mutex#what-runs-under-the-lock).
    ///
    /// # Errors
    ///
    /// [`Lost`] if the permit is lost before `work` completes.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`. The permit stays valid.
    pub async fn run<W: Future>(&self, work: W) -> Result<W::Output, Lost> {
        self.guards.run(pinned!(work)).await
    }

    /// Releases the permit. The next caller gets its slots.
    ///
    /// # Errors
    ///
    /// As [`Guards::unlock`].
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any point. The release goes on in the background.
    pub async fn release(self) -> Result<(), Error> {
        self.guards.unlock().await
    }
}

/// # Slots
impl<F> Permit<F> {
    /// Returns the slot's number, from 0 to one less than the number of slots. No other valid
    /// permit holds it. If this permit holds several slots, this is the lowest.
    pub fn slot(&self) -> u32 {
        self.slots().next().unwrap_or_default()
    }

    /// Returns the numbers of all slots that this permit holds, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = u32> {
        self.guards
            .iter()
            .filter_map(|guard| guard.name().slot_number())
    }
}

/// # Fencing
impl Permit<Fence> {
    /// Returns each slot's number and fencing token, as `(slot, fence)`. A fencing token orders the
    /// holders of **that slot only**; see [`Semaphore::fenced`].
    pub fn fences(&self) -> impl Iterator<Item = (u32, Fence)> {
        let fence = |guard: &Guard<Fence>| Some((guard.name().slot_number()?, guard.fence()));
        self.guards.iter().filter_map(fence)
    }
}

/// # The locks of the slots
impl<F> Permit<F> {
    /// Returns the locks behind the permit, one for each slot. They show when the permit [is
    /// lost](Guards::lost), and how long it [lasts](Guards::remaining).
    pub const fn guards(&self) -> &Guards<F> {
        &self.guards
    }

    /// Converts the permit into the locks behind it, for code that takes any [`Guards`].
    pub fn into_guards(self) -> Guards<F> {
        self.guards
    }
}
