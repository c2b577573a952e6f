//! The dimensions of the matrix, and which of their combinations exist.

use std::fmt;

use redsync_simulation::Random;

/// One combination. Its name looks like `LockAll/Tries/MaxHold/3/Crash`.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub(crate) kind: Kind,
    pub(crate) wait_mode: WaitMode,
    pub(crate) option: LockOption,
    pub(crate) nodes: usize,
    pub(crate) event: Event,
}

/// Declares an enum, with the list of its values.
macro_rules! dimension {
    ($(#[$doc:meta])* $name:ident { $($(#[$value_doc:meta])* $value:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name { $($(#[$value_doc])* $value,)* }

        impl $name {
            const ALL: &[Self] = &[$(Self::$value,)*];
        }
    };
}

dimension! {
    /// The kind of lock that the waiters request.
    Kind {
        Mutex,
        Fenced,
        /// Readers behind a writer.
        Reader,
        /// Writers behind a reader.
        Writer,
        LockAll,
        /// A semaphore. An extra client holds all of its slots but one.
        Slots1,
        Slots3,
        Slots16,
        /// `acquire_many`.
        Many,
        Election,
        Once,
        /// A re-entrant mutex, whose work is a nested call.
        Reentrant,
    }
}

dimension! {
    /// How the waiters wait.
    WaitMode {
        Forever,
        Limit,
        Barging,
        /// `lock_unless`, with a timer.
        Unless,
        Tries,
        PollLimit,
        PollForever,
        /// `Wait::tries(1)`.
        OneTry,
        /// `try_lock` and the like.
        Try,
    }
}

dimension! {
    /// The option of all callers.
    LockOption {
        Plain,
        NoRenew,
        MaxHold,
        AtLeast,
        /// A minimum hold above the expiry.
        AtLeastLong,
        LockDelay,
        TokenFn,
        LongExpiry,
        Prefix,
        Confirm,
        NoFailFast,
    }
}

dimension! {
    /// What happens once the waiters have arrived.
    Event {
        Release,
        /// All work takes longer than the expiry.
        Overrun,
        /// The holder's future is dropped.
        Cancel,
        /// The holder is cut off from the nodes.
        Crash,
        Forced,
        /// Each part of what the waiters want has its own holder, and they release in turn.
        OneByOne,
        OneByOneSlowly,
        /// All callers run in one `join!`.
        Joined,
        WaiterCancelled,
        /// The first waiter is cancelled just when the holder releases.
        CancelledAtTurn,
        WaiterCrash,
        /// The first waiter is not polled for a while, and its turn comes meanwhile.
        PolledLate,
        /// The first waiter's client shuts down.
        Shutdown,
        ShutdownInOutage,
        /// One of three nodes is down.
        Minority,
        /// One of three nodes is slow, from the start.
        SlowNode,
        /// One node restarts without its data.
        Restart,
        /// A majority is down for less than half of the expiry.
        Outage,
        OutageAtCall,
        OutageAtRelease,
        /// A majority is down for longer than the expiry.
        LongOutage,
    }
}

/// How many locks or permits the kinds `LockAll` and `Many` find taken. One more is free.
pub(crate) const PARTS: u32 = 7;

impl Case {
    /// Returns about one case in `every`, chosen by `seed`.
    pub fn sample(every: u32, seed: u64) -> Vec<Self> {
        let mut cases = Vec::new();
        for &kind in Kind::ALL {
            for &wait_mode in WaitMode::ALL {
                for &option in LockOption::ALL {
                    for nodes in [1, 3] {
                        let case = |&event| Self {
                            kind,
                            wait_mode,
                            option,
                            nodes,
                            event,
                        };
                        cases.extend(Event::ALL.iter().map(case));
                    }
                }
            }
        }

        let mut random = Random(seed);
        cases.retain(|case| case.exists() && random.index(every as usize) == 0);
        cases
    }

    /// Returns true if `words`, such as `Crash` or `MaxHold/3`, are a part of the case's name.
    pub fn has(self, words: &str) -> bool {
        format!("/{self}/").contains(&format!("/{words}/"))
    }

    fn exists(self) -> bool {
        let has_method = match self.wait_mode {
            WaitMode::Unless => matches!(
                self.kind,
                Kind::Mutex | Kind::Fenced | Kind::Reader | Kind::Writer
            ),
            WaitMode::Try => !matches!(self.kind, Kind::Election | Kind::Once),
            _ => true,
        };
        let can_happen = match self.event {
            Event::Release => true,
            _ if self.slots().is_some() && self.polls() => false,
            Event::Minority | Event::SlowNode => self.nodes > 1,
            Event::OneByOne | Event::OneByOneSlowly => {
                matches!(self.kind, Kind::Writer | Kind::LockAll | Kind::Many)
            }
            Event::WaiterCancelled
            | Event::CancelledAtTurn
            | Event::WaiterCrash
            | Event::PolledLate => !self.only_tries(),
            _ => true,
        };
        has_method && can_happen
    }

    /// Returns the size of the semaphore, if this is one.
    pub(crate) const fn slots(self) -> Option<u32> {
        match self.kind {
            Kind::Slots1 => Some(1),
            Kind::Slots3 => Some(3),
            Kind::Slots16 => Some(16),
            Kind::Many => Some(PARTS + 1),
            _ => None,
        }
    }

    /// Returns true if a call takes several leases, one after the other.
    pub(crate) fn takes_several_leases(self) -> bool {
        self.kind == Kind::LockAll || self.slots().is_some()
    }

    pub(crate) const fn polls(self) -> bool {
        matches!(
            self.wait_mode,
            WaitMode::Tries | WaitMode::PollLimit | WaitMode::PollForever
        )
    }

    pub(crate) const fn only_tries(self) -> bool {
        matches!(self.wait_mode, WaitMode::OneTry | WaitMode::Try)
    }

    pub(crate) const fn has_several_holders(self) -> bool {
        matches!(self.event, Event::OneByOne | Event::OneByOneSlowly)
    }

    pub(crate) const fn has_shutdown(self) -> bool {
        matches!(self.event, Event::Shutdown | Event::ShutdownInOutage)
    }

    /// Returns true if the only node forgets all leases.
    pub(crate) fn loses_all_data(self) -> bool {
        self.event == Event::Restart && self.nodes == 1
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            kind,
            wait_mode,
            option,
            nodes,
            event,
        } = self;
        write!(f, "{kind:?}/{wait_mode:?}/{option:?}/{nodes}/{event:?}")
    }
}
