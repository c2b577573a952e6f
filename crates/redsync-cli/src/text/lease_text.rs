//! Extracts the lease from the line that `lock` prints, also after a shell or an editor has added
//! quotes, wrapped it in other text, or changed its encoding.

use std::io::{self, BufRead, Read};
use std::path::Path;

use redsync::Lease;
use redsync_proto::words::{bare, decoded, is_padding};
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

    let text = read_stdin()?;
    if bare(&text).is_empty() {
        return Err(Failure::usage(
            "there is no lease on stdin; did `redsync lock` fail?",
        ));
    }
    parse_lease(&text)
}

/// Parses text with one lease: the line of `lock`, as text or as JSON, or something like
/// `LEASE="…"`.
pub(crate) fn parse_lease(text: &str) -> Result<Lease, Failure> {
    let text = bare(text);
    if text.starts_with('{') {
        return parse_json(text);
    }

    let refused = match text.parse::<Lease>() {
        Ok(lease) => return Ok(lease),
        Err(invalid) => Failure::from(invalid),
    };

    let mut leases = text
        .split(is_delimiter)
        .filter_map(|word| word.get(word.find(Lease::PREFIX)?..)?.parse::<Lease>().ok());
    match (leases.next(), leases.next()) {
        (Some(lease), None) => Ok(lease),
        (Some(_), Some(_)) => {
            Err(Failure::usage("there are several leases").with_fix("pass one at a time"))
        }
        (None, _) => Err(refused),
    }
}

fn parse_json(text: &str) -> Result<Lease, Failure> {
    let object: Value = serde_json::from_str(text).map_err(|error| {
        Failure::usage(format!(
            "the text with the lease is not a JSON object: {error}"
        ))
    })?;
    match object.get("lease").and_then(Value::as_str) {
        Some(lease) => Ok(lease.parse()?),
        None => Err(Failure::usage("the JSON object has no \"lease\"")),
    }
}

/// Reads up to the first line with a lease, or a JSON object of several lines. Does not wait for
/// the end of stdin.
fn read_stdin() -> Result<String, Failure> {
    let mut stdin = io::stdin().lock().take(MAX_BYTES + 1);
    let mut bytes = Vec::new();
    let mut is_json = true;
    loop {
        let read = stdin.read_until(b'\n', &mut bytes);
        let length = read
            .map_err(|error| Failure::usage(format!("cannot read a lease from stdin: {error}")))?;
        if bytes.len() as u64 > MAX_BYTES {
            return Err(Failure::usage(format!(
                "the text on stdin is longer than {} KiB, so it is not a lease",
                MAX_BYTES / 1024
            ))
            .with_fix("pass the line that `redsync lock` printed"));
        }

        // Parsing all of a long text after each line would take quadratic time.
        if length > 0
            && bytes.len() > SHORT_TEXT
            && !may_end_lease(&bytes[bytes.len() - length..], is_json)
        {
            continue;
        }

        let text = decoded(&bytes).ok_or_else(|| {
            Failure::usage("cannot read a lease from stdin: it is neither UTF-8 nor UTF-16")
        })?;
        let trimmed = bare(&text);
        is_json = trimmed.is_empty() || trimmed.starts_with('{');
        let is_incomplete = if is_json {
            serde_json::from_str::<Value>(trimmed).is_err_and(|error| error.is_eof())
        } else {
            !trimmed.contains(Lease::PREFIX)
        };
        if length == 0 || !is_incomplete {
            return Ok(text);
        }
    }
}

/// Returns true if `line` has a lease, or ends an object. Without its zero bytes, UTF-16 reads like
/// UTF-8 for that.
fn may_end_lease(line: &[u8], is_json: bool) -> bool {
    let line = String::from_utf8_lossy(line).replace('\0', "");
    line.contains(Lease::PREFIX) || (is_json && bare(&line).ends_with('}'))
}

/// Returns true if `c` ends a lease in other text.
fn is_delimiter(c: char) -> bool {
    is_padding(c) || ",;<>(){}[]|".contains(c)
}

/// The longest lease, percent-encoded in JSON, needs less than a fifth of this.
const MAX_BYTES: u64 = 64 * 1024;

/// Up to this many bytes, each line is checked, so that a mistake is reported at once.
const SHORT_TEXT: usize = 1024;
