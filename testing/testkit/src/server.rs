//! Starts, pauses, kills and restarts a Redis server.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::builder::{Credentials, Mode, Primary, ServerBuilder};
use crate::certificates::Certificates;
use crate::clock;
use crate::configuration::{TlsEndpoint, configuration};
use crate::directory::ServerDirectory;
use crate::port::ReservedPort;
use crate::process::ServerProcess;
use crate::resp::Reply;

/// Starts `n` plain servers in parallel, in about the time of one.
pub fn servers(n: usize) -> Vec<RedisServer> {
    RedisServer::builder().start_many(n)
}

/// A Redis server process for one test.
///
/// All methods take `&self`, so that threads and tests can share a server. Dropping it kills the
/// process and removes its files.
#[derive(Debug)]
pub struct RedisServer {
    /// `None` while the server is down. Declared first, so that the process ends before its
    /// directory is removed.
    process: Mutex<Option<ServerProcess>>,
    pub(crate) directory: ServerDirectory,
    binary: PathBuf,
    arguments: Vec<OsString>,
    credentials: Option<Credentials>,
    pub(crate) password: Option<String>,
    pub(crate) tcp: Option<ReservedPort>,
    /// The port for the other members of a cluster.
    _bus: Option<ReservedPort>,
    pub(crate) tls: Option<TlsEndpoint>,
    persistent: bool,
    replica: bool,
    mode: Mode,
    has_driven_clock: bool,
}

impl RedisServer {
    /// Starts a plain server: no password, no TLS, no persistence.
    pub fn start() -> Self {
        Self::builder().start()
    }

    /// Returns a builder for other kinds of servers.
    pub fn builder() -> ServerBuilder {
        ServerBuilder::default()
    }

    /// The process id.
    ///
    /// # Panics
    ///
    /// If the server is down.
    #[track_caller]
    pub fn pid(&self) -> u32 {
        running(&mut self.process()).id()
    }

    /// The directory with all files of the server.
    pub fn dir(&self) -> &Path {
        self.directory.path()
    }

    /// The `redis.conf` that the server reads at each start.
    pub fn configuration_file(&self) -> PathBuf {
        self.directory.configuration()
    }

    /// The last lines of the server's log.
    pub fn log_tail(&self) -> String {
        self.directory.log_tail()
    }

    /// The whole log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.log()).unwrap_or_default()
    }

    /// True if the server process exists, even if it is paused.
    pub fn is_running(&self) -> bool {
        self.process()
            .as_mut()
            .is_some_and(|process| process.exit_status().is_none())
    }

    /// True if the process runs and is not paused.
    pub fn is_awake(&self) -> bool {
        self.process()
            .as_mut()
            .is_some_and(|process| process.exit_status().is_none() && !process.is_paused())
    }

    /// Freezes the process (SIGSTOP): connections stay open and the kernel accepts new ones, but
    /// the server does not answer. Returns when the process has stopped.
    ///
    /// # Panics
    ///
    /// If the server is down.
    #[track_caller]
    pub fn pause(&self) {
        running(&mut self.process()).pause();
    }

    /// Continues a paused server (SIGCONT). It then executes the requests that have arrived
    /// meanwhile.
    ///
    /// # Panics
    ///
    /// If the server is down.
    #[track_caller]
    pub fn resume(&self) {
        running(&mut self.process()).resume();
    }

    /// Kills the process like a crash (SIGKILL), even if it is paused. The kernel then refuses
    /// connections to its port. Does nothing if the server is down.
    pub fn kill(&self) {
        *self.process() = None;
    }

    /// Shuts the server down (SIGTERM), even if it is paused. Does nothing if the server is down.
    ///
    /// # Panics
    ///
    /// If the server does not end within 20 s.
    #[track_caller]
    pub fn stop(&self) {
        let Some(mut process) = self.process().take() else {
            return;
        };
        assert!(
            process.end_in_order(Signal::TERM),
            "the server does not shut down:\n{}",
            self.log_tail()
        );
    }

    /// Starts the server again on the same port and socket, and returns when it answers. Kills a
    /// running server first.
    ///
    /// Only a [persistent](ServerBuilder::persistent) server keeps its data. Does not wait for a
    /// replica to synchronise, because its primary may be down.
    ///
    /// # Panics
    ///
    /// If the server does not come back. The message contains the end of its log.
    #[track_caller]
    pub fn restart(&self) {
        let mut process = self.process();
        *process = None;
        if !self.persistent {
            // A replica stores the data of its first synchronisation, and would load it again.
            let _ = fs::remove_file(self.dir().join("dump.rdb"));
        }
        *process = Some(spawn(
            &self.binary,
            &self.arguments,
            &self.directory,
            self.mode,
            self.has_driven_clock,
        ));
        drop(process);

        self.until("answers", || self.answers());
    }

    /// Sets the server's clock to `micros`, in microseconds since 1970. The clock then stands still
    /// until the next call. `TIME` returns this time, and keys expire by it.
    ///
    /// Redis compares whole milliseconds: a key still exists during the millisecond in which its
    /// time ends.
    ///
    /// # Panics
    ///
    /// If the server was started without a [driven clock](ServerBuilder::driven_clock).
    #[track_caller]
    pub fn set_clock(&self, micros: u64) {
        assert!(
            self.has_driven_clock,
            "this server has the machine's clock: start it with `.driven_clock(…)`"
        );
        clock::write(&self.directory, micros);
    }

    /// Starts a server without waiting for its answer.
    fn launch(builder: &ServerBuilder) -> Self {
        assert!(
            !(builder.unix_socket_only && builder.tls.is_some()),
            "a server with a unix socket only has no port for TLS"
        );
        let directory = ServerDirectory::create();
        let (tcp, bus) = if builder.has_bus() {
            let (port, bus) = ReservedPort::with_bus();
            (Some(port), Some(bus))
        } else {
            ((!builder.unix_socket_only).then(ReservedPort::any), None)
        };
        let tls = builder.tls.map(|client_certificates| TlsEndpoint {
            port: ReservedPort::any(),
            certificates: Certificates::create(directory.path()),
            client_certificates,
        });
        let port = tcp.as_ref().map_or(0, ReservedPort::number);
        fs::write(
            directory.configuration(),
            configuration(builder, &directory, port, tls.as_ref()),
        )
        .unwrap_or_else(|error| {
            panic!(
                "cannot write {}: {error}",
                directory.configuration().display()
            )
        });

        let (binary, has_driven_clock) = (builder.binary_or_default(), builder.clock.is_some());
        if let Some(micros) = builder.clock {
            clock::write(&directory, micros);
        }
        Self {
            process: Mutex::new(Some(spawn(
                &binary,
                &builder.arguments,
                &directory,
                builder.mode,
                has_driven_clock,
            ))),
            directory,
            binary,
            arguments: builder.arguments.clone(),
            credentials: builder.credentials(),
            password: builder.password.clone(),
            tcp,
            _bus: bus,
            tls,
            persistent: builder.persistent,
            replica: builder.primary.is_some(),
            mode: builder.mode,
            has_driven_clock,
        }
    }

    /// Waits until a new server is ready. If its port is taken after all, starts another one.
    fn or_elsewhere(self, builder: &ServerBuilder) -> Self {
        let mut server = self;
        for _ in 0..PORT_ATTEMPTS {
            match server.await_first_answer() {
                Ok(()) => break,
                Err(PortTaken) => server = Self::launch(builder),
            }
        }
        server.until("answers", || server.answers());
        if let Some(micros) = builder.clock {
            server.assert_clock(micros);
        }
        if server.replica {
            server.until("is in step with its primary", || {
                server.info("replication").contains("master_link_status:up")
            });
        }
        server
    }

    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.directory.socket()
    }

    /// Checks that the server reads the driven clock, because tests of time prove nothing
    /// otherwise.
    fn assert_clock(&self, micros: u64) {
        let time = self.command(&["TIME"]);
        let shown: Vec<u64> = time
            .array()
            .iter()
            .map(|part| part.text().parse().unwrap_or(0))
            .collect();
        assert_eq!(
            shown,
            [micros / 1_000_000, micros % 1_000_000],
            "the server does not follow its driven clock; what libfaketime says:\n{}",
            self.log_tail()
        );
    }

    fn await_first_answer(&self) -> Result<(), PortTaken> {
        let began = Instant::now();
        while self.is_running() && !self.answers() && began.elapsed() < START_DEADLINE {
            thread::sleep(POLL_INTERVAL);
        }
        let taken = !self.is_running() && self.log_tail().contains("Address already in use");
        if taken { Err(PortTaken) } else { Ok(()) }
    }

    /// Waits for a condition that only a running server can meet.
    #[track_caller]
    fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let began = Instant::now();
        while !condition() {
            let binary = self.binary.display();
            assert!(
                self.is_running(),
                "`{binary}` ended before it {what}:\n{}",
                self.log_tail()
            );
            assert!(
                began.elapsed() < START_DEADLINE,
                "timed out after {START_DEADLINE:?}, waiting until `{binary}` {what}:\n{}",
                self.log_tail()
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// True if the server executes commands. While it loads its data, it answers with an error.
    fn answers(&self) -> bool {
        self.try_command(&["PING"])
            .is_ok_and(|reply| reply == Reply::Status("PONG".to_owned()))
    }

    fn process(&self) -> MutexGuard<'_, Option<ServerProcess>> {
        // Ignores poisoning, so that another thread can still clean up after a panic.
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ServerBuilder {
    /// Makes the server a read-only replica of `primary`. [`start`](Self::start) waits until the
    /// replica is in sync.
    ///
    /// # Panics
    ///
    /// If the primary has no TCP port.
    pub fn replica_of(mut self, primary: &RedisServer) -> Self {
        self.primary = Some(Primary {
            port: primary.port(),
            credentials: primary.credentials().cloned(),
        });
        self
    }

    /// Starts a server and returns when it answers.
    ///
    /// # Panics
    ///
    /// If the server binary or libfaketime is missing. Also if the server ends or does not answer;
    /// the message then contains the end of its log.
    pub fn start(&self) -> RedisServer {
        RedisServer::launch(self).or_elsewhere(self)
    }

    /// True for a member of a cluster. Not every port leaves room for the port of its bus.
    fn has_bus(&self) -> bool {
        self.mode == Mode::Cluster
            || self
                .directives
                .iter()
                .any(|(name, value)| name == "cluster-enabled" && value == "yes")
    }

    /// Starts `n` servers in parallel, in about the time of one.
    pub(crate) fn start_many(&self, n: usize) -> Vec<RedisServer> {
        let launched: Vec<RedisServer> = (0..n).map(|_| RedisServer::launch(self)).collect();
        launched
            .into_iter()
            .map(|server| server.or_elsewhere(self))
            .collect()
    }
}

fn spawn(
    binary: &Path,
    arguments: &[OsString],
    directory: &ServerDirectory,
    mode: Mode,
    has_driven_clock: bool,
) -> ServerProcess {
    let mut command = Command::new(binary);
    command.arg(directory.configuration()).args(arguments);
    if mode == Mode::Sentinel {
        command.arg("--sentinel");
    }
    if has_driven_clock {
        clock::drive(&mut command, directory);
    }
    ServerProcess::spawn(command, directory, "redis-server")
}

#[track_caller]
fn running(process: &mut Option<ServerProcess>) -> &mut ServerProcess {
    match process
        .as_mut()
        .map(|process| (process.exit_status(), process))
    {
        Some((None, process)) => process,
        Some((Some(status), _)) => panic!("the server has ended unexpectedly: {status}"),
        None => panic!("the server is down"),
    }
}

/// Another process listens on the reserved port. It must have requested this very port.
struct PortTaken;

const PORT_ATTEMPTS: usize = 5;
const START_DEADLINE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(3);
