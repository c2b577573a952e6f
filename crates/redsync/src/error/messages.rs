//! Words the errors: the sentences that `Display` prints.

use std::fmt::{self, Write};
use std::time::Duration;

use super::{Error, ErrorKind, Lost, NodeError, Operation};
use crate::node::Holder;
use crate::protocol::words::{self, Message, NEW_OR_RESTARTED};
use crate::protocol::{Doubt, LockName, Quorum, Token};

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)?;
        let option = self.nodes().iter().find_map(|node| match node {
            NodeError::Withheld {
                wait, prolonged_by, ..
            } => wait.and(*prolonged_by),
            _ => None,
        });
        if !matches!(self, Self::NoQuorum { .. }) {
            return Ok(());
        }
        if let Some(option) = option {
            write!(f, "; the wait is this long because of {option}")?;
        }
        match NodeError::way_out_of_pause(self.nodes()) {
            "" => Ok(()),
            way_out => write!(f, "{way_out}, or set restart_guard(false)"),
        }
    }
}

impl Error {
    /// Returns what [`Display`](fmt::Display) prints, with the cause and the fix apart. It does not say
    /// which option prolongs a restart guard, because the command has other names for those.
    #[doc(hidden)]
    pub fn message(&self) -> Message {
        let mut message = Message::default();
        // Writing to a message cannot fail.
        _ = self.write(&mut message);
        message
    }

    fn write(&self, f: &mut Message) -> fmt::Result {
        match self {
            Self::Taken {
                name,
                is_nested: true,
                ..
            } => write!(
                f,
                "lock {name:?} is held by another nested call of the same work"
            ),
            Self::Taken {
                name,
                is_semaphore: true,
                is_held_by_caller,
                ..
            } => {
                write!(f, "semaphore {name:?} does not have enough free slots")?;
                if *is_held_by_caller {
                    f.write_str("; this task or thread itself holds one of its permits")?;
                }
                Ok(())
            }
            Self::Taken {
                name,
                operation,
                nodes,
                is_held_by_caller,
                is_reader,
                ..
            } => {
                write_taken(f, name, *operation, nodes)?;
                if *is_reader && nodes.iter().any(is_held_by_readers) {
                    f.write_str(", and this reader may not pass a writer in the queue")?;
                }
                if *is_held_by_caller {
                    f.write_str(
                        "; this task or thread itself acquired it, and locks are not re-entrant \
                         by default (see Mutex::reentrant)",
                    )?;
                }
                Ok(())
            }
            Self::NoQuorum {
                name: Some(name),
                doubt: Some(Doubt::MovedRun),
                ..
            } => {
                write!(
                    f,
                    "job {name:?} is in doubt: it started shortly before under another schedule, so this may be the same run"
                )?;
                write_fix(
                    f,
                    "use one schedule and one name for each job; if this is the same run, call skip_job, or else retry_job",
                )
            }
            Self::NoQuorum {
                name: Some(name),
                nodes,
                doubt: Some(Doubt::LostRecord),
                ..
            } => {
                let (restarted, failed): (Vec<_>, Vec<_>) =
                    nodes.iter().cloned().partition(NodeError::is_withheld);
                let restarted = restarted
                    .iter()
                    .map(NodeError::node)
                    .collect::<Vec<_>>()
                    .join(", ");

                write!(
                    f,
                    "job {name:?} is in doubt: new or restarted nodes ({restarted}) may have forgotten its last run, also in a flush or an eviction"
                )?;
                if !failed.is_empty() {
                    f.write_str(", and others failed")?;
                    write_nodes(f, &failed)?;
                }
                write_fix(
                    f,
                    "if it has not run, call retry_job, or else use run_if_unknown to run or skip it",
                )
            }
            Self::NoQuorum {
                name: Some(name),
                nodes,
                is_about_record: false,
                ..
            } if self.is_about_clock() => {
                write!(f, "a wrong clock keeps job {name:?} from running")?;
                write_nodes(f, nodes)
            }
            Self::NoQuorum {
                name,
                operation,
                total,
                nodes,
                is_about_record,
                ..
            } => {
                match name {
                    Some(name) if *is_about_record => {
                        write!(f, "no quorum to record a run of job {name:?}")?;
                    }
                    Some(name) => write!(f, "no quorum to {operation} lock {name:?}")?,
                    // Every other inspection is about one lock, and has a name.
                    None if *operation == Operation::Inspect => {
                        f.write_str("no quorum to list the jobs")?;
                    }
                    None => write!(f, "no quorum to {operation}")?,
                }

                let needed = Quorum::majority_of(*total);
                let failed = nodes.iter().filter(|node| !node.is_answer()).count();
                let is_withheld = nodes.iter().any(NodeError::is_withheld);
                match (total, operation) {
                    (1, _) if is_withheld => {}
                    (1, _) if nodes.iter().any(NodeError::has_denied_access) => {
                        f.write_str(": the only node denied access")?;
                    }
                    (1, _) => f.write_str(": the only node failed")?,
                    (_, Operation::Lock) if is_withheld && self.remedy().is_none() => {
                        if let Some(wait) = wait_if_all_restarted(nodes).filter(|_| failed > 1) {
                            let names: Vec<_> = nodes.iter().map(NodeError::node).collect();
                            return write!(
                                f,
                                ": {failed} of {total} nodes ({}) are {NEW_OR_RESTARTED}, \
                                 so they grant no lock for up to {}",
                                names.join(", "),
                                words::in_words(wait)
                            );
                        }
                        write!(
                            f,
                            ": {failed} of {total} nodes cannot vote yet, but {needed} votes are \
                             needed"
                        )?;
                    }
                    (_, Operation::Lock | Operation::Connect | Operation::Inspect) => {
                        write!(
                            f,
                            ": {failed} of {total} nodes failed, but {needed} must answer"
                        )?;
                    }
                    (_, Operation::Extend | Operation::Unlock) => {
                        write!(
                            f,
                            ": {needed} of {total} nodes must confirm, but {} did not",
                            nodes.len()
                        )?;
                    }
                }

                write_nodes_after(f, if *total == 1 { ": " } else { "; " }, nodes)
            }
            Self::ValidityExhausted { name, took } => {
                write!(
                    f,
                    "lock {name:?} was granted too late: it took {took:.1?}, which used up its \
                     expiry"
                )?;
                write_fix(f, "check the network, or use a longer expiry")
            }
            Self::AlreadyExpired {
                name,
                operation,
                nodes,
            } => {
                let ended = "its lease has ended (expired, released or deleted)";
                write!(f, "cannot {operation} lock {name:?}: {ended}")?;
                match nodes.as_slice() {
                    [NodeError::NotHeld { .. }] => Ok(()),
                    nodes => write_nodes(f, nodes),
                }
            }
            Self::Lost(lost) => write_message(f, &lost.message()),
            Self::Cancelled { name } => write!(f, "waiting for lock {name:?} was cancelled"),
            Self::WouldDeadlock { name } => {
                write!(
                    f,
                    "waiting for lock {name:?} would deadlock: the same task or thread already \
                     holds it"
                )?;
                write_fix(
                    f,
                    "take the lock only once, in a way that suits all the work under it",
                )
            }
            Self::ShutDown => f.write_str("redsync was shut down"),
            Self::InvalidOption(invalid) => write_message(f, &invalid.message()),
            Self::InvalidUrl(invalid) => write_message(f, &invalid.message()),
            Self::DuplicateNode { first, second } => {
                if first == second {
                    write!(f, "node {first} is listed twice")?;
                } else {
                    write!(f, "nodes {first} and {second} are the same server")?;
                }
                write_fix(f, "list each server once")
            }
            Self::Runtime { reason } => write!(f, "no runtime: {reason}"),
            Self::OrderRefused(refusal) => write!(f, "the job was not changed: {refusal}"),
        }
    }
}

fn write_fix(f: &mut Message, fix: &str) -> fmt::Result {
    f.push_fix(fix);
    Ok(())
}

fn write_message(f: &mut Message, more: &Message) -> fmt::Result {
    f.append(more);
    Ok(())
}

fn write_taken(
    f: &mut Message,
    name: &LockName,
    operation: Operation,
    nodes: &[NodeError],
) -> fmt::Result {
    match (operation, only_holder(nodes).map(HolderName)) {
        (Operation::Lock, _) if nodes.is_empty() => write!(
            f,
            "the wait for lock {name:?} ended before the nodes had granted it"
        ),
        (Operation::Lock, Some(holder)) => write!(f, "lock {name:?} is held by {holder}"),
        (Operation::Lock, None) => {
            write!(f, "lock {name:?} is taken")?;
            write_nodes(f, nodes)
        }
        (_, Some(holder)) => write!(
            f,
            "cannot {operation} lock {name:?}: it is now held by {holder}"
        ),
        (_, None) => {
            write!(
                f,
                "cannot {operation} lock {name:?}: another client holds it"
            )?;
            write_nodes(f, nodes)
        }
    }
}

fn is_held_by_readers(node: &NodeError) -> bool {
    matches!(node, NodeError::Taken { holder, .. } if holder.token() == Token::READERS)
}

/// Returns the time until all of `nodes` vote again, or `None` if one failed for another reason.
fn wait_if_all_restarted(nodes: &[NodeError]) -> Option<Duration> {
    nodes
        .iter()
        .try_fold(Duration::ZERO, |longest, node| match node {
            NodeError::Withheld {
                wait,
                silent_address: None,
                ..
            } => wait.map(|wait| wait.max(longest)),
            _ => None,
        })
}

/// Returns the holder, if all nodes report the same one.
fn only_holder(nodes: &[NodeError]) -> Option<&Holder> {
    let mut holders = nodes.iter().map(|node| match node {
        NodeError::Taken { holder, .. } => Some(holder),
        _ => None,
    });

    let first = holders.next()??;
    holders
        .all(|other| other.is_some_and(|other| other.token() == first.token()))
        .then_some(first)
}

/// Displays a holder, but not a value that may be the application's data.
pub(super) struct HolderName<'a>(pub(super) &'a Holder);

impl fmt::Display for HolderName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.seems_no_lock() && !self.0.has_redsync_token() {
            f.write_str("a value that seems to be no lock")
        } else {
            fmt::Display::fmt(self.0, f)
        }
    }
}

/// Writes the nodes' errors after a colon, grouped by cause. Writes nothing if there are none.
fn write_nodes(f: &mut Message, nodes: &[NodeError]) -> fmt::Result {
    write_nodes_after(f, ": ", nodes)
}

fn write_nodes_after(f: &mut Message, separator: &str, nodes: &[NodeError]) -> fmt::Result {
    let mut groups: Vec<Vec<&NodeError>> = Vec::new();
    for node in nodes {
        match groups
            .iter_mut()
            .find(|group| group[0].has_same_cause(node))
        {
            Some(group) => group.push(node),
            None => groups.push(vec![node]),
        }
    }

    for (index, group) in groups.iter().enumerate() {
        f.write_str(if index == 0 { separator } else { "; " })?;

        // For a group of restarted nodes, the message shows the longest wait.
        let wait = |node: &&&NodeError| match node {
            NodeError::Withheld { wait, .. } => *wait,
            _ => None,
        };
        let Some(last) = group.iter().max_by_key(wait) else {
            continue;
        };

        for (place, node) in group.iter().enumerate() {
            f.write_str(match place {
                0 => "",
                _ if place + 1 == group.len() => " and ",
                _ => ", ",
            })?;
            f.write_str(node.node())?;
        }
        f.append(&last.message_after_names(group.len()));
    }

    Ok(())
}

impl NodeError {
    /// Returns what [`Display`](fmt::Display) prints, with the cause and the fix apart.
    #[doc(hidden)]
    pub fn message(&self) -> Message {
        self.message_after_names(1).preceded_by(self.node())
    }

    /// Describes the `errors` of several nodes, and gives each cause once.
    pub(crate) fn grouped(errors: &[Self]) -> Message {
        let mut message = Message::default();
        _ = write_nodes_after(&mut message, "", errors);
        message
    }

    /// Returns the end of the library's message, if one of `errors` is the default quarantine. A test may meet
    /// it, because a server in a container looks like a remote one.
    #[doc(hidden)]
    pub fn way_out_of_pause(errors: &[Self]) -> &'static str {
        let is_in_quarantine = |error: &Self| {
            matches!(
                error,
                Self::Withheld {
                    may_be_test: true,
                    ..
                }
            )
        };
        if errors.iter().any(is_in_quarantine) {
            "; for a server that only tests use, add ?restart_guard=off to its URL"
        } else {
            ""
        }
    }

    /// Returns the part of the message that follows the names of `count` nodes with this error.
    fn message_after_names(&self, count: usize) -> Message {
        let by_count = |one: &'static str, several| if count == 1 { one } else { several };
        let (is, has, its) = (
            by_count("is", "are"),
            by_count("has", "have"),
            by_count("its", "their"),
        );
        match self {
            Self::Taken { holder, .. } => format!(" {is} held by {}", HolderName(holder)).into(),
            Self::NotHeld {
                was_asked: true, ..
            } => format!(" {has} no such lease").into(),
            Self::NotHeld { .. } => Message::new(by_count(
                " was not asked, as it is not known to have the lease",
                " were not asked, as they are not known to have the lease",
            )),
            Self::Withheld {
                wait: Some(wait),
                silent_address: Some(address),
                ..
            } => Message::new(format!(
                " does not answer at {address}, so its next address grants no lock for {}",
                words::in_words(*wait)
            )),
            Self::Withheld {
                wait: Some(wait), ..
            } => Message::new(format!(
                " {is} {NEW_OR_RESTARTED}, so {} no lock for {}",
                by_count("it grants", "they grant"),
                words::in_words(*wait)
            )),
            Self::Withheld { wait: None, .. } => Message::new(by_count(
                " does not report its uptime, so it grants no lock",
                " do not report their uptime, so they do not vote",
            ))
            .with_fix(
                "permit INFO, or pass --restart-guard off (restart_guard(false)), which risks \
                     a second holder after a server has restarted",
            )
            .with_fix("if the user lacks that permission, add +info to it with ACL SETUSER"),
            Self::Timeout {
                after,
                awaits_replicas: true,
                ..
            } => format!(
                " {has} the lease, but no confirmation of {its} replicas came within {after:.0?} \
                 (a replica may be down, or the network slow)"
            )
            .into(),
            Self::Timeout { after, .. } if self.node().starts_with("sqlite://") => {
                format!(" did not answer within {after:.0?} ({its} disk may be busy)").into()
            }
            Self::Timeout { after, .. } => format!(" did not answer within {after:.0?}").into(),
            Self::Failed { source, .. } if count == 1 => source.message().preceded_by(": "),
            Self::Failed { source, .. } => {
                let fault = source.message();
                let shared = Message::new(format!(" have the same error ({})", fault.cause()));
                match fault.fix() {
                    Some(fix) => shared.with_fix(fix),
                    None => shared,
                }
            }
        }
    }

    fn has_same_cause(&self, other: &Self) -> bool {
        let has_restarted = |error: &Self| {
            matches!(
                error,
                Self::Withheld {
                    wait: Some(_),
                    silent_address: None,
                    ..
                }
            )
        };
        (has_restarted(self) && has_restarted(other))
            || self.message_after_names(1) == other.message_after_names(1)
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}

impl ErrorKind {
    /// Returns the kind's name in events and metrics.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Taken => "taken",
            Self::NoQuorum => "no_quorum",
            Self::ValidityExhausted => "validity_exhausted",
            Self::AlreadyExpired => "already_expired",
            Self::Lost => "lost",
            Self::Cancelled => "cancelled",
            Self::WouldDeadlock => "would_deadlock",
            Self::Invalid => "invalid",
            Self::ShutDown => "shut_down",
            Self::Runtime => "no_runtime",
            Self::OrderRefused => "order_refused",
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.label())
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connect => "connect",
            Self::Lock => "take",
            Self::Extend => "extend",
            Self::Unlock => "release",
            Self::Inspect => "inspect",
        })
    }
}

impl Lost {
    fn message(&self) -> Message {
        let lock = Message::new(format!("lock {:?} was ", self.name));
        match (&self.cause, self.was_released) {
            (_, true) => lock.followed_by("released"),
            (None, false) => lock
                .followed_by("lost: its time ran out, because ")
                .followed_by(self.reason.text()),
            (Some(cause), false) => lock.followed_by("lost: ").followed_by(cause.message()),
        }
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;
    use std::io;

    use super::*;
    use crate::node::{NodeFault, TimeLeft};

    #[test]
    fn a_message_names_node_and_cause_once_and_the_cause_is_kept_as_a_value() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let fault = NodeFault::unreachable("cannot connect").with_source(refused);
        let nodes = vec![NodeError::failed("redis://a".into(), fault)];
        let error = Error::no_quorum(None, Operation::Connect, 1, nodes);

        assert_eq!(
            error.to_string(),
            "no quorum to connect: the only node failed: redis://a: cannot connect"
        );
        assert!(error.source().is_none());
        let cause = error.nodes()[0]
            .source()
            .and_then(|cause| cause.downcast_ref::<io::Error>());
        assert_eq!(
            cause.map(io::Error::kind),
            Some(io::ErrorKind::ConnectionRefused)
        );
    }

    #[test]
    fn only_a_local_store_s_timeout_suspects_the_disk() {
        for (node, is_local) in [("sqlite:///locks", true), ("redis://a", false)] {
            let message =
                NodeError::timeout(0, node.into(), std::time::Duration::from_secs(1)).to_string();
            assert_eq!(message.contains("disk may be busy"), is_local, "{message}");
        }
    }

    #[test]
    fn a_message_names_a_holder_but_quotes_no_data() {
        const DATA: &str = "a value that seems to be no lock";
        let hour = TimeLeft::For(Duration::from_secs(3600));

        for (value, time_left, shown) in [
            ("secret", TimeLeft::Forever, DATA),
            ("ann@example.com", TimeLeft::Forever, DATA),
            ("ann.miller@example.com", hour, DATA),
            (r#"{"mail":"ann@example.com"}"#, TimeLeft::Unknown, DATA),
            ("5f1c@web-2:311", TimeLeft::Forever, "web-2:311"),
            ("job-7@web-2 nightly backup", hour, "web-2"),
            ("0123456789abcdef", hour, "token 0123456789abcdef"),
        ] {
            let error = NodeError::taken("a".into(), Holder::new(value, time_left));
            assert_eq!(
                error.to_string(),
                format!("a is held by {shown}"),
                "{value}"
            );
        }
    }

    #[test]
    fn a_message_says_each_cause_once() {
        let restarted = |node: &str, seconds| {
            NodeError::withheld(node.into(), Some(Duration::from_secs(seconds)))
        };
        let late = |node: &str| NodeError::timeout(0, node.into(), Duration::from_secs(1));
        let nodes = [
            restarted("a", 7),
            late("b"),
            restarted("c", 8),
            late("d"),
            NodeError::not_held("e".into()),
        ];
        let mut message = Message::default();
        write_nodes(&mut message, &nodes).unwrap();
        assert_eq!(
            message.to_string(),
            ": a and c are new to redsync, or recently restarted or failed over, so they grant no lock for 8 s; \
             b and d did not answer within 1s; e has no such lease"
        );
    }

    #[test]
    fn a_long_wait_for_a_vote_is_given_in_hours_and_minutes() {
        for (seconds, said) in [(8, "8 s"), (57_395, "15 h 56 min")] {
            let wait = Some(Duration::from_secs(seconds));
            let message = NodeError::withheld("redis://a".into(), wait).to_string();
            assert!(
                message.ends_with(&format!("it grants no lock for {said}")),
                "{message}"
            );
        }
    }
}
