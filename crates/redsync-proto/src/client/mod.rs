//! What a client concludes from the answers of nodes.

pub mod course;
pub mod leases;
pub(crate) mod quarantine;
pub(crate) mod quorum;
pub(crate) mod race;
pub(crate) mod retry;
pub mod timetable;
pub(crate) mod validity;
