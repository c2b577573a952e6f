//! Parses durations such as `1m30s`. A duration is a series of decimal numbers with units in
//! descending order, which are added up in nanoseconds.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use core::time::Duration;

use super::{Message, bare, is_blank, is_quote, quoted};

/// Parses `500ms`, `8s`, `1.5s`, `10m`, `1m30s`, `1h`. Every number needs a unit, because `8` is
/// ambiguous. Blanks, capital letters and the wide characters of East Asian keyboards are accepted.
pub fn parse(text: &str) -> Result<Duration, Message> {
    match parse_or_zero(text)? {
        Duration::ZERO => Err("zero is not allowed; the minimum is 1ms".into()),
        duration => Ok(duration),
    }
}

/// Like [`parse_or_zero`], but a number alone means seconds, as in flock(1).
pub fn parse_wait(text: &str) -> Result<Duration, Message> {
    let number: String = bare(text).chars().map(to_halfwidth).collect();
    let is_number = number.contains(|c: char| c.is_ascii_digit())
        && number.chars().all(|c| c.is_ascii_digit() || c == '.');

    if is_number {
        parse_or_zero(&format!("{number}s"))
    } else {
        parse_or_zero(text)
    }
}

/// Like [`parse`], but accepts `0s`.
pub fn parse_or_zero(text: &str) -> Result<Duration, Message> {
    let text: String = text.chars().map(to_halfwidth).collect();
    let mut rest = text.trim_matches(|c| is_blank(c) || is_quote(c));
    if rest.is_empty() {
        return Err(syntax_error("the duration is empty"));
    }

    let mut total = Duration::ZERO;
    let mut last_unit = u64::MAX;
    while !rest.is_empty() {
        let is_number_char = |c: char| c.is_ascii_digit() || c == '.' || c == ',';
        let number_end = rest
            .find(|c: char| !is_number_char(c))
            .unwrap_or(rest.len());
        let (number, after) = rest.split_at(number_end);
        let after = after.trim_start();
        let unit_end = after
            .find(|c: char| is_number_char(c) || c.is_whitespace())
            .unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_end);

        if number.is_empty() {
            let cause = format!("{} does not begin with a number", quoted(rest));
            return Err(syntax_error(cause));
        }
        if number.contains(',') {
            let cause = format!("{number:?} has a comma, which may mean a fraction or thousands");
            return Err(syntax_error(cause));
        }

        // `M` may mean months, as in systemd.
        let unit = if unit == "M" {
            unit.to_owned()
        } else {
            unit.to_ascii_lowercase()
        };
        let nanos = match unit.as_str() {
            // Besides the short units, those that redsync itself prints.
            "ns" => 1,
            "µs" | "us" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" | "min" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "d" | "day" | "days" => 86_400_000_000_000,
            "" => {
                return Err(
                    Message::new(format!("{number} has no unit")).with_fix(format!(
                        "write {number}s for seconds, or {number}ms, {number}m, {number}h"
                    )),
                );
            }
            _ => return Err(syntax_error(format!("{} is not a unit", quoted(&unit)))),
        };
        if nanos >= last_unit {
            return Err(syntax_error("the units are not in descending order"));
        }
        last_unit = nanos;

        let part = multiply(number, nanos)
            .ok_or_else(|| syntax_error(format!("{number:?} is not a valid number")))?;
        // The sum has the same limit as a single number: it must fit into 64 bits of nanoseconds.
        let sum = total
            .checked_add(part)
            .filter(|sum| u64::try_from(sum.as_nanos()).is_ok());
        total = sum.ok_or_else(|| syntax_error("the duration is too long"))?;

        rest = after.trim_start();
    }
    Ok(total)
}

/// Returns the ASCII character that a wide one stands for; see Unicode, "Halfwidth and Fullwidth
/// Forms".
pub fn to_halfwidth(c: char) -> char {
    match c {
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(c) - 0xfee0).unwrap_or(c),
        _ => c,
    }
}

fn syntax_error(cause: impl Into<String>) -> Message {
    Message::new(cause).with_fix("write 500ms, 8s, 1.5s, 10m, 1h or 1m30s")
}

/// Multiplies a decimal number by a unit in nanoseconds. Ignores digits beyond the nanosecond.
fn multiply(number: &str, nanos: u64) -> Option<Duration> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let whole: u64 = if whole.is_empty() && !fraction.is_empty() {
        0
    } else {
        whole.parse().ok()?
    };

    let digits: String = fraction
        .chars()
        .chain(core::iter::repeat('0'))
        .take(9)
        .collect();
    if !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let billionths: u64 = digits.parse().ok()?;

    let fraction = u128::from(billionths) * u128::from(nanos) / 1_000_000_000;
    let all = u128::from(whole) * u128::from(nanos) + fraction;
    u64::try_from(all).ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_every_unit_and_combinations() {
        let millis = |text: &str| parse(text).map(|duration| duration.as_millis());
        assert_eq!(millis("500ms"), Ok(500));
        assert_eq!(millis("\u{feff}\"8s\"\r"), Ok(8_000));
        assert_eq!(millis("8s"), Ok(8_000));
        assert_eq!(millis("1.5s"), Ok(1_500));
        assert_eq!(millis("10m"), Ok(600_000));
        assert_eq!(millis("1d"), Ok(86_400_000));
        assert_eq!(millis("1h"), Ok(3_600_000));
        assert_eq!(millis("1m30s"), Ok(90_000));
        assert_eq!(millis("1h2m3s4ms"), Ok(3_723_004));
        assert_eq!(parse("0.5ms"), Ok(Duration::from_micros(500)));
        assert_eq!(parse_or_zero("0s"), Ok(Duration::ZERO));
        for text in [
            "90 s",
            "90S",
            " 1m 30s ",
            "1 m 30 s",
            "1m30S",
            "９０ｓ",
            "90\u{a0}s",
            "0.025H",
        ] {
            assert_eq!(millis(text), Ok(90_000), "{text:?}");
        }
    }

    #[test]
    fn parse_accepts_what_redsync_prints() {
        for seconds in [6, 45, 125, 600, 11_400, 12 * 86_400] {
            let duration = Duration::from_secs(seconds);
            assert_eq!(parse(&crate::words::in_words(duration)), Ok(duration));
        }
        for nanos in [7, 1_500, 2_500_000, 90_000_000_000] {
            let duration = Duration::from_nanos(nanos);
            assert_eq!(parse(&format!("{duration:?}")), Ok(duration));
        }
        assert_eq!(parse("10m"), parse("10min"));
    }

    #[test]
    fn a_wait_may_be_bare_seconds() {
        for (text, millis) in [
            ("5", 5_000),
            (".5", 500),
            ("0", 0),
            ("2.", 2_000),
            (" 1.5\r", 1_500),
            ("1m", 60_000),
        ] {
            assert_eq!(
                parse_wait(text),
                Ok(Duration::from_millis(millis)),
                "{text:?}"
            );
        }
        for text in ["", ".", "1.2.3", "1m30", "-1", "1,5"] {
            assert!(parse_wait(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn parse_refuses_ambiguous_text_and_shows_the_syntax() {
        let refused = |text: &str| parse(text).unwrap_err().to_string();
        assert!(refused("8").contains("8 has no unit; write 8s"));
        assert!(refused("1m30").contains("30 has no unit; write 30s"));
        assert!(refused("0s").contains("zero"));
        assert!(refused("0m0s").contains("zero"));
        assert!(refused("8sec").contains("\"sec\" is not a unit; write 500ms"));
        assert!(refused("30s1m").contains("order"));
        assert!(refused("1s1s").contains("order"));
        assert!(refused("5124095h214748365ms").contains("too long"));
        for text in [
            "",
            "s",
            "-1s",
            "1.2.3s",
            ".s",
            "1,5s",
            "99999999999999999999h",
            "9999999999h",
            "8M",
        ] {
            assert!(
                refused(text).contains("write 500ms"),
                "{text:?}: {}",
                refused(text)
            );
        }
    }
}
