//! Tells the command's daemons from its work.
//!
//! A *daemon* is an orphan in another session, such as an ssh agent or a service that a script has started.
//! Nobody waits for it, so after Ctrl-C, a hang-up or a crash it runs on without the lock.
//!
//! SAFETY RULE (protocol §11): a process that a signal has made an orphan is still work. redsync learns of
//! the signal only afterwards, so an orphan counts from the look after the one that found it, and the looks
//! end with the first signal.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::process::process_table::Identity;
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
        let next_look = Some(Instant::now() + LOOK_INTERVAL);
        Self { tree, daemons: Rc::default(), detached: Vec::new(), next_look }
    }

    /// The tree without its daemons. It follows later changes of the list.
    pub(crate) fn work(&self) -> Tree {
        self.tree.without(Rc::clone(&self.daemons))
    }

    /// Looks for daemons until [`stop_looking`](Self::stop_looking). Cancel safe.
    pub(crate) async fn look(&mut self) -> Infallible {
        while let Some(next) = self.next_look {
            sleep_until(next).await;
            self.daemons.replace(std::mem::replace(&mut self.detached, self.tree.detached()));
            self.next_look = Some(Instant::now() + LOOK_INTERVAL);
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

/// An orphan becomes a daemon after one or two of these. The manual states "a second".
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
