//! Reaps orphans: children that redsync did not start, so that they do not remain as zombies.
//!
//! redsync inherits orphans as the first process of a container, as a subreaper (`tree`), or from a
//! shell that started it with `exec`. After each SIGCHLD, it reaps all zombies among its children,
//! except the command.

use std::cell::Cell;
use std::future::pending;

use rustix::process::{Pid, WaitId, WaitIdOptions, WaitOptions, waitid, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use crate::process::process_table::Process;
use crate::sys;

/// Reaps the children that no other part of redsync waits for.
#[derive(Default)]
pub(crate) struct Reaper {
    /// The command. `child` reaps it.
    command: Cell<Option<Pid>>,
    /// A child that got SIGKILL, until it is reaped.
    killed: Cell<Option<Pid>>,
}

impl Reaper {
    /// Leaves the command to `child`. Call this directly after its start, before any await.
    pub(crate) fn exclude(&self, command: Pid) {
        self.command.set(Some(command));
    }

    /// Makes redsync wait for a child that got SIGKILL, because the first process of a container
    /// may never reap it.
    pub(crate) fn reap_before_exit(&self, killed: Pid) {
        self.killed.set(Some(killed));
    }

    /// Reaps every child that ends, except the command. Cancel safe.
    pub(crate) async fn reap(&self) -> ! {
        if let Ok(mut changes) = signal(SignalKind::child()) {
            loop {
                self.reap_ended();
                changes.recv().await;
            }
        }
        // Without the signal, redsync does not know when to reap. The command still runs.
        pending().await
    }

    fn reap_ended(&self) {
        let is_dying =
            |killed: &Pid| matches!(waitpid(Some(*killed), WaitOptions::NOHANG), Ok(None));
        self.killed.set(self.killed.get().filter(is_dying));

        // Skips the scan if the command itself has ended: `child` reaps it, and redsync ends soon.
        let is_command = |child| has_ended(WaitId::Pid(child));
        if !has_ended(WaitId::All) || self.command.get().is_some_and(is_command) {
            return;
        }
        if !sys::shows_any_process() {
            return self.reap_unseen();
        }

        let is_orphan =
            |child: &Process| child.is_zombie() && self.command.get() != Some(child.pid);
        for child in Process::own_children().into_iter().filter(is_orphan) {
            let _ = waitpid(Some(child.pid), WaitOptions::NOHANG);
        }
    }

    /// Reaps children without /proc. waitid(2) returns one ended child, and the same one until it
    /// is reaped. If that is the command, the other children wait until `child` has reaped it.
    fn reap_unseen(&self) {
        while let Some(child) =
            sys::ended_child().filter(|child| self.command.get() != Some(*child))
        {
            if !matches!(waitpid(Some(child), WaitOptions::NOHANG), Ok(Some(_))) {
                return;
            }
        }
    }
}

impl Drop for Reaper {
    fn drop(&mut self) {
        if let Some(killed) = self.killed.get() {
            let _ = waitpid(Some(killed), WaitOptions::empty());
        }
    }
}

/// Returns true if the child has ended. Does not reap it.
fn has_ended(child: WaitId<'_>) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    matches!(waitid(child, options), Ok(Some(_)))
}
