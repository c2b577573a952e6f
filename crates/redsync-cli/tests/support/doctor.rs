//! Runs `redsync doctor`, and reads its output.

use redsync_testkit::{RedisServer, ServerBuilder, ms, secs, wait_until};
use serde_json::Value;

use super::{Machine, Outcome};

/// A server that forgets no lock in a restart, because the tests turn the restart guard off.
pub(crate) fn sound() -> ServerBuilder {
    RedisServer::builder().persistent()
}

/// Runs `doctor`, and leaves out the version, the uptime and the answer time of each node.
#[track_caller]
pub(crate) fn doctor(machine: &Machine) -> (Option<i32>, String) {
    let outcome = machine.redsync(["doctor"]);
    outcome.stderr_is("");
    (outcome.code, without_facts(&outcome.stdout))
}

pub(crate) fn without_facts(text: &str) -> String {
    let line = |line: &str| match line.split_once(" (") {
        Some((node, facts)) if !line.starts_with(' ') => {
            format!(
                "{node}{}\n",
                facts.split_once(')').map_or("", |(_, rest)| rest)
            )
        }
        _ => format!("{line}\n"),
    };
    text.trim_start_matches("nodes from REDSYNC_NODES\n")
        .lines()
        .map(line)
        .collect()
}

/// Runs `doctor --json`. Returns the whole object, and the kinds of all findings on nodes.
#[track_caller]
pub(crate) fn in_json(machine: &Machine) -> (Value, Vec<String>) {
    let outcome = machine.redsync(["doctor", "--json"]);
    let object = outcome.json();
    let findings = object["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|node| node["findings"].as_array().unwrap());
    let kinds = findings.map(|finding| {
        format!(
            "{} {}",
            finding["severity"].as_str().unwrap(),
            finding["kind"].as_str().unwrap()
        )
    });
    let kinds = kinds.collect();
    (object, kinds)
}

/// Runs `doctor -v` until each primary of a cluster grants locks.
pub(crate) fn await_end_of_pause(operator: &Machine) -> Outcome {
    let doctor = || operator.redsync(["doctor", "-v"]);
    wait_until("each primary grants locks", secs(90), || {
        // Each call starts a process and several connections.
        std::thread::sleep(ms(500));
        let text = doctor().stdout;
        let primaries = text.matches("keeps its marker").count();
        primaries > 0 && text.matches(", and grants locks").count() == primaries
    });
    doctor()
}
