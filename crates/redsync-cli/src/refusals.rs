//! Refuses command lines that are valid, but would run a job twice, skip it, or run it without its
//! lock. The checks come before the nodes are opened. They apply only to subcommands that take a
//! lock, so that the others can still show and remove what such a call has stored.

use std::env;
use std::time::Duration;

use redsync::inspect::next_times;
use redsync_proto::words::{bare, is_blank};

use crate::cli::Command;
use crate::process::shell_text;
use crate::report::{Failure, Report};
use crate::show::time::now_in_millis;
use crate::text::names;

/// Fails if `command` has such a mistake. Notes names that are only unusual.
pub(crate) fn check(command: &Command, report: &Report) -> Result<(), Failure> {
    if command.acquire().is_some() {
        for name in command.names() {
            check_edges(name, command)?;
        }
    }
    if let Some(run) = command.run() {
        if run.lacks_name {
            return Err(missing_name(&run.name, command));
        }
        if shell_text::escapes_lock(&run.command) {
            let cause =
                "sh reads `&>` as `& >`, so the job would run in the background, without the lock";
            return Err(
                Failure::usage(cause).with_fix("write `>FILE 2>&1`, or `>>FILE 2>&1` to append")
            );
        }
    }
    if let Command::Once(once) = command
        && let Some(schedule) = &once.schedule
    {
        check_cron_zone(schedule)?;
    }

    names::warn_of_unusual(&command.names(), report);
    Ok(())
}

/// Refuses a name that begins or ends with an invisible character. Trimming it would change the
/// keys, and a finished job would run again.
fn check_edges(name: &str, command: &Command) -> Result<(), Failure> {
    let is_invisible = |c: &char| is_blank(*c) || *c == '\u{200b}';
    let first = name.chars().next().filter(is_invisible);
    let last = name.chars().next_back().filter(is_invisible);
    let (edge, character) = match (first, last) {
        (Some(first), _) => ("begins", first),
        (None, Some(last)) => ("ends", last),
        (None, None) => return Ok(()),
    };

    let (what, how) = match character {
        '\r' => ("a carriage return", " (dos2unix converts a file)"),
        '\u{feff}' => ("a byte order mark", " (dos2unix converts a file)"),
        '\n' => ("a line break", ""),
        _ => ("a blank", ""),
    };
    let cause =
        format!("the name {name:?} {edge} with {what}, so it is another lock than it seems to be");
    let when = when_to_rename(command);
    Err(Failure::usage(cause).with_fix(format!("correct the name{how} {when}")))
}

/// Returns the failure for `PROGRAM -c TEXT` without a name before it.
fn missing_name(program: &str, command: &Command) -> Failure {
    let cause = format!(
        "the lock's name seems to be missing: all jobs that begin with {program:?} would count as one"
    );
    let (program, when) = (names::for_shell(program), when_to_rename(command));
    Failure::usage(cause).with_fix(format!(
        "write `NAME -- {program} -c TEXT` {when}; to keep that name, write `{program} -- sh -c TEXT`"
    ))
}

/// Refuses a call at a time that `schedule` has only in the zone of `CRON_TZ`. Some crons ignore that
/// variable, so only the time of the call shows that this one obeys it.
fn check_cron_zone(schedule: &str) -> Result<(), Failure> {
    const MINUTE: Duration = Duration::from_secs(60);

    let variable = env::var("CRON_TZ").unwrap_or_default();
    let zone = bare(&variable);
    if zone.is_empty() {
        return Ok(());
    }

    let now = Duration::from_millis(now_in_millis());
    let has_time_now = |schedule: &str| {
        let times = next_times(schedule, now.saturating_sub(MINUTE), 1).unwrap_or_default();
        times.iter().any(|(time, _)| *time < now + MINUTE / 2)
    };

    // This is invalid, and so has no times, if the schedule names its own zone.
    let in_zone = format!("TZ={zone} {schedule}");
    if has_time_now(&in_zone) && !has_time_now(schedule) {
        let cause = format!(
            "this call seems to follow CRON_TZ={zone}, but --schedule is read in another time zone, so runs can be skipped"
        );
        let fix = format!(
            "if your cron ignores CRON_TZ, as Debian's does, unset it; otherwise write --schedule {} on \
             all machines just before the next scheduled time, or the last run may be repeated",
            names::for_shell(&in_zone)
        );
        return Err(Failure::usage(cause).with_fix(fix));
    }
    Ok(())
}

/// Says when a name can change without a second holder or a second run.
const fn when_to_rename(command: &Command) -> &'static str {
    match command {
        Command::Once(once) if once.schedule.is_some() => {
            "on all machines just before the next scheduled time, because the record of the last run \
             stays under the old name"
        }
        Command::Once(_) => {
            "on all machines just before the job is due again, because the record of the last run \
             stays under the old name"
        }
        _ => "on all machines, while nobody holds the lock under the old name",
    }
}
