//! Builds commands. Each argument is encoded in RESP as it is added, so sending a command is a copy
//! of its bytes.
//!
//! Most of the builder is inlined. `redsync-bench cost` shows what that saves: about 2 % of a lock
//! and unlock pair.

use core::fmt::NumBuffer;
use std::fmt;

/// A command and its arguments.
#[derive(Clone, Default)]
pub struct Command {
    /// Each part as the server reads it: its length, then its bytes.
    parts: Vec<u8>,
    count: usize,
    effect: Effect,
    /// True if the caller gets `TRYAGAIN` while a cluster moves the slot. Otherwise the client
    /// repeats the command.
    pub(crate) fails_while_slot_moves: bool,
}

/// Whether a command may grant a lease. If so, a server that may fail over needs a check of its
/// epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It neither grants nor extends a lease.
    #[default]
    None,
    /// It may grant or extend a lease.
    Grants,
    /// As [`Grants`](Self::Grants), or it queues the client, which waits for its messages.
    Queues,
}

impl Command {
    /// Creates the command `name`, without arguments.
    #[inline(never)]
    pub fn new(name: &str) -> Self {
        Self::with_room(name, 8, 160)
    }

    /// Creates the command `name`, with capacity for this many arguments and bytes.
    #[inline(always)]
    pub(crate) fn with_room(name: &str, arguments: usize, bytes: usize) -> Self {
        /// The length of a part, and the line ends.
        const FRAME: usize = 8;

        let parts = Vec::with_capacity(name.len() + bytes + (1 + arguments) * FRAME);
        Self {
            parts,
            ..Self::default()
        }
        .arg(name)
    }

    pub(crate) fn with_effect(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }

    pub(crate) const fn effect(&self) -> Effect {
        self.effect
    }

    /// Makes the command fail with `TRYAGAIN` while a cluster moves its slot, instead of waiting.
    pub(crate) fn failing_while_slot_moves(self) -> Self {
        Self {
            fails_while_slot_moves: true,
            ..self
        }
    }

    /// Returns the command with one more argument.
    #[must_use]
    #[inline(always)]
    pub fn arg(mut self, argument: impl AsRef<[u8]>) -> Self {
        let argument = argument.as_ref();
        self.begin_part(argument.len());
        self.parts.extend_from_slice(argument);
        self.parts.extend_from_slice(b"\r\n");
        self
    }

    /// Returns the command with one more argument: a decimal number.
    #[must_use]
    #[inline(never)]
    pub fn number(self, number: u64) -> Self {
        match number {
            // Each script call has one of these: its count of keys.
            ..10 => self.arg([b'0' + number as u8]),
            _ => self.arg(number.format_into(&mut NumBuffer::new())),
        }
    }

    /// Adds one argument that consists of these parts.
    #[inline(always)]
    pub(crate) fn joined(mut self, parts: &[&str]) -> Self {
        self.begin_part(parts.iter().map(|part| part.len()).sum());
        for part in parts {
            // Most keys begin with a brace or nothing, and `memcpy` costs more than these tests.
            match part.as_bytes() {
                [] => {}
                [byte] => self.parts.push(*byte),
                bytes => self.parts.extend_from_slice(bytes),
            }
        }
        self.parts.extend_from_slice(b"\r\n");
        self
    }

    #[inline(always)]
    fn begin_part(&mut self, length: usize) {
        self.count += 1;
        write_header(b'$', length, &mut self.parts);
    }

    /// Returns the command's name and its arguments, as they are sent.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        Parts {
            rest: &self.parts,
            left: self.count,
        }
    }

    /// Returns true if the command has this name. It rules out most others without parsing.
    #[inline(always)]
    pub(super) fn is(&self, name: &str) -> bool {
        let header = "$\r\n".len() + name.len().ilog10() as usize + 1;
        self.parts.get(header..header + name.len()) == Some(name.as_bytes())
            && self.parts().next() == Some(name.as_bytes())
    }

    /// Appends a script call that begins with this command, followed by `keys` and `arguments`.
    /// Empties both.
    pub(super) fn write_call(self, keys: &mut Self, arguments: &mut Self, bytes: &mut Vec<u8>) {
        let head = self.number(keys.count as u64);
        write_header(b'*', head.count + keys.count + arguments.count, bytes);
        bytes.extend_from_slice(&head.parts);

        for rest in [keys, arguments] {
            bytes.append(&mut rest.parts);
            rest.count = 0;
        }
    }

    /// True if the command logs in, or has a key by which a proxy finds the shard.
    pub(super) fn is_routable(&self) -> bool {
        let verb = self.parts().next().unwrap_or_default();
        matches!(
            verb,
            b"AUTH"
                | b"SET"
                | b"GET"
                | b"DEL"
                | b"PTTL"
                | b"PEXPIRE"
                | b"EVAL"
                | b"EVALSHA"
                // The sorted-set commands.
                | [b'Z', ..]
        )
    }

    /// Appends the command as a server reads it.
    #[inline]
    pub(crate) fn write(&self, bytes: &mut Vec<u8>) {
        write_header(b'*', self.count, bytes);
        bytes.extend_from_slice(&self.parts);
    }
}

struct Parts<'a> {
    rest: &'a [u8],
    left: usize,
}

impl<'a> Iterator for Parts<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.left = self.left.checked_sub(1)?;

        // A part is `$LENGTH\r\nBYTES\r\n`, so its header is the digits plus three bytes.
        let digits = self.rest[1..]
            .iter()
            .take_while(|byte| byte.is_ascii_digit());
        let (begin, length) = digits.fold((3, 0), |(at, length), digit| {
            (at + 1, length * 10 + usize::from(digit - b'0'))
        });

        let part = &self.rest[begin..begin + length];
        self.rest = &self.rest[begin + length + 2..];
        Some(part)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Parts<'_> {}

/// Writes the header of a string or an array: its kind, and its length or count.
#[inline(always)]
fn write_header(kind: u8, number: usize, bytes: &mut Vec<u8>) {
    let digit = |number: usize| b'0' + (number % 10) as u8;
    match number {
        ..10 => bytes.extend_from_slice(&[kind, digit(number), b'\r', b'\n']),
        10..100 => {
            bytes.extend_from_slice(&[kind, digit(number / 10), digit(number), b'\r', b'\n']);
        }
        _ => write_long_header(kind, number, bytes),
    }
}

#[cold]
fn write_long_header(kind: u8, number: usize, bytes: &mut Vec<u8>) {
    bytes.push(kind);
    bytes.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
    bytes.extend_from_slice(b"\r\n");
}

/// Shows only the command's name, because arguments may be secret.
impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.parts().next().unwrap_or_default();
        write!(
            f,
            "Command({}, {} arguments)",
            String::from_utf8_lossy(name),
            self.parts().len() - 1
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_its_parts_apart() {
        let command = Command::new("SET").arg("a").arg("").arg("bc");
        let parts: Vec<&[u8]> = command.parts().collect();
        assert_eq!(parts, [b"SET".as_slice(), b"a", b"", b"bc"]);
        assert_eq!(format!("{command:?}"), "Command(SET, 3 arguments)");
    }

    #[test]
    fn numbers_and_joined_parts_are_one_argument_each() {
        let command = Command::with_room("X", 0, 0)
            .number(0)
            .number(9)
            .number(10)
            .joined(&["a", "", "bc"]);
        let command = command.number(u64::MAX);
        let parts: Vec<&[u8]> = command.parts().collect();
        assert_eq!(
            parts,
            [
                b"X".as_slice(),
                b"0",
                b"9",
                b"10",
                b"abc",
                b"18446744073709551615"
            ]
        );
    }
}
