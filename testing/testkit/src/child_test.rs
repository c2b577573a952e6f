//! Lets a test start another test of its own program as a child process.

use std::env;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::LazyLock;

use rustix::process::{Pid, Signal, kill_process};

/// Returns a command that runs only the test `name` of this program, even if it is ignored. Pass
/// `module_path!()` as the `module`.
///
/// # Panics
///
/// If there is no such test. The child would otherwise run nothing, and succeed.
#[track_caller]
pub fn child_test(module: &str, name: &str) -> Command {
    child_test_under(&["env"], module, name)
}

/// Like [`child_test`], started by a `wrapper` such as `unshare` with its arguments.
#[track_caller]
pub fn child_test_under(wrapper: &[&str], module: &str, name: &str) -> Command {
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

    let mut command = Command::new(wrapper[0]);
    command
        .args(&wrapper[1..])
        .arg(env::current_exe().expect("the test program has a path"))
        .args(["--include-ignored", "--nocapture", "--quiet"])
        .args(["--exact", &path]);
    command
}

/// A running [`child_test`], with pipes for its input and output. Dropping it kills the process.
#[derive(Debug)]
pub struct ChildTest {
    child: Child,
    output: Option<BufReader<ChildStdout>>,
}

impl ChildTest {
    /// Starts the process.
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        let mut child = match command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn() {
            Ok(child) => child,
            Err(error) => panic!("cannot start {command:?}: {error}"),
        };
        let output = child.stdout.take().map(BufReader::new);
        Self { child, output }
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Writes a line to the child's input.
    #[track_caller]
    pub fn tell(&self, line: &str) {
        let mut input = self.child.stdin.as_ref().expect("the child runs");
        writeln!(input, "{line}").expect("the child listens");
    }

    /// Reads the output up to the line `wanted`.
    #[track_caller]
    pub fn await_line(&mut self, wanted: &str) {
        let mut lines = self
            .output
            .as_mut()
            .expect("the output is not taken")
            .lines();
        let is_found = lines.any(|line| line.is_ok_and(|line| line == wanted));
        assert!(is_found, "the child has ended before {wanted:?}");
    }

    /// Takes the rest of the output.
    #[track_caller]
    pub fn take_lines(&mut self) -> impl Iterator<Item = String> + use<> {
        let output = self.output.take().expect("the output is not taken");
        output.lines().map_while(Result::ok)
    }

    /// Sends a signal.
    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the child exists");
    }

    /// True if the process has ended. Panics if it has failed.
    #[track_caller]
    pub fn has_passed(&mut self) -> bool {
        let status = self.child.try_wait().expect("the child is ours");
        assert!(status.is_none_or(|it| it.success()), "the child failed");
        status.is_some()
    }

    /// Waits for the end, and returns the rest of the output. Panics if the child has failed.
    #[track_caller]
    pub fn passes(&mut self) -> String {
        let mut text = String::new();
        if let Some(output) = &mut self.output {
            output.read_to_string(&mut text).expect("it writes text");
        }
        let status = self.child.wait().expect("the child is ours");
        assert!(status.success(), "the child failed with {status}: {text}");
        text
    }

    /// Kills the process, even if it is stopped, and waits for its end.
    pub fn kill(&mut self) {
        // Both calls may fail if the process has been reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for ChildTest {
    fn drop(&mut self) {
        self.kill();
    }
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic = "there is no test child_test::tests::moved"]
    fn a_test_that_does_not_exist_is_refused() {
        super::child_test(module_path!(), "moved");
    }
}
