//! Keeps a connection's commands in the same database as its scripts.
//!
//! Garnet runs every script in database 0, whatever the connection has selected. A lease that `SET`
//! wrote in another database could not be extended or released, and a script would grant the lock
//! again. So the handshake tests where scripts write, and follows them to database 0.
//!
//! Clients up to 0.1.8 still take exclusive locks without a fence in the URL's database. See
//! [`Connection::older_holder`].

use std::time::Duration;

use super::handshake::RawConnection;
use super::open::Connection;
use crate::node::fault::is_transient;
use crate::node::redis::config::account::Account;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::faults::{disconnect_before_use, refused};
use crate::node::redis::dialect::product::Product;
use crate::node::redis::dialect::scripts;
use crate::node::redis::wire::Value;
use crate::node::{Claim, Holder, NodeFault, TimeLeft};

/// Selects database 0 if the server runs scripts there, although the URL names another. Returns
/// true if it has. `product` is `None` if the server refuses INFO.
///
/// SAFETY RULE (protocol §5): a later Garnet may respect `SELECT`, and its locks must stay where
/// they are. So the product decides only if the user may not run the test.
pub(super) async fn follow_scripts(
    open: &mut RawConnection,
    product: Option<Product>,
    account: &Account,
) -> Result<bool, NodeFault> {
    if account.database == 0 || product.is_some_and(|product| product != Product::Garnet) {
        return Ok(false);
    }

    let key = format!("{{}}:redsync:{:x}", rand::random::<u64>());
    let write = scripts::SPREAD.by_source(&[[&key, "", ""]]);
    let delete = Command::new("DEL").arg(&key);
    let broken = |error| disconnect_before_use(&error);

    let is_tested = match open.request_all([&write, &delete]).await.map_err(broken)? {
        [Value::Int(1), Value::Int(0)] => true,
        [_, Value::Int(1)] => return Ok(false),
        // Probably a key pattern has denied the test, and Garnet has no such patterns.
        _ if product.is_none() => return Ok(false),
        [Value::Error(error), _] | [_, Value::Error(error)] if is_transient(error.code()) => {
            return Err(refused(error.code(), error.details(), account));
        }
        _ => false,
    };

    // The key may only have expired, so it must also be found in database 0.
    let replies = open.request_all([&write, &select(0), &delete]).await;
    let [_, selected, deleted] = replies.map_err(broken)?;
    Reply::read(selected, account)?;
    if is_tested && !matches!(deleted, Value::Int(1)) {
        return Err(NodeFault::unreachable(
            "cannot tell in which database it runs scripts",
        ));
    }
    Ok(true)
}

impl Connection {
    /// Returns the holder of the claim's lock in the URL's database, if the connection has left
    /// that. Without one, it blocks the name there for the claim's expiry.
    ///
    /// SAFETY RULE (protocol §5): an older client counts a `SET NX` there as a grant. The block is
    /// never removed, because only a script can do that safely. This version ignores it.
    pub(crate) async fn older_holder(
        &self,
        claim: &Claim,
        account: &Account,
    ) -> Result<Option<Holder>, NodeFault> {
        if !self.capabilities.has_left_database {
            return Ok(None);
        }

        let (name, expiry) = (claim.name.as_str(), claim.expiry.as_millis());
        let block = Command::new("SET").arg(name).arg(BLOCK).arg("NX").arg("PX");
        // Garnet's `PX` has 32 bits.
        let block = block.number(expiry.min(i32::MAX.unsigned_abs().into()));
        let (mut written, mut value, mut left) =
            self.write_and_read(&block, claim, account).await?;
        if written == Reply::Nil
            && value == BLOCK.as_bytes()
            && left.is_some_and(|left| left < expiry)
        {
            let prolong = Command::new("PEXPIRE").arg(name).number(expiry);
            (written, value, left) = self.write_and_read(&prolong, claim, account).await?;
            if written == Reply::Int(0) {
                (_, value, left) = self.write_and_read(&block, claim, account).await?;
            }
        }

        // A value without an expiry is no lease.
        let is_other = ![BLOCK, claim.token.as_str(), ""]
            .map(str::as_bytes)
            .contains(&&*value);
        let left = left.filter(|_| is_other).map(Duration::from_millis);
        Ok(left.map(|left| Holder::from_bytes(&value, TimeLeft::For(left))))
    }

    /// Runs `write` in the URL's database. Returns its reply, and the text and the milliseconds left
    /// under the claim's name.
    async fn write_and_read(
        &self,
        write: &Command,
        claim: &Claim,
        account: &Account,
    ) -> Result<(Reply, Vec<u8>, Option<u64>), NodeFault> {
        let [get, pttl] =
            [Command::new("GET"), Command::new("PTTL")].map(|read| read.arg(claim.name.as_str()));
        let commands = [&select(account.database), write, &get, &pttl, &select(0)];
        let mut replies = Vec::new();
        for reply in self.wire.send_all(commands) {
            let reply = reply.await.map_err(|error| disconnect_before_use(&error))?;
            replies.push(match Reply::read(reply, account) {
                // Other data under this name is no lease either.
                Err(fault) if fault.code() == Some("WRONGTYPE") => Reply::Nil,
                reply => reply?,
            });
        }

        Ok(match &replies[..] {
            [_, written, Reply::Text(value), Reply::Int(left), _] => {
                (written.clone(), value.clone(), u64::try_from(*left).ok())
            }
            _ => (Reply::Nil, Vec::new(), None),
        })
    }
}

fn select(database: u32) -> Command {
    Command::new("SELECT").number(database.into())
}

/// The value that keeps older clients from taking a lock in the URL's database.
const BLOCK: &str = "0000000000000000000000000000000000000000@database-0";
