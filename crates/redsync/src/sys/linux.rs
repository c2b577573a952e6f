//! Supports Linux and Android. `CLOCK_BOOTTIME` and a timer descriptor on it count suspended time,
//! and `/proc` shows boots and processes.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, FallocateFlags, Mode, OFlags, PROC_SUPER_MAGIC, RenameFlags, StatxAttributes,
    StatxFlags,
};
use rustix::io::Errno;
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

pub(crate) use super::unix::*;
#[cfg(feature = "sqlite")]
use crate::node::{NodeFault, sqlite::faults::no_boot_id};
use crate::protocol::Instant;

pub(crate) fn now() -> Instant {
    read_clock(ClockId::Boottime)
}

#[cfg(feature = "redis")]
pub(crate) fn coarse_now() -> Instant {
    read_clock(ClockId::MonotonicCoarse)
}

/// A timer descriptor. If its deadline passes during a suspend, it fires at the resume; see
/// timerfd_create(2).
pub(crate) struct Timer(OwnedFd);

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        let fd = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
        Ok(Self(fd))
    }

    pub(crate) fn set(&self, deadline: Instant) {
        // Zero would disarm the timer.
        let nanos = deadline.as_nanos().clamp(1, i64::MAX.unsigned_abs());
        let time = Timespec {
            tv_sec: (nanos / 1_000_000_000).cast_signed(),
            tv_nsec: (nanos % 1_000_000_000).cast_signed(),
        };
        let never_again = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        let once = Itimerspec {
            it_interval: never_again,
            it_value: time,
        };

        // Fails only for an invalid time.
        let _ = timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once);
    }

    pub(crate) fn wait(&self) {
        let mut expirations = [0; 8];
        let _ = rustix::io::read(&self.0, &mut expirations);
    }
}

#[cfg(feature = "sqlite")]
pub(crate) fn boot() -> Result<super::Boot, NodeFault> {
    const FILE: &str = "/proc/sys/kernel/random/boot_id";

    let id = std::fs::read_to_string(FILE).map_err(|error| {
        let is_hidden = Path::new("/proc/self").exists() && !Path::new("/proc/sys").exists();
        if !is_hidden {
            return no_boot_id(FILE, "").with_source(error);
        }

        let why = ": systemd's ProcSubset=pid (the mount option subset=pid) hides it";
        no_boot_id(FILE, why)
            .with_fix("set ProcSubset=all, or use Redis nodes")
            .with_source(error)
    })?;

    Ok(super::Boot {
        id: id.trim().to_owned(),
        id_is_from_kernel: is_from_procfs(FILE),
        ahead: boottime_offset(),
    })
}

/// Returns true if `file` really comes from procfs, and false if another file is mounted over it.
fn is_from_procfs(file: &str) -> bool {
    let is_procfs = rustix::fs::statfs(file).is_ok_and(|found| found.f_type == PROC_SUPER_MAGIC);
    is_procfs && !is_mount_point(Path::new(file))
}

pub(crate) fn is_mount_point(path: &Path) -> bool {
    let found = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Reads how far a time namespace sets the boot time clock ahead, in microseconds; see
/// time_namespaces(7).
fn boottime_offset() -> i64 {
    let offsets = std::fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    let boottime = offsets
        .lines()
        .find_map(|line| line.strip_prefix("boottime"));
    let seconds = boottime.and_then(|offset| offset.split_whitespace().next()?.parse::<i64>().ok());
    seconds.unwrap_or_default().saturating_mul(1_000_000)
}

pub(crate) fn pid_namespace() -> Option<i64> {
    std::fs::metadata("/proc/self/ns/pid")
        .ok()
        .map(|namespace| namespace.ino().cast_signed())
}

/// Returns `None` if `/proc` shows another namespace. Start times cannot be read from it then.
pub(crate) fn start_of_this_process() -> Option<i64> {
    let pid = std::process::id();
    // The first thread shows the same time as the process. qemu imitates `self/stat`, with a later
    // time than other processes read.
    ProcStat::read(&format!("self/task/{pid}"))
        .filter(|stat| stat.pid == i64::from(pid))
        .map(|stat| stat.start_time)
}

pub(crate) fn has_ended(pid: i64, start: Option<i64>) -> bool {
    let is_zombie_or_reused = |start| {
        ProcStat::read(&pid.to_string())
            .is_some_and(|stat| stat.has_ended || stat.start_time != start)
    };
    is_unused(pid) || start.is_some_and(is_zombie_or_reused)
}

/// What `/proc/PID/stat` shows about a process.
struct ProcStat {
    pid: i64,
    start_time: i64,
    has_ended: bool,
}

impl ProcStat {
    fn read(process: &str) -> Option<Self> {
        Self::parse(&std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?)
    }

    /// Parses `PID (NAME) STATE …`. Field 20 is the number of threads, field 22 the start time; see
    /// proc_pid_stat(5).
    fn parse(stat: &str) -> Option<Self> {
        let pid = stat.split(' ').next()?.parse().ok()?;

        // A name may contain anything, even closing brackets.
        let (_, rest) = stat.rsplit_once(") ")?;
        let mut fields = rest.split(' ');

        let state = fields.next()?;
        let threads: u64 = fields.nth(16)?.parse().ok()?;
        let start_time = fields.nth(1)?.parse().ok()?;

        // The state is also "ended" if the first thread has ended before the others.
        let has_ended = matches!(state, "Z" | "X" | "x") && threads <= 1;
        Some(Self {
            pid,
            start_time,
            has_ended,
        })
    }
}

#[cfg(feature = "redis")]
pub(crate) fn limit_unacknowledged(
    socket: &socket2::Socket,
    limit: std::time::Duration,
) -> io::Result<()> {
    socket.set_tcp_user_timeout(Some(limit))
}

pub(crate) fn reserve(file: &Path, length: u64) -> io::Result<()> {
    const BLOCK: u64 = 512;
    let found = std::fs::symlink_metadata(file)?;
    if found.len() >= length && found.blocks() * BLOCK >= length {
        return Ok(());
    }

    let file = rustix::fs::open(
        file,
        OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, length) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(()),
        other => Ok(other?),
    }
}

/// Changes the mode of the file that `found` describes. Fails if another file has replaced it
/// since.
pub(super) fn change_mode(file: &Path, found: &Metadata, mode: u32) -> io::Result<()> {
    // Closing a descriptor that was opened with O_PATH drops no locks.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = rustix::fs::open(file, flags, Mode::empty()).map(File::from)?;
    let opened = handle.metadata()?;
    if (opened.dev(), opened.ino()) != (found.dev(), found.ino()) {
        return Err(io::Error::other("another file took its place"));
    }

    let link = format!("/proc/self/fd/{}", handle.as_raw_fd());
    Ok(rustix::fs::chmod(link, Mode::from_raw_mode(mode))?)
}

pub(super) fn rename_exclusively(from: &Path, to: &Path) -> io::Result<()> {
    Ok(rustix::fs::renameat_with(
        CWD,
        from,
        CWD,
        to,
        RenameFlags::NOREPLACE,
    )?)
}

pub(crate) const MACHINE_DIRECTORY: &str = "/run/lock/redsync";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_clock_counts_from_boot_suspend_included() {
        let uptime = std::fs::read_to_string("/proc/uptime").expect("Linux has /proc/uptime");
        let uptime: f64 = uptime.split(' ').next().unwrap().parse().unwrap();
        // /proc/uptime is the kernel's boot time clock, in hundredths of a second.
        let now = now().as_nanos() as f64 / 1e9;
        assert!((now - uptime).abs() < 5.0, "{now} beside {uptime}");
    }

    #[test]
    fn the_timer_counts_suspended_time() {
        let timer = Timer::new().expect("Linux gives timers");
        let timer = format!("/proc/self/fdinfo/{}", timer.0.as_raw_fd());
        let timer = std::fs::read_to_string(timer).unwrap();
        let clock = timer
            .lines()
            .find_map(|line| line.strip_prefix("clockid:"))
            .expect("it is a timer");
        // CLOCK_BOOTTIME, clock_gettime(2). CLOCK_MONOTONIC, which stops during suspend, is 1.
        assert_eq!(clock.trim(), "7");
    }

    #[test]
    #[cfg(has_testkit)]
    fn a_zombie_has_ended() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .expect("sleep is everywhere");
        let pid = i64::from(child.id());
        let start = ProcStat::read(&pid.to_string()).map(|stat| stat.start_time);
        child.kill().unwrap();
        let timeout = std::time::Duration::from_secs(5);
        redsync_testkit::wait_until("the killed process has ended", timeout, || {
            has_ended(pid, start)
        });
        child.wait().unwrap();
    }

    #[test]
    fn the_stat_of_a_process_is_read_whatever_its_name() {
        let stat = "7 (a) Z (b) S 1 7 7 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 3 0 4711 0 0";
        let parsed = ProcStat::parse(stat).unwrap();
        assert_eq!(
            (parsed.pid, parsed.start_time, parsed.has_ended),
            (7, 4711, false)
        );
        let first_thread_ended = stat.replace(") S ", ") Z ");
        assert!(!ProcStat::parse(&first_thread_ended).unwrap().has_ended);
        assert!(
            ProcStat::parse(&first_thread_ended.replace(" 20 0 3 ", " 20 0 1 "))
                .unwrap()
                .has_ended
        );
        assert!(ProcStat::parse("").is_none());
    }
}
