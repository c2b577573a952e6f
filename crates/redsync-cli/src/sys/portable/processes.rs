//! Reads the processes of this machine, from `sysinfo`.
//!
//! macOS lists no zombies. For another user's process, it shows only the name and the group. It
//! also hides the environment of the system's programs. Start times are whole seconds.

use std::collections::HashSet;
use std::ffi::OsString;

use nix::unistd::getpgid;
use redsync::clock::Instant;
use rustix::process::Pid;
use sysinfo::{ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, System, UpdateKind};

use crate::sys::snapshot::{Process, State};

pub(crate) fn all_processes() -> impl Iterator<Item = Process> {
    list(None, basics())
        .iter()
        .flat_map(|system| system.processes().values())
        .filter_map(snapshot)
        .collect::<Vec<_>>()
        .into_iter()
}

pub(crate) fn process(pid: Pid) -> Option<Process> {
    read(pid, basics(), snapshot)?
}

pub(crate) const fn are_children_listed() -> bool {
    false
}

pub(crate) const fn listed_children(_parent: Pid) -> Vec<Process> {
    Vec::new()
}

pub(crate) const fn children_of_main_thread(_parent: Pid) -> Option<Vec<Pid>> {
    None
}

pub(crate) fn shows_any_process() -> bool {
    System::new().is_ok()
}

/// FreeBSD hides other users' processes if `security.bsd.see_other_uids` is 0.
pub(crate) fn shows_all_processes() -> bool {
    process(Pid::INIT).is_some()
}

/// Always false: start times are on the wall clock, and cannot be compared with an `Instant`.
pub(crate) const fn started_before(_process: &Process, _moment: Instant) -> bool {
    false
}

pub(crate) fn process_name(pid: Pid) -> Option<String> {
    read(pid, basics(), |process| {
        process.name().to_string_lossy().into_owned()
    })
}

pub(crate) fn processes_with_environments(text: &[u8]) -> (Vec<Process>, impl Fn(Pid) -> bool) {
    let has_text = |entry: &OsString| {
        entry
            .as_encoded_bytes()
            .windows(text.len())
            .any(|part| part == text)
    };

    let mut what = basics().with_environ(UpdateKind::Always);
    if cfg!(as_mac) {
        what = what.with_exe(UpdateKind::Always);
    }
    let system = list(None, what);

    let all = || system.iter().flat_map(|system| system.processes().values());
    let shown = all().filter(|process| !(cfg!(as_mac) && is_system_program(process)));
    let found = shown.filter(|process| process.environ().iter().any(has_text));
    let pids: HashSet<Pid> = found
        .filter_map(|process| convert_pid(process.pid()))
        .collect();

    (all().filter_map(snapshot).collect(), move |pid| {
        pids.contains(&pid)
    })
}

/// Returns true for the programs whose environment macOS hides. `scripts/as-mac` hides it on Linux
/// too.
fn is_system_program(process: &sysinfo::Process) -> bool {
    process
        .exe()
        .is_some_and(|file| file.starts_with("/bin") || file.starts_with("/usr/bin"))
}

/// Returns the arguments of a process, including its name.
pub(super) fn process_arguments(pid: Pid) -> Vec<OsString> {
    read(pid, basics().with_cmd(UpdateKind::Always), |process| {
        process.cmd().to_vec()
    })
    .unwrap_or_default()
}

fn read<T>(
    pid: Pid,
    what: ProcessRefreshKind,
    take: impl FnOnce(&sysinfo::Process) -> T,
) -> Option<T> {
    let pid = sysinfo::Pid::from_u32(pid.as_raw_nonzero().get().unsigned_abs());
    list(Some(pid), what)?.process(pid).map(take)
}

/// Lists all processes, or `only` one. Returns `None` on a system that `sysinfo` does not support.
///
/// SAFETY RULE (protocol §11): on macOS, the list is empty if many processes start during the call.
/// That would look as if the command had ended, so the call is repeated until the list contains
/// this process.
fn list(only: Option<sysinfo::Pid>, what: ProcessRefreshKind) -> Option<System> {
    let own = sysinfo::Pid::from_u32(std::process::id());
    let mut pids = vec![own];
    pids.extend(only.filter(|pid| *pid != own));
    let which = if only.is_some() {
        ProcessesToUpdate::Some(&pids)
    } else {
        ProcessesToUpdate::All
    };

    // A new `System` each time, because on macOS, `sysinfo` does not update the state of a process
    // that it has seen before.
    let mut system = System::new().ok()?;
    for _ in 0..TRIES {
        system.refresh_processes_specifics(which, false, what);
        if system.process(own).is_some() {
            break;
        }
    }
    Some(system)
}

fn basics() -> ProcessRefreshKind {
    ProcessRefreshKind::nothing().without_tasks()
}

fn snapshot(process: &sysinfo::Process) -> Option<Process> {
    let pid = convert_pid(process.pid())?;
    let state = match process.status() {
        ProcessStatus::Stop | ProcessStatus::Tracing => State::Stopped,
        ProcessStatus::Zombie | ProcessStatus::Dead => State::Zombie,
        _ => State::Running,
    };
    let parent = process.parent().and_then(convert_pid);

    Some(Process {
        pid,
        state,
        parent,
        group: process_group(pid),
        started: process.start_time(),
    })
}

/// Returns the process's group. Uses `nix`, because `rustix` does not expect the group 0 of the
/// kernel's own processes.
fn process_group(pid: Pid) -> Option<Pid> {
    let group = getpgid(Some(nix::unistd::Pid::from_raw(pid.as_raw_nonzero().get()))).ok()?;
    Pid::from_raw(group.as_raw().max(0))
}

fn convert_pid(pid: sysinfo::Pid) -> Option<Pid> {
    Pid::from_raw(pid.as_u32().try_into().ok()?)
}

const TRIES: usize = 20;
