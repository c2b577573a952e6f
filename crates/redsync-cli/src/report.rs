//! Prints results on stdout, errors and warnings on stderr, as text or as JSON. A subcommand
//! returns a [`Failure`], callers add context to it, and [`Report`] prints it once.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::mem;
use std::time::Duration;

use redsync::node::NodeFault;
use redsync::redis::Severity;
use redsync::{Error, ErrorKind, InvalidLease, NodeError, Remedy};
use redsync_proto::words::{Message, clean, shortened};
use serde_json::{Value, json};

use crate::exit::Exit;
use crate::log;
use crate::show::layout::Layout;

/// The format and the amount of output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) json: bool,
    pub(crate) quiet: bool,
    pub(crate) verbose: bool,
}

impl Report {
    pub(crate) const fn new(json: bool, quiet: bool) -> Self {
        Self {
            json,
            quiet,
            verbose: false,
        }
    }

    /// Returns a report that prints no notes unless stderr is a terminal or `--verbose` is set,
    /// because cron mails all output.
    pub(crate) fn if_interactive(self) -> Self {
        Self {
            quiet: self.quiet || !(self.verbose || io::stderr().is_terminal()),
            ..self
        }
    }

    /// Prints a line of the result.
    ///
    /// # Errors
    ///
    /// If stdout is closed or full. `println!` would panic.
    pub(crate) fn result(
        &self,
        text: impl Display,
        json: impl FnOnce() -> Value,
    ) -> Result<(), Failure> {
        let line = if self.json {
            json().to_string()
        } else {
            text.to_string()
        };
        print(&format!("{line}\n"))
    }

    /// Prints why redsync fails, and returns the exit code. With `--quiet`, a taken lock shows only
    /// in the exit code, as with flock(1).
    pub(crate) fn failure(&self, failure: &Failure) -> Exit {
        let is_silent = self.quiet && matches!(failure.exit, Exit::Taken | Exit::Conflict(_));
        if !is_silent && let Some(explanation) = &failure.explanation {
            self.explain(explanation);
        }
        failure.exit
    }

    /// Prints clap's `text` about a wrong command line, and returns the exit code.
    pub(crate) fn usage_error(&self, text: &str) -> Exit {
        if self.json {
            let message = text.trim_start_matches("error: ").split("\n\n").next();
            let lines: Vec<&str> = message.unwrap_or(text).lines().map(str::trim).collect();
            return self.failure(&Failure::usage(lines.join("; ").replace(":; ", ": ")));
        }

        let text = shortened(text, MAX_MESSAGE_CHARS);
        let lines: Vec<String> = text.lines().map(one_line).collect();
        write_line(&lines.join("\n"));
        Exit::Usage
    }

    fn explain(&self, explanation: &Explanation) {
        let Explanation {
            kind,
            message,
            nodes,
            remedy,
            facts,
            ..
        } = explanation;
        if self.json {
            let message = shortened(&message.to_string(), MAX_MESSAGE_CHARS);
            let mut object =
                json!({ "error": kind, "message": message, "nodes": nodes, "remedy": remedy });
            for (name, value) in facts {
                object[*name] = value.clone();
            }
            write_line(&object);
            return;
        }

        let line = |text| one_line(&shortened(text, MAX_MESSAGE_CHARS));
        let cause = line(message.cause());
        match message.fix() {
            Some(fix) => write_line(&format_args!("redsync: {cause}\n  {}", line(fix))),
            None => write_line(&format_args!("redsync: {cause}")),
        }
    }

    /// Prints a warning, also with `--quiet`. It is one line, unless stderr is a terminal.
    pub(crate) fn warning(&self, kind: &str, message: &str) {
        self.warn(Layout::of_stderr(), Severity::Warning, kind, message);
    }

    fn warn(&self, layout: Layout, severity: Severity, kind: &str, message: &str) {
        let message = &shortened(message, MAX_MESSAGE_CHARS);
        if self.json {
            write_line(&json!({ "warning": kind, "message": message }));
        } else {
            write_line(&layout.labelled(0, "redsync", Some(severity), &one_line(message)));
        }
    }

    /// Like [`note`](Self::note), but for what a subcommand has found or done. Scripts read that through a
    /// terminal too, so it is always one plain line.
    pub(crate) fn outcome(&self, kind: &str, message: &str) {
        if !self.quiet {
            self.warn(Layout::PLAIN, Severity::Note, kind, message);
        }
    }

    /// Like [`outcome`](Self::outcome), but the JSON also gets the members of the object `facts`.
    pub(crate) fn note_with(&self, kind: &str, message: &str, facts: Value) {
        if self.quiet {
            return;
        }
        if !self.json {
            return self.warn(Layout::PLAIN, Severity::Note, kind, message);
        }

        let mut object = json!({ "warning": kind, "message": message });
        if let (Some(object), Value::Object(facts)) = (object.as_object_mut(), facts) {
            object.extend(facts);
        }
        write_line(&object);
    }

    /// Prints a warning, unless `--quiet`.
    pub(crate) fn note(&self, kind: &str, message: &str) {
        if !self.quiet {
            self.warn(Layout::of_stderr(), Severity::Note, kind, message);
        }
    }

    /// Prints a warning only with `--verbose`, as one plain line.
    pub(crate) fn detail(&self, kind: &str, message: &str) {
        if self.verbose {
            self.warn(Layout::PLAIN, Severity::Note, kind, message);
        }
    }
}

/// Why redsync fails, and its exit code.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    explanation: Option<Box<Explanation>>,
}

#[derive(Debug, Default)]
struct Explanation {
    kind: &'static str,
    message: Message,
    nodes: Vec<Value>,
    remedy: Option<&'static str>,
    /// Further members of the JSON.
    facts: Vec<(&'static str, Value)>,
    /// True if the nodes gave no quorum, and the message names no next step yet.
    needs_doctor: bool,
    is_broken_pipe: bool,
}

impl Failure {
    pub(crate) fn new(exit: Exit, kind: &'static str, message: impl Into<Message>) -> Self {
        Self {
            exit,
            explanation: Some(Box::new(Explanation {
                kind,
                message: message.into(),
                ..Explanation::default()
            })),
        }
    }

    /// Creates a failure without a message, for a signal: its sender knows the reason.
    pub(crate) const fn silent(exit: Exit) -> Self {
        Self {
            exit,
            explanation: None,
        }
    }

    /// Creates the failure for a stdout whose reader has ended, as in `redsync ls | head`.
    fn broken_pipe() -> Self {
        let mut failure = Self::new(
            Exit::Failure,
            "output",
            "cannot write to stdout: the reader has closed the pipe",
        );
        if let Some(explanation) = &mut failure.explanation {
            explanation.is_broken_pipe = true;
        }
        failure
    }

    pub(crate) fn is_broken_pipe(&self) -> bool {
        self.explanation
            .as_ref()
            .is_some_and(|explanation| explanation.is_broken_pipe)
    }

    pub(crate) fn usage(message: impl Into<Message>) -> Self {
        Self::new(Exit::Usage, "usage", message)
    }

    pub(crate) fn system(what: &str, error: &io::Error) -> Self {
        Self::new(Exit::Failure, "system", format!("{what}: {error}"))
    }

    /// Replaces the message.
    pub(crate) fn with_message(self, message: impl Into<Message>) -> Self {
        self.reworded(|_| message.into())
    }

    /// Adds what to do.
    pub(crate) fn with_fix(self, fix: impl AsRef<str>) -> Self {
        self.reworded(|message| message.with_fix(fix))
    }

    /// Adds a member to the JSON.
    pub(crate) fn fact(mut self, name: &'static str, value: Value) -> Self {
        if let Some(explanation) = &mut self.explanation {
            explanation.facts.push((name, value));
        }
        self
    }

    /// Returns true if `redsync doctor` is the next step.
    pub(crate) fn needs_doctor(&self) -> bool {
        self.explanation
            .as_ref()
            .is_some_and(|explanation| explanation.needs_doctor)
    }

    /// Adds what to do, instead of the advice to run `redsync doctor`.
    pub(crate) fn with_next_step(mut self, step: impl AsRef<str>) -> Self {
        if let Some(explanation) = &mut self.explanation {
            explanation.needs_doctor = false;
        }
        self.with_fix(step)
    }

    /// Begins the message with the location of the fault, such as a line of a file.
    pub(crate) fn at(self, location: &str) -> Self {
        self.reworded(|message| message.preceded_by(format!("{location}: ")))
    }

    /// Appends `more` to the message.
    pub(crate) fn with(self, more: &str) -> Self {
        self.reworded(|message| message.followed_by(more))
    }

    fn reworded(mut self, reword: impl FnOnce(Message) -> Message) -> Self {
        if let Some(Explanation { message, .. }) = self.explanation.as_deref_mut() {
            *message = reword(mem::take(message));
        }
        self
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Taken => "taken",
            ErrorKind::NoQuorum => "no_quorum",
            ErrorKind::ValidityExhausted => "validity_exhausted",
            ErrorKind::AlreadyExpired => "already_expired",
            ErrorKind::Lost => "lost",
            ErrorKind::WouldDeadlock => "would_deadlock",
            ErrorKind::ShutDown => "shut_down",
            ErrorKind::Invalid => "usage",
            _ => "failed",
        };

        let nodes = error.nodes().iter().map(node_json).collect();
        let remedy = error.remedy().and_then(remedy_name);
        Self {
            exit: Exit::from_error(&error),
            explanation: Some(Box::new(Explanation {
                kind,
                message: in_command_terms(&error),
                nodes,
                remedy,
                needs_doctor: needs_doctor(&error),
                ..Explanation::default()
            })),
        }
    }
}

impl From<InvalidLease> for Failure {
    fn from(invalid: InvalidLease) -> Self {
        Self::usage(invalid.to_string())
    }
}

/// Returns the message of `error`, with the command's options instead of the library's.
fn in_command_terms(error: &Error) -> Message {
    let Error::InvalidOption(invalid) = error else {
        return error.message();
    };

    let option = match invalid.option() {
        "hold_at_least" => "--at-least",
        "lock_delay" => "--lock-delay",
        "max_expiry" => "--max-expiry",
        "max_hold" => "--max-hold",
        option => option,
    };
    Message::new(format!("invalid {option}: ")).followed_by(invalid.reason_for_command().clone())
}

/// Returns the message of `error`, with the next step if the nodes gave no quorum.
pub(crate) fn with_next_step(error: &Error) -> Message {
    if needs_doctor(error) {
        error.message().with_fix(RUN_DOCTOR)
    } else {
        error.message()
    }
}

/// Returns true if no quorum replied, unless the message has a better remedy: a command that grants
/// a missing permission, or another name for a key that holds data.
fn needs_doctor(error: &Error) -> bool {
    let faults = || {
        error.nodes().iter().map(|node| match node {
            NodeError::Failed { source, .. } => Some(source),
            _ => None,
        })
    };
    let has_acl_command = faults().flatten().any(NodeFault::has_acl_command);
    let is_data = |fault: Option<&NodeFault>| fault.and_then(NodeFault::code) == Some("WRONGTYPE");
    let has_only_data = !error.nodes().is_empty() && faults().all(is_data);
    error.kind() == ErrorKind::NoQuorum && !has_acl_command && !has_only_data
}

pub(crate) const RUN_DOCTOR: &str = "run `redsync doctor`";

/// Writes all of `text` to stdout and flushes it.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    let written = stdout
        .write_all(text.as_bytes())
        .and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::broken_pipe(),
        _ => Failure::new(
            Exit::Failure,
            "output",
            format!("cannot write to stdout: {error}"),
        ),
    })
}

fn write_line(line: &impl Display) {
    log::write(format!("{line}\n"));
}

/// Converts a node's error to JSON.
pub(crate) fn node_json(error: &NodeError) -> Value {
    let kind = match error {
        NodeError::Taken { .. } => "taken",
        NodeError::NotHeld { .. } => "not_held",
        NodeError::Timeout { .. } => "timeout",
        NodeError::Withheld { .. } => "withheld",
        _ => "failed",
    };

    let mut object = json!({ "node": error.node(), "error": kind, "message": error.to_string() });
    object["remedy"] = json!(error.remedy().and_then(remedy_name));
    if let NodeError::Withheld { wait, .. } = error {
        object["withheld_for_ms"] = wait.map_or(Value::Null, millis);
    }
    object
}

/// Returns the JSON name for what a person has to change before waiting can help.
pub(crate) const fn remedy_name(remedy: Remedy) -> Option<&'static str> {
    match remedy {
        Remedy::Access => Some("access"),
        Remedy::Node => Some("node"),
        Remedy::Store => Some("store"),
        _ => None,
    }
}

/// Converts a duration to a JSON number of milliseconds.
pub(crate) fn millis(duration: Duration) -> Value {
    json!(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// Replaces control characters, because a line break would split the message. Escapes those that could
/// reorder or hide its text.
pub(crate) fn one_line(message: &str) -> String {
    clean(&message.replace(char::is_control, " "), usize::MAX)
}

/// Leaves room for the longest name of a lock, and for a command that grants permissions.
const MAX_MESSAGE_CHARS: usize = 2_000;
