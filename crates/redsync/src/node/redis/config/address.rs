//! Turns a Redis URL into what the client needs to connect: endpoints, the login, and the failover
//! settings. The URL's syntax is parsed in `node::url::server`.

use std::path::{Path, PathBuf};
#[cfg(feature = "tls")]
use std::sync::Arc;
use std::time::Duration;

use super::account::Account;
use super::auth::Login;
use super::endpoint::Endpoint;
#[cfg(feature = "tls")]
use super::pem::Pem;
#[cfg(feature = "tls")]
use super::tls_settings::{TlsOptions, TlsSettings};
use crate::node::InvalidUrl;
use crate::node::url::parameters::{Parameters, Setting};
use crate::node::url::scheme::{self, Kind, Scheme};
use crate::node::url::secret::has_password;
use crate::node::url::server::{Host, ServerUrl};
use crate::protocol::words::Message;

/// Where a server is, how to log in, and a label without secrets.
#[derive(Clone)]
pub(crate) struct Address {
    pub(crate) target: Target,
    pub(crate) login: Login,
    pub(crate) account: Account,
    pub(crate) label: String,
    pub(crate) failover: Failover,
    /// How many replicas must confirm a lease before it counts.
    pub(crate) replicas: u32,
    /// True if the URL says `replicas=0`. No job then awaits a replica, whatever the server lists.
    pub(crate) has_no_replica: bool,
}

/// Whether another server, which may lack the latest leases, can replace this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failover {
    Never,
    /// The URL says `failover=off`: the user accepts whichever server takes writes.
    Off,
    /// A former primary that is partitioned from the others may go on granting for this long.
    /// `None`: for as long as its configuration says.
    Possible(Option<Duration>),
}

impl Failover {
    pub(crate) const fn is_possible(self) -> bool {
        matches!(self, Self::Possible(_))
    }
}

/// Where to find the server.
#[derive(Clone)]
pub(crate) enum Target {
    Server(Endpoint),
    /// A primary at the address that its cluster announces.
    Member(Endpoint),
    /// The primary that the sentinels name. The client queries them before each connection.
    SentinelPrimary(Box<SentinelPrimary>),
}

/// A primary, identified by the name under which its sentinels watch it.
#[derive(Clone)]
pub(crate) struct SentinelPrimary {
    pub(crate) sentinels: Vec<Endpoint>,
    /// The login to the sentinels. They do not know the servers' users.
    pub(crate) login: Login,
    pub(crate) account: Account,
    pub(crate) primary: String,
}

/// Parses a URL as [`RedisNode::open`](crate::node::redis::RedisNode::open) describes it. For a
/// cluster's URL, use [`cluster`].
pub(crate) fn parse(text: &str) -> Result<Address, InvalidUrl> {
    let read = || {
        let url = ServerUrl::parse(text)?;
        let Members {
            seeds,
            login,
            account,
            mut label,
            failover,
            replicas,
            has_no_replica,
        } = Members::from_url(&url)?;

        let target = match url.scheme.kind {
            Kind::Socket => {
                let path = url.socket()?;
                if has_password(&path) && !Path::new(&path).exists() {
                    return Err(
                        "write a password as a parameter: redis+unix:///PATH?password=PASSWORD"
                            .into(),
                    );
                }

                let database = if login.database == 0 {
                    String::new()
                } else {
                    format!("?db={}", login.database)
                };
                label = format!("redis+unix://{path}{database}");
                Target::Server(Endpoint::Unix(path.into()))
            }
            Kind::Sentinels => {
                let sentinel_settings = [
                    Setting::SentinelUser,
                    Setting::SentinelPassword,
                    Setting::SentinelPasswordFile,
                ];
                let (login, account) = credentials(&url.settings, sentinel_settings, None);
                let primary = url
                    .settings
                    .value(Setting::Primary)
                    .unwrap_or_default()
                    .to_owned();
                Target::SentinelPrimary(Box::new(SentinelPrimary {
                    sentinels: seeds,
                    login,
                    account,
                    primary,
                }))
            }
            Kind::Server | Kind::Cluster => {
                Target::Server(seeds.into_iter().next().ok_or("it names no host")?)
            }
        };

        Ok(Address {
            target,
            login,
            account,
            label,
            failover,
            replicas,
            has_no_replica,
        })
    };

    read().map_err(|reason: Message| InvalidUrl::new(text, reason))
}

/// Returns the parameter `restart_guard` of a valid URL.
pub(crate) fn restart_guard(text: &str) -> Option<bool> {
    ServerUrl::parse(text)
        .ok()?
        .settings
        .switch(Setting::RestartGuard)
}

/// Returns the password files that a URL names.
pub(crate) fn password_files(text: &str) -> Vec<PathBuf> {
    let Ok(url) = ServerUrl::parse(text) else {
        return Vec::new();
    };
    let files =
        [Setting::PasswordFile, Setting::SentinelPasswordFile].map(|file| url.settings.value(file));
    files.into_iter().flatten().map(Into::into).collect()
}

/// The seed servers of a cluster, and the login for all its members.
pub(crate) struct Members {
    pub(crate) seeds: Vec<Endpoint>,
    pub(crate) login: Login,
    pub(crate) account: Account,
    pub(crate) label: String,
    pub(crate) failover: Failover,
    pub(crate) replicas: u32,
    pub(crate) has_no_replica: bool,
}

impl Members {
    /// Extracts what URLs of all kinds have in common.
    fn from_url(url: &ServerUrl<'_>) -> Result<Self, Message> {
        let server_settings = [Setting::User, Setting::Password, Setting::PasswordFile];
        let (mut login, account) =
            credentials(&url.settings, server_settings, url.encoded_password);
        login.is_optional |= url.has_lone_word;
        login.database = url
            .settings
            .value(Setting::Database)
            .and_then(|number| number.parse().ok())
            .unwrap_or(0);
        let account = account.in_database(login.database);

        let (failover, replicas) = failover(url)?;

        let plain = |host: &Host| Endpoint::Tcp {
            host: host.name.clone(),
            port: host.port,
        };
        let seeds = if url.scheme.has_tls {
            tls_endpoints(url)?
        } else {
            url.hosts.iter().map(plain).collect()
        };

        Ok(Self {
            seeds,
            login,
            account,
            label: url.bare(),
            failover,
            replicas: replicas.unwrap_or_default(),
            has_no_replica: replicas == Some(0),
        })
    }
}

/// Parses `redis+cluster://[USER:PASSWORD@]HOST[:PORT],…`. `None` for a URL of another kind.
pub(crate) fn cluster(text: &str) -> Result<Option<Members>, InvalidUrl> {
    let scheme = scheme::split(text).and_then(|(scheme, _)| Scheme::parse(scheme));
    if scheme.is_none_or(|scheme| scheme.kind != Kind::Cluster) {
        return Ok(None);
    }

    let members = ServerUrl::parse(text).and_then(|url| Members::from_url(&url));
    members
        .map(Some)
        .map_err(|reason| InvalidUrl::new(text, reason))
}

/// Builds the login from three settings: a user, a password and a password file. `encoded` is the
/// password as written in the URL.
fn credentials(
    settings: &Parameters,
    names: [Setting; 3],
    encoded: Option<&str>,
) -> (Login, Account) {
    let [user, password, file] = names.map(|setting| settings.value(setting));

    // Without a login, the connection would be the default user's. A user with `nopass` accepts any
    // password.
    let needs_login = user.is_some_and(|user| user != "default") && file.is_none();
    let login = Login {
        user: user.map(str::to_owned),
        password: password.or(needs_login.then_some("")).map(str::to_owned),
        password_file: file.map(Into::into),
        is_optional: needs_login && password.is_none(),
        is_resp2: settings.value(Setting::Protocol) == Some("2"),
        ..Login::default()
    };

    (login, Account::new(user, password, encoded))
}

/// Reads the parameters `failover` and `replicas`. Replicas matter only if one of them may take
/// over.
fn failover(url: &ServerUrl<'_>) -> Result<(Failover, Option<u32>), Message> {
    let replicas = match url.settings.value(Setting::Replicas).map(str::parse::<u32>) {
        None => None,
        Some(Ok(number)) => Some(number),
        Some(_) => {
            return Err(
                "replicas must be the number of replicas that have to confirm a lease, or 0 if the \
                 server has none"
                    .into(),
            );
        }
    };

    let needs_replicas = replicas > Some(0);
    let given = url.settings.value(Setting::Failover);
    let seconds = given.and_then(|text| text.strip_suffix('s')?.parse().ok());
    let is_one_server = matches!(url.scheme.kind, Kind::Server | Kind::Socket);
    let failover = match (given, seconds) {
        (None, _) if !needs_replicas && is_one_server => Failover::Never,
        (Some("off"), _) if needs_replicas => {
            return Err(Message::new(
                "replicas=N protects against failovers, so it cannot be used with failover=off",
            )
            .with_fix("remove one"));
        }
        (Some("off"), _) => Failover::Off,
        (None | Some("on"), _) => Failover::Possible(None),
        (_, Some(seconds)) => Failover::Possible(Some(Duration::from_secs(seconds))),
        _ => {
            return Err(
                "failover must be on, off, or how long a former primary may keep granting locks, \
                 such as 3s"
                    .into(),
            );
        }
    };
    Ok((failover, replicas))
}

#[cfg(not(feature = "tls"))]
fn tls_endpoints(_: &ServerUrl<'_>) -> Result<Vec<Endpoint>, Message> {
    Err(Message::new("this build has no TLS").with_fix("turn on the feature `tls`"))
}

/// Reads the certificate files, and returns an endpoint for each host.
#[cfg(feature = "tls")]
fn tls_endpoints(url: &ServerUrl<'_>) -> Result<Vec<Endpoint>, Message> {
    let file = |setting| {
        let Some(path) = url.settings.value(setting) else {
            return Ok(None);
        };
        Pem::open(path).map(Some).map_err(|error| {
            // Some clouds call the password a key, so this value may be a password, and must not be
            // quoted.
            let is_path =
                path.starts_with('/') && !path.contains(['=', '@']) && !has_password(path);
            let parameter = url.settings.source(&[setting]).unwrap_or_default();
            let file = if is_path {
                path
            } else {
                &format!("the file that {parameter}= names")
            };
            format!("cannot read {file}: {error}")
        })
    };

    let authorities = file(Setting::Authorities)?;
    let client = match (file(Setting::Certificate)?, file(Setting::Key)?) {
        (None, None) => None,
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (Some(both), None) if both.private_key().is_ok() => Some((both.clone(), both)),
        _ => return Err("a client certificate needs both cert=FILE and key=FILE".into()),
    };

    let names = url
        .hosts
        .iter()
        .map(|host| rustls::pki_types::ServerName::try_from(host.name.clone()));
    let names: Vec<_> = names
        .collect::<Result<_, _>>()
        .map_err(|_| "its host is not a valid name for a TLS certificate")?;

    let verifies = url.settings.switch(Setting::Verification) != Some(false);
    let settings = Arc::new(TlsSettings::new(TlsOptions {
        verifies,
        authorities,
        client,
        hosts: names.clone(),
    })?);

    let endpoint = |(host, name): (&Host, _)| Endpoint::Tls {
        host: host.name.clone(),
        port: host.port,
        name,
        settings: Arc::clone(&settings),
        is_announced: false,
    };
    Ok(url.hosts.iter().zip(names).map(endpoint).collect())
}

#[cfg(all(test, feature = "tls"))]
mod tests;
