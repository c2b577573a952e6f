//! `leader`: prints who leads, by observing the election. With `--watch`, it prints a line for each
//! change; otherwise the first state also decides the exit code.

use redsync::Fence;
use redsync::inspect::{Inspection, LeaderState};
use redsync_proto::words::quoted;
use serde_json::{Value, json};

use crate::cli::LeaderArgs;
use crate::exit::Exit;
use crate::report::{Failure, Report};
use crate::show::fence::FenceState;
use crate::store::nodes::Client;

pub(crate) async fn leader(
    client: &Client,
    args: &LeaderArgs,
    report: &Report,
) -> Result<Exit, Failure> {
    let name = &args.name;
    let mut observer = client.redsync.election(name).observe();
    let mut printed = None;
    let mut has_clear_state = false;

    loop {
        let (state, inspection) = observer.poll().await?;
        let mut answer = Answer::from_state(state);
        if answer != Answer::Unknown {
            has_clear_state = true;
        } else if !has_clear_state {
            // Only a leader from before this call needs it. The counters of a later one differ just
            // while it is being elected, and it would be printed twice.
            answer = Answer::without_term(&inspection, client);
        }

        if !args.watch {
            return conclude(name, &answer, &inspection, report);
        }
        if printed.as_ref() != Some(&answer) {
            answer.print(name, report)?;
            printed = Some(answer);
        }
    }
}

/// Prints the only answer of a call without `--watch`, and returns its exit code.
fn conclude(
    name: &str,
    answer: &Answer,
    inspection: &Inspection,
    report: &Report,
) -> Result<Exit, Failure> {
    // Prints nothing without a leader, so that `$(redsync leader NAME)` is empty.
    if report.json || !answer.label().is_empty() {
        answer.print(name, report)?;
    }

    Ok(match answer {
        Answer::Led { .. } => Exit::Success,
        Answer::Vacant => {
            report.outcome("vacant", &format!("no candidate leads {}", quoted(name)));
            Exit::Failure
        }
        Answer::Unknown => {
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
    })
}

/// Who leads. Unlike in a [`LeaderState`], a leader may lack its term.
#[derive(PartialEq, Eq)]
enum Answer {
    Led {
        label: String,
        term: Option<Fence>,
        token: String,
    },
    Vacant,
    Unknown,
}

impl Answer {
    fn from_state(state: LeaderState) -> Self {
        match state {
            LeaderState::Led(leader) => Self::Led {
                label: leader.label,
                term: Some(leader.term),
                token: leader.token,
            },
            LeaderState::Vacant => Self::Vacant,
            _ => Self::Unknown,
        }
    }

    /// Names the holder if the nodes' counters disagree. A standby's failed attempts raise the
    /// counter of each node that has stalled, so even the smallest need not be the term.
    fn without_term(inspection: &Inspection, client: &Client) -> Self {
        let counters_disagree = FenceState::from_inspection(inspection) == FenceState::Unclear;
        // An election leaves a counter on a majority. Any other holder is no leader.
        let counters = inspection.nodes().iter().filter_map(|node| node.fence);
        let may_be_elected = counters.count() >= client.majority();

        match inspection.holder() {
            Some(holder) if counters_disagree && may_be_elected => Self::Led {
                label: holder.to_string(),
                term: None,
                token: holder.token().to_owned(),
            },
            _ => Self::Unknown,
        }
    }

    fn print(&self, name: &str, report: &Report) -> Result<(), Failure> {
        report.result(self.label(), || self.to_json(name))
    }

    /// Empty if no candidate leads, or if that is unknown.
    fn label(&self) -> &str {
        match self {
            Self::Led { label, .. } => label,
            Self::Vacant | Self::Unknown => "",
        }
    }

    fn to_json(&self, name: &str) -> Value {
        let (state, label, term, token) = match self {
            Self::Led { label, term, token } => ("led", Some(label), *term, Some(token)),
            Self::Vacant => ("vacant", None, None, None),
            Self::Unknown => ("unknown", None, None, None),
        };
        json!({ "name": name, "state": state, "leader": label, "term": term, "token": token })
    }
}
