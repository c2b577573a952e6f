//! Supports FreeBSD. The kernel has an id for each boot, but no monotonic clock that counts
//! suspended time.

use rustix::time::ClockId;

pub(crate) use super::unix::posix::*;
pub(crate) use super::unix::*;
use crate::protocol::Instant;

/// Reads a clock that stops during a suspend. FreeBSD's `CLOCK_BOOTTIME` is another name for it.
pub(crate) fn now() -> Instant {
    read_clock(ClockId::Monotonic)
}

/// Reads the boot id: 16 random bytes that the kernel generates once for each boot, and that are
/// the same in all jails.
#[cfg(feature = "sqlite")]
pub(crate) fn boot() -> Result<super::Boot, crate::node::NodeFault> {
    use sysctl::{Ctl, CtlValue, Sysctl};

    use crate::node::sqlite::faults::no_boot_id;

    const NAME: &str = "kern.boot_id";
    match Ctl::new(NAME).and_then(|id| id.value()) {
        Ok(CtlValue::Struct(bytes)) => {
            let id = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            Ok(super::Boot {
                id,
                id_is_from_kernel: true,
                ahead: 0,
            })
        }
        Ok(_) => Err(no_boot_id(NAME, ": it has an unknown type")),
        Err(error) => Err(no_boot_id(NAME, "").with_source(error)),
    }
}

/// Returns `None`, because jails and `security.bsd.see_other_uids` hide processes, which then seem
/// to have ended.
pub(crate) fn pid_namespace() -> Option<i64> {
    None
}

/// There is no `/run/lock`.
pub(crate) const MACHINE_DIRECTORY: &str = "/var/tmp/redsync";
