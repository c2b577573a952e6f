//! Contains the code that all Unixes share. This file reads clocks, process ids and the host name,
//! and connects to Unix sockets. `files` and `machine` manage the files of a store, and `posix` has
//! substitutes for what only Linux has.

#[cfg(feature = "sqlite")]
mod files;
#[cfg(feature = "sqlite")]
mod machine;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(super) mod posix;

use rustix::process::Pid;
use rustix::time::{ClockId, clock_gettime};

#[cfg(feature = "sqlite")]
pub(crate) use self::{files::*, machine::ensure_machine_store};
use crate::protocol::Instant;

#[cfg_attr(
    target_os = "macos",
    expect(dead_code, reason = "rustix has no name for its clock")
)]
pub(super) fn read_clock(clock: ClockId) -> Instant {
    let time = clock_gettime(clock);
    Instant::from_nanos(time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs())
}

/// Returns true if no process has this id. A zombie process still has its id.
pub(super) fn is_unused(pid: i64) -> bool {
    let pid = i32::try_from(pid)
        .ok()
        .filter(|pid| *pid > 0)
        .and_then(Pid::from_raw);
    pid.is_some_and(|pid| rustix::process::test_kill_process(pid) == Err(rustix::io::Errno::SRCH))
}

pub(crate) fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

#[cfg(feature = "redis")]
pub(crate) async fn connect_unix(
    path: &std::path::Path,
) -> std::io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(path).await
}

pub(crate) fn path_in_url(text: &str) -> Option<&str> {
    (text.starts_with('/') && text.len() > 1).then_some(text)
}
