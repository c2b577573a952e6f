//! Keeps passwords out of messages. A server or a proxy may quote the password in an error reply,
//! so its text is searched for every encoding of the password before it is shown.

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::{Arc, OnceLock};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode_byte, utf8_percent_encode};

use crate::node::url::variables::{EXPAND, UNEXPANDED, has_variable, is_variable};
use crate::protocol::words::Message;

/// The user and the password of a URL.
#[derive(Clone, Default)]
pub(crate) struct Account {
    user: Option<String>,
    /// True if the program's own client has logged in, as any user.
    is_unknown: bool,
    /// The user of the first login, which the program's function may have chosen.
    logged_in: Arc<OnceLock<String>>,
    /// The password in every form that a server may quote: plain, percent-encoded, escaped.
    secrets: Vec<String>,
    /// The database of the URL.
    pub(crate) database: u32,
}

impl Account {
    /// Creates an account. `encoded` is the password as written in the URL.
    pub(crate) fn new(user: Option<&str>, password: Option<&str>, encoded: Option<&str>) -> Self {
        let mut secrets: Vec<String> = Vec::new();
        let forms = password
            .into_iter()
            .flat_map(quoted_forms)
            .chain(encoded.map(str::to_owned));
        for form in forms.filter(|form| !form.is_empty()) {
            if !secrets.contains(&form) {
                secrets.push(form);
            }
        }

        Self {
            user: user.map(str::to_owned),
            is_unknown: false,
            logged_in: Arc::default(),
            secrets,
            database: 0,
        }
    }

    /// Returns the account of a program's own client.
    pub(crate) fn unknown() -> Self {
        Self {
            is_unknown: true,
            ..Self::default()
        }
    }

    pub(crate) fn in_database(self, database: u32) -> Self {
        Self { database, ..self }
    }

    /// Records the user that has logged in.
    pub(crate) fn record_user(&self, user: Option<&str>) {
        if let Some(user) = user {
            _ = self.logged_in.set(user.to_owned());
        }
    }

    /// Returns the user's name on the server.
    pub(crate) fn user(&self) -> &str {
        self.logged_in
            .get()
            .or(self.user.as_ref())
            .map_or("default", String::as_str)
    }

    /// Returns the user for messages, as one word of `ACL SETUSER`.
    pub(crate) fn acl_user(&self) -> Cow<'_, str> {
        if self.is_unknown {
            return Cow::Borrowed("USER");
        }
        crate::node::redis::config::acl::quote_user(self.user())
    }

    /// Returns the user as the subject of a message.
    pub(crate) fn subject(&self) -> String {
        if self.is_unknown {
            return "the connection's user".to_owned();
        }
        format!("user {}", self.acl_user())
    }

    /// True if the user is not `default`. Such a user may lack permissions.
    pub(crate) fn names_a_user(&self) -> bool {
        self.user() != "default"
    }

    /// Returns what is probably wrong with a login that a server has refused, if the login shows
    /// it.
    pub(crate) fn mistake(&self) -> Option<Message> {
        let variable =
            |what| Message::new(format!("the {what} seems to be {UNEXPANDED}")).with_fix(EXPAND);
        match (self.user.as_deref(), self.secrets.first()) {
            (Some(user), _) if has_variable(user) => Some(variable("user")),
            (_, Some(password)) if is_variable(password) => Some(variable("password")),
            (Some(_), None) => Some(
                Message::new("the URL has a user but no password")
                    .with_fix("write redis://USER:PASSWORD@HOST"),
            ),
            _ => None,
        }
    }

    /// Returns `text` without the password, even if the server quotes only its beginning. If the
    /// password is so short that it could occur by chance, nothing of the text is left.
    pub(crate) fn redact<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.secrets.is_empty() {
            return Cow::Borrowed(text);
        }

        let mut redacted = String::new();
        let mut rest = text;
        while let Some(letter) = rest.chars().next() {
            let quoted = self
                .secrets
                .iter()
                .map(|secret| quoted_prefix_len(rest, secret))
                .max();
            match quoted {
                Some(length @ 1..) if length < MIN_REDACTED_LEN => return Cow::Borrowed(WITHHELD),
                Some(length @ 1..) => {
                    redacted.push_str(REDACTED);
                    rest = &rest[length..];
                }
                _ => {
                    redacted.push(letter);
                    rest = &rest[letter.len_utf8()..];
                }
            }
        }
        Cow::Owned(redacted)
    }
}

/// Returns how many bytes at the start of `text` quote `secret`, or a prefix that is too long to be
/// a coincidence.
fn quoted_prefix_len(text: &str, secret: &str) -> usize {
    let same = text
        .chars()
        .zip(secret.chars())
        .take_while(|(a, b)| a.eq_ignore_ascii_case(b));
    let length: usize = same.map(|(letter, _)| letter.len_utf8()).sum();

    if length == secret.len() || length >= MIN_PREFIX {
        length
    } else {
        0
    }
}

/// Returns the forms in which a server, or a program in between, may quote the password.
fn quoted_forms(password: &str) -> [String; 5] {
    /// All but the unreserved characters of RFC 3986.
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');

    let percent = utf8_percent_encode(password, RESERVED).to_string();
    let all_percent = password.bytes().map(percent_encode_byte).collect();

    let mut escaped = String::new();
    for byte in password.bytes() {
        // As Redis quotes arguments.
        match byte {
            b'\\' | b'"' => escaped.extend(['\\', char::from(byte)]),
            b'\n' => escaped.push_str("\\n"),
            b'\r' => escaped.push_str("\\r"),
            b'\t' => escaped.push_str("\\t"),
            0x07 => escaped.push_str("\\a"),
            0x08 => escaped.push_str("\\b"),
            0x20..=0x7e => escaped.push(char::from(byte)),
            _ => _ = write!(escaped, "\\x{byte:02x}"),
        }
    }

    [
        password.to_owned(),
        percent,
        all_percent,
        escaped,
        password.escape_debug().to_string(),
    ]
}

const REDACTED: &str = "***";
const WITHHELD: &str = "its message is hidden, because it may contain the password";

/// Passwords shorter than this occur in ordinary words.
const MIN_REDACTED_LEN: usize = 4;

/// A prefix of the password counts as a quote if it has at least this many bytes.
const MIN_PREFIX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_blanked_in_every_form() {
        let account = Account::new(None, Some("hunter2/é\"x"), Some("hunter2%2f%C3%A9%22x"));
        for quoted in [
            "hunter2/é\"x",
            "hunter2%2f%C3%A9%22x",
            "HUNTER2%2F%c3%a9%22X",
            "hunter2/\\xc3\\xa9\\\"x",
            "hunter2/é\\\"x",
            "%68%75%6E%74%65%72%32%2F%C3%A9%22%78",
            "hunter2/é",
        ] {
            let said = format!("WRONGPASS '{quoted}' is not it");
            assert_eq!(
                account.redact(&said),
                "WRONGPASS '***' is not it",
                "{quoted}"
            );
        }
        assert_eq!(account.redact("hunter is a word"), "hunter is a word");
    }

    #[test]
    fn the_quoted_beginning_of_a_long_password_is_blanked() {
        let password = "0123456789".repeat(20);
        let account = Account::new(None, Some(&password), None);
        assert_eq!(
            account.redact(&format!("ERR '{}' 'b'", &password[..128])),
            "ERR '***' 'b'"
        );
    }

    #[test]
    fn text_that_contains_a_short_password_is_withheld() {
        let account = Account::new(None, Some("ab"), None);
        assert_eq!(account.redact("ERR what is 'ab'?"), WITHHELD);
        assert_eq!(account.redact("ERR cdef"), "ERR cdef");
    }
}
