//! `jobs`: lists the scheduled jobs and their states, with jobs in trouble first. For monitors,
//! `--check` turns the states into an exit code, and `--prometheus` prints gauges.

use std::collections::BTreeMap;

use redsync::Error;
use redsync::inspect::{Job, JobState, Search};
use redsync_proto::words::quoted;
use serde_json::{Value, json};

use super::ls::report_omissions;
use super::orders::{action_in, order};
use crate::cli::JobsArgs;
use crate::exit::Exit;
use crate::report::{Failure, Report, print};
use crate::show::jobs;
use crate::store::nodes::Client;

pub(crate) async fn jobs(
    client: &Client,
    args: &JobsArgs,
    report: &Report,
) -> Result<Exit, Failure> {
    if let Some(name) = &args.forget {
        return forget(client, name, report).await;
    }
    if let Some((action, name)) = action_in(args) {
        return order(client, action, name, report).await;
    }

    let Matches {
        mut found,
        unmatched,
        mut unreadable,
        omissions,
    } = find(client, &args.patterns).await?;
    found.sort_by_key(|job| jobs::urgency(job.state(args.grace)));

    if found.is_empty() && !unreadable.is_empty() {
        // An empty list would claim that there are no jobs.
    } else if args.prometheus {
        print(&jobs::to_prometheus(&found, &client.prefix))?;
    } else if report.json || !found.is_empty() {
        let to_json = || {
            let found: Value = found
                .iter()
                .map(|job| jobs::to_json(job, args.grace))
                .collect();
            json!({ "jobs": found, "unmatched": unmatched, "complete": omissions.is_empty() })
        };
        report.result(jobs::table(&found, args.grace), to_json)?;
    }

    report_omissions(&omissions, report);
    for pattern in &unmatched {
        let problem = match pattern.as_str() {
            EVERYTHING => "there is no scheduled job".to_owned(),
            pattern => format!("no scheduled job matches {}", quoted(pattern)),
        };
        let message = format!(
            "{problem} (only jobs with --schedule are listed); redsync asked {}",
            client.location()
        );
        // A check that fails always says why.
        if args.check {
            report.warning("no_job", &message);
        } else {
            report.outcome("no_job", &message);
        }
    }

    if let Some(last) = unreadable.pop() {
        for error in unreadable {
            report.failure(&error.into());
        }
        return Err(last.into());
    }

    // A job that has vanished is trouble too: the nodes may have lost their data.
    let is_healthy = |job: &Job| {
        matches!(
            job.state(args.grace),
            JobState::Ok | JobState::Running | JobState::Paused
        )
    };
    let are_all_healthy =
        unmatched.is_empty() && omissions.is_empty() && found.iter().all(is_healthy);
    Ok(if args.check && !are_all_healthy {
        Exit::Failure
    } else {
        Exit::Success
    })
}

struct Matches {
    /// The jobs that match any pattern, sorted by name.
    found: Vec<Job>,
    /// The patterns that match no job.
    unmatched: Vec<String>,
    /// An error for each job whose keys hold other data.
    unreadable: Vec<Error>,
    /// Why jobs may be missing.
    omissions: Vec<String>,
}

async fn find(client: &Client, patterns: &[String]) -> Result<Matches, Error> {
    let everything = [EVERYTHING.to_owned()];
    let patterns = if patterns.is_empty() {
        &everything
    } else {
        patterns
    };

    let mut found = BTreeMap::new();
    let mut unmatched = Vec::new();
    let mut unreadable = Vec::new();
    let mut omissions = Vec::new();
    for pattern in patterns {
        let jobs = client
            .redsync
            .find_jobs(&Search::matching(pattern)?, &mut omissions)
            .await?;
        if jobs.is_empty() {
            unmatched.push(pattern.clone());
        }
        for job in jobs {
            match job {
                Ok(job) => _ = found.insert(job.name.clone(), job),
                Err(error) => unreadable.push(error),
            }
        }
    }
    Ok(Matches {
        found: found.into_values().collect(),
        unmatched,
        unreadable,
        omissions,
    })
}

async fn forget(client: &Client, name: &str, report: &Report) -> Result<Exit, Failure> {
    if !client.redsync.forget_job(name).await? {
        let failure = Failure::new(
            Exit::Failure,
            "no_job",
            format!("there is no scheduled job {}", quoted(name)),
        );
        return Err(client.with_location(failure));
    }

    if report.json || !report.quiet {
        let text = format!("job {} is off the list until it next starts", quoted(name));
        report.result(text, || json!({ "name": name, "forgotten": true }))?;
    }
    Ok(Exit::Success)
}

const EVERYTHING: &str = "*";
