//! `leader`: prints who leads, by observing the election. With `--watch`, it prints a line for each
//! change; otherwise the first state also decides the exit code.

use redsync::inspect::LeaderState;
use redsync_proto::words::quoted;
use serde_json::{Value, json};

use crate::cli::LeaderArgs;
use crate::exit::Exit;
use crate::report::{Failure, Report};
use crate::store::nodes::Client;

pub(crate) async fn leader(
    client: &Client,
    args: &LeaderArgs,
    report: &Report,
) -> Result<Exit, Failure> {
    let name = &args.name;
    let mut observer = client.redsync.election(name).observe();

    loop {
        let state = observer.next().await?;
        let label = if let LeaderState::Led(leader) = &state {
            leader.to_string()
        } else {
            String::new()
        };

        // Prints nothing without a leader, so that `$(redsync leader NAME)` is empty.
        if args.watch || report.json || !label.is_empty() {
            report.result(label, || to_json(name, &state))?;
        }
        if args.watch {
            continue;
        }

        return Ok(match state {
            LeaderState::Led(_) => Exit::Success,
            LeaderState::Vacant => {
                report.outcome("vacant", &format!("no candidate leads {}", quoted(name)));
                Exit::Failure
            }
            _ => {
                let inspection = client.redsync.inspect(name).await?;
                let reasons = inspection.describe_failures().to_string();
                let why = if reasons.is_empty() {
                    "`redsync status` shows each node's answer"
                } else {
                    &reasons
                };
                report.outcome(
                    "unknown",
                    &format!("it is not clear who leads {}: {why}", quoted(name)),
                );
                Exit::from_remedy(inspection.remedy())
            }
        });
    }
}

/// Returns the state as JSON. `leader`, `term` and `token` are null if no candidate leads, or if
/// that is unknown.
fn to_json(name: &str, state: &LeaderState) -> Value {
    let (word, leader) = match state {
        LeaderState::Led(leader) => ("led", Some(leader)),
        LeaderState::Vacant => ("vacant", None),
        _ => ("unknown", None),
    };
    json!({
        "name": name,
        "state": word,
        "leader": leader.map(|leader| &leader.label),
        "term": leader.map(|leader| leader.term),
        "token": leader.map(|leader| &leader.token),
    })
}
