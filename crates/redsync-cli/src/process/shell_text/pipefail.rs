//! Chooses the shell for the text of `once -c`, so that a job which fails before a pipe does not count as done.
//!
//! Such a text runs with `pipefail`, under bash if `sh` lacks that option. A text that needs no `pipefail`, or would
//! get a wrong answer from it, runs under plain `sh`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};

use redsync_proto::words::Message;

use super::command;
use super::pipelines::Pipelines;
use crate::process::search_path;

/// Returns the command that runs `text` so that a pipeline fails if any of its programs does, unless it is a
/// [question](super::pipelines). Fails if no shell can do that.
pub(crate) fn command_with_pipefail(text: OsString) -> Result<Vec<OsString>, Message> {
    if let Some(rest) = after_opt_out(&text) {
        return Ok(command(rest.to_owned()));
    }

    let found = Pipelines::of(&text.to_string_lossy());
    if found.has_question && found.has_other && !found.chooses_itself {
        return Err(both_kinds_of_pipe());
    }
    if found.names_pipefail {
        // A question that comes before the text's own choice keeps its meaning too.
        let has_only_questions = found.has_question && !found.has_other;
        let setup = if has_only_questions { "" } else { TURN_ON };
        return shell_with_option(setup, &text).ok_or_else(no_bash_for_option);
    }

    if found.has_other {
        shell_with_option(TURN_ON, &text).ok_or_else(no_bash_for_pipe)
    } else {
        Ok(command(text))
    }
}

/// Returns what follows a leading `set +o pipefail;`, unless that names the option again. dash would exit at those
/// words, and plain `sh` does what they ask for.
fn after_opt_out(text: &OsStr) -> Option<&OsStr> {
    let text = text.as_bytes().trim_ascii_start();
    let end = text.iter().position(|byte| b";&\n".contains(byte))?;
    let (first_command, rest) = text.split_at(end);

    let words = str::from_utf8(first_command).ok()?.split_ascii_whitespace();
    if !words.eq(["set", "+o", "pipefail"]) {
        return None;
    }
    let ([b';' | b'\n', rest @ ..] | [b'&', b'&', rest @ ..]) = rest else {
        return None;
    };

    let rest = OsStr::from_bytes(rest);
    if Pipelines::of(&rest.to_string_lossy()).names_pipefail {
        return None;
    }
    Some(rest)
}

/// Returns the command that runs `setup` and `text` in a shell that knows `pipefail`, if there is one.
fn shell_with_option(setup: &str, text: &OsStr) -> Option<Vec<OsString>> {
    let mut script = OsString::from(setup);
    script.push(text);
    if sh_has_pipefail() {
        return Some(command(script));
    }

    search_path::find("bash".as_ref())?;
    let mut bash_script = OsString::from(format!("unset {}; {DASH_ECHO}", variables_of_bash()));
    bash_script.push(script);
    let mut start = command(START_BASH.into());
    start.extend(["sh".into(), bash_script]);
    Some(start)
}

/// Lists the variables that bash sets and dash does not. A `.profile` reads `.bashrc` if it finds `BASH`, and bash
/// ignores assignments to `GROUPS` until that is unset. What the caller has exported stays.
fn variables_of_bash() -> String {
    let mut names = vec!["BASH", "BASH_VERSION"];
    for name in ["UID", "GROUPS"] {
        if env::var_os(name).is_none() {
            names.push(name);
        }
    }
    names.join(" ")
}

/// It goes by the output, because an inherited SIGCHLD setting can hide the exit code.
fn sh_has_pipefail() -> bool {
    let mut probe = Command::new("sh");
    probe.args(["-c", "set -o pipefail && echo yes"]);
    let Ok(mut probe) = probe
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
    else {
        return false;
    };
    let output = probe.stdout.take().map(io::read_to_string);
    _ = probe.wait();
    matches!(output, Some(Ok(output)) if output == "yes\n")
}

fn no_bash_for_pipe() -> Message {
    Message::new("the text of -c has a pipe, whose failure sh would hide, and there is no bash")
        .with_fix("install bash, or write `-- sh -c TEXT` if only the pipe's last program matters")
}

fn no_bash_for_option() -> Message {
    Message::new("the text of -c sets or unsets pipefail, which sh lacks, and there is no bash")
        .with_fix("install bash, or remove that option from the text")
}

/// It must not advise `bash -o pipefail`, under which the question gets the wrong answer.
fn both_kinds_of_pipe() -> Message {
    Message::new(
        "the text of -c has a pipe into `grep -q` or `grep -m`, which can fail at a match under \
         pipefail, and another pipe, whose failure sh would hide without pipefail",
    )
    .with_fix(
        "write each pipe into such a grep as `(set +o pipefail; … | grep -q …)` or \
         `$(set +o pipefail; … | grep -m1 …)`, or write `-- sh -c TEXT` if only each pipe's last program matters",
    )
}

const TURN_ON: &str = "set -o pipefail; ";

/// The script by which `sh` starts bash on the text in `$1`, so that bash behaves like dash:
///
/// * dash drops exported functions from the environment. bash would also obey `SHELLOPTS` and `BASHOPTS`. Its `-p`
///   ignores all three, but `CDPATH` too.
/// * `UID` is read-only in bash, unless it comes from the environment.
/// * In POSIX mode, bash stops where dash does, as at a missing `. FILE`.
///
/// The last word is `$0`.
const START_BASH: &str =
    r#"unset SHELLOPTS BASHOPTS; export UID="${UID-}"; exec bash --norc --posix +B -c "$1" sh"#;

/// dash's `echo` takes both escapes and `-n`. In POSIX mode, bash's takes only one of the two. Its `printf` knows four
/// more escapes than dash, so `sh` prints a text that has any of those. The dot keeps that text's last newlines.
const DASH_ECHO: &str = concat!(
    r#"echo() { local IFS=' '; if [ "${1-}" = -n ]; then shift; set -- %b "$*"; else set -- '%b\n' "$*"; fi; "#,
    r#"case $2 in *\\[xuUE]*) printf %s. "$2" | command -p sh -c 'x=$(command -p cat) && printf "$0" "${x%.}"' "$1";; "#,
    r#"*) printf "$@";; esac; }; "#,
);
