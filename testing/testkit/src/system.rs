//! What tests ask of the system, where Linux and macOS differ.

use std::fs;
use std::process::Command;

/// Returns the state letter of a process, such as `T` for stopped and `Z` for a zombie. `None` if
/// there is no such process.
///
/// # Panics
///
/// If the system is not Linux, and `ps` does not run.
pub fn process_state(pid: u32) -> Option<char> {
    if cfg!(target_os = "linux") {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The second field is the command's name in parentheses, which may contain anything.
        return stat.rsplit_once(')')?.1.trim_start().chars().next();
    }
    ps(&["-o", "state=", "-p", &pid.to_string()]).chars().next()
}

/// Returns the resident memory of a process.
///
/// # Panics
///
/// If there is no such process.
pub fn resident_bytes(pid: u32) -> usize {
    let kibibytes = if cfg!(target_os = "linux") {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        status.lines().find_map(|line| {
            line.strip_prefix("VmRSS:")?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        })
    } else {
        ps(&["-o", "rss=", "-p", &pid.to_string()])
            .parse::<usize>()
            .ok()
    };
    kibibytes.unwrap_or_else(|| panic!("there is no process {pid}")) * 1024
}

/// Returns the children of a process's main thread, each with its arguments, separated by blanks.
///
/// # Panics
///
/// If the system is not Linux, and `ps` does not run.
pub fn children_of(pid: u32) -> Vec<(u32, String)> {
    if cfg!(target_os = "linux") {
        let children =
            fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        let line = |child| fs::read_to_string(format!("/proc/{child}/cmdline")).unwrap_or_default();
        let children = children.split_whitespace().flat_map(str::parse);
        return children
            .map(|child| (child, line(child).replace('\0', " ")))
            .collect();
    }
    let child = |line: &str| {
        let mut words = line.split_whitespace();
        let (parent, child): (u32, u32) =
            (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        (parent == pid).then(|| (child, words.collect::<Vec<_>>().join(" ")))
    };
    ps(&["-A", "-ww", "-o", "ppid=", "-o", "pid=", "-o", "args="])
        .lines()
        .filter_map(child)
        .collect()
}

/// Returns the command that installs Debian's `package`, or its counterpart in Homebrew on macOS.
pub fn install_command(package: &str) -> String {
    if !cfg!(target_os = "macos") {
        return format!("apt-get install {package}");
    }
    let formula = match package {
        "redis-server" => "redis",
        "postgresql" => "postgresql@17",
        "groff-base" => "groff",
        same => same,
    };
    format!("brew install {formula}")
}

fn ps(arguments: &[&str]) -> String {
    let listed = Command::new("ps").args(arguments).output();
    let listed = listed.unwrap_or_else(|error| panic!("cannot run `ps`: {error}"));
    String::from_utf8_lossy(&listed.stdout).trim().to_owned()
}
