//! Parses the five to seven time fields of a crontab line, and finds the next date and time that they
//! match.
//!
//! Each field becomes a bit set. The search goes day by day, and knows nothing about time zones.

mod dialects;

use jiff::civil::{Date, DateTime};

use self::dialects::advice_for_systemd;
pub(super) use self::dialects::conflict_with_quartz;
use crate::protocol::words::{Message, quoted};

/// A parsed cron expression. Each field is a bit set of the values that match.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cron {
    seconds: u64,
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    /// One byte for each kind of weekday: every one, the first to the fifth of its month, and the last.
    weekdays: u64,
    /// True if a date must match both the day of month and the day of week. In cron, that applies
    /// if one of them begins with `*`.
    needs_both_days: bool,
    /// True if neither the minute nor the hour begins with `*`. That matters when the clocks
    /// change.
    pub(super) is_fixed: bool,
}

impl Cron {
    /// Parses the fields. The error says why `words` are not a schedule.
    pub(super) fn parse(words: &[&str]) -> Result<Self, Message> {
        let fields = match *words {
            [word, ..] if word.eq_ignore_ascii_case("@every") => {
                return Err(Message::new("@every does not give fixed times").with_fix(
                    "write a cron expression, as in '*/5 * * * *', or use --every (`once` in Rust)",
                ));
            }
            [word] if word.starts_with('@') => {
                return Self::parse(&nickname(word)?.split(' ').collect::<Vec<_>>());
            }
            _ if words.iter().any(|word| has_loose_comma(word)) && words.len() > 5 => {
                return Err(Message::new("a list has a blank, which ends its field")
                    .with_fix("write each list without blanks, as in mon,wed"));
            }
            [minute, hour, day, month, weekday] => ["0", minute, hour, day, month, weekday],
            [_, hour, day, _, weekday, year] if is_in_aws_form(hour, day, weekday, year) => {
                return Err(Message::new(
                    "it seems to end with a year, as for AWS, but redsync reads the first of six \
                 fields as seconds",
                )
                .with_fix("leave out the year, and write weekdays as names"));
            }
            [second, minute, hour, day, month, weekday] => {
                [second, minute, hour, day, month, weekday]
            }
            [second, minute, hour, day, month, weekday, "*"] => {
                [second, minute, hour, day, month, weekday]
            }
            [_, _, _, _, _, _, year] if names_year(year) || year.starts_with(['*', '?']) => {
                let cause = format!("the year is {year:?}, but a schedule applies to every year");
                let fix = "leave out the year, or write * for it, and write weekdays as names";
                return Err(Message::new(cause).with_fix(fix));
            }
            _ => {
                let cause = match words.len() {
                    1 => "it has 1 field".to_owned(),
                    count => format!("it has {count} fields"),
                };
                return Err(Message::new(cause).with_fix(advice_for_fields(words)));
            }
        };

        Self::from_fields(fields).map_err(|reason| {
            let remark = match words.len() {
                6 => " (the first of six fields is the second)",
                7 => " (the first of seven fields is the second)",
                _ => "",
            };
            Message::new(reason).followed_by(remark)
        })
    }

    fn from_fields([second, minute, hour, day, month, weekday]: [&str; 6]) -> Result<Self, String> {
        let is_star = |field: &str| field.starts_with(['*', '?']);
        let weekdays = WEEKDAY.parse(weekday)?;

        Ok(Self {
            seconds: SECOND.parse(second)?,
            minutes: MINUTE.parse(minute)?,
            hours: HOUR.parse(hour)?,
            days: DAY.parse(day)?,
            months: MONTH.parse(month)?,
            // Sunday is both 0 and 7.
            weekdays: weekdays | (weekdays >> 7 & 1),
            needs_both_days: is_star(day) || is_star(weekday),
            is_fixed: !is_star(minute) && !is_star(hour),
        })
    }

    /// Returns the first match at or after `from`, or `None` if there is none within
    /// [`LONGEST_GAP_DAYS`].
    pub(super) fn next_match(&self, from: DateTime) -> Option<DateTime> {
        let mut date = from.date();
        let mut earliest = (from.hour(), from.minute(), from.second());

        for _ in 0..LONGEST_GAP_DAYS {
            if self.matches_date(date)
                && let Some((hour, minute, second)) = self.next_time_of_day(earliest)
            {
                return Some(date.at(hour, minute, second, 0));
            }

            date = date.tomorrow().ok()?;
            earliest = (0, 0, 0);
        }

        None
    }

    /// Returns true if a field has `L` or `#`. Most schedulers lack those, and so call the job on
    /// other days too.
    pub(super) const fn counts_within_month(&self) -> bool {
        self.days >> LAST_DAY & 1 == 1 || self.weekdays >> 8 != 0
    }

    fn matches_date(&self, date: Date) -> bool {
        let contains = |bits: u64, value: i8| bits >> value & 1 == 1;
        if !contains(self.months, date.month()) {
            return false;
        }

        let is_last_day = date.day() == date.days_in_month();
        let day = contains(self.days, date.day()) || (is_last_day && contains(self.days, LAST_DAY));
        let is_weekday_in = |week: i8| {
            contains(
                self.weekdays,
                8 * week + date.weekday().to_sunday_zero_offset(),
            )
        };
        let is_last_week = date.day() + 7 > date.days_in_month();
        let weekday = is_weekday_in(EVERY_WEEK)
            || is_weekday_in((date.day() + 6) / 7)
            || (is_last_week && is_weekday_in(LAST_WEEK));
        if self.needs_both_days {
            day && weekday
        } else {
            day || weekday
        }
    }

    /// Returns the first matching time of day at or after the given one.
    fn next_time_of_day(&self, (hour, minute, second): (i8, i8, i8)) -> Option<(i8, i8, i8)> {
        let first = |bits: u64, from: i8| (from..60).find(|value| bits >> value & 1 == 1);
        let same = |bits, value| first(bits, value).filter(|found| *found == value);

        // Try the current minute, then the rest of the hour, then the rest of the day.
        let in_minute = || {
            Some((
                same(self.hours, hour)?,
                same(self.minutes, minute)?,
                first(self.seconds, second)?,
            ))
        };
        let in_hour = || {
            Some((
                same(self.hours, hour)?,
                first(self.minutes, minute + 1)?,
                first(self.seconds, 0)?,
            ))
        };
        let in_day = || {
            Some((
                first(self.hours, hour + 1)?,
                first(self.minutes, 0)?,
                first(self.seconds, 0)?,
            ))
        };

        in_minute().or_else(in_hour).or_else(in_day)
    }
}

/// The bit for `L` among the days of the month, which start at 1.
const LAST_DAY: i8 = 0;

/// The bytes of [`Cron::weekdays`] before and after those for `#1` to `#5`.
const EVERY_WEEK: i8 = 0;
const LAST_WEEK: i8 = 6;

/// The 29th of February falls on the same weekday again after 40 years at most.
pub(super) const LONGEST_GAP_DAYS: i64 = 41 * 366;

fn has_loose_comma(word: &str) -> bool {
    word.starts_with(',') || word.ends_with(',')
}

/// Returns true if these fields are valid in AWS's six-field form: minute, hour, day of month,
/// month, day of week and year. Read with the second in front, a daily job would run every hour.
fn is_in_aws_form(hour: &str, day: &str, weekday: &str, year: &str) -> bool {
    HOUR.parse(hour).is_ok()
        && (day == "?") != (weekday == "?")
        && (year == "*" || names_year(year))
}

/// Returns true if `field` begins with a year, as `2027` and `2027-2030` do.
fn names_year(field: &str) -> bool {
    let first = field.split([',', '-', '/']).next().unwrap_or_default();
    first.parse::<u16>().is_ok_and(|year| year >= 1970)
}

/// Splits `mon#1` or `friL` into the weekday and its week of the month. `None` for other forms.
fn split_week(text: &str) -> Result<Option<(&str, i8)>, String> {
    let (weekday, week) = match (text.split_once('#'), text.strip_suffix(['L', 'l'])) {
        (Some((weekday, week)), _) => match week.parse() {
            Ok(week @ 1..=5) => (weekday, week),
            _ => return Err("the number after # must be from 1 to 5".to_owned()),
        },
        (None, Some(weekday)) => (weekday, LAST_WEEK),
        (None, None) => return Ok(None),
    };

    if weekday.is_empty() || weekday.contains(['-', '/', '*', '?']) {
        return Err("# and L must follow a single day, as in mon#1 or friL".to_owned());
    }
    Ok(Some((weekday, week)))
}

/// Returns the fix for a wrong number of fields, for the likely mistakes.
fn advice_for_fields(words: &[&str]) -> String {
    let fields = "write minute, hour, day of month, month and day of week, such as '30 2 * * *'";
    let for_systemd = advice_for_systemd(words);
    let advice = for_systemd.as_deref().unwrap_or(fields);
    match words {
        [word] if word.eq_ignore_ascii_case("weekly") => {
            format!("{advice}; for Sunday, as in cron, write @weekly")
        }
        [word] if nickname(&format!("@{word}")).is_ok() => format!("{advice}, or write @{word}"),
        // Without quotes, only the first word arrives: a time zone, a field, or a file that `*`
        // matched.
        [] | [_] if for_systemd.is_none() => {
            format!("{advice} (in a shell, with the quotes), or a name such as @daily")
        }
        _ => advice.to_owned(),
    }
}

fn nickname(word: &str) -> Result<&'static str, Message> {
    match word.to_ascii_lowercase().as_str() {
        "@hourly" => Ok("0 * * * *"),
        "@daily" | "@midnight" => Ok("0 0 * * *"),
        "@weekly" => Ok("0 0 * * 0"),
        "@monthly" => Ok("0 0 1 * *"),
        "@yearly" | "@annually" => Ok("0 0 1 1 *"),
        _ => Err(
            Message::new(format!("{} is not a supported schedule", quoted(word)))
                .with_fix("write @hourly, @daily, @weekly, @monthly or @yearly"),
        ),
    }
}

/// The name and the valid values of one cron field.
struct Field {
    name: &'static str,
    least: u8,
    most: u8,
    /// The names of the values, starting with `least`.
    names: &'static [&'static str],
}

const SECOND: Field = Field {
    name: "second",
    least: 0,
    most: 59,
    names: &[],
};
const MINUTE: Field = Field {
    name: "minute",
    ..SECOND
};
const HOUR: Field = Field {
    name: "hour",
    most: 23,
    ..SECOND
};
const DAY: Field = Field {
    name: "day of month",
    least: 1,
    most: 31,
    names: &[],
};
const MONTH: Field = Field {
    name: "month",
    least: 1,
    most: 12,
    names: MONTHS,
};
const WEEKDAY: Field = Field {
    name: "day of week",
    least: 0,
    most: 7,
    names: WEEKDAYS,
};

#[rustfmt::skip]
const MONTHS: &[&str] = &[
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november", "december",
];
const WEEKDAYS: &[&str] = &[
    "sunday",
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
];

impl Field {
    /// Reads a list of `*`, `N` and `N-M`, each with an optional `/STEP`.
    fn parse(&self, text: &str) -> Result<u64, String> {
        let bits = text
            .split(',')
            .map(|part| self.parse_range(part))
            .try_fold(0, |all, bits| bits.map(|bits| all | bits));
        bits.map_err(|reason| format!("the {} is {}, but {reason}", self.name, quoted(text)))
    }

    fn parse_range(&self, text: &str) -> Result<u64, String> {
        if self.name == DAY.name && text.eq_ignore_ascii_case("L") {
            return Ok(1 << LAST_DAY);
        }
        if self.name == DAY.name && text.ends_with(['W', 'w']) {
            return Err("W, the nearest weekday, is not supported".to_owned());
        }
        if self.name == WEEKDAY.name
            && let Some((weekday, week)) = split_week(text)?
        {
            return Ok(1 << (self.value(weekday)? % 7) << (8 * week));
        }

        let (range, step) = text
            .split_once('/')
            .map_or((text, None), |(range, step)| (range, Some(step)));

        let (first, last) = match range.split_once('-') {
            _ if range == "*" || range == "?" => (self.least, self.most),
            Some((first, last)) => match (self.value(first)?, self.value(last)?) {
                // As in `sat-sun`.
                (first @ 1.., 0) if self.names == WEEKDAYS => (first, self.most),
                (first, last) if first > last => {
                    return Err("a range must not go backwards".to_owned());
                }
                range => range,
            },
            None => {
                let value = self.value(range)?;
                (value, if step.is_some() { self.most } else { value })
            }
        };

        let step = step
            .map_or(Some(1), |step| step.parse().ok())
            .filter(|step| *step > 0);
        let step = step.ok_or("a step must be a number of 1 or more")?;

        Ok((first..=last)
            .step_by(step)
            .fold(0, |bits, value| bits | 1 << value))
    }

    /// Parses a number, or a name that may be shortened to three letters.
    fn value(&self, text: &str) -> Result<u8, String> {
        let Self { least, most, .. } = *self;
        let word = text.to_ascii_lowercase();

        let named = (least..)
            .zip(self.names)
            .find(|(_, name)| word.len() >= 3 && name.starts_with(&word));
        let value = named.map(|(value, _)| value).or_else(|| word.parse().ok());

        value
            .filter(|value| (least..=most).contains(value))
            .ok_or_else(|| {
                let or_name = self
                    .names
                    .first()
                    .map(|name| format!(", or a name such as {}", &name[..3]));
                format!(
                    "a value must be from {least} to {most}{}",
                    or_name.unwrap_or_default()
                )
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each month of 400 years, after which the calendar repeats: its year, its number, and the
    /// weekday of each of its days, with Sunday as 0. It does not use jiff.
    fn months() -> Vec<(i16, i8, Vec<usize>)> {
        // 1 January 2000 was a Saturday.
        let mut weekdays = (0..7).cycle().skip(6);
        let mut months = Vec::new();
        for year in 2000..2400 {
            let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
            let february = if is_leap { 29 } else { 28 };
            let lengths = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
            for (month, length) in (1..).zip(lengths) {
                months.push((year, month, weekdays.by_ref().take(length).collect()));
            }
        }
        months
    }

    #[test]
    fn the_nth_and_the_last_weekday_are_right_for_400_years() {
        let months = months();
        for (number, week) in (0..=7).flat_map(|number| (0..=5).map(move |week| (number, week))) {
            let field = match week {
                0 => format!("{number}L"),
                _ => format!("{}#{week}", WEEKDAYS[number % 7]),
            };
            let cron = Cron::parse(&["0", "0", "*", "*", &field]).unwrap();

            let mut from = DateTime::constant(2000, 1, 1, 0, 0, 0, 0);
            for (year, month, weekdays) in &months {
                let mut days = (1..).zip(weekdays).filter(|(_, it)| **it == number % 7);
                let due = match week {
                    0 => days.last(),
                    _ => days.nth(week - 1),
                };
                if let Some((day, _)) = due {
                    let found = cron.next_match(from).unwrap();
                    let date = (found.year(), found.month(), found.day());
                    assert_eq!(date, (*year, *month, day), "{field}");
                    from = found.tomorrow().unwrap();
                }
            }
        }
    }
}
