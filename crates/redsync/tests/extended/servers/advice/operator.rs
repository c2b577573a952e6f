//! An operator who enters the commands of a message, or of a section of the manual, as they are written.

use std::borrow::Borrow;
use std::fs;

use redsync_testkit::{RedisServer, wait_until};

use crate::support::DEADLINE;

/// Enters each `CONFIG SET`, `CONFIG REWRITE` and `SENTINEL SET` of `advice` on those of `servers`
/// that it is for, and waits where the advice says to.
pub(super) fn follow(advice: &str, servers: impl IntoIterator<Item = impl Borrow<RedisServer>>) {
    let words: Vec<&str> = words(advice).collect();
    for server in servers {
        let server = server.borrow();
        let is_sentinel = server.info("server").contains("_mode:sentinel");
        for start in 0..words.len() {
            match (&words[start..], is_sentinel) {
                (["CONFIG", "SET", name, value, ..], false) => {
                    _ = server.command(&["CONFIG", "SET", name, value]);
                }
                (["CONFIG", "REWRITE", ..], false) => _ = server.command(&["CONFIG", "REWRITE"]),
                (["SENTINEL", "SET", "NAME", name, value, ..], true) => {
                    _ = server.command(&["SENTINEL", "SET", "mymaster", name, value]);
                }
                ([word, ..], false) if word.contains("aof_last_bgrewrite_status:ok") => {
                    await_rewrite(server);
                }
                _ => {}
            }
        }
    }
}

pub(super) fn enter(command: &str, server: &RedisServer) {
    server.command(&command.split(' ').collect::<Vec<_>>());
}

fn await_rewrite(server: &RedisServer) {
    wait_until("the append-only file is written", DEADLINE, || {
        let info = server.info("persistence");
        [
            "aof_rewrite_in_progress:0",
            "aof_rewrite_scheduled:0",
            "aof_last_bgrewrite_status:ok",
        ]
        .iter()
        .all(|field| info.contains(field))
    });
}

/// Returns the section of the manual that `advice` points to. Its commands in running text keep their
/// backticks, so [`follow`] enters only those in blocks.
pub(super) fn linked_section(advice: &str) -> String {
    let link = words(advice).find(|word| word.contains(".md#")).unwrap();
    let (page, anchor) = link.trim_matches(['(', ')']).split_once('#').unwrap();
    let page = fs::read_to_string(format!("{}/../../{page}", env!("CARGO_MANIFEST_DIR"))).unwrap();

    let heading = format!("# {}", anchor.replace('-', " "));
    let mut lines = page
        .lines()
        .skip_while(|line| !line.to_lowercase().ends_with(&heading));
    let depth = |line: &str| line.len() - line.trim_start_matches('#').len();
    let ending_depths = 1..=depth(lines.next().unwrap());
    let section = lines.take_while(|line| !ending_depths.contains(&depth(line)));
    section.collect::<Vec<_>>().join("\n")
}

/// Returns the last `failover=` that `advice` names, as the query of a URL.
pub(super) fn parameter_in(advice: &str) -> Option<String> {
    let parameter = words(advice).rfind(|word| word.starts_with("failover="))?;
    Some(format!("?{parameter}"))
}

pub(super) fn word_after<'a>(name: &str, text: &'a str) -> Option<&'a str> {
    words(text).skip_while(|word| *word != name).nth(1)
}

fn words(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split([' ', '\n', ',', ';'])
        .filter(|word| !word.is_empty())
}
