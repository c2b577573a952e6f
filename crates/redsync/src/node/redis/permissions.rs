//! Checks the user's permissions before a grant, so that the node can release the lease again.
//!
//! A user may be allowed to set a key and not to delete it. So before the first grant to a user
//! that the URL names, the client tries all commands and keys that a lock needs. This costs one
//! round trip for each prefix of lock names, such as `orders:` for `orders:42`, because key
//! patterns usually end there. If the server denies something later, the same check finds the
//! missing permissions.

use std::sync::LazyLock;

use super::client::Command;
use super::connect::account::Account;
use super::faults::{is_denied, is_denied_command};
use super::keys::Keys;
use super::{RedisNode, Server, acl, scripts};
use crate::node::{Applied, NodeFault, Remedy};
use crate::protocol::LockName;
use crate::sync::join_all;

/// Something that an ACL rule permits.
pub(crate) enum Permission {
    /// A command, in lower case.
    Command(String),
    Key(String),
}

impl RedisNode {
    /// Returns true if [`check_permissions`](Self::check_permissions) has to run before the grant.
    pub(crate) fn needs_permission_check(&self, name: &LockName) -> bool {
        self.account().names_a_user() && !self.permitted.lock().contains(prefix(name))
    }

    /// Fails if the user lacks a permission that the lock needs.
    ///
    /// Cancel safe: it changes nothing on the server.
    pub(crate) async fn check_permissions(&self, name: &LockName) -> Result<(), NodeFault> {
        let missing = self.missing(name).await?;
        if !missing.is_empty() {
            return Err(self.permission_fault(name, &missing));
        }

        let mut permitted = self.permitted.lock();
        // One program rarely uses this many prefixes.
        if permitted.len() >= MAX_PREFIXES {
            permitted.clear();
        }
        permitted.insert(prefix(name).to_owned());
        Ok(())
    }

    /// Returns `fault`, or if the server denied something, a fault that names the missing
    /// permissions.
    pub(crate) async fn with_missing_permissions(
        &self,
        name: &LockName,
        fault: NodeFault,
    ) -> NodeFault {
        if !is_denied(&fault) {
            return fault;
        }

        self.permitted.lock().clear();
        match self.missing(name).await {
            Ok(missing) if !missing.is_empty() => {
                let denied = self.permission_fault(name, &missing);
                if fault.applied() == Applied::Unknown {
                    denied.perhaps_applied()
                } else {
                    denied
                }
            }
            _ => fault,
        }
    }

    /// Returns the permissions for the lock `name` that the user lacks.
    pub(crate) async fn missing(&self, name: &LockName) -> Result<Vec<Permission>, NodeFault> {
        let keys = Keys::new(name);
        let link = match &self.server {
            Server::Cluster(cluster) => Some(cluster.lock_link(name).await?),
            _ => None,
        };

        // Each command is tried on a key that does not exist, so it has no effect. Then each of the
        // lock's keys is accessed without changing it.
        let none = keys.none();
        let commands = PROBES.iter().map(|(verb, arguments)| {
            arguments
                .iter()
                .fold(Command::new(verb).joined(&none), Command::arg)
        });
        let commands = commands.chain([
            scripts::PROBE.by_source(&[none]),
            scripts::PROBE.by_hash(&[none]),
        ]);
        let commands = commands.map(|command| (None, command));
        let reads =
            [keys.lease(), keys.fence()].map(|key| (Some(key), Command::new("PTTL").joined(&key)));
        let writes = [keys.queue(), keys.readers()]
            .map(|key| (Some(key), Command::new("ZREM").joined(&key).arg("")));

        let tried = commands.chain(reads).chain(writes).map(|(key, command)| {
            let verb =
                String::from_utf8_lossy(command.parts().next().unwrap_or_default()).to_lowercase();
            let reply = match &link {
                Some(link) => link.execute(command),
                None => self.execute(command),
            };

            async move {
                match (reply.await, key) {
                    // The connection or the login failed, which says nothing about permissions.
                    (Err(fault), _)
                        if fault.code().is_none()
                            || !is_denied(&fault) && fault.remedy() == Some(Remedy::Access) =>
                    {
                        Err(fault)
                    }
                    (Err(fault), None) if is_denied_command(&fault) => {
                        Ok(Some(Permission::Command(verb)))
                    }
                    (Err(fault), Some(key)) if is_denied(&fault) && !is_denied_command(&fault) => {
                        Ok(Some(Permission::Key(key.concat())))
                    }
                    _ => Ok(None),
                }
            }
        });

        let tried: Vec<_> = tried.collect();
        join_all(tried)
            .await
            .into_iter()
            .filter_map(Result::transpose)
            .collect()
    }

    /// Returns the fault that names the ACL rules to add.
    fn permission_fault(&self, name: &LockName, missing: &[Permission]) -> NodeFault {
        // One wildcard rule covers all of the lock's keys other than the lease.
        let queue = Keys::new(name).queue().concat();
        let shared_prefix = queue.strip_suffix("line").unwrap_or(&queue);

        let mut rules: Vec<String> = Vec::new();
        for permission in missing {
            let rule = match permission {
                Permission::Key(key) if key.starts_with(shared_prefix) => {
                    format!("~{}*", acl::key_pattern(shared_prefix))
                }
                Permission::Key(key) => format!("~{}", acl::key_pattern(key)),
                Permission::Command(verb) => format!("+{verb}"),
            };
            if !rules.contains(&rule) {
                rules.push(rule);
            }
        }

        let rules = rules.join(" ");
        let user = self.account().acl_user();
        let message = format!(
            "user {user} lacks permissions to take and release this lock (NOPERM); add: ACL SETUSER {user} {rules}"
        );
        NodeFault::refused("NOPERM", message)
            .with_remedy(Remedy::Access)
            .with_acl_command(true)
    }

    pub(crate) fn account(&self) -> &Account {
        static ANONYMOUS: LazyLock<Account> = LazyLock::new(Account::default);
        match &self.server {
            Server::Single(link) => link.account(),
            Server::Cluster(cluster) => cluster.account(),
            Server::Client { .. } => &ANONYMOUS,
        }
    }
}

/// Returns the name up to its last colon, or all of it.
fn prefix(name: &LockName) -> &str {
    let name = name.as_str();
    name.rfind(':').map_or(name, |at| &name[..=at])
}

/// The commands that scripts use, each with the arguments that follow its key.
const PROBES: [(&str, &[&str]); 13] = [
    ("GET", &[]),
    ("PTTL", &[]),
    ("SET", &["", "XX"]),
    ("DEL", &[]),
    ("PEXPIRE", &["1"]),
    ("ZADD", &["XX", "0", "x"]),
    ("ZREM", &["x"]),
    ("ZRANK", &["x"]),
    ("ZSCORE", &["x"]),
    ("ZCARD", &[]),
    ("ZRANGE", &["0", "0"]),
    ("ZRANGEBYSCORE", &["0", "0"]),
    ("ZREMRANGEBYRANK", &["0", "0"]),
];

/// How many prefixes the node remembers.
const MAX_PREFIXES: usize = 1_000;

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
