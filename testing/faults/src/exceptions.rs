//! The exceptions to the promises. Each quotes the page that states it, and `scripts/check-quotes` finds that quote.

/// An exception. A promise passes it the condition under which it applies.
pub(crate) struct Exception;

impl Exception {
    pub(crate) const fn applies_if(&self, condition: bool) -> bool {
        condition
    }
}

macro_rules! exceptions {
    ($($name:ident: $page:literal, $words:literal;)*) => {
        $(pub(crate) const $name: Exception = Exception;)*
    };
}

exceptions! {
    KEYS_DISAPPEAR_UNNOTICED: "docs/internals/conditions.md", "A key can be deleted.";
    LONG_LEASES_OUTLAST_THE_RESTART_GUARD: "crates/redsync/src/lock/guard.rs",
        "does not cover a longer lease on a node that restarts";
    OLDER_REQUESTS_ARRIVE_LATE: "crates/redsync/src/lock/guard.rs",
        "If an older request with a shorter expiry is unanswered";
    FENCES_NEED_RIGHT_CLOCKS: "docs/internals/conditions.md", "The first new fencing tokens can be too low if a clock is wrong";
    CALLS_IN_FLIGHT_HAVE_OLD_FENCES: "docs/internals/conditions.md", "a call that was acquiring the lock when the data was lost";
    HOLDS_NEED_THE_NODES: "crates/redsync/src/options.rs", "If the nodes cannot be reached";
    OLDER_REQUESTS_CUT_HOLDS: "crates/redsync/src/options.rs", "or if they apply an older request";
    JOBS_REREAD_THEIR_RECORDS: "crates/redsync/src/jobs/once.rs", "retries that for up to one expiry";
    SOME_WAITERS_GET_NO_OFFERS: "crates/redsync/src/primitives/semaphore.rs", "Waiters are admitted one at a time";
    JOBS_HAVE_NO_MINIMUM_HOLD: "crates/redsync/src/jobs/once.rs", "does nothing here";
    A_BARE_MAJORITY_HAS_NO_RESERVE: "docs/internals/conditions.md", "A contended lock may be granted by a bare majority";
    LEFTOVER_LEASES_EXPIRE_FIRST: "docs/internals/conditions.md", "the holder must first wait for that key to expire";
    LATE_CALLS_GET_LESS_TIME: "crates/redsync/src/lock/mutex.rs", "If the call is polled late, the guard has less time left";
    FIRST_TRIES_OUTLAST_THE_LIMIT: "crates/redsync/src/wait.rs", "There are two exceptions, so that a short wait still gets a free lock";
    IGNORED_CALLS_DELAY_OTHERS: "docs/internals/conditions.md", "a frozen waiter delays other callers by one";
    LATE_GRANTS_END_THE_WAIT: "crates/redsync/src/lock/mutex.rs", "if the nodes are so slow that each lease has expired when its grant arrives";
    OVERLOAD_DELAYS_WAITERS: "docs/internals/conditions.md", "cancelling some callers can delay others that use the same client";
    FAR_COUNTERS_DELAY_A_GRANT: "docs/internals/protocol.md", "Before a jump of more than a second it waits for the other nodes";
    BARGING_HAS_NO_ORDER: "docs/internals/conditions.md", "there is no order";
    CLOSE_ARRIVALS_HAVE_NO_ORDER: "docs/internals/conditions.md", "each needs two round trips to join the queue";
    FREE_LOCKS_HAVE_NO_ORDER: "docs/internals/conditions.md", "A new caller can jump the queue if the lock is briefly free.";
}
