//! Runs the `redsync` command in a test's own directory.
#![allow(dead_code, reason = "each test file uses its part")]

pub(crate) mod completions;
pub(crate) mod doctor;
mod outcome;

use std::borrow::Borrow;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use redsync_testkit::{RedisServer, Stopwatch, process_state, temporary_directory, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) use self::outcome::Outcome;

/// The deadline for an event. It is long, because a passing test never waits for it.
pub(crate) const SOON: Duration = Duration::from_secs(20);

/// A simulated machine: a directory for redsync's state and the test's files, and the nodes in
/// `REDSYNC_NODES`.
pub(crate) struct Machine {
    directory: TempDir,
    nodes: String,
    /// Off in most tests, because their servers have just started and would not vote.
    restart_guard: &'static str,
}

impl Machine {
    /// Uses the local store.
    pub(crate) fn new() -> Self {
        Self {
            directory: temporary_directory(),
            nodes: String::new(),
            restart_guard: "off",
        }
    }

    /// Moves the directory to the disk, because a file system in memory often ignores setuid.
    pub(crate) fn on_disk(self) -> Self {
        Self {
            directory: TempDir::new().unwrap(),
            ..self
        }
    }

    /// Uses these servers as nodes.
    pub(crate) fn with_nodes(servers: impl IntoIterator<Item = impl Borrow<RedisServer>>) -> Self {
        let urls: Vec<String> = servers
            .into_iter()
            .map(|server| server.borrow().url())
            .collect();
        Self {
            nodes: urls.join(","),
            ..Self::new()
        }
    }

    /// Returns a machine for each kind of store: the local one, the first server alone, and all
    /// servers.
    pub(crate) fn each_store(servers: &[RedisServer]) -> [Self; 3] {
        [
            Self::new(),
            Self::with_nodes([&servers[0]]),
            Self::with_nodes(servers),
        ]
    }

    /// Uses these URLs as nodes.
    pub(crate) fn with_urls(urls: &str) -> Self {
        Self {
            nodes: urls.to_owned(),
            ..Self::new()
        }
    }

    /// Keeps redsync's default for the restart guard.
    pub(crate) fn with_default_restart_guard(self) -> Self {
        Self {
            restart_guard: "",
            ..self
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Waits until a command has written a line to a file, and returns it.
    #[track_caller]
    pub(crate) fn wait_for_file(&self, name: &str) -> String {
        wait_until(&format!("{name} is written"), SOON, || {
            self.read(name).ends_with('\n')
        });
        self.read(name).trim().to_owned()
    }

    /// Prepares the command. It runs in the test's directory.
    pub(crate) fn command<A: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = A>,
    ) -> Command {
        let mut command = self.environment();
        command.arg(env!("CARGO_BIN_EXE_redsync")).args(arguments);
        command
    }

    /// Prepares a shell script, in which `$redsync` is the command.
    pub(crate) fn shell(&self, script: &str) -> Command {
        let mut command = self.environment();
        command
            .args(["sh", "-c", script])
            .env("redsync", env!("CARGO_BIN_EXE_redsync"));
        command
    }

    fn environment(&self) -> Command {
        // A test runner in the background (`&`) ignores INT and QUIT, and its children would
        // inherit that.
        let mut command = Command::new("env");
        command
            .arg("--default-signal=INT,QUIT,HUP,TERM,USR1,USR2,TSTP,TTIN,TTOU,CONT")
            .current_dir(self.directory.path())
            .env("HOME", self.directory.path())
            .env("XDG_STATE_HOME", self.directory.path().join("state"))
            .env_remove("REDSYNC_NODES")
            .env_remove("REDSYNC_MACHINE")
            .env_remove("REDSYNC_PREFIX")
            .env_remove("SUDO_UID")
            .env("REDSYNC_NODES_FILE", "none")
            .env("REDSYNC_RESTART_GUARD", self.restart_guard)
            .stdin(Stdio::null());
        if !self.nodes.is_empty() {
            command.env("REDSYNC_NODES", &self.nodes);
        }
        command
    }

    /// Creates a named pipe. A command can block on it until the test writes to it.
    pub(crate) fn fifo(&self, name: &str) -> PathBuf {
        let path = self.path(name);
        assert!(
            Command::new("mkfifo")
                .arg(&path)
                .status()
                .unwrap()
                .success()
        );
        path
    }

    /// Copies a program into the test's directory.
    ///
    /// Another process writes the copy. A child that another test starts would inherit the open
    /// file, and the kernel runs no file that is open for writing.
    #[track_caller]
    pub(crate) fn install(&self, from: impl AsRef<OsStr>, name: &str, mode: &str) {
        let status = Command::new("install")
            .args(["-m", mode])
            .arg(from)
            .arg(self.path(name))
            .status();
        assert!(status.unwrap().success());
    }

    /// Runs the command and waits for its end.
    #[track_caller]
    pub(crate) fn redsync<A: AsRef<OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = A>,
    ) -> Outcome {
        finish(&mut self.command(arguments))
    }

    /// Runs a shell script with `redsync run` and waits for its end.
    #[track_caller]
    pub(crate) fn run_sh(&self, options: &str, script: &str) -> Outcome {
        self.redsync(run_arguments(options, script))
    }

    /// Starts the command.
    #[track_caller]
    pub(crate) fn start<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Running {
        Running::start(&mut self.command(arguments))
    }

    #[track_caller]
    pub(crate) fn start_sh(&self, options: &str, script: &str) -> Running {
        self.start(run_arguments(options, script))
    }

    /// Takes a lock with `redsync lock` and returns its lease.
    #[track_caller]
    pub(crate) fn lock(&self, options: &str) -> String {
        let outcome = self.redsync(["lock"].into_iter().chain(options.split_whitespace()));
        outcome.exits(0);
        outcome.stdout.trim().to_owned()
    }

    /// Takes a lock with `redsync lock --json` and returns what it prints.
    #[track_caller]
    pub(crate) fn lock_json(&self, options: &str) -> Value {
        let outcome = self.redsync(
            ["lock", "--json"]
                .into_iter()
                .chain(options.split_whitespace()),
        );
        outcome.exits(0);
        outcome.json()
    }

    /// Empties `servers`, and takes a lock on all of them. Repeats that, because `redsync lock`
    /// does not wait for a slow node.
    #[track_caller]
    pub(crate) fn lock_on_all(&self, servers: &[RedisServer], options: &str) -> String {
        let mut lease = String::new();
        wait_until("all nodes grant the lock", SOON, || {
            servers.iter().for_each(RedisServer::flushall);
            lease = self.lock(options);
            servers.iter().all(|server| !locks_on(server).is_empty())
        });
        lease
    }

    /// A limit for a command that must not wait for a hung node, which takes a second or longer. It
    /// grows with the machine's load.
    #[track_caller]
    pub(crate) fn less_than_a_time_out(&self) -> Duration {
        Duration::from_millis(900) + 4 * self.redsync(["--version"]).took
    }

    /// Holds the lock with `redsync run` until the result is dropped. The lease outlasts the test,
    /// so that only a release frees the lock.
    #[track_caller]
    pub(crate) fn hold(&self, name: &str) -> Running {
        let options = format!("--expiry 10m {name}");
        let running = self.start_sh(&options, "echo $$ > held; exec sleep 60");
        self.wait_for_file("held");
        running
    }
}

/// The arguments of `run`: options and name, separated by blanks, and a script for `sh`.
pub(crate) fn run_arguments<'a>(options: &'a str, script: &'a str) -> Vec<&'a str> {
    let mut arguments = vec!["run"];
    // By default, a short expiry leaves a node too little time on a busy machine.
    if ["--expiry 1s", "--expiry 2s", "--expiry 3s"]
        .iter()
        .any(|short| options.contains(short))
        && !options.contains("--timeout")
    {
        arguments.extend(["--timeout-factor", "0.25"]);
    }
    arguments.extend(options.split_whitespace());
    arguments.extend(["--", "sh", "-c", script]);
    arguments
}

#[track_caller]
pub(crate) fn finish(command: &mut Command) -> Outcome {
    Running::start(command).outcome()
}

/// A running `redsync`. Its output goes to files, so that it never blocks on the test.
pub(crate) struct Running {
    command: String,
    child: Option<Child>,
    directory: TempDir,
    began: Stopwatch,
}

impl Running {
    #[track_caller]
    pub(crate) fn start(command: &mut Command) -> Self {
        let directory = TempDir::new().unwrap();
        let file = |name| File::create(directory.path().join(name)).unwrap();
        let began = Stopwatch::start();
        let child = command
            .stdout(file("stdout"))
            .stderr(file("stderr"))
            .spawn()
            .unwrap();
        Self {
            command: format!("{command:?}"),
            child: Some(child),
            directory,
            began,
        }
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(self.child.as_ref().unwrap())
    }

    #[track_caller]
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    #[track_caller]
    pub(crate) fn is_running(&mut self) -> bool {
        self.child.as_mut().unwrap().try_wait().unwrap().is_none()
    }

    pub(crate) fn stderr(&self) -> String {
        self.output("stderr")
    }

    pub(crate) fn stdout(&self) -> String {
        self.output("stdout")
    }

    #[track_caller]
    pub(crate) fn wait_for_stderr(&self, text: &str) {
        wait_until(&format!("stderr contains {text:?}"), SOON, || {
            self.stderr().contains(text)
        });
    }

    /// Waits for the process to end.
    #[track_caller]
    pub(crate) fn outcome(mut self) -> Outcome {
        // Longer than the longest run of a test, which is two minutes.
        let deadline = Instant::now() + Duration::from_secs(180);
        let mut child = self.child.take().unwrap();
        let status = loop {
            if let Some(status) = child.try_wait().unwrap() {
                break status;
            }
            if Instant::now() > deadline {
                let _ = child.kill();
                let _ = child.wait();
                panic!(
                    "redsync does not end; its output: {:?} {:?}",
                    self.output("stdout"),
                    self.output("stderr")
                );
            }
            // Polls, because std has no wait with a timeout.
            std::thread::sleep(Duration::from_millis(2));
        };
        let (took, net) = (self.began.elapsed(), self.began.net());
        Outcome {
            command: self.command.clone(),
            code: status.code(),
            status,
            stdout: self.output("stdout"),
            stderr: self.output("stderr"),
            took,
            net,
        }
    }

    fn output(&self, stream: &str) -> String {
        fs::read_to_string(self.directory.path().join(stream)).unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take() else {
            return;
        };
        // TERM first, because redsync forwards it to the command.
        let _ = kill_process(Pid::from_child(&child), Signal::TERM);
        let deadline = Instant::now() + Duration::from_secs(5);
        while Instant::now() < deadline && child.try_wait().is_ok_and(|status| status.is_none()) {
            // Polls, as above.
            std::thread::sleep(Duration::from_millis(5));
        }
        let _ = child.kill();
        let _ = child.wait();
    }
}

/// True if the process runs. A zombie does not.
pub(crate) fn is_alive(pid: &str) -> bool {
    pid.parse()
        .ok()
        .and_then(process_state)
        .is_some_and(|state| !['Z', 'X'].contains(&state))
}

/// True if the process is stopped.
pub(crate) fn is_stopped(pid: &str) -> bool {
    pid.parse().ok().and_then(process_state) == Some('T')
}

/// The keys of held locks and their queues on a server. Leaves out fence counters, which stay after
/// a release.
#[track_caller]
pub(crate) fn locks_on(server: &RedisServer) -> Vec<String> {
    let mut keys = server.keys();
    keys.retain(|key| !key.ends_with(":fence"));
    keys
}

/// The signal that ended the process, if any.
pub(crate) fn ended_by(outcome: &Outcome) -> Option<i32> {
    outcome.status.signal()
}

/// Ends a redsync whose command runs by SIGKILL.
#[track_caller]
pub(crate) fn kill_outright(running: Running) {
    // The command may be faster than redsync, which tells the watchdog of it before it next sleeps.
    let pid = running.pid().as_raw_nonzero().get().unsigned_abs();
    wait_until("redsync sleeps", SOON, || {
        matches!(process_state(pid), Some('S' | 'I'))
    });
    running.signal(Signal::KILL);
    let outcome = running.outcome();
    assert_eq!(ended_by(&outcome), Some(9), "{outcome}");
}

/// Puts the words of this system into a message that says "ended the command".
pub(crate) fn as_worded_here(message: &str) -> String {
    match cfg!(any(as_mac, not(target_os = "linux"))) {
        true => message.replace(
            "the command",
            "the command, except for any processes that this system hides",
        ),
        false => message.to_owned(),
    }
}

/// Waits for the watchdog of a running redsync. /proc shows its arguments only a while after its
/// start.
#[track_caller]
pub(crate) fn watchdog_of(redsync: &Running) -> String {
    wait_until("it has a watchdog", SOON, || {
        find_watchdog(redsync).is_some()
    });
    find_watchdog(redsync).unwrap()
}

fn find_watchdog(redsync: &Running) -> Option<String> {
    let children =
        redsync_testkit::children_of(redsync.pid().as_raw_nonzero().get().unsigned_abs());
    let watchdog = children
        .into_iter()
        .find(|(_, line)| line.split(' ').any(|word| word == "__watch"));
    watchdog.map(|(pid, _)| pid.to_string())
}
