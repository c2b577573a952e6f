//! Tells the first attempts on a program's own client whether their release has begun (protocol §5).
//!
//! Such an attempt sends `SET`, and then a script that looks for the lease. A lock that a majority has granted may be
//! released before a slow node has got that script.

use std::mem::DropGuard;

use crate::node::Claim;
use crate::protocol::{LockName, Token};
use crate::sync::Mutex;

/// The attempts that are under way.
#[derive(Default)]
pub(crate) struct FirstAttempts(Mutex<Vec<Attempt>>);

struct Attempt {
    name: LockName,
    token: Token,
    is_released: bool,
}

impl Attempt {
    fn is(&self, name: &LockName, token: &Token) -> bool {
        self.name == *name && self.token == *token
    }
}

impl FirstAttempts {
    /// Lists the attempt at `claim` until the result is dropped.
    pub(crate) fn list(&self, Claim { name, token, .. }: &Claim) -> impl Sized {
        self.0.lock().push(Attempt {
            name: name.clone(),
            token: token.clone(),
            is_released: false,
        });
        DropGuard::new((), |()| self.0.lock().retain(|it| !it.is(name, token)))
    }

    pub(crate) fn record_release(&self, name: &LockName, token: &Token) {
        for attempt in self.0.lock().iter_mut().filter(|it| it.is(name, token)) {
            attempt.is_released = true;
        }
    }

    /// Returns true if `claim` is listed, and its release has begun.
    pub(crate) fn is_released(&self, Claim { name, token, .. }: &Claim) -> bool {
        let attempts = self.0.lock();
        // The latest, because Go's interface may use a token again.
        let attempt = attempts.iter().rfind(|it| it.is(name, token));
        attempt.is_some_and(|it| it.is_released)
    }
}
