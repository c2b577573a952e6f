//! Detects a proxy that spreads keys over several servers, its *shards*.
//!
//! The marker key lives on one shard, and shows no restart or failover of the others. So a new connection
//! with the failover guard asks which server runs the scripts for the marker, and for some random keys.

use std::iter;

use crate::node::redis::client::Command;
use crate::node::redis::keys::MARKER;
use crate::node::redis::scripts::RUN_ID;
use crate::node::redis::servers::slots::has_moved;
use crate::node::redis::wire::Value;

/// What the replies to the [`questions`] show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shards {
    /// Nothing points to a second server.
    One,
    Several,
    /// A server behind the proxy is down, or has just been replaced.
    Unsettled,
}

/// The scripts to send, in this order. The first and the last have the marker for their key. The other keys
/// match the ACL pattern that the manual gives for it.
pub(crate) fn questions() -> impl Iterator<Item = Command> {
    // Long random parts, because some proxies hash similar keys to the same shard.
    let random = iter::repeat_with(|| MARKER.replace("marker", &format!("{:x}", rand::random::<u128>())));
    let keys = iter::once(MARKER.to_owned()).chain(random.take(KEYS)).chain([MARKER.to_owned()]);
    keys.map(|key| RUN_ID.by_source(&[[key.as_str(), "", ""]]))
}

impl Shards {
    pub(crate) fn shown_by(replies: &[Value]) -> Self {
        let [Value::Text(marked), others @ .., Value::Text(again)] = replies else { return Self::Unsettled };
        let is_failure = |reply: &&Value| !matches!(reply, Value::Text(_)) && !has_moved(reply);
        if marked != again {
            Self::Unsettled
        } else if others.iter().any(|reply| matches!(reply, Value::Text(run) if run != marked)) {
            Self::Several
        } else {
            // If all fail, the user may not use these keys.
            let failures = others.iter().filter(is_failure).count();
            if failures == 0 || failures == others.len() { Self::One } else { Self::Unsettled }
        }
    }
}

/// With two shards of equal weight, the chance that all of these keys are on the marker's is 2⁻³².
const KEYS: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::redis::wire::ErrorReply;

    /// A lower-case word is a run id, and any other an error.
    fn shown_by(replies: &str) -> Shards {
        let reply = |word: &str| match word == word.to_lowercase() {
            true => Value::Text(word.into()),
            false => Value::Error(ErrorReply::new(word)),
        };
        Shards::shown_by(&replies.split(' ').map(reply).collect::<Vec<_>>())
    }

    #[test]
    fn only_another_run_id_while_the_marker_s_server_stays_shows_shards() {
        assert_eq!(["a a b a", "a ERR b a"].map(shown_by), [Shards::Several; 2]);
        assert_eq!(["a a a a", "a NOPERM NOPERM a", "a MOVED a a"].map(shown_by), [Shards::One; 3]);
        assert_eq!(["a a b b", "a ERR a a", "BUSY a a a"].map(shown_by), [Shards::Unsettled; 3]);
    }
}
