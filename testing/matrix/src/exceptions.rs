//! The exceptions to the promises. Each quotes the page that states it, and `scripts/check-quotes` finds that quote.

use crate::case::{Case, Event, Kind, LockOption, WaitMode};

pub(crate) struct Exception {
    cases: fn(Case) -> bool,
}

impl Exception {
    pub(crate) fn applies_to(&self, case: Case) -> bool {
        (self.cases)(case)
    }
}

macro_rules! exceptions {
    ($($name:ident: $page:literal, $quote:literal, $cases:expr;)*) => {
        $(pub(crate) const $name: Exception = Exception { cases: $cases };)*
    };
}

exceptions! {
    FORCING_ADMITS_A_RIVAL: "crates/redsync/src/admin/force.rs",
        "two clients may work at once",
        |case| case.event == Event::Forced;
    FORCING_GOES_UNNOTICED: "crates/redsync/src/admin/force.rs",
        "A holder notices nothing if it does not renew its lock, or if it is so near",
        |case| matches!(case.option, LockOption::NoRenew | LockOption::MaxHold);
    JOBS_HAVE_NO_MINIMUM_HOLD: "crates/redsync/src/jobs/once.rs",
        "does nothing here",
        |case| case.kind == Kind::Once;
    UNLOCK_GIVES_UP_IN_AN_OUTAGE: "crates/redsync/src/lock/guard.rs",
        "The lock ends when they return, or when it expires.",
        |_| true;
    CRASHES_DELAY_OTHERS: "docs/internals/conditions.md",
        "A crashed holder or a frozen waiter delays other callers by one",
        |case| case.event == Event::PolledLate || case.event == Event::WaiterCrash && case.takes_several_leases();
    IGNORED_CALLS_KEEP_THEIR_LOCKS: "crates/redsync/src/primitives/lock_all.rs",
        "the locks that it has so far lapse within two expiries",
        |case| case.event == Event::PolledLate && case.takes_several_leases();
    LOCKS_PAUSE_AFTER_A_RESTART: "docs/how-it-works.md",
        "grants no new lock until the others have expired",
        Case::loses_all_data;
    RESTARTS_LEAVE_JOBS_IN_DOUBT: "docs/reference/scheduled-jobs.md",
        "such a caller knows that the run is",
        |case| case.kind == Kind::Once && case.loses_all_data();
    CALLS_WAIT_FOR_ALL_NODES: "crates/redsync/src/options.rs",
        "If off, a call waits for every node, up to its timeout.",
        |case| case.option == LockOption::NoFailFast && case.event == Event::SlowNode;
    SPLIT_VOTES_NEED_THE_SLOW_NODE: "docs/internals/conditions.md",
        "may need a slow node's reply",
        |case| case.wait_mode == WaitMode::Barging && case.event == Event::SlowNode;
    SEMAPHORES_DO_NOT_POLL: "crates/redsync/src/primitives/semaphore.rs",
        "a semaphore does not support polling",
        |case| case.slots().is_some() && case.polls();
    LEAD_OUTLASTS_AN_OUTAGE: "crates/redsync/src/primitives/election.rs",
        "An outage of the nodes does not end the call",
        |case| case.kind == Kind::Election;
    EACH_NAME_HAS_ITS_TRIES: "crates/redsync/src/wait.rs",
        "each name has this many tries of its own",
        |case| case.kind == Kind::LockAll && case.wait_mode == WaitMode::Tries;
    OUTAGES_COUNT_TWICE: "crates/redsync/src/wait.rs",
        "`lock_all` and a semaphore may take two expiries",
        Case::takes_several_leases;
    GUARDS_BLOCK_THEIR_TASK: "crates/redsync/src/primitives/lock_all.rs",
        "beside a guard that the task keeps, the call fails at once",
        |case| case.kind == Kind::LockAll && case.event == Event::Joined;
    SIBLINGS_BLOCK_FOR_AN_EXPIRY: "crates/redsync/src/primitives/lock_all.rs",
        "if one such holder blocks it for a whole expiry",
        |case| case.kind == Kind::LockAll && case.event == Event::Joined;
    IGNORED_CALLS_LOSE_THEIR_TURN: "docs/internals/conditions.md",
        "A call that is not polled for over half an expiry may lose its turn.",
        |case| case.event == Event::PolledLate;
    CLOSE_ARRIVALS_HAVE_NO_ORDER: "docs/internals/conditions.md",
        "each needs two round trips to join the queue",
        |case| CALLS_WAIT_FOR_ALL_NODES.applies_to(case);
    POLLING_HAS_NO_ORDER: "crates/redsync/src/wait.rs",
        "A polling caller does not enter the queue.",
        |case| case.polls() || case.only_tries();
    BARGING_HAS_NO_ORDER: "docs/internals/conditions.md",
        "there is no order",
        |case| case.wait_mode == WaitMode::Barging;
    FREE_LOCKS_HAVE_NO_ORDER: "docs/internals/conditions.md",
        "A new caller can jump the queue if the lock is briefly free.",
        |case| case.event == Event::LongOutage || case.loses_all_data();
    OUTAGES_REORDER_COLLECTING_CALLS: "docs/internals/conditions.md",
        "callers of a semaphore or of `lock_all` may lose their order",
        Case::takes_several_leases;
    DEAD_WAITERS_LINGER: "docs/internals/protocol.md",
        "Their entries stay until a hand-over or the end of the queue's TTL",
        |case| case.wait_mode == WaitMode::Barging || matches!(case.option, LockOption::AtLeast | LockOption::AtLeastLong);
}
