//! Distinguishes the command's daemons from its *work*: the processes that must end before redsync
//! releases the lock after a signal.
//!
//! An *orphan* is a process whose parent has ended. It is *detached* if it has also left redsync's
//! session. Periodic scans find detached orphans, and each becomes a *daemon* one scan later.
//! Examples are an ssh agent, or a service that a script has started. Nobody waits for a daemon, so
//! after Ctrl-C, a hang-up or a crash it runs on without the lock.
//!
//! SAFETY RULE (protocol §11): redsync must still wait for a process whose parent a signal has
//! ended. Suppose that Ctrl-C ends a script whose worker runs in another session, and a scan finds
//! the worker before redsync learns of the signal. If the worker became a daemon at once, redsync
//! would release the lock while it runs. The delay of one scan gives redsync time to learn of the
//! signal, and the first signal ends the scans.

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use redsync::clock::{Clock, Instant, SystemClock};

use crate::process::process_table::Identity;
use crate::process::run_lock::{LONGEST_TICK, next_tick};
use crate::process::tree::Tree;

/// Keeps the list of a command's daemons.
pub(crate) struct Daemons {
    tree: Tree,
    daemons: Rc<RefCell<Vec<Identity>>>,
    /// The detached orphans that the last scan found. The next scan makes them daemons.
    detached: Vec<Identity>,
    next_scan: Option<Instant>,
}

impl Daemons {
    pub(crate) fn new(tree: Tree) -> Self {
        let next_scan = Some(next_tick(LONGEST_TICK));
        Self {
            tree,
            daemons: Rc::default(),
            detached: Vec::new(),
            next_scan,
        }
    }

    /// Returns the tree without its daemons. It follows later changes to the list.
    pub(crate) fn work(&self) -> Tree {
        self.tree.without(Rc::clone(&self.daemons))
    }

    /// Scans for daemons until [`stop_scanning`](Self::stop_scanning). Cancel safe.
    pub(crate) async fn scan(&mut self) -> ! {
        while let Some(next) = self.next_scan {
            SystemClock.sleep_until(next).await;

            // Only the detached orphans from the previous scan become daemons.
            let previous = std::mem::replace(&mut self.detached, self.tree.detached());
            self.daemons.replace(previous);

            let has_new = self
                .detached
                .iter()
                .any(|process| !self.daemons.borrow().contains(process));
            self.next_scan = Some(if has_new {
                SystemClock.now() + RESCAN_DELAY
            } else {
                next_tick(LONGEST_TICK)
            });
        }
        pending().await
    }

    /// Ends the scans. No process becomes a daemon after this.
    pub(crate) const fn stop_scanning(&mut self) {
        self.next_scan = None;
    }

    /// Counts all processes as work from now on, including those that were daemons.
    pub(crate) fn count_as_work(&mut self) {
        self.stop_scanning();
        self.daemons.take();
    }
}

/// The time from the scan that finds a new detached orphan to the scan that makes it a daemon.
/// Finding it takes up to [`LONGEST_TICK`] (650 ms), so it is a daemon within one second, as the
/// manual states.
const RESCAN_DELAY: Duration = Duration::from_millis(350);
