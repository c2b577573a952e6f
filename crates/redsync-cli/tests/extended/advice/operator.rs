//! An operator who has only the command, and does what `redsync explain` prints.

use std::borrow::Borrow;
use std::fs;
use std::path::Path;

use redsync_testkit::{RedisServer, wait_until};

use crate::support::{Machine, SOON};

/// Takes the steps of each topic that `advice` names, on those of `servers` that they are for. If `advice`
/// gives a setting a value, that replaces the value of the procedure.
pub(super) fn follow(advice: &str, servers: impl IntoIterator<Item = impl Borrow<RedisServer>>) {
    let servers: Vec<_> = servers.into_iter().collect();
    let text = explained(advice);
    assert!(!text.is_empty(), "no topic in: {advice}");

    for line in text.lines() {
        for server in &servers {
            take_step(line, advice, server.borrow());
        }
    }
}

fn take_step(line: &str, advice: &str, server: &RedisServer) {
    let is_wait = line.contains("aof_last_bgrewrite_status:ok");
    let is_code = line.starts_with("    ");
    if !is_wait && !is_code {
        return;
    }

    let words: Vec<&str> = line.split_whitespace().collect();
    let is_sentinel = server.info("server").contains("_mode:sentinel");
    let advised = |name, value| word_after(name, advice).unwrap_or(value);
    match (&words[..], is_sentinel) {
        (_, false) if is_wait => await_rewrite(server),
        (["SENTINEL", "SET", "NAME", name, value], true) => {
            server.command(&["SENTINEL", "SET", "mymaster", name, advised(name, value)]);
        }
        (["SENTINEL", ..], false) | (_, true) => {}
        (["CONFIG", "SET", name, value], false) => {
            server.command(&["CONFIG", "SET", name, advised(name, value)]);
        }
        (["CONFIG", ..], false) => enter(line.trim(), server),
        ([name, value], false) => {
            let line = format!("{name} {}", advised(name, value));
            replace_line(&server.configuration_file(), name, &line);
        }
        _ => panic!("the operator does not understand: {line}"),
    }
}

/// Changes one setting by the topic that `advice` names, whose procedure leaves its name and value open.
pub(super) fn change_setting(advice: &str, name: &str, value: &str, server: &RedisServer) {
    assert!(advice.contains(name), "{advice}");
    for line in explained(advice).lines() {
        let line = line.replace("NAME VALUE", &format!("{name} {value}"));
        take_step(&line, "", server);
    }
    replace_line(
        &server.configuration_file(),
        name,
        &format!("{name} {value}"),
    );
}

/// Puts `line` into the file at `path`, in place of the lines that begin with the words `start`.
pub(super) fn replace_line(path: &Path, start: &str, line: &str) {
    let text = fs::read_to_string(path).unwrap();
    let kept = text
        .lines()
        .filter(|it| !it.starts_with(&format!("{start} ")));
    let lines: Vec<&str> = kept.chain([line, ""]).collect();
    fs::write(path, lines.join("\n")).unwrap();
}

/// Returns what each `redsync explain TOPIC` in `advice` prints.
pub(super) fn explained(advice: &str) -> String {
    let topics = advice.split("redsync explain ").skip(1);
    let explain = |rest: &str| {
        let (topic, _) = rest.split_once(')').unwrap();
        let outcome = Machine::new().redsync(["explain", topic]);
        outcome.exits(0);
        outcome.stdout
    };
    topics.map(explain).collect()
}

pub(super) fn enter(command: &str, server: &RedisServer) {
    server.command(&command.split(' ').collect::<Vec<_>>());
}

fn await_rewrite(server: &RedisServer) {
    wait_until("the append-only file is written", SOON, || {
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
