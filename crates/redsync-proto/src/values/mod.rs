//! Defines values whose constructors refuse invalid input.

pub(crate) mod expiry;
pub(crate) mod fence;
pub(crate) mod instant;
pub(crate) mod name;
pub(crate) mod pattern;
pub(crate) mod reply;
pub(crate) mod ticket;
pub(crate) mod token;
