//! Reads the processes of this machine from proc(5). /proc may be missing, show another PID
//! namespace, or hide other users' processes, so callers can ask how much it shows.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use std::sync::LazyLock;

use redsync::clock::Instant;
use rustix::param::clock_ticks_per_second;
use rustix::process::{Pid, getpid};

use crate::sys::snapshot::{Process, State};

/// Returns all visible processes: none if /proc is missing or shows another PID namespace.
pub(crate) fn all_processes() -> impl Iterator<Item = Process> {
    let entries = shows_any_process()
        .then(|| fs::read_dir("/proc"))
        .and_then(Result::ok);
    entries
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| process_from_pid_text(entry.file_name().to_str()?))
}

/// Reads a process. Returns `None` if it does not exist or is not visible.
pub(crate) fn process(pid: Pid) -> Option<Process> {
    let mut stat = [0; LONGEST_STAT];
    let path = format!("/proc/{}/stat", pid.as_raw_nonzero());
    let length = File::open(path).ok()?.read(&mut stat).ok()?;
    parse(pid, &String::from_utf8_lossy(&stat[..length]))
}

/// Returns true if the kernel lists the children of each thread (`CONFIG_PROC_CHILDREN`).
pub(crate) fn are_children_listed() -> bool {
    shows_any_process() && fs::exists("/proc/thread-self/children").unwrap_or(false)
}

/// Returns the children of all threads of a process, including zombies.
pub(crate) fn listed_children(parent: Pid) -> Vec<Process> {
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero()))
        .into_iter()
        .flatten()
        .flatten();
    let lists: Vec<String> = threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();

    lists
        .iter()
        .flat_map(|list| list.split_ascii_whitespace())
        .filter_map(process_from_pid_text)
        .collect()
}

/// Returns the children of a process's main thread, including zombies, or `None` if the kernel
/// keeps no such list.
pub(crate) fn children_of_main_thread(parent: Pid) -> Option<Vec<Pid>> {
    let parent = parent.as_raw_nonzero();
    let pids = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
    let pids = pids
        .split_ascii_whitespace()
        .filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
    shows_any_process().then(|| pids.collect())
}

/// Returns true if /proc shows this PID namespace.
pub(crate) fn shows_any_process() -> bool {
    static SHOWS: LazyLock<bool> = LazyLock::new(|| {
        let own = getpid().as_raw_nonzero().to_string();
        fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own))
    });
    *SHOWS
}

/// Returns true if /proc shows the processes of all users. The mount option `hidepid` hides them.
pub(crate) fn shows_all_processes() -> bool {
    shows_any_process() && fs::exists("/proc/1/stat").unwrap_or(false)
}

/// Returns true if the process is known to have started before `moment`.
pub(crate) fn started_before(process: &Process, moment: Instant) -> bool {
    process.started < moment.as_nanos() / (1_000_000_000 / clock_ticks_per_second())
}

/// Returns the name of a process's program.
pub(crate) fn process_name(pid: Pid) -> Option<String> {
    let name = fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero())).ok()?;
    Some(name.trim_end().to_owned())
}

/// Returns all processes, and a function that tests whether a process's environment contains
/// `text`.
pub(crate) fn processes_with_environments(text: &[u8]) -> (Vec<Process>, impl Fn(Pid) -> bool) {
    let has_text = move |pid: Pid| {
        let path = format!("/proc/{}/environ", pid.as_raw_nonzero());
        let environment = fs::read(path).unwrap_or_default();
        environment.windows(text.len()).any(|part| part == text)
    };
    (all_processes().collect(), has_text)
}

fn process_from_pid_text(pid: &str) -> Option<Process> {
    process(Pid::from_raw(pid.parse().ok()?)?)
}

/// Parses the format of proc_pid_stat(5). The start time is in clock ticks since boot.
fn parse(pid: Pid, stat: &str) -> Option<Process> {
    // The second field is the program's name in parentheses, which may contain anything.
    let (_, after_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_ascii_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).copied();

    let threads: u32 = field(20)?.parse().ok()?;
    let state = match field(3)? {
        "T" | "t" => State::Stopped,
        "X" | "x" => State::Zombie,
        // If only the first thread has ended, the process still runs, but its state reads `Z`.
        "Z" if threads <= 1 => State::Zombie,
        _ => State::Running,
    };

    // The kernel shows the group of a process that is just ending as -1.
    let pid_field = |number: usize| Some(Pid::from_raw(field(number)?.parse::<i32>().ok()?.max(0)));
    Some(Process {
        pid,
        state,
        parent: pid_field(4)?,
        group: pid_field(5)?,
        started: field(22)?.parse().ok()?,
    })
}

/// With a buffer of this size, one read(2) returns the whole line. `fs::read` would make ten system
/// calls for each process.
const LONGEST_STAT: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parser_accepts_any_program_name() {
        let pid = |number| Pid::from_raw(number).unwrap();
        let read = |state: char, threads: u32| {
            let stat = format!(
                "42 (a) S 1) {state} 7 40 39 0 -1 4194304 0 0 0 0 0 0 0 0 20 0 {threads} 0 1234 0 0\n"
            );
            parse(pid(42), &stat).unwrap()
        };
        let parent = Some(pid(7));
        let group = Some(pid(40));
        assert_eq!(
            read('S', 1),
            Process {
                pid: pid(42),
                state: State::Running,
                parent,
                group,
                started: 1234
            }
        );
        assert_eq!(read('Z', 1).state, State::Zombie);
        assert_eq!(
            read('Z', 2).state,
            State::Running,
            "other threads still run"
        );
        assert_eq!(parse(pid(42), "42 (sh"), None);
    }

    #[test]
    fn the_parser_accepts_a_process_that_is_just_ending() {
        let pid = Pid::from_raw(42).unwrap();
        let stat = "42 (sh) X 0 -1 -1 0 -1 4194304 0 0 0 0 0 0 0 0 20 0 0 0 1234 0 0\n";
        let process = parse(pid, stat).unwrap();
        assert_eq!((process.parent, process.group), (None, None));
    }
}
