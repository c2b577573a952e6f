//! Handles users and passwords that change while the program runs: from a file, or from a function
//! of the program. `auth` decides when to read them again.

use std::error::Error;
use std::fmt;
use std::fs::File;
use std::future::poll_fn;
use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use encoding_rs::UTF_8;

use super::account::Account;
use crate::protocol::words::{Message, UNKNOWN_ENCODING, is_blank};

/// A user and a password for a server: what the function of
/// [`Builder::credentials`](crate::Builder::credentials) returns.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

impl Credentials {
    /// Creates credentials from a user and a password or access token. The user of a server that
    /// has only a password is `default`.
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self {
            user: Some(user.into()),
            password: Some(password.into()),
        }
    }

    /// Returns the [`Account`] that redacts this password in messages.
    pub(crate) fn account(&self) -> Account {
        Account::new(self.user.as_deref(), self.password.as_deref(), None)
    }
}

/// Shows only the user.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}

/// The program's function that returns the credentials for a node, given the node's name.
#[derive(Clone)]
pub(crate) struct CredentialsFn(Arc<dyn Fn(String) -> Fetching + Send + Sync>);

type Fetching =
    Pin<Box<dyn Future<Output = Result<Credentials, Box<dyn Error + Send + Sync>>> + Send>>;

impl CredentialsFn {
    pub(crate) fn new<F>(function: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        Self(Arc::new(move |node| Box::pin(function(node))))
    }

    /// Calls the function. A panic counts as an error, because it must not make a holder lose its
    /// lock.
    pub(crate) async fn call(
        &self,
        node: &str,
    ) -> Result<Credentials, Box<dyn Error + Send + Sync>> {
        let mut fetching = pin!(async { (self.0)(node.to_owned()).await });
        poll_fn(|context| {
            catch_unwind(AssertUnwindSafe(|| fetching.as_mut().poll(context)))
                .unwrap_or_else(|_| Poll::Ready(Err("it panicked".into())))
        })
        .await
    }
}

impl fmt::Debug for CredentialsFn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialsFn")
    }
}

/// Reads the password in a file. This blocks.
pub(crate) fn read_password_file(path: &Path) -> Result<String, Message> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err("it is larger than 64 KiB".into());
    }

    parse_password(&bytes)
}

/// Strips what editors and shells add: a byte order mark, blanks and line ends. PowerShell writes
/// UTF-16.
fn parse_password(bytes: &[u8]) -> Result<String, Message> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') {
        return Err(Message::new(format!("it is {UNKNOWN_ENCODING}")).with_fix("save it as UTF-8"));
    }

    match text.trim_matches(is_blank) {
        "" => Err("it is empty".into()),
        lines if lines.contains(['\r', '\n']) => {
            Err(Message::new("it has several lines").with_fix("write only the password into it"))
        }
        password => Ok(password.to_owned()),
    }
}

/// Access tokens have a few thousand bytes.
const MAX_FILE_BYTES: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_read_as_editors_and_shells_save_it() {
        let saved: [&[u8]; 6] = [
            b"p w",
            b"p w\n",
            b" p w \r\n\r\n",
            b"\xef\xbb\xbfp w",
            b"\xff\xfep\0 \0w\0\r\0\n\0",
            b"\xfe\xff\0p\0 \0w",
        ];
        for bytes in saved {
            assert_eq!(parse_password(bytes).as_deref(), Ok("p w"), "{bytes:?}");
        }
        for bytes in [b"".as_slice(), b"\n", b"user\npassword\n", b"\xc3"] {
            assert!(parse_password(bytes).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn another_encoding_is_refused_with_the_cause() {
        for bytes in [b"Z\xfcrich".as_slice(), b"p\0w\0", b"\xff\xfe\0\0p\0\0\0"] {
            let error = parse_password(bytes).unwrap_err();
            assert!(error.cause().contains(UNKNOWN_ENCODING), "{bytes:?}");
        }
    }
}
