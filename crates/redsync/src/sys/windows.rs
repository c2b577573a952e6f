//! Supports Windows. The performance counter is the clock, and a registry key that is recreated at
//! each boot identifies the boot.
//!
//! Files have no modes here: they inherit the permissions of their directory.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use winsafe::{HFILE, HPROCESS, co};

#[cfg(feature = "redis")]
pub(crate) use self::now as coarse_now;
use super::FileId;
pub(crate) use super::sliced_timer::Timer;
#[cfg(feature = "sqlite")]
use crate::node::NodeFault;
#[cfg(feature = "sqlite")]
use crate::node::sqlite::Access;
#[cfg(feature = "sqlite")]
use crate::node::sqlite::faults::{no_boot_id, unusable};
use crate::protocol::Instant;

/// Reads the performance counter. It starts with Windows, and includes standby and hibernation; see
/// "Acquiring high-resolution time stamps" in Microsoft's documentation. [`std::time::Instant`]
/// reads it too, but does not show the value that other processes need.
pub(crate) fn now() -> Instant {
    const PROOF: &str = "the performance counter cannot fail since Windows XP";
    let ticks = u128::from(
        winsafe::QueryPerformanceCounter()
            .expect(PROOF)
            .unsigned_abs(),
    );
    let per_second = u128::from(
        winsafe::QueryPerformanceFrequency()
            .expect(PROOF)
            .unsigned_abs(),
    );

    Instant::from_nanos(u64::try_from(ticks * 1_000_000_000 / per_second).unwrap_or(u64::MAX))
}

/// Returns a boot id: the time at which a key in the `HARDWARE` hive was written. The kernel builds
/// that hive in memory at each boot, and all users may read it. The time is stored, so neither
/// sleep nor setting the clock moves it. `LastBootUpTime` would move with the time of day.
///
/// Windows does not promise that the key is never written again. So `id_is_from_kernel` is false, and the
/// clocks must confirm a reboot.
#[cfg(feature = "sqlite")]
pub(crate) fn boot() -> Result<super::Boot, NodeFault> {
    use winsafe::{FILETIME, HKEY, WString};

    const KEY: &str = r"HARDWARE\DESCRIPTION";

    let mut class = WString::new();
    let mut written = FILETIME::default();
    HKEY::LOCAL_MACHINE
        .RegOpenKeyEx(Some(KEY), co::REG_OPTION::default(), co::KEY::QUERY_VALUE)
        .and_then(|key| {
            key.RegQueryInfoKey(
                Some(&mut class),
                None,
                None,
                None,
                None,
                None,
                None,
                None,
                Some(&mut written),
            )
        })
        .map_err(|error| {
            no_boot_id(&format!(r"the registry key HKLM\{KEY}"), "").with_source(error)
        })?;

    Ok(super::Boot {
        id: format!("{:016x}", u64::from(written)),
        id_is_from_kernel: false,
        ahead: 0,
    })
}

/// All processes outside of containers share one PID namespace.
pub(crate) fn pid_namespace() -> Option<i64> {
    Some(0)
}

pub(crate) fn start_of_this_process() -> Option<i64> {
    start_time(&HPROCESS::GetCurrentProcess())
}

pub(crate) fn has_ended(pid: i64, start: Option<i64>) -> bool {
    let Ok(pid) = u32::try_from(pid) else {
        return false;
    };

    match HPROCESS::OpenProcess(
        co::PROCESS::QUERY_LIMITED_INFORMATION | co::PROCESS::SYNCHRONIZE,
        false,
        pid,
    ) {
        // A process that has ended keeps its id while another one has a handle to it.
        Ok(process) => {
            process.WaitForSingleObject(Some(0)) == Ok(co::WAIT::OBJECT_0)
                || start
                    .zip(start_time(&process))
                    .is_some_and(|(start, shown)| start != shown)
        }
        // This error means that no process has the id. Other users' processes deny access instead.
        Err(error) => error == co::ERROR::INVALID_PARAMETER,
    }
}

fn start_time(process: &HPROCESS) -> Option<i64> {
    let (created, ..) = process.GetProcessTimes().ok()?;
    Some(u64::from(created).cast_signed())
}

pub(crate) fn host_name() -> String {
    winsafe::GetComputerName().unwrap_or_else(|_| "host".into())
}

#[cfg(feature = "redis")]
pub(crate) async fn connect_unix(_: &Path) -> io::Result<tokio::net::TcpStream> {
    Err(io::Error::new(
        io::ErrorKind::Unsupported,
        "redsync has no unix sockets on Windows; use redis://",
    ))
}

#[cfg(feature = "redis")]
pub(crate) fn limit_unacknowledged(_: &socket2::Socket, _: std::time::Duration) -> io::Result<()> {
    Ok(())
}

/// Reads `C:\locks.db`, `C:/locks.db` and `/C:/locks.db`.
///
/// SAFETY RULE: `/locks.db` and `C:locks.db` depend on a process's current drive or directory. Two
/// processes could get a store each, and both the same lock.
pub(crate) fn path_in_url(text: &str) -> Option<&str> {
    let is_file = |path: &&str| Path::new(path).is_absolute() && Path::new(path).parent().is_some();
    [Some(text), text.strip_prefix('/')]
        .into_iter()
        .flatten()
        .find(is_file)
}

/// Leaves out the prefix `\\?\` where the path means the same without it, because messages show the
/// path.
pub(crate) fn real_path(path: &Path) -> io::Result<PathBuf> {
    /// Longer paths need the prefix. This is `MAX_PATH` with room for SQLite's suffixes.
    const MAX_PLAIN_LENGTH: usize = 240;

    let real = path.canonicalize()?;
    let plain = real
        .to_str()
        .and_then(|real| real.strip_prefix(r"\\?\"))
        .filter(|plain| {
            plain.len() <= MAX_PLAIN_LENGTH
                && std::path::absolute(plain).is_ok_and(|read| read.as_os_str() == *plain)
        });

    Ok(plain.map_or_else(|| real.clone(), PathBuf::from))
}

/// SQLite opens its files without `FILE_SHARE_DELETE`, so an open file cannot be removed or
/// replaced.
pub(crate) fn file_id(path: &Path) -> Option<FileId> {
    fs::symlink_metadata(path).ok().map(|_| FileId::default())
}

pub(crate) fn create_file(path: &Path, _mode: u32) -> io::Result<()> {
    File::create_new(path).map(drop)
}

#[cfg(feature = "sqlite")]
pub(crate) fn correct_mode(_: &Path, _: &Metadata, _: Access) -> io::Result<()> {
    Ok(())
}

pub(crate) fn other_names(file: &Path, _: &Metadata) -> Option<String> {
    let name = file.to_str()?;
    let sharing = Some(co::FILE_SHARE::READ | co::FILE_SHARE::WRITE | co::FILE_SHARE::DELETE);
    let existing = co::DISPOSITION::OPEN_EXISTING;
    let normal = co::FILE_ATTRIBUTE::NORMAL;

    let (handle, _) = HFILE::CreateFile(
        name,
        co::GENERIC::READ,
        sharing,
        None,
        existing,
        normal,
        None,
        None,
        None,
    )
    .ok()?;

    (handle.GetFileInformationByHandle().ok()?.nNumberOfLinks > 1)
        .then(|| format!("fsutil hardlink list \"{name}\""))
}

pub(crate) fn reserve(_: &Path, _length: u64) -> io::Result<()> {
    Ok(())
}

/// A lock on Windows would make SQLite's reads and writes fail.
pub(crate) fn lock_advisory(_: &Path) -> Result<std::fs::File, std::fs::TryLockError> {
    Err(std::fs::TryLockError::Error(
        io::ErrorKind::Unsupported.into(),
    ))
}

pub(crate) fn is_mount_point(_: &Path) -> bool {
    false
}

/// Windows allocates a file's blocks when it grows, so a mapped file has no holes.
pub(crate) fn is_too_full_to_map(_: &Path) -> bool {
    false
}

/// A new file inherits its permissions at once, so its owner does not matter.
pub(crate) fn is_own(_: &Metadata) -> bool {
    true
}

pub(crate) fn is_write_denied(_: &Path) -> bool {
    false
}

pub(crate) fn why_unopenable(_: &Path, _: &[PathBuf]) -> Option<crate::protocol::words::Message> {
    None
}

/// No directory lets all users write to each other's files by default.
#[cfg(feature = "sqlite")]
pub(crate) fn ensure_machine_store(
    _: impl Fn(&Path) -> Result<(), NodeFault>,
) -> Result<(), NodeFault> {
    Err(unusable("CANTOPEN", "Windows has no store for all users")
        .with_fix("name a file in a directory where all users may change files"))
}

/// Only names the node in messages.
pub(crate) const MACHINE_DIRECTORY: &str = r"C:\ProgramData\redsync";

pub(crate) const EXAMPLE_PATH: &str = "/C:/ProgramData/app/locks.db";
