//! Defines the requests that redsync sends, and how it parses the replies. Nothing here does any
//! I/O.
//!
//! `keys`, `slots` and `scripts` build the requests. `replies`, `pushes` and `faults` parse what
//! comes back. `info`, `product`, `risky_settings` and `shards` interpret what a server says about
//! itself. `client` has the public types through which a program's own Redis client takes part.

pub(crate) mod advice;
pub(crate) mod client;
pub(crate) mod faults;
pub(crate) mod info;
pub(crate) mod keys;
pub(crate) mod ledger;
pub(crate) mod product;
pub(crate) mod pushes;
pub(crate) mod replication;
pub(crate) mod replies;
pub(crate) mod retries;
pub(crate) mod risky_settings;
pub(crate) mod scripts;
pub(crate) mod shards;
pub(crate) mod slots;
