//! Checks the user's permissions before a grant, so that the node can release the lease again.
//!
//! A user may be allowed to set a key and not to delete it. So before the first grant to a user that the URL
//! names, a script tries all commands and keys that a lock needs. This costs one round trip for each prefix
//! of lock names, such as `orders:` for `orders:42`, because key patterns usually end there. If the server
//! denies something later, the same script finds the missing permissions.

use std::sync::LazyLock;

use super::client::{Command, Reply};
use super::connect::account::Account;
use super::faults::is_denied;
use super::keys::Keys;
use super::replies::unexpected;
use super::{RedisNode, Server, scripts};
use crate::node::{Applied, NodeFault, Remedy};
use crate::protocol::LockName;
use crate::protocol::words::clean;

impl RedisNode {
    /// True if [`permit`](Self::permit) has to run before the grant.
    pub(crate) fn needs_permit(&self, name: &LockName) -> bool {
        self.account().names_a_user() && !self.permitted.lock().contains(prefix(name))
    }

    /// Fails if the user lacks a permission that the lock needs.
    ///
    /// Cancel safe: it changes nothing on the server.
    pub(crate) async fn permit(&self, name: &LockName) -> Result<(), NodeFault> {
        match self.missing(name).await {
            Ok(missing) if missing.is_empty() => {
                let mut permitted = self.permitted.lock();
                // One program rarely uses this many prefixes.
                if permitted.len() >= MOST {
                    permitted.clear();
                }
                permitted.insert(prefix(name).to_owned());
                Ok(())
            }
            Ok(missing) => Err(self.lacks(name, &missing)),
            // If the server denies this script, it denies the release too. Other faults prevent the grant
            // anyway.
            Err(fault) => Err(fault),
        }
    }

    /// Returns `fault`, or if the server denied something, a fault that names the missing permissions.
    pub(crate) async fn with_missing_permissions(&self, name: &LockName, fault: NodeFault) -> NodeFault {
        if !is_denied(&fault) {
            return fault;
        }
        self.permitted.lock().clear();
        match self.missing(name).await {
            Ok(missing) if !missing.is_empty() => {
                let denied = self.lacks(name, &missing);
                if fault.applied() == Applied::Unknown { denied.perhaps_applied() } else { denied }
            }
            _ => fault,
        }
    }

    /// Returns the ACL rules that the user lacks: `+COMMAND`, or `~KEY` for a key of this lock.
    pub(crate) async fn missing(&self, name: &LockName) -> Result<Vec<String>, NodeFault> {
        let keys = Keys::of(name);
        let arguments = [keys.lease(), keys.queue(), keys.fence(), keys.none(), keys.readers()];
        let with_arguments =
            |command: Command| arguments.iter().fold(command, |command, key| command.joined(key));
        let reply = self.evaluate(&scripts::PERMITTED, &[], with_arguments).await;
        match reply? {
            Reply::Array(missing) => Ok(missing
                .into_iter()
                .filter_map(|rule| match rule {
                    Reply::Text(rule) => Some(String::from_utf8_lossy(&rule).into_owned()),
                    _ => None,
                })
                .collect()),
            reply => Err(unexpected("the script that looks at permissions", &reply)),
        }
    }

    /// Names the ACL rules to add.
    fn lacks(&self, name: &LockName, missing: &[String]) -> NodeFault {
        let keys = Keys::of(name);
        let queue = format!("~{}", keys.queue().concat());
        let beside = queue.strip_suffix("line").unwrap_or(&queue);
        let mut rules: Vec<String> = Vec::new();
        for rule in missing {
            let rule = if rule.starts_with(beside) { format!("{beside}*") } else { rule.clone() };
            if !rules.contains(&rule) {
                rules.push(rule);
            }
        }
        let rules = clean(&rules.join(" "), 600);
        let user = self.account().user();
        let message = format!(
            "user {user} lacks permissions to take and release this lock (NOPERM); add: ACL SETUSER {user} {rules}"
        );
        NodeFault::refused("NOPERM", message).with_remedy(Remedy::Access)
    }

    pub(crate) fn account(&self) -> &Account {
        static NOBODY: LazyLock<Account> = LazyLock::new(Account::default);
        match &self.server {
            Server::Link(link) => link.account(),
            Server::Cluster(cluster) => cluster.account(),
            Server::Client { .. } => &NOBODY,
        }
    }
}

/// Returns the name up to its last colon, or all of it.
fn prefix(name: &LockName) -> &str {
    let name = name.as_str();
    name.rfind(':').map_or(name, |at| &name[..=at])
}

/// How many prefixes the node remembers.
const MOST: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_the_same_prefix_share_their_permissions() {
        let of = |name: &str| prefix(&LockName::new(name).unwrap()).to_owned();
        assert_eq!(of("orders:42"), "orders:");
        assert_eq!(of("shop:orders:42"), "shop:orders:");
        assert_eq!(of("nightly"), "nightly");
        assert_eq!(of("{orders:42}"), "{orders:");
    }
}
