//! Types the commands of the README, `docs/guides/command.md` and `docs/guides/cron-job.md` into a
//! shell, and compares what they print with the page.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

use redsync_testkit::{RedisServer, secs, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::Machine;
use crate::support::doctor::sound;

#[test]
fn each_command_prints_what_the_page_shows() {
    // The page starts its own server. This one only reserves a port for it.
    let placeholder = RedisServer::start();
    placeholder.kill();
    let page = PAGE.replace("6400", &placeholder.port().to_string());

    follow(&page, &mut Shell::start());
}

#[test]
fn the_readme_s_takeover_works_as_shown() {
    let server = RedisServer::start();
    let page = README.replace("redis://127.0.0.1:6379", &server.url());

    follow(&page, &mut Shell::start());
}

#[test]
fn the_cron_guide_works_as_shown() {
    let server = sound().start();
    let page = CRON_GUIDE
        .replace("redis://127.0.0.1:6400", &server.url())
        .replace("sudo ", "")
        .replace("/etc/redsync", "config")
        .replace("/usr/local/bin/", "")
        .replace("pg_dump", "echo");

    let mut shell = Shell::start();
    shell.run("export REDSYNC_NODES_FILE=$PWD/config/nodes");
    follow(&page, &mut shell);
    for (setting, verdict) in [
        ("", "the node can keep locks"),
        ("REDSYNC_NODES_FILE=none", "for this machine only"),
    ] {
        let checked = shell.run(&format!("{setting} redsync doctor"));
        assert!(
            page.contains(verdict) && checked.trim_end().ends_with(verdict),
            "{checked}"
        );
    }

    let job = cron_command(&page, "30 2 * * * ");
    let alert = cron_command(&page, "0 * * * * ");

    shell.run(&job.replace("echo", "false"));
    let mail = shell.run(alert);
    assert!(mail.contains("failed"), "{mail}");

    shell.run(job);
    assert_eq!(shell.machine.read("shop.sql"), "shop\n");

    // Neither a skipped run nor a passed check makes cron send mail.
    assert_eq!(shell.run(job).trim(), "");
    assert_eq!(shell.run(alert).trim(), "");
}

/// Returns the command of the page's crontab line that begins with `schedule`.
fn cron_command<'a>(page: &'a str, schedule: &str) -> &'a str {
    page.lines()
        .find_map(|line| line.strip_prefix(schedule))
        .unwrap()
}

/// Runs the commands of the page's console blocks, and checks their output.
fn follow(page: &str, shell: &mut Shell) {
    let steps = steps(page);
    assert!(steps.len() >= 7, "{steps:?}");

    for (command, shown) in steps {
        let expected = stable_words(shown);
        let mut printed = shell.run(command);

        // A person types slowly enough for a background process to start. The test waits for that
        // by repeating the query that follows.
        let is_query = command.starts_with("redsync status") || command.ends_with(" ping");
        let deadline = Instant::now() + TIMEOUT;
        while is_query && stable_words(&printed) != expected && Instant::now() < deadline {
            printed = shell.run(command);
        }

        assert_eq!(stable_words(&printed), expected, "$ {command}\n{printed}");
    }
}

/// Returns each command of the page's console blocks, with the output below it.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let mut steps = Vec::new();
    for rest in page.split("```console").skip(1) {
        let (block, _) = rest.split_once("\n```").unwrap();
        for step in block.split("\n$ ").skip(1) {
            steps.push(step.split_once('\n').unwrap_or((step, "")));
        }
    }
    steps
}

/// Returns the words that are the same in each run: no durations, dates or fencing tokens.
fn stable_words(output: &str) -> Vec<&str> {
    // Each shell has its own way to report a killed job.
    let lines = output.lines().filter(|line| !line.contains(" Killed"));
    // redsync never waits for its stderr, so the output of its command may overtake a notice.
    let (notices, rest): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with("redsync: "));
    let lines = notices.into_iter().chain(rest);

    let mut words = Vec::new();
    for word in lines.flat_map(str::split_whitespace) {
        let is_unit = ["ms", "s", "min", "h"].contains(&word);
        if is_unit {
            words.pop();
        } else if word.matches(char::is_numeric).count() < 8 {
            words.push(word);
        }
    }
    words
}

/// A bash that keeps its variables and background jobs from one command to the next.
struct Shell {
    machine: Machine,
    process: Child,
    commands_run: usize,
}

impl Shell {
    fn start() -> Self {
        let machine = Machine::new().with_default_restart_guard();
        let programs = Path::new(env!("CARGO_BIN_EXE_redsync")).parent().unwrap();
        let process = machine
            .shell("PATH=$PROGRAMS:$PATH exec bash 2>&1")
            .env("PROGRAMS", programs)
            .env("TZ", zone_where_it_is_noon())
            .stdin(Stdio::piped())
            .stdout(File::create(machine.path("output")).unwrap())
            .spawn()
            .unwrap();

        let mut shell = Self {
            machine,
            process,
            commands_run: 0,
        };
        shell.run("trap 'kill $(jobs -p)' EXIT");
        shell
    }

    /// Runs a command, and returns what the shell has printed since the previous one.
    fn run(&mut self, command: &str) -> String {
        // The subshell passes the command's exit code on to the next `$?`.
        let stdin = self.process.stdin.as_mut().unwrap();
        writeln!(stdin, "{command}\n(code=$?; echo {END}; exit $code)").unwrap();
        self.commands_run += 1;

        wait_until(&format!("`{command}` ends"), TIMEOUT, || {
            self.machine.read("output").matches(END).count() == self.commands_run
        });

        let output = self.machine.read("output");
        output.rsplit(END).nth(1).unwrap().to_owned()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The shell's trap then ends its jobs.
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
    }
}

/// In this zone, the page's daily job cannot become due again during the test.
fn zone_where_it_is_noon() -> String {
    let now = UNIX_EPOCH.elapsed().unwrap();
    let utc_hour = (now.as_secs() / 3_600 % 24).cast_signed();
    format!("Etc/GMT{:+}", utc_hour - 12)
}

const README: &str = include_str!("../../../README.md");
const PAGE: &str = include_str!("../../../docs/guides/command.md");
const CRON_GUIDE: &str = include_str!("../../../docs/guides/cron-job.md");

/// Marks the end of a command's output.
const END: &str = "END-OF-OUTPUT";

const TIMEOUT: Duration = secs(60);
