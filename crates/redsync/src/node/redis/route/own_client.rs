//! Learns about the server behind the program's own client, whose handshake redsync never sees.
//!
//! The connection also serves the program. A command without a key may go to every shard of a cluster, and
//! makes twemproxy close the connection. So each question is a script with a lock's key, if one is known.

use std::mem::DropGuard;
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::SetOnce;

use super::Route;
use crate::node::NodeFault;
use crate::node::redis::dialect::client::{Command, Reply};
use crate::node::redis::dialect::faults::{is_command_refusal, is_denied, is_denied_command};
use crate::node::redis::dialect::keys::Keys;
use crate::node::redis::dialect::ledger::{Eviction, Ledger};
use crate::node::redis::dialect::{replies, scripts};
use crate::protocol::{LockName, RequestTimeout};
use crate::sync::join_all;

/// What the server has said so far.
#[derive(Default)]
pub(super) struct OwnServer {
    ledger: SetOnce<Ledger>,
    /// The number of callers that wait for the ledger.
    callers: AtomicUsize,
    /// The first lock that a caller has named.
    first_lock: OnceLock<LockName>,
}

impl OwnServer {
    pub(super) fn known_ledger(&self) -> Option<Ledger> {
        self.ledger.get().copied()
    }

    /// Returns whether the client keeps the ledger. A failure answers nothing, so the next call asks again.
    ///
    /// Concurrent calls share the first one's question. That may have gone to a hung shard, or its caller may
    /// be gone. So the others ask too after a moment, twice as many each time. Cancel safe.
    pub(super) async fn ledger(
        &self,
        route: &Route,
        name: Option<&LockName>,
    ) -> Result<Ledger, NodeFault> {
        if let Some(name) = name {
            self.first_lock.get_or_init(|| name.clone());
        }
        let place = self.callers.fetch_add(1, Relaxed) + 1;
        let _leave = DropGuard::new(&self.callers, |callers| _ = callers.fetch_sub(1, Relaxed));
        let turn = place.ilog2();
        let own_question = async {
            if turn > 0 {
                tokio::time::sleep(RequestTimeout::LEAST * turn).await;
            }
            let ledger = match ask_about_ledger(route, name).await {
                // The answer holds for all locks, so it must not depend on one that the user may not take.
                Err(fault) if is_denied(&fault) => ask_about_ledger(route, None).await?,
                ledger => ledger?,
            };
            if ledger == Ledger::Expired {
                // Removes only one batch of expired entries, because the caller waits.
                _ = route.execute(Ledger::sweep()).await;
            }
            _ = self.ledger.set(ledger);
            Ok(*self.ledger.wait().await)
        };

        tokio::select! {
            biased;
            ledger = self.ledger.wait() => Ok(*ledger),
            ledger = own_question => ledger,
        }
    }

    /// Returns the reply to `INFO server`. Empty if the server refuses.
    pub(super) async fn server_section(&self, route: &Route) -> Result<String, NodeFault> {
        Ok(info(route, self.first_lock.get(), &["server"]).await?.0)
    }
}

/// Fails with a denial if the user may not use the lock's key.
async fn ask_about_ledger(route: &Route, name: Option<&LockName>) -> Result<Ledger, NodeFault> {
    let key = name.map(|name| Keys::new(name).lease());
    let (info, refusal) = info(route, name, &Eviction::SECTIONS).await?;
    let server = Eviction::read(&info, refusal.as_ref());
    // The client may send one command at a time, and all share the timeout of the first try.
    if !server.may_have_lost_keys() {
        return Ok(Ledger::Unneeded);
    }

    let answer = route.execute(Ledger::question(key.as_slice())).await;
    let answer = match answer {
        Err(fault) if !is_command_refusal(&fault) => return Err(fault),
        Err(fault) if name.is_some() && is_denied(&fault) && !is_denied_command(&fault) => {
            return Err(fault);
        }
        answer => answer.ok(),
    };
    Ledger::choose(server, answer, key.as_slice(), |it| route.execute(it)).await
}

/// Returns these `sections` of INFO from the server of the lock `name`, or an empty text and the refusal.
async fn info(
    route: &Route,
    name: Option<&LockName>,
    sections: &[&str],
) -> Result<(String, Option<NodeFault>), NodeFault> {
    if let Some(name) = name {
        let script = scripts::INFO.by_source(&[Keys::new(name).lease()]);
        let script = sections.iter().fold(script, Command::arg);
        match route.execute(script).await {
            // Some providers permit INFO only outside scripts.
            Err(fault) if is_command_refusal(&fault) => {}
            reply => return Ok((replies::text(reply)?, None)),
        }
    }

    let (mut text, mut refusal) = (String::new(), None);
    for reply in join_all(sections.iter().map(|it| plain_info(route, it))).await {
        refusal = refusal.or_else(|| reply.as_ref().err().cloned());
        text += &replies::text(reply)?;
    }
    Ok((text, refusal))
}

/// Sends INFO itself. Answers nil for a proxy that closes the connection at it.
async fn plain_info(route: &Route, section: &str) -> Result<Reply, NodeFault> {
    // The first request may find a connection that was closed while it was idle.
    for _ in 0..2 {
        match route.execute(Command::new("INFO").arg(section)).await {
            Err(fault) if fault.is_broken_connection() => {}
            reply => return reply,
        }
    }
    Ok(Reply::Nil)
}
