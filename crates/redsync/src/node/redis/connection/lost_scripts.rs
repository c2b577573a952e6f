//! Loads a script once for all calls that find it missing together.
//!
//! If a server lacks a script, each call of it that is in flight gets `NOSCRIPT`. On a busy connection, the first
//! of them sends `SCRIPT LOAD`. A server runs a connection's requests in order, so they all follow that with the
//! hash, without a wait. The load belongs to no call, so it does not matter if the first one is cancelled.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use super::open::Connection;
use crate::node::redis::dialect::scripts::LeaseScript;
use crate::sync::Mutex;

impl Connection {
    /// Makes sure that the source of `script` precedes the next request, for a call that has got `NOSCRIPT`.
    /// `before` is the count from before that call was sent. Returns false if the call must send the source itself.
    pub(crate) fn share_source(&self, script: &'static LeaseScript, before: Misses) -> bool {
        let lost = &self.capabilities.lost_scripts;
        // Otherwise another server has answered the call, as after a cluster's redirection.
        let has_missed_here = lost.misses() > before;
        if !has_missed_here || !lost.may_load.load(Relaxed) {
            return false;
        }

        // The lock is held while the load is sent, so that no call on another thread overtakes it.
        let mut loads = lost.loads.lock();
        // A load from before the call is of no use, because the server has lost that source.
        if loads
            .iter()
            .any(|load| load.is_of(script) && load.after > before)
        {
            return true;
        }
        // Among few callers, a call by source is cheaper than a load and a call.
        if !self.wire.is_busy() {
            return false;
        }

        let reply = self.wire.send(&self.capabilities.ledger.load(script));
        loads.retain(|load| !load.is_of(script));
        loads.push(Load {
            script,
            after: lost.misses(),
        });
        // If the load fails, the calls behind it get NOSCRIPT again.
        drop(reply);
        true
    }
}

/// What one connection knows of the scripts that its server has lacked.
#[derive(Debug, Default)]
pub(crate) struct LostScripts {
    may_load: AtomicBool,
    misses: AtomicU32,
    /// The latest load of each script.
    loads: Mutex<Vec<Load>>,
}

impl LostScripts {
    /// `may_load` is true if `SCRIPT LOAD` is known to work.
    pub(super) fn new(may_load: bool) -> Self {
        Self {
            may_load: AtomicBool::new(may_load),
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn misses(&self) -> Misses {
        Misses(self.misses.load(Relaxed))
    }

    pub(super) fn record_miss(&self) {
        self.misses.fetch_add(1, Relaxed);
    }

    /// Records that a call has got `NOSCRIPT` behind a load, as if a proxy passed that to only one of its servers.
    /// From now on, each call sends the source itself, so that no further one loses a round trip.
    pub(crate) fn record_useless_load(&self) {
        self.may_load.store(false, Relaxed);
    }
}

/// How many calls had got `NOSCRIPT` on a connection at some moment. It orders calls and loads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Misses(u32);

#[derive(Debug)]
struct Load {
    script: &'static LeaseScript,
    after: Misses,
}

impl Load {
    fn is_of(&self, script: &LeaseScript) -> bool {
        std::ptr::eq(self.script, script)
    }
}
