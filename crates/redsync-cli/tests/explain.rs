//! `redsync explain`.

use std::fs;
use std::path::Path;

use redsync_proto::words::Topic;

use crate::support::Machine;

#[test]
fn each_topic_is_plain_text_that_needs_no_nodes_and_no_other_page() {
    let machine = Machine::with_urls("no such URL");
    let listed = machine.redsync(["explain"]);
    for topic in Topic::ALL {
        listed.stdout_has(&format!("redsync explain {} ", topic.name()));

        let outcome = machine.redsync(["explain", topic.name()]);

        outcome.exits(0);
        outcome.stdout_has(command_of(topic));
        for markup in ["](", "**", "```", ".md", "\n#", "\n|"] {
            outcome.stdout_lacks(markup);
        }
        let is_narrow = |line: &str| line.len() < 80;
        assert!(outcome.stdout.lines().all(is_narrow), "{}", outcome.stdout);
    }
}

/// Returns a part of a command that the topic's procedure must give.
fn command_of(topic: Topic) -> &'static str {
    match topic {
        Topic::Nodes => "redsync ls -v",
        Topic::Maintenance => "SENTINEL FAILOVER",
        Topic::Resharding => " SETSLOT ",
        _ => " SET ",
    }
}

/// The plain text drops any other target.
#[test]
fn each_link_of_a_topic_leads_to_a_topic() {
    let files = Topic::ALL.map(|topic| format!("{}.md", topic.name()));
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("manual");
    for file in &files {
        let text = fs::read_to_string(folder.join(file)).unwrap();

        for rest in text.split("](").skip(1) {
            let (target, _) = rest.split_once(')').unwrap();
            assert!(files.iter().any(|it| it == target), "{file}: {target}");
        }
    }
}

#[test]
fn no_topic_refers_to_a_page_that_it_does_not_name() {
    for topic in Topic::ALL.map(Topic::name) {
        let text = Machine::new().redsync(["explain", topic]).stdout;

        let mut words = text.split(|letter: char| !letter.is_alphabetic());
        let reference = words.find(|word| ["page", "section", "table", "guide"].contains(word));
        assert_eq!(reference, None, "{topic}");
    }
}

#[test]
fn a_wrong_topic_is_refused_with_the_right_ones() {
    let outcome = Machine::new().redsync(["explain", "aof"]);

    outcome.exits(64);
    outcome.stderr_has(&Topic::ALL.map(Topic::name).join(", "));
}

#[test]
fn a_wrong_topic_cannot_reorder_the_line() {
    let outcome = Machine::new().redsync(["explain", "a\u{202e}b"]);

    outcome.exits(64);
    outcome.stderr_has(r"a\u{202e}b");
    outcome.stderr_lacks("\u{202e}");
}

#[test]
fn the_help_the_manual_and_the_completions_know_the_topics() {
    let production = fs::read_to_string(Path::new(ROOT).join("docs/production.md")).unwrap();
    for topic in Topic::ALL.map(Topic::name) {
        for words in [
            "explain --help",
            "man",
            "completions bash",
            "completions zsh",
            "completions fish",
        ] {
            Machine::new().redsync(words.split(' ')).stdout_has(topic);
        }
        assert!(production.contains(&format!("| `{topic}` | [")), "{topic}");
    }
}

#[test]
fn each_topic_that_a_message_or_a_page_names_exists() {
    let mut paths = ["crates", "docs", "README.md"]
        .map(|it| Path::new(ROOT).join(it))
        .to_vec();
    let mut named = 0;
    while let Some(path) = paths.pop() {
        if let Ok(entries) = fs::read_dir(&path) {
            paths.extend(entries.map(|entry| entry.unwrap().path()));
            continue;
        }

        let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
        for rest in text.split("redsync explain ").skip(1) {
            let word = rest
                .split(|c: char| !c.is_ascii_lowercase())
                .next()
                .unwrap();
            let is_topic = Topic::ALL.iter().any(|it| it.name() == word);
            assert!(is_topic || word.is_empty(), "{word} in {}", path.display());
            named += usize::from(is_topic);
        }
    }
    assert!(named > 0);
}

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
