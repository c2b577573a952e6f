//! Implements the watchdog: a second process that ends the command if redsync stalls or dies. No
//! process of the command runs after the deadline, which is shortly before the lock expires.
//!
//! `run` starts this program a second time, before the command. The watchdog reads from a pipe.
//! redsync writes the lock's token and the first deadline, then the command's group, and a new
//! deadline after each renewal.
//!
//! If a deadline passes, redsync is stopped or has stalled. The watchdog then stops the command's
//! processes (`stop_timer`). It continues them if a later deadline arrives, and kills them one
//! expiry later, when none can arrive any more.
//!
//! If redsync dies, the kernel closes the pipe. On Linux, it also sends SIGTERM to the command
//! itself (`child`). The watchdog sends SIGTERM to the other processes (`descendants`), and SIGKILL
//! at the deadline.

use std::cell::Cell;
use std::env;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::task::Poll;
use std::thread::{self, sleep};
use std::time::Duration;

use nix::sys::signal::{self, SigSet};
use redsync::Token;
use redsync::clock::{Clock, Instant, SystemClock};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};

use crate::exit::Exit;
use crate::process::descendants::{DescendantScanner, NO_TOKEN, random_digits};
use crate::process::forwarders::without_forwarded;
use crate::process::group::{Group, send_to_each};
use crate::process::process_table::Process;
use crate::process::reaper::Reaper;
use crate::process::stop_timer::{Stopped, with_stop_timer};
use crate::process::terminal_signals;
use crate::report::Report;
use crate::sys;

/// redsync's end of the pipe. Dropping it without [`dismiss`](Self::dismiss) makes the watchdog end
/// the command.
pub(crate) struct Watchdog {
    process: Option<Child>,
    /// True if a command may have started.
    expects_command: Cell<bool>,
    last_deadline: Cell<Option<Instant>>,
    /// True if a deadline passed before the next one was sent, until
    /// [`take_missed_deadline`](Self::take_missed_deadline).
    has_missed_deadline: Cell<bool>,
    /// Like `has_missed_deadline`, but never reset.
    has_ever_missed_deadline: Cell<bool>,
}

impl Watchdog {
    /// Starts a watchdog.
    ///
    /// Call this before the command starts. Until [`watch`](Self::watch), the watchdog does not
    /// know the command.
    pub(crate) fn start(expiry: Duration, report: &Report) -> Self {
        let started = sys::this_program().ok_or_else(|| io::Error::other(sys::WHY_NO_PROGRAM));
        let process = started.and_then(|program| Self::spawn(&program, expiry));
        if let Err(error) = &process {
            let message = format!(
                "cannot start the watchdog ({error}): if redsync is stopped or killed, processes \
                 of the command may keep running"
            );
            report.note("not_watched", &message);
        }
        Self::new(process.ok())
    }

    /// Returns a handle without a watchdog process.
    pub(crate) const fn none() -> Self {
        Self::new(None)
    }

    const fn new(process: Option<Child>) -> Self {
        Self {
            process,
            expects_command: Cell::new(false),
            last_deadline: Cell::new(None),
            has_missed_deadline: Cell::new(false),
            has_ever_missed_deadline: Cell::new(false),
        }
    }

    /// Spawns the process. The [`Reaper`] reaps it if it ends before redsync.
    fn spawn(program: &Path, expiry: Duration) -> io::Result<Child> {
        let watchdog = Command::new(program)
            .arg0("redsync")
            .arg(ARGUMENT)
            .arg(getpid().as_raw_nonzero().to_string())
            .arg(expiry.as_millis().to_string())
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A group of its own, because signals for redsync's group (Ctrl-C, `kill -9 -GROUP`)
            // must not reach the watchdog.
            .process_group(0)
            .spawn()?;

        let pipe = watchdog.stdin.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        // A stopped watchdog must not block redsync.
        rustix::io::ioctl_fionbio(pipe, true)?;
        Ok(watchdog)
    }

    /// Sends the lock's token. Call this before the command starts: if redsync dies before
    /// [`watch`](Self::watch), the watchdog finds the command by its token. Returns false if the
    /// watchdog has ended.
    pub(crate) fn expect(&self, token: &Token) -> bool {
        self.expects_command.set(true);
        self.write_bytes(&random_digits(token))
    }

    /// Sends the pid of the command, which is also the id of its group.
    pub(crate) fn watch(&self, leader: Pid) {
        self.write(u64::from(leader.as_raw_nonzero().get().unsigned_abs()));
    }

    /// Sends the deadline, after which no process of the command may run.
    pub(crate) fn send_deadline(&self, deadline: Instant) {
        if self.last_deadline.get() == Some(deadline) {
            return;
        }
        self.write(deadline.as_nanos());

        // Checked after the write, because the old deadline may pass while redsync stalls just
        // before it.
        if self.is_overdue() {
            self.has_missed_deadline.set(true);
            self.has_ever_missed_deadline.set(true);
        }
        self.last_deadline.set(Some(deadline));
    }

    /// Reports that the command has received SIGTERM. If redsync dies after this, the watchdog
    /// sends no second one, which could abort a cleanup.
    pub(crate) fn send_terminated(&self) {
        self.write(TERMINATED);
    }

    /// Moves the deadline, but only to an earlier time.
    pub(crate) fn shorten_deadline(&self, deadline: Instant) {
        let earliest = self
            .last_deadline
            .get()
            .map_or(deadline, |last| last.min(deadline));
        self.send_deadline(earliest);
    }

    /// Returns true if the watchdog may have stopped the command.
    pub(crate) fn is_overdue(&self) -> bool {
        let has_passed = self
            .last_deadline
            .get()
            .is_some_and(|deadline| deadline <= SystemClock.now());
        self.process.is_some() && (has_passed || self.has_missed_deadline.get())
    }

    /// Completes if [`is_overdue`](Self::is_overdue). It registers no waker: after a stall, the
    /// caller's timers are due and poll it.
    pub(crate) async fn overdue(&self) {
        poll_fn(|_| {
            if self.is_overdue() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Returns true if redsync has missed a deadline since the last call.
    pub(crate) fn take_missed_deadline(&self) -> bool {
        self.has_missed_deadline.take()
    }

    /// Ends the watchdog without harm to the command. The `reaper` waits for its exit, so the
    /// release is not delayed.
    pub(crate) fn dismiss(mut self, reaper: &Reaper) {
        if let Some(killed) = self.kill() {
            reaper.reap_before_exit(killed);
        }
    }

    /// Kills the watchdog, because after a short command it is still starting up, and would be slow
    /// to exit. Returns `None` if it has ended already.
    fn kill(&mut self) -> Option<Pid> {
        let may_have_stopped = self.has_ever_missed_deadline.get() || self.is_overdue();
        let mut process = self.process.take()?;

        // An open pipe proves that the pid is still the watchdog's. The reaper may have reaped it
        // long ago.
        match process.stdin.as_ref()?.write_all(&DISMISSED.to_le_bytes()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => None,
            // Not killed, because it must first continue the processes that it has stopped. Then it
            // exits.
            _ if may_have_stopped => Some(Pid::from_child(&process))
                .filter(|pid| kill_process(*pid, Signal::CONT).is_ok()),
            _ => process.kill().ok().map(|()| Pid::from_child(&process)),
        }
    }

    fn write(&self, word: u64) {
        self.write_bytes(&word.to_le_bytes());
    }

    /// Returns false if the watchdog has ended, or has not read for hours.
    fn write_bytes(&self, bytes: &[u8]) -> bool {
        let pipe = self
            .process
            .as_ref()
            .and_then(|process| process.stdin.as_ref());
        pipe.is_none_or(|mut pipe| pipe.write_all(bytes).is_ok())
    }
}

/// Leaves no zombie if redsync got no lock.
impl Drop for Watchdog {
    fn drop(&mut self) {
        if !self.expects_command.get()
            && let Some(killed) = self.kill()
        {
            let _ = waitpid(Some(killed), WaitOptions::empty());
        }
    }
}

/// The argument that makes this program a watchdog. It is not a subcommand, so the help, the
/// completions and the suggestions do not show it.
const ARGUMENT: &str = "__watch";

/// Special words on the pipe, in place of a deadline.
const DISMISSED: u64 = u64::MAX;
const TERMINATED: u64 = u64::MAX - 1;

/// Runs the watchdog or the terminal signal listener to its end, if redsync has started its own program
/// as one of them. Returns `None` for an ordinary command line.
pub(crate) fn run_internal_process() -> Option<Exit> {
    match env::args_os().nth(1)?.to_str()? {
        ARGUMENT => _ = watch(),
        terminal_signals::ARGUMENT => terminal_signals::listen(),
        _ => return None,
    }
    Some(Exit::Success)
}

/// The main function of the watchdog. Returns `None` if there was nothing to end.
fn watch() -> Option<()> {
    // Blocks signals that are meant for redsync or its whole session. The watchdog ends after
    // redsync.
    let _ = ignored_signals().thread_block();
    sys::set_process_name(c"redsync-watch");

    let redsync = env::args()
        .nth(2)
        .and_then(|pid| Pid::from_raw(pid.parse().ok()?));
    let millis = env::args().nth(3).and_then(|millis| millis.parse().ok());
    let expiry = Duration::from_millis(millis.unwrap_or(0));

    // Unbuffered, because poll(2) would not see words that are in a buffer.
    let mut pipe = File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
    let mut token = NO_TOKEN;
    // Fails if redsync got no lock.
    pipe.read_exact(&mut token).ok()?;

    let scanner = DescendantScanner::new(redsync, token);
    let first = Instant::from_nanos(read_word(&mut pipe)?);
    let had_handler = AtomicBool::new(false);
    let is_terminated = Cell::new(false);
    let program = redsync.and_then(sys::process_name);
    let scan = || {
        scanner.scan();
        let has_handler = scanner.group().is_some_and(handles_sigterm);
        had_handler.store(has_handler, Ordering::Relaxed);
    };

    with_scan_thread(scan, |request_scan| {
        let deadline = enforce_deadlines(
            &mut pipe,
            first,
            expiry,
            &scanner,
            &is_terminated,
            request_scan,
        )?;

        // redsync has died. Its command has until the deadline to end.
        let died = SystemClock.now();
        let end_command = || {
            let Some(command) = scanner.group() else {
                // redsync died before it sent the command's pid. The kernel has usually sent
                // SIGTERM to the command, unless redsync died before the command had requested the
                // parent-death signal.
                sleep(deadline.saturating_since(died).min(UNKNOWN_PID_KILL_DELAY));
                return;
            };

            let may_clean_up = handles_sigterm(command) || had_handler.load(Ordering::Relaxed);
            let cleanup_start = if is_terminated.get() {
                Some(Instant::from_nanos(0))
            } else {
                may_clean_up.then(|| died - NOTICE_TIME)
            };
            terminate(
                command,
                &scanner,
                program.as_deref(),
                cleanup_start,
                deadline,
            );
        };
        let scan_at = last_scan(deadline, expiry);
        with_stop_timer(deadline, &scanner, (scan_at, request_scan), end_command);

        kill(&scanner);
        Some(())
    })
}

fn ignored_signals() -> SigSet {
    use signal::Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2};
    [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2]
        .into_iter()
        .collect()
}

fn parse_group(word: u64) -> Option<Group> {
    // For kill(2), group 1 means all processes.
    let leader = Pid::from_raw(i32::try_from(word).ok()?).filter(|leader| !leader.is_init())?;
    Some(Group::new(leader))
}

/// Enforces each deadline until redsync dies, and returns the last one. Returns `None` if redsync
/// dismissed the watchdog.
fn enforce_deadlines(
    pipe: &mut File,
    mut deadline: Instant,
    expiry: Duration,
    scanner: &DescendantScanner,
    is_terminated: &Cell<bool>,
    request_scan: &dyn Fn(),
) -> Option<Instant> {
    let mut stopped: Option<Stopped> = None;
    let mut is_killed = false;
    // The delay saves short commands the cost of a scan.
    let first_scan = SystemClock.now() + FIRST_SCAN;
    let mut next_scan = Some(first_scan);

    loop {
        let next = match stopped {
            None => next_scan.map_or(deadline, |scan| scan.min(deadline)),
            // Even a renewal that redsync made just before it stalled has expired by then.
            Some(_) if !is_killed => deadline + expiry,
            Some(_) => SystemClock.now() + LONGEST_WAIT,
        };

        // Reads first, so that a watchdog that was itself delayed does not act on an old deadline.
        if is_readable(pipe, next) {
            let Some(word) = read_word(pipe) else {
                return Some(deadline);
            };
            match (word, scanner.group()) {
                (DISMISSED, _) => {
                    if let Some(stopped) = stopped {
                        stopped.resume(scanner);
                    }
                    return None;
                }
                (TERMINATED, _) => is_terminated.set(true),
                (_, None) => {
                    scanner.set_group(parse_group(word)?);
                    // The command may have started after the deadline, if redsync stalled just
                    // before.
                    if stopped.is_some() {
                        scanner.send(&[], Signal::STOP);
                        is_killed = false;
                    }
                }
                (_, Some(_)) => {
                    deadline = Instant::from_nanos(word);
                    if let Some(stopped) = stopped.take_if(|_| SystemClock.now() < deadline) {
                        stopped.resume(scanner);
                        is_killed = false;
                    }
                    next_scan = Some(first_scan.max(SystemClock.now()));
                }
            }
        } else if SystemClock.now() < next || is_killed {
            // Nothing is due yet.
        } else if stopped.is_some() {
            // Stopped processes keep their connections and files, and any SIGCONT would let them
            // run without the lock.
            send_sigkill(scanner, &scanner.scan());
            is_killed = true;
        } else if next == deadline {
            stopped = Some(Stopped::stop_all(scanner));
        } else {
            next_scan = Some(last_scan(deadline, expiry)).filter(|scan| SystemClock.now() < *scan);
            request_scan();
        }
    }
}

/// Returns the time for a scan shortly before the deadline, so that SIGSTOP reaches nearly all
/// processes without another scan.
fn last_scan(deadline: Instant, expiry: Duration) -> Instant {
    deadline - (expiry / 4).min(Duration::from_secs(2))
}

/// Runs `work` beside a thread that scans on request. Requests during a scan coalesce into one more
/// scan.
///
/// SAFETY RULE (protocol §11): scans run on their own thread, so that a slow one does not delay
/// SIGSTOP.
fn with_scan_thread<T>(scan: impl Fn() + Sync, work: impl FnOnce(&(dyn Fn() + Sync)) -> T) -> T {
    let scan = &scan;
    thread::scope(|scope| {
        let (sender, requests) = mpsc::sync_channel(1);
        let serve_requests = move || {
            for () in &requests {
                scan();
            }
        };
        match thread::Builder::new().spawn_scoped(scope, serve_requests) {
            Ok(_) => work(&|| _ = sender.try_send(())),
            Err(_) => work(scan),
        }
    })
}

/// Waits for a word or the end of the pipe. May return false before `until`.
fn is_readable(pipe: &File, until: Instant) -> bool {
    let wait = Timespec::try_from(until.saturating_since(SystemClock.now()).min(LONGEST_WAIT))
        .unwrap_or_default();
    poll(&mut [PollFd::new(pipe, PollFlags::IN)], Some(&wait)) == Ok(1)
}

fn read_word(pipe: &mut impl Read) -> Option<u64> {
    let mut word = [0; size_of::<u64>()];
    pipe.read_exact(&mut word).ok()?;
    Some(u64::from_le_bytes(word))
}

fn handles_sigterm(command: Group) -> bool {
    sys::handles_sigterm(command.leader)
}

/// Sends SIGTERM, and waits until all processes have ended or the deadline has come.
///
/// Some processes have received SIGTERM already: the command from Linux, or all of them from
/// redsync. A process that started after `cleanup_start` may belong to a signal handler's cleanup,
/// and gets none.
fn terminate(
    command: Group,
    scanner: &DescendantScanner,
    program: Option<&str>,
    cleanup_start: Option<Instant>,
    deadline: Instant,
) {
    let is_in_time = || SystemClock.now() < deadline;
    if !is_in_time() {
        return;
    }

    let mut found = scanner.scan_all();
    let recipients = without_forwarded(found.clone(), program);

    // Linux cancels the parent-death signal if a process changes its credentials. Other systems
    // have no such signal.
    if sys::has_other_credentials(command.leader)
        || (!sys::SIGNALS_AT_DEATH && cleanup_start.is_none())
    {
        scanner.send(&recipients, Signal::TERM);
    } else {
        // Some programs treat a second SIGTERM as an order to hurry.
        let is_work = |process: &&Process| {
            process.pid != command.leader
                && cleanup_start.is_none_or(|since| sys::started_before(process, since))
        };
        let work: Vec<_> = recipients
            .iter()
            .filter(is_work)
            .map(Process::identity)
            .collect();
        send_to_each(&work, Signal::TERM);
    }

    // After the deadline, another client may hold the lock, so stopped processes must not run on.
    if is_in_time() {
        scanner.send(&recipients, Signal::CONT);
    }

    while is_in_time() && !(found.is_empty() && (command.is_empty() || sys::shows_all_processes()))
    {
        sleep(POLL);
        // They may have started cleanup processes before they ended.
        if scanner.are_gone() {
            found = scanner.scan_all();
        }
    }
}

/// Kills the remaining processes after redsync's death.
fn kill(scanner: &DescendantScanner) {
    Stopped::stop_all(scanner);
    for _ in 0..MAX_KILLS {
        // Scans first: once a parent has ended, its children can no longer be traced to the
        // command.
        let found = scanner.scan_all();
        send_sigkill(scanner, &found);

        // Without the command's pid, an empty scan proves nothing: its token shows only after
        // exec(2).
        if found.is_empty() && scanner.group().is_some() {
            return;
        }
        sleep(POLL);
    }
}

/// Sends SIGKILL. SIGCONT follows, because su and sudo stop when their child does, and the watchdog
/// may lack the permission to kill them.
fn send_sigkill(scanner: &DescendantScanner, processes: &[Process]) {
    scanner.send(&[], Signal::KILL);
    // Also by pid, because a process may have left the group since the scan.
    let identities: Vec<_> = processes.iter().map(Process::identity).collect();
    send_to_each(&identities, Signal::KILL);
    scanner.send(processes, Signal::CONT);
}

/// How long the watchdog may take to notice redsync's death on a busy machine.
const NOTICE_TIME: Duration = Duration::from_millis(80);

/// The time from the command's start to the first scan.
const FIRST_SCAN: Duration = Duration::from_millis(50);

/// The longest timeout for poll(2), whose clock stands still while the machine is suspended.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// How many times the watchdog sends SIGKILL. A repetition finds processes that started during the
/// last scan. Processes that wait for a disk, or that the watchdog may not signal, survive all of
/// them.
const MAX_KILLS: usize = 20;

/// The time until SIGKILL, at most, for a command whose pid redsync did not send before it died.
const UNKNOWN_PID_KILL_DELAY: Duration = Duration::from_secs(1);

/// The interval to poll the group, because the kernel reports no event for its end.
const POLL: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_during_a_scan_coalesce_into_one_more_scan() {
        let (begin, begun) = mpsc::channel();
        let (end, ended) = mpsc::channel::<()>();
        let ended = std::sync::Mutex::new(ended);
        let scan = move || {
            begin.send(()).unwrap();
            let _ = ended.lock().unwrap().recv();
        };
        with_scan_thread(scan, |request_scan| {
            request_scan();
            begun.recv_timeout(Duration::from_secs(20)).unwrap();
            for _ in 0..3 {
                request_scan();
            }
            drop(end);
        });
        assert_eq!(begun.iter().count(), 1);
    }

    #[test]
    fn the_last_deadline_counts_unless_the_watchdog_was_dismissed() {
        // No deadline passes, so no process gets a signal.
        const NEVER: u64 = u64::MAX / 2;
        let read = |words: &[u64], rest: &[u8]| {
            let mut bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
            bytes.extend(rest);
            let (reader, mut writer) = io::pipe().unwrap();
            writer.write_all(&bytes).unwrap();
            drop(writer);
            let mut pipe = File::from(std::os::fd::OwnedFd::from(reader));
            let scanner = DescendantScanner::new(None, NO_TOKEN);
            let deadline = enforce_deadlines(
                &mut pipe,
                Instant::from_nanos(NEVER),
                Duration::ZERO,
                &scanner,
                &Cell::new(false),
                &|| {},
            )?;
            Some((scanner.group()?.leader.as_raw_nonzero().get(), deadline))
        };
        let at = Instant::from_nanos;
        assert_eq!(
            read(&[42, NEVER + 5, NEVER + 9], &[]),
            Some((42, at(NEVER + 9)))
        );
        assert_eq!(
            read(&[42, NEVER + 5, NEVER + 9], &[1, 2, 3]),
            Some((42, at(NEVER + 9))),
            "an incomplete word does not count"
        );
        assert_eq!(read(&[42], &[]), Some((42, at(NEVER))));
        assert_eq!(read(&[42, NEVER, DISMISSED], &[]), None);
        assert_eq!(read(&[DISMISSED], &[]), None);
        for invalid in [0, 1, u64::from(u32::MAX)] {
            assert_eq!(read(&[invalid, 5], &[]), None);
        }
        assert_eq!(read(&[], &[]), None);
    }
}
