//! Detects a proxy that spreads keys over several servers, its *shards*.
//!
//! The marker key lives on one shard, and shows no restart or failover of the others. So a new
//! connection with the failover guard asks which server runs the scripts for the marker, and for
//! some random keys.

use std::iter;

use super::client::Command;
use super::keys::MARKER;
use super::scripts::RUN_ID;
use super::slots::has_moved;
use crate::node::redis::config::account::Account;
use crate::node::redis::wire::Value;

/// What the replies to the [`probe_commands`] show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shards {
    /// Nothing points to a second server.
    One,
    Several,
    /// A server behind the proxy is down, or has just been replaced.
    Unsettled,
}

/// Returns the scripts to send, in order. The first and the last use the marker as their key.
///
/// For a named ACL user, all keys have the prefix that the manual's ACL pattern allows, because
/// each refused key adds an entry to the ACL log. For the `default` user, half of the random keys
/// omit the prefix, because a proxy might treat it as a hash tag and send them all to one shard.
pub(crate) fn probe_commands(account: &Account) -> impl Iterator<Item = Command> {
    let is_named = account.acl_user() != "default";
    let random = (0..KEYS).map(move |number| {
        // Long, because some proxies hash similar keys to the same shard.
        let word = format!("{:x}", rand::random::<u128>());
        if is_named || number % 2 == 0 {
            MARKER.replace("marker", &word)
        } else {
            word
        }
    });

    let keys = iter::once(MARKER.to_owned())
        .chain(random)
        .chain([MARKER.to_owned()]);
    keys.map(|key| RUN_ID.by_source(&[[key.as_str(), "", ""]]))
}

impl Shards {
    pub(crate) fn from_replies(replies: &[Value]) -> Self {
        let [marked, others @ .., again] = replies else {
            return Self::Unsettled;
        };

        let others: Vec<_> = others.iter().filter(|reply| !is_key_error(reply)).collect();
        let run_ids: Vec<_> = others
            .iter()
            .filter_map(|reply| parse_run_id(reply))
            .collect();

        match parse_run_id(marked) {
            None if is_key_error(marked) => Self::One,
            run_id if run_id.is_none() || run_id != parse_run_id(again) => Self::Unsettled,
            run_id if run_ids.iter().any(|other| Some(*other) != run_id) => Self::Several,
            // If all of them fail, the server refuses such keys with an error of its own.
            _ if run_ids.is_empty() || run_ids.len() == others.len() => Self::One,
            _ => Self::Unsettled,
        }
    }
}

/// Returns the reply that says why the shards are [unsettled](Shards::Unsettled), if one does.
pub(crate) fn first_failure(replies: Vec<Value>) -> Option<Value> {
    replies
        .into_iter()
        .find(|reply| matches!(reply, Value::Error(_)) && !is_key_error(reply))
}

fn parse_run_id(reply: &Value) -> Option<&[u8]> {
    let Value::Text(run_id) = reply else {
        return None;
    };
    Some(run_id)
}

/// Returns true if the user may not use the key, or if a cluster member does not serve it.
fn is_key_error(reply: &Value) -> bool {
    has_moved(reply)
        || matches!(reply, Value::Error(error) if ["NOPERM", "CLUSTERDOWN"].contains(&error.code()))
}

/// With two shards of equal weight, the chance that all of these keys are on the marker's is 2⁻³².
const KEYS: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::redis::wire::ErrorReply;

    /// A lower-case word is a run id, and any other an error.
    fn replies(words: &str) -> Vec<Value> {
        let reply = |word: &str| {
            if word == word.to_lowercase() {
                Value::Text(word.into())
            } else {
                Value::Error(ErrorReply::new(word))
            }
        };
        words.split(' ').map(reply).collect()
    }

    fn from_replies(words: &str) -> Shards {
        Shards::from_replies(&replies(words))
    }

    #[test]
    fn a_shard_that_is_down_is_not_reported_as_a_missing_right() {
        let failure = first_failure(replies("a NOPERM MOVED LOADING a"));
        assert!(
            matches!(&failure, Some(Value::Error(error)) if error.code() == "LOADING"),
            "{failure:?}"
        );
        assert!(first_failure(replies("a NOPERM b b")).is_none());
    }

    #[test]
    fn only_another_run_id_while_the_marker_s_server_stays_shows_shards() {
        assert_eq!(
            ["a a b a", "a ERR b a"].map(from_replies),
            [Shards::Several; 2]
        );
        assert_eq!(
            [
                "a a a a",
                "a NOPERM a a",
                "a ERR ERR a",
                "MOVED a MOVED MOVED"
            ]
            .map(from_replies),
            [Shards::One; 4]
        );
        assert_eq!(
            ["a a b b", "a ERR a a", "BUSY a a a"].map(from_replies),
            [Shards::Unsettled; 3]
        );
    }
}
