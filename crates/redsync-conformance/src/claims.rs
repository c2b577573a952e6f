//! The claims. Each is a function that `clause` lists by its name.

pub(crate) mod acquire;
pub(crate) mod concurrency;
pub(crate) mod counter;
pub(crate) mod extend;
pub(crate) mod fencing;
pub(crate) mod identity;
pub(crate) mod inspect;
pub(crate) mod list;
pub(crate) mod naming;
pub(crate) mod offers;
pub(crate) mod order;
pub(crate) mod pushes;
pub(crate) mod queue;
pub(crate) mod release;
pub(crate) mod sharing;
pub(crate) mod succession;
