//! Parses the replies of scripts, and converts numbers to script arguments. The header of each
//! `.lua` file defines its reply.

use std::time::Duration;

use super::client::Reply;
use super::faults::is_command_refusal;
use crate::node::{Entered, Holder, Look, NodeFault, Placed, QueueEntry, TimeLeft};
use crate::protocol::{Fence, Proposal, Ticket};

/// Reads `{holder, milliseconds left, microseconds, position…}`.
pub(crate) fn parse_entered(reply: &Reply, expected: usize) -> Option<Entered> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let (Some(holder), [Reply::Int(micros), places @ ..]) = (parts.get(..2), parts.get(2..)?)
    else {
        return None;
    };

    let placed = |place: &Reply| match place {
        Reply::Int(counter @ ..=0) => Some(Placed::Granted(parse_fence(counter.saturating_neg()))),
        Reply::Int(position) => Some(Placed::Queued(u64::try_from(*position).ok()?)),
        _ => None,
    };
    let places: Vec<Placed> = places.iter().map(placed).collect::<Option<_>>()?;
    if places.len() != expected {
        return None;
    }

    let holder = holder_with_time(holder).ok()?;
    Some(Entered::new(places, holder, u64::try_from(*micros).ok()?))
}

/// Reads `{holder or nil, milliseconds left, number of waiters, counter, microseconds, {reader,
/// milliseconds left, …}, token, ticket, token, ticket, …}`.
pub(crate) fn parse_inspection(reply: &Reply) -> Option<Look> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let [
        holder,
        left,
        Reply::Int(waiting),
        Reply::Int(counter),
        Reply::Int(micros),
        Reply::Array(readers),
        queue @ ..,
    ] = parts.as_slice()
    else {
        return None;
    };

    let readers = readers
        .chunks(2)
        .map(holder_with_time)
        .collect::<Result<_, _>>()
        .ok()?;
    let holder = match holder {
        Reply::Nil => None,
        holder => Some(holder_with_time(&[holder.clone(), left.clone()]).ok()?),
    };

    let parse_entry = |pair: &[Reply]| match pair {
        [Reply::Text(token), Reply::Text(ticket)] => {
            let ticket: f64 = String::from_utf8_lossy(ticket).parse().ok()?;
            Some(QueueEntry::new(
                String::from_utf8_lossy(token),
                Ticket::from_micros(ticket as u64),
            ))
        }
        _ => None,
    };
    let (queue, is_in_ledger) = match queue {
        [queue @ .., Reply::Int(1)] => (queue, true),
        queue => (queue, false),
    };
    let queue = queue.chunks(2).map(parse_entry).collect::<Option<_>>()?;

    let mut look = Look::new(holder, queue, u64::try_from(*waiting).ok()?)
        .read_by(readers)
        .fenced(parse_fence(*counter));
    look.is_in_ledger = is_in_ledger;
    Some(match u64::try_from(*micros).ok()? {
        0 => look,
        micros => look.at(micros),
    })
}

/// Reads the reply to a command such as `INFO`. Empty if the server refuses the command.
pub(crate) fn text(reply: Result<Reply, NodeFault>) -> Result<String, NodeFault> {
    match reply {
        Ok(Reply::Text(text)) => Ok(String::from_utf8_lossy(&text).into_owned()),
        Err(fault) if !is_command_refusal(&fault) => Err(fault),
        _ => Ok(String::new()),
    }
}

/// Returns the text of a reply. In an array, as for `CONFIG GET`, it is the last element. Empty if
/// the server refuses.
pub(crate) fn last_text(reply: Result<Reply, NodeFault>) -> Result<String, NodeFault> {
    text(reply.map(|reply| match reply {
        Reply::Array(mut parts) => parts.pop().unwrap_or(Reply::Nil),
        reply => reply,
    }))
}

/// Reads a fence counter. 0 means that there is none; 2⁵³ means that it is exhausted.
pub(crate) fn parse_fence(counter: i64) -> Option<Fence> {
    Fence::new(u64::try_from(counter).ok()?).ok()
}

/// Returns the proposed fence, or 0, and the counter's retention in milliseconds, as scripts take
/// them.
pub(crate) fn fence_arguments(proposal: Option<Proposal>) -> (u64, u64) {
    proposal.map_or((0, 0), |proposal| {
        (proposal.fence.as_u64(), millis(proposal.retention))
    })
}

/// Returns the duration in milliseconds: at least 1, and at most what a server can store.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis())
        .unwrap_or(u64::MAX)
        .clamp(1, 1 << 52)
}

/// Reads a script's `{value, milliseconds left}`. −1 means a key without an expiry.
pub(crate) fn holder_with_time(reply: &[Reply]) -> Result<Holder, NodeFault> {
    let [Reply::Text(token), Reply::Int(millis)] = reply else {
        return Err(NodeFault::nonsense(format!(
            "the server answered {reply:?} in place of a holder"
        )));
    };

    let time_left = u64::try_from(*millis).map_or(TimeLeft::Forever, |left| {
        TimeLeft::For(Duration::from_millis(left))
    });
    Ok(Holder::from_bytes(token, time_left))
}

pub(crate) fn unexpected(what: &str, reply: &Reply) -> NodeFault {
    NodeFault::nonsense(format!("the server answered {reply:?} to {what}"))
}
