//! Tracks the server behind one address, and finds out when it may have lost data (protocol §10).
//!
//! * `facts` holds what a server says of itself.
//! * `history` compares those facts with earlier ones, and so tells one run of a server from the next.
//! * `tracker` adds what else a handshake has found, and reports each loss with its cause.

mod facts;
mod history;
mod tracker;

pub use self::facts::{CommandCounts, ServerFacts};
pub use self::history::Run;
pub use self::tracker::{DataLoss, Findings, Promotion, Roles, ServerTracker};
