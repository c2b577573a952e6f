//! Detects a deadlock with the locks that enclosing `run` commands hold.
//!
//! Such a holder waits for its command, so the command must not wait for the same lock. Each `run`
//! therefore adds its lock and token to an environment variable. A process may outlive the lock and
//! keep the variable, so redsync checks on the nodes that the token still holds the lock.

use std::env;

use redsync::{LockName, Token};
use redsync_proto::words::quoted;
use serde_json::{Value, json};

use crate::exit::Exit;
use crate::report::Failure;
use crate::store::nodes::Client;

/// The innermost lock.
pub(crate) const NAME: &str = "REDSYNC_NAME";
pub(crate) const TOKEN: &str = "REDSYNC_TOKEN";

/// All enclosing locks, outermost first, as a JSON array of pairs: `[["nightly","<token>"],…]`.
pub(crate) const HELD: &str = "REDSYNC_HELD";

/// The enclosing locks: names and tokens, outermost first.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Enclosing(Vec<(String, String)>);

impl Enclosing {
    pub(crate) fn from_environment() -> Self {
        let held = env::var(HELD).map_or_default(|held| Self::parse(&held));
        let innermost = env::var(NAME).ok().zip(env::var(TOKEN).ok());
        held.with(innermost)
    }

    /// Parses the value of [`HELD`]. Ignores entries that redsync did not write. At worst, a
    /// deadlock goes undetected.
    fn parse(text: &str) -> Self {
        let pairs: Vec<Value> = serde_json::from_str(text).unwrap_or_default();
        let pair = |pair: &Value| {
            let text = |index: usize| pair.get(index).and_then(Value::as_str).map(str::to_owned);
            text(0).zip(text(1))
        };
        Self(pairs.iter().filter_map(pair).collect())
    }

    fn with(mut self, pair: Option<(String, String)>) -> Self {
        if let Some(pair) = pair.filter(|pair| !self.0.contains(pair)) {
            self.0.push(pair);
        }
        self
    }

    /// Returns the variable's value for a command that runs under `locks` too.
    pub(crate) fn and<'a>(
        self,
        locks: impl IntoIterator<Item = (&'a LockName, &'a Token)>,
    ) -> String {
        let pair = |(name, token): (&LockName, &Token)| {
            Some((name.as_str().to_owned(), token.as_str().to_owned()))
        };
        let pairs = locks.into_iter().map(pair).fold(self, Self::with).0;

        // Keeps as many of the innermost locks as fit.
        let mut length = 0;
        let fits = |pair: &&(String, String)| {
            length += json!(pair).to_string().len() + 1;
            length < MAX_BYTES
        };
        let first = pairs.len() - pairs.iter().rev().take_while(fits).count();
        json!(pairs[first..]).to_string()
    }

    /// Returns true if an enclosing `run` holds the lock `name` with `token`. For a shared lock,
    /// the nodes show [`Token::READERS`] instead of a reader's own token.
    fn holds(&self, name: &str, token: &str) -> bool {
        let is_reader = |own: &str| Token::from_text(own).is_ok_and(|own| own.is_shared());
        let is_own = |own: &str| own == token || token == Token::READERS && is_reader(own);
        self.0.iter().any(|(n, t)| n == name && is_own(t))
    }

    /// Returns true if the nodes confirm that an enclosing `run` holds the lock `name`.
    async fn still_holds(&self, client: &Client, name: &str) -> bool {
        if !self.0.iter().any(|(held, _)| held == name) {
            return false;
        }

        // Without a quorum, the attempt to lock reports the error.
        let Ok(inspection) = client.redsync.inspect(name).await else {
            return false;
        };
        let holder = inspection.holder();
        holder.is_some_and(|holder| self.holds(name, holder.token()))
    }
}

/// Fails if an enclosing `run` holds the lock on these nodes.
pub(crate) async fn refuse_deadlock(client: &Client, name: &str) -> Result<(), Failure> {
    let enclosing = Enclosing::from_environment();
    if enclosing.still_holds(client, name).await {
        let message = format!(
            "lock {} is held by an enclosing `redsync run`: waiting for it would deadlock (see REDSYNC_HELD in `man redsync`)",
            quoted(name)
        );
        return Err(Failure::new(Exit::Usage, "would_deadlock", message));
    }
    Ok(())
}

/// Fails if enclosing `run` commands hold so many slots of a semaphore that `permits` can never be
/// free.
pub(crate) async fn refuse_full(
    client: &Client,
    name: &str,
    (slots, permits): (u32, u32),
) -> Result<(), Failure> {
    let enclosing = Enclosing::from_environment();
    let Ok(name) = LockName::new(name) else {
        return Ok(());
    };

    let mut held = 0;
    for slot in (0..slots).filter_map(|slot| name.slot(slot).ok()) {
        if enclosing.still_holds(client, slot.as_str()).await {
            held += 1;
        }
    }

    if held > 0 && permits > slots.saturating_sub(held) {
        let message = format!(
            "enclosing `redsync run` commands hold {held} of the {slots} slots of {name:?}: waiting would deadlock"
        );
        return Err(Failure::new(Exit::Usage, "would_deadlock", message));
    }
    Ok(())
}

/// The longest value of the variable, because the kernel limits it to 128 KiB. Deeper nesting drops
/// the outermost locks.
const MAX_BYTES: usize = 100_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn enclosing(pairs: &[(&str, &str)]) -> Enclosing {
        Enclosing(
            pairs
                .iter()
                .map(|(name, token)| ((*name).to_owned(), (*token).to_owned()))
                .collect(),
        )
    }

    #[test]
    fn the_variable_preserves_names_with_any_text() {
        let name = LockName::new("a,b=\"c\"]\n[\u{1f512}").unwrap();
        let token = Token::from_text("t@web-1:7").unwrap();
        let written = enclosing(&[("outer", "o")]).and([(&name, &token)]);
        assert_eq!(
            Enclosing::parse(&written),
            enclosing(&[("outer", "o"), (name.as_str(), "t@web-1:7")])
        );
    }

    #[test]
    fn the_parser_ignores_entries_that_redsync_did_not_write() {
        for text in ["", "[", "{}", "[1]", "[[\"a\"]]", "[[\"a\",1]]"] {
            assert_eq!(Enclosing::parse(text), Enclosing::default(), "{text}");
        }
    }

    #[test]
    fn the_deepest_nesting_fits_into_one_variable() {
        // JSON writes six bytes for each of these.
        let name = LockName::new("\u{1}".repeat(1024)).unwrap();
        let mut written = "[]".to_owned();
        for number in 0..100 {
            let token = Token::from_text(number.to_string()).unwrap();
            written = Enclosing::parse(&written).and([(&name, &token)]);
        }
        assert!(written.len() < 120_000, "{}", written.len());
        assert!(Enclosing::parse(&written).holds(name.as_str(), "99"));
    }
}
