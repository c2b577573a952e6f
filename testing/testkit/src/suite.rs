//! Keeps the core suite free of programs that only the extended suite installs.

use std::env;

/// Panics unless this test is in the extended suite. So a core test that asks for `program` also fails on
/// a machine that has it.
#[track_caller]
pub(crate) fn require_extended_suite(program: &str) {
    let test = env::current_exe().expect("the test program has a path");
    let name = test.file_name().unwrap_or_default().to_string_lossy();
    assert!(
        name.starts_with("extended_"),
        "a core test may not use {program}; move it below tests/extended"
    );
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic = "a core test may not use libfaketime"]
    fn a_driven_clock_is_refused_outside_the_extended_programs() {
        crate::RedisServer::builder().driven_clock(0).start();
    }

    #[test]
    #[should_panic = "a core test may not use PostgreSQL"]
    fn postgres_is_refused_outside_the_extended_programs() {
        crate::PostgresServer::start();
    }

    #[test]
    #[should_panic = "a core test may not use valkey-server"]
    fn another_server_is_refused_outside_the_extended_programs() {
        _ = crate::valkey();
    }
}
