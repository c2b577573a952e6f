//! Identifies a waiter's process, so that a handover can skip waiters whose process has ended.

use crate::sys;

/// A process of this machine, as other processes identify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub(super) pid: i64,
    /// The PID namespace, because each container numbers its own processes. `None` if the system
    /// does not show it. Then other processes never consider this one ended.
    pub(super) namespace: Option<i64>,
    /// The start time by the kernel's count, because the kernel reuses PIDs. `None` if the system
    /// does not show it.
    pub(super) begun: Option<i64>,
}

impl Process {
    pub(super) fn current() -> Self {
        let pid = i64::from(std::process::id());
        Self {
            pid,
            namespace: sys::pid_namespace(),
            begun: sys::start_of_this_process(),
        }
    }

    /// Returns true if the process has certainly ended, as far as `observer` can see. False if in
    /// doubt.
    pub(super) fn is_gone(self, observer: Self) -> bool {
        if self == observer || self.namespace.is_none() || self.namespace != observer.namespace {
            return false;
        }

        // If the observer cannot read its own start time, its `/proc` may belong to another
        // namespace. So start times are not compared.
        sys::has_ended(self.pid, observer.begun.and(self.begun))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_gone_if_another_one_has_its_pid() {
        let this = Process::current();
        let former = Process {
            begun: this.begun.map(|begun| begun - 1),
            ..this
        };
        assert_eq!(former.is_gone(this), this.begun.is_some());
        assert!(!this.is_gone(this));
    }

    #[test]
    fn processes_of_other_namespaces_are_not_judged() {
        let this = Process::current();
        let nobody = i64::from(i32::MAX);
        let gone = Process {
            pid: nobody,
            ..this
        };
        assert_eq!(gone.is_gone(this), this.namespace.is_some());
        for namespace in [this.namespace.map(|inode| inode + 1), None] {
            assert!(!Process { namespace, ..gone }.is_gone(this));
        }
    }
}
