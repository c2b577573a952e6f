//! The result of each claim.

use crate::verdict::Claim;

/// Prints each claim's result, and counts them.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) place: String,
    pub(crate) passed: u32,
    pub(crate) failed: u32,
}

impl Report {
    /// Begins the claims about `peer` on this number of nodes.
    pub(crate) fn open(&mut self, peer: &str, nodes: usize) {
        self.place = match nodes {
            1 => format!("{peer} 1 node"),
            _ => format!("{peer} {nodes} nodes"),
        };
    }

    /// Reports one claim.
    pub(crate) fn claim(&mut self, claim: &str, result: Claim) {
        let place = &self.place;
        match result {
            Ok(()) => {
                self.passed += 1;
                println!("ok   {place}: {claim}");
            }
            Err(failure) => {
                self.failed += 1;
                println!("FAIL {place}: {claim}: {failure}");
            }
        }
    }
}
