//! Implements the handshake with a server, a sentinel or a member of a cluster: `HELLO` or `AUTH`,
//! `SELECT`, and the caller's first commands.
//!
//! The client requests RESP3 by `HELLO`, and continues in RESP2 if that is refused. Some proxies
//! close the connection at a command that they do not know. The client then reconnects, and sends
//! fewer commands each time; see [`HandshakeMode`].

use std::io;
use std::sync::Arc;

use super::addresses::Addresses;
use super::stream::{FirstBytes, connect, speaks_tls};
use crate::node::NodeFault;
use crate::node::latency::LatencyEstimate;
use crate::node::redis::config::account::Account;
use crate::node::redis::config::auth::Login;
use crate::node::redis::config::credentials::Credentials;
use crate::node::redis::config::endpoint::Endpoint;
use crate::node::redis::dialect::faults::{
    connect_fault, is_closed, is_login_refused, is_unavailable, refused, socket_fault,
    speaks_tls_fault,
};
use crate::node::redis::dialect::slots::field_value;
use crate::node::redis::wire::{
    Command, Driver, ErrorReply, Multiplexer, Pending, RequestError, Value,
};
use crate::runtime::cold::Cold;

/// The parameters of a handshake.
pub(crate) struct Handshake<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(super) addresses: &'a Addresses,
    pub(crate) login: &'a Login,
    pub(crate) account: &'a Account,
    /// They are sent with the login, before its reply. So they must change no data. Redis closes
    /// the connection if a client that is not logged in sends more than 10 words or 16 KiB in one
    /// word.
    pub(crate) commands: &'a [Command],
    /// A command with a key, which replaces `commands` if a proxy closes the connection at those.
    /// `None` if the caller needs their replies.
    pub(crate) fallback: Option<&'a Command>,
    /// The mode of a connection that this one has to improve on. The handshake does not fall back to it.
    pub(crate) better_than: Option<HandshakeMode>,
    /// Called when the server has accepted a connection, before any TLS handshake.
    pub(crate) on_connected: &'a (dyn Fn() + Sync),
}

/// A connection that is logged in.
pub(crate) struct Established {
    pub(crate) open: RawConnection,
    pub(crate) credentials: Credentials,
    /// The reply to HELLO. `None` if the connection speaks RESP2.
    pub(crate) hello: Option<Value>,
    /// The replies to the commands, or with [`HandshakeMode::KeysOnly`] to the fallback.
    pub(crate) answers: Vec<Value>,
    pub(crate) mode: HandshakeMode,
}

/// Which commands the handshake sends, from most to fewest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HandshakeMode {
    #[default]
    Full,
    WithoutHello,
    /// Only the login, and commands with a key. twemproxy closes the connection at any other
    /// command.
    KeysOnly,
}

enum Failure {
    /// The other side closed the connection, perhaps because of a command.
    Closed(NodeFault),
    WrongPassword(NodeFault),
    Other(NodeFault),
}

impl Handshake<'_> {
    /// Connects, logs in, and sends the commands. Cancel safe.
    ///
    /// # Errors
    ///
    /// Also fails if a reply is a transient error, such as BUSY. The caller would otherwise mistake
    /// it for a permanent property of the server.
    #[inline(never)]
    pub(crate) fn perform(&self) -> Cold<'_, Result<Established, NodeFault>> {
        Box::pin(async move {
            let first = self.login.preferred_credentials().await?;
            let established = match self.try_credentials(&first).await {
                Err(refusal @ Failure::WrongPassword(_)) => {
                    match self.login.fallback_credentials(&first).await {
                        Some(second) => self.try_credentials(&second).await,
                        None if self.login.is_optional && !self.login.may_change() => {
                            let anonymous = Credentials {
                                user: Some("default".into()),
                                password: None,
                            };
                            self.try_credentials(&anonymous).await.or(Err(refusal))
                        }
                        None => Err(refusal),
                    }
                }
                established => established,
            };

            match established {
                Ok(established) => {
                    self.login.record_accepted(&established.credentials);
                    self.account
                        .record_user(established.credentials.user.as_deref());
                    Ok(established)
                }
                // The new password may arrive a moment after the server has it, so waiting may help.
                Err(Failure::WrongPassword(fault)) if self.login.accepted.lock().is_some() => Err(
                    NodeFault::refused_with(fault.code().unwrap_or_default(), &fault.message()),
                ),
                // Redis closes a plain connection to its TLS port.
                Err(Failure::Closed(_))
                    if self.better_than.is_none()
                        && speaks_tls(self.endpoint, self.addresses).await =>
                {
                    Err(speaks_tls_fault())
                }
                Err(
                    Failure::Closed(fault) | Failure::WrongPassword(fault) | Failure::Other(fault),
                ) => Err(fault),
            }
        })
    }

    /// Performs the handshake with `credentials`. If the server closes the connection, retries with
    /// fewer commands.
    async fn try_credentials(&self, credentials: &Credentials) -> Result<Established, Failure> {
        let best = if self.login.is_resp2 {
            HandshakeMode::WithoutHello
        } else {
            HandshakeMode::Full
        };
        let closed = match self.try_mode(best, credentials).await {
            Err(closed @ Failure::Closed(_)) => closed,
            established => return established,
        };

        let without_hello = (best == HandshakeMode::Full).then_some(HandshakeMode::WithoutHello);
        let keys_only = self.fallback.map(|_| HandshakeMode::KeysOnly);
        let is_useful = |mode: &_| self.better_than.is_none_or(|known| *mode < known);
        for mode in without_hello.into_iter().chain(keys_only).filter(is_useful) {
            match self.try_mode(mode, credentials).await {
                // A load balancer also closes connections while its server is down. The server may
                // be back by now, so the full handshake gets a second try.
                Ok(established) => {
                    return match self.try_mode(best, credentials).await {
                        Err(Failure::Closed(_)) => Ok(established),
                        again => again,
                    };
                }
                Err(Failure::Closed(_)) => {}
                failed => return failed,
            }
        }

        Err(closed)
    }

    /// Opens one connection, and performs the handshake on it in `mode`.
    async fn try_mode(
        &self,
        mode: HandshakeMode,
        credentials: &Credentials,
    ) -> Result<Established, Failure> {
        let first = FirstBytes::default();
        let has_tls = self.endpoint.has_tls();
        let account = &if self.login.may_change() {
            credentials.account().in_database(self.login.database)
        } else {
            self.account.clone()
        };

        let transport = connect(self.endpoint, self.addresses, &first, self.on_connected).await;
        let failed = |error: io::Error| {
            self.addresses.record_error(&error, &first.read());
            Failure::Other(socket_fault(&error, &first.read(), has_tls, account))
        };
        let (wire, driver) = Multiplexer::new(transport.map_err(failed)?, Box::new(|_| ()));
        let mut open = RawConnection { wire, driver };

        let refusal = |error: &ErrorReply| {
            let fault = refused(error.code(), error.details(), account);
            if is_login_refused(error) {
                Failure::WrongPassword(match account.mistake() {
                    Some(mistake) if error.code() != "NOAUTH" => {
                        fault.reworded(|message| message.followed_by(": ").followed_by(mistake))
                    }
                    _ => fault,
                })
            } else {
                Failure::Other(fault)
            }
        };
        let on_broken = |broken: RequestError| {
            // In TLS 1.3, a server refuses the client's certificate only after the client's handshake has ended.
            self.addresses.record_error(&broken.cause, &first.read());
            match connect_fault(&broken, &first.read(), has_tls, account) {
                fault if fault.remedy().is_none() && is_closed(&broken) => Failure::Closed(fault),
                fault => Failure::Other(fault),
            }
        };

        let commands = match (mode, self.fallback) {
            (HandshakeMode::KeysOnly, Some(fallback)) => std::slice::from_ref(fallback),
            _ => self.commands,
        };
        let wire = Arc::clone(&open.wire);
        let send_commands = |auth: Option<&Command>| {
            let send = |command: &Command| wire.send(command);
            let login: Vec<_> = auth
                .into_iter()
                .chain(&self.login.select())
                .map(send)
                .collect();
            (login, commands.iter().map(send).collect::<Vec<_>>())
        };

        let (mut hello, mut sent) = (None, None);
        if mode == HandshakeMode::Full {
            let reply = wire.send(&credentials.hello());
            sent = Some(send_commands(None));
            match open.wait_for(reply).await.map_err(on_broken)? {
                Value::Error(error) if is_final(&error) => return Err(refusal(&error)),
                // Envoy answers NOAUTH if it has a password, because it does not know HELLO.
                Value::Error(_) => {}
                reply => {
                    // Dragonfly and Kvrocks say `slave`.
                    let role = field_value(&reply, "role");
                    self.addresses
                        .record_role(role.is_some_and(|it| it == b"replica" || it == b"slave"));
                    hello = Some(reply);
                }
            }
        }

        // If HELLO has not logged in, the commands are sent again after AUTH.
        let auth = credentials.auth().filter(|_| hello.is_none());
        let (login, pending) = sent
            .filter(|_| auth.is_none())
            .unwrap_or_else(|| send_commands(auth.as_ref()));

        for (index, reply) in login.into_iter().enumerate() {
            let mut reply = open.wait_for(reply).await.map_err(on_broken)?;
            if let Some(auth) = credentials.auth_as_default(&reply) {
                reply = open.request(&auth).await.map_err(on_broken)?;
            }
            if let Value::Error(error) = reply {
                // A server without logins answers AUTH with a plain error.
                let is_login =
                    self.login.is_optional && index < auth.iter().len() && error.code() == "ERR";
                return Err(match refusal(&error) {
                    Failure::Other(fault) if is_login && !is_final(&error) => {
                        Failure::WrongPassword(fault)
                    }
                    failure => failure,
                });
            }
        }

        let mut answers = Vec::with_capacity(pending.len());
        for reply in pending {
            match open.wait_for(reply).await.map_err(on_broken)? {
                Value::Error(error) if is_final(&error) || error.code() == "NOAUTH" => {
                    return Err(refusal(&error));
                }
                answer => answers.push(answer),
            }
        }

        Ok(Established {
            open,
            credentials: credentials.clone(),
            hello,
            answers,
            mode,
        })
    }
}

/// True if `error` concerns the login or the server's current state, and not the command that
/// received it.
fn is_final(error: &ErrorReply) -> bool {
    error.code() == "DENIED"
        || is_login_refused(error) && error.code() != "NOAUTH"
        || is_unavailable(error.code(), error.details())
}

/// A connection without a background task. Its owner polls the driver while it waits for a reply.
pub(crate) struct RawConnection {
    pub(crate) wire: Arc<Multiplexer>,
    pub(crate) driver: Driver,
}

impl RawConnection {
    pub(crate) async fn request(&mut self, command: &Command) -> Result<Value, RequestError> {
        self.wait_for(self.wire.send(command)).await
    }

    /// Sends `commands` in one round trip, and returns their replies.
    pub(crate) async fn request_all<const N: usize>(
        &mut self,
        commands: [&Command; N],
    ) -> Result<[Value; N], RequestError> {
        let mut values = [const { Value::Nil }; N];
        for (value, reply) in values.iter_mut().zip(self.wire.send_all(commands)) {
            *value = self.wait_for(reply).await?;
        }
        Ok(values)
    }

    async fn wait_for(&mut self, mut reply: Pending) -> Result<Value, RequestError> {
        LatencyEstimate::step(async {
            tokio::select! {
                biased;
                reply = &mut reply => reply,
                // The driver has failed all requests.
                () = &mut self.driver => reply.await,
            }
        })
        .await
    }
}
