//! Nodes of each kind, for several clients.

use std::sync::atomic::{AtomicU32, Ordering};

use redsync::Redsync;
use redsync_testkit::{RedisServer, servers, temporary_directory};
use tempfile::TempDir;

use crate::support::client_for;

/// The nodes of one kind. Each client has connections and background work of its own, like another
/// process.
pub(crate) struct Stores {
    pub(crate) kind: &'static str,
    urls: Vec<String>,
    _servers: Vec<RedisServer>,
    _directory: Option<TempDir>,
}

impl Stores {
    /// Three servers, a file, and three stores in memory.
    pub(crate) fn of_each_kind() -> [Self; 3] {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let (servers, directory) = (servers(3), temporary_directory());
        let made = MADE.fetch_add(1, Ordering::Relaxed);
        let file = vec![format!("sqlite://{}/locks.db", directory.path().display())];
        let memory = (0..3).map(|node| format!("memory:{made}-{node}")).collect();
        let urls = servers.iter().map(RedisServer::url).collect();
        [
            Self {
                kind: "servers",
                urls,
                _servers: servers,
                _directory: None,
            },
            Self {
                kind: "file",
                urls: file,
                _servers: Vec::new(),
                _directory: Some(directory),
            },
            Self {
                kind: "memory",
                urls: memory,
                _servers: Vec::new(),
                _directory: None,
            },
        ]
    }

    /// A new client of these nodes.
    pub(crate) async fn client(&self) -> Redsync {
        let redsync = client_for(self.urls.clone());
        redsync.check_nodes().await.expect("the nodes answer");
        redsync
    }
}
