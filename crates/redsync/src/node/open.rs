//! Opens the node that a URL names. The scheme selects the kind of node, which parses the rest of
//! the URL.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use super::url::connection_string::AS_URL;
use super::url::parameters::AS_SENTINELS;
use super::url::scheme::{self, Scheme};
use super::{InvalidUrl, MemoryNode, Node, url};
use crate::clock::Clock;
use crate::protocol::words::Message;
use crate::sync::Mutex;

/// Returns the node that `url` names. Does not connect.
///
/// # Errors
///
/// [`InvalidUrl`] if the URL is not understood, or if this build does not support its kind of node.
pub(crate) fn open(url: &str, clock: &Arc<dyn Clock>) -> Result<Arc<dyn Node>, InvalidUrl> {
    let url = &*url::read(url)?;
    let scheme = scheme::split(url).map(|(scheme, _)| scheme.to_ascii_lowercase());

    let reason = match scheme.as_deref() {
        Some("memory") => return memory(url, clock),
        Some("sqlite") => return sqlite(url),
        Some(scheme) if Scheme::parse(scheme).is_some() => return redis(url),
        // Celery has one such URL for each sentinel, and the primary's name elsewhere.
        Some("sentinel") => Message::new("sentinel:// names no primary").with_fix(AS_SENTINELS),
        Some(other) => {
            Message::new(format!("{other}:// is not a supported scheme")).with_fix(KINDS)
        }
        None if url.contains("://") => Message::new("its scheme is not supported").with_fix(KINDS),
        None if url.starts_with("redis-cli ") || url.starts_with('-') => {
            Message::new("it looks like options for redis-cli").with_fix(AS_URL)
        }
        None => Message::new("it has no scheme").with_fix(KINDS),
    };
    Err(InvalidUrl::new(url, reason))
}

const KINDS: &str = "use redis://HOST, rediss://HOST, valkey://HOST, redis+unix:///PATH, redis+sentinel://HOST,…/NAME, \
                     redis+cluster://HOST,… or sqlite:///PATH";

/// Opens a memory node. `memory:` is a new store each time. `memory:NAME` is one store for the
/// whole process.
fn memory(url: &str, clock: &Arc<dyn Clock>) -> Result<Arc<dyn Node>, InvalidUrl> {
    static NAMED: LazyLock<Mutex<HashMap<String, MemoryNode>>> = LazyLock::new(Mutex::default);

    let name = &url["memory:".len()..];
    if name.starts_with('/') {
        return Err(InvalidUrl::new(
            url,
            "write memory: or memory:NAME, without slashes",
        ));
    }
    if name.is_empty() {
        return Ok(Arc::new(MemoryNode::named(None, Arc::clone(clock))));
    }

    let mut named = NAMED.lock();
    let node = named
        .entry(name.to_owned())
        .or_insert_with(|| MemoryNode::named(Some(name), Arc::new(crate::clock::SystemClock)));
    Ok(Arc::new(node.clone()))
}

#[cfg(feature = "sqlite")]
fn sqlite(url: &str) -> Result<Arc<dyn Node>, InvalidUrl> {
    Ok(Arc::new(super::SqliteNode::open(url)?))
}

#[cfg(not(feature = "sqlite"))]
fn sqlite(url: &str) -> Result<Arc<dyn Node>, InvalidUrl> {
    Err(InvalidUrl::new(
        url,
        Message::new("this build has no SQLite nodes").with_fix("turn on the feature `sqlite`"),
    ))
}

#[cfg(feature = "redis")]
fn redis(url: &str) -> Result<Arc<dyn Node>, InvalidUrl> {
    Ok(Arc::new(super::redis::RedisNode::open(url)?))
}

#[cfg(not(feature = "redis"))]
fn redis(url: &str) -> Result<Arc<dyn Node>, InvalidUrl> {
    Err(InvalidUrl::new(
        url,
        Message::new("this build has no Redis nodes").with_fix("turn on the feature `redis`"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::SystemClock;

    fn refused(url: &str) -> String {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        open(url, &clock).unwrap_err().to_string()
    }

    #[test]
    #[cfg(feature = "sqlite")]
    fn an_error_for_an_unusable_url_of_a_store_says_what_to_write() {
        assert!(refused("sqlite:relative.db").contains("absolute path"));
        assert!(refused("sqlite://relative.db").contains("absolute path"));
        assert!(refused("sqlite:///locks.db?mod=0660").contains("as in ?mode=0660"));
        for mode in [
            "", "0640", "0777", "rw", "00660", "0o660", "1660", "0660&x=1",
        ] {
            assert!(
                refused(&format!("sqlite:///locks.db?mode={mode}")).contains("0600, 0660 or 0666"),
                "{mode}"
            );
        }
    }

    #[test]
    fn an_error_for_an_unusable_url_says_what_to_write() {
        for (url, said) in [
            ("db.example:6379", "it has no scheme; use redis://HOST"),
            ("", "it has no scheme"),
            ("http://db.example", "http:// is not a supported scheme"),
            ("memory://x", "without slashes"),
            (
                "-h h -a p",
                "redis-cli; write a URL: redis://:PASSWORD@HOST:PORT",
            ),
            ("redis://a,b", "write a scheme before each"),
            ("redis://:p/ss@h", "percent-encode"),
            ("redis://:p?ss@h", "percent-encode"),
            ("redis://::1:7801", "in brackets: redis://[::1]:7801"),
            ("valkey://ann:p@fe80::1", "in brackets: valkey://[fe80::1]"),
            ("redis://h:1,password=p", "redis://:PASSWORD@HOST:PORT"),
            ("redis://", "names no host"),
            ("redis://h:99999", "port"),
            ("redis://h/first", "database number"),
            (
                "redis://h/?colour=red",
                "\"colour\" is not one of its parameters; redsync takes db, user, password",
            ),
            ("redis://h/?failover=5", "on, off"),
            ("redis://h/?replicas=-1", "the number of replicas"),
            ("redis+sentinel://a,b", "names no primary"),
            ("redis+cluster://a,b/1", "only in database 0"),
            ("redis+cluster://", "names no host"),
            ("redis+sentinel://a,b:x/main", "port"),
            ("redis+sentinel://a/main/first", "database number"),
            ("redis+sentinel://a/main?sentinel_x=1", "sentinel_user"),
            #[cfg(feature = "tls")]
            ("rediss://h/?ca=/no/such/file", "/no/such/file"),
        ] {
            let message = refused(url);
            assert!(message.contains(said), "{url}: {message}");
        }
    }

    #[test]
    fn a_named_memory_is_one_store_and_unnamed_ones_are_not() {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let label = |url: &str| open(url, &clock).unwrap().to_string();
        assert_eq!(label("memory:shared"), "memory:shared");
        assert_ne!(label("memory:"), label("memory:"));
    }
}
