//! Programs within the command that pass signals on: an inner redsync, and timeout(1).
//!
//! redsync signals only such a program, and not the processes below it. These would otherwise get
//! SIGTERM twice, and the second one could abort their clean-up. Also, only an inner redsync knows
//! whether its command may get SIGCONT.

use std::collections::HashSet;

use rustix::process::Pid;

use crate::process::process_table::Process;
use crate::sys::name_of;

/// Returns `processes` without those to which one of them forwards signals. `redsync` is the name
/// of this program.
pub(crate) fn without_forwarded(
    mut processes: Vec<Process>,
    redsync: Option<&str>,
) -> Vec<Process> {
    let parents: HashSet<Pid> = processes
        .iter()
        .filter_map(|process| process.parent)
        .collect();
    let mut covered = HashSet::new();
    for parent in processes
        .iter()
        .filter(|process| parents.contains(&process.pid))
    {
        let below =
            || Process::below(&processes, |process| process.parent == Some(parent.pid)).into_iter();
        match name_of(parent.pid).as_deref() {
            // timeout(1) signals only its own process group. With `--foreground`, it has none.
            Some("timeout" | "gtimeout") => {
                covered.extend(
                    below()
                        .filter(|process| process.group == Some(parent.pid))
                        .map(|process| process.pid),
                );
            }
            name @ Some(_) if name == redsync => covered.extend(below().map(|process| process.pid)),
            _ => {}
        }
    }
    processes.retain(|process| !covered.contains(&process.pid));
    processes
}
