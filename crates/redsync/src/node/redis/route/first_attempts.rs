//! Tells the first attempts on a program's own client whether their release has begun (protocol §5).
//!
//! Such an attempt sends `SET`, and then a script that looks for the lease. A lock that a majority has granted may be
//! released before a slow node has got that script.

use std::collections::HashMap;
use std::mem::DropGuard;

use crate::node::Claim;
use crate::protocol::{LockName, Token};
use crate::sync::Mutex;

/// The attempts that are under way, each with true once its release has begun.
#[derive(Default)]
pub(crate) struct FirstAttempts(Mutex<HashMap<(LockName, Token), bool>>);

impl FirstAttempts {
    /// Lists the attempt at `claim` until the result is dropped.
    pub(crate) fn list(&self, claim: &Claim) -> impl Sized {
        let key = (claim.name.clone(), claim.token.clone());
        self.0.lock().insert(key.clone(), false);
        DropGuard::new(key, |key| _ = self.0.lock().remove(&key))
    }

    pub(crate) fn record_release(&self, name: &LockName, token: &Token) {
        if let Some(is_released) = self.0.lock().get_mut(&(name.clone(), token.clone())) {
            *is_released = true;
        }
    }

    pub(crate) fn is_released(&self, claim: &Claim) -> bool {
        let key = (claim.name.clone(), claim.token.clone());
        self.0.lock().get(&key) == Some(&true)
    }
}
