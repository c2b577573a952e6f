//! Takes over a lock that another process has acquired, by its lease alone. `Mutex::adopt` does
//! the work.

use crate::error::Error;
use crate::lock::guard::Guard;
use crate::lock::lease::Lease;
use crate::redsync::Redsync;

/// # Taking over a held lock
impl Redsync {
    /// Takes over a held lock by its [`Lease`], with the lease's expiry and the client's default
    /// options; see [`Mutex::adopt`](crate::Mutex::adopt).
    ///
    /// # Errors
    ///
    /// As [`Mutex::adopt`](crate::Mutex::adopt).
    ///
    /// # Cancel safety
    ///
    /// As [`Mutex::adopt`](crate::Mutex::adopt).
    pub async fn adopt(&self, lease: &Lease) -> Result<Guard, Error> {
        self.mutex_from_lease(lease).adopt(lease).await
    }
}
