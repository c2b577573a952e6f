//! Defines the outcome of a request. A [`Value`] is a decoded reply, which may be an error reply. A
//! [`RequestError`] says why there is no reply, and whether the server may have received the
//! request.

use std::io;
use std::sync::Arc;

use super::decode::DecodeError;

/// A value in a reply.
///
/// RESP3 has more types than RESP2. Here, they are what RESP2 would send: a map is an array with
/// each key before its value, a boolean is 0 or 1, and other numbers and texts are text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Nil,
    Int(i64),
    Text(Vec<u8>),
    Array(Vec<Self>),
    Error(ErrorReply),
}

/// The code of an error that the client generates itself: it does not send a command without a key
/// to a proxy that would close the connection at it.
pub(crate) const KEYLESS: &str = "KEYLESS";

/// An error reply: a code in one word, and details for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ErrorReply(String);

impl ErrorReply {
    pub(crate) fn new(line: impl Into<String>) -> Self {
        Self(line.into())
    }

    pub(crate) fn code(&self) -> &str {
        self.0.split_once(' ').map_or(&self.0, |(code, _)| code)
    }

    /// Returns the text after the code. Empty if there is only a code.
    pub(crate) fn details(&self) -> &str {
        self.0
            .split_once(' ')
            .map_or_default(|(_, details)| details)
    }
}

/// Why a request has no reply.
#[derive(Clone, Debug)]
pub(crate) struct RequestError {
    /// False if the server certainly never got the whole request.
    pub(crate) is_sent: bool,
    pub(crate) cause: Arc<io::Error>,
}

impl RequestError {
    /// True if the client closed the connection because a reply exceeded the decoder's limit.
    pub(crate) fn is_reply_too_large(&self) -> bool {
        self.cause.get_ref().and_then(|cause| cause.downcast_ref()) == Some(&DecodeError::TooLarge)
    }
}
