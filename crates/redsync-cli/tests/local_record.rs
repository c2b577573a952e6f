//! `once` keeps a local record of each run, which counts if the server loses the run's record.

use std::fs;
use std::path::PathBuf;

use redsync::JobFile;
use redsync_proto::{LocalRecord, Order};
use redsync_testkit::{RedisServer, secs};

use crate::support::{Machine, Outcome};

const CADENCES: [[&str; 2]; 2] = [["--every", "1d"], ["--schedule", "TZ=UTC 0 0 29 2 */7"]];
const TABLE: &str = "state/redsync/last-runs";
const FILES: &str = "state/redsync/jobs";

fn once(machine: &Machine, cadence: [&str; 2], options: &[&str]) -> Outcome {
    machine.redsync([&["once"], &cadence[..], options, &["job", "echo", "ran"]].concat())
}

/// Makes the first run, which is in doubt on a new server.
fn pay(machine: &Machine, cadence: [&str; 2]) {
    once(machine, cadence, &["--at-most-once", "--unknown", "run"]).stdout_is("ran\n");
}

fn remove_record(machine: &Machine, server: &RedisServer) {
    let is_record = |key: &String| {
        key.starts_with("job:done:") && !key.contains("order") && key.ends_with(char::is_numeric)
    };
    let record = server.keys().into_iter().find(is_record).unwrap();
    machine
        .redsync(["unlock", "--force", "--yes", &record])
        .exits(0);
}

#[test]
fn a_machine_that_has_made_or_seen_a_run_does_not_repeat_it_after_a_flush() {
    for cadence in CADENCES {
        let server = RedisServer::start();
        let [maker, witness] = [(); 2].map(|()| Machine::with_nodes([&server]));
        pay(&maker, cadence);
        once(&witness, cadence, &["--at-most-once"]).stdout_is("");

        server.command(&["FLUSHALL"]);

        let skipped = once(&maker, cadence, &["--at-most-once", "-q", "--skipped", "3"]);
        skipped.exits(3);
        skipped.stdout_is("");
        skipped.stderr_has("--unknown run");
        let facts = once(&witness, cadence, &["--at-most-once", "--json"]).stderr_json();
        assert!(
            facts["name"] == "job" && facts["due_in_ms"].as_u64() > Some(0),
            "{facts}"
        );
        pay(&maker, cadence);
    }
}

#[test]
fn a_call_for_an_earlier_time_does_not_weaken_the_copy() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let later = ["--schedule", "TZ=UTC 0 0 1 * *"];
    let earlier = CADENCES[1];
    pay(&machine, later);
    once(&machine, earlier, &["--at-most-once"]).stdout_is("");

    server.command(&["FLUSHALL"]);

    for cadence in [later, earlier] {
        once(&machine, cadence, &["--at-most-once"]).stderr_has("remembers");
    }
}

#[test]
fn removing_the_record_makes_the_job_due() {
    for cadence in CADENCES {
        let server = RedisServer::start();
        let machine = Machine::with_nodes([&server]);
        pay(&machine, cadence);

        remove_record(&machine, &server);

        once(&machine, cadence, &["--at-most-once"]).stderr_lacks("remembers");
    }
}

#[test]
fn removing_the_record_by_force_clears_the_copy() {
    for cadence in CADENCES {
        let server = RedisServer::start();
        let machine = Machine::with_nodes([&server]);
        pay(&machine, cadence);
        remove_record(&machine, &server);

        server.command(&["FLUSHALL"]);

        once(&machine, cadence, &["--at-most-once"]).stderr_lacks("remembers");
    }
}

#[test]
fn an_ordinary_job_runs_again_on_a_server_for_tests() {
    let server = RedisServer::start();
    let unguarded = Machine::with_nodes([&server]);
    let local = Machine::with_nodes([&server]).with_default_restart_guard();

    for machine in [&unguarded, &unguarded, &local, &local] {
        server.command(&["FLUSHALL"]);
        once(machine, CADENCES[0], &[]).stdout_is("ran\n");
    }
}

#[test]
fn on_loopback_a_pause_or_a_skip_outlasts_a_flush_unless_it_was_taken_back() {
    let server = RedisServer::start();
    for order in [&["--pause", "job", "--for", "7d"][..], &["--skip", "job"]] {
        for (is_guarded, is_resumed, runs) in [
            (true, false, ""),
            (true, true, "ran\n"),
            (false, false, "ran\n"),
        ] {
            let mut machine = Machine::with_nodes([&server]);
            if is_guarded {
                machine = machine.with_default_restart_guard();
            }
            server.command(&["FLUSHALL"]);
            once(&machine, CADENCES[1], &[]).stdout_is("ran\n");
            machine.redsync([&["jobs"], order].concat()).exits(0);
            if is_resumed {
                machine.redsync(["jobs", "--resume", "job"]).exits(0);
            }

            server.command(&["FLUSHALL"]);

            once(&machine, CADENCES[1], &[]).stdout_is(runs);
        }
    }
}

#[test]
fn on_loopback_the_skip_of_the_next_run_is_not_said_of_the_last() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]).with_default_restart_guard();
    once(&machine, CADENCES[1], &[]).stdout_is("ran\n");
    machine.redsync(["jobs", "--skip", "job"]).exits(0);

    server.command(&["FLUSHALL"]);

    once(&machine, CADENCES[1], &[]).stderr_has("remembers its run");
}

#[test]
fn a_copy_that_is_damaged_or_cannot_be_written_stops_no_job() {
    let server = RedisServer::start();
    let [damaged, unusable] = [(); 2].map(|()| Machine::with_nodes([&server]));
    pay(&damaged, CADENCES[0]);
    fs::write(&files_of(&damaged)[0], vec![0xff; 72]).unwrap();
    fs::write(damaged.path(TABLE), vec![0xff; 200_000]).unwrap();
    fs::create_dir_all(unusable.path(TABLE)).unwrap();
    fs::write(unusable.path(FILES), "").unwrap();

    for machine in [damaged, unusable] {
        server.command(&["FLUSHALL"]);
        once(&machine, CADENCES[0], &["--at-most-once"]).stdout_is("ran\n");
    }
}

#[test]
fn a_forced_unlock_of_the_last_run_leaves_the_record_of_the_one_before() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let records = || {
        Vec::from_iter(
            server
                .keys()
                .into_iter()
                .filter(|key| key.starts_with("job:done:at:") && key.ends_with(char::is_numeric)),
        )
    };
    pay(&machine, ["--schedule", "TZ=UTC 0 0 29 2 *"]);
    let earlier = records();
    pay(&machine, ["--schedule", "TZ=UTC 0 0 1 * *"]);
    let last = records()
        .into_iter()
        .find(|key| !earlier.contains(key))
        .unwrap();

    machine
        .redsync(["unlock", "--force", "--yes", &last])
        .exits(0);

    assert_eq!(records(), earlier);
}

#[test]
fn a_recorded_copy_opens() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    record_former_run(
        &machine,
        &server,
        std::time::UNIX_EPOCH.elapsed().unwrap() - secs(3_600),
    );

    let skipped = once(&machine, CADENCES[0], &["--at-most-once"]);

    skipped.stdout_is("");
    skipped.stderr_has("due again in 22 h");
}

#[test]
fn a_recorded_copy_counts_only_if_its_run_began_after_the_last_retry() {
    for (is_after, output) in [(true, ""), (false, "ran\n")] {
        let server = RedisServer::start();
        let machine = Machine::with_nodes([&server]);
        let before = std::time::UNIX_EPOCH.elapsed().unwrap() - secs(1);
        machine.redsync(["jobs", "--retry", "job"]).exits(0);
        let after = std::time::UNIX_EPOCH.elapsed().unwrap() + secs(1);
        record_former_run(&machine, &server, if is_after { after } else { before });

        once(&machine, CADENCES[0], &["--at-most-once"]).stdout_is(output);
    }
}

#[test]
fn a_forced_unlock_outvotes_the_copies_also_if_its_user_may_not_read_the_notes() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    pay(&machine, CADENCES[0]);
    let rules = "ACL SETUSER narrow on >x ~job ~job:done:* ~{job*}:redsync:* &* +@all";
    server.command(&Vec::from_iter(rules.split(' ')));

    let operator = Machine::with_urls(&server.url().replace("//", "//narrow:x@"));
    remove_record(&operator, &server);

    once(&machine, CADENCES[0], &["--at-most-once"]).stdout_is("ran\n");
}

/// Writes the entry of `once --every 1d job` as 0.3.0 does. Only its key and its time vary.
fn record_former_run(machine: &Machine, server: &RedisServer, began: std::time::Duration) {
    let millis = u64::try_from(began.as_millis()).unwrap().to_le_bytes();
    write_table(
        machine,
        &format!("{}\n\njob\n86400", server.url()),
        &millis.repeat(3),
    );
}

fn write_table(machine: &Machine, key: &str, value: &[u8]) {
    let tag = const_fnv1a_hash::fnv1a_hash_str_64(key);
    let mut file = vec![0; usize::try_from(tag % 4_093).unwrap() * 32];
    file.extend(tag.to_le_bytes());
    file.extend(value);
    fs::create_dir_all(machine.path("state/redsync")).unwrap();
    fs::write(machine.path(TABLE), file).unwrap();
}

#[test]
fn a_record_that_is_deleted_by_hand_counts_as_lost_until_a_retry() {
    for cadence in CADENCES {
        let server = RedisServer::start();
        let [machine, operator] = [(); 2].map(|()| Machine::with_nodes([&server]));
        pay(&machine, cadence);

        let mut records = server.keys().into_iter();
        server.command(&[
            "DEL",
            &records.find(|key| key.starts_with("job:done:")).unwrap(),
        ]);

        once(&machine, cadence, &["--at-most-once"]).stderr_has("redsync jobs --retry job");
        operator.redsync(["jobs", "--retry", "job"]).exits(0);
        once(&machine, cadence, &["--at-most-once"]).stdout_is("ran\n");
    }
}

#[test]
fn two_databases_behind_one_socket_have_a_copy_each() {
    let server = RedisServer::builder().unix_socket_only().start();
    let machine = Machine::new();
    let pay_in = |database: u8| {
        let url = format!("{}?db={database}", server.unix_url());
        once(&machine, CADENCES[0], &["--at-most-once", "--node", &url])
    };

    pay_in(1).stdout_is("ran\n");
    pay_in(2).stdout_is("ran\n");
    server.command(&["FLUSHALL"]);
    pay_in(1).stderr_has("remembers");
}

#[test]
fn a_run_by_hand_hides_no_flush_from_a_scheduled_job() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    pay(&machine, CADENCES[1]);

    server.command(&["FLUSHALL"]);
    machine.redsync(["run", "job", "true"]).exits(0);

    once(&machine, CADENCES[1], &["--at-most-once"]).stderr_has("remembers");
}

#[test]
fn a_witness_copies_a_run_that_has_ended_although_a_replica_hangs() {
    let server = RedisServer::start();
    let replica = RedisServer::builder().replica_of(&server).start();
    let [maker, witness] = [(); 2].map(|()| Machine::with_nodes([&server]));
    pay(&maker, CADENCES[0]);
    replica.pause();

    once(&witness, CADENCES[0], &["--at-most-once"]).stdout_is("");
    server.command(&["FLUSHALL"]);

    once(&witness, CADENCES[0], &["--at-most-once"]).stderr_has("remembers");
}

fn files_of(machine: &Machine) -> Vec<PathBuf> {
    let entries = |path| {
        fs::read_dir(path)
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    entries(machine.path(FILES)).flat_map(entries).collect()
}

#[test]
fn a_new_file_removes_the_expired_ones_beside_it_and_no_other() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    pay(&machine, CADENCES[0]);
    let own = files_of(&machine).remove(0);
    let (_, expiry) = JobFile::new(&own).read().unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    assert!((now + secs(86_000)..now + secs(87_000)).contains(&expiry));
    for (name, expiry) in [("over", now - secs(60)), ("live", now + secs(600))] {
        JobFile::new(own.with_file_name(name))
            .write([7; 48], expiry)
            .unwrap();
    }

    fs::remove_file(&own).unwrap();
    once(&machine, CADENCES[0], &["--at-most-once"]).stdout_is("");

    let mut left = files_of(&machine);
    left.sort();
    assert_eq!(left, [own.clone(), own.with_file_name("live")]);
}

#[test]
fn a_call_and_doctor_report_a_record_that_cannot_be_written() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    machine.redsync(["run", "other", "true"]).exits(0);
    fs::write(machine.path(FILES), "").unwrap();

    let call = once(&machine, CADENCES[0], &["-q"]);

    call.stdout_is("ran\n");
    call.stderr_has("local record was not stored");
    machine.redsync(["doctor", "--json"]).stdout_has("no_copy");
}

#[test]
fn a_pause_in_the_table_of_an_earlier_version_counts_until_it_is_resumed() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let mut order = Order::default();
    order.pause(std::time::UNIX_EPOCH.elapsed().unwrap(), secs(9 * 86_400));
    let bytes = LocalRecord { run: None, order }.to_bytes();
    let key = format!("order {}\n\njob\n86400", server.url());
    write_table(&machine, &key, &bytes[24..]);
    let call = || {
        once(
            &machine,
            CADENCES[0],
            &["--at-most-once", "--unknown", "run"],
        )
    };

    call().stderr_has("remembers that it is paused");

    machine.redsync(["jobs", "--resume", "job"]).exits(0);
    call().stdout_is("ran\n");
    server.command(&["FLUSHALL"]);
    fs::remove_dir_all(machine.path(FILES)).unwrap();
    call().stdout_is("ran\n");
}

#[test]
fn quiet_skips_after_a_flush_are_reported_once_and_share_one_file() {
    let server = RedisServer::start();
    let machine = Machine::with_nodes([&server]);
    let call = |name| {
        machine.redsync([
            "once",
            "-q",
            "--at-most-once",
            "--every",
            "1d",
            name,
            "true",
        ])
    };
    let names = ["a", "b", "c"];
    names.into_iter().for_each(|name| call(name).exits(0));
    server.command(&["FLUSHALL"]);

    names
        .into_iter()
        .for_each(|name| call(name).stderr_has("remembers"));

    call("a").stderr_is("");
    assert_eq!(
        fs::read_dir(machine.path("state/redsync/risks"))
            .unwrap()
            .count(),
        1
    );
}
