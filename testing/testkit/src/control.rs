//! Sends commands to a server over its unix socket.

use std::io::{self, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crate::RedisServer;
use crate::builder::Credentials;
use crate::resp::{self, Reply};

/// The control channel. Each command uses a new connection, so that a late answer cannot be
/// mistaken for the next one.
impl RedisServer {
    /// Sends a command that must succeed, and returns its answer.
    ///
    /// # Panics
    ///
    /// If the answer is an error, or if [`try_command`](Self::try_command) would fail.
    #[track_caller]
    pub fn command(&self, command: &[&str]) -> Reply {
        self.answer(self.credentials(), command)
    }

    /// Like [`command`](Self::command), as another user.
    #[track_caller]
    pub fn command_as(&self, user: &str, password: &str, command: &[&str]) -> Reply {
        let credentials = Credentials {
            user: Some(user.to_owned()),
            password: password.to_owned(),
        };
        self.answer(Some(&credentials), command)
    }

    #[track_caller]
    fn answer(&self, credentials: Option<&Credentials>, command: &[&str]) -> Reply {
        match ask(&self.socket(), credentials, command, PATIENCE) {
            Ok(Reply::Error(error)) => panic!("the server refuses {command:?}: {error}"),
            Ok(reply) => reply,
            Err(error) => panic!(
                "no answer to {command:?} on {}: {error}",
                self.socket().display()
            ),
        }
    }

    /// Sends a command and returns its answer, which may be [`Reply::Error`].
    ///
    /// # Errors
    ///
    /// If no answer arrives: the server is down, refuses the kit's password, or is silent for 20 s.
    /// A paused server gets only 2 s. It still executes the command when it resumes.
    pub fn try_command(&self, command: &[&str]) -> io::Result<Reply> {
        let timeout = if self.is_awake() {
            PATIENCE
        } else {
            PATIENCE / 10
        };
        ask(&self.socket(), self.credentials(), command, timeout)
    }

    /// Sends a command, and returns true unless the answer is an error.
    #[track_caller]
    pub fn accepts(&self, command: &[&str]) -> bool {
        let reply = self.try_command(command).expect("the server answers");
        reply.error().is_none()
    }

    /// Returns the value of a string key. `None` if there is no such key.
    #[track_caller]
    pub fn get(&self, key: &str) -> Option<String> {
        match self.command(&["GET", key]) {
            Reply::Nil => None,
            reply => Some(reply.text().to_owned()),
        }
    }

    /// Sets a string key, which expires after `px` milliseconds or never.
    #[track_caller]
    pub fn set(&self, key: &str, value: &str, px: Option<u64>) {
        let reply = match px {
            Some(px) => self.command(&["SET", key, value, "PX", &px.to_string()]),
            None => self.command(&["SET", key, value]),
        };
        assert_eq!(reply, Reply::Status("OK".to_owned()), "SET {key}");
    }

    /// Returns the milliseconds until a key expires; -1 if it never expires, -2 if there is no such
    /// key.
    #[track_caller]
    pub fn pttl(&self, key: &str) -> i64 {
        self.command(&["PTTL", key]).int()
    }

    /// All keys of database 0, sorted.
    #[track_caller]
    pub fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> = self
            .command(&["KEYS", "*"])
            .array()
            .iter()
            .map(|key| key.text().to_owned())
            .collect();
        keys.sort();
        keys
    }

    /// Removes all keys of all databases.
    #[track_caller]
    pub fn flushall(&self) {
        assert_eq!(
            self.command(&["FLUSHALL"]),
            Reply::Status("OK".to_owned()),
            "FLUSHALL"
        );
    }

    /// Returns the number of waiters in the queue of the lock `name`, which must not contain a hash
    /// tag. Each waiter has two members in the sorted set.
    #[track_caller]
    pub fn waiting(&self, name: &str) -> usize {
        let members = self
            .command(&["ZCARD", &format!("{{{name}}}:redsync:line")])
            .int();
        usize::try_from(members / 2).unwrap_or_else(|_| unreachable!("a set has no negative size"))
    }

    /// Makes redsync's failover markers an hour older, so that a new client's first lock does not
    /// wait. A client must have written one.
    #[track_caller]
    pub fn age_markers(&self) {
        let mut keys = self.keys();
        keys.retain(|key| key.ends_with("redsync:marker") || key == "{marker}:redsync:ledger");
        assert!(!keys.is_empty(), "the server has no marker");
        for key in keys {
            let marker = self.get(&key).expect("the key was listed");
            let (history, stamp) = marker.split_once(' ').expect("it has two parts");
            let stamp: u64 = stamp.parse().expect("it ends with microseconds");
            self.set(&key, &format!("{history} {}", stamp - 3_600_000_000), None);
        }
    }

    /// Returns how often the server has executed a command since its start. Includes calls inside
    /// scripts and the kit's own. Names a subcommand as in `config|get`.
    #[track_caller]
    pub fn command_count(&self, name: &str) -> u64 {
        let [count] = self.command_counts([name]);
        count
    }

    /// Returns the [`command_count`](Self::command_count) of several commands, with one request.
    #[track_caller]
    pub fn command_counts<const N: usize>(&self, names: [&str; N]) -> [u64; N] {
        let counts = self.info("commandstats");
        names.map(|name| {
            let key = format!("cmdstat_{}:calls=", name.to_ascii_lowercase());
            let calls = |line: &str| line.strip_prefix(&key)?.split(',').next()?.parse().ok();
            counts.lines().find_map(calls).unwrap_or(0)
        })
    }

    /// Returns a section of `INFO`: lines of `field:value`.
    #[track_caller]
    pub fn info(&self, section: &str) -> String {
        self.command(&["INFO", section]).text().to_owned()
    }
}

fn ask(
    socket: &Path,
    credentials: Option<&Credentials>,
    command: &[&str],
    timeout: Duration,
) -> io::Result<Reply> {
    let stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    let mut connection = BufReader::new(stream);

    if let Some(Credentials { user, password }) = credentials {
        let auth: Vec<&str> = ["AUTH"]
            .into_iter()
            .chain(user.as_deref())
            .chain([password.as_str()])
            .collect();
        connection.get_mut().write_all(&resp::encode(&auth))?;
        if let Reply::Error(message) = Reply::read(&mut connection)? {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
        }
    }
    connection.get_mut().write_all(&resp::encode(command))?;
    Reply::read(&mut connection)
}

const PATIENCE: Duration = Duration::from_secs(20);
