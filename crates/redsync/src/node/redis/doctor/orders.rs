//! Finds a job whose records the user may read, but not its orders. A pause would not stop that user's calls.

use std::collections::BTreeMap;

use super::finding::{Finding, Severity};
use crate::node::redis::dialect::faults::is_denied;
use crate::node::redis::ops::list::scan_step;
use crate::node::redis::route::Route;
use crate::node::redis::wire::Command;
use crate::protocol::words::quoted;
use crate::protocol::words::shell::for_shell;
use crate::protocol::{LockName, Order, Period, ScheduledTime};
use crate::sync::join_all;

pub(super) async fn denied_orders(route: &Route, own: &LockName) -> Option<Finding> {
    let is_denied = async |name: &LockName| {
        let reply = route.execute(Command::new("PTTL").arg(name.as_str())).await;
        reply.is_err_and(|fault| is_denied(&fault))
    };
    // Only a user with key patterns needs the scan.
    if !is_denied(&Order::names(own).ok()?[1]).await {
        return None;
    }

    let is_deaf = async |(job, record): (String, LockName)| {
        let [one, other] = Order::names(&LockName::new(&job).ok()?).ok()?;
        let denied = tokio::join!(is_denied(&record), is_denied(&one), is_denied(&other));
        (!denied.0 && (denied.1 || denied.2)).then_some(job)
    };
    let jobs = join_all(some_jobs(route).await.into_iter().map(is_deaf)).await;
    let job = jobs.into_iter().flatten().next()?;

    let (user, subject) = (route.account().acl_user(), route.account().subject());
    let message = format!(
        "{subject} may not read the pauses and skips of job {}, so none of them stops its calls",
        quoted(&job)
    );
    let keys = for_shell(&format!("~{job}{}*", Period::INFIX));
    let note = Finding::new(Severity::Note, "denied_orders", message);
    Some(note.with_fix(format!("ACL SETUSER {user} {keys}")))
}

/// Returns the jobs that a short scan finds, each with one of its records.
async fn some_jobs(route: &Route) -> BTreeMap<String, LockName> {
    let (mut jobs, mut from) = (BTreeMap::new(), Some(String::new()));
    let pattern = format!("*{}*", Period::INFIX);

    for _ in 0..SCAN_STEPS {
        let Some(cursor) = from else { break };
        let Ok((next, names)) = scan_step(route, &pattern, "string", &cursor).await else {
            break;
        };
        for name in names.iter().filter_map(|name| LockName::new(name).ok()) {
            let job = Period::job_of(&name).map(|(job, ..)| job);
            let job = job.or(ScheduledTime::job_of(&name));
            // Notes have reserved names.
            if let Some(job) = job.filter(|job| !job.contains(":redsync-")) {
                jobs.insert(job.to_owned(), name.clone());
            }
        }
        from = next;
    }
    jobs
}

/// A large database must not hold up the other checks. A call of the job warns in any case.
const SCAN_STEPS: usize = 10;
