//! Detects a single server's restart during a call that saw a holder before that restart.
//!
//! With one server the restart guard is off, because it would delay every lock after each start.
//! But a caller that has seen the lock taken knows that a restart may have lost a live lease. For
//! that caller alone, the restarted server is in quarantine.

use alloc::string::String;
use core::time::Duration;

use crate::{Token, Uptime};

/// One start of a server, and how long it has been up since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerRun {
    /// The server's *generation*. It changes whenever the server may have lost its leases.
    pub number: u64,
    /// A lower bound.
    pub uptime: Duration,
}

/// What one call has seen: the last holder, and in which run of the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Witness(Option<(u64, String)>);

impl Witness {
    /// Records that the server named `holder` during `run`.
    ///
    /// SAFETY RULE (protocol §10): after a restart, only the holder from before shows that the
    /// server has kept its data. Any other may be a waiter that was granted the lock after the
    /// lease was lost. All readers have the same name.
    pub fn saw(&mut self, holder: &str, run: ServerRun) {
        let should_record = match &self.0 {
            None => true,
            Some((number, _)) if *number == run.number => true,
            Some((_, known)) => known == holder && holder != Token::READERS,
        };

        if should_record {
            self.0 = Some((run.number, holder.into()));
        }
    }

    /// Returns the uptime by which the [`Quarantine`](crate::Quarantine) judges a grant during
    /// `run`.
    ///
    /// SAFETY RULE (protocol §10): a call that has seen a holder does not trust a server that
    /// started later.
    pub fn uptime(&self, run: ServerRun) -> Uptime {
        match self.0 {
            Some((number, _)) if number != run.number => Uptime::AtLeast(run.uptime),
            _ => Uptime::Unbroken,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn run(number: u64) -> ServerRun {
        ServerRun {
            number,
            uptime: Duration::from_secs(1),
        }
    }

    fn doubts_after(sights: &[(&str, u64)]) -> bool {
        let mut witness = Witness::default();
        for (holder, number) in sights {
            witness.saw(holder, run(*number));
        }
        witness.uptime(run(1)) != Uptime::Unbroken
    }

    #[test]
    fn only_a_restart_after_the_sight_of_a_holder_is_doubted() {
        assert!(!doubts_after(&[]));
        assert!(!doubts_after(&[("a", 1)]));
        assert!(doubts_after(&[("a", 0)]));
    }

    #[test]
    fn only_the_last_holder_from_before_ends_the_doubt() {
        assert!(!doubts_after(&[("a", 0), ("b", 0), ("b", 1)]));
        assert!(doubts_after(&[("a", 0), ("b", 0), ("a", 1)]));
        assert!(doubts_after(&[("a", 0), ("b", 1), ("b", 1)]));
        assert!(doubts_after(&[(Token::READERS, 0), (Token::READERS, 1)]));
    }
}
