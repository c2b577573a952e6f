//! A PostgreSQL server for one test, and its sessions.

use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Signal, geteuid};

use crate::directory::ServerDirectory;
use crate::process::ServerProcess;
use crate::suite::require_extended_suite;
use crate::system::install_command;
use crate::watchdog::{Notice, notify};

/// A PostgreSQL server process for one test, with an empty database in a temporary directory. It
/// listens only on a unix socket in this directory.
///
/// PostgreSQL refuses to run as root, so the kit then starts it as the user `postgres`. Its data do
/// not survive a crash of the machine. Dropping it ends the process and removes its files.
#[derive(Debug)]
pub struct PostgresServer {
    /// Declared first, so that the process ends before its directory is removed.
    process: ServerProcess,
    directory: ServerDirectory,
}

impl PostgresServer {
    /// Starts a server and returns when it answers.
    ///
    /// # Panics
    ///
    /// If PostgreSQL is not installed. Also if the server ends or does not answer; the message then
    /// contains the end of its log.
    pub fn start() -> Self {
        require_extended_suite("PostgreSQL");
        let directory = ServerDirectory::create();
        if geteuid().is_root() {
            let id = |option| number(&run(Command::new("id").args([option, USER])));
            chown(directory.path(), Some(id("-u")), Some(id("-g"))).unwrap_or_else(|error| {
                panic!(
                    "cannot give {} to {USER}: {error}",
                    directory.path().display()
                )
            });
        }
        let data = directory.path().join("data");
        let mut init = program("initdb");
        init.args([
            "--no-sync",
            "--auth=trust",
            "--encoding=UTF8",
            "--locale=C",
            "--username",
            USER,
            "--pgdata",
        ]);
        run(init.arg(&data).current_dir(directory.path()));

        let mut command = program("postgres");
        command.arg("-D").arg(&data).arg("-k").arg(directory.path());
        // On macOS, PostgreSQL refuses to start without a valid locale.
        command.env("LC_ALL", "C");
        // Turns off TCP and synchronous writes, and keeps shared memory within the directory.
        for setting in [
            "listen_addresses=",
            "fsync=off",
            "synchronous_commit=off",
            "full_page_writes=off",
            "dynamic_shared_memory_type=mmap",
        ] {
            command.args(["-c", setting]);
        }
        let process = ServerProcess::spawn(command, &directory, PACKAGE);
        notify(&Notice::ProcessTidiesUp(process.id()));
        let mut server = Self { process, directory };
        server.await_first_answer();
        server
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The directory with all files of the server and its socket: `psql -h DIR -U postgres`.
    pub fn dir(&self) -> &Path {
        self.directory.path()
    }

    /// Opens a session with its own connection.
    ///
    /// # Panics
    ///
    /// If `psql` is not installed.
    pub fn session(&self) -> PsqlSession {
        PsqlSession::with(self.psql())
    }

    fn await_first_answer(&mut self) {
        let began = Instant::now();
        loop {
            let asked = self
                .psql()
                .args(["-c", "SELECT 1"])
                .stdin(Stdio::null())
                .output();
            if asked
                .unwrap_or_else(|error| panic!("{}", missing("psql", &error)))
                .status
                .success()
            {
                return;
            }
            let ended = self.process.exit_status();
            assert!(
                ended.is_none() && began.elapsed() < START_DEADLINE,
                "`postgres` does not answer ({ended:?}):\n{}",
                self.directory.log_tail()
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn psql(&self) -> Command {
        let mut psql = Command::new(installed("psql"));
        // Skips the start-up file, and prints only the values of a result.
        psql.args(["-X", "-A", "-t", "-U", USER, "-d", "postgres", "-h"])
            .arg(self.dir());
        psql
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        // Shuts down at once and frees shared memory. At the deadline, dropping the process kills
        // it.
        self.process.end_in_order(Signal::QUIT);
    }
}

/// A session with a [`PostgresServer`] through `psql`. It has one connection, so a transaction may
/// stay open between calls. Dropping it ends the session.
#[derive(Debug)]
pub struct PsqlSession {
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl PsqlSession {
    fn with(mut psql: Command) -> Self {
        let mut child = psql
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // The session asks for errors with `LAST_ERROR_MESSAGE` instead.
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("{}", missing("psql", &error)));
        let input = child.stdin.take();
        let output = BufReader::new(
            child
                .stdout
                .take()
                .expect("the output was asked to be a pipe"),
        );
        Self {
            child,
            input,
            output,
        }
    }

    /// Returns the pid of `psql`.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Executes `sql` and returns the output: a line for each row, with values separated by `|`,
    /// and a line such as `UPDATE 1` for each statement.
    ///
    /// # Errors
    ///
    /// The code (SQLSTATE) and the message of the last statement that failed.
    pub fn run(&mut self, sql: &str) -> Result<String, String> {
        self.begin(sql);
        self.finish()
    }

    /// Sends `sql` without waiting for the result. Use it for a statement that waits for another
    /// session.
    pub fn begin(&mut self, sql: &str) {
        self.send("\\set LAST_ERROR_SQLSTATE 00000");
        self.send(sql);
        self.send(&format!(
            "\\echo {END} :LAST_ERROR_SQLSTATE :LAST_ERROR_MESSAGE"
        ));
    }

    /// Waits for the result of [`begin`](PsqlSession::begin).
    ///
    /// # Errors
    ///
    /// Those of [`run`](PsqlSession::run).
    pub fn finish(&mut self) -> Result<String, String> {
        let mut printed = String::new();
        loop {
            let start = printed.len();
            let read = self
                .output
                .read_line(&mut printed)
                .expect("psql writes text");
            assert_ne!(read, 0, "psql ended: {:?}", self.child.try_wait());
            if let Some(state) = printed[start..].strip_prefix(END) {
                let state = state.trim().to_owned();
                printed.truncate(start);
                return if state.starts_with("00000") {
                    Ok(printed)
                } else {
                    Err(state)
                };
            }
        }
    }

    fn send(&mut self, line: &str) {
        let input = self
            .input
            .as_mut()
            .expect("open until the session is dropped");
        writeln!(input, "{line}").unwrap_or_else(|error| panic!("psql does not read: {error}"));
    }
}

impl Drop for PsqlSession {
    fn drop(&mut self) {
        // psql ends with its input, unless it waits for an answer.
        drop(self.input.take());
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Prepares a program of the server, as a user that may run it.
fn program(name: &str) -> Command {
    let path = installed(name);
    if !geteuid().is_root() {
        return Command::new(path);
    }
    // `setpriv` becomes the program, so the pid stays the same.
    let mut command = Command::new("setpriv");
    command
        .args(["--reuid", USER, "--regid", USER, "--clear-groups", "--"])
        .arg(path);
    command
}

/// Finds a program. Debian installs the server's programs outside PATH, in a directory for each
/// version. So does Homebrew, with all programs.
fn installed(name: &str) -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let newest =
        versions.max_by_key(|version| version.file_name().to_string_lossy().parse::<u32>().ok());
    let debian = newest
        .map(|version| version.path().join("bin").join(name))
        .filter(|path| path.exists());
    let on_path = || {
        let directories = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&directories)
            .map(|directory| directory.join(name))
            .find(|path| path.exists())
    };
    let homebrew = || {
        let formulas = ["/opt/homebrew/opt", "/usr/local/opt"]
            .into_iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten();
        let versions = formulas.filter(|formula| {
            formula
                .file_name()
                .to_string_lossy()
                .starts_with("postgresql")
        });
        versions
            .map(|version| version.path().join("bin").join(name))
            .filter(|path| path.exists())
            .max()
    };
    let found = debian.or_else(homebrew).or_else(on_path);
    found.unwrap_or_else(|| panic!("{}", missing(name, &ErrorKind::NotFound.into())))
}

fn run(command: &mut Command) -> Output {
    let name = command.get_program().display().to_string();
    let output = command
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("{}", missing(&name, &error)));
    let said = || String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        output.status.success(),
        "{command:?}: {}\n{}",
        output.status,
        said()
    );
    output
}

fn number(output: &Output) -> u32 {
    String::from_utf8_lossy(&output.stdout)
        .trim()
        .parse()
        .expect("`id` prints a number")
}

fn missing(name: &str, error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => {
            format!(
                "there is no `{name}` to run the tests against; install it with: {}",
                install_command(PACKAGE)
            )
        }
        _ => format!("cannot run `{name}`: {error}"),
    }
}

/// Debian's package with the server and `psql`, and its system user.
const PACKAGE: &str = "postgresql";
const USER: &str = "postgres";

/// Marks the end of an answer. No test stores this value.
const END: &str = "-- end of answer";

const START_DEADLINE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
