//! Tells the command's daemons from its work.
//!
//! A *daemon* is an orphan in another session, such as an ssh agent or a service that a script has
//! started. Nobody waits for it, so after Ctrl-C, a hang-up or a crash it runs on without the lock.
//!
//! SAFETY RULE (protocol §11): a process that a signal has made an orphan is still work. redsync
//! learns of the signal only afterwards, so an orphan counts from the look after the one that found
//! it, and the looks end with the first signal.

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
    /// What the last look has found.
    detached: Vec<Identity>,
    next_look: Option<Instant>,
}

impl Daemons {
    pub(crate) fn of(tree: Tree) -> Self {
        let next_look = Some(next_tick(LONGEST_TICK));
        Self {
            tree,
            daemons: Rc::default(),
            detached: Vec::new(),
            next_look,
        }
    }

    /// The tree without its daemons. It follows later changes of the list.
    pub(crate) fn work(&self) -> Tree {
        self.tree.without(Rc::clone(&self.daemons))
    }

    /// Looks for daemons until [`stop_looking`](Self::stop_looking). Cancel safe.
    pub(crate) async fn look(&mut self) -> Infallible {
        while let Some(next) = self.next_look {
            SystemClock.sleep_until(next).await;
            self.daemons
                .replace(std::mem::replace(&mut self.detached, self.tree.detached()));
            let has_new = self
                .detached
                .iter()
                .any(|process| !self.daemons.borrow().contains(process));
            self.next_look = Some(if has_new {
                SystemClock.now() + SECOND_LOOK
            } else {
                next_tick(LONGEST_TICK)
            });
        }
        pending().await
    }

    /// Nothing becomes a daemon after this.
    pub(crate) const fn stop_looking(&mut self) {
        self.next_look = None;
    }

    /// From now on, all processes count as work.
    pub(crate) fn count_as_work(&mut self) {
        self.stop_looking();
        self.daemons.take();
    }
}

/// The time from the look that finds an orphan to the next. With a tick, that is the manual's
/// "second".
const SECOND_LOOK: Duration = Duration::from_millis(350);
