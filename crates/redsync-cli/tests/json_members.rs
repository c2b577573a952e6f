//! The tables of `docs/reference/json.md` name exactly the members that the command prints.
//!
//! In a row's first cell, each word in backticks is a member, and a link adds the members of
//! another table. The second cell names the members of a nested object in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use redsync_testkit::{servers, wait_until};
use serde_json::Value;

use crate::support::{Machine, Running, SOON};

#[test]
fn the_page_has_each_member_that_is_printed_and_no_other() {
    let mut page = Page::read();

    print_leases(&mut page);
    print_holders(&mut page);
    print_events_of_hold(&mut page);
    print_jobs(&mut page);
    print_faults_of_nodes(&mut page);
    print_without_locks(&mut page);

    assert!(
        page.undocumented.is_empty() && page.unprinted.is_empty(),
        "printed, but not on the page: {:#?}\non the page, but not printed: {:#?}",
        page.undocumented,
        page.unprinted
    );
}

fn print_leases(page: &mut Page) {
    let servers = servers(2);
    let machine = Machine::with_nodes([&servers[0]]);
    let elsewhere = Machine::with_nodes([&servers[1]]);

    let locked = machine.lock_json("--expiry 10m deploy");
    let lease = locked["lease"].as_str().unwrap();
    let extended = machine.redsync(["extend", "--json", lease]);
    let refused = elsewhere.redsync(["unlock", "--json", lease]);
    let unlocked = machine.redsync(["unlock", "--json", lease]);

    page.check("lock-and-extend", &locked);
    page.check("lock-and-extend", &extended.json());
    page.check_stderr(&refused.stderr);
    page.check_stderr(&machine.redsync(["lock", "--json", "deploy "]).stderr);
    page.check("unlock-and-ask", &unlocked.json());
}

fn print_holders(page: &mut Page) {
    let machine = Machine::new();
    machine.lock("--expiry 10m backup");
    machine.lock("--expiry 10m --shared prices");
    let _permit = machine.hold("--slots 2 render");
    let waiter = machine.start("run --json --verbose backup -- true".split(' '));
    waiter.wait_for_stderr("waited_ms");
    wait_until("the waiter is in the queue", SOON, || {
        result(&machine, "status backup")["waiting"] == 1
    });

    for name in ["backup", "prices", "render"] {
        page.check("status", &result(&machine, &format!("status {name}")));
    }
    page.check("ls", &result(&machine, "ls"));
    for call in ["ask backup", "unlock --force --yes backup"] {
        page.check("unlock-and-ask", &result(&machine, call));
    }
    page.check_stderr(&waiter.outcome().stderr);
}

fn print_events_of_hold(page: &mut Page) {
    let machine = Machine::new();
    let hold = Running::start(machine.command(["hold", "report"]).stdin(Stdio::piped()));
    wait_until("the lock is held", SOON, || hold.stdout().ends_with('\n'));

    // The next renewal finds the lock gone, unless a stall has already cost it.
    machine.redsync(["unlock", "--force", "--yes", "report"]);

    for line in hold.outcome().stdout.lines() {
        page.check("hold", &serde_json::from_str(line).unwrap());
    }
}

fn print_jobs(page: &mut Page) {
    let machine = Machine::new();
    for job in ["dump -- true", "dump -- true", "sync -- false"] {
        let call = format!("once --json --unknown run --schedule @yearly {job}");
        page.check_stderr(&machine.redsync(call.split(' ')).stderr);
    }
    machine.lock("--expiry 10m dump");

    page.check("status", &result(&machine, "status dump"));
    page.check("jobs", &result(&machine, "jobs --pause sync --for 1h"));
    page.check("jobs", &result(&machine, "jobs"));
    page.check("jobs", &result(&machine, "jobs --forget sync"));
}

fn print_faults_of_nodes(page: &mut Page) {
    let servers = servers(3);
    let machine = Machine::with_nodes(&servers);

    // With this expiry, the new servers withhold their votes for an hour.
    let call = "lock --json --try --restart-guard on --expiry 1h backup";
    page.check_stderr(&machine.redsync(call.split(' ')).stderr);

    servers[2].kill();
    page.check("ls", &result(&machine, "ls"));
    page.check("status", &result(&machine, "status backup"));
    page.check("doctor", &result(&machine, "doctor"));
}

fn print_without_locks(page: &mut Page) {
    let machine = Machine::new();
    for call in [
        "leader scheduler",
        "schedule @daily",
        "explain",
        "explain replicas",
    ] {
        let subcommand = call.split(' ').next().unwrap();
        page.check(subcommand, &result(&machine, call));
    }

    // The comment in the prefix is a finding about this machine.
    let mut doctor = machine.command(["doctor", "--json"]);
    let doctor = Running::start(doctor.env("REDSYNC_PREFIX", "lock: # staging"));
    page.check("doctor", &doctor.outcome().json());
}

/// Runs the command with `--json`, and returns its result whatever the exit code is.
#[track_caller]
fn result(machine: &Machine, call: &str) -> Value {
    machine.redsync(call.split(' ').chain(["--json"])).json()
}

/// The page's tables, and how they differ from the output so far.
struct Page {
    /// The members of each kind of object. A table is named by the anchor of its heading, and a
    /// nested object by its table and member, as in `status.queue`.
    objects: BTreeMap<String, Members>,
    undocumented: BTreeSet<String>,
    unprinted: BTreeSet<String>,
}

impl Page {
    fn read() -> Self {
        let mut objects = BTreeMap::<String, Members>::new();
        let mut table = String::new();
        for line in include_str!("../../../docs/reference/json.md").lines() {
            if let Some(heading) = line.strip_prefix("##") {
                let heading = heading.trim_start_matches(['#', ' ']).to_lowercase();
                table = heading.replace('`', "").replace(' ', "-");
            } else if let Some(row) = line.strip_prefix("| ") {
                let (members, value) = row.split_once(" | ").unwrap();
                for name in &Members::default().add(members).names {
                    let nested = objects.entry(format!("{table}.{name}")).or_default();
                    nested.add(value);
                }
                objects.entry(table.clone()).or_default().add(members);
            }
        }

        let paths = objects.iter().flat_map(|(object, members)| {
            let names = members.names.iter().chain(&members.tables);
            names.map(move |name| format!("{object}.{name}"))
        });
        Self {
            unprinted: paths.collect(),
            undocumented: BTreeSet::new(),
            objects,
        }
    }

    fn check_stderr(&mut self, stderr: &str) {
        for line in stderr.lines() {
            let value: Value = serde_json::from_str(line).expect(line);
            let table = match value.get("error") {
                Some(_) => "errors",
                None => "warnings",
            };
            self.check(table, &value);
        }
    }

    /// Compares `value`, or each of its items, with the members that the page gives to `object`.
    fn check(&mut self, object: &str, value: &Value) {
        for item in value.as_array().into_iter().flatten() {
            self.check(object, item);
        }
        for (name, nested) in value.as_object().into_iter().flatten() {
            match self.find(object, name) {
                Some(path) => self.check(&path, nested),
                None => _ = self.undocumented.insert(format!("{object}.{name}")),
            }
        }
    }

    /// Returns the path of the member `name`, which is in `object` or in a table that it links to.
    /// Marks the member and that link as printed.
    fn find(&mut self, object: &str, name: &str) -> Option<String> {
        let members = self.objects.get(object)?;
        if members.names.contains(&name) {
            let path = format!("{object}.{name}");
            self.unprinted.remove(&path);
            return Some(path);
        }

        for table in members.tables.clone() {
            if let Some(path) = self.find(table, name) {
                self.unprinted.remove(&format!("{object}.{table}"));
                return Some(path);
            }
        }
        None
    }
}

#[derive(Default)]
struct Members {
    names: Vec<&'static str>,
    /// The anchors of the tables that have further members.
    tables: Vec<&'static str>,
}

impl Members {
    /// Adds those of a cell. Values and options are no members, because they have quotes or hyphens.
    fn add(&mut self, cell: &'static str) -> &Self {
        let is_name = |text: &&str| text.chars().all(|it| it.is_ascii_lowercase() || it == '_');
        let quoted = cell.split('`').skip(1).step_by(2);
        self.names.extend(quoted.filter(is_name));

        let links = cell.split("](#").skip(1);
        self.tables
            .extend(links.map(|rest| rest.split_once(')').unwrap().0));
        self
    }
}
