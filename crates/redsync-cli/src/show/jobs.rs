//! Formats scheduled jobs as a table, as JSON, and in the Prometheus text format. The table moves
//! its last columns to lines of their own if it would be too wide.

use std::time::Duration;

use redsync::inspect::{Holder, Job, JobAttempt, JobOutcome, JobState};
use redsync_proto::words::clean;
use serde_json::{Value, json};

use crate::show::time::{moment, now_in_millis, relative, roughly};
use crate::text::names;

/// Returns a sort key that puts jobs in trouble first.
pub(crate) const fn urgency(state: JobState) -> u8 {
    match state {
        JobState::Ok => 3,
        JobState::Running | JobState::Paused => 2,
        JobState::Overdue | JobState::Unknown => 1,
        _ => 0,
    }
}

/// Returns a row for each job. If the rows would be too wide, the last columns move to lines below
/// each row.
pub(crate) fn table(jobs: &[Job], grace: Duration) -> String {
    let now = Duration::from_millis(now_in_millis());
    let rows: Vec<_> = jobs.iter().map(|job| row(job, grace, now)).collect();

    let mut widths = HEADINGS.map(str::len).to_vec();
    for row in &rows {
        for (column, (width, cell)) in widths.iter_mut().zip(row).enumerate() {
            let length = cell.chars().count();
            let is_long_name = column == 0 && length > MAX_NAME_WIDTH;
            if !is_long_name {
                *width = length.max(*width);
            }
        }
    }
    while widths.len() > FIXED_COLUMNS
        && widths.iter().map(|width| width + 2).sum::<usize>() > MAX_WIDTH + 2
    {
        widths.pop();
    }

    let mut lines = vec![line(&HEADINGS, &widths)];
    for (job, row) in jobs.iter().zip(&rows) {
        lines.push(line(row, &widths));
        let details = pause_to_text(job).into_iter().chain(running_to_text(job));
        lines.extend(details.map(|detail| format!("  {detail}")));
        for (heading, cell) in HEADINGS.iter().zip(row).skip(widths.len()) {
            if cell != NOTHING {
                lines.push(format!("  {}: {cell}", heading.to_lowercase()));
            }
        }
    }
    lines.join("\n")
}

/// Returns the lines of `status` that the run record cannot provide. Each begins with a line break.
pub(crate) fn status_lines(job: &Job) -> String {
    let now = Duration::from_millis(now_in_millis());
    let mut text = format!("\n  the job's state is {}", job.state(Job::DEFAULT_GRACE));
    if let Some(schedule) = &job.schedule {
        text.push_str(&format!(
            "; its schedule is {}",
            clean(schedule, usize::MAX)
        ));
    }

    if let Some(pause) = pause_to_text(job) {
        text.push_str(&format!("\n  it is {pause}"));
    }
    if let Some(failure) = &job.last_failure {
        text.push_str(&format!(
            "\n  it last failed in a run that started {}",
            attempt_to_text(failure, now)
        ));
    }
    text
}

pub(crate) fn to_json(job: &Job, grace: Duration) -> Value {
    let mut object = json!(job);
    object["state"] = json!(job.state(grace));
    object
}

/// Returns the same gauge that the library's loop records, and one for each pause.
pub(crate) fn to_prometheus(jobs: &[Job], prefix: &str) -> String {
    const GAUGE: &str = "redsync_job_due_timestamp_seconds";
    const PAUSE: &str = "redsync_job_paused_until_timestamp_seconds";

    let mut text =
        format!("# HELP {GAUGE} The first scheduled time of a job since its last success.\n");
    text.push_str(&format!("# TYPE {GAUGE} gauge\n"));

    let mut pauses = String::new();
    for job in jobs {
        let mut labels = format!("name={}", label_value(job.name.as_str()));
        if !prefix.is_empty() {
            labels.push_str(&format!(",prefix={}", label_value(prefix)));
        }
        text.push_str(&format!("{GAUGE}{{{labels}}} {}\n", job.due.as_secs()));

        if let Some(until) = job.paused_until {
            let by = label_value(job.paused_by.as_deref().unwrap_or_default());
            pauses.push_str(&format!(
                "{PAUSE}{{{labels},by={by}}} {}\n",
                until.as_secs()
            ));
        }
    }

    if !pauses.is_empty() {
        text.push_str(&format!("# HELP {PAUSE} The end of a job's pause.\n"));
        text.push_str(&format!("# TYPE {PAUSE} gauge\n{pauses}"));
    }
    text
}

fn label_value(text: &str) -> String {
    format!(
        "\"{}\"",
        text.replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
    )
}

fn row(job: &Job, grace: Duration, now: Duration) -> [String; 6] {
    let attempt = |attempt: &Option<JobAttempt>| match attempt {
        Some(attempt) => attempt_to_text(attempt, now),
        None => NOTHING.to_owned(),
    };
    [
        names::shown(job.name.as_str()),
        job.state(grace).to_string(),
        clean(job.schedule.as_deref().unwrap_or(NOTHING), usize::MAX),
        relative(job.next, now),
        attempt(&job.last_success),
        attempt(&job.last_failure),
    ]
}

fn line(cells: &[impl AsRef<str>], widths: &[usize]) -> String {
    let mut line = String::new();
    for (cell, width) in cells.iter().zip(widths) {
        line.push_str(&format!("{:width$}  ", cell.as_ref()));
    }
    line.trim_end().to_owned()
}

/// Describes the pause: `paused by web-1:20 until 2027-03-13T12:00:00Z`.
fn pause_to_text(job: &Job) -> Option<String> {
    let by = clean(
        job.paused_by.as_deref().unwrap_or("an operator"),
        usize::MAX,
    );
    Some(format!(
        "paused by {by} until {}",
        moment(job.paused_until?)
    ))
}

/// Describes the current run: `running for 3 h 2 min on web-1:20`.
fn running_to_text(job: &Job) -> Option<String> {
    let owner = owner(job.running.as_ref()?);
    Some(match job.running_for {
        Some(time) => format!("running for {} on {owner}", roughly(time)),
        None => format!("running on {owner}"),
    })
}

/// Describes an attempt: `3 h 2 min ago on web-1:20: exit code 3`.
fn attempt_to_text(attempt: &JobAttempt, now: Duration) -> String {
    // The other machine's clock may be a little ahead.
    let began = attempt
        .holder
        .since()
        .map_or(attempt.scheduled, Duration::from_millis)
        .min(now);
    let text = format!("{} on {}", relative(began, now), owner(&attempt.holder));

    match &attempt.reason {
        _ if attempt.outcome == JobOutcome::Crashed => {
            format!("{text}: it probably crashed or was killed")
        }
        Some(reason) => format!("{text}: {}", clean(reason, usize::MAX)),
        None if attempt.outcome == JobOutcome::Unknown => format!("{text} (outcome unknown)"),
        None => text,
    }
}

fn owner(holder: &Holder) -> String {
    clean(holder.owner().unwrap_or("an unknown machine"), usize::MAX)
}

const HEADINGS: [&str; 6] = [
    "JOB",
    "STATE",
    "SCHEDULE",
    "NEXT",
    "LAST SUCCESS",
    "LAST FAILURE",
];

/// The columns that always stay in the row.
const FIXED_COLUMNS: usize = 4;

const MAX_WIDTH: usize = 120;

/// A longer name shifts the cells of its own row, and does not widen the others.
const MAX_NAME_WIDTH: usize = 32;

/// An empty cell.
const NOTHING: &str = "-";
