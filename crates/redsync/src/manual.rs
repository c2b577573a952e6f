//! Where to find two pages of the manual. It consists of the Markdown files below `docs/` in redsync's
//! source repository.

/// `docs/how-it-works.md` explains expiry, majorities, restarts, failovers and fencing tokens, with pictures.
pub mod how_it_works {}

/// `docs/safety.md` lists every way in which a lock can get two holders, each with its remedy.
///
/// In short, see the [guarantees](crate#guarantees) and their [limits](crate#limits).
pub mod safety {}
