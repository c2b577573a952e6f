//! Defines the schemes of node URLs. [`split`] separates a known scheme from the rest of a URL. A
//! [`Scheme`] says which kind of address follows, and whether the connection uses TLS.

use std::fmt;

/// What the scheme of a server's URL says. It is shown in redsync's own spelling.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scheme {
    /// `redis` or `valkey`.
    product: &'static str,
    pub(crate) has_tls: bool,
    pub(crate) kind: Kind,
}

/// The kind of address that follows a scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Server,
    Socket,
    Sentinels,
    Cluster,
}

impl Scheme {
    /// Parses redsync's own schemes, and those of Lettuce, Celery, Predis and redis-py.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let text = match text.as_str() {
            "tcp" => "redis",
            "tls" => "rediss",
            "unix" | "socket" => "redis+unix",
            other => other,
        };

        let (first, second) = text
            .split_once(['+', '-'])
            .map_or((text, None), |(a, b)| (a, Some(b)));
        let (product, has_tls) = match first {
            "redis" | "rediss" => ("redis", first == "rediss"),
            "valkey" | "valkeys" => ("valkey", first == "valkeys"),
            _ => return None,
        };
        let (kind, has_tls) = match second {
            None => (Kind::Server, has_tls),
            Some("ssl" | "tls") => (Kind::Server, true),
            Some("unix" | "socket") if !has_tls => (Kind::Socket, false),
            Some("sentinel") => (Kind::Sentinels, has_tls),
            Some("cluster") => (Kind::Cluster, has_tls),
            Some(_) => return None,
        };

        Some(Self {
            product,
            has_tls,
            kind,
        })
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Server => "",
            Kind::Socket => "+unix",
            Kind::Sentinels => "+sentinel",
            Kind::Cluster => "+cluster",
        };
        write!(
            f,
            "{}{}{kind}",
            self.product,
            if self.has_tls { "s" } else { "" }
        )
    }
}

/// Splits a URL after its scheme, if that is a known one.
pub(in crate::node) fn split(url: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = url.split_once(':')?;
    let is = |other: &&str| scheme.eq_ignore_ascii_case(other);

    // `sqlite:PATH` needs no `//`, and neither does `unix:/PATH`, which Predis writes.
    let may_omit_slashes = is(&"sqlite") || (is(&"unix") && rest.starts_with('/'));
    if is(&"memory") || (may_omit_slashes && !rest.starts_with("//")) {
        return Some((scheme, rest));
    }

    let is_known = is(&"sqlite") || Scheme::parse(scheme).is_some() || OTHERS.iter().any(is);
    rest.strip_prefix("//")
        .filter(|_| is_known)
        .map(|rest| (scheme, rest))
}

/// Unsupported schemes that people often try. Messages may quote these, but no unknown scheme,
/// which could be a secret.
const OTHERS: [&str; 4] = ["http", "https", "file", "sentinel"];
