//! Hides commands of a server from its clients.
//!
//! The proxy forwards a refusable `HELLO` instead, with the name of the hidden command as an
//! option. The server refuses it in the order of the requests, also before a login. The proxy turns
//! this error into that for an unknown command. Inside `MULTI`, the error comes with `EXEC`.

use std::sync::Arc;

use crate::resp;

use super::mode::Direction;

/// Replaces the hidden commands, or the errors, of one direction.
#[derive(Debug)]
pub(super) struct HiddenCommands {
    names: Arc<[String]>,
    direction: Direction,
    /// The beginning of a command or a line. The rest has not arrived yet.
    incomplete: Vec<u8>,
}

impl HiddenCommands {
    pub(super) fn new(names: Arc<[String]>, direction: Direction) -> Self {
        Self {
            names,
            direction,
            incomplete: Vec::new(),
        }
    }

    /// Takes data from the source, and returns what the sink gets now.
    pub(super) fn pass(&mut self, bytes: &[u8]) -> Vec<u8> {
        if self.names.is_empty() {
            return bytes.to_vec();
        }
        self.incomplete.extend(bytes);
        let (passed, length) = match self.direction {
            Direction::Requests => self.requests(),
            Direction::Replies => self.replies(),
        };
        self.incomplete.drain(..length);
        passed
    }

    /// All complete commands after the replacement, and their length before it.
    fn requests(&self) -> (Vec<u8>, usize) {
        let is_hidden = |name: &[u8]| {
            self.names
                .iter()
                .any(|hidden| name.eq_ignore_ascii_case(hidden.as_bytes()))
        };
        let (mut passed, mut length) = (Vec::new(), 0);
        let mut input = self.incomplete.as_slice();
        while let Ok(command) = resp::read_command(&mut input) {
            passed.extend(match command.first().filter(|name| is_hidden(name)) {
                Some(name) => resp::encode(&[&b"HELLO"[..], b"2", &[MARK, name].concat()]),
                None => resp::encode(&command),
            });
            length = self.incomplete.len() - input.len();
        }
        (passed, length)
    }

    /// All complete lines after the replacement, and their length before it.
    fn replies(&self) -> (Vec<u8>, usize) {
        let length = self
            .incomplete
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |end| end + 1);
        let refusal = [&b"-ERR Syntax error in HELLO option '"[..], MARK].concat();
        let mut passed = Vec::new();
        for line in self.incomplete[..length].split_inclusive(|byte| *byte == b'\n') {
            match line.strip_prefix(refusal.as_slice()) {
                Some(name) => passed.extend([&b"-ERR unknown command '"[..], name].concat()),
                None => passed.extend(line),
            }
        }
        (passed, length)
    }
}

const MARK: &[u8] = b"hidden-";
