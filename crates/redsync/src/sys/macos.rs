//! Supports macOS. The kernel has a clock that counts sleep, and an id for each boot.

use nix::time::ClockId;

pub(crate) use super::unix::posix::*;
pub(crate) use super::unix::*;
use crate::protocol::Instant;

/// Reads `CLOCK_MONOTONIC_RAW`, which is `mach_continuous_time`. `CLOCK_MONOTONIC` counts sleep
/// too, but it is the time of day minus the boot time, and can step back.
pub(crate) fn now() -> Instant {
    let time = ClockId::from_raw(nix::libc::CLOCK_MONOTONIC_RAW).now();
    Instant::default()
        + time
            .expect("macOS has this clock since 10.12, the oldest that Rust runs on")
            .into()
}

/// Reads the boot session's UUID. `kern.boottime` is unsuitable, because it moves with the time of
/// day.
#[cfg(feature = "sqlite")]
pub(crate) fn boot() -> Result<super::Boot, crate::node::NodeFault> {
    use sysctl::{Ctl, Sysctl};

    use crate::node::sqlite::faults::no_boot_id;

    const NAME: &str = "kern.bootsessionuuid";
    let id = Ctl::new(NAME).and_then(|id| id.value_string());
    let id = id.map_err(|error| no_boot_id(NAME, "").with_source(error))?;

    match id.trim_end_matches('\0') {
        "" => Err(no_boot_id(NAME, ": it is empty")),
        id => Ok(super::Boot {
            id: id.to_owned(),
            id_is_from_kernel: true,
            ahead: 0,
        }),
    }
}

/// All processes share one PID namespace.
pub(crate) fn pid_namespace() -> Option<i64> {
    Some(0)
}

/// There is no `/run/lock`, and the system removes files from `/tmp` that were not used for three
/// days.
pub(crate) const MACHINE_DIRECTORY: &str = "/var/tmp/redsync";
