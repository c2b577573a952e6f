//! Distinguishes the command's daemons from its work, by scanning for orphans periodically.
//!
//! A *daemon* is an orphan in another session, such as an ssh agent or a service that a script has
//! started. Nobody waits for it, so after Ctrl-C, a hang-up or a crash it runs on without the lock.
//!
//! SAFETY RULE (protocol §11): a process that a signal has made an orphan is still work. redsync
//! learns of the signal only afterwards, so an orphan counts as a daemon only from the scan after
//! the one that found it, and the scans end with the first signal.

use std::cell::RefCell;
use std::convert::Infallible;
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
    /// The orphans that the last scan found.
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
    pub(crate) async fn scan(&mut self) -> Infallible {
        while let Some(next) = self.next_scan {
            SystemClock.sleep_until(next).await;

            // Only the orphans from the previous scan become daemons.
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

    /// Counts all processes as work from now on.
    pub(crate) fn count_as_work(&mut self) {
        self.stop_scanning();
        self.daemons.take();
    }
}

/// The time from the scan that finds an orphan to the next one. Together with [`LONGEST_TICK`], it
/// makes the one second that the manual states.
const RESCAN_DELAY: Duration = Duration::from_millis(350);
