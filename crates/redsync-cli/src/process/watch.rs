//! The watcher: a process that ends the command's processes after redsync was killed by SIGKILL.
//!
//! When redsync dies, the kernel signals only the command itself (`child`), not the processes that it started.
//! So `run` starts this program a second time, before the command. The watcher reads from a pipe. redsync
//! writes the lock's token and the first deadline, then the command's group, and after each renewal the deadline by which all processes must have
//! ended.
//!
//! When redsync dies, the kernel closes the pipe. The watcher then sends SIGTERM, and SIGKILL at the
//! deadline. `remains` finds processes outside the command's group.

use std::cell::Cell;
use std::env;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread::{self, sleep};
use std::time::Duration;

use nix::sys::signal::{self, SigSet};
use redsync::Token;
use redsync::clock::{Clock, Instant, SystemClock};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, WaitOptions, getpid, waitpid};

use crate::exit::Exit;
use crate::process::freezer::Freezer;
use crate::process::group::{Group, send_to};
use crate::process::orphans::Orphans;
use crate::process::remains::{NO_TOKEN, Remains, has_other_rights};
use crate::report::Report;

/// redsync's end of the pipe. Dropping it without [`dismiss`](Self::dismiss) makes the watcher end the
/// command.
pub(crate) struct Watcher {
    process: Option<Child>,
    /// True if a command may have started.
    expects_command: Cell<bool>,
    last_deadline: Cell<Option<Instant>>,
}

impl Watcher {
    /// Starts a watcher, on Linux only.
    ///
    /// Call this before the command starts. Until [`watch`](Self::watch), the watcher does not know the
    /// command.
    pub(crate) fn start(report: &Report) -> Self {
        if !cfg!(target_os = "linux") {
            return Self::none();
        }
        let started = this_program().ok_or_else(|| io::ErrorKind::NotFound.into());
        let process = started.and_then(|program| Self::spawn(&program));
        if let Err(error) = &process {
            let message = format!(
                "cannot start the watcher ({error}): if redsync is killed by SIGKILL, processes of the command may run on"
            );
            report.note("not_watched", &message);
        }
        Self { process: process.ok(), expects_command: Cell::new(false), last_deadline: Cell::new(None) }
    }

    /// No watcher.
    pub(crate) const fn none() -> Self {
        Self { process: None, expects_command: Cell::new(false), last_deadline: Cell::new(None) }
    }

    /// `orphans` reaps the watcher if it ends before redsync.
    fn spawn(program: &Path) -> io::Result<Child> {
        let watcher = Command::new(program)
            .arg0("redsync")
            .arg(WORD)
            .arg(getpid().as_raw_nonzero().to_string())
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A group of its own, because signals for redsync's group (Ctrl-C, `kill -9 -GROUP`) must not
            // reach the watcher.
            .process_group(0)
            .spawn()?;
        let pipe = watcher.stdin.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        // A stopped watcher must not block redsync.
        rustix::io::ioctl_fionbio(pipe, true)?;
        Ok(watcher)
    }

    /// Tells the watcher the lock's token. Call this before the command starts: if redsync dies before [`watch`](Self::watch),
    /// the watcher finds the command by its token. Returns false if the watcher has ended.
    pub(crate) fn expect(&self, token: &Token) -> bool {
        self.expects_command.set(true);
        self.write_bytes(token.as_str().as_bytes().first_chunk().unwrap_or(&NO_TOKEN))
    }

    /// Tells the watcher the command's group.
    pub(crate) fn watch(&self, command: Group) {
        self.write(u64::from(command.leader.as_raw_nonzero().get().unsigned_abs()));
    }

    /// Tells the watcher by when it must have ended the command if redsync dies.
    pub(crate) fn send_deadline(&self, deadline: Instant) {
        if self.last_deadline.replace(Some(deadline)) != Some(deadline) {
            self.write(deadline.as_nanos());
        }
    }

    /// Ends the watcher: the command has ended, has not started, or may run on. `orphans` reaps it, so the release need not wait.
    pub(crate) fn dismiss(mut self, orphans: &Orphans) {
        if let Some(killed) = self.kill() {
            orphans.reap_before_exit(killed);
        }
    }

    /// Kills the watcher, because after a short command it is still loading. Returns `None` if it has ended already.
    fn kill(&mut self) -> Option<Pid> {
        let mut process = self.process.take()?;
        // An open pipe proves that the pid is still the watcher's. `orphans` may have reaped it long ago.
        match process.stdin.as_ref()?.write_all(&DISMISSED.to_le_bytes()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => None,
            _ => process.kill().ok().map(|()| Pid::from_child(&process)),
        }
    }

    fn write(&self, word: u64) {
        self.write_bytes(&word.to_le_bytes());
    }

    /// Returns false if the watcher has ended, or has not read for hours.
    fn write_bytes(&self, bytes: &[u8]) -> bool {
        let pipe = self.process.as_ref().and_then(|process| process.stdin.as_ref());
        pipe.is_none_or(|mut pipe| pipe.write_all(bytes).is_ok())
    }
}

/// Leaves no zombie if redsync got no lock.
impl Drop for Watcher {
    fn drop(&mut self) {
        if !self.expects_command.get()
            && let Some(killed) = self.kill()
        {
            let _ = waitpid(Some(killed), WaitOptions::empty());
        }
    }
}

/// The argument that makes this program a watcher. It is not a subcommand, so the help, the completions and the suggestions do
/// not show it.
const WORD: &str = "__watch";

/// Sent instead of a deadline.
const DISMISSED: u64 = u64::MAX;

/// The watcher's own side.
#[derive(Debug)]
pub(crate) struct WatcherProcess;

impl WatcherProcess {
    /// Returns `None` if the arguments do not ask for a watcher.
    pub(crate) fn from_arguments() -> Option<Self> {
        (env::args_os().nth(1)? == WORD).then_some(Self)
    }

    /// Waits until redsync dies, and then ends the command's processes.
    pub(crate) fn begin(self) -> Exit {
        // Blocks signals that are meant for redsync or its whole session. The watcher ends after redsync.
        let _ = ignored_signals().thread_block();
        // Without this, `ps -e` shows the name `exe`, after the link that the watcher was started by.
        #[cfg(target_os = "linux")]
        let _ = rustix::thread::set_name(c"redsync-watch");
        let redsync = env::args().nth(2).and_then(|pid| Pid::from_raw(pid.parse().ok()?));
        let mut pipe = io::stdin().lock();
        let mut token = NO_TOKEN;
        // Fails if redsync got no lock.
        if pipe.read_exact(&mut token).is_err() {
            return Exit::Success;
        }
        let mut remains = Remains::new(redsync, token);
        let Some(deadline) = read_word(&mut pipe) else { return Exit::Success };
        let Some(group) = read_word(&mut pipe) else {
            end_just_started(&mut remains, Instant::from_nanos(deadline));
            return Exit::Success;
        };
        let Some(command) = group_of(group) else { return Exit::Success };
        if let Some((deadline, _freezer)) = outlive(command, deadline, &mut pipe, &mut remains) {
            end(command, &mut remains, deadline);
        }
        Exit::Success
    }
}

fn ignored_signals() -> SigSet {
    use signal::Signal::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2};
    [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2].into_iter().collect()
}

/// Ends a command that started while redsync died. It has the token in its environment from exec(2) on.
///
/// Usually the kernel has sent it SIGTERM. But redsync may have died before the command could ask for that.
fn end_just_started(remains: &mut Remains, deadline: Instant) {
    let now = SystemClock.now();
    sleep(deadline.min(now + GRACE).saturating_since(now));
    // No other process is in this group.
    let own = Group { leader: getpid() };
    for _ in 0..KILLS {
        send_to(remains.find(own), Signal::KILL);
        sleep(POLL);
    }
}

fn group_of(word: u64) -> Option<Group> {
    // For kill(2), group 1 means all processes.
    let leader = Pid::from_raw(i32::try_from(word).ok()?).filter(|leader| !leader.is_init())?;
    Some(Group { leader })
}

/// Waits for redsync's death. Returns the last deadline, and a freezer for it. Returns `None` if redsync dismissed the watcher.
///
/// Looks for the command's processes after each renewal, so a short command costs no search of /proc.
fn outlive(
    command: Group,
    deadline: u64,
    pipe: &mut impl Read,
    remains: &mut Remains,
) -> Option<(Instant, Freezer)> {
    let known = Mutex::new(Vec::new());
    let known = || known.lock().unwrap_or_else(PoisonError::into_inner);
    let look = || {
        // After redsync's death, SIGTERM would wait for this look.
        if !is_hung_up() {
            remains.look(command);
            known().clone_from(&remains.known);
        }
    };
    with_looks(look, |ask_for_look| {
        let deadline = last_deadline(deadline, pipe, ask_for_look)?;
        Some((deadline, Freezer::at(deadline, command, &known())))
    })
}

/// Runs `work`, which may ask for looks. One further look serves all that it asks for during a look.
///
/// SAFETY RULE (protocol §11): another thread looks, so that a search under way does not delay the freezer.
fn with_looks<T>(look: impl FnMut() + Send, work: impl FnOnce(&dyn Fn()) -> T) -> T {
    let look = Mutex::new(look);
    let look = || look.lock().unwrap_or_else(PoisonError::into_inner)();
    thread::scope(|scope| {
        let (ask, asked) = mpsc::sync_channel(1);
        match thread::Builder::new().spawn_scoped(scope, move || asked.iter().for_each(|()| look())) {
            Ok(_) => work(&|| _ = ask.try_send(())),
            Err(_) => work(&look),
        }
    })
}

/// Reads the pipe to its end, after the first deadline. Calls `renewed` for each further one. `None` if redsync dismissed the watcher.
fn last_deadline(mut deadline: u64, pipe: &mut impl Read, renewed: impl Fn()) -> Option<Instant> {
    while let Some(word) = read_word(pipe) {
        if word == DISMISSED {
            return None;
        }
        deadline = word;
        renewed();
    }
    Some(Instant::from_nanos(deadline))
}

/// True if redsync has closed the pipe, even if words are still unread.
fn is_hung_up() -> bool {
    // poll(2) reports a hang-up without being asked.
    poll(&mut [PollFd::new(&io::stdin(), PollFlags::empty())], Some(&Timespec::default())) == Ok(1)
}

fn read_word(pipe: &mut impl Read) -> Option<u64> {
    let mut word = [0; size_of::<u64>()];
    pipe.read_exact(&mut word).ok()?;
    Some(u64::from_le_bytes(word))
}

/// Sends SIGTERM, and SIGKILL at the deadline to the remaining processes.
fn end(command: Group, remains: &mut Remains, deadline: Instant) {
    let _for_the_known = Freezer::at(deadline, command, &remains.known);
    if SystemClock.now() < deadline {
        let outside = remains.find(command);
        let _for_all = Freezer::at(deadline, command, outside);
        // The kernel has sent SIGTERM to the leader, and some programs treat a second one as an order to
        // hurry. The kernel does not send it to a process that has changed its user.
        if has_other_rights(command.leader) {
            command.send(Signal::TERM);
        } else {
            command.send_to_followers(Signal::TERM);
        }
        send_to(outside, Signal::TERM);
        // After the deadline, another client may hold the lock, so stopped processes must not run on.
        if SystemClock.now() < deadline {
            command.send_with(outside, Signal::CONT);
        }
        while SystemClock.now() < deadline && !(command.is_empty() && remains.are_gone()) {
            sleep(POLL);
        }
    }
    command.send_with(&remains.known, Signal::STOP);
    for _ in 0..KILLS {
        // Searches first, because the descendants of a process lose their link when it ends.
        let outside = remains.find(command);
        command.kill_with(outside);
        if outside.is_empty() {
            return;
        }
        sleep(POLL);
    }
}

/// How often the watcher repeats SIGKILL. A repetition finds processes that started during the last search.
/// Processes that wait for a disk, or that the watcher may not signal, survive it anyway.
const KILLS: usize = 20;

/// How long a command may take to end that started while redsync died.
const GRACE: Duration = Duration::from_secs(1);

/// The interval to poll the group, because the kernel reports no event for its end.
const POLL: Duration = Duration::from_millis(5);

/// This program's file. The link in proc(5) works even if the file was replaced or deleted. `None` if the
/// path is unknown, as in a chroot without /proc.
pub(crate) fn this_program() -> Option<PathBuf> {
    let link = Path::new("/proc/self/exe");
    if link.exists() { Some(link.to_owned()) } else { env::current_exe().ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_look_serves_all_renewals_that_come_during_a_look() {
        let ((begin, begun), (end, ended)) = (mpsc::channel(), mpsc::channel::<()>());
        let look = move || {
            begin.send(()).unwrap();
            let _ = ended.recv();
        };
        with_looks(look, |ask_for_look| {
            ask_for_look();
            begun.recv_timeout(Duration::from_secs(20)).unwrap();
            (0..3).for_each(|_| ask_for_look());
            drop(end);
        });
        assert_eq!(begun.iter().count(), 1);
    }

    #[test]
    fn the_last_deadline_counts_unless_the_watcher_was_dismissed() {
        let read = |words: &[u64], rest: &[u8]| {
            let mut bytes: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
            bytes.extend(rest);
            let mut pipe = bytes.as_slice();
            let leader = group_of(read_word(&mut pipe)?)?.leader;
            Some((leader.as_raw_nonzero().get(), last_deadline(0, &mut pipe, || {})?))
        };
        let at = Instant::from_nanos;
        assert_eq!(read(&[42, 5, 9], &[]), Some((42, at(9))));
        assert_eq!(read(&[42, 5, 9], &[1, 2, 3]), Some((42, at(9))), "an incomplete word does not count");
        assert_eq!(read(&[42], &[]), Some((42, at(0))));
        assert_eq!(read(&[42, 5, DISMISSED], &[]), None);
        assert_eq!(read(&[DISMISSED], &[]), None);
        for invalid in [0, 1, u64::from(u32::MAX)] {
            assert_eq!(read(&[invalid, 5], &[]), None);
        }
        assert_eq!(read(&[], &[]), None);
    }
}
