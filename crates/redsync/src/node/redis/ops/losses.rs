//! Asks a server whether it has been flushed or has evicted keys, for a job that misses its run record (protocol §12).

use crate::node::redis::dialect::{info, replies};
use crate::node::redis::route::Route;
use crate::node::{FaultKind, NodeFault};
use crate::protocol::{LockName, Losses};

/// Returns the losses of the server that has `name`. There are none if it hides its statistics, or if it is on
/// loopback, because tests empty such a server and run their jobs again.
pub(crate) async fn losses(route: &Route, name: &LockName) -> Result<Losses, NodeFault> {
    let Some(server) = route.server(name).await? else {
        return Ok(Losses::default());
    };
    // twemproxy closes the connection at INFO, so only a server that has answered that before is asked.
    if server.known_info().is_none() || server.server_run().is_some_and(|run| run.is_local) {
        return Ok(Losses::default());
    }

    let read = async |section| match replies::text(server.execute(info::section(section)).await) {
        Err(fault) if matches!(fault.kind(), FaultKind::Refused | FaultKind::Nonsense) => {
            Ok(String::new())
        }
        text => text,
    };
    let (commands, stats, memory) =
        tokio::join!(read("commandstats"), read("stats"), read("memory"));
    let ledger = route.ledger(name).await?;
    let has_ledger = ledger.works() || ledger.is_kept();
    let is_ledger_safe = has_ledger && !info::may_evict_any_key(&memory?);
    Ok(Losses {
        was_flushed: info::was_flushed(&commands?),
        has_evicted: info::has_evicted(&stats?) && !is_ledger_safe,
        is_sharded: route.cluster().is_some(),
    })
}
