//! Implements the RESP2 and RESP3 decoder. It limits the memory that one message may take.
//!
//! The decoder keeps the elements that are complete, so it never reads a byte twice, however the
//! bytes arrive. An announced length or count is charged against the limit before any memory is
//! reserved.

use std::fmt;

use super::value::{ErrorReply, Value};

/// The limit for one message: its bytes, plus [`ELEMENT_COST`] for each element. The longest
/// legitimate reply lists a hundred waiters, in some 100 kB.
const MAX_MESSAGE: usize = 1 << 20;

/// What an element of an array costs in memory, however short it is on the wire.
const ELEMENT_COST: usize = 64;

/// How deep arrays may be nested. Replies to this library have at most three levels.
const MAX_DEPTH: usize = 8;

/// What a server sends on a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The reply to the oldest request.
    Reply(Value),
    /// A message that belongs to no request. Its first element is its kind, such as `message`.
    Push(Vec<Value>),
}

/// Why the client reads no further on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecodeError {
    TooLarge,
    Malformed,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TooLarge => "the server sent a reply of more than 1 MiB, larger than any that redsync asks for; is it a Redis server?",
            Self::Malformed => "the server sent something that is not a Redis reply",
        })
    }
}

impl std::error::Error for DecodeError {}

/// Turns bytes into messages.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    /// The arrays that still lack elements, the innermost last.
    open: Vec<OpenArray>,
    /// How much of [`MAX_MESSAGE`] the current message has used so far.
    cost: usize,
    /// How many bytes of an incomplete line have been searched for its end.
    searched: usize,
}

#[derive(Debug)]
struct OpenArray {
    kind: Kind,
    remaining: usize,
    values: Vec<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Array,
    Push,
    /// Metadata about the next element. It is ignored.
    Attribute,
}

enum Element {
    Whole(Value),
    /// The header of an array with this many elements.
    Head(Kind, usize),
}

impl Decoder {
    /// Decodes `bytes`, which follow those that earlier calls have consumed. Returns how many bytes
    /// this call consumed, and a message if one is complete.
    ///
    /// # Errors
    ///
    /// If a message is too large or malformed. The caller must then close the connection.
    pub(super) fn next(&mut self, bytes: &[u8]) -> Result<(usize, Option<Message>), DecodeError> {
        let mut used = 0;
        while let Some((element, length)) = self.element(&bytes[used..])? {
            used += length;
            self.searched = 0;

            let message = match element {
                Element::Whole(value) => self.add(value),
                Element::Head(kind, 0) => self.complete(kind, Vec::new()),
                Element::Head(kind, remaining) => {
                    if self.open.len() == MAX_DEPTH {
                        return Err(DecodeError::TooLarge);
                    }
                    self.open.push(OpenArray {
                        kind,
                        remaining,
                        values: Vec::with_capacity(remaining),
                    });
                    None
                }
            };

            if message.is_some() {
                self.cost = 0;
                return Ok((used, message));
            }
        }
        Ok((used, None))
    }

    /// Reads the element that `bytes` begin with, and its length. `None` if it is incomplete.
    fn element(&mut self, bytes: &[u8]) -> Result<Option<(Element, usize)>, DecodeError> {
        let Some(end) = self.line_end(bytes)? else {
            return Ok(None);
        };
        let Some((&kind, line)) = bytes[..end].split_first() else {
            return Err(DecodeError::Malformed);
        };
        let length = end + 2;

        let whole = |value| Ok(Some((Element::Whole(value), length)));
        match kind {
            b'+' | b',' | b'(' => whole(Value::Text(self.charge_text(line)?.to_vec())),
            b'-' => whole(error(self.charge_text(line)?)),
            b':' => whole(Value::Int(number(line)?)),
            b'#' => whole(Value::Int((line == b"t").into())),
            b'_' => whole(Value::Nil),
            b'$' | b'=' | b'!' => {
                let Some(size) = count(line)? else {
                    return whole(Value::Nil);
                };
                if self.cost + size > MAX_MESSAGE {
                    return Err(DecodeError::TooLarge);
                }

                let Some(text) = bytes[length..].get(..size + 2) else {
                    return Ok(None);
                };
                let Some(text) = text.strip_suffix(b"\r\n") else {
                    return Err(DecodeError::Malformed);
                };

                self.cost += size;
                let value = match kind {
                    b'!' => error(text),
                    // The first four bytes name the text's format.
                    b'=' => Value::Text(text.get(4..).unwrap_or_default().to_vec()),
                    _ => Value::Text(text.to_vec()),
                };
                Ok(Some((Element::Whole(value), length + size + 2)))
            }
            b'*' | b'~' | b'%' | b'|' | b'>' => {
                let Some(mut elements) = count(line)? else {
                    return whole(Value::Nil);
                };
                if matches!(kind, b'%' | b'|') {
                    elements = elements.saturating_mul(2);
                }

                // The header counts too, so that an endless series of empty attributes reaches the
                // limit.
                self.charge(elements.saturating_add(1).saturating_mul(ELEMENT_COST))?;

                let kind = match kind {
                    b'>' if self.open.is_empty() => Kind::Push,
                    b'>' => return Err(DecodeError::Malformed),
                    b'|' => Kind::Attribute,
                    _ => Kind::Array,
                };
                Ok(Some((Element::Head(kind, elements), length)))
            }
            _ => Err(DecodeError::Malformed),
        }
    }

    /// Returns where the line that `bytes` begin with ends, before its CR LF.
    fn line_end(&mut self, bytes: &[u8]) -> Result<Option<usize>, DecodeError> {
        let mut from = self.searched;
        while let Some(found) = bytes[from..].iter().position(|byte| *byte == b'\n') {
            let at = from + found;
            if at > 0 && bytes[at - 1] == b'\r' {
                return Ok(Some(at - 1));
            }
            from = at + 1;
        }

        self.searched = bytes.len();
        if self.cost + bytes.len() > MAX_MESSAGE {
            Err(DecodeError::TooLarge)
        } else {
            Ok(None)
        }
    }

    /// Adds an element to the innermost array. Returns the message that it completes.
    fn add(&mut self, mut value: Value) -> Option<Message> {
        loop {
            let Some(open) = self.open.last_mut() else {
                return Some(Message::Reply(value));
            };
            open.values.push(value);
            open.remaining -= 1;
            if open.remaining > 0 {
                return None;
            }

            let OpenArray { kind, values, .. } = self.open.pop()?;
            match kind {
                Kind::Array => value = Value::Array(values),
                Kind::Push | Kind::Attribute => return self.complete(kind, values),
            }
        }
    }

    fn complete(&mut self, kind: Kind, values: Vec<Value>) -> Option<Message> {
        match kind {
            Kind::Array => self.add(Value::Array(values)),
            Kind::Push => Some(Message::Push(values)),
            Kind::Attribute => None,
        }
    }

    /// Charges `cost` against the limit for the current message.
    fn charge(&mut self, cost: usize) -> Result<(), DecodeError> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > MAX_MESSAGE {
            Err(DecodeError::TooLarge)
        } else {
            Ok(())
        }
    }

    fn charge_text<'a>(&mut self, text: &'a [u8]) -> Result<&'a [u8], DecodeError> {
        self.charge(text.len()).map(|()| text)
    }
}

fn error(line: &[u8]) -> Value {
    Value::Error(ErrorReply::new(String::from_utf8_lossy(line)))
}

fn number(line: &[u8]) -> Result<i64, DecodeError> {
    // Most replies are one digit.
    if let [digit @ b'0'..=b'9'] = line {
        return Ok(i64::from(digit - b'0'));
    }
    std::str::from_utf8(line)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or(DecodeError::Malformed)
}

/// Reads a length or count. `None` for −1, which means nil.
fn count(line: &[u8]) -> Result<Option<usize>, DecodeError> {
    match number(line) {
        Ok(-1) => Ok(None),
        Ok(count) => usize::try_from(count)
            .map(Some)
            .map_err(|_| DecodeError::Malformed),
        // The number overflows an `i64`.
        Err(_) if !line.is_empty() && line.iter().all(u8::is_ascii_digit) => {
            Err(DecodeError::TooLarge)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(text: &str) -> Value {
        Value::Text(text.into())
    }

    /// Reads `bytes` in pieces of `size`, as a connection does.
    fn read(bytes: &[u8], size: usize) -> Result<Vec<Message>, DecodeError> {
        let (mut decoder, mut buffer, mut messages) = (Decoder::default(), Vec::new(), Vec::new());
        for piece in bytes.chunks(size) {
            buffer.extend_from_slice(piece);
            loop {
                let (used, message) = decoder.next(&buffer)?;
                buffer.drain(..used);
                match message {
                    Some(message) => messages.push(message),
                    None => break,
                }
            }
        }
        Ok(messages)
    }

    #[test]
    fn each_kind_of_reply_is_read_in_pieces_of_any_size() {
        let replies = [
            ("+OK\r\n", text("OK")),
            (
                "-ERR no, not\r\n",
                Value::Error(ErrorReply::new("ERR no, not")),
            ),
            (":-12\r\n", Value::Int(-12)),
            ("$5\r\na\r\nbc\r\n", text("a\r\nbc")),
            ("$0\r\n\r\n", text("")),
            ("$-1\r\n", Value::Nil),
            ("_\r\n", Value::Nil),
            (",1.5\r\n", text("1.5")),
            ("#t\r\n", Value::Int(1)),
            ("(123\r\n", text("123")),
            ("!3\r\nERR\r\n", Value::Error(ErrorReply::new("ERR"))),
            ("=5\r\ntxt:a\r\n", text("a")),
            ("*0\r\n", Value::Array(vec![])),
            ("*-1\r\n", Value::Nil),
            (
                "*4\r\n:1\r\n*2\r\n+a\r\n$1\r\nb\r\n_\r\n*0\r\n",
                Value::Array(vec![
                    Value::Int(1),
                    Value::Array(vec![text("a"), text("b")]),
                    Value::Nil,
                    Value::Array(vec![]),
                ]),
            ),
            (
                "%1\r\n+a\r\n*1\r\n:1\r\n",
                Value::Array(vec![text("a"), Value::Array(vec![Value::Int(1)])]),
            ),
            (
                "~2\r\n:1\r\n:2\r\n",
                Value::Array(vec![Value::Int(1), Value::Int(2)]),
            ),
            ("|1\r\n+ttl\r\n:3\r\n:7\r\n", Value::Int(7)),
            ("|0\r\n:7\r\n", Value::Int(7)),
            (
                "*2\r\n|1\r\n+ttl\r\n:3\r\n:7\r\n:8\r\n",
                Value::Array(vec![Value::Int(7), Value::Int(8)]),
            ),
        ];
        for size in [1, 2, 3, 7, 1000] {
            for (bytes, value) in &replies {
                let read = read(bytes.as_bytes(), size);
                assert_eq!(
                    read,
                    Ok(vec![Message::Reply(value.clone())]),
                    "{bytes:?} by {size}"
                );
            }
            let all: String = replies.iter().map(|(bytes, _)| *bytes).collect();
            assert_eq!(
                read(all.as_bytes(), size).unwrap().len(),
                replies.len(),
                "by {size}"
            );
        }
    }

    #[test]
    fn a_push_belongs_to_no_request() {
        let bytes = b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n:1\r\n";
        let push = Message::Push(vec![text("message"), text("c"), text("m")]);
        assert_eq!(
            read(bytes, 5),
            Ok(vec![push, Message::Reply(Value::Int(1))])
        );
        assert_eq!(read(b"*1\r\n>1\r\n+a\r\n", 99), Err(DecodeError::Malformed));
    }

    #[test]
    fn an_announced_length_counts_before_the_bytes_come() {
        for header in [
            "$2147483648\r\n",
            "*16385\r\n",
            "*9223372036854775807\r\n",
            "%99999999999999999999999\r\n",
            "|9223372036854775807\r\n",
        ] {
            assert_eq!(
                read(header.as_bytes(), 4),
                Err(DecodeError::TooLarge),
                "{header:?}"
            );
        }
        assert_eq!(read(b"$1048000\r\n", 4), Ok(vec![]));
        assert_eq!(read(b"%-5\r\n", 4), Err(DecodeError::Malformed));
    }

    #[test]
    fn endless_messages_are_ended() {
        assert!(read(&[b'+'; 2 << 20], 4096).is_err(), "an endless line");
        assert!(
            read(&b"+a\n".repeat(1 << 19), 4096).is_err(),
            "line feeds alone end no line"
        );
        assert!(
            read(&b"*1\r\n".repeat(MAX_DEPTH + 1), 4096).is_err(),
            "endless nesting"
        );
        assert!(read(&b"*1000\r\n".repeat(3), 4096).is_ok());
        let many = [b"*1000\r\n".as_slice(), &b"*1000\r\n".repeat(1000)].concat();
        assert!(read(&many, 4096).is_err());
        assert!(
            read(&b"|1\r\n+a\r\n+b\r\n".repeat(1 << 17), 4096).is_err(),
            "endless attributes"
        );
        assert!(
            read(&b"|0\r\n".repeat(1 << 17), 4096).is_err(),
            "endless empty attributes"
        );
    }

    #[test]
    fn many_replies_within_the_limit_are_within_the_limit() {
        let reply = [b"$100000\r\n".as_slice(), &[b'x'; 100_000], b"\r\n"].concat();
        assert_eq!(read(&reply.repeat(30), 4096).unwrap().len(), 30);
    }

    proptest! {
        #[test]
        fn all_sizes_of_pieces_give_the_same_messages(text in "[$*%|>=!~:+_0-3\r\n-]{0,60}", size in 1_usize..9) {
            let whole = read(text.as_bytes(), 1000);
            prop_assert_eq!(read(text.as_bytes(), size), whole);
        }

        #[test]
        fn no_bytes_make_it_panic(bytes: Vec<u8>, size in 1_usize..9) {
            let _ = read(&bytes, size);
        }
    }
}
