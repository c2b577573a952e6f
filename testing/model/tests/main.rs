//! All tests of the model are one program, so that their waits overlap.

mod differential;
mod marker;
mod node;
