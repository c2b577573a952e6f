//! All tests of the testkit are one program, so that their waits overlap.

mod clean_up;
mod deployments;
mod faults;
mod fronts;
mod kinds;
mod proxy;
