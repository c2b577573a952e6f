//! Two pages of the manual. Their pictures, and their links to other pages, work only in redsync's
//! source repository.

// The files are symbolic links, which Cargo resolves when it packs the crate.
#[doc = include_str!("../manual/how-it-works.md")]
pub mod how_it_works {}

#[doc = include_str!("../manual/safety.md")]
pub mod safety {}
