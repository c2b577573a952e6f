//! Assertions on a process that has ended. A failure shows the test's line, the command and all of
//! its output.

use std::fmt;
use std::process::ExitStatus;
use std::time::Duration;

use serde_json::Value;

/// The exit status and the output of a process.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// The command line and its environment, for the message of a failed assertion.
    pub(crate) command: String,
    pub(crate) code: Option<i32>,
    pub(crate) status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    pub(crate) took: Duration,
    /// The same without the machine's stalls, for upper bounds.
    pub(crate) net: Duration,
}

impl Outcome {
    #[track_caller]
    pub(crate) fn exits(&self, code: i32) {
        self.check(self.code == Some(code), "the exit code is not", code);
    }

    #[track_caller]
    pub(crate) fn stdout_is(&self, text: &str) {
        self.check(self.stdout == text, "stdout is not", text);
    }

    #[track_caller]
    pub(crate) fn stdout_has(&self, text: &str) {
        self.check(self.stdout.contains(text), "stdout lacks", text);
    }

    #[track_caller]
    pub(crate) fn stdout_lacks(&self, text: &str) {
        self.check(!self.stdout.contains(text), "stdout contains", text);
    }

    #[track_caller]
    pub(crate) fn stdout_starts_with(&self, text: &str) {
        self.check(
            self.stdout.starts_with(text),
            "stdout lacks the start",
            text,
        );
    }

    #[track_caller]
    pub(crate) fn stdout_ends_with(&self, text: &str) {
        self.check(self.stdout.ends_with(text), "stdout lacks the end", text);
    }

    #[track_caller]
    pub(crate) fn stderr_is(&self, text: &str) {
        self.check(self.stderr == text, "stderr is not", text);
    }

    #[track_caller]
    pub(crate) fn stderr_has(&self, text: &str) {
        self.check(self.stderr.contains(text), "stderr lacks", text);
    }

    #[track_caller]
    pub(crate) fn stderr_lacks(&self, text: &str) {
        self.check(!self.stderr.contains(text), "stderr contains", text);
    }

    #[track_caller]
    pub(crate) fn stderr_starts_with(&self, text: &str) {
        self.check(
            self.stderr.starts_with(text),
            "stderr lacks the start",
            text,
        );
    }

    /// Asserts that [`said`](Self::said) contains `text`.
    #[track_caller]
    pub(crate) fn says(&self, text: &str) {
        self.check(self.said().contains(text), "no message contains", text);
    }

    /// stderr with each message on one line: its cause, a semicolon, and its remedy.
    pub(crate) fn said(&self) -> String {
        self.stderr.replace("\n  ", "; ")
    }

    /// Parses stdout, which must be one JSON value.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        self.parse(&self.stdout)
    }

    /// Parses stderr, which must be one JSON value.
    #[track_caller]
    pub(crate) fn stderr_json(&self) -> Value {
        self.parse(&self.stderr)
    }

    #[track_caller]
    fn parse(&self, text: &str) -> Value {
        match serde_json::from_str(text) {
            Ok(value) => value,
            Err(error) => panic!("invalid JSON: {error}\n{}\n{self}", self.command),
        }
    }

    #[track_caller]
    fn check(&self, holds: bool, fault: &str, value: impl fmt::Debug) {
        assert!(holds, "{fault} {value:?}\n{}\n{self}", self.command);
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            status,
            stdout,
            stderr,
            took,
            ..
        } = self;
        write!(
            f,
            "{status} after {took:?}\n--- stdout ---\n{stdout}\n--- stderr ---\n{stderr}"
        )
    }
}
