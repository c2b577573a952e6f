//! Redis URLs: the server's address and the login.

use std::net::Ipv6Addr;
use std::path::Path;
#[cfg(feature = "tls")]
use std::sync::Arc;
use std::time::Duration;

use ::url::Url;
use percent_encoding::percent_decode_str;

use crate::node::InvalidUrl;
use crate::node::connection_string::AS_URL;
use crate::node::host::{is_host, is_host_name};
use crate::node::redis::connect::account::Account;
use crate::node::redis::connect::endpoint::Endpoint;
use crate::node::redis::connect::login::Login;
#[cfg(feature = "tls")]
use crate::node::redis::connect::pem::Pem;
#[cfg(feature = "tls")]
use crate::node::redis::connect::tls;
use crate::node::redis::servers::sentinel::Watched;
use crate::node::url::{self, HIDDEN, redacted};

/// Where a server is, how to log in, and a label without secrets.
#[derive(Clone)]
pub(crate) struct Address {
    pub(crate) target: Target,
    pub(crate) login: Login,
    pub(crate) account: Account,
    pub(crate) label: String,
    pub(crate) failover: Failover,
    /// How many replicas must have a lease before it counts.
    pub(crate) replicas: u32,
}

/// Whether another server may take this one's place, without its latest leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failover {
    Never,
    /// A former primary that is cut off may go on granting for this long. `None`: for as long as its configuration says.
    Possible(Option<Duration>),
}

/// Where to find the server.
#[derive(Clone)]
pub(crate) enum Target {
    Server(Endpoint),
    /// The server that sentinels name. The client asks them before each connection.
    Watched(Box<Watched>),
}

impl Target {
    /// Returns the endpoint, if the URL names one.
    fn endpoint(&self) -> Option<Endpoint> {
        match self {
            Self::Server(endpoint) => Some(endpoint.clone()),
            Self::Watched(_) => None,
        }
    }
}

/// Reads a URL as [`RedisNode::open`](crate::node::redis::RedisNode::open) describes it.
pub(crate) fn parse(text: &str) -> Result<Address, InvalidUrl> {
    match split(text, "+sentinel://") {
        Some((scheme, rest)) => watched(text, scheme, rest),
        None => Reading::of(text)?.address(),
    }
}

/// The servers of a cluster that the client asks first, and how it logs in to all of them.
pub(crate) struct Members {
    pub(crate) seeds: Vec<Endpoint>,
    pub(crate) login: Login,
    pub(crate) account: Account,
    pub(crate) label: String,
    pub(crate) failover: Failover,
    pub(crate) replicas: u32,
}

impl Members {
    pub(crate) const fn may_fail_over(&self) -> bool {
        !matches!(self.failover, Failover::Never)
    }
}

/// Reads `redis+cluster://[USER:PASSWORD@]HOST[:PORT],…`. `None` for a URL of another kind.
pub(crate) fn cluster(text: &str) -> Result<Option<Members>, InvalidUrl> {
    let Some((scheme, rest)) = split(text, "+cluster://") else { return Ok(None) };
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !path.is_empty() {
        return Err(InvalidUrl::new(
            text,
            "a cluster has no databases; write only hosts: redis+cluster://HOST,HOST",
        ));
    }
    let several = Several { text, scheme, authority, database: "", query, port: DEFAULT_PORT };
    let (first, seeds) = several.read()?;
    let Address { login, account, replicas, .. } = first;
    let failover = several.failover(first.failover);
    let label = format!("{scheme}+cluster://{}", several.hosts());
    Ok(Some(Members { seeds, login, account, label, failover, replicas }))
}

/// Reads `redis+sentinel://[USER:PASSWORD@]HOST[:PORT],…/NAME[/DATABASE]`.
fn watched(text: &str, scheme: &str, rest: &str) -> Result<Address, InvalidUrl> {
    let refuse = |reason: &str| InvalidUrl::new(text, reason);
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (name, database) = path.split_once('/').unwrap_or((path, ""));
    let primary = percent_decode_str(name).decode_utf8().map_err(|_| refuse("its name is not UTF-8"))?;
    if url::has_password(&primary) {
        return Err(refuse(AS_URL));
    }
    if primary.is_empty() {
        return Err(refuse(
            "it names no primary: write redis+sentinel://HOST,HOST/NAME, with the name from `sentinel monitor NAME`",
        ));
    }
    let parts = query.split('&').filter(|part| !part.is_empty());
    let (of_sentinels, of_server): (Vec<&str>, Vec<&str>) =
        parts.partition(|part| part.starts_with("sentinel_"));
    let mut login = Login::default();
    for (name, value) in ::url::form_urlencoded::parse(of_sentinels.join("&").as_bytes()) {
        match &*name {
            "sentinel_user" => login.user = Some(value.into_owned()),
            "sentinel_password" => login.password = Some(value.into_owned()),
            _ => return Err(refuse("the sentinels' parameters are sentinel_user and sentinel_password")),
        }
    }
    let account = Account::new(login.user.as_deref(), login.password.as_deref(), None);
    let query = of_server.join("&");
    let several = Several { text, scheme, authority, database, query: &query, port: SENTINEL_PORT };
    let (server, sentinels) = several.read()?;
    let watched = Watched { sentinels, login, account, primary: primary.into_owned() };
    Ok(Address {
        target: Target::Watched(Box::new(watched)),
        label: format!("{scheme}+sentinel://{}/{path}", several.hosts()),
        failover: several.failover(server.failover),
        ..server
    })
}

/// Splits a URL at the kind of its scheme, which follows the first part of it.
fn split<'a>(text: &'a str, kind: &str) -> Option<(&'a str, &'a str)> {
    text.split_once(kind).filter(|(scheme, _)| !scheme.contains(['/', ':', '@']))
}

/// A URL that lists several hosts. Each of them is read like the URL of one server, so login, TLS and parameters are too.
struct Several<'a> {
    text: &'a str,
    scheme: &'a str,
    authority: &'a str,
    database: &'a str,
    query: &'a str,
    port: u16,
}

impl Several<'_> {
    /// Returns the first server's address, and all endpoints.
    fn read(&self) -> Result<(Address, Vec<Endpoint>), InvalidUrl> {
        let Self { text, scheme, database, query, port, .. } = self;
        let user = &self.authority[..self.authority.len() - self.hosts().len()];
        let read = |host: &str| {
            let has_port = host.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
            let port = if has_port { String::new() } else { format!(":{port}") };
            let query = if query.is_empty() { String::new() } else { format!("?{query}") };
            Reading::of(&format!("{scheme}://{user}{host}{port}/{database}{query}"))
                .and_then(Reading::address)
                .map_err(|error| InvalidUrl::new(text, error.reason()))
        };
        let (first, others) =
            self.hosts().split_once(',').map_or((self.hosts(), None), |(first, rest)| (first, Some(rest)));
        let first = read(first)?;
        let mut endpoints = Vec::from_iter(first.target.endpoint());
        for host in others.into_iter().flat_map(|others| others.split(',')) {
            endpoints.extend(read(host)?.target.endpoint());
        }
        Ok((first, endpoints))
    }

    fn hosts(&self) -> &str {
        &self.authority[self.authority.rfind('@').map_or(0, |at| at + 1)..]
    }

    /// Another server may take over, unless the URL says `failover=off`.
    fn failover(&self, given: Failover) -> Failover {
        match given {
            Failover::Never if !self.query.split('&').any(|part| part == "failover=off") => {
                Failover::Possible(None)
            }
            given => given,
        }
    }
}

/// Returns why the host's place of `text` holds no host, if people often write that.
fn wrong_host(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://").filter(|(scheme, _)| !scheme.ends_with("+unix"))?;
    let authority = rest.split(['/', '?']).next()?;
    let host = &authority[authority.rfind('@').map_or(0, |at| at + 1)..];
    // An @ that follows shows that this is the beginning of a password with a / or ?.
    if is_host(host) || rest[authority.len()..].contains('@') {
        return None;
    }
    if host.contains('=') {
        return Some(format!("options follow its host; {AS_URL}"));
    }
    if host.contains([',', ';']) || host.trim().contains(char::is_whitespace) {
        return Some(
            "it names several hosts; write a scheme before each: redis://HOST1,redis://HOST2".to_owned(),
        );
    }
    let is_address = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let bracketed = match host.rsplit_once(':') {
        // Ports of servers have four digits at least.
        Some((address, port)) if port.len() > 3 && port.parse::<u16>().is_ok() && is_address(address) => {
            format!("[{address}]:{port}")
        }
        _ if is_address(host) => format!("[{host}]"),
        _ => return None,
    };
    Some(format!("write an IPv6 address in brackets: {scheme}://{bracketed}"))
}

struct Reading<'a> {
    text: &'a str,
    url: Url,
    parameters: Vec<(String, String)>,
}

impl<'a> Reading<'a> {
    fn of(text: &'a str) -> Result<Self, InvalidUrl> {
        if text.contains('#') {
            // The url crate would drop the rest. The text before the # may be the beginning of a password
            // instead of a host.
            return Err(InvalidUrl::new(text, "it holds a #; write %23 for one in a user, password or path"));
        }
        if text.split('?').next().is_some_and(|address| address.matches("://").count() > 1) {
            return Err(InvalidUrl::new(text, "it holds more than one URL; name each node by itself"));
        }
        if let Some(reason) = wrong_host(text) {
            return Err(InvalidUrl::new(text, reason));
        }
        let url = Url::parse(text).map_err(|error| {
            let reason = match error {
                ::url::ParseError::EmptyHost => "it names no host".to_owned(),
                ::url::ParseError::InvalidPort => {
                    "its port is not a number from 0 to 65535 (percent-encode a \
                     password that holds : / # ? or @)"
                        .to_owned()
                }
                other => other.to_string(),
            };
            InvalidUrl::new(text, reason)
        })?;
        let parameters =
            url.query_pairs().map(|(key, value)| (key.into_owned(), value.into_owned())).collect();
        Ok(Self { text, url, parameters })
    }

    fn address(mut self) -> Result<Address, InvalidUrl> {
        match self.url.scheme() {
            "redis+unix" | "valkey+unix" => self.unix_socket(),
            "rediss" | "valkeys" => self.tls(),
            _ => self.tcp(),
        }
    }

    fn tcp(&mut self) -> Result<Address, InvalidUrl> {
        let (host, port) = self.host_and_port()?;
        let login = self.login(self.database_in_path()?)?;
        let (failover, replicas) = self.failover()?;
        self.refuse_other_parameters()?;
        let (account, endpoint) = (self.account(&login), Endpoint::Tcp { host, port });
        let target = Target::Server(endpoint);
        Ok(Address { target, login, account, label: self.label(), failover, replicas })
    }

    fn unix_socket(&mut self) -> Result<Address, InvalidUrl> {
        let path = self.decoded(self.url.path())?;
        if self.url.has_host() && self.url.host_str().is_some_and(|host| !host.is_empty()) || path.len() < 2 {
            return Err(self.refuse("write redis+unix:// and an absolute path: redis+unix:///run/redis.sock"));
        }
        let database = match self.take("db") {
            None => 0,
            Some(text) => self.database(&text)?,
        };
        if url::has_password(&path) && !Path::new(&path).exists() {
            return Err(self.refuse("write a password as a parameter: redis+unix:///PATH?password=PASSWORD"));
        }
        let mut login = self.login(database)?;
        if let Some(user) = self.take("user") {
            login.user = Some(user);
        }
        if let Some(password) = self.take("password") {
            login.password = Some(password);
        }
        self.refuse_other_parameters()?;
        let label = format!("redis+unix://{path}{}", database_suffix(database));
        let account = self.account(&login);
        let endpoint = Endpoint::Unix(path.into());
        Ok(Address {
            target: Target::Server(endpoint),
            login,
            account,
            label,
            failover: Failover::Never,
            replicas: 0,
        })
    }

    #[cfg(not(feature = "tls"))]
    fn tls(&mut self) -> Result<Address, InvalidUrl> {
        Err(self.refuse("this build has no TLS; turn on the feature `tls`"))
    }

    #[cfg(feature = "tls")]
    fn tls(&mut self) -> Result<Address, InvalidUrl> {
        let (host, port) = self.host_and_port()?;
        let login = self.login(self.database_in_path()?)?;
        let (failover, replicas) = self.failover()?;
        let authorities = self.take("ca").map(|path| self.file("ca", path)).transpose()?;
        let client = match (self.take("cert"), self.take("key")) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some((self.file("cert", cert)?, self.file("key", key)?)),
            _ => return Err(self.refuse("a client certificate needs both, cert=FILE and key=FILE")),
        };
        let is_verified = match self.take("tls").as_deref() {
            None => true,
            Some("insecure") if authorities.is_none() => false,
            Some("insecure") => {
                return Err(self.refuse("tls=insecure checks no certificate, so ca=FILE has no use"));
            }
            Some(_) => return Err(self.refuse("tls can only be insecure, which accepts any certificate")),
        };
        self.refuse_other_parameters()?;

        let wishes = tls::Wishes { verifies: is_verified, authorities, client };
        let config = tls::config(&wishes).map_err(|reason| self.refuse(reason))?;
        let name = rustls::pki_types::ServerName::try_from(host.clone())
            .map_err(|_| self.refuse("a certificate cannot contain its host"))?;
        let endpoint = Endpoint::Tls { host, port, name, config: Arc::new(config), is_verified };
        let account = self.account(&login);
        let target = Target::Server(endpoint);
        Ok(Address { target, login, account, label: self.label(), failover, replicas })
    }

    /// Reads the parameters `failover` and `replicas`. Replicas matter only if one of them may take over.
    fn failover(&mut self) -> Result<(Failover, u32), InvalidUrl> {
        let replicas = match self.take("replicas").map(|number| number.parse::<u32>()) {
            None => 0,
            Some(Ok(number @ 1..)) => number,
            Some(_) => {
                return Err(self.refuse("replicas must be how many replicas confirm a lease: 1 or more"));
            }
        };
        let given = self.take("failover");
        let seconds =
            given.as_ref().and_then(|text| text.strip_suffix('s')).and_then(|seconds| seconds.parse().ok());
        let failover = match (given.as_deref(), seconds) {
            (None, _) if replicas == 0 => Failover::Never,
            (Some("off"), _) if replicas > 0 => {
                return Err(self.refuse("replicas=N is for failovers, so failover=off has no use"));
            }
            (Some("off"), _) => Failover::Never,
            (None | Some("on"), _) => Failover::Possible(None),
            (_, Some(seconds)) => Failover::Possible(Some(Duration::from_secs(seconds))),
            _ => {
                return Err(self.refuse(
                    "failover must be on, off, or how long a former primary may go on granting, such as 3s",
                ));
            }
        };
        Ok((failover, replicas))
    }

    #[cfg(feature = "tls")]
    fn file(&self, parameter: &str, path: String) -> Result<Pem, InvalidUrl> {
        let content = std::fs::read(&path).map_err(|error| {
            // Some clouds call the password a key, and it may stand here.
            let is_path = path.starts_with('/') && !path.contains('=') && !url::has_password(&path);
            let file = if is_path { &path } else { &format!("the file that {parameter}= names") };
            self.refuse(format!("cannot read {file}: {error}"))
        })?;
        Ok(Pem { path, content })
    }

    fn account(&self, login: &Login) -> Account {
        Account::new(login.user.as_deref(), login.password.as_deref(), self.url.password())
    }

    fn host_and_port(&self) -> Result<(String, u16), InvalidUrl> {
        match self.url.host_str() {
            None | Some("") => Err(self.refuse("it names no host")),
            // The url crate keeps the brackets of an IPv6 address. The resolver refuses them.
            Some(host) => {
                let is_address = host.starts_with('[');
                let host = self.decoded(host.trim_start_matches('[').trim_end_matches(']'))?;
                if !is_address && !is_host_name(&host) {
                    return Err(self.refuse(format!("its host is not the name of one; {AS_URL}")));
                }
                Ok((host, self.url.port().unwrap_or(DEFAULT_PORT)))
            }
        }
    }

    fn login(&self, database: u32) -> Result<Login, InvalidUrl> {
        let mut login = Login { database, ..Login::default() };
        if !self.url.username().is_empty() {
            login.user = Some(self.decoded(self.url.username())?);
        }
        if let Some(password) = self.url.password() {
            login.password = Some(self.decoded(password)?);
        }
        Ok(login)
    }

    fn database_in_path(&self) -> Result<u32, InvalidUrl> {
        match self.url.path().trim_start_matches('/') {
            "" => Ok(0),
            text => self.database(text),
        }
    }

    fn database(&self, text: &str) -> Result<u32, InvalidUrl> {
        match text.parse() {
            Ok(database) => Ok(database),
            // The message does not quote it: it may be the rest of a password with a slash.
            Err(_) => {
                Err(self.refuse("what follows the host is not a database number (percent-encode a password)"))
            }
        }
    }

    fn label(&self) -> String {
        let port = self.url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let path = self.url.path().trim_end_matches('/');
        format!("{}://{}{port}{path}", self.url.scheme(), self.url.host_str().unwrap_or_default())
    }

    fn take(&mut self, parameter: &str) -> Option<String> {
        let at = self.parameters.iter().position(|(key, _)| key == parameter)?;
        Some(self.parameters.swap_remove(at).1)
    }

    fn refuse_other_parameters(&self) -> Result<(), InvalidUrl> {
        let Some((name, _)) = self.parameters.first() else { return Ok(()) };
        let known = match self.url.scheme() {
            "rediss" | "valkeys" => "ca, cert, key, tls, failover and replicas",
            "redis+unix" | "valkey+unix" => "db, user and password",
            _ => "failover and replicas",
        };
        // A password with a question mark ends up here too. The message must not quote that.
        let is_clear = !redacted(self.text).contains(HIDDEN);
        let is_word = name.len() <= 12 && name.bytes().all(|letter| letter.is_ascii_lowercase());
        let wrong = match is_clear && is_word {
            true => format!("{name:?} is not one of its parameters: "),
            false => String::new(),
        };
        Err(self.refuse(format!("{wrong}it takes the parameters {known}, each once, and no others")))
    }

    fn decoded(&self, text: &str) -> Result<String, InvalidUrl> {
        let decoded = percent_decode_str(text).decode_utf8();
        decoded.map(Into::into).map_err(|_| self.refuse("a percent-encoded part of it is not UTF-8"))
    }

    fn refuse(&self, reason: impl Into<String>) -> InvalidUrl {
        InvalidUrl::new(self.text, reason)
    }
}

fn database_suffix(database: u32) -> String {
    if database == 0 { String::new() } else { format!("?db={database}") }
}

const DEFAULT_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;
