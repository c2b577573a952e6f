//! Keeps `unlock --force` from deleting an application's data.

use redsync::inspect::{Holder, TimeLeft};
use redsync::redis::Finding;
use redsync_proto::words::quoted;

use super::refusal;

/// Refuses a key that seems to be no lock. A value from `redsync::go` may begin with any text, but it expires,
/// and ends with a colon and 32 hexadecimal digits.
pub(super) fn find(name: &str, holder: &Holder) -> Option<Finding> {
    let has_go_suffix = holder.token().rsplit_once(':').is_some_and(|(_, suffix)| {
        suffix.len() == 32 && suffix.bytes().all(|byte| byte.is_ascii_hexdigit())
    });
    let is_from_go = has_go_suffix && !matches!(holder.time_left(), TimeLeft::Forever);
    if !holder.seems_no_lock() || is_from_go {
        return None;
    }

    let cause = format!(
        "the key {} seems to be no lock, but an application's data, which --force would delete",
        quoted(name)
    );
    Some(refusal("seems_data", cause).with_fix(
        "check the name; if it is a lock, run this at a terminal without --yes, and answer the question",
    ))
}
