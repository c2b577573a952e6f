//! Words the advice for schedules that come from other schedulers: systemd's shorthands, and Quartz's
//! numbers for weekdays. redsync refuses both.

use super::{WEEKDAY, WEEKDAYS};
use crate::protocol::words::Message;

/// Returns what to write instead, if `words` are one of systemd's shorthands, perhaps with a time zone.
pub(super) fn advice_for_systemd(words: &[&str]) -> Option<String> {
    let is_in_zone_name = |c: char| c.is_ascii_alphanumeric() || "/_+-".contains(c);
    let (word, zone) = match *words {
        [word] => (word, String::new()),
        [word, zone]
            if zone.starts_with(char::is_uppercase) && zone.chars().all(is_in_zone_name) =>
        {
            (word, format!("TZ={zone} "))
        }
        _ => return None,
    };

    let word = word.to_ascii_lowercase();
    let shorthand = word.trim_prefix("oncalendar=");
    let fields = match shorthand {
        "minutely" => "* * * * *",
        "hourly" => "0 * * * *",
        "daily" => "0 0 * * *",
        "weekly" => "0 0 * * mon",
        "monthly" => "0 0 1 * *",
        "quarterly" => "0 0 1 1,4,7,10 *",
        "semiannually" | "semi-annually" | "biannually" | "bi-annually" => "0 0 1 1,7 *",
        "yearly" | "annually" => "0 0 1 1 *",
        _ => return None,
    };
    Some(format!("for systemd's {shorthand}, write '{zone}{fields}'"))
}

/// Returns both readings if the valid schedule `words` may come from Quartz, and means other weekdays there.
pub(crate) fn conflict_with_quartz(words: &[&str]) -> Option<Message> {
    // A crontab has neither a `?` nor a year.
    if words.len() != 7 && !words.iter().any(|word| word.contains('?')) {
        return None;
    }

    let field = words[words.len().min(6) - 1];
    let (here, in_quartz) = (with_names(field, 0)?, with_names(field, 1)?);
    if WEEKDAY.parse(&here).map(fold_sunday) == WEEKDAY.parse(&in_quartz).map(fold_sunday) {
        return None;
    }
    let cause = format!("the day of week {field} is {here} in cron, and {in_quartz} in Quartz");
    Some(Message::new(cause).with_fix(format!(
        "write {here} or {in_quartz}, whichever you mean; a job that has run with these numbers ran on {here}"
    )))
}

/// Replaces the numbers of weekdays in `field` by their names, where Sunday has the number `sunday`.
/// Returns `None` if a number is lower than that.
fn with_names(field: &str, sunday: usize) -> Option<String> {
    let name = |day: &str| match day.parse::<usize>() {
        Ok(number) => Some(WEEKDAYS[number.checked_sub(sunday)? % 7][..3].to_owned()),
        Err(_) => Some(day.to_owned()),
    };
    let part_with_names = |part: &str| {
        let (days, rest) = part.split_at(part.find(['/', '#', 'L', 'l']).unwrap_or(part.len()));
        let days = match days.split_once('-') {
            Some((first, last)) => format!("{}-{}", name(first)?, name(last)?),
            // In both readings, steps from a single number go on up to 7.
            None if rest.starts_with('/') && days.parse::<usize>().is_ok() => {
                format!("{}-{}", name(days)?, name("7")?)
            }
            None => name(days)?,
        };
        Some(days + rest)
    };

    let parts: Option<Vec<String>> = field.split(',').map(part_with_names).collect();
    Some(parts?.join(","))
}

/// Moves the bit for Sunday as 7 to that for Sunday as 0.
const fn fold_sunday(weekdays: u64) -> u64 {
    (weekdays | (weekdays >> 7 & 1)) & !(1 << 7)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conflict(schedule: &str) -> Option<String> {
        conflict_with_quartz(&schedule.split(' ').collect::<Vec<_>>())
            .map(|message| message.to_string())
    }

    #[test]
    fn a_number_that_quartz_reads_as_another_day_gets_both_readings() {
        for (schedule, here, in_quartz) in [
            ("0 15 10 ? * 6L", "satL", "friL"),
            ("0 15 10 ? * 2-6", "tue-sat", "mon-fri"),
            ("0 15 10 * * 1,7 *", "mon,sun", "sun,sat"),
            ("15 10 ? * 2#1", "tue#1", "mon#1"),
            ("0 15 10 ? * mon-5", "mon-fri", "mon-thu"),
            ("0 15 10 ? * 2/2", "tue-sun/2", "mon-sat/2"),
        ] {
            let readings = format!(" is {here} in cron, and {in_quartz} in Quartz");
            assert!(
                conflict(schedule).unwrap().contains(&readings),
                "{schedule}"
            );
        }
    }

    #[test]
    fn other_schedules_have_one_reading() {
        for schedule in [
            "@weekly",
            "15 10 * * 6L",
            "0 15 10 * * 6",
            "0 15 10 1 * ?",
            "0 15 10 ? * friL",
            "0 15 10 ? * MON#2",
            "0 15 10 ? * 0",
            "0 15 10 ? * 3,0",
            "0 15 10 ? * 1-7",
            "0 15 10 ? * 1/1",
            "0 15 10 ? * */2",
            "0 15 10 ? * mon/2",
        ] {
            assert_eq!(conflict(schedule), None, "{schedule}");
        }
    }
}
