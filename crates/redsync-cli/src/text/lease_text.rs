//! Reads the lease that `lock` has printed, as text or as JSON.

use std::io::{self, BufRead, Read};
use std::path::Path;

use redsync::Lease;
use redsync_proto::words::bare;
use serde_json::Value;

use crate::report::Failure;

/// Parses the lease in the argument, or on stdin. Accepts the line that `lock` prints, with or
/// without `--json`.
pub(crate) fn read(given: &str) -> Result<Lease, Failure> {
    if bare(given).is_empty() {
        return Err(Failure::usage(
            "the lease is empty; did `redsync lock` fail? `redsync lock --help` shows how a script checks it",
        ));
    }

    if given != "-" {
        return parse_lease(given).map_err(|failure| {
            if Path::new(given).is_file() {
                failure.with_fix("it is a file: to read the lease in it, write `-` and `< FILE`")
            } else {
                failure
            }
        });
    }

    parse_lease(&read_stdin()?)
}

/// Parses the line that `lock` prints, as text or as JSON.
pub(crate) fn parse_lease(text: &str) -> Result<Lease, Failure> {
    let text = bare(text);
    if !text.starts_with('{') {
        return Ok(text.parse()?);
    }

    let object: Value = serde_json::from_str(text).map_err(|error| {
        Failure::usage(format!(
            "the line with the lease is not a JSON object: {error}"
        ))
    })?;
    match object["lease"].as_str() {
        Some(lease) => Ok(lease.parse()?),
        None => Err(Failure::usage("the JSON object has no \"lease\"")),
    }
}

/// Returns the first line that is not blank, or the lines of an indented JSON object. Does not wait
/// for the end of stdin.
fn read_stdin() -> Result<String, Failure> {
    let mut text = String::new();
    for line in io::stdin().lock().take(MAX_BYTES).lines() {
        let line = line
            .map_err(|error| Failure::usage(format!("cannot read a lease from stdin: {error}")))?;
        text.push_str(&line);
        let is_unfinished = serde_json::from_str::<Value>(bare(&text)).is_err_and(|it| it.is_eof());
        if !is_unfinished {
            return Ok(text);
        }
    }
    Err(Failure::usage(
        "there is no lease on stdin; did `redsync lock` fail?",
    ))
}

/// The longest lease, percent-encoded in JSON, needs less than a fifth of this.
const MAX_BYTES: u64 = 64 * 1024;
