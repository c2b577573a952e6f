//! Runs every example of the help, the manual page and the README: with commands that succeed, with
//! commands that fail, and while another client holds the lock. The tests find new examples by
//! themselves.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use crate::support::{Machine, Outcome, Running, SOON, finish, locks_on};
use redsync_testkit::{RedisServer, wait_until};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[test]
fn every_example_succeeds_and_releases_its_lock() {
    let site = Site::new();
    let is_about_store = |line: &str| {
        [
            "this machine only",
            "on different nodes",
            "the nodes are new",
        ]
        .iter()
        .any(|it| line.contains(it))
    };
    for example in all() {
        let outcome = site.run(&example.script());
        outcome.exits(0);
        let (mut said, mut complaints) = (outcome.stdout.clone(), Vec::new());
        for line in outcome.stderr.lines().filter(|line| !is_about_store(line)) {
            match line.contains("no held lock matches") {
                true => said.push_str(line),
                false => complaints.push(line),
            }
        }
        assert!(complaints.is_empty(), "{example:?}: {outcome}");
        match example.stubs().as_slice() {
            [] => assert!(!said.is_empty(), "{example:?} says nothing"),
            stubs => assert_eq!(site.take_log(), stubs, "{example:?}"),
        }
        site.assert_free(&example);
    }
}

#[test]
fn every_example_passes_on_its_commands_failure() {
    let site = Site::new();
    let mut tried = 0;
    for example in all()
        .into_iter()
        .filter(|example| !example.stubs().is_empty())
    {
        let outcome = site.run(&format!("export STUB_EXIT=3\n{}", example.script()));
        outcome.exits(3);
        assert_eq!(site.take_log(), example.stubs()[..1], "{example:?}");
        site.assert_free(&example);
        tried += 1;
    }
    assert!(tried >= 8, "only {tried} examples have a command");
}

#[test]
fn no_example_runs_its_command_while_another_client_holds_the_lock() {
    let site = Site::new();
    let mut tried = 0;
    for example in all()
        .into_iter()
        .filter(|example| !example.stubs().is_empty())
    {
        let (name, nodes) = example.lock();
        let held = site.run(&format!(
            "{}redsync lock -q --owner rival {nodes} {name}",
            example.setup
        ));
        held.exits(0);
        let unlock = format!(
            "{}redsync unlock {nodes} '{}'",
            example.setup,
            held.stdout.trim()
        );
        let gives_up = ["--try", "--wait"]
            .iter()
            .any(|option| example.text.contains(option));
        if gives_up {
            let outcome = site.run(&shortly(&example.script()));
            let code = if example.text.contains("-E 0") { 0 } else { 75 };
            outcome.exits(code);
            outcome.stderr_lacks("lease");
            assert_eq!(site.take_log(), [""; 0], "{example:?}");
            assert_eq!(site.run(&unlock).code, Some(0), "{example:?}");
        } else {
            let waiter = site.start(&example.script());
            let look = format!("{}redsync status -q --json {nodes} {name}", example.setup);
            wait_until("the example waits", SOON, || {
                site.run(&look).stdout.contains("\"waiting\":1")
            });
            assert_eq!(site.take_log(), [""; 0], "{example:?}");
            assert_eq!(site.run(&unlock).code, Some(0), "{example:?}");
            let outcome = waiter.outcome();
            assert_eq!(outcome.code, Some(0), "{example:?}: {outcome}");
            assert_eq!(site.take_log(), example.stubs(), "{example:?}");
        }
        site.assert_free(&example);
        tried += 1;
    }
    assert!(tried >= 8, "only {tried} examples take a lock");
}

#[test]
fn the_lock_example_fails_if_its_lease_expires_too_early() {
    let site = Site::new();
    let example = all()
        .into_iter()
        .find(|example| example.text.contains("redsync lock"))
        .unwrap();
    // The store has a quarter of the expiry for each answer, also to `unlock`.
    let outcome = site.run(
        &example
            .text
            .replace("--expiry 1h", "--expiry 1500ms")
            .replace("./deploy", "sleep 2"),
    );
    outcome.exits(1);
    outcome.stderr_has("it has expired");
}

#[test]
fn the_manual_has_all_examples_of_the_help() {
    let site = Site::new();
    let scripts =
        |examples: Vec<Example>| examples.into_iter().map(|example| example.text).collect();
    let (help, manual): (BTreeSet<String>, BTreeSet<String>) = (
        scripts(of_help(&site.help(""))),
        scripts(of_manual(&site.manual())),
    );
    assert!(help.len() == 2 && help.is_subset(&manual), "{help:?}");
    let lock: BTreeSet<String> = scripts(of_help(&site.help("lock")));
    assert!(lock.len() == 1 && lock.is_subset(&manual), "{lock:?}");
}

#[test]
fn rustdoc_compiles_the_rust_examples_of_the_readme() {
    let readme = read("README.md");
    let fences: Vec<&str> = readme
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with("```rust"))
        .collect();
    assert!(!fences.is_empty(), "the README has no Rust");
    for fence in fences {
        assert!(
            !fence.contains("ignore") && !fence.contains("text"),
            "{fence} is not compiled"
        );
    }
    let library = read("crates/redsync/src/doctests.rs");
    assert!(
        library.contains("doc = include_str!(\"../../../README.md\")"),
        "rustdoc does not see the README"
    );
}

#[test]
fn a_loopback_url_without_a_port_means_the_test_server() {
    assert_eq!(
        with_default_port(
            "redis://127.0.0.1/2,redis://127.0.0.1:9 redis://127.0.0.1",
            7
        ),
        "redis://127.0.0.1:7/2,redis://127.0.0.1:9 redis://127.0.0.1:7"
    );
}

/// An example from the documentation.
#[derive(Debug)]
struct Example {
    /// Earlier lines that the example needs.
    setup: String,
    text: String,
}

impl Example {
    fn script(&self) -> String {
        format!("{}{}", self.setup, self.text)
    }

    /// The stubs that the example runs, in order.
    fn stubs(&self) -> Vec<&'static str> {
        let is_word = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
        let words = self.text.split(|c| !is_word(c));
        words
            .filter_map(|word| STUBS.into_iter().find(|stub| *stub == word))
            .collect()
    }

    /// The name of the example's lock, and its `--node` options.
    fn lock(&self) -> (&str, String) {
        let mut words = self
            .text
            .split_whitespace()
            .skip_while(|word| !word.ends_with("redsync"))
            .skip(2);
        let mut nodes = String::new();
        loop {
            match words
                .next()
                .unwrap_or_else(|| panic!("no lock in {self:?}"))
            {
                "--node" => write!(nodes, " --node {}", words.next().unwrap()).unwrap(),
                "--wait" | "--expiry" | "--max-hold" | "--every" | "--owner" | "--slots"
                | "--unknown" | "-E" => {
                    _ = words.next();
                }
                "--schedule" => _ = words.find(|word| word.ends_with('\'')),
                option if option.starts_with('-') => {}
                name => return (name, nodes),
            }
        }
    }
}

/// All distinct examples.
fn all() -> Vec<Example> {
    let site = Site::new();
    let mut examples = of_page("README.md");
    examples.extend(of_page("docs/guides/command.md"));
    examples.extend(of_page("docs/reference/command.md"));
    examples.push(of_crontab());
    for command in site.commands() {
        examples.extend(of_help(&site.help(&command)));
    }
    examples.extend(of_help(&site.help("")));
    examples.extend(of_manual(&site.manual()));
    assert!(examples.len() >= 15, "{examples:?}");
    let mut seen = BTreeSet::new();
    examples.retain(|example| seen.insert(example.script()));
    examples
}

/// Parses the section `Examples:` of a help text. A comment comes before each example.
fn of_help(help: &str) -> Vec<Example> {
    let after = help.split("\nExamples:\n").nth(1).unwrap_or_default();
    let lines = after
        .lines()
        .take_while(|line| line.is_empty() || line.starts_with("  "));
    let mut examples = Vec::new();
    let mut is_new = true;
    for line in lines.filter(|line| !line.is_empty()) {
        let line = line.strip_prefix("  ").unwrap();
        match examples.last_mut() {
            _ if line.starts_with('#') => is_new = true,
            Some(Example { text, .. }) if !is_new => write!(text, "\n{line}").unwrap(),
            _ => {
                is_new = false;
                examples.push(Example {
                    setup: String::new(),
                    text: line.to_owned(),
                });
            }
        }
    }
    examples
}

/// Parses the section EXAMPLES of the manual page. Each example is between `.nf` and `.fi`.
fn of_manual(page: &str) -> Vec<Example> {
    let section = page
        .split("\n.SH EXAMPLES\n")
        .nth(1)
        .unwrap()
        .split("\n.SH ")
        .next()
        .unwrap();
    let blocks = section
        .split("\n.nf\n")
        .skip(1)
        .map(|block| block.split("\n.fi\n").next().unwrap());
    let plain = |block: &str| {
        let mut text = block.to_owned();
        for (roff, character) in [
            ("\\-", "-"),
            ("\\(aq", "'"),
            ("\\(ga", "`"),
            ("\\(ti", "~"),
            ("\\(ha", "^"),
            ("\\&", ""),
            ("\\e", "\\"),
        ] {
            text = text.replace(roff, character);
        }
        text
    };
    blocks
        .map(|block| Example {
            setup: String::new(),
            text: plain(block),
        })
        .collect()
}

/// Parses the shell blocks of a page: each line is an example. `export` lines apply to the
/// following lines.
fn of_page(path: &str) -> Vec<Example> {
    let page = read(path);
    let mut examples = Vec::new();
    for block in page
        .split("```sh\n")
        .skip(1)
        .map(|block| block.split("```").next().unwrap())
    {
        assert!(!block.starts_with("#!"), "no test runs the script {block}");
        let mut setup = String::new();
        for line in block.lines().filter(|line| !line.is_empty()) {
            if line.starts_with("export ") {
                writeln!(setup, "{line}").unwrap();
            } else {
                // Tests must not write to the machine's shared store. `local_stores` tests that
                // option.
                let text = line.replace("--machine", "--node sqlite://$PWD/machine.db");
                examples.push(Example {
                    setup: setup.clone(),
                    text,
                });
            }
        }
    }
    examples
}

/// Parses the README's nodes file and its crontab, where a command follows five fields for the time.
fn of_crontab() -> Example {
    let readme = read("README.md");
    let mut lines = readme.split_once("```crontab\n").unwrap().1.lines();
    let (_, nodes) = readme.split_once("# /etc/redsync/nodes\n").unwrap();
    let (nodes, _) = nodes.split_once("\n```").unwrap();
    // Tests must not write to /etc. A rename keeps a running example from reading half a file.
    let setup = format!(
        "export REDSYNC_NODES_FILE=\"$SITE/nodes\"\n\
         echo '{nodes}' >\"$SITE/nodes.$$\" && mv \"$SITE/nodes.$$\" \"$SITE/nodes\"\n"
    );
    Example {
        setup,
        text: lines
            .next()
            .unwrap()
            .splitn(6, ' ')
            .last()
            .unwrap()
            .replace("REDSYNC_NODES_FILE=/etc/redsync/nodes ", "")
            .replace("/usr/local/bin/", ""),
    }
}

/// Shortens the waits in a script. A wait that ends before the first answer would exit with 69.
fn shortly(script: &str) -> String {
    let mut words: Vec<&str> = script.split(' ').collect();
    for at in 1..words.len() {
        if words[at - 1] == "--wait" {
            words[at] = if words[at].ends_with(')') {
                "700ms)"
            } else {
                "700ms"
            };
        }
    }
    words.join(" ")
}

/// Adds `port` to every `redis://127.0.0.1` that has none.
fn with_default_port(script: &str, port: u16) -> String {
    const URL: &str = "redis://127.0.0.1";

    let mut parts = script.split(URL);
    let mut result = parts.next().unwrap().to_owned();
    for rest in parts {
        if rest.starts_with(|c: char| c == ':' || c.is_ascii_digit()) {
            write!(result, "{URL}{rest}").unwrap();
        } else {
            write!(result, "{URL}:{port}{rest}").unwrap();
        }
    }
    result
}

/// The commands in the examples. A stub replaces each: it logs its name and exits with
/// `$STUB_EXIT`.
const STUBS: [&str; 5] = ["pg_dump", "make", "./deploy", "./smoke-test", "./backup.sh"];

/// A machine with the examples' commands and nodes.
struct Site {
    machine: Machine,
    servers: Vec<RedisServer>,
}

impl Site {
    fn new() -> Self {
        // `redsync doctor` warns of servers that forget locks in a restart.
        let servers = (0..3)
            .map(|_| RedisServer::builder().persistent().start())
            .collect();
        let site = Self {
            machine: Machine::new(),
            servers,
        };
        fs::create_dir_all(site.machine.path("bin")).unwrap();
        fs::create_dir_all(site.machine.path("scripts")).unwrap();
        symlink(
            env!("CARGO_BIN_EXE_redsync"),
            site.machine.path("bin/redsync"),
        )
        .unwrap();
        fs::create_dir_all(site.machine.path(".cargo")).unwrap();
        symlink(site.machine.path("bin"), site.machine.path(".cargo/bin")).unwrap();
        for stub in STUBS {
            let file = if stub.starts_with('.') {
                stub.to_owned()
            } else {
                format!("bin/{stub}")
            };
            site.program(
                &file,
                &format!("echo {stub} >>\"$SITE/log\"; exit \"${{STUB_EXIT:-0}}\""),
            );
        }
        // The stubs only check that the repository has these files. They do not build or test it
        // again.
        site.program(
            "scripts/test",
            &format!("test -x {ROOT}/scripts/test && echo tested"),
        );
        site.program(
            "bin/cargo",
            &format!(
                "case \"$*\" in\n\
                 'run -- '*) shift 2; exec redsync \"$@\" ;;\n\
                 'install --path '*) test -f \"{ROOT}/$3/Cargo.toml\" && echo installed ;;\n\
                 *) exit 99 ;;\n\
                 esac"
            ),
        );
        site
    }

    fn program(&self, name: &str, script: &str) {
        let path = self.machine.path(name);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }

    fn shell(&self, script: &str) -> Command {
        let mut script = with_default_port(script, self.servers[0].port());
        for (number, server) in self.servers.iter().enumerate() {
            let port = server.port();
            script = script.replace(
                &format!("10.0.0.{}", number + 1),
                &format!("127.0.0.1:{port}"),
            );
        }
        let mut command = self.machine.shell(&script);
        let path = std::env::var("PATH").unwrap();
        command.env(
            "PATH",
            format!("{}:{path}", self.machine.path("bin").display()),
        );
        command.env("SITE", self.machine.path(""));
        command
    }

    fn run(&self, script: &str) -> Outcome {
        finish(&mut self.shell(script))
    }

    fn start(&self, script: &str) -> Running {
        Running::start(&mut self.shell(script))
    }

    fn help(&self, command: &str) -> String {
        self.run(&format!("redsync {command} --help")).stdout
    }

    fn manual(&self) -> String {
        self.run("redsync man").stdout
    }

    /// The subcommands in the help.
    fn commands(&self) -> Vec<String> {
        let help = self.help("");
        let section = help
            .split("\nCommands:\n")
            .nth(1)
            .unwrap()
            .split("\n\n")
            .next()
            .unwrap();
        let lines = section
            .lines()
            .filter(|line| line.starts_with("  ") && !line.starts_with("   "));
        let commands: Vec<String> = lines
            .filter_map(|line| line.split_whitespace().next())
            .map(str::to_owned)
            .collect();
        assert!(
            commands.iter().any(|command| command == "lock"),
            "{commands:?}"
        );
        commands
            .into_iter()
            .filter(|command| command != "help")
            .collect()
    }

    /// Returns the stubs that have run since the last call.
    fn take_log(&self) -> Vec<String> {
        let log = self.machine.read("log");
        _ = fs::remove_file(self.machine.path("log"));
        log.lines().map(str::to_owned).collect()
    }

    fn assert_free(&self, example: &Example) {
        for server in &self.servers {
            let mut locks = locks_on(server);
            // `once` and `run --slots` leave a mark.
            locks.retain(|name| !name.contains(":done:") && !name.ends_with(":slots"));
            // The rival is not the example, and its `unlock` does not wait for a slow node.
            locks.retain(|name| {
                !server
                    .command(&["GET", name])
                    .to_string()
                    .contains("@rival")
            });
            assert_eq!(locks, Vec::<String>::new(), "{example:?}");
        }
        for name in ["backup", "nightly-backup", "hello", "deploy"] {
            let status = self.run(&format!("redsync status -q --json {name}"));
            assert!(
                status.stdout.contains("\"state\":\"free\""),
                "{example:?}: {status}"
            );
        }
    }
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).unwrap()
}
