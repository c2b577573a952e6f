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

    match scheme.as_deref() {
        Some("memory") => memory(url, clock),
        Some("sqlite") => sqlite(url),
        Some(scheme) if Scheme::parse(scheme).is_some() => redis(url),
        // Celery has one such URL for each sentinel, and the primary's name elsewhere.
        Some("sentinel") => Err(InvalidUrl::new(
            url,
            Message::new("sentinel:// names no primary").with_fix(AS_SENTINELS),
        )),
        Some(other) => Err(InvalidUrl::new(
            url,
            Message::new(format!("{other}:// is not a supported scheme")).with_fix(KINDS),
        )),
        None if url.contains("://") => Err(InvalidUrl::new(
            url,
            Message::new("its scheme is not supported").with_fix(KINDS),
        )),
        None if url.starts_with("redis-cli ") || url.starts_with('-') => Err(InvalidUrl::new(
            url,
            Message::new("it looks like options for redis-cli").with_fix(AS_URL),
        )),
        None => Err(InvalidUrl::new(
            url,
            Message::new("it has no scheme").with_fix(KINDS),
        )),
    }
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
        assert!(
            refused("db.example:6379").contains("it has no scheme; use redis://HOST"),
            "{}",
            refused("x")
        );
        assert!(refused("").contains("it has no scheme"));
        assert!(refused("http://db.example").contains("http:// is not a supported scheme"));
        assert!(refused("memory://x").contains("without slashes"));
        assert!(
            refused("-h h -a p").contains("redis-cli; write a URL: redis://:PASSWORD@HOST:PORT")
        );
        assert!(
            refused("redis://a,b").contains("write a scheme before each"),
            "{}",
            refused("redis://a,b")
        );
        assert!(refused("redis://:p/ss@h").contains("percent-encode"));
        assert!(refused("redis://:p?ss@h").contains("percent-encode"));
        assert!(refused("redis://::1:7801").contains("in brackets: redis://[::1]:7801"));
        assert!(refused("valkey://ann:p@fe80::1").contains("in brackets: valkey://[fe80::1]"));
        assert!(refused("redis://h:1,password=p").contains("redis://:PASSWORD@HOST:PORT"));
        assert!(
            refused("redis://").contains("names no host"),
            "{}",
            refused("redis://")
        );
        assert!(
            refused("redis://h:99999").contains("port"),
            "{}",
            refused("redis://h:99999")
        );
        assert!(
            refused("redis://h/first").contains("database number"),
            "{}",
            refused("redis://h/first")
        );
        assert!(
            refused("redis://h/?colour=red").contains(
                "\"colour\" is not one of its parameters; redsync takes db, user, password"
            ),
            "{}",
            refused("redis://h/?c=d")
        );
        assert!(
            refused("redis://h/?failover=5").contains("on, off"),
            "{}",
            refused("redis://h/?failover=5")
        );
        assert!(
            refused("redis://h/?replicas=0").contains("1 or more"),
            "{}",
            refused("redis://h/?replicas=0")
        );
        assert!(refused("redis+sentinel://a,b").contains("names no primary"));
        assert!(refused("redis+cluster://a,b/1").contains("only in database 0"));
        assert!(refused("redis+cluster://").contains("names no host"));
        assert!(refused("redis+sentinel://a,b:x/main").contains("port"));
        assert!(refused("redis+sentinel://a/main/first").contains("database number"));
        assert!(refused("redis+sentinel://a/main?sentinel_x=1").contains("sentinel_user"));
        #[cfg(feature = "tls")]
        assert!(refused("rediss://h/?ca=/no/such/file").contains("/no/such/file"));
    }

    #[test]
    fn a_named_memory_is_one_store_and_unnamed_ones_are_not() {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let label = |url: &str| open(url, &clock).unwrap().to_string();
        assert_eq!(label("memory:shared"), "memory:shared");
        assert_ne!(label("memory:"), label("memory:"));
    }
}
