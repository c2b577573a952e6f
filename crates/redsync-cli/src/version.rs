//! Builds the text of `--version`. It lists what a bug report needs: the version, the commit, the
//! target and the built-in stores.

use std::sync::LazyLock;

use redsync::node::SqliteNode;

/// Returns `0.1.0 (60c86fc1a2b3, x86_64-unknown-linux-gnu)` and the built-in features. Omits the
/// commit if the build did not know it.
pub(crate) fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let commit = option_env!("GIT_COMMIT").filter(|commit| !commit.is_empty());
        let commit = commit.map_or_default(|commit| format!("{commit}, "));
        let version = env!("CARGO_PKG_VERSION");
        let target = env!("BUILD_TARGET");
        let sqlite = SqliteNode::engine_version();

        format!("{version} ({commit}{target})\nwith redis, tls (rustls), sqlite (SQLite {sqlite})")
    });
    &TEXT
}
