//! Recognises a date in a lock's name, as `date` prints it for a nightly job.

use std::time::Duration;

use jiff::civil::{Date, date};

/// Returns true if some digits of `name` are a date. What could be a version or a port as well, such as `24.10`
/// or `2049`, counts only if it is about `now`.
pub(super) fn is_in(name: &str, now: Duration) -> bool {
    let today = date(1970, 1, 1).saturating_add(now);
    let is_digit = |c: char| c.is_ascii_digit();
    let is_part = |c: char| is_digit(c) || "-_.".contains(c);

    name.split(|c| !is_part(c)).any(|part| {
        let numbers: Vec<&str> = part.split(|c| !is_digit(c)).collect();
        let has_pair = numbers.windows(2).any(|pair| {
            let is_version = part.contains(&pair.join("."));
            is_month(pair) || is_day(pair, is_version.then_some(today))
        });
        has_pair || numbers.iter().any(|number| is_whole_date(number, today))
    })
}

/// Returns true for a year and a month, in either order.
fn is_month(pair: &[&str]) -> bool {
    let day = format!("01{}", pair.concat());
    let has_month = pair.iter().any(|number| number.len() == 2);
    has_month && day.len() == 8 && parses(&day, &["%d%Y%m", "%d%m%Y"]).any(is_recent)
}

/// Returns true for a month and a day, in either order, if that is `near` a given day.
fn is_day(pair: &[&str], near: Option<Date>) -> bool {
    let is_near = |day: Date, near: Date| {
        let apart = (day.day_of_year() - near.day_of_year()).abs();
        apart <= 3 || apart >= 363
    };
    // A leap year has every day.
    let day = format!("2000{}", pair.concat());
    pair.iter().all(|number| number.len() == 2)
        && parses(&day, &["%Y%m%d", "%Y%d%m"]).any(|day| near.is_none_or(|near| is_near(day, near)))
}

/// Returns true for a year, for a date without separators that a time may follow, and for a Unix time.
fn is_whole_date(number: &str, today: Date) -> bool {
    let is_about_now = |year: i16| (year - today.year()).abs() <= 1;
    let begins_with_year = number
        .get(..4)
        .and_then(|it| it.parse().ok())
        .is_some_and(is_about_now);
    if number.len() < 6 {
        return number.len() == 4 && begins_with_year;
    }

    let short = parses(&number[..6], &["%y%m%d", "%d%m%y", "%m%d%y"]);
    let seconds = number.get(..10).and_then(|digits| digits.parse().ok());
    let unix = seconds.map(|it| date(1970, 1, 1).saturating_add(Duration::from_secs(it)));
    let long = number.get(..8).unwrap_or_default();
    begins_with_year
        || short.chain(unix).any(|day| is_about_now(day.year()))
        || parses(long, &["%Y%m%d", "%d%m%Y", "%m%d%Y"]).any(is_recent)
}

fn parses<'a>(digits: &'a str, formats: &'a [&str]) -> impl Iterator<Item = Date> + 'a {
    let parse = move |format: &&str| Date::strptime(format, digits).ok();
    formats.iter().filter_map(parse)
}

fn is_recent(day: Date) -> bool {
    (2000..2100).contains(&day.year())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_a_date_only_if_they_are_one() {
        // 31 December 2026.
        let is_date = |name: &&str| is_in(name, Duration::from_secs(1_798_718_400));
        let dates = [
            "dump2026",
            "dump-20261231",
            "dump-12-31",
            "dump12_31.sql",
            "é31.12",
            "dump-01.01",
            "dump-06-15",
            "etl-2019-03-01",
            "etl-01.03.2019",
            "261231",
            "2612310230",
            "2026365",
            "202612",
            "20261231T0230",
            "202612310230",
            "at-1798718400123",
        ];
        let others = [
            "shard10",
            "port-8080",
            "port-2049",
            "db1-12",
            "a12-345",
            "12:31",
            "12--31",
            "image-24.10",
            "image-22.04",
            "rack-45-67",
            "order-987654",
            "order-99999999",
            "tenant-9876543210",
        ];

        assert_eq!(dates.iter().find(|name| !is_date(name)), None);
        assert_eq!(others.into_iter().find(is_date), None);
    }
}
