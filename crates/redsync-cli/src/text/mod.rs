//! Text from and for people: tolerant parsers for what they type and paste, and the formatting of
//! names and messages.

pub(crate) mod duration;
pub(crate) mod lease_text;
pub(crate) mod messages;
pub(crate) mod names;
pub(crate) mod secrets;
pub(crate) mod variables;
