//! Contains the code that differs between systems. Both modules export the same items.
//!
//! `linux` reads /proc, inherits orphans, and has the kernel signal the command at redsync's death.
//! `portable` serves macOS and every other Unix, which offer none of that. `scripts/as-mac` tests
//! it on Linux.

#[cfg(all(target_os = "linux", not(as_mac)))]
mod linux;
#[cfg(not(all(target_os = "linux", not(as_mac))))]
mod portable;
mod snapshot;

#[cfg(all(target_os = "linux", not(as_mac)))]
pub(crate) use self::linux::*;
#[cfg(not(all(target_os = "linux", not(as_mac))))]
pub(crate) use self::portable::*;
pub(crate) use self::snapshot::{Process, State, UNKNOWN_START};
