//! What is checked: how many nodes and clients there are, what they do, and what goes wrong.

/// One bounded world.
#[derive(Clone, Debug)]
pub(crate) struct Configuration {
    pub(crate) name: &'static str,
    pub(crate) words: &'static str,
    pub(crate) nodes: u8,
    pub(crate) clients: Vec<Role>,
    /// How long a lease lasts, and how long the world does, in ticks.
    pub(crate) expiry: u8,
    pub(crate) ticks: u8,
    /// By how many ticks a node with a fast clock shortens a lease.
    pub(crate) hurry: u8,
    pub(crate) is_fenced: bool,
    /// True if clients ask the node before they believe a push.
    pub(crate) confirms: bool,
    /// True if a release first deletes the lease alone, and hands it over by a second request.
    pub(crate) releases_in_two_steps: bool,
    pub(crate) faults: Faults,
    /// What has happened before the search begins.
    pub(crate) prelude: Vec<Action>,
    pub(crate) search: Search,
    /// True if the search takes some seconds at most.
    pub(crate) is_quick: bool,
    /// The names of the reachability properties that this deployment must satisfy.
    pub(crate) sights: &'static [&'static str],
}

/// What one client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Role {
    /// How many tokens it may draw.
    pub(crate) attempts: u8,
    /// True if it waits in the queue, false if it only tries.
    pub(crate) waits: bool,
    /// True if it is a reader, which shares the lock with other readers.
    pub(crate) shares: bool,
    /// True if it asks for leases before it asks for places.
    pub(crate) asks_first: bool,
    /// True if it may release the lock.
    pub(crate) releases: bool,
    /// True if it may give up waiting.
    pub(crate) cancels: bool,
    /// True if it retakes leases that a node has lost.
    pub(crate) repairs: bool,
    /// True if it then enters the queue of a node where another token has the lease.
    pub(crate) regains: bool,
    pub(crate) extensions: u8,
    pub(crate) yields: u8,
    /// By how many ticks its wall clock is ahead.
    pub(crate) offset: i8,
}

/// How often something may go wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Faults {
    /// How many requests, answers and pushes may be slow: out of order, or on their way for longer
    /// than a tick. Also how often a client may be too slow to renew its queue entrys.
    pub(crate) delays: u8,
    pub(crate) breaks: u8,
    pub(crate) crashes: u8,
    /// Restarts that keep a node's data, and restarts that lose it.
    pub(crate) restarts: u8,
    pub(crate) wipes: u8,
    /// How many grants another program may forge.
    pub(crate) forgeries: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    Exhaustive,
    /// Everything that takes at most so many steps.
    Depth(usize),
    /// Random runs, until so many states were seen.
    Random {
        states: usize,
    },
}

/// What can happen. Clients, nodes and messages have numbers, from zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    /// A tick passes.
    Tick,
    /// A client begins a call, or tries again.
    Begin(u8),
    /// A node applies a client's next request, and the client receives the answer at once.
    Apply(u8, u8),
    /// The same, but the answer is slow.
    ApplyUnheard(u8, u8),
    /// A node applies a stray request.
    ApplyStray(u8, u8, u8),
    /// A client receives a node's slow answer.
    Hear(u8, u8, u8),
    /// A client receives a push.
    HearPush(u8),
    /// A client renews its queue entrys.
    Renew(u8),
    /// A client yields the leases of a minority.
    Yield(u8),
    /// A client extends its leases.
    Extend(u8),
    /// A client releases the lock, or gives up waiting.
    Release(u8),
    /// The connection between a client and a node breaks.
    Break(u8, u8),
    /// Another program pushes a grant to a client in a node's name.
    Forge(u8, u8),
    Crash(u8),
    /// A node restarts, with its data if true.
    Restart(u8, bool),
}

impl Role {
    /// A client that asks all nodes once.
    pub(crate) const fn tries() -> Self {
        Self {
            attempts: 1,
            waits: false,
            shares: false,
            asks_first: true,
            releases: true,
            cancels: false,
            repairs: false,
            regains: false,
            extensions: 0,
            yields: 0,
            offset: 0,
        }
    }

    /// A client that waits in the queue.
    pub(crate) const fn waits() -> Self {
        Self {
            waits: true,
            asks_first: false,
            yields: 1,
            ..Self::tries()
        }
    }
}
