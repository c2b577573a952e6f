//! `explain`: prints the procedure for a change to the servers. The text is a section of the manual, whose
//! pages are built into the command. It needs no nodes.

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
    let title = title(topic);
    let text = |width| plain_text(section(title), width);
    let underline = "=".repeat(title.len());
    report.result(
        format_args!("{title}\n{underline}\n\n{}", text(width.min(MAX_WIDTH))),
        || json!({ "topic": topic.name(), "title": title, "text": text(MAX_WIDTH) }),
    )?;
    Ok(Exit::Success)
}

fn list(report: &Report) -> Result<Exit, Failure> {
    let line = |topic: Topic| format!("redsync explain {:<13}{}", topic.name(), title(topic));
    let object = |topic: Topic| json!({ "topic": topic.name(), "title": title(topic) });
    report.result(
        Topic::ALL.map(line).join("\n"),
        || json!({ "topics": Value::from_iter(Topic::ALL.map(object)) }),
    )?;
    Ok(Exit::Success)
}

/// Returns the heading of the topic's section.
pub(crate) const fn title(topic: Topic) -> &'static str {
    match topic {
        Topic::Persistence => "Turn on persistence",
        Topic::Eviction => "Turn off eviction",
        Topic::Replicas => "Require replicas",
        Topic::Sentinels => "Tune the sentinels",
        Topic::Cluster => "Tune a cluster",
        Topic::Settings => "Change a server's settings",
    }
}

/// Returns the Markdown between the heading `title` and the next heading.
fn section(title: &str) -> &'static str {
    let heading = format!("# {title}\n");
    let found = PAGES.iter().find_map(|page| page.split_once(&heading));
    let (_, rest) = found.unwrap_or_default();
    rest.split_once("\n#").map_or(rest, |(section, _)| section)
}

const PAGES: [&str; 2] = [
    include_str!("../../../manual/servers.md"),
    include_str!("../../../manual/failovers.md"),
];

/// As for the help.
const MAX_WIDTH: usize = 79;
