//! Explains why a command did not start. The error of execve(2) is often misleading, so this also
//! reads the start of the program's file.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use redsync_proto::words::{Message, quoted};
use rustix::io::Errno;

use crate::exit::Exit;
use crate::process::search_path;
use crate::report::Failure;
use crate::text::secrets::masked;

/// Returns the failure with a shell's exit code: 127 if there is no such command, 126 if it cannot
/// be executed.
pub(crate) fn start_failure(command: &[OsString], error: &io::Error) -> Failure {
    let name = command.first().map_or_default(OsString::as_os_str);
    // If the user forgets --node, the "command" is the node's URL, which may contain a password.
    let program = masked(name.to_string_lossy().into_owned());
    let shown = quoted(&program);

    if error.kind() == io::ErrorKind::NotFound {
        let message = match describe_missing_interpreter(name) {
            Some(missing) => missing.preceded_by(format!("cannot start {shown}: ")),
            None if is_shell_syntax(&program) => {
                format!("command {shown} not found; if it is shell text, write -c before it").into()
            }
            None => format!("command {shown} not found").into(),
        };
        return Failure::new(Exit::NotFound, "command_not_found", message);
    }

    let cannot = format!("cannot execute {shown}");
    match Errno::from_io_error(error) {
        Some(
            Errno::ACCESS
            | Errno::PERM
            | Errno::NOEXEC
            | Errno::ISDIR
            | Errno::NOTDIR
            | Errno::LOOP
            | Errno::TXTBSY,
        ) => Failure::new(
            Exit::NotExecutable,
            "command_not_executable",
            format!("{cannot}: {error}"),
        ),
        _ => Failure::system(&cannot, error),
    }
}

/// Returns how a start of `command` would fail, if its program is missing or may not be executed.
pub(crate) fn certain_failure(command: &[OsString]) -> Option<Failure> {
    let name = command.first()?;
    let error = match search_path::find(name) {
        Some(file)
            if interpreter(file.as_os_str()).is_none_or(|file| Path::new(&file).exists()) =>
        {
            return None;
        }
        None if search_path::candidates(name)
            .iter()
            .any(|file| file.exists()) =>
        {
            Errno::ACCESS
        }
        _ => Errno::NOENT,
    };
    Some(start_failure(command, &error.into()))
}

/// Describes the missing interpreter of a program whose file exists. execve(2) returns ENOENT for
/// both.
fn describe_missing_interpreter(program: &OsStr) -> Option<Message> {
    let head = read_head(program)?;
    if head.starts_with(ELF_MAGIC) {
        return Some(
            "its dynamic loader is missing, so it was built for another system or C library".into(),
        );
    }

    let interpreter = interpreter(program)?;
    Some(match interpreter.strip_suffix('\r') {
        Some(meant) => Message::new(format!(
            "it has Windows line endings (CR LF), so the system looks for the interpreter \
                 {} instead of {}",
            quoted(&interpreter),
            quoted(meant)
        ))
        .with_fix("convert the file, for example with dos2unix"),
        None => format!(
            "its first line names the interpreter {}, which does not exist",
            quoted(&interpreter)
        )
        .into(),
    })
}

/// Returns the interpreter that the first line of a script names.
fn interpreter(program: &OsStr) -> Option<String> {
    let head = read_head(program)?;
    let line = head
        .strip_prefix(b"#!")?
        .split(|byte| *byte == b'\n')
        .next()?;
    str::from_utf8(line)
        .ok()?
        .split([' ', '\t'])
        .find(|word| !word.is_empty())
        .map(str::to_owned)
}

/// Reads the first bytes of the program's file.
fn read_head(program: &OsStr) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    // The kernel reads 256 bytes of a script's first line too. Only a regular file is opened,
    // because a FIFO would block.
    let path = search_path::find(program)?;
    let file = File::open(path).ok()?;
    file.take(256).read_to_end(&mut head).ok()?;
    Some(head)
}

/// Returns true if only a shell gives this word a meaning.
fn is_shell_syntax(word: &str) -> bool {
    word.contains(|c: char| c.is_whitespace() || "=&|;<>$`*()".contains(c))
        || ["cd", "export", "source", "ulimit", "umask"].contains(&word)
}

const ELF_MAGIC: &[u8] = b"\x7fELF";
