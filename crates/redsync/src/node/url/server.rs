//! Parses the URL of a Redis or Valkey server, without reading the files that it names.
//!
//! The scheme, the login, the path, the fragment and the parameters all write to one set of
//! [`Parameters`], which refuses a contradiction. Error messages never quote a value, because a
//! password without percent-encoding may spill into any part of a URL.

use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;

use super::connection_string::AS_URL;
use super::host::{is_host, is_host_name};
use super::parameters::{
    AS_CLUSTER, AS_SENTINELS, Meaning, Parameters, SWITCH, Setting, contradiction,
    known_parameters, switch,
};
use super::scheme::{self, Kind, Scheme};
use super::secret::{HIDDEN, has_password};
use crate::protocol::words::{Message, quoted};

/// A URL whose parts agree with each other.
pub(crate) struct ServerUrl<'a> {
    /// Has TLS set if any part of the URL asks for it.
    pub(crate) scheme: Scheme,
    /// Empty for a socket, and only then.
    pub(crate) hosts: Vec<Host>,
    /// The path as written in the URL.
    path: &'a str,
    pub(crate) settings: Parameters,
    /// The password as written in the URL.
    pub(crate) encoded_password: Option<&'a str>,
    /// True for `WORD@HOST`. The word counts as a password, but its author may have meant a user.
    pub(crate) has_lone_word: bool,
    hosts_may_be: HostsMayBe,
}

/// What the text that was parsed as the hosts may really be. A `/` or a `?` in a password ends that
/// text too early, and the real hosts then follow a later `@`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HostsMayBe {
    /// No `@` follows.
    OnlyHosts,
    /// As `user:pa` in `redis://user:pa/ss@host`. An error then advises percent-encoding.
    StartOfLogin,
    /// As `ss` in `redis://user:pa@ss?word@host`. It gets the same advice, and is never shown.
    MiddleOfPassword,
}

impl<'a> ServerUrl<'a> {
    /// Parses `text`. The error is the reason why it is invalid.
    pub(crate) fn parse(text: &'a str) -> Result<Self, Message> {
        let (written, rest) = scheme::split(text).unwrap_or_default();
        let scheme = Scheme::parse(written)
            .ok_or_else(|| Message::new("it names no Redis server").with_fix(AS_URL))?;
        let (rest, fragment) = split_fragment(rest, scheme.kind);
        let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = address.split_at(address.find('/').unwrap_or(address.len()));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));

        if authority.contains('#') || scheme.kind != Kind::Sentinels && rest.contains('#') {
            return Err(stray_hash());
        }
        if address.contains("://") {
            return Err(several_urls());
        }

        let hosts_may_be = if login.contains(':') && query.contains('@') {
            HostsMayBe::MiddleOfPassword
        } else if path.contains('@') || query.contains('@') {
            HostsMayBe::StartOfLogin
        } else {
            HostsMayBe::OnlyHosts
        };
        let settings = Parameters::default();
        let mut url = Self {
            scheme,
            hosts: Vec::new(),
            path,
            settings,
            encoded_password: None,
            has_lone_word: false,
            hosts_may_be,
        };

        url.read_hosts(hosts)?;
        if scheme.has_tls {
            url.settings.set(Setting::Tls, "its scheme", "true")?;
        }
        match fragment {
            Some(Fragment::Insecure) => {
                url.settings
                    .set(Setting::Verification, "#insecure", "false")?;
            }
            Some(Fragment::Primary(name)) => {
                url.settings.set(Setting::Primary, "its #NAME", name)?;
            }
            None => {}
        }
        url.read_parameters(query)?;
        url.read_path(written.contains('-'))?;
        url.read_login(login)?;

        url.scheme.has_tls = url.settings.switch(Setting::Tls) == Some(true);
        url.check()?;
        Ok(url)
    }

    /// Returns the URL in redsync's own spelling, without login and parameters. `None` if even that
    /// may show a password.
    pub(crate) fn shown(&self) -> Option<String> {
        let is_safe_to_show = match self.scheme.kind {
            Kind::Socket => !has_password(self.path),
            _ => {
                self.hosts_may_be != HostsMayBe::MiddleOfPassword
                    && self
                        .settings
                        .value(Setting::Primary)
                        .is_none_or(is_host_name)
            }
        };
        is_safe_to_show.then(|| self.bare())
    }

    /// Returns the URL in redsync's own spelling, without login and parameters.
    pub(crate) fn bare(&self) -> String {
        let hosts: Vec<&str> = self
            .hosts
            .iter()
            .map(|host| host.written.as_str())
            .collect();
        let part = |setting| match self.settings.value(setting) {
            // This may be the end of a password that contains a slash.
            Some(text) if text.contains('@') => format!("/{HIDDEN}"),
            Some(text) => format!("/{}", text.escape_debug()),
            None => String::new(),
        };

        let path = match self.scheme.kind {
            Kind::Socket => self.path.to_owned(),
            Kind::Cluster => String::new(),
            Kind::Server | Kind::Sentinels => part(Setting::Primary) + &part(Setting::Database),
        };
        format!("{}://{}{path}", self.scheme, hosts.join(","))
    }

    /// Returns the path of the socket.
    pub(crate) fn socket(&self) -> Result<String, Message> {
        decoded(self.path)
    }

    fn read_hosts(&mut self, hosts: &str) -> Result<(), Message> {
        let (scheme, may_be_login) = (self.scheme, self.hosts_may_be != HostsMayBe::OnlyHosts);
        match scheme.kind {
            Kind::Socket if hosts.is_empty() && self.socket()?.len() > 1 => return Ok(()),
            Kind::Socket => {
                return Err(
                    format!("write redis+unix:// and an absolute path: {AS_SOCKET}").into(),
                );
            }
            Kind::Server if hosts.is_empty() && self.path.contains(".sock") => {
                return Err(Message::new("it names no host")
                    .with_fix(format!("for a socket, write {AS_SOCKET}")));
            }
            // As in `redis://:p/ss@HOST`, where the slash ends the part with the hosts.
            _ if may_be_login && hosts.starts_with(':') && !hosts[1..].contains(':') => {
                return Err(Message::new("its password seems to contain a / or a ?")
                    .with_fix("percent-encode them as %2F and %3F"));
            }
            _ => {}
        }

        let most = if scheme.kind == Kind::Server {
            1
        } else {
            usize::MAX
        };
        for host in hosts.splitn(most, ',') {
            let parsed = Host::parse(host, scheme.kind).map_err(|reason| {
                if may_be_login {
                    reason.followed_by(" (percent-encode a password that contains : / # ? or @)")
                } else {
                    common_mistake(host, scheme).unwrap_or(reason)
                }
            })?;
            self.hosts.push(parsed);
        }

        Ok(())
    }

    fn read_parameters(&mut self, query: &'a str) -> Result<(), Message> {
        let mut follows_password = false;
        for part in query.split('&').filter(|part| !part.is_empty()) {
            let (name, encoded) = part.split_once('=').unwrap_or((part, ""));
            let name = decoded(name)?;

            // PHP's lists, as in `auth[]=USER&auth[]=PASSWORD`, have other meanings than the plain
            // names.
            let known =
                Meaning::lookup(&name).filter(|_| part.contains('=') && !name.ends_with("[]"));
            let Some((name, meaning)) = known else {
                let reason = if follows_password {
                    "an unknown parameter follows its password (write %26 for an & in it)"
                        .to_owned()
                } else if is_quotable_name(&name, encoded) && !query.contains('@') {
                    format!("{} is not one of its parameters", quoted(&name))
                } else {
                    "it has an unknown parameter".to_owned()
                };
                return Err(Message::new(reason).with_fix(known_parameters()));
            };

            self.check_value(name, meaning, encoded)?;
            let value = decoded(&encoded.replace('+', " "))?;
            let settings = &mut self.settings;
            match meaning {
                Meaning::Sets(setting) => settings.set(setting, name, &value)?,
                Meaning::Tls if value == "insecure" => {
                    settings.set(Setting::Verification, "tls=insecure", "false")?;
                }
                Meaning::Tls if switch(&value).is_none() => {
                    return Err(format!(
                        "{name} must be true, false or insecure, which accepts any certificate"
                    )
                    .into());
                }
                Meaning::Tls => settings.set(Setting::Tls, name, &value)?,
                Meaning::SkipsVerification => {
                    let skips = switch(&value).ok_or_else(|| format!("{name} {SWITCH}"))?;
                    settings.set(Setting::Verification, name, &(!skips).to_string())?;
                }
                Meaning::Host if matches!(self.scheme.kind, Kind::Sentinels | Kind::Cluster) => {
                    self.hosts.push(Host::parse(&value, self.scheme.kind)?);
                }
                Meaning::Host => {
                    return Err(Message::new(format!("{name} names a second server"))
                        .with_fix(format!("{AS_CLUSTER}; for sentinels, {AS_SENTINELS}")));
                }
                Meaning::Tuning => {}
                Meaning::Refused(instead) => {
                    return Err(
                        Message::new(format!("redsync has no parameter {name}")).with_fix(instead)
                    );
                }
            }

            if meaning == Meaning::Sets(Setting::Password) {
                self.encoded_password = Some(encoded);
            }
            follows_password |= matches!(meaning, Meaning::Sets(setting) if setting.is_password());
        }
        Ok(())
    }

    /// Refuses a value that seems to contain another URL or parameter. A second node or `ssl=true`
    /// must not be silently ignored.
    fn check_value(&self, name: &str, meaning: Meaning, encoded: &str) -> Result<(), Message> {
        let is_login = matches!(meaning, Meaning::Sets(setting) if setting.is_login());
        let is_tuning = meaning == Meaning::Tuning;
        let hides_tls = encoded
            .to_ascii_lowercase()
            .split([';', ',', '?'])
            .skip(1)
            .any(|rest| {
                self.scheme.kind != Kind::Socket
                    && ["ssl=", "tls="]
                        .iter()
                        .any(|name| rest.trim_start().starts_with(name))
            });
        let hides_password = matches!(
            meaning,
            Meaning::Sets(Setting::PasswordFile | Setting::SentinelPasswordFile)
        ) && has_password(encoded);

        let may_contain_hash = matches!(
            meaning,
            Meaning::Sets(Setting::SentinelUser | Setting::SentinelPassword)
        );

        if encoded.contains('#') && !may_contain_hash {
            Err(stray_hash())
        } else if encoded.contains("://") && !is_login {
            Err(several_urls())
        } else if hides_tls || hides_password || is_tuning && encoded.contains('=') {
            Err(Message::new(format!(
                "the value of {name} seems to include another parameter"
            ))
            .with_fix("write & between parameters"))
        } else if is_tuning
            && encoded.contains('@')
            && self.hosts_may_be == HostsMayBe::MiddleOfPassword
        {
            Err(Message::new("an @ follows its host")
                .with_fix("percent-encode a password that contains : / # ? or @"))
        } else {
            Ok(())
        }
    }

    /// Parses the primary's name and the database number. `is_lettuce` is true for
    /// `redis-sentinel://`, where a path of digits is a database number, not the primary's name.
    fn read_path(&mut self, is_lettuce: bool) -> Result<(), Message> {
        let mut path = self.path.trim_matches('/');
        match self.scheme.kind {
            Kind::Socket => return Ok(()),
            Kind::Sentinels => {
                let is_named = is_lettuce || self.settings.value(Setting::Primary).is_some();
                if !(path.is_empty() || is_named && is_number(path)) {
                    let name;
                    (name, path) = path.split_once('/').unwrap_or((path, ""));
                    self.settings
                        .set(Setting::Primary, "its path", &decoded(name)?)?;
                }
            }
            Kind::Server | Kind::Cluster => {}
        }

        let cause = "what follows the host is not a database number";
        match path.parse::<u32>() {
            _ if path.is_empty() => Ok(()),
            Ok(_) => self.settings.set(Setting::Database, "its path", path),
            Err(_) if self.hosts_may_be != HostsMayBe::OnlyHosts => {
                Err(format!("{cause} (percent-encode a password)").into())
            }
            Err(_) if path.ends_with(".sock") => {
                Err(Message::new(cause).with_fix(format!("for a socket, write {AS_SOCKET}")))
            }
            Err(_) => Err(Message::new(cause).with_fix(
                "write only a number there; in place of a namespace, use --prefix (Builder::prefix)",
            )),
        }
    }

    /// Parses the user and password before the `@`. Call it after the parameters have been parsed.
    fn read_login(&mut self, login: &'a str) -> Result<(), Message> {
        let (user, password) = login
            .split_once(':')
            .map_or((login, None), |(user, rest)| (user, Some(rest)));
        let user = decoded(user)?;

        // A word alone is a password for Lettuce and redis-cli, and a user for redis-py.
        let is_user = password.is_some()
            || ["", "default"].contains(&user.as_str())
            || self
                .settings
                .source(&[Setting::Password, Setting::PasswordFile])
                .is_some()
            || self.settings.value(Setting::User) == Some(&user);
        if !is_user && self.settings.value(Setting::User).is_some() {
            return Err(
                Message::new("the word before its @ may be a password or a user")
                    .with_fix("write USER:PASSWORD@, without user="),
            );
        }

        if !is_user {
            // As a user, a password would reach the server's `ACL LOG`.
            self.settings
                .set(Setting::Password, "the word before its @", &user)?;
            self.encoded_password = Some(login);
            self.has_lone_word = true;
            return Ok(());
        }

        self.settings
            .set(Setting::User, "the user before its @", &user)?;
        if let Some(password) = password.filter(|password| !password.is_empty()) {
            self.settings.set(
                Setting::Password,
                "the password before its @",
                &decoded(password)?,
            )?;
            self.encoded_password = Some(password);
        }
        Ok(())
    }

    /// Refuses settings that do not fit the scheme, or each other.
    fn check(&self) -> Result<(), Message> {
        use Setting::*;
        let Self {
            scheme, settings, ..
        } = self;

        let tls_source = settings.source(&[Verification, NameCheck, Authorities, Certificate, Key]);
        if scheme.kind == Kind::Socket && (scheme.has_tls || tls_source.is_some()) {
            let name = tls_source.or(settings.source(&[Tls])).unwrap_or_default();
            return Err(Message::new("a unix socket has no TLS").with_fix(format!("remove {name}")));
        }
        if let Some(name) = tls_source
            && !scheme.has_tls
        {
            let mut secured = *scheme;
            secured.has_tls = true;
            return Err(
                Message::new(format!("{name} is for TLS, which {scheme}:// does not use"))
                    .with_fix(format!("write {secured}://")),
            );
        }

        let is_verified = settings.switch(Verification) != Some(false);
        if let Some(name) = settings.source(&[NameCheck])
            && settings.switch(NameCheck) != Some(is_verified)
        {
            return Err(Message::new(
                "redsync checks a certificate together with its name, or not at all",
            )
            .with_fix(format!(
                "remove {name}, and write tls=insecure to skip both checks"
            )));
        }
        if let Some(name) = settings.source(&[Verification])
            && settings.value(Authorities).is_some()
            && !is_verified
        {
            return Err(Message::new(format!(
                "with {name}, no certificate is checked, so ca=FILE has no effect"
            ))
            .with_fix("remove one of them"));
        }

        for pair in [
            [Password, PasswordFile],
            [SentinelPassword, SentinelPasswordFile],
        ] {
            if let [Some(password), Some(file)] = pair.map(|setting| settings.source(&[setting])) {
                return Err(contradiction(password, file));
            }
        }

        let sentinel_source = settings.source(&[
            Primary,
            SentinelUser,
            SentinelPassword,
            SentinelPasswordFile,
        ]);
        match (scheme.kind, sentinel_source, settings.value(Primary)) {
            (Kind::Sentinels, _, None | Some("")) => {
                Err(format!("it names no primary: {AS_SENTINELS}").into())
            }
            (Kind::Sentinels, _, Some(name)) if has_password(name) => Err(AS_URL.into()),
            (Kind::Sentinels, ..) => Ok(()),
            (_, Some(name), _) => {
                Err(Message::new(format!("{name} is for sentinels")).with_fix(AS_SENTINELS))
            }
            (Kind::Cluster, ..) if settings.value(Database).is_some_and(|number| number != "0") => {
                Err(Message::new("redsync locks only in database 0 of a cluster").with_fix(
                    "write only hosts: redis+cluster://HOST,HOST; programs that lock in another \
                     database then do not share its locks"))
            }
            _ => Ok(()),
        }
    }
}

/// A server that a URL names.
pub(crate) struct Host {
    /// A name or an IP address, without brackets.
    pub(crate) name: String,
    pub(crate) port: u16,
    written: String,
}

impl Host {
    fn parse(text: &str, kind: Kind) -> Result<Self, Message> {
        let default_port = if kind == Kind::Sentinels {
            SENTINEL_PORT
        } else {
            DEFAULT_PORT
        };
        let written = text.trim_suffix(':');
        let (name, port) = match written.rsplit_once(':').filter(|_| !written.ends_with(']')) {
            Some((name, port)) => (name, port.parse().ok().filter(|_| is_number(port))),
            None => (written, Some(default_port)),
        };

        if name.is_empty() {
            return Err("it names no host".into());
        }
        let port = port.ok_or("its port is not a number from 0 to 65535")?;
        let name = match name
            .strip_prefix('[')
            .and_then(|name| name.strip_suffix(']'))
        {
            Some(address) => address
                .parse::<Ipv6Addr>()
                .ok()
                .map(|address| address.to_string()),
            None => Some(decoded(name)?).filter(|name| is_host_name(name)),
        };
        let name =
            name.ok_or_else(|| Message::new("its host is not a valid host name").with_fix(AS_URL))?;

        Ok(Self {
            name,
            port,
            written: written.to_owned(),
        })
    }
}

/// What follows a `#`.
enum Fragment<'a> {
    /// redis-rs: accept any certificate.
    Insecure,
    /// Lettuce: the name of the primary.
    Primary(&'a str),
}

/// Splits off a fragment that has a meaning. Any other `#` may be a part of a password.
fn split_fragment(text: &str, kind: Kind) -> (&str, Option<Fragment<'_>>) {
    let Some((rest, fragment)) = text.split_once('#') else {
        return (text, None);
    };
    let address = rest.split('?').next().unwrap_or_default();
    let path = address
        .split_once('/')
        .map_or_default(|(_, path)| path.trim_end_matches('/'));

    match kind {
        Kind::Sentinels if is_number(path) && is_host_name(fragment) => {
            (rest, Some(Fragment::Primary(fragment)))
        }
        _ if fragment == "insecure" => (rest, Some(Fragment::Insecure)),
        _ => (text, None),
    }
}

/// Returns a specific message if `host` is invalid because of a common mistake.
fn common_mistake(host: &str, scheme: Scheme) -> Option<Message> {
    if is_host(host) {
        return None;
    }
    if host.contains('=') {
        return Some(Message::new("options follow its host").with_fix(AS_URL));
    }
    if host.contains([',', ';']) || host.trim().contains(char::is_whitespace) {
        return Some(several_hosts());
    }

    let is_address = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let bracketed = match host.rsplit_once(':') {
        // A server's port has at least four digits.
        Some((address, port))
            if port.len() > 3 && port.parse::<u16>().is_ok() && is_address(address) =>
        {
            format!("[{address}]:{port}")
        }
        _ if is_address(host) => format!("[{host}]"),
        _ => return None,
    };
    Some(format!("write an IPv6 address in brackets: {scheme}://{bracketed}").into())
}

pub(super) fn several_hosts() -> Message {
    Message::new("it names several hosts")
        .with_fix("write a scheme before each: redis://HOST1 and redis://HOST2, as separate nodes")
}

fn several_urls() -> Message {
    Message::new("it contains more than one URL").with_fix("name each node separately")
}

fn stray_hash() -> Message {
    Message::new("it contains a #").with_fix("write %23 for one in a user, password or path")
}

/// True if a message may quote `name`. A key in base64 also ends in `=`, but no value follows.
fn is_quotable_name(name: &str, value: &str) -> bool {
    (1..=40).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphabetic() || b"_-.[]".contains(&byte))
        && !value.trim_start_matches('=').is_empty()
}

/// True if `text` has only digits, or is empty.
fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Percent-decodes `text`. Drops tabs and line ends, which are not part of a URL (WHATWG URL
/// Standard, "basic URL parser").
fn decoded(text: &str) -> Result<String, Message> {
    let text = text.replace(['\t', '\n', '\r'], "");
    let decoded = percent_decode_str(&text).decode_utf8();
    decoded
        .map(Into::into)
        .map_err(|_| "a percent-encoded part of it is not UTF-8".into())
}

const AS_SOCKET: &str = "redis+unix:///run/redis.sock";

const DEFAULT_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;
