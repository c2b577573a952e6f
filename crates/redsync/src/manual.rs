//! The manual's tables for look-up, and where to find two of its pages. The rest of the manual consists of the
//! Markdown files below `docs/` in redsync's source repository.

/// `docs/how-it-works.md` explains expiry, majorities, restarts, failovers and fencing tokens, with pictures.
pub mod how_it_works {}

/// `docs/safety.md` lists the ways in which a lock can get two holders, and how to prevent them.
///
/// In short, see the [guarantees](crate#guarantees) and their [limits](crate#limits).
pub mod safety {}

// The manual links to these files, so they contain no intra-doc links.

#[doc = include_str!("manual/events.md")]
pub mod events {}

#[doc = include_str!("manual/metrics.md")]
pub mod metrics {}

#[doc = include_str!("manual/migrating.md")]
pub mod migrating {}

#[doc = include_str!("manual/urls.md")]
pub mod urls {}
