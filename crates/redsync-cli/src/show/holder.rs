//! Describes the holder of a lock, as text and as JSON. The text comes in a long form for `status`,
//! and in short forms for tables and messages.

use std::time::Duration;

use redsync::inspect::{Holder, TimeLeft};
use redsync::{Builder, Token};
use redsync_proto::ScheduledTime;
use redsync_proto::words::{in_words, quoted};
use serde_json::{Value, json};

use crate::report::millis;
use crate::show::time::{ago, now_in_millis, utc};

/// Describes the holder in full: `held by web-1:20, renewing (free in 5.3 s unless renewed),
/// requested 3 min 2 s ago (2026-07-29T08:02:43Z)`.
pub(crate) fn describe(holder: &Holder) -> String {
    let who = who(holder);
    let mut text = match (holder.time_left(), holder.renews()) {
        (TimeLeft::For(left), Some(true)) => {
            format!(
                "held by {who}, renewing (free in {} unless renewed){}",
                in_words(left),
                or_minimum_hold(left)
            )
        }
        (TimeLeft::For(left), _) if holder.token() == Token::READERS => {
            format!(
                "held by {who} (free in {} unless one of them renews)",
                in_words(left)
            )
        }
        (TimeLeft::For(left), _) => format!("held by {who} for another {}", in_words(left)),
        (TimeLeft::Forever, _) => {
            format!("held by {who} forever: its key has no expiry, so redsync did not create it")
        }
        (TimeLeft::Unknown, _) => format!("held by {who}, for an unknown time"),
    };

    if holder.renews() == Some(false) {
        text.push_str(", not renewed automatically");
    }
    if let Some(since) = holder.since() {
        text.push_str(&format!(", requested {}", ago(since, now_in_millis())));
    }
    text
}

/// Lists the readers: `2 readers: web-1:20 "report", web-3:7`.
pub(crate) fn describe_readers(readers: &[Holder]) -> String {
    list("reader", readers.len() as u64, readers.iter().map(who))
}

/// Lists the first `names` of `total` clients: `12 readers: web-1:20, … and 2 more`.
pub(super) fn list(noun: &str, total: u64, names: impl Iterator<Item = String>) -> String {
    let names: Vec<String> = names.take(MAX_NAMED).collect();
    let more = match total.saturating_sub(names.len() as u64) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };

    let ending = if total == 1 { "" } else { "s" };
    format!("{total} {noun}{ending}: {}{more}", names.join(", "))
}

/// How many clients a message names.
const MAX_NAMED: usize = 10;

/// Returns one reader as JSON. The members are those of a lock's holder.
pub(crate) fn reader_to_json(reader: &Holder) -> Value {
    let mut object = json!({});
    add_json_fields(&mut object, Some(reader));

    object["token"] = object["holder"].take();
    if let Some(members) = object.as_object_mut() {
        members.remove("holder");
    }
    object
}

/// Describes the holder for a short line: `held by web-1:20, renewing (5.3 s left)`.
pub(crate) fn describe_briefly(holder: &Holder) -> String {
    format!("held by {}, {}", who(holder), describe_time_left(holder))
}

/// Names the holder: `web-1:20`, or `web-1:20 "nightly backup"` if it has a payload.
pub(crate) fn who(holder: &Holder) -> String {
    // The payload of a run record is not for people.
    let is_run_record = |payload: &str| {
        ScheduledTime::in_payload(payload).is_some_and(|time| time.payload() == payload)
    };
    match holder.payload().filter(|payload| !is_run_record(payload)) {
        Some(payload) => format!("{holder} {}", quoted(payload)),
        None => holder.to_string(),
    }
}

/// Says when the holder requested its lease, after a blank. Empty if its token does not show that.
pub(crate) fn when(holder: &Holder) -> String {
    let since = holder.since();
    since.map_or_default(|since| format!(" {}", ago(since, now_in_millis())))
}

/// Describes the lease's remaining time. That applies to a renewing holder too, which may be dead.
pub(crate) fn describe_time_left(holder: &Holder) -> String {
    match (holder.time_left(), holder.renews()) {
        (TimeLeft::For(left), Some(true)) => format!(
            "renewing ({} left){}",
            in_words(left),
            or_minimum_hold(left)
        ),
        (TimeLeft::For(left), _) if holder.token() == Token::READERS => {
            format!("free in {} unless renewed", in_words(left))
        }
        (TimeLeft::For(left), _) => format!("{} left", in_words(left)),
        (TimeLeft::Forever, _) => "never expires".to_owned(),
        (TimeLeft::Unknown, _) => "time left unknown".to_owned(),
    }
}

/// Returns the other explanation for a lease that has more time `left` than usual. A token still says
/// that its holder renews after that has ended, and has left the key for `--at-least`.
fn or_minimum_hold(left: Duration) -> &'static str {
    if left > Builder::DEFAULT_MAX_EXPIRY {
        " or in a minimum hold"
    } else {
        ""
    }
}

/// Adds the holder's members to a lock's JSON object, or nulls without a holder.
///
/// `expires` is false for a key without an expiry, and null if that is unknown. `time_left_ms` is
/// null in both cases. `since_ms`, in milliseconds since 1970, and `since` are when the holder
/// requested the lock, by its own clock. `renews` is whether it renews its lease. These three are
/// null for holders that use other libraries.
pub(crate) fn add_json_fields(object: &mut Value, holder: Option<&Holder>) {
    let left = holder.map(Holder::time_left);
    let since = holder.and_then(Holder::since);

    object["holder"] = json!(holder.map(Holder::token));
    object["owner"] = json!(holder.and_then(Holder::owner));
    object["payload"] = json!(holder.and_then(Holder::payload));
    object["time_left_ms"] = match left {
        Some(TimeLeft::For(left)) => millis(left),
        _ => Value::Null,
    };
    object["expires"] = match left {
        Some(TimeLeft::For(_)) => json!(true),
        Some(TimeLeft::Forever) => json!(false),
        _ => Value::Null,
    };
    object["since_ms"] = json!(since);
    object["since"] = json!(since.map(utc));
    object["renews"] = json!(holder.and_then(Holder::renews));
}

#[cfg(test)]
mod tests {

    use redsync::node::OwnerLabel;

    use super::*;

    fn holder(renews: Option<bool>, left: TimeLeft) -> Holder {
        let owner = OwnerLabel::new("web-1:20").unwrap();
        let token = match renews {
            Some(renews) => redsync::node::drawn_token(&owner, now_in_millis() - 182_000, renews),
            None => redsync::node::random_token(&owner),
        };
        Holder::new(token.as_str(), left)
    }

    #[test]
    fn the_text_distinguishes_a_renewed_lock_from_one_that_ends() {
        let left = TimeLeft::For(Duration::from_millis(7_300));
        let renewed = describe(&holder(Some(true), left));
        assert!(
            renewed.starts_with(
                "held by web-1:20, renewing (free in 7.3 s unless renewed), requested 3 min "
            ),
            "{renewed}"
        );
        let not_renewed = describe(&holder(Some(false), left));
        let begin =
            "held by web-1:20 for another 7.3 s, not renewed automatically, requested 3 min ";
        assert!(not_renewed.starts_with(begin), "{not_renewed}");
        assert_eq!(
            describe(&holder(None, left)),
            "held by web-1:20 for another 7.3 s"
        );
        assert_eq!(
            describe_briefly(&holder(Some(true), left)),
            "held by web-1:20, renewing (7.3 s left)"
        );
        assert_eq!(
            describe_briefly(&holder(None, left)),
            "held by web-1:20, 7.3 s left"
        );
    }

    #[test]
    fn readers_are_named_together() {
        let readers = Holder::new(Token::READERS, TimeLeft::For(Duration::from_millis(7_300)));
        assert_eq!(
            describe(&readers),
            "held by readers (free in 7.3 s unless one of them renews)"
        );
        assert_eq!(
            describe_briefly(&readers),
            "held by readers, free in 7.3 s unless renewed"
        );
        let reader = || holder(Some(true), TimeLeft::Forever);
        assert_eq!(describe_readers(&[reader()]), "1 reader: web-1:20");
        let many = describe_readers(&std::array::from_fn::<_, 12, _>(|_| reader()));
        assert!(
            many.starts_with("12 readers: web-1:20, ") && many.ends_with(" and 2 more"),
            "{many}"
        );
        assert_eq!(reader_to_json(&reader())["owner"], "web-1:20");
    }

    #[test]
    fn json_has_the_facts_of_the_token_and_null_for_missing_ones() {
        let mut object = json!({});
        add_json_fields(&mut object, Some(&holder(Some(true), TimeLeft::Forever)));
        assert_eq!(
            (&object["renews"], &object["expires"]),
            (&json!(true), &json!(false))
        );
        assert!(
            object["since_ms"].is_u64() && object["since"].as_str().unwrap().ends_with('Z'),
            "{object}"
        );
        add_json_fields(&mut object, Some(&holder(None, TimeLeft::Unknown)));
        for member in ["renews", "since_ms", "since", "expires", "time_left_ms"] {
            assert_eq!(object[member], Value::Null, "{member}");
        }
        assert_eq!(object["owner"], "web-1:20");
    }
}
