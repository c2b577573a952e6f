//! Asks a server who it is, and whether it has a lease, without regard to its marker.

use super::NO_REPLICAS;
use crate::node::Claim;
use crate::node::overdue::Overdue;
use crate::node::redis::connection::data_loss::predecessor::Predecessor;
use crate::node::redis::connection::open::Connection;
use crate::node::redis::dialect::info::field;
use crate::node::redis::ops::extend::plain_extension;
use crate::node::redis::wire::{Command, Value};
use crate::protocol::failover::ProbedLease;

/// A server's INFO, and the result of extending one lease on it.
pub(super) struct LeaseProbe {
    pub(super) info: String,
    pub(super) lease: ProbedLease,
}

impl LeaseProbe {
    /// Extends the lease without checking the server's epoch. The script writes only if the token
    /// holds the lease, so a refused write also proves that it does.
    pub(super) async fn send(connection: &Connection, claim: &Claim) -> Option<Self> {
        Overdue::check_send().ok()?;
        let [info, reply] = connection.wire.send_all([
            &Command::new("INFO"),
            &plain_extension(claim, connection.capabilities.ledger),
        ]);
        let info = into_string(info.await.ok()?)?;

        let lease = match reply.await.ok()? {
            Value::Int(1) => ProbedLease::Extended,
            Value::Array(_) => ProbedLease::Another,
            // Before Redis 7.0, the error of a command in a script is a part of the script's error.
            Value::Error(error)
                if error.code() == NO_REPLICAS || error.details().contains(NO_REPLICAS) =>
            {
                ProbedLease::Unchanged
            }
            _ => ProbedLease::Unknown,
        };
        Some(Self { info, lease })
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        field(&self.info, name)
    }
}

pub(super) async fn read_info(connection: &Connection, info: &Command) -> Option<String> {
    into_string(connection.wire.send(info).await.ok()?)
}

/// Returns true if `info` is that of another primary, which followed `predecessor` until it was
/// promoted.
pub(super) fn is_successor(info: &str, predecessor: &Predecessor) -> bool {
    let ids = field(info, "run_id").zip(field(info, "master_replid2"));
    field(info, "role") == Some("master")
        && ids
            .is_some_and(|(run, history)| predecessor.incarnation().is_succeeded_by(&run, &history))
}

fn into_string(value: Value) -> Option<String> {
    let Value::Text(text) = value else {
        return None;
    };
    Some(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(all(test, has_testkit))]
mod tests {
    use futures_util::FutureExt;
    use redsync_testkit::{RedisServer, secs};

    use super::*;
    use crate::node::redis::route::Route;
    use crate::protocol::{Expiry, LockName, Token};

    #[tokio::test]
    async fn an_overdue_renewal_sends_no_probe() {
        let server = RedisServer::start();
        let route = Route::open(&server.url(), None).unwrap();
        let connection = route.single().unwrap().connection().await.unwrap();
        let claim = Claim::new(
            LockName::new("name").unwrap(),
            Token::from_text("token").unwrap(),
            Expiry::new(secs(8)).unwrap(),
        );
        let overdue = Overdue {
            patience: secs(2),
            may_send: false,
        };

        let probe = overdue.scope(|| LeaseProbe::send(&connection, &claim).now_or_never());

        assert!(matches!(probe, Some(None)));
    }
}
