//! All tests of the conformance suite are one program, so that their waits overlap.

mod nodes;
mod processes;
mod wrong_nodes;
