//! What people type and paste.

pub(crate) mod duration;
pub(crate) mod lease_text;
pub(crate) mod names;
