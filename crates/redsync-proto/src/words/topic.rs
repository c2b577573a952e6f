//! Names the procedures that change a server. A message ends with its topic, and `redsync explain`
//! prints the procedure.

use alloc::format;
use alloc::string::String;

/// A change to the servers that has a procedure.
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
    /// Adding, removing or moving a node.
    Nodes,
    /// Failing over, restarting and backing up by hand.
    Maintenance,
    /// Moving the hash slots of a cluster.
    Resharding,
}

impl Topic {
    /// All topics, in the order in which the command lists them.
    pub const ALL: [Self; 9] = [
        Self::Persistence,
        Self::Eviction,
        Self::Replicas,
        Self::Sentinels,
        Self::Cluster,
        Self::Settings,
        Self::Nodes,
        Self::Maintenance,
        Self::Resharding,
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
            Self::Nodes => "nodes",
            Self::Maintenance => "maintenance",
            Self::Resharding => "resharding",
        }
    }

    /// Returns `advice`, followed by the command that explains this topic.
    pub fn after(self, advice: &str) -> String {
        format!("{advice} (redsync explain {})", self.name())
    }
}
