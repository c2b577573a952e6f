//! The manual's crontabs under real crons, and the advice for systemd's shorthands against systemd.

mod cron_machine;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use redsync_testkit::{RedisServer, secs, wait_until};

use self::cron_machine::{Cron, CronMachine};
use crate::support::Machine;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: Debian's packages")]
fn the_crontabs_of_the_manual_work_under_debians_cron() {
    assert_crontabs_work(Cron::Debian);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: Debian's packages")]
fn the_crontabs_of_the_manual_work_under_busybox() {
    assert_crontabs_work(Cron::BusyBox);
}

/// Gives each crontab to two machines with a nodes file, and to one without. Each has a user and a
/// database of its own.
fn assert_crontabs_work(cron: Cron) {
    let (server, crontabs) = (RedisServer::start(), crontabs());
    assert_eq!(crontabs.len(), 6, "{crontabs:#?}");
    let mut machines = [(); 3].map(|()| CronMachine::new(cron));
    for (user, crontab) in crontabs.iter().enumerate() {
        let url = format!("{}/{user}", server.url());
        if !crontab.contains(" once ") {
            let job = ["once", "--schedule", "@yearly", "dump", "-c", "exit 3"];
            Machine::with_urls(&url).redsync(job).exits(3);
        }
        for (number, machine) in machines.iter().enumerate() {
            install(machine, user, crontab, (number < 2).then_some(&url));
        }
    }

    machines.iter_mut().for_each(CronMachine::start);

    for (user, crontab) in crontabs.iter().enumerate() {
        // A cron starts its jobs at the next full minute.
        wait_until(crontab, secs(150), || {
            machines.iter().all(|it| !it.read(user, "exits").is_empty())
        });
        let [first, second, without_file] = &machines;
        let exit = without_file.read(user, "exits");
        assert!(exit.starts_with("64\n"), "{exit}: {crontab}");

        if crontab.contains(" once ") {
            assert_eq!(without_file.read(user, "runs"), "", "{crontab}");
            let runs = first.read(user, "runs") + &second.read(user, "runs");
            let times: BTreeSet<_> = runs.lines().collect();
            assert!(!times.is_empty(), "{crontab}");
            assert_eq!(runs.lines().count(), times.len(), "{crontab}");
        } else if crontab.contains("--prometheus") {
            wait_until("the gauge is written", secs(30), || {
                first.read(user, "redsync.prom").contains("dump\"} 0\n")
            });
        } else {
            wait_until("the alert is mailed", secs(30), || {
                first.mail().contains("exit code 3")
            });
        }
    }
}

/// Installs `crontab` for `user`, with other paths and for every minute. With a `url`, it has a nodes file.
fn install(machine: &CronMachine, user: usize, crontab: &str, url: Option<&String>) {
    let home = machine.add_user(user);
    if let Some(url) = url {
        machine.write(user, "nodes", url);
    }
    let with_paths = |text: &str| {
        let mut text = text.replace("/etc/redsync/nodes", &format!("{home}/nodes"));
        if url.is_some() {
            // Users would share the default file, and the test cannot wait for the last day of a month.
            let once = "/usr/local/bin/redsync once";
            let with_nodes = format!("REDSYNC_NODES_FILE={home}/nodes {once} --unknown run");
            text = text.replace(once, &with_nodes);
        }
        text.replace("/var/lib/prometheus/node-exporter", &home)
    };

    let mut lines = String::new();
    for line in with_paths(crontab).lines() {
        if !line.starts_with(|c: char| c == '*' || c.is_ascii_digit()) {
            lines += &format!("{line}\n");
        } else if machine.cron == Cron::BusyBox && line.contains('#') {
            let page = fs::read_to_string(root().join("docs/reference/scheduled-jobs.md")).unwrap();
            let script = blocks(&page, "sh").find(|it| it.contains("mon#1")).unwrap();
            machine.write(user, "report.sh", &with_paths(script));
            lines += "* * * * * ./report.sh\n";
        } else {
            lines += &format!("* * * * * {}\n", line.splitn(6, ' ').last().unwrap());
        }
    }
    machine.set_crontab(user, &lines);
}

/// Returns the crontabs of the README and the manual.
fn crontabs() -> Vec<String> {
    let (mut paths, mut crontabs) = (
        vec![root().join("docs"), root().join("README.md")],
        Vec::new(),
    );
    while let Some(path) = paths.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => {
                let page = fs::read_to_string(path).unwrap();
                crontabs.extend(blocks(&page, "crontab").map(str::to_owned));
            }
        }
    }
    crontabs
}

fn blocks<'a>(page: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    let blocks = page.split("```").skip(1).step_by(2);
    blocks.filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: systemd")]
fn the_advice_for_each_shorthand_has_the_times_of_systemd() {
    for shorthand in [
        "minutely",
        "hourly",
        "daily",
        "weekly",
        "Weekly Europe/Berlin",
        "monthly",
        "quarterly",
        "semiannually",
        "yearly",
        "annually",
    ] {
        let refusal = Machine::new().redsync(["schedule", shorthand]);
        refusal.exits(64);
        let (_, advice) = refusal.stderr.split_once("write '").unwrap();

        assert_same_times(shorthand, advice.split_once('\'').unwrap().0);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: systemd")]
fn the_table_of_the_help_has_the_times_of_systemd() {
    let help = Machine::new().redsync(["schedule", "--help"]);
    help.exits(0);

    let (_, table) = help
        .stdout
        .split_once("From OnCalendar to CRON:\n")
        .unwrap();
    let rows: Vec<_> = table.lines().take_while(|it| !it.is_empty()).collect();
    assert!(rows.len() > 3);

    for row in rows {
        let (calendar, schedule) = row.trim().split_once("  ").unwrap();
        assert_same_times(calendar, schedule.trim());
    }
}

/// Compares the next times of systemd's `calendar` and of `schedule`.
fn assert_same_times(calendar: &str, schedule: &str) {
    let script = "TZ=UTC $redsync schedule --count 30 \"$SCHEDULE\"";
    let listed = crate::support::finish(Machine::new().shell(script).env("SCHEDULE", schedule));
    listed.exits(0);
    let in_utc = |line: &str| {
        let time = line.split("  ").nth(1).unwrap();
        time.replace('T', " ").replace('Z', " UTC")
    };
    let times: Vec<String> = listed.stdout.lines().map(in_utc).collect();

    let output = systemd_analyze()
        .args([
            "calendar",
            "--iterations=29",
            "--base-time",
            &times[0],
            calendar,
        ])
        .env("TZ", "UTC")
        .output()
        .unwrap();
    let shown = String::from_utf8_lossy(&output.stdout);
    let lines = shown
        .lines()
        .filter(|it| it.ends_with(" UTC") && !it.contains("form:"));
    let expected: Vec<&str> = lines.map(|it| &it[it.len() - times[0].len()..]).collect();
    assert_eq!(times[1..], expected, "{calendar}: {output:?}");
}

fn systemd_analyze() -> Command {
    if Path::new("/usr/bin/systemd-analyze").exists() {
        return Command::new("/usr/bin/systemd-analyze");
    }

    let files = unpacked(&["systemd", "libsystemd-shared", "libip4tc2", "libkmod2"]);
    let libraries = format!(
        "{}/usr/lib/{}-linux-gnu",
        files.display(),
        std::env::consts::ARCH
    );
    let mut command = Command::new(files.join("usr/bin/systemd-analyze"));
    command.env(
        "LD_LIBRARY_PATH",
        format!("{libraries}:{libraries}/systemd"),
    );
    command
}

/// Returns the directory with the files of Debian's `packages`. They are not installed.
fn unpacked(packages: &[&str]) -> PathBuf {
    static ONE_AT_A_TIME: std::sync::Mutex<()> = std::sync::Mutex::new(());

    let directory = Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join("unpacked")
        .join(packages[0]);
    let _guard = ONE_AT_A_TIME.lock();
    let mut unpack = Command::new(root().join("scripts/unpack"));
    let output = unpack.arg(&directory).args(packages).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    directory
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
