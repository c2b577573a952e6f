//! Splits a list of node addresses. It accepts what env files and editors add: quotes, comments, a
//! byte order mark, or the variable's name in front.

use redsync_proto::words::{Message, are_paired_quotes, is_blank, is_quote};

/// The environment variable that names the nodes.
pub(crate) const NODES: &str = "REDSYNC_NODES";

/// The environment variable for `--machine`.
pub(crate) const MACHINE: &str = "REDSYNC_MACHINE";

/// Returns the addresses in `text`. The error says what is wrong, and quotes nothing.
///
/// Commas, semicolons, blanks and newlines separate them, but only before a URL with a scheme: one
/// URL may list several hosts, and a connection string its options.
pub(crate) fn split<'a>(mut text: &'a str) -> Result<Vec<&'a str>, Message> {
    let mut addresses = Vec::new();
    // The quotes that are still open.
    let mut open: Vec<char> = Vec::new();

    loop {
        text = text.trim_start_matches(is_separator);
        if let Some(rest) = open
            .last()
            .and_then(|quote| text.strip_prefix(|c| are_paired_quotes(*quote, c)))
        {
            open.pop();
            text = rest;
        } else if let Some(quote) = text.chars().next().filter(|c| is_quote(*c)) {
            if open.len() == MAX_OPEN_QUOTES {
                return Err(Message::new("it has too many quotes")
                    .with_fix("put at most one pair around each URL"));
            }
            open.push(quote);
            text = &text[quote.len_utf8()..];
        } else if let Some(rest) = strip_variable_name(text).filter(|_| addresses.is_empty()) {
            text = rest;
        } else if text.starts_with('#') {
            // A comment.
            text = &text[text.find(LINE_ENDS).unwrap_or(text.len())..];
        } else if text.is_empty() {
            return if open.is_empty() {
                Ok(addresses)
            } else {
                Err("it has an unclosed quote, so it may be cut off".into())
            };
        } else {
            let end = end_of_address(text);
            let mut address = text[..end].trim_end_matches(is_separator);
            // The last closing quote belongs to the first opening one.
            for first in 0..open.len() {
                let strip = |address: &'a str, quote: &char| {
                    let address = address.trim_end_matches(is_separator);
                    address.strip_suffix(|c| are_paired_quotes(*quote, c))
                };
                if let Some(inner) = open[first..].iter().try_fold(address, strip) {
                    address = inner.trim_end_matches(is_separator);
                    open.truncate(first);
                    break;
                }
            }

            addresses.push(address);
            text = &text[end..];
        }
    }
}

/// Returns the address in `text`, the value of `--node`.
pub(crate) fn parse_one(text: &str) -> Result<&str, Message> {
    let url = text.trim();
    let is_file = url
        .get(.."sqlite:".len())
        .is_some_and(|start| start.eq_ignore_ascii_case("sqlite:"));

    match split(url)?.as_slice() {
        // The name of a file may end in a comma, and so may a password in the parameters.
        _ if is_file => Ok(url),
        [_] if has_scheme(url) && url.contains('?') => Ok(url),
        [address] => Ok(address),
        [] => Err(Message::new("it names no node").with_fix("write a URL, such as redis://HOST")),
        _ => Err(Message::new("it contains more than one URL")
            .with_fix("name each node separately: --node URL1 --node URL2")),
    }
}

/// Returns where the address at the beginning of `text` ends.
///
/// Each gap, a run of separators and quotes, is tested once, so that the time is linear.
fn end_of_address(text: &str) -> usize {
    let is_url = has_scheme(text);
    // A file name may contain a `#`.
    let may_have_comment = is_url && !is_local(text);
    let mut has_options = false;
    // The text before this position has an `@` later in its line.
    let mut login_end = 0;
    let mut word_start = 0;

    while let Some(length) = text[word_start..].find(is_separator) {
        let gap_start = word_start + length;
        has_options |= text[word_start..gap_start].contains('=');
        let next = text[gap_start..].trim_start_matches(|c| is_separator(c) || is_quote(c));
        word_start = text.len() - next.len();

        let begins_comment =
            next.starts_with('#') && text[gap_start..word_start].contains(LINE_ENDS);
        // After the options of a connection string, the next one begins with a host.
        let word = next.split(is_separator).next().unwrap_or_default();
        let begins_host = !is_url && has_options && !word.is_empty() && !word.contains('=');
        if has_scheme(next) || begins_comment || begins_host {
            return gap_start;
        }

        // A password before its `@` may contain a `#` too.
        if may_have_comment && next.starts_with("# ") && word_start >= login_end {
            match next
                .find(['@', '\n'])
                .filter(|at| next[*at..].starts_with('@'))
            {
                Some(at) => login_end = word_start + at,
                None => return gap_start,
            }
        }
    }

    text.len()
}

/// Returns true for the URL of a file or an in-memory store.
fn is_local(url: &str) -> bool {
    let scheme = url.split(':').next().unwrap_or_default();
    ["sqlite", "memory"]
        .iter()
        .any(|local| scheme.eq_ignore_ascii_case(local))
}

/// Returns what follows `export REDSYNC_NODES=`, with or without `export`.
fn strip_variable_name(text: &str) -> Option<&str> {
    let name = text.strip_prefix("export").map_or(text, str::trim_start);
    name.strip_prefix(NODES)?.trim_start().strip_prefix('=')
}

/// Bounds the search for an address's closing quotes, which is quadratic in their number.
const MAX_OPEN_QUOTES: usize = 32;

const LINE_ENDS: [char; 2] = ['\n', '\r'];

fn is_separator(c: char) -> bool {
    matches!(c, ',' | ';') || is_blank(c)
}

/// Returns true if `text` starts with a URL scheme. RFC 3986, 3.1: a letter, then letters, digits,
/// `+`, `-` and `.`.
fn has_scheme(text: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    let (scheme, rest) = text.split_at(text.find(|c| !is_part(c)).unwrap_or(text.len()));

    match rest.strip_prefix(':') {
        Some(rest) => {
            scheme.starts_with(|c: char| c.is_ascii_alphabetic())
                && (rest.starts_with("//")
                    || scheme.eq_ignore_ascii_case("memory")
                    || scheme.eq_ignore_ascii_case("unix") && rest.starts_with('/'))
        }
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_separator_separates_urls() {
        for text in [
            "redis://a,redis://b:1/2,sqlite:///c",
            "redis://a redis://b:1/2 sqlite:///c",
            "redis://a\nredis://b:1/2\nsqlite:///c\n",
            "redis://a;redis://b:1/2;sqlite:///c",
            " ,; redis://a , redis://b:1/2;\n\t sqlite:///c ;,",
        ] {
            assert_eq!(
                split(text).unwrap(),
                ["redis://a", "redis://b:1/2", "sqlite:///c"],
                "{text:?}"
            );
        }
        assert_eq!(
            split("memory:,memory:x rediss://c").unwrap(),
            ["memory:", "memory:x", "rediss://c"]
        );
        for text in [
            "",
            " ",
            ",",
            ";",
            "\n",
            " , ;\n,",
            "\"\"",
            "'',''",
            "REDSYNC_NODES=",
        ] {
            assert_eq!(split(text).unwrap(), [""; 0], "{text:?}");
        }
    }

    #[test]
    fn a_url_may_contain_separators() {
        for text in [
            "redis+sentinel://a:26379,b:26379,c:26379/main",
            "redis-sentinel://a:26379,b:26379/2#main",
            "rediss://a/#insecure",
            "unix:/run/redis.sock?database=1",
            "redis://a?password=b,c&db=1",
            "redis://:a;b@host",
            "sqlite:///var/my locks/locks.db",
            "redis://:a%2Cb@host",
            "redis+unix:///run/redis.sock?password=it's'",
            "a:6380,password=b=,ssl=True,abortConnect=False",
            "a:6380, password=b=, ssl=True",
        ] {
            assert_eq!(split(text).unwrap(), [text], "{text:?}");
            let twice = format!("{text},{text}");
            assert_eq!(split(&twice).unwrap(), [text, text], "{text:?}");
        }
    }

    #[test]
    fn quotes_marks_and_the_variables_name_are_no_part_of_a_url() {
        for text in [
            "\"redis://a,redis://b\"",
            "'redis://a','redis://b'",
            "“redis://a, redis://b”",
            "„redis://a“ ‘redis://b’",
            "\u{feff}redis://a\r\n\u{feff}redis://b\r\n",
            "redis://a # first\nredis://b  # second",
            "export REDSYNC_NODES=redis://a,redis://b",
            "REDSYNC_NODES=\"redis://a,redis://b\"\n",
            "# first\nredis://a\r\n  # second: redis://c\nredis://b\n# none",
            "'REDSYNC_NODES=\"redis://a,redis://b,\"'",
            "\"'redis://a',,'redis://b'\"",
        ] {
            assert_eq!(split(text).unwrap(), ["redis://a", "redis://b"], "{text:?}");
        }
    }

    #[test]
    fn a_comment_may_follow_a_fragment_and_any_scheme_of_a_server() {
        let urls = [
            "rediss://a/#insecure",
            "redis-sentinel://a,b#main",
            "unix:///run/redis.sock",
            "tcp://c",
        ];
        assert_eq!(
            split(&urls.map(|url| format!("{url} # note\n")).concat()).unwrap(),
            urls
        );
    }

    #[test]
    fn a_quotation_that_does_not_end_is_refused() {
        // An env file keeps the first line only, so two of three nodes are missing.
        for text in ["\"redis://a,", "'redis://a,redis://b", "\""] {
            assert!(split(text).is_err(), "{text:?}");
        }
    }

    /// In quadratic time, these would take hours.
    #[test]
    fn a_long_text_is_split_in_linear_time() {
        for filler in [" ", " '", " a", ",# "] {
            let url = format!("redis://:{}p@host", filler.repeat(500_000));
            assert_eq!(
                split(&url).map(|addresses| addresses.len()),
                Ok(1),
                "{filler:?}"
            );
        }
    }

    #[test]
    fn an_argument_may_end_in_a_separator() {
        for url in [
            "sqlite:///srv/locks,",
            "redis+unix:///run/redis.sock?password=a,",
        ] {
            assert_eq!(parse_one(url), Ok(url));
        }
        for text in [
            "redis://a:1/2,\n",
            "'redis://a:1/2'",
            "\u{feff}REDSYNC_NODES=redis://a:1/2",
        ] {
            assert_eq!(parse_one(text), Ok("redis://a:1/2"));
        }
        assert!(parse_one("redis://a,redis://b").is_err() && parse_one("").is_err());
    }
}
