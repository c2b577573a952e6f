//! Identifies the task or thread that calls redsync. Each guard records its caller, so redsync can
//! detect a caller that waits for a lock that it holds itself.

use std::hash::{Hash, Hasher};
use std::thread;

use tokio::task;

/// The task or thread that acquired a guard. Each guard has one, so it takes only eight bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Caller(u64);

impl Caller {
    /// No caller.
    pub(crate) const NONE: Self = Self(0);

    /// Returns the current task, or this thread outside of a task.
    pub(crate) fn current() -> Self {
        task::try_id().map_or_else(Self::this_thread, |task| Self(id_number(&task) << 1))
    }

    /// Returns the thread that is blocked on this task in the blocking interface, or else the
    /// [current](Self::current) caller.
    pub(crate) fn waiting() -> Self {
        BLOCKED
            .try_with(|thread| *thread)
            .unwrap_or_else(|_| Self::current())
    }

    /// Runs `future` for this caller, which is blocked meanwhile.
    #[cfg(feature = "blocking")]
    pub(crate) fn blocked_on<W: Future>(self, future: W) -> impl Future<Output = W::Output> {
        BLOCKED.scope(self, future)
    }

    /// Returns this thread, which waits for a future or for a blocking call.
    pub(crate) fn this_thread() -> Self {
        Self(id_number(&thread::current().id()) << 1 | 1)
    }
}

tokio::task_local! {
    /// The thread for which a task of the blocking interface works.
    static BLOCKED: Caller;
}

/// Extracts the number from the id of a task or thread. The ids expose it only through `Hash`.
fn id_number(id: &impl Hash) -> u64 {
    let mut hasher = IdHasher(0);
    id.hash(&mut hasher);
    hasher.finish()
}

/// A hasher whose result is the number that was written to it.
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(self.0 << 8 | u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tasks_and_threads_differ() {
        let task = || async { tokio::spawn(async { Caller::current() }).await.unwrap() };
        let thread = || thread::spawn(Caller::current).join().unwrap();
        let all = [
            Caller::NONE,
            Caller::current(),
            task().await,
            task().await,
            thread(),
            thread(),
        ];
        for (number, caller) in all.iter().enumerate() {
            assert!(!all[..number].contains(caller), "{all:?}");
        }
        assert_eq!(Caller::current(), Caller::this_thread());
    }
}
