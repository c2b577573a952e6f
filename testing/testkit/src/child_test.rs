//! Lets a test start another test of its own program as a child process.

use std::env;
use std::process::Command;
use std::sync::LazyLock;

/// Returns the arguments with which the running test program runs only the test `name`. Pass
/// `module_path!()` as the `module`.
///
/// # Panics
///
/// If there is no such test. The child would otherwise run nothing, and succeed.
#[track_caller]
pub fn child_test(module: &str, name: &str) -> [String; 2] {
    static TESTS: LazyLock<String> = LazyLock::new(|| {
        let program = env::current_exe().expect("the test program has a path");
        let list = Command::new(program).arg("--list").output();
        String::from_utf8_lossy(&list.expect("the test program starts").stdout).into_owned()
    });

    // A test's path lacks the crate's name.
    let parts: Vec<_> = module.split("::").skip(1).chain([name]).collect();
    let path = parts.join("::");
    let is_listed = |line: &str| line.strip_suffix(": test") == Some(&path);
    assert!(TESTS.lines().any(is_listed), "there is no test {path}");

    ["--exact".into(), path]
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic = "there is no test child_test::tests::moved"]
    fn a_test_that_does_not_exist_is_refused() {
        super::child_test(module_path!(), "moved");
    }
}
