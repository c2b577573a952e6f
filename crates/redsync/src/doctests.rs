//! Compiles the Rust examples of the manual as doc tests. Each page is included as the
//! documentation of an empty module.
//!
//! `docs/fencing.md` is not here: `tests/extended/fencing/recipes/` runs its code.

#[doc = include_str!("../../../README.md")]
mod readme {}

#[doc = include_str!("../../../docs/library.md")]
mod library {}

#[doc = include_str!("../../../docs/kinds-of-lock.md")]
mod kinds_of_lock {}

#[doc = include_str!("../../../docs/in-a-service.md")]
mod in_a_service {}

#[doc = include_str!("../../../docs/scheduled-jobs.md")]
mod scheduled_jobs {}

#[doc = include_str!("../../../docs/migrating.md")]
mod migrating {}

#[doc = include_str!("../../README.md")]
mod package_readme {}
