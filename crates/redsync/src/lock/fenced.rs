//! Defines the type parameter of `Mutex` and `Guard`, which says whether a lock has fences.
//!
//! It is `()` or `Fence`. A sealed trait converts the fence that the nodes agreed on to that type.

use std::fmt;

use crate::error::Error;
use crate::protocol::{Fence, InvalidOption};

/// The type of a guard's fencing token: `()` for a lock without fencing tokens, [`Fence`] for a
/// lock with them. No other type implements it.
///
/// ```
/// async fn wait_until_free<F: redsync::MaybeFence>(mutex: &redsync::Mutex<F>) -> Result<(), redsync::Error> {
///     mutex.lock().await?.unlock().await
/// }
/// ```
pub trait MaybeFence: Sealed {}

impl MaybeFence for () {}
impl MaybeFence for Fence {}

/// No other crate can name this trait, and so none can implement [`MaybeFence`].
pub trait Sealed: Copy + fmt::Debug + Send + Sync + Unpin + 'static {
    /// True if acquisitions request a fence from the nodes.
    const IS_FENCED: bool;

    /// Converts the fence that the nodes agreed on, if any, to this type.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidOption`] if the lock has no fence and needs one.
    fn of(agreed: Option<Fence>) -> Result<Self, Error>;
}

impl Sealed for () {
    const IS_FENCED: bool = false;

    fn of(_: Option<Fence>) -> Result<Self, Error> {
        Ok(())
    }
}

impl Sealed for Fence {
    const IS_FENCED: bool = true;

    fn of(agreed: Option<Fence>) -> Result<Self, Error> {
        agreed.ok_or_else(|| {
            InvalidOption::new("lease", "it has no fence: the lock was taken without one").into()
        })
    }
}
