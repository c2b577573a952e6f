//! Pins the clients and the servers to cores. With one task, a pair's time otherwise depends mostly on where the
//! kernel puts them.

use std::io;
use std::sync::OnceLock;

use clap::ValueEnum;
use redsync_testkit::RedisServer;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cores {
    /// The clients and the servers share one core
    #[value(name = "1")]
    One,
    /// The clients have one core, and the servers another
    #[value(name = "2")]
    Two,
}

/// The core of the servers, if that is not the clients'.
static SERVERS: OnceLock<usize> = OnceLock::new();

/// Pins this thread, and so all threads and programs that it starts later.
pub(crate) fn pin_clients(cores: Cores) -> io::Result<()> {
    let allowed = allowed()?;
    let core = |index: usize| {
        let core = allowed.get(index).copied();
        core.ok_or_else(|| io::Error::other("this process may not use so many cores"))
    };
    if cores == Cores::Two {
        _ = SERVERS.set(core(1)?);
    }
    pin(0, core(0)?)
}

/// Moves each server's main thread to the servers' core, if they have their own.
pub(crate) fn pin_servers(servers: &[RedisServer]) -> io::Result<()> {
    let Some(core) = SERVERS.get() else {
        return Ok(());
    };
    servers
        .iter()
        .try_for_each(|server| pin(server.pid(), *core))
}

#[cfg(target_os = "linux")]
fn allowed() -> io::Result<Vec<usize>> {
    use rustix::thread::{CpuSet, sched_getaffinity};

    let set = sched_getaffinity(None)?;
    Ok((0..CpuSet::MAX_CPU)
        .filter(|core| set.is_set(*core))
        .collect())
}

/// The `thread` 0 is the calling one.
#[cfg(target_os = "linux")]
fn pin(thread: u32, core: usize) -> io::Result<()> {
    use rustix::thread::{CpuSet, Pid, sched_setaffinity};

    let mut set = CpuSet::new();
    set.set(core);
    Ok(sched_setaffinity(
        Pid::from_raw(thread.cast_signed()),
        &set,
    )?)
}

#[cfg(not(target_os = "linux"))]
fn allowed() -> io::Result<Vec<usize>> {
    Err(io::Error::other("--cores needs Linux"))
}

#[cfg(not(target_os = "linux"))]
fn pin(_: u32, _: usize) -> io::Result<()> {
    allowed().map(drop)
}
