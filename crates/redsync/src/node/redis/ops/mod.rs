//! Implements the operations of a node, as functions of its route.
//!
//! `acquire`, `extend`, `queue`, `release`, `offer`, `holders` and `list` are the requests.
//! They run their scripts through `eval`, and `permissions` checks the user's ACL rules before a
//! grant. `batch` and `compare_delete` are fast paths, and `hints` chooses between them. `failover`
//! and `takeovers` keep leases while a new primary takes over.

pub(crate) mod acquire;
pub(crate) mod batch;
pub(crate) mod compare_delete;
pub(crate) mod eval;
pub(crate) mod extend;
pub(crate) mod failover;
pub(crate) mod hints;
pub(crate) mod holders;
pub(crate) mod list;
pub(crate) mod losses;
pub(crate) mod offer;
pub(crate) mod permissions;
pub(crate) mod quarantine;
pub(crate) mod queue;
pub(crate) mod release;
pub(crate) mod takeovers;
