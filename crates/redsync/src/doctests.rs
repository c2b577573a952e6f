//! Compiles the Rust examples of the manual as doc tests. Each page is included as the
//! documentation of an empty module.
//!
//! `docs/reference/fencing.md` and `recipes/fencing.md` are not here:
//! `tests/extended/fencing/recipes/` runs their code.

#[doc = include_str!("../../../README.md")]
mod readme {}

#[doc = include_str!("../../../docs/reference/library.md")]
mod library {}

#[doc = include_str!("../../../docs/reference/kinds-of-lock.md")]
mod kinds_of_lock {}

#[doc = include_str!("../../../docs/reference/servers.md")]
mod servers {}

#[doc = include_str!("../../../docs/reference/scheduled-jobs.md")]
mod scheduled_jobs {}

#[doc = include_str!("../../../docs/guides/rust-service.md")]
mod rust_service {}

#[doc = include_str!("../../../recipes/patterns.md")]
mod patterns {}

#[doc = include_str!("../../../docs/guides/from-go.md")]
mod from_go {}

#[doc = include_str!("../../README.md")]
mod package_readme {}

/// The compiler's proof that a future is `Send` has a recursion limit, and redsync's types leave enough
/// of it for a program's own async functions. In a crate of its own, no earlier proof shortens this one.
///
/// ```standalone_crate
/// macro_rules! nest {
///     ($inner:ident $outer:ident $($more:ident)*) => {
///         async fn $outer(locks: &redsync::Redsync) { $inner(locks).await }
///         nest!($outer $($more)*);
///     };
///     ($last:ident) => {};
/// }
/// async fn a(locks: &redsync::Redsync) { _ = locks.mutex("a").run(async {}).await }
/// nest!(a b c d e f g h i j k l m n o p q r s t u v w);
///
/// fn spawn(_: impl Future + Send + 'static) {}
/// fn start(locks: redsync::Redsync) { spawn(async move { w(&locks).await }) }
/// fn main() {}
/// ```
mod deep_call {}
