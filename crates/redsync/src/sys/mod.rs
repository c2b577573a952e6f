//! Contains everything that differs between operating systems. No other module of the library
//! checks which system it runs on.
//!
//! Each system has a module that provides the items below. `unix` contains what all Unixes share,
//! and `other` serves those without a module of their own.
//!
//! # Time
//!
//! * `now` is the clock that decides whether a lock is valid. SAFETY RULE (protocol §2): it never
//!   goes back, setting the time of day does not move it, and it counts the time that the machine
//!   is suspended. All processes of one boot read the same value, because they compare their
//!   readings in SQLite files. A module says so if its system has no such clock.
//! * `coarse_now` may be cheaper, a few milliseconds late, and stop during a suspend.
//! * `Timer` blocks one thread in `wait` until `now` reaches the deadline that was `set` last.
//!   `wait` may return early. If the deadline passes during a suspend, it returns right after the
//!   resume.
//!
//! # Boots and processes
//!
//! * `boot` identifies this boot. Every process and user of one boot gets the same id, whatever
//!   happens to the time of day, and however often the machine sleeps. If the system has an id and
//!   hides it, that is a fault.
//! * `pid_namespace` is equal for processes that see each other under the same ids. `None` if the
//!   system cannot tell.
//! * `start_of_this_process` distinguishes this process from earlier and later ones with the same
//!   id. `None` if the system cannot tell.
//! * `has_ended` is true only if the process with this id, and this start if one is given, has
//!   certainly ended.
//! * `host_name` is the machine's name for owner labels.
//!
//! # Sockets
//!
//! * `connect_unix` connects to a Unix socket, or says that the system has none.
//! * `limit_unacknowledged` closes a connection whose data the other side does not acknowledge in
//!   time, if the system can.
//! * [`presence`] shows a text to the processes that share this one's loopback, if the system can.
//!
//! # Files of a store
//!
//! * `path_in_url` returns the absolute path that the text after `sqlite://` names, if it names
//!   one. `EXAMPLE_PATH` is one.
//! * `real_path` gives each file one path: without links, and in one spelling.
//! * `file_id` changes when another file replaces an open one. `None` if there is no such file.
//! * `create_file` creates an empty file with a mode, and never replaces one.
//! * `correct_mode` gives an existing file the mode that the store asks for, if this user may.
//! * `other_names` returns a command that lists a file's hard links, if it has several.
//! * `is_mount_point` is true if a file is mounted by itself, as far as the system tells.
//! * `lock_advisory` locks a file until the result is dropped, if the system can do that without
//!   hindering reads and writes.
//! * `reserve` allocates a file's first bytes on disk, if the system can.
//! * `is_too_full_to_map` is true if writing to a mapped file in a directory could kill the
//!   process.
//! * `is_own` is true if this user owns a file, and `is_write_denied` if it may not write to one.
//! * `why_unopenable` guesses from owners and modes why SQLite cannot open its files.
//! * `ensure_machine_store` creates or checks `MACHINE_DIRECTORY`, the directory of the store of
//!   all users.

#![cfg_attr(
    not(feature = "sqlite"),
    allow(dead_code, reason = "only stores have boots, processes and files")
)]

pub(crate) mod presence;
#[cfg(any(test, not(any(target_os = "linux", target_os = "android"))))]
mod sliced_timer;
#[cfg(test)]
mod tests;
#[cfg(unix)]
mod unix;

#[cfg_attr(any(target_os = "linux", target_os = "android"), path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
#[cfg_attr(target_os = "freebsd", path = "freebsd.rs")]
#[cfg_attr(windows, path = "windows.rs")]
#[cfg_attr(
    not(any(
        target_os = "linux",
        target_os = "android",
        target_os = "macos",
        target_os = "freebsd",
        windows
    )),
    path = "other.rs"
)]
mod system;

#[cfg(feature = "sqlite")]
pub(crate) use self::system::{
    EXAMPLE_PATH, MACHINE_DIRECTORY, boot, correct_mode, create_file, ensure_machine_store,
    file_id, has_ended, is_mount_point, is_own, is_too_full_to_map, is_write_denied, lock_advisory,
    other_names, pid_namespace, real_path, reserve, start_of_this_process, why_unopenable,
};
pub(crate) use self::system::{Timer, host_name, now, path_in_url};
#[cfg(feature = "redis")]
pub(crate) use self::system::{coarse_now, connect_unix, limit_unacknowledged};

/// Windows holds its loader lock while it drops a thread's local values, and starts no other thread
/// meanwhile.
pub(crate) const CAN_WAIT_AT_END_OF_THREAD: bool = !cfg!(windows);

/// Returns how many bytes a file of this process may have, if that is limited.
pub(crate) fn file_size_limit() -> Option<u64> {
    cfg_select! {
        unix => rustix::process::getrlimit(rustix::process::Resource::Fsize).current,
        _ => None,
    }
}

/// Makes the C library call `hook` when `main` returns. On Unix, `std::process::exit` calls it too.
/// If the C library has no memory left for the hook, it is not called.
#[expect(unsafe_code, reason = "std has no hook for the exit")]
pub(crate) fn call_at_exit(hook: extern "C" fn()) {
    // SAFETY: this is the signature of `atexit` in ISO C, and std links a C library on all these
    // systems. The function only stores the pointer. An `extern "C"` function cannot unwind into
    // its caller.
    unsafe extern "C" {
        safe fn atexit(hook: extern "C" fn()) -> std::ffi::c_int;
    }
    atexit(hook);
}

/// One boot of the machine, as this process sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Boot {
    pub(crate) id: String,
    /// True if the kernel guarantees this id to all its processes. Only then is a different id
    /// enough to prove a reboot.
    pub(crate) id_is_from_kernel: bool,
    /// How far a time namespace sets this process's clock ahead, in microseconds.
    pub(crate) ahead: i64,
}

/// A file's device, and its number there.
pub(crate) type FileId = (u64, u64);
