//! Formats errors for `{:?}`, which is what `main` and `unwrap` print: the variant's name, and the
//! sentence of `Display`. `{:#?}` shows the fields instead.

use std::fmt::{self, Debug, Display, Formatter};

use super::messages::HolderName;
use super::{Error, Lost, NodeError};

/// Formats the `error` whose type or variant is called `name`.
pub(crate) fn debug_error(
    f: &mut Formatter<'_>,
    error: &dyn Display,
    name: &str,
    fields: &[(&str, &dyn Debug)],
) -> fmt::Result {
    if !f.alternate() {
        return write!(f, "{name}({error})");
    }

    let mut structure = f.debug_struct(name);
    for (name, value) in fields {
        structure.field(name, value);
    }
    structure.finish()
}

/// Formats a variant that wraps an error type of the same `name`.
fn debug_wrapper(f: &mut Formatter<'_>, name: &str, inner: &dyn Debug) -> fmt::Result {
    if f.alternate() {
        f.debug_tuple(name).field(inner).finish()
    } else {
        inner.fmt(f)
    }
}

/// Labels each variable with its name.
macro_rules! fields {
    ($($field:ident),*) => { &[$((stringify!($field), $field)),*] };
}

impl Debug for Error {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut show = |name, fields: &[(&str, &dyn Debug)]| debug_error(f, self, name, fields);
        match self {
            Self::Taken {
                name,
                operation,
                nodes,
                is_semaphore,
                is_held_by_caller,
                ..
            } => show(
                "Taken",
                fields![name, operation, nodes, is_semaphore, is_held_by_caller],
            ),
            Self::NoQuorum {
                name,
                operation,
                total,
                nodes,
                ..
            } => show("NoQuorum", fields![name, operation, total, nodes]),
            Self::ValidityExhausted { name, took } => {
                show("ValidityExhausted", fields![name, took])
            }
            Self::AlreadyExpired {
                name,
                operation,
                nodes,
            } => show("AlreadyExpired", fields![name, operation, nodes]),
            Self::Cancelled { name } => show("Cancelled", fields![name]),
            Self::WouldDeadlock { name } => show("WouldDeadlock", fields![name]),
            Self::DuplicateNode { first, second } => show("DuplicateNode", fields![first, second]),
            Self::ShutDown => show("ShutDown", &[]),
            Self::Runtime { reason } => show("Runtime", fields![reason]),
            Self::OrderRefused(refusal) => show("OrderRefused", fields![refusal]),
            Self::Lost(lost) => debug_wrapper(f, "Lost", lost),
            Self::InvalidOption(invalid) => debug_wrapper(f, "InvalidOption", invalid),
            Self::InvalidUrl(invalid) => debug_wrapper(f, "InvalidUrl", invalid),
        }
    }
}

impl Debug for NodeError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut show = |name, fields: &[(&str, &dyn Debug)]| debug_error(f, self, name, fields);
        match self {
            Self::Taken { node, holder } if holder.has_redsync_token() => {
                show("Taken", fields![node, holder])
            }
            Self::Taken { node, holder } => {
                // The key's value may be the application's data.
                let (holder, time_left) = (&HolderName(holder).to_string(), &holder.time_left());
                show("Taken", fields![node, holder, time_left])
            }
            Self::NotHeld { node, .. } => show("NotHeld", fields![node]),
            Self::Withheld { node, wait, .. } => show("Withheld", fields![node, wait]),
            Self::Timeout { node, after, .. } => show("Timeout", fields![node, after]),
            Self::Failed { node, source } => show("Failed", fields![node, source]),
        }
    }
}

impl Debug for Lost {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            was_released,
            cause,
            ..
        } = self;
        debug_error(f, self, "Lost", fields![name, was_released, cause])
    }
}
