//! One sentinel with options of its own, such as TLS or a password.

use crate::builder::{Mode, ServerBuilder};

impl ServerBuilder {
    /// Makes the server a sentinel that names this address as the primary `main`. It never starts a
    /// failover, because it lacks a second sentinel's vote.
    pub fn sentinel_of(self, host: &str, port: u16) -> Self {
        self.mode(Mode::Sentinel)
            .config("sentinel", format!("monitor main {host} {port} 2"))
            // With TLS, it cannot reach the primary, and must not call it down during a test.
            .config("sentinel", "down-after-milliseconds main 600000")
    }
}
