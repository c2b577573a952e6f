//! Implements the client's side of the protocol: what it concludes from the replies of nodes, and
//! which request it sends next.

pub mod course;
pub mod failover;
pub mod leases;
pub mod overload;
pub(crate) mod quarantine;
pub(crate) mod quarantine_rule;
pub(crate) mod quorum;
pub(crate) mod race;
pub mod resharding;
pub(crate) mod retry;
pub mod timetable;
pub(crate) mod validity;
#[doc(hidden)]
pub mod young_marker;
