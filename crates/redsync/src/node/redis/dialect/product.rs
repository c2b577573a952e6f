//! Recognises a server's product by its INFO.
//!
//! The product is only what the server calls itself. Fast paths need the proof in
//! `Capabilities::is_genuine`.

use super::info::{SHOWN, field, version};
use crate::protocol::words::clean;

/// The program that a server runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Product {
    /// Also any server that names no other product.
    #[default]
    Redis,
    Valkey,
    KeyDb,
    Kvrocks,
    Dragonfly,
    Garnet,
    Upstash,
}

impl Product {
    /// Reads an answer to INFO that includes the section `server`.
    pub(crate) fn from_info(info: &str) -> Self {
        // KeyDB shows its own version as that of Redis, which has no version 6.3.
        let program = field(info, "executable").and_then(|path| path.rsplit('/').next());
        if program.is_some_and(|program| program.starts_with("keydb"))
            || matches!(version(info, "redis_version"), Some([6, 3, _]))
        {
            return Self::KeyDb;
        }

        // These also show the version of Redis that they imitate.
        [
            Self::Valkey,
            Self::Kvrocks,
            Self::Dragonfly,
            Self::Garnet,
            Self::Upstash,
        ]
        .into_iter()
        .find(|product| field(info, product.version_field()).is_some())
        .unwrap_or_default()
    }

    /// Returns the name and version, such as `Redis 7.0.15`. `None` if `info` has no version.
    pub(crate) fn with_version(self, info: &str) -> Option<String> {
        let name = match self {
            Self::Redis => "Redis",
            Self::Valkey => "Valkey",
            Self::KeyDb => "KeyDB",
            Self::Kvrocks => "Kvrocks",
            Self::Dragonfly => "Dragonfly",
            Self::Garnet => "Garnet",
            Self::Upstash => "Upstash",
        };
        let version = field(info, self.version_field())?;
        Some(format!("{name} {}", clean(version, SHOWN)))
    }

    /// Returns the product's own version.
    pub(crate) fn version(self, info: &str) -> Option<[u32; 3]> {
        version(info, self.version_field())
    }

    /// True for Redis and its forks. The others implement its commands anew, and differ in details:
    /// Garnet's `SCAN` ignores `COUNT` if it has a `TYPE`.
    pub(crate) const fn has_code_of_redis(self) -> bool {
        matches!(self, Self::Redis | Self::Valkey | Self::KeyDb)
    }

    /// True if the server runs scripts without checking `min-replicas-to-write`.
    pub(crate) fn has_lax_scripts(self, info: &str) -> bool {
        self == Self::KeyDb
            || version(info, "redis_version")
                .is_some_and(|it| it < [6, 0, 17] || ([6, 1, 0]..[6, 2, 7]).contains(&it))
    }

    const fn version_field(self) -> &'static str {
        match self {
            Self::Redis | Self::KeyDb => "redis_version",
            Self::Valkey => "valkey_version",
            Self::Kvrocks => "kvrocks_version",
            Self::Dragonfly => "dragonfly_version",
            Self::Garnet => "garnet_version",
            Self::Upstash => "upstash_version",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_product_shows_its_own_version_rather_than_the_one_that_it_imitates() {
        for (info, shown) in [
            ("redis_version:7.0.15", Some("Redis 7.0.15")),
            (
                "redis_version:7.2.4\nvalkey_version:9.0.1",
                Some("Valkey 9.0.1"),
            ),
            (
                "redis_version:7.4.3\ngarnet_version:2.1.4",
                Some("Garnet 2.1.4"),
            ),
            ("redis_version:6.3.4", Some("KeyDB 6.3.4")),
            (
                "redis_version:6.2.2\nexecutable:/bin/keydb-server",
                Some("KeyDB 6.2.2"),
            ),
            ("role:master", None),
        ] {
            assert_eq!(
                Product::from_info(info).with_version(info).as_deref(),
                shown
            );
        }
    }
}
