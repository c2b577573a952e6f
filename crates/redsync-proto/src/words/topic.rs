//! Names the procedures that change a server. A message ends with its topic, and `redsync explain`
//! prints the procedure.

use alloc::format;
use alloc::string::String;

/// A change to the servers that has a procedure in the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// Writing every change to disk.
    Persistence,
    /// Turning eviction off.
    Eviction,
    /// Stopping a primary that is cut off from its replicas.
    Replicas,
    /// Letting Sentinel fail over sooner.
    Sentinels,
    /// Letting a cluster fail over sooner.
    Cluster,
    /// Making any change last.
    Settings,
}

impl Topic {
    /// All topics, in the order in which the command lists them.
    pub const ALL: [Self; 6] = [
        Self::Persistence,
        Self::Eviction,
        Self::Replicas,
        Self::Sentinels,
        Self::Cluster,
        Self::Settings,
    ];

    /// Returns the argument of `redsync explain`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Persistence => "persistence",
            Self::Eviction => "eviction",
            Self::Replicas => "replicas",
            Self::Sentinels => "sentinels",
            Self::Cluster => "cluster",
            Self::Settings => "settings",
        }
    }

    /// Returns `advice`, followed by the command that explains this topic.
    pub fn after(self, advice: &str) -> String {
        format!("{advice} (redsync explain {})", self.name())
    }
}
