//! Recognizes programs within the command that pass signals on: an inner redsync, and timeout(1).
//!
//! redsync signals only such a program, and not the processes below it. These would otherwise get
//! SIGTERM twice, and the second one could abort their cleanup. Also, only an inner redsync knows
//! whether its command may get SIGCONT.

use std::collections::HashSet;

use rustix::process::Pid;

use crate::process::process_table::Process;
use crate::sys::process_name;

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
    for parent in &processes {
        if !parents.contains(&parent.pid) {
            continue;
        }

        let descendants = || {
            Process::subtrees(&processes, |process| process.parent == Some(parent.pid)).into_iter()
        };
        match process_name(parent.pid).as_deref() {
            // timeout(1) signals only its own process group. With `--foreground`, it has none.
            Some("timeout" | "gtimeout") => {
                let members = descendants().filter(|process| process.group == Some(parent.pid));
                covered.extend(members.map(|process| process.pid));
            }
            name @ Some(_) if name == redsync => {
                covered.extend(descendants().map(|process| process.pid));
            }
            _ => {}
        }
    }

    processes.retain(|process| !covered.contains(&process.pid));
    processes
}
