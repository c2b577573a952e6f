//! Normalises node URLs as people paste them, and redacts them for messages.
//!
//! Redaction shows only the parts that it has recognised as harmless. Any other text could be a
//! password. `server` parses a server's URL and refuses bad parameters, by the tables in `scheme`
//! and `parameters`.

pub(super) mod connection_string;
mod host;
pub(super) mod parameters;
pub(super) mod scheme;
pub(super) mod secret;
#[cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only `redacted` uses it then")
)]
pub(super) mod server;
pub(super) mod variables;

use std::borrow::Cow;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use self::parameters::Meaning;
use self::variables::{EXPAND, UNEXPANDED, has_variable};

use self::host::{is_host, is_host_name};
use self::scheme::{Kind, Scheme};
use self::secret::{HIDDEN, has_password};
use self::server::ServerUrl;
use crate::error::debug_error;
use crate::protocol::words::{Message, are_paired_quotes, is_blank, quoted};

/// A node URL that cannot be used, and the reason. Shows no password.
#[derive(Clone, PartialEq, Eq)]
pub struct InvalidUrl {
    url: String,
    reason: Box<Message>,
}

impl InvalidUrl {
    pub(crate) fn new(url: &str, reason: impl Into<Message>) -> Self {
        // A login and a parameter's value may contain anything.
        let address = url.rsplit('@').next().unwrap_or(url);
        let (address, parameters) = address.split_once('?').unwrap_or((address, ""));
        let reason = if has_variable(address) || is_misplaced_variable(parameters) {
            Message::new(format!("it seems to contain {UNEXPANDED}")).with_fix(EXPAND)
        } else {
            reason.into()
        };

        Self {
            url: redacted(url),
            reason: Box::new(reason),
        }
    }

    /// Returns what [`Display`](fmt::Display) prints, with the cause and the fix apart.
    pub(crate) fn message(&self) -> Message {
        Message::clone(&self.reason)
            .preceded_by(format!("invalid node URL {}: ", quoted(&self.url)))
    }

    /// Returns true if the URL is a list of hosts with one scheme. The `redsync` command then shows
    /// how its own options list nodes.
    #[doc(hidden)]
    pub fn names_several_hosts(&self) -> bool {
        *self.reason == server::several_hosts()
    }
}

impl fmt::Display for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}

impl fmt::Debug for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        debug_error(
            f,
            self,
            "InvalidUrl",
            &[("url", &self.url), ("reason", &self.reason.to_string())],
        )
    }
}

impl std::error::Error for InvalidUrl {}

/// True if one of the `parameters` of an invalid URL has a variable in a value that cannot be
/// arbitrary text.
fn is_misplaced_variable(parameters: &str) -> bool {
    parameters.split('&').any(|parameter| {
        let (name, value) = parameter.split_once('=').unwrap_or(("", parameter));
        let is_free_text = match Meaning::lookup(name) {
            Some((_, Meaning::Sets(setting))) => setting.is_login(),
            Some((_, meaning)) => meaning != Meaning::Tls,
            // A misspelt parameter may hold a password.
            None => !name.is_empty(),
        };
        !is_free_text && value.starts_with(['$', '{']) && has_variable(value)
    })
}

/// Returns the URL that `text` stands for: without blanks, a byte order mark and quotes around it.
/// A connection string becomes a URL.
pub(crate) fn read(text: &str) -> Result<Cow<'_, str>, InvalidUrl> {
    let mut url = text.trim_matches(is_blank);
    while let Some(inner) = unquoted(url) {
        url = inner.trim_matches(is_blank);
    }

    match scheme::split(url) {
        None if url.contains('=') => match connection_string::url(url) {
            Ok(url) => Ok(url.into()),
            Err(reason) => {
                let host = url.split(',').next().filter(|host| !host.contains('='));
                Err(InvalidUrl {
                    url: HIDDEN.to_owned(),
                    ..InvalidUrl::new(host.unwrap_or_default(), reason)
                })
            }
        },
        _ => Ok(url.into()),
    }
}

/// Returns what messages may show of a node's address: its scheme, hosts, ports, database or path.
///
/// Never shows users, passwords and parameters. If any other part of `url` is not understood, it
/// could be a misplaced password, so only the scheme is shown.
pub fn redacted(url: &str) -> String {
    let Ok(url) = read(url) else {
        return HIDDEN.to_owned();
    };
    if let Some(shown) = ServerUrl::parse(&url).ok().and_then(|url| url.shown()) {
        return shown;
    }

    let Some((scheme, rest)) = scheme::split(&url) else {
        // A host's name and port could be a user and a password, but these could not.
        let is_address = url.parse::<SocketAddr>().is_ok() || url.parse::<IpAddr>().is_ok();
        return if is_address { &*url } else { HIDDEN }.to_owned();
    };
    let separator = if scheme.eq_ignore_ascii_case("memory") {
        ":"
    } else {
        "://"
    };
    format!(
        "{scheme}{separator}{}",
        showable_part(scheme, rest).unwrap_or(HIDDEN)
    )
}

/// Returns the part of a URL without secrets, if nothing else in it could be one.
fn showable_part<'a>(scheme: &str, rest: &'a str) -> Option<&'a str> {
    let scheme = scheme.to_ascii_lowercase();
    let (address, parameters) = rest.split_once('?').unwrap_or((rest, ""));

    // Without percent-encoding, a password may contain `#` or `?`. What looks like the host is then
    // the start of the password.
    let are_parameters = parameters
        .split('&')
        .all(|part| part.is_empty() || is_parameter(part));
    if rest.contains('#') || !are_parameters {
        return None;
    }

    let kind = match scheme.as_str() {
        "memory" => return (rest.is_empty() || is_host_name(rest)).then_some(rest),
        "sqlite" => {
            let is_path = address.starts_with('/') || crate::sys::path_in_url(address).is_some();
            return (is_path && !has_password(address)).then_some(address);
        }
        other => Scheme::parse(other)?.kind,
    };
    if kind == Kind::Socket {
        return (address.starts_with('/') && !has_password(address)).then_some(address);
    }

    let (authority, path) = address.split_once('/').unwrap_or((address, ""));
    let hosts_start = authority.rfind('@').map_or_default(|at| at + 1);
    let (name, database) = if kind == Kind::Sentinels {
        path.split_once('/').unwrap_or((path, ""))
    } else {
        ("", path)
    };

    let are_hosts = match kind {
        Kind::Server => is_host(&authority[hosts_start..]),
        _ => authority[hosts_start..].split(',').all(is_host),
    };
    let is_safe_to_show = are_hosts
        && (name.is_empty() || is_host_name(name))
        && database.bytes().all(|byte| byte.is_ascii_digit());
    is_safe_to_show.then_some(&address[hosts_start..])
}

/// True for `name=value`. An `@` may end a password that began before the parameters.
fn is_parameter(text: &str) -> bool {
    let name = text.split_once('=').map_or_default(|(name, _)| name);
    !name.is_empty()
        && !text.contains('@')
        && name
            .bytes()
            .all(|letter| letter.is_ascii_lowercase() || letter == b'_')
}

fn unquoted(text: &str) -> Option<&str> {
    let mut inner = text.chars();
    let (open, close) = (inner.next()?, inner.next_back()?);
    are_paired_quotes(open, close).then_some(inner.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_understood_is_shown() {
        for (url, shown) in [
            (
                "redis://user:hunter2@db.example:7000/2",
                "redis://db.example:7000/2",
            ),
            ("redis://u:p@[::1]:7000", "redis://[::1]:7000"),
            ("redis://[::1]", "redis://[::1]"),
            (
                "redis+sentinel://u:p@a:1,[::1]:2/main",
                "redis+sentinel://a:1,[::1]:2/main",
            ),
            (
                "redis+unix:///run/redis.sock?password=p",
                "redis+unix:///run/redis.sock",
            ),
            (
                "sqlite:///var/my lib/locks.db",
                "sqlite:///var/my lib/locks.db",
            ),
            (
                "\"rediss://:p@db.example?ca=/ca.pem\"\n",
                "rediss://db.example",
            ),
            (
                "db.example:6380,password=p=,ssl=True",
                "rediss://db.example:6380",
            ),
            (
                "redis://db.example?password=p@ss&db=2&ssl=true",
                "rediss://db.example/2",
            ),
            ("rediss://:p@db.example/#insecure", "rediss://db.example"),
            (
                "unix://:p@/run/redis.sock?db=2",
                "redis+unix:///run/redis.sock",
            ),
            (
                "redis-sentinel://:p@a,b:1/2#main",
                "redis+sentinel://a,b:1/main/2",
            ),
            ("redis://word@db.example", "redis://db.example"),
            ("redis://ann:p@ss?password=word@db.example", "redis://…"),
            ("redis-sentinel://ann:12#p@db.example", "redis-sentinel://…"),
            ("redis://db.example:6380,password=p", "redis://…"),
            ("redis://ann:12/p@db.example", "redis://…"),
            ("redis://ann:12?p@db.example", "redis://…"),
            ("http://db.example", "http://…"),
            ("p://db.example", "…"),
            ("db.example:6379", "…"),
        ] {
            assert_eq!(redacted(url), shown, "{url}");
        }
    }
}
