//! `explain`: prints the procedure for a change to the servers. Each topic is a file of `manual/`, which is
//! built into the command. It needs no nodes.

mod plain_text;

use redsync_proto::words::Topic;
use serde_json::{Value, json};

use self::plain_text::plain_text;
use crate::exit::Exit;
use crate::report::{Failure, Report};
use crate::show::layout::Layout;

pub(crate) fn explain(topic: Option<Topic>, report: &Report) -> Result<Exit, Failure> {
    let Some(topic) = topic else {
        return list(report);
    };

    let width = Layout::of_stdout().width.unwrap_or(MAX_WIDTH);
    let (title, markdown) = procedure(topic);
    let text = |width| plain_text(markdown, width);
    let underline = "=".repeat(title.len());
    report.result(
        format_args!("{title}\n{underline}\n\n{}", text(width.min(MAX_WIDTH))),
        || json!({ "topic": topic.name(), "title": title, "text": text(MAX_WIDTH) }),
    )?;
    Ok(Exit::Success)
}

fn list(report: &Report) -> Result<Exit, Failure> {
    let title = |topic| procedure(topic).0;
    let line = |topic: Topic| format!("redsync explain {:<13}{}", topic.name(), title(topic));
    let object = |topic: Topic| json!({ "topic": topic.name(), "title": title(topic) });
    report.result(
        Topic::ALL.map(line).join("\n"),
        || json!({ "topics": Value::from_iter(Topic::ALL.map(object)) }),
    )?;
    Ok(Exit::Success)
}

/// Returns the topic's title, and the Markdown below it.
fn procedure(topic: Topic) -> (&'static str, &'static str) {
    let file = match topic {
        Topic::Persistence => include_str!("../../../manual/persistence.md"),
        Topic::Eviction => include_str!("../../../manual/eviction.md"),
        Topic::Replicas => include_str!("../../../manual/replicas.md"),
        Topic::Sentinels => include_str!("../../../manual/sentinels.md"),
        Topic::Cluster => include_str!("../../../manual/cluster.md"),
        Topic::Settings => include_str!("../../../manual/settings.md"),
        Topic::Nodes => include_str!("../../../manual/nodes.md"),
        Topic::Maintenance => include_str!("../../../manual/maintenance.md"),
        Topic::Resharding => include_str!("../../../manual/resharding.md"),
    };
    let (heading, markdown) = file.split_once('\n').unwrap_or_default();
    (heading.trim_start_matches("# "), markdown)
}

/// As for the help.
const MAX_WIDTH: usize = 79;
