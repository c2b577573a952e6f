//! Builds `HELLO`, `AUTH` and `SELECT`, and chooses the credentials for them.
//!
//! Credentials from a file or a function may change at any time. The node remembers those that a
//! server last accepted, and falls back on them if the current ones are unavailable or refused.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::credentials::{Credentials, CredentialsFn, read_password_file};
use super::lookups::Lookups;
use crate::node::redis::wire::{Command, Value};
use crate::node::url::variables::{EXPAND, UNEXPANDED, has_variable};
use crate::node::{NodeFault, Remedy};
use crate::runtime::cold::Cold;
use crate::runtime::fallback::spawn_blocking;
use crate::sync::Mutex;

/// A user, a password and a database: what the handshake sends.
#[derive(Clone, Debug, Default)]
pub(crate) struct Login {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// A file with the password, which may change while the program runs.
    pub(crate) password_file: Option<PathBuf>,
    /// The program's function for user and password, and the node's name for it. It overrides the
    /// three fields above.
    pub(crate) function: Option<(CredentialsFn, String)>,
    /// True for `WORD@` and `USER:@`. If the server refuses such a login, the client tries without
    /// one.
    pub(crate) is_optional: bool,
    pub(crate) database: u32,
    /// True if the client must not ask for RESP3.
    pub(crate) is_resp2: bool,
    /// The changing credentials that a server last accepted. All connections of a node share them.
    pub(crate) accepted: Arc<Mutex<Option<Credentials>>>,
}

impl Login {
    /// True if the credentials may change.
    pub(crate) const fn may_change(&self) -> bool {
        self.password_file.is_some() || self.function.is_some()
    }

    /// Returns the credentials for a new connection: the current ones, or else the last accepted
    /// ones.
    ///
    /// A file may be half written, and a function may fail or hang. That must not make a holder
    /// lose its lock.
    pub(crate) async fn preferred_credentials(&self) -> Result<Credentials, NodeFault> {
        let Some(accepted) = self.accepted.lock().clone() else {
            return Lookups::wait_for(self.fetch_credentials()).await;
        };

        match timeout(FETCH_TIMEOUT, self.fetch_credentials()).await {
            Ok(Ok(current)) => Ok(current),
            _ => Ok(accepted),
        }
    }

    /// Returns credentials other than those that the server has refused, if there are any. Either
    /// the server does not know the newest password yet, or the last accepted one has expired and
    /// its successor is slow to fetch.
    pub(crate) async fn fallback_credentials(&self, refused: &Credentials) -> Option<Credentials> {
        let accepted = self.accepted.lock().clone()?;
        if accepted != *refused {
            return Some(accepted);
        }

        let current = Lookups::wait_for(self.fetch_credentials()).await.ok();
        current.filter(|current| current != refused)
    }

    /// Returns the current credentials: calls the function, reads the file, or takes them from the
    /// URL.
    #[inline(never)]
    pub(crate) fn fetch_credentials(&self) -> Cold<'_, Result<Credentials, NodeFault>> {
        Box::pin(async move {
            if let Some((function, node)) = &self.function {
                let failed = |error| {
                    NodeFault::unreachable(format!("the credentials function failed: {error}"))
                };
                return function.call(node).await.map_err(failed);
            }

            let user = self.user.clone();
            let Some(path) = self.password_file.clone() else {
                return Ok(Credentials {
                    user,
                    password: self.password.clone(),
                });
            };

            let has_variable = has_variable(&path.to_string_lossy());
            match spawn_blocking(move || read_password_file(&path)).await {
                Ok(Ok(password)) => Ok(Credentials {
                    user,
                    password: Some(password),
                }),
                // The message omits the path, because it may be a password written there by mistake.
                Ok(Err(reason)) => {
                    let mut message = reason.preceded_by(
                        "cannot read the password from the file that password_file= names: ",
                    );
                    if has_variable {
                        let remark = format!("; its path seems to contain {UNEXPANDED}");
                        message = message.followed_by(remark).with_fix(EXPAND);
                    }
                    Err(NodeFault::unreachable_with(&message).with_remedy(Remedy::Access))
                }
                Err(_) => Err(NodeFault::unreachable("the runtime is shutting down")),
            }
        })
    }

    /// Records that a server has accepted `credentials`.
    pub(crate) fn record_accepted(&self, credentials: &Credentials) {
        if self.may_change() {
            *self.accepted.lock() = Some(credentials.clone());
        }
    }

    /// Returns the command that selects the database, unless it is 0.
    pub(crate) fn select(&self) -> Option<Command> {
        (self.database != 0).then(|| Command::new("SELECT").number(self.database.into()))
    }
}

impl Credentials {
    /// Returns the command that logs in and asks for RESP3.
    pub(crate) fn hello(&self) -> Command {
        let hello = Command::new("HELLO").number(3);
        match &self.password {
            Some(password) => hello
                .arg("AUTH")
                .arg(self.user.as_deref().unwrap_or("default"))
                .arg(password),
            None => hello,
        }
    }

    /// Returns the command that only logs in. `None` without a password.
    pub(crate) fn auth(&self) -> Option<Command> {
        // Servers before Redis 6 and many proxies have no users.
        let user = self.user.iter().filter(|user| *user != "default");
        let arguments = user.chain([self.password.as_ref()?]);
        Some(arguments.fold(Command::new("AUTH"), Command::arg))
    }

    /// Returns the login that names the user `default`, if `reply` to [`auth`](Self::auth) calls for
    /// it. A server that has no password yet accepts any for that user, but refuses a password alone.
    pub(crate) fn auth_as_default(&self, reply: &Value) -> Option<Command> {
        let Value::Error(error) = reply else {
            return None;
        };
        let has_no_password = error.details().contains("without any password configured");
        if !has_no_password || self.user.as_deref() != Some("default") {
            return None;
        }
        Some(
            Command::new("AUTH")
                .arg("default")
                .arg(self.password.as_ref()?),
        )
    }
}

/// How long a new connection waits for the current credentials, if it has earlier ones.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);
