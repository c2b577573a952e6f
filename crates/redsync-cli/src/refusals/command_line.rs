//! Finds the mistakes in a command line. A name is checked only for subcommands that take a lock, so that the
//! others can still show and remove what such a call has stored.

use std::env;
use std::time::Duration;

use redsync::Lease;
use redsync::inspect::next_times;
use redsync::node::redacted;
use redsync::redis::Finding;
use redsync_proto::words::{bare, is_blank, quoted};

use super::refusal;
use crate::cli::{Command, OnLost, RunArgs};
use crate::process::shell_text;
use crate::show::time::now_in_millis;
use crate::text::names;

pub(super) fn find(command: &Command) -> Vec<Finding> {
    if let Some(url) = all_names(command)
        .into_iter()
        .find(|name| has_password(name))
    {
        // Any other message would show the password.
        let cause = format!("the name {} is a URL with a password", redacted(url.trim()));
        let fix = "pass the server with --node, and choose another name";
        return vec![refusal("url_as_name", cause).with_fix(fix)];
    }

    let mut mistakes = Vec::new();
    if command.acquire().is_some() {
        let names = command.names().into_iter();
        mistakes.extend(names.filter_map(|name| invisible_edge(name, command)));
    }
    if let Some(run) = command.run() {
        mistakes.extend(missing_name(run, command));
        mistakes.extend(escaping_job(run));
        mistakes.extend(unfit_option(run, command));
    }

    match command {
        Command::Once(once) => {
            mistakes.extend(once.schedule.as_deref().and_then(other_zone));
            mistakes.extend(once.schedule.as_deref().and_then(year_as_sixth_field));
        }
        Command::Unlock(unlock) if unlock.force && unlock.lease.parse::<Lease>().is_ok() => {
            let cause = "--force takes a lock's name, but this is a lease";
            let fix = "release it with `redsync unlock LEASE`, without --force";
            mistakes.push(refusal("lease_as_name", cause).with_fix(fix));
        }
        _ => {}
    }
    mistakes
}

/// Returns the names and patterns of locks and of jobs.
fn all_names(command: &Command) -> Vec<&str> {
    let Command::Jobs(jobs) = command else {
        return command.names();
    };
    let named = [
        &jobs.retry,
        &jobs.skip,
        &jobs.pause,
        &jobs.resume,
        &jobs.forget,
    ];
    named
        .into_iter()
        .flatten()
        .chain(&jobs.patterns)
        .map(String::as_str)
        .collect()
}

/// Returns true for the URL of a server that has a password, before its host or as a parameter.
fn has_password(name: &str) -> bool {
    let name = name.trim().to_lowercase();
    let Some((scheme, rest)) = name.split_once("://") else {
        return false;
    };
    let is_server = ["redis", "rediss", "valkey", "valkeys", "unix"]
        .contains(&scheme.split(['+', '-']).next().unwrap_or_default());
    let credentials = rest
        .rsplit_once('@')
        .and_then(|(credentials, _)| credentials.split_once(':'));
    is_server
        && (credentials.is_some_and(|(_, password)| !password.is_empty())
            || ["pass=", "password="].iter().any(|key| rest.contains(key)))
}

fn escaping_job(run: &RunArgs) -> Option<Finding> {
    let cause = "sh reads `&>` as `& >`, so the job would run in the background, without the lock";
    let fix = "write `>FILE 2>&1`, or `>>FILE 2>&1` to append";
    shell_text::escapes_lock(&run.command).then(|| refusal("escaping_job", cause).with_fix(fix))
}

/// Refuses an option of `run` that makes no sense for this `command`.
fn unfit_option(run: &RunArgs, command: &Command) -> Option<Finding> {
    let (shared, has_others) = (run.acquire.shared, !run.and.is_empty());
    let cause = match command {
        Command::Run(_) if shared && has_others => {
            "--shared takes one lock; it cannot be used with --and"
        }

        Command::Once(_) if run.at_least.is_some() => {
            "--at-least is for `run`; `once` already runs the command once in each period"
        }
        Command::Once(_) if shared => {
            "--shared is for `run`; `once` runs its command on one machine"
        }
        Command::Once(_) if has_others => {
            "--and is for `run`; `once` runs its command under one lock"
        }
        Command::Once(_) if run.slots.is_some() => {
            "--slots is for `run`; `once` runs its command under one lock"
        }

        Command::Lead(_) if run.on_lost == OnLost::Warn => {
            "--on-lost warn is for `run` only, because a former leader's command must end"
        }
        Command::Lead(_) if run.acquire.no_fence => {
            "--no-fence is for `run` only, because the fence is the leader's term"
        }
        Command::Lead(_) if shared => {
            "--shared is for `run` only, because there is just one leader"
        }
        Command::Lead(_) if has_others => {
            "--and is for `run` only, because `lead` takes part in just one election"
        }
        Command::Lead(_) if run.slots.is_some() => {
            "--slots is for `run` only, because there is just one leader"
        }
        Command::Lead(_) if run.at_least.is_some() => {
            "--at-least is for `run` only, because the next candidate takes over immediately"
        }
        _ => return None,
    };
    Some(refusal("unfit_option", cause))
}

/// Refuses a name that begins or ends with an invisible character. Trimming it would change the
/// keys, and a finished job would run again.
fn invisible_edge(name: &str, command: &Command) -> Option<Finding> {
    let is_invisible = |c: &char| is_blank(*c) || *c == '\u{200b}';
    let first = name.chars().next().filter(is_invisible);
    let last = name.chars().next_back().filter(is_invisible);
    let (edge, character) = match (first, last) {
        (Some(first), _) => ("begins", first),
        (None, Some(last)) => ("ends", last),
        (None, None) => return None,
    };

    let (what, how) = match character {
        '\r' => ("a carriage return", " (dos2unix converts a file)"),
        '\u{feff}' => ("a byte order mark", " (dos2unix converts a file)"),
        '\n' => ("a line break", ""),
        _ => ("a blank", ""),
    };
    let cause = format!(
        "the name {} {edge} with {what}, so it is another lock than it seems to be",
        quoted(name)
    );
    let when = when_to_rename(command);
    Some(refusal("invisible_edge", cause).with_fix(format!("correct the name{how} {when}")))
}

/// Refuses `PROGRAM -c TEXT` without a name before it.
fn missing_name(run: &RunArgs, command: &Command) -> Option<Finding> {
    let program = &run.name;
    let is_program = if run.name_follows_dashes {
        names::is_interpreter(program)
    } else {
        // Under `run` and `lead`, jobs that share a name only wait for each other.
        matches!(command, Command::Once(_)) && names::is_shell(program)
    };
    if !run.has_shell_text || !is_program {
        return None;
    }

    let cause = format!(
        "the lock's name seems to be missing: all jobs that begin with {} would count as one",
        quoted(program)
    );
    let (program, when) = (names::for_shell(program), when_to_rename(command));
    Some(refusal("missing_name", cause).with_fix(format!(
        "write `NAME -- {program} -c TEXT` {when}; to keep that name, write `{program} -- sh -c TEXT`"
    )))
}

/// Refuses a call at a time that `schedule` has only in the zone of `CRON_TZ`. Some crons ignore that
/// variable, so only the time of the call shows that this one obeys it.
fn other_zone(schedule: &str) -> Option<Finding> {
    let variable = env::var("CRON_TZ").unwrap_or_default();
    let zone = bare(&variable);
    // This is invalid, and so has no times, if the schedule names its own zone.
    let in_zone = format!("TZ={zone} {schedule}");
    if zone.is_empty() || !has_time_now(&in_zone) || has_time_now(schedule) {
        return None;
    }

    let cause = format!(
        "this call seems to follow CRON_TZ={zone}, but --schedule is read in another time zone, so runs can be skipped"
    );
    let fix = format!(
        "if your cron ignores CRON_TZ, as Debian's does, unset it; otherwise write --schedule {} on \
         all machines just before the next scheduled time, or the last run may be repeated",
        names::for_shell(&in_zone)
    );
    Some(refusal("other_zone", cause).with_fix(fix))
}

/// Refuses a call at a time that `schedule` has only if its sixth field is the year, as supercronic reads it.
fn year_as_sixth_field(schedule: &str) -> Option<Finding> {
    let words: Vec<&str> = bare(schedule).split_whitespace().collect();
    let fields = words.iter().filter(|word| !word.contains("TZ=")).count();
    let (last, others) = words.split_last()?;
    let without_year = others.join(" ");
    let first_number = last.split(|c: char| !c.is_ascii_digit()).next()?;
    let may_be_year = last.starts_with(['*', '?']) || first_number.len() == 4;
    if fields != 6 || !may_be_year || !has_time_now(&without_year) || has_time_now(schedule) {
        return None;
    }

    let cause = "this call seems to follow a scheduler that reads the sixth field as the year, but redsync reads \
                 the first of six as seconds, so runs can be skipped";
    let fix = format!(
        "write --schedule {}; if the first field does mean seconds, add a seventh field, `*`",
        names::for_shell(&without_year)
    );
    Some(refusal("year_as_sixth_field", cause).with_fix(fix))
}

/// Returns true if a scheduler that follows `schedule` could have started this call.
fn has_time_now(schedule: &str) -> bool {
    const MINUTE: Duration = Duration::from_mins(1);

    let now = Duration::from_millis(now_in_millis());
    let times = next_times(schedule, now.saturating_sub(MINUTE), 1).unwrap_or_default();
    times.iter().any(|(time, _)| *time < now + MINUTE / 2)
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
