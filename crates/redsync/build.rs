//! Turns on the unit tests that need the testkit or the manual. The published package has neither, and
//! leaves this file out.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rustc-cfg=has_testkit");
}
