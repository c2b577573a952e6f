//! Parses what people type and paste, tolerating common mistakes, and formats names and messages.

mod dates;
pub(crate) mod lease_text;
pub(crate) mod names;
pub(crate) mod secrets;
pub(crate) mod variables;
pub(crate) mod wrapping;
