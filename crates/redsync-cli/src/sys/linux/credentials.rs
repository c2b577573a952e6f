//! Reads the users, groups and capabilities of processes from proc_pid_status(5). They decide whom
//! redsync may signal, and whether the parent-death signal still applies.

use std::fs;

use rustix::process::Pid;

/// Returns false if this process may signal all others, or if no program that it starts can become
/// another user.
pub(crate) fn may_setuid_hinder_signals() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    !may_signal_all(&status) && !is_setuid_ignored(&status)
}

/// Returns true if the process's user, group or capabilities differ from this one's. The kernel has
/// then cancelled its parent-death signal; see PR_SET_PDEATHSIG in prctl(2).
pub(crate) fn has_other_credentials(pid: Pid) -> bool {
    let credentials = |who: &str| {
        let status = fs::read_to_string(format!("/proc/{who}/status")).ok()?;
        let is_credential = |line: &&str| {
            ["Uid:", "Gid:", "CapPrm:"]
                .iter()
                .any(|key| line.starts_with(key))
        };
        let lines = status.lines().filter(is_credential);
        Some(lines.map(str::to_owned).collect::<Vec<_>>())
    };

    credentials(&pid.as_raw_nonzero().to_string())
        .is_some_and(|others| credentials("self") != Some(others))
}

/// Returns true if this process has CAP_KILL; see proc_pid_status(5).
fn may_signal_all(status: &str) -> bool {
    const CAP_KILL: u32 = 5;
    let effective = field(status, "CapEff:").and_then(|mask| u64::from_str_radix(mask, 16).ok());
    effective.is_some_and(|mask| mask >> CAP_KILL & 1 == 1)
}

/// Returns true if the kernel ignores setuid for this process and its children:
/// PR_SET_NO_NEW_PRIVS, as in many containers.
fn is_setuid_ignored(status: &str) -> bool {
    field(status, "NoNewPrivs:") == Some("1")
}

fn field<'a>(status: &'a str, key: &str) -> Option<&'a str> {
    status
        .lines()
        .find_map(|line| line.strip_prefix(key))
        .map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parser_reads_capabilities_and_no_new_privs() {
        let status = |capabilities: &str, no_new: &str| {
            format!("Name:\tredsync\nCapEff:\t{capabilities}\nNoNewPrivs:\t{no_new}\n")
        };
        assert!(may_signal_all(&status("0000000000000020", "0")));
        assert!(!may_signal_all(&status("000001ffffffffdf", "0")));
        assert!(!may_signal_all(""));
        assert!(is_setuid_ignored(&status("0000000000000000", "1")));
        assert!(!is_setuid_ignored(&status("0000000000000000", "0")));
    }
}
