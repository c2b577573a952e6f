//! The options of a test server.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;

/// The environment variable for a server binary other than `redis-server`, such as `valkey-server`.
pub const SERVER_BINARY_VARIABLE: &str = "REDSYNC_TEST_REDIS_SERVER";

/// Describes a server, and starts any number of servers of this kind.
///
/// ```
/// use redsync_testkit::RedisServer;
///
/// let server = RedisServer::builder().password("open sesame").config("maxmemory", "4mb").start();
/// assert!(server.url().starts_with("redis://:open%20sesame@127.0.0.1:"));
/// ```
#[derive(Debug, Clone, Default)]
#[must_use = "a builder does nothing until it is started"]
pub struct ServerBuilder {
    pub(crate) binary: Option<PathBuf>,
    pub(crate) password: Option<String>,
    pub(crate) users: Vec<User>,
    pub(crate) tls: Option<ClientCertificates>,
    pub(crate) persistent: bool,
    pub(crate) unix_socket_only: bool,
    pub(crate) primary: Option<Primary>,
    pub(crate) clock: Option<u64>,
    pub(crate) mode: Mode,
    pub(crate) directives: Vec<(String, String)>,
    pub(crate) arguments: Vec<OsString>,
}

impl ServerBuilder {
    /// The password of the default user.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Adds a user, with rules as in `ACL SETUSER`: `"~lock:* +@all"`.
    ///
    /// The user is `on` unless the rules say otherwise. The kit itself then logs in as
    /// `redsync-testkit`, who may do everything, so that a test can restrict the default user.
    pub fn user(
        mut self,
        name: impl Into<String>,
        password: impl Into<String>,
        acl_rules: impl Into<String>,
    ) -> Self {
        self.users.push(User {
            name: name.into(),
            password: password.into(),
            acl_rules: acl_rules.into(),
        });
        self
    }

    /// Also listens with TLS on a second port, with a certificate from the server's own CA. Clients
    /// need no certificate.
    pub fn tls(mut self) -> Self {
        self.tls = Some(ClientCertificates::NotAsked);
        self
    }

    /// Like [`tls`](Self::tls), but requires client certificates.
    pub fn tls_mutual(mut self) -> Self {
        self.tls = Some(ClientCertificates::Required);
        self
    }

    /// Writes every command to disk before the answer, so that data survive a kill and a restart.
    pub fn persistent(mut self) -> Self {
        self.persistent = true;
        self
    }

    /// Listens only on a unix socket.
    pub fn unix_socket_only(mut self) -> Self {
        self.unix_socket_only = true;
        self
    }

    /// Gives the server a clock that stands still at `micros`, microseconds since 1970, until the
    /// test [sets](crate::RedisServer::set_clock) it. Needs Linux and libfaketime (Debian's package
    /// `faketime`).
    pub fn driven_clock(mut self, micros: u64) -> Self {
        self.clock = Some(micros);
        self
    }

    /// Adds a directive to `redis.conf`. It overrides the kit's own directives.
    pub fn config(mut self, directive: impl Into<String>, value: impl Into<String>) -> Self {
        self.directives.push((directive.into(), value.into()));
        self
    }

    /// Adds a word to the server's command line.
    pub fn argument(mut self, word: impl Into<OsString>) -> Self {
        self.arguments.push(word.into());
        self
    }

    /// Uses this server binary instead of [`SERVER_BINARY_VARIABLE`] or the default.
    pub fn binary(mut self, binary: impl Into<PathBuf>) -> Self {
        self.binary = Some(binary.into());
        self
    }

    /// Runs the binary in another mode than that of a plain server.
    pub(crate) fn mode(mut self, mode: Mode) -> Self {
        self.mode = mode;
        self
    }

    pub(crate) fn binary_or_default(&self) -> PathBuf {
        self.binary
            .clone()
            .or_else(|| {
                env::var_os(SERVER_BINARY_VARIABLE)
                    .filter(|name| !name.is_empty())
                    .map(PathBuf::from)
            })
            .unwrap_or_else(|| PathBuf::from("redis-server"))
    }

    /// The kit's own credentials.
    pub(crate) fn credentials(&self) -> Option<Credentials> {
        if self.users.is_empty() {
            self.password.clone().map(|password| Credentials {
                user: None,
                password,
            })
        } else {
            Some(Credentials {
                user: Some(KIT_USER.to_owned()),
                password: KIT_USER.to_owned(),
            })
        }
    }
}

/// What the server's binary runs as.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Server,
    Sentinel,
    /// A member of a cluster. It also listens on the port 10,000 above its own.
    Cluster,
}

#[derive(Debug, Clone)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) password: String,
    pub(crate) acl_rules: String,
}

/// Whether a TLS server requires client certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientCertificates {
    NotAsked,
    Required,
}

/// The credentials of the kit.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: String,
}

/// The primary of a replica.
#[derive(Debug, Clone)]
pub(crate) struct Primary {
    pub(crate) port: u16,
    pub(crate) credentials: Option<Credentials>,
}

/// The kit's user and password. Not a secret: only the test's own user can open the socket.
const KIT_USER: &str = "redsync-testkit";
