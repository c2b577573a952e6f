//! Supports any other Unix, using only what POSIX guarantees. Whether its clock counts suspended
//! time depends on the system.

use rustix::time::ClockId;

pub(crate) use super::unix::posix::*;
pub(crate) use super::unix::*;
use crate::protocol::Instant;

pub(crate) fn now() -> Instant {
    read_clock(ClockId::Monotonic)
}

/// Returns an empty id, because POSIX has no boot id. A lease from an earlier boot counts at most
/// until its end.
#[cfg(feature = "sqlite")]
pub(crate) fn boot() -> Result<super::Boot, crate::node::NodeFault> {
    Ok(super::Boot {
        id: String::new(),
        id_is_from_kernel: false,
        ahead: 0,
    })
}

/// Apple's systems have a single PID namespace. Others may hide processes in zones or jails.
pub(crate) fn pid_namespace() -> Option<i64> {
    cfg!(target_vendor = "apple").then_some(0)
}

pub(crate) const MACHINE_DIRECTORY: &str = "/run/lock/redsync";
