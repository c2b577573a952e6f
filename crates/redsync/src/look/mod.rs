//! What a client can learn and do about other clients' locks.

pub(crate) mod forcing;
pub(crate) mod inspection;
pub(crate) mod listing;
pub(crate) mod release_request;
