//! Prometheus's own tool checks the output of `jobs --prometheus`, and the recipe's alerts.

use std::fs::{self, File};
use std::process::Command;

use serde_json::Value;

use crate::support::Machine;

#[test]
fn odd_names_stay_text_and_each_prefix_has_its_own_series() {
    let machine = Machine::new();
    let name = "a \"b\"\\\n\u{1b}[31m";
    let rarely = "TZ=UTC 0 0 29 2 */7";
    machine.redsync([
        "once",
        "--schedule",
        rarely,
        "--prefix",
        "prod:",
        name,
        "true",
    ]);
    let jobs = |option| {
        machine
            .redsync(["jobs", "--prefix", "prod:", option])
            .stdout
    };

    assert!(
        jobs("-q").lines().count() == 2 && !jobs("-q").contains('\u{1b}'),
        "{}",
        jobs("-q")
    );
    assert_eq!(
        serde_json::from_str::<Value>(&jobs("--json")).unwrap()["jobs"][0]["name"],
        name
    );

    let metrics = jobs("--prometheus");
    assert!(
        metrics.ends_with(",prefix=\"prod:\"} 1961625600\n"),
        "{metrics}"
    );
    fs::write(machine.path("metrics"), metrics).unwrap();
    promtool(
        &["check", "metrics"],
        Some(File::open(machine.path("metrics")).unwrap()),
    );
}

#[test]
fn the_alerts_of_the_recipe_fire() {
    promtool(&["test", "rules", "job-alerts.test.yaml"], None);
}

#[track_caller]
fn promtool(arguments: &[&str], input: Option<File>) {
    let mut command = Command::new("promtool");
    command
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../recipes"));
    if let Some(input) = input {
        command.stdin(input);
    }

    let output = command
        .output()
        .expect("promtool runs; install it with: apt-get install prometheus");
    assert!(output.status.success(), "{output:?}");
}
