//! The exceptions to the promises. Each quotes the page that states it, and a test finds that quote.

use crate::cell::{Cell, Event, Kind, LockOption, Way};

pub(crate) struct Exception {
    #[cfg(test)]
    pub(crate) source: redsync_simulation::rules::Quote,
    cells: fn(Cell) -> bool,
}

impl Exception {
    pub(crate) fn applies_to(&self, cell: Cell) -> bool {
        (self.cells)(cell)
    }
}

macro_rules! exceptions {
    ($($name:ident: $page:literal, $quote:literal, $cells:expr;)*) => {
        $(pub(crate) const $name: Exception = Exception {
            #[cfg(test)]
            source: redsync_simulation::rules::Quote { page: $page, words: $quote },
            cells: $cells,
        };)*

        #[cfg(test)]
        pub(crate) const ALL: &[Exception] = &[$($name),*];
    };
}

exceptions! {
    FORCING_ADMITS_A_RIVAL: "crates/redsync/src/admin/force.rs",
        "two clients may work at once",
        |cell| cell.event == Event::Forced;
    FORCING_GOES_UNNOTICED: "crates/redsync/src/admin/force.rs",
        "A holder notices nothing if it does not renew its lock, or if it is so near",
        |cell| matches!(cell.option, LockOption::NoRenew | LockOption::MaxHold);
    JOBS_HAVE_NO_MINIMUM_HOLD: "crates/redsync/src/primitives/once.rs",
        "does nothing here",
        |cell| cell.kind == Kind::Once;
    UNLOCK_GIVES_UP_IN_AN_OUTAGE: "crates/redsync/src/lock/guard.rs",
        "The lock ends when they return, or when it expires.",
        |_| true;
    CRASHES_DELAY_OTHERS: "docs/safety.md",
        "A crashed holder or a frozen waiter delays other callers by one",
        |cell| cell.event == Event::PolledLate || cell.event == Event::WaiterCrash && cell.collects();
    IGNORED_CALLS_KEEP_THEIR_LOCKS: "crates/redsync/src/primitives/lock_all.rs",
        "the locks that it has so far lapse within two expiries",
        |cell| cell.event == Event::PolledLate && cell.collects();
    LOCKS_PAUSE_AFTER_A_RESTART: "docs/library.md",
        "A server that has just started may have forgotten a lock, so redsync waits",
        Cell::loses_all_data;
    RESTARTS_LEAVE_JOBS_IN_DOUBT: "docs/scheduled-jobs.md",
        "redsync then cannot tell whether the job has run",
        |cell| cell.kind == Kind::Once && cell.loses_all_data();
    CALLS_WAIT_FOR_ALL_NODES: "crates/redsync/src/options.rs",
        "If off, a call waits for every node, up to its timeout.",
        |cell| cell.option == LockOption::NoFailFast && cell.event == Event::SlowNode;
    SPLIT_VOTES_NEED_THE_SLOW_NODE: "docs/safety.md",
        "may need a slow node's reply",
        |cell| cell.way == Way::Barging && cell.event == Event::SlowNode;
    SEMAPHORES_DO_NOT_POLL: "crates/redsync/src/primitives/semaphore.rs",
        "a semaphore does not support polling",
        |cell| cell.slots().is_some() && cell.polls();
    LEAD_OUTLASTS_AN_OUTAGE: "crates/redsync/src/primitives/election.rs",
        "An outage of the nodes does not end the call",
        |cell| cell.kind == Kind::Election;
    EACH_NAME_HAS_ITS_TRIES: "crates/redsync/src/wait.rs",
        "each name has this many tries of its own",
        |cell| cell.kind == Kind::LockAll && cell.way == Way::Tries;
    OUTAGES_COUNT_TWICE: "crates/redsync/src/wait.rs",
        "`lock_all` and a semaphore may take two expiries",
        Cell::collects;
    GUARDS_BLOCK_THEIR_TASK: "crates/redsync/src/primitives/lock_all.rs",
        "beside a guard that the task keeps, the call fails at once",
        |cell| cell.kind == Kind::LockAll && cell.event == Event::Joined;
    SIBLINGS_BLOCK_FOR_AN_EXPIRY: "crates/redsync/src/primitives/lock_all.rs",
        "if one such holder blocks it for a whole expiry",
        |cell| cell.kind == Kind::LockAll && cell.event == Event::Joined;
    IGNORED_CALLS_LOSE_THEIR_TURN: "docs/safety.md",
        "A call that is not polled for over half an expiry may lose its turn.",
        |cell| cell.event == Event::PolledLate;
    CLOSE_ARRIVALS_HAVE_NO_ORDER: "docs/safety.md",
        "each needs two round trips to join the queue",
        |cell| CALLS_WAIT_FOR_ALL_NODES.applies_to(cell);
    POLLING_HAS_NO_ORDER: "crates/redsync/src/wait.rs",
        "A polling caller does not enter the queue.",
        |cell| cell.polls() || cell.only_tries();
    BARGING_HAS_NO_ORDER: "docs/safety.md",
        "there is no order",
        |cell| cell.way == Way::Barging;
    FREE_LOCKS_HAVE_NO_ORDER: "docs/safety.md",
        "A new caller can jump the queue if the lock is briefly free.",
        |cell| cell.event == Event::LongOutage || cell.loses_all_data();
    OUTAGES_REORDER_COLLECTING_CALLS: "docs/safety.md",
        "callers of a semaphore or of `lock_all` may lose their order",
        Cell::collects;
    DEAD_WAITERS_LINGER: "docs/internals/protocol.md",
        "Their entries stay until a hand-over or the end of the queue's TTL",
        |cell| cell.way == Way::Barging || matches!(cell.option, LockOption::AtLeast | LockOption::AtLeastLong);
}
