//! Users and passwords that change while the program runs: from a file, or from a function of the
//! program. `auth` decides when to read them again.

use std::error::Error;
use std::fmt;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use crate::node::redis::connect::account::Account;
use crate::protocol::words::decoded;

/// A user and a password for a server: what the function of
/// [`Builder::credentials`](crate::Builder::credentials) returns.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

impl Credentials {
    /// This user with this password or access token. The user of a server that has only a password
    /// is `default`.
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

/// The program's function that returns the credentials for the node with a name.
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

    /// Calls the function. A panic in it counts as its error, because it must not cost a holder its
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
pub(crate) fn password_in(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(LARGEST_FILE + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > LARGEST_FILE {
        return Err(io::Error::other("it is larger than 64 KiB"));
    }
    password_of(&bytes).map_err(io::Error::other)
}

/// Strips what editors and shells add: a byte order mark, blanks and line ends. PowerShell writes
/// UTF-16.
fn password_of(bytes: &[u8]) -> Result<String, &'static str> {
    let text = match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => decoded(bytes),
        // A password may contain any character, so a zero byte proves nothing.
        _ => String::from_utf8(bytes.to_vec()).ok(),
    };
    match text
        .ok_or("it is no text")?
        .trim_start_matches('\u{feff}')
        .trim()
    {
        "" => Err("it is empty"),
        lines if lines.contains(['\r', '\n']) => {
            Err("it has several lines; write only the password into it")
        }
        password => Ok(password.to_owned()),
    }
}

/// Access tokens have a few thousand bytes.
const LARGEST_FILE: u64 = 64 << 10;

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
            assert_eq!(password_of(bytes).as_deref(), Ok("p w"), "{bytes:?}");
        }
        for bytes in [b"".as_slice(), b"\n", b"user\npassword\n", b"\xc3"] {
            assert!(password_of(bytes).is_err(), "{bytes:?}");
        }
    }
}
