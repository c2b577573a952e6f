//! The syntax of schedules, which `redsync schedule --help` and the manual page show.

use crate::help::{Section, Table};

pub(crate) const SAMPLE_SCHEDULES: Section = ("Sample schedules", SAMPLES);

pub(crate) const SCHEDULE_RULES: Section = ("The syntax of schedules", RULES);

/// A test compares the times of each row with those of `systemd-analyze calendar`.
pub(crate) const ON_CALENDAR: Section = ("From OnCalendar to CRON", TRANSLATIONS);

/// Each row must fit on one line.
const SAMPLES: Table = &[
    ("30 2 * * *", "at 02:30 every day"),
    ("0 9,17 * * mon-fri", "at 09:00 and 17:00 on weekdays"),
    ("30 2 L * *", "at 02:30 on the last day of each month"),
    (
        "0 6 * * mon#1,friL",
        "at 06:00 on each month's first Monday and last Friday",
    ),
    ("*/10 * * * * *", "every ten seconds"),
    ("@daily", "at midnight"),
];

const RULES: Table = &[
    (
        "Fields",
        "A schedule has the five fields of a crontab: minute, hour, day of month, month and day of \
         week. To specify seconds, add a sixth field at the front. A seventh field, for the year, \
         must be *. To set the time zone, begin the schedule with it, as in TZ=Europe/Berlin.",
    ),
    (
        "@hourly, @daily, @weekly, @monthly, @yearly",
        "These mean the start of each hour, day and so on. @weekly is on Sunday, whereas systemd's \
         `weekly` is on Monday.",
    ),
    (
        "Day of month and day of week",
        "As in Vixie cron, if you set both fields, the job runs when either matches. If one of the \
         two begins with *, both must match.",
    ),
    (
        "The last day of the month",
        "L or l as the day of month means its last day, alone or in a list such as 15,L. redsync \
         does not support 15W, the weekday nearest to the 15th.",
    ),
    (
        "The first Monday of the month",
        "As the day of week, mon#1 to mon#5 mean the first to the fifth Monday of the month, and \
         friL means its last Friday. You can list them, and use numbers, as in 1#1,5L. A month \
         without a fifth Monday has no run for mon#5.",
    ),
    (
        "Quartz and Rust's cron crate",
        "These count Sunday as 1, so their 2-6 means Monday to Friday. In redsync, as in Spring, \
         Sunday is 0 or 7, and Monday is 1. When you migrate, write names such as mon-fri. redsync \
         refuses the ambiguous numbers only if the schedule has a ? or a seventh field.",
    ),
    (
        "AWS and supercronic",
        "Their sixth field is the year, at the end, so remove it. redsync would read the first \
         field as seconds. `once` exits with 64 if it is called at a time that fits the schedule \
         only with the last field as a year.",
    ),
    (
        "systemd timers",
        "Translate the value of OnCalendar as shown below. Then compare the output of `redsync \
         schedule` with that of `systemd-analyze calendar`.",
    ),
];

/// Each row must fit on one line.
const TRANSLATIONS: Table = &[
    ("daily", "0 0 * * *"),
    ("weekly", "0 0 * * mon"),
    ("*:0/15", "*/15 * * * *"),
    ("*-*-* 6,18:00", "0 6,18 * * *"),
    ("Mon..Fri 09:30", "30 9 * * mon-fri"),
    ("Sun *-*-1..7 01:00", "0 1 * * sun#1"),
    ("*-*-01 03:00 Europe/Berlin", "TZ=Europe/Berlin 0 3 1 * *"),
];
