//! Defines a message for a person. It keeps its cause and its fix apart, so that the `redsync`
//! command can give the fix a line of its own.

use alloc::string::String;
use core::fmt;

/// What is wrong, and what to do about it if that is known.
///
/// [`Display`](fmt::Display) joins the two with a semicolon. Text that is appended goes to the fix
/// if there is one, so both forms have their words in the same order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    cause: String,
    fix: Option<String>,
}

impl Message {
    /// Creates a message without a fix.
    #[inline(never)]
    pub fn new(cause: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            fix: None,
        }
    }

    /// Adds what to do, after any earlier fix.
    #[must_use]
    pub fn with_fix(mut self, fix: impl AsRef<str>) -> Self {
        self.push_fix(fix.as_ref());
        self
    }

    /// Puts `context` before the cause.
    #[must_use]
    pub fn preceded_by(mut self, context: impl AsRef<str>) -> Self {
        self.cause.insert_str(0, context.as_ref());
        self
    }

    /// Appends the cause and the fix of `more`.
    #[must_use]
    pub fn followed_by(mut self, more: impl Into<Self>) -> Self {
        self.append(&more.into());
        self
    }

    /// Does what [`with_fix`](Self::with_fix) does, in place.
    pub fn push_fix(&mut self, fix: &str) {
        match &mut self.fix {
            Some(earlier) => earlier.extend([SEPARATOR, fix]),
            None => self.fix = Some(fix.into()),
        }
    }

    /// Does what [`followed_by`](Self::followed_by) does, in place.
    pub fn append(&mut self, more: &Self) {
        self.last_part().push_str(&more.cause);
        if let Some(fix) = &more.fix {
            self.push_fix(fix);
        }
    }

    /// Returns the message after [`clean`](super::clean): its two parts together have at most
    /// `most` characters.
    #[must_use]
    pub fn cleaned(&self, most: usize) -> Self {
        let cause = super::clean(&self.cause, most);
        let left = most.checked_sub(cause.chars().count() + SEPARATOR.len());
        let fix = self.fix().zip(left);
        Self {
            cause,
            fix: fix.map(|(fix, left)| super::clean(fix, left)),
        }
    }

    /// Returns what is wrong.
    pub fn cause(&self) -> &str {
        &self.cause
    }

    /// Returns what to do.
    pub fn fix(&self) -> Option<&str> {
        self.fix.as_deref()
    }

    fn last_part(&mut self) -> &mut String {
        self.fix.as_mut().unwrap_or(&mut self.cause)
    }
}

impl From<&str> for Message {
    fn from(cause: &str) -> Self {
        Self::new(cause)
    }
}

impl From<String> for Message {
    fn from(cause: String) -> Self {
        Self::new(cause)
    }
}

impl fmt::Write for Message {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.last_part().push_str(text);
        Ok(())
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        match &self.fix {
            Some(fix) => write!(f, "{SEPARATOR}{fix}"),
            None => Ok(()),
        }
    }
}

impl core::error::Error for Message {}

const SEPARATOR: &str = "; ";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_word_in_a_cause_makes_it_a_fix() {
        let message = Message::new("lock a; use b is taken").followed_by(" (waited 1 s)");
        assert_eq!(message.cause(), "lock a; use b is taken (waited 1 s)");
        assert_eq!(message.fix(), None);
    }

    #[test]
    fn the_fix_begins_at_the_first_advice_and_keeps_the_order() {
        let second = Message::new("; b: down").with_fix("start it");
        let message = Message::new("full").with_fix("keep less");
        let message = message.preceded_by("a: ").followed_by(second);

        assert_eq!(message.cause(), "a: full");
        assert_eq!(message.fix(), Some("keep less; b: down; start it"));
        assert_eq!(message.to_string(), "a: full; keep less; b: down; start it");
    }

    #[test]
    fn both_parts_are_cleaned_and_share_the_limit() {
        let message = Message::new("a\n").with_fix("b\ncdef");
        assert_eq!(message.cleaned(100).to_string(), r"a\n; b\ncdef");
        assert_eq!(message.cleaned(9).to_string(), r"a\n; b\nc…");
        assert_eq!(message.cleaned(2).to_string(), "a…");
    }
}
