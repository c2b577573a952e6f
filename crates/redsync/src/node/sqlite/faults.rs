//! Defines store faults that persist until a person changes something. All have the remedy
//! [`Remedy::Store`].

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::node::{NodeFault, Remedy};
use crate::protocol::words::Message;

pub(crate) fn unusable(code: &str, message: impl Into<Message>) -> NodeFault {
    NodeFault::refused_with(code, &message.into()).with_remedy(Remedy::Store)
}

pub(super) fn no_directory(directory: &Path) -> NodeFault {
    NodeFault::unreachable(format!("there is no directory {}", directory.display()))
        .with_fix("create it")
        .with_remedy(Remedy::Store)
}

/// Returns the fault for an unreadable boot id. Without it, a process would mistake valid leases
/// for those of an earlier boot. `why` is empty, or begins with a colon.
#[allow(dead_code, reason = "some systems have no id to read")]
pub(crate) fn no_boot_id(source: &str, why: &str) -> NodeFault {
    unusable(
        "BOOT",
        format!("the store cannot read {source}, which it needs to recognise old leases{why}"),
    )
}

/// Turns an error of the file system into a fault.
pub(crate) fn fault(error: io::Error, message: impl FnOnce(&io::Error) -> String) -> NodeFault {
    let code = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "FULL",
        ErrorKind::PermissionDenied => "PERM",
        ErrorKind::ReadOnlyFilesystem => "READONLY",
        _ => "CANTOPEN",
    };
    unusable(code, message(&error)).with_source(error)
}
