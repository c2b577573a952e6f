//! The part of RESP2 that the control channel needs, and whole frames of RESP2 and RESP3 for a
//! front.

use std::fmt;
use std::io::{self, BufRead, Read};

/// A server's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The null bulk string or null array: no such key.
    Nil,
    /// An integer.
    Int(i64),
    /// A bulk string; bytes that are not UTF-8 are replaced.
    Text(String),
    /// A simple string, such as `OK`.
    Status(String),
    /// An array of replies.
    Array(Vec<Reply>),
    /// An error with its code, such as `WRONGTYPE Operation against …`.
    Error(String),
}

impl Reply {
    /// The text of a bulk string or a status.
    ///
    /// # Panics
    ///
    /// If the reply is of another kind.
    #[track_caller]
    pub fn text(&self) -> &str {
        match self {
            Self::Text(text) | Self::Status(text) => text,
            other => panic!("expected a text, the server answered {other:?}"),
        }
    }

    /// The number of an integer reply.
    ///
    /// # Panics
    ///
    /// If the reply is of another kind.
    #[track_caller]
    pub fn int(&self) -> i64 {
        match self {
            Self::Int(number) => *number,
            other => panic!("expected an integer, the server answered {other:?}"),
        }
    }

    /// The elements of an array.
    ///
    /// # Panics
    ///
    /// If the reply is of another kind.
    #[track_caller]
    pub fn array(&self) -> &[Reply] {
        match self {
            Self::Array(elements) => elements,
            other => panic!("expected an array, the server answered {other:?}"),
        }
    }

    /// The message of an error; `None` for every other reply.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Error(message) => Some(message),
            _ => None,
        }
    }

    /// True for the null reply.
    pub fn is_nil(&self) -> bool {
        matches!(self, Self::Nil)
    }

    /// Reads one reply.
    pub(crate) fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let line = read_line(input)?;
        let Some((kind, rest)) = line.split_at_checked(1) else {
            return Err(malformed(&line));
        };
        let number = || rest.parse::<i64>().map_err(|_| malformed(&line));
        match kind {
            "+" => Ok(Self::Status(rest.to_owned())),
            "-" => Ok(Self::Error(rest.to_owned())),
            ":" => Ok(Self::Int(number()?)),
            "$" | "*" => match (kind, usize::try_from(number()?)) {
                (_, Err(_)) => Ok(Self::Nil), // A length of -1.
                ("$", Ok(length)) => Ok(Self::Text(
                    String::from_utf8_lossy(&read_bytes(input, length)?).into_owned(),
                )),
                (_, Ok(length)) => Ok(Self::Array(
                    (0..length)
                        .map(|_| Self::read(input))
                        .collect::<Result<_, _>>()?,
                )),
            },
            _ => Err(malformed(&line)),
        }
    }
}

/// In the format of `redis-cli`, but on one line.
impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("(nil)"),
            Self::Int(number) => write!(f, "(integer) {number}"),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Status(status) => f.write_str(status),
            Self::Error(message) => write!(f, "(error) {message}"),
            Self::Array(elements) => {
                f.write_str("[")?;
                for (index, element) in elements.iter().enumerate() {
                    let separator = if index == 0 { "" } else { ", " };
                    write!(f, "{separator}{element}")?;
                }
                f.write_str("]")
            }
        }
    }
}

/// One reply or push of RESP2 or RESP3, as it was sent.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) bytes: Vec<u8>,
    /// The text of a string, an error or a number.
    pub(crate) text: Vec<u8>,
    /// The elements of an array, a map, a set or a push.
    pub(crate) elements: Vec<Frame>,
}

impl Frame {
    /// A frame of one line, such as `-ERR no` or `:0`.
    pub(crate) fn line(line: &str) -> Self {
        let text = line.bytes().skip(1).collect();
        Self {
            bytes: format!("{line}\r\n").into_bytes(),
            text,
            elements: Vec::new(),
        }
    }

    pub(crate) fn bulk(text: &[u8]) -> Self {
        let bytes = [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat();
        Self {
            bytes,
            text: text.to_vec(),
            elements: Vec::new(),
        }
    }

    pub(crate) fn array(elements: Vec<Self>) -> Self {
        let mut frame = Self::line(&format!("*{}", elements.len()));
        frame
            .bytes
            .extend(elements.iter().flat_map(|element| &element.bytes));
        Self { elements, ..frame }
    }

    pub(crate) fn read(input: &mut impl BufRead) -> io::Result<Self> {
        let mut frame = Self::line(&read_line(input)?);
        let length = String::from_utf8_lossy(&frame.text).parse::<usize>();
        match (frame.bytes[0], length) {
            (kind @ (b'$' | b'=' | b'!'), Ok(length)) => {
                frame.text = read_bytes(input, length)?;
                frame.bytes.extend(frame.text.iter().chain(b"\r\n"));
                if kind == b'=' {
                    frame.text.drain(.."txt:".len());
                }
            }
            (kind @ (b'*' | b'~' | b'>' | b'%'), Ok(length)) => {
                for _ in 0..if kind == b'%' { 2 * length } else { length } {
                    let element = Self::read(input)?;
                    frame.bytes.extend(&element.bytes);
                    frame.elements.push(element);
                }
            }
            _ => {}
        }
        Ok(frame)
    }

    pub(crate) fn is_error(&self) -> bool {
        matches!(self.bytes[0], b'-' | b'!')
    }
}

/// Encodes a command as an array of bulk strings.
pub(crate) fn encode(command: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut wire = format!("*{}\r\n", command.len()).into_bytes();
    for argument in command.iter().map(AsRef::as_ref) {
        wire.extend(format!("${}\r\n", argument.len()).bytes());
        wire.extend(argument);
        wire.extend(b"\r\n");
    }
    wire
}

/// Reads a command, which is an array of bulk strings.
pub(crate) fn read_command(input: &mut impl BufRead) -> io::Result<Vec<Vec<u8>>> {
    let arguments = read_length(input, "*")?;
    (0..arguments)
        .map(|_| {
            let length = read_length(input, "$")?;
            read_bytes(input, length)
        })
        .collect()
}

fn read_length(input: &mut impl BufRead, kind: &str) -> io::Result<usize> {
    let line = read_line(input)?;
    line.strip_prefix(kind)
        .and_then(|length| length.parse().ok())
        .ok_or_else(|| malformed(&line))
}

/// Reads the bytes of a bulk string, and the end of its line.
fn read_bytes(input: &mut impl BufRead, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length + 2];
    input.read_exact(&mut bytes)?;
    bytes.truncate(length);
    Ok(bytes)
}

fn read_line(input: &mut impl BufRead) -> io::Result<String> {
    let mut bytes = Vec::new();
    input
        .by_ref()
        .take(LONGEST_LINE)
        .read_until(b'\n', &mut bytes)?;
    if !bytes.ends_with(b"\r\n") {
        return Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the server closed the connection",
        ));
    }
    bytes.truncate(bytes.len() - 2);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn malformed(line: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not RESP2: {line:?}"))
}

/// The longest line. An error may contain a script's message.
const LONGEST_LINE: u64 = 1 << 20;
