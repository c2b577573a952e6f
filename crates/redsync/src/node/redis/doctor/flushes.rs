//! Finds a server that would not tell holders of a flush, so that they could not put their locks back.

use super::finding::{Finding, Severity};
use crate::node::FaultKind;
use crate::node::redis::connection::flushes::announce_flushes;
use crate::node::redis::dialect::faults::is_denied;
use crate::node::redis::route::Route;
use crate::protocol::LockName;

pub(super) async fn unheard_flushes(route: &Route, name: &LockName) -> Option<Finding> {
    let note = |cause: &str| {
        let message = format!("{cause}, so after a flush a lock can have two holders");
        Finding::new(Severity::Note, "unheard_flushes", message)
    };
    if !route.open_connection(name)?.capabilities.has_pushes {
        return Some(note("it announces no flush without RESP3"));
    }

    let fault = route.execute(announce_flushes()).await.err()?;
    if is_denied(&fault) {
        let (user, subject) = (route.account().acl_user(), route.account().subject());
        let note = note(&format!("{subject} may not run CLIENT TRACKING"));
        return Some(note.with_fix(format!("ACL SETUSER {user} +client|tracking")));
    }
    let is_lacking = fault.kind() == FaultKind::Refused || fault.is_broken_connection();
    is_lacking.then(|| note("it announces no flush without CLIENT TRACKING"))
}
