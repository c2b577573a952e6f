//! Reads environment variables, without the quotes and blanks that env files and editors add.

use std::env;

use redsync_proto::words::bare;

/// Returns the value of a variable, without blanks, quotes and byte order marks around it. Returns
/// `None` if nothing else is there.
pub(crate) fn read(name: &str) -> Option<String> {
    let value = env::var_os(name)?;
    Some(bare(&value.to_string_lossy()).to_owned()).filter(|value| !value.is_empty())
}
