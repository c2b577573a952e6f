//! Real programs other than Redis. They must be on the `PATH`; `scripts/test-other-servers` installs
//! them.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use crate::builder::ServerBuilder;
use crate::client::Client;
use crate::directory::ServerDirectory;
use crate::port::ReservedPort;
use crate::process::ServerProcess;
use crate::server::{RedisServer, servers};
use crate::suite::require_extended_suite;
use crate::wait::wait_until;

/// Returns a builder for Valkey servers.
///
/// # Panics
///
/// If `valkey-server` is missing.
pub fn valkey() -> ServerBuilder {
    RedisServer::builder().binary(find("valkey-server"))
}

/// An Apache Kvrocks for one test. Dropping it kills the process and removes its files.
#[derive(Debug)]
pub struct Kvrocks(Program);

impl Kvrocks {
    /// Starts the server, and returns when it answers.
    ///
    /// # Panics
    ///
    /// If `kvrocks` is missing, ends or does not answer.
    pub fn start() -> Self {
        let port = ReservedPort::any();
        let settings = format!(
            "bind 127.0.0.1\nport {}\ndir .\nlog-dir stdout\nworkers 2\n",
            port.number()
        );
        Self(Program::start(
            Command::new(find("kvrocks")),
            &settings,
            port,
        ))
    }

    /// `redis://127.0.0.1:PORT`.
    pub fn url(&self) -> String {
        self.0.url()
    }
}

/// A twemproxy before two Redis servers, over which it spreads keys by their hash tags. Dropping it
/// ends all three.
#[derive(Debug)]
pub struct Twemproxy {
    program: Program,
    _statistics: ReservedPort,
    shards: Vec<RedisServer>,
}

impl Twemproxy {
    /// Starts the shards and the proxy, and returns when it answers.
    ///
    /// # Panics
    ///
    /// If `nutcracker` is missing, ends or does not answer.
    pub fn start() -> Self {
        let mut command = Command::new(find("nutcracker"));
        let (port, statistics, shards) = (ReservedPort::any(), ReservedPort::any(), servers(2));
        command.args([
            "--stats-addr=127.0.0.1",
            &format!("--stats-port={}", statistics.number()),
        ]);
        let mut settings = format!(
            "locks:\n  listen: 127.0.0.1:{}\n  redis: true\n  hash_tag: \"{{}}\"\n",
            port.number()
        );
        // Unlike the default, this distribution does not depend on the shards' ports.
        settings.push_str("  hash: murmur\n  distribution: modula\n  servers:\n");
        for (number, shard) in shards.iter().enumerate() {
            settings.push_str(&format!("    - {}:1 shard-{number}\n", shard.address()));
        }
        Self {
            program: Program::start(command, &settings, port),
            _statistics: statistics,
            shards,
        }
    }

    /// `redis://127.0.0.1:PORT`.
    pub fn url(&self) -> String {
        self.program.url()
    }

    /// The servers behind the proxy.
    pub fn shards(&self) -> &[RedisServer] {
        &self.shards
    }
}

/// A program that takes a file of settings after `-c`, and answers RESP on a port.
#[derive(Debug)]
struct Program {
    /// Declared first, so that the process ends before its directory is removed.
    _process: ServerProcess,
    _directory: ServerDirectory,
    port: ReservedPort,
}

impl Program {
    fn start(mut command: Command, settings: &str, port: ReservedPort) -> Self {
        let (directory, name) = (
            ServerDirectory::create(),
            command.get_program().display().to_string(),
        );
        let file = directory.configuration();
        fs::write(&file, settings)
            .unwrap_or_else(|error| panic!("cannot write {}: {error}", file.display()));
        command.arg("-c").arg(file);
        let mut process = ServerProcess::spawn(command, &directory, &name);
        wait_until(
            &format!("`{name}` answers"),
            Duration::from_secs(30),
            || {
                assert!(
                    process.exit_status().is_none(),
                    "`{name}` has ended:\n{}",
                    directory.log_tail()
                );
                let reply = Client::connect(("127.0.0.1", port.number()))
                    .and_then(|mut client| client.ask(&["GET", "key"]));
                reply.is_ok_and(|reply| reply.is_nil())
            },
        );
        Self {
            _process: process,
            _directory: directory,
            port,
        }
    }

    fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port.number())
    }
}

fn find(program: &str) -> PathBuf {
    require_extended_suite(program);
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .map(|directory| directory.join(program))
        .find(|file| file.is_file())
        .unwrap_or_else(|| {
            panic!(
                "there is no `{program}` on the PATH; install it and run this test with: scripts/test-other-servers"
            )
        })
}
