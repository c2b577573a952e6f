//! Contains the code that differs between systems. Both modules export the same items.
//!
//! `linux` reads /proc, inherits orphans, and has the kernel signal the command at redsync's death.
//! `portable` serves macOS and every other Unix, which offer none of that. `scripts/as-mac` tests
//! it on Linux.

cfg_select! {
    all(target_os = "linux", not(as_mac)) => {
        mod linux;
        pub(crate) use self::linux::*;
    }
    _ => {
        mod portable;
        pub(crate) use self::portable::*;
    }
}
mod snapshot;

pub(crate) use self::snapshot::{Process, State, UNKNOWN_START};
