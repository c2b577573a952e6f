//! Turns a procedure into plain text. It knows only the Markdown that those use: subheadings, paragraphs,
//! lists of one level, blocks of code, bold text and links.

use redsync_proto::words::Topic;

use crate::text::wrapping::wrap;

/// Returns `markdown` in lines of at most `width` columns. Lines of code stay whole.
pub(super) fn plain_text(markdown: &str, width: usize) -> String {
    let blocks = markdown.trim().split("\n\n").map(|block| {
        if block.trim_start().starts_with("```") {
            code(block)
        } else if let Some(heading) = block.strip_prefix("## ") {
            format!("{heading}\n{}", "-".repeat(heading.len()))
        } else {
            let items = items(block).into_iter().map(|it| paragraph(&it, width));
            items.collect::<Vec<_>>().join("\n")
        }
    });
    blocks.collect::<Vec<_>>().join("\n\n")
}

/// Indents the lines between the fences.
fn code(block: &str) -> String {
    let lines = block.lines().filter(|line| !line.trim().starts_with("```"));
    let lines: Vec<_> = lines.map(|line| format!("    {line}")).collect();
    lines.join("\n")
}

/// Joins the lines of a paragraph, or those of each item of a list.
fn items(block: &str) -> Vec<String> {
    let mut items: Vec<String> = Vec::new();
    for line in block.lines() {
        match items.last_mut() {
            Some(item) if marker(line).is_empty() => item.extend([" ", line.trim()]),
            _ => items.push(line.to_owned()),
        }
    }
    items
}

/// Returns the `* ` or `1. ` with which `line` begins an item, or an empty text.
fn marker(line: &str) -> &str {
    match line.as_bytes() {
        [b'*', b' ', ..] => &line[..2],
        [b'1'..=b'9', b'.', b' ', ..] => &line[..3],
        _ => "",
    }
}

fn paragraph(item: &str, width: usize) -> String {
    // A further paragraph of an item has blanks in place of the marker.
    let text = item[marker(item).len()..].trim_start();
    let prefix = &item[..item.len() - text.len()];
    let text = without_links(&text.replace("**", ""));
    format!("{prefix}{}", wrap(&text, prefix.len(), prefix.len(), width))
}

/// Replaces each link by its words. If it leads to a topic, the command for that follows them.
fn without_links(mut text: &str) -> String {
    let mut plain = String::new();
    while let Some((start, rest)) = text.split_once("](")
        && let Some((before, words)) = start.rsplit_once('[')
        && let Some((target, after)) = rest.split_once(')')
    {
        plain.push_str(before);
        match topic_at(target) {
            Some(topic) => plain.push_str(&topic.after(words)),
            None => plain.push_str(words),
        }
        text = after;
    }
    plain + text
}

fn topic_at(target: &str) -> Option<Topic> {
    let (name, _) = target.split_once(".md")?;
    Topic::ALL.into_iter().find(|topic| topic.name() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_becomes_words_and_indentation() {
        let markdown = "\n## Steps\n\n**First** read\n[this](limits.md#sizes).\n\n1. Then\n   \
                        [save it](settings.md).\n2. Run:\n\n   ```text\n   \
                        CONFIG SET a-long-name a-long-value\n   ```\n\n   That is all there is to do.\n";

        assert_eq!(
            plain_text(markdown, 24),
            "Steps\n-----\n\nFirst read this.\n\n1. Then save it\n   (redsync explain settings).\n2. Run:\n\n       \
             CONFIG SET a-long-name a-long-value\n\n   That is all there is\n   to do."
        );
    }
}
