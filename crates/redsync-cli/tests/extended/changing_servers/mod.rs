//! Follows each procedure of `redsync explain nodes` and `redsync explain resharding` while a fleet works. For each, a control
//! takes the obvious way instead, and shows its harm.

mod fleet;

use std::time::UNIX_EPOCH;

use redsync_testkit::{Cluster, RedisServer, secs, servers, wait_until};
use rustix::process::Signal;
use serde_json::Value;

use self::fleet::{Fleet, JOB, PATIENCE};
use crate::support::doctor::await_end_of_pause;
use crate::support::{Machine, Outcome};

#[test]
fn a_fleet_adds_a_node() {
    change_in_steps(&[&[0, 1, 2], &[0, 1, 2, 3]]);
}

#[test]
fn a_fleet_removes_a_node() {
    change_in_steps(&[&[0, 1, 2], &[0, 1]]);
}

#[test]
fn a_fleet_grows_from_one_server_to_three() {
    change_in_steps(&[&[0], &[0, 1], &[0, 1, 2]]);
}

#[test]
fn a_fleet_replaces_one_node_of_three() {
    change_in_steps(&[&[0, 1, 2], &[0, 1, 2, 3], &[0, 1, 3]]);
}

#[test]
fn a_fleet_moves_to_a_new_host() {
    change_in_steps(&[&[0], &[0, 1], &[1]]);
}

/// Takes a fleet through these lists of servers, and stops each server that it leaves.
fn change_in_steps(lists: &[&[usize]]) {
    let servers = servers(lists.concat().into_iter().max().unwrap() + 1);
    let urls = |list: &[usize]| -> Vec<_> { list.iter().map(|at| servers[*at].url()).collect() };
    let mut fleet = Fleet::start(&urls(lists[0]));

    for (old, new) in lists.iter().zip(&lists[1..]) {
        let operator = Machine::with_urls(&urls(new).join(",")).with_default_restart_guard();
        wait_until("all nodes vote", PATIENCE, || {
            let doctor = operator.redsync(["doctor"]);
            matches!(doctor.code, Some(0 | 1)) && !doctor.stdout.contains("counts again")
        });

        fleet.roll_out(&urls(new));
        await_end_of_step(&operator);

        for removed in old.iter().filter(|server| !new.contains(server)) {
            servers[*removed].kill();
        }
    }

    fleet.finish();
}

/// Waits until no lease is on a minority of the new nodes, and the job has run on them.
fn await_end_of_step(operator: &Machine) {
    let rolled_out = UNIX_EPOCH.elapsed().unwrap().as_secs();
    wait_until("no older lease is left", PATIENCE, || {
        !shows_older_lease(operator)
    });
    wait_until("the job has run on the new nodes", PATIENCE, || {
        let jobs = operator.redsync(["jobs", "--json", JOB]);
        let jobs: Value = serde_json::from_str(&jobs.stdout).unwrap_or_default();
        jobs["jobs"][0]["last_success"]["scheduled"].as_u64() > Some(rolled_out)
    });
}

fn shows_older_lease(operator: &Machine) -> bool {
    let ls = operator.redsync(["ls", "-v"]);
    ls.code != Some(0) || ls.stdout.contains("  partial: ") || ls.stdout.contains("  contended: ")
}

fn machine(servers: &[RedisServer], list: &[usize]) -> Machine {
    Machine::with_nodes(list.iter().map(|at| &servers[*at]))
}

fn try_lock(machine: &Machine, name: &str) -> Option<i32> {
    machine.redsync(["run", "--try", name, "true"]).code
}

/// Leaves a lease of a crashed client, so that the next holder has only the other nodes.
fn leave_lease(server: &RedisServer, name: &str) {
    server.set(name, "crashed", Some(600_000));
}

#[test]
fn control_a_fleet_that_moves_to_a_new_host_in_one_step_has_two_holders() {
    let servers = servers(2);
    Fleet::start(&[servers[0].url()]).await_second_holder(&[servers[1].url()]);
}

#[test]
fn control_adding_two_nodes_at_once_gives_two_holders() {
    let servers = servers(3);
    machine(&servers, &[0]).lock("--expiry 10m lock");

    assert_eq!(try_lock(&machine(&servers, &[0, 1]), "lock"), Some(75));
    assert_eq!(try_lock(&machine(&servers, &[0, 1, 2]), "lock"), Some(0));
}

#[test]
fn control_a_minimum_hold_does_not_outlast_two_steps_and_ls_shows_that() {
    let servers = servers(3);
    let paced = machine(&servers, &[0]).redsync(["run", "--at-least", "10m", "lock", "true"]);
    paced.exits(0);

    let after_first_step = machine(&servers, &[0, 1]);
    assert_eq!(try_lock(&after_first_step, "lock"), Some(75));
    assert!(shows_older_lease(&after_first_step));
    assert_eq!(try_lock(&machine(&servers, &[0, 1, 2]), "lock"), Some(0));
}

#[test]
fn control_removing_two_nodes_at_once_gives_two_holders() {
    let servers = servers(3);
    leave_lease(&servers[0], "lock");
    machine(&servers, &[0, 1, 2]).lock("--expiry 10m lock");
    servers[0].flushall();

    assert_eq!(try_lock(&machine(&servers, &[0, 1]), "lock"), Some(75));
    assert_eq!(try_lock(&machine(&servers, &[0]), "lock"), Some(0));
}

#[test]
fn control_replacing_a_url_in_one_step_gives_two_holders() {
    let servers = servers(4);
    leave_lease(&servers[0], "lock");
    machine(&servers, &[0, 1, 2]).lock("--expiry 10m lock");
    servers[0].flushall();

    assert_eq!(
        try_lock(&machine(&servers, &[0, 1, 2, 3]), "lock"),
        Some(75)
    );
    assert_eq!(try_lock(&machine(&servers, &[0, 1, 3]), "lock"), Some(0));
}

#[test]
fn control_a_job_runs_twice_if_it_has_not_run_between_two_steps() {
    let servers = servers(2);
    let call = |list| {
        let job = ["once", "--schedule", "@yearly", JOB, "echo", "ran"];
        machine(&servers, list).redsync(job).stdout
    };

    assert_eq!([&[0][..], &[0, 1], &[1]].map(call), ["ran\n", "", "ran\n"]);
}

#[test]
fn a_lease_is_extended_and_released_with_the_nodes_that_took_it() {
    let servers = servers(2);
    let (old, new) = (machine(&servers, &[0]), machine(&servers, &[0, 1]));
    let lease = old.lock("--expiry 10m lock");

    assert_ne!(new.redsync(["extend", &lease]).code, Some(0));
    old.redsync(["extend", &lease]).exits(0);
    old.redsync(["unlock", &lease]).exits(0);
    assert_eq!(servers[0].get("lock"), None);
}

#[test]
fn a_cluster_gets_a_new_shard() {
    let (mut cluster, operator) = cluster_in_use();
    let nodes = [cluster.url()];
    let mut fleet = Fleet::start(&nodes);
    let names = ["lock", "paced", "leader", "slots", JOB, "held"];
    let holder = operator.start_sh("held", "echo > held; exec sleep 600");
    operator.wait_for_file("held");
    let new = cluster.add_primary();

    let advice = operator.redsync(["doctor", "-v"]);
    let first = numbers_after("should first get slot ", &advice)[0];
    cluster.move_slot(first, new);
    operator
        .redsync(["doctor", "-v"])
        .stdout_has("is in quarantine");
    let settled = await_end_of_pause(&operator);
    let markers = numbers_after("its marker in slot ", &settled);
    assert!(markers.contains(&first), "{settled}");

    let rest = (0..20).chain(names.map(|name| cluster.slot_of(name)));
    for slot in rest.filter(|slot| !markers.contains(slot)) {
        cluster.move_slot(slot, new);
    }

    // These clients connect afterwards, so they choose the marker among all slots of the shard.
    assert_eq!(try_lock(&operator, "{held}:other"), Some(0));
    fleet.roll_out(&nodes);
    fleet.finish();
    holder.signal(Signal::TERM);
    let ended = holder.outcome();
    ended.stderr_lacks("lost");
    ended.exits(143);
}

#[test]
fn control_a_holder_whose_slot_moves_to_a_server_that_has_just_started_loses_its_lock() {
    let (mut cluster, operator) = cluster_in_use();
    let holder = operator.start_sh("held", "echo > held; exec sleep 60");
    operator.wait_for_file("held");

    // A renewal between the server's start and the move would save the lock.
    holder.signal(Signal::STOP);
    let new = cluster.add_primary();
    cluster.move_slot(cluster.slot_of("held"), new);
    holder.signal(Signal::CONT);

    holder.outcome().exits(74);
}

#[test]
fn an_old_primary_that_gets_a_slot_may_pause_and_then_grants_again() {
    let (cluster, operator) = cluster_in_use();
    let slot = numbers_after(
        "should first get slot ",
        &operator.redsync(["doctor", "-v"]),
    )[0];
    let name = (0..)
        .map(|n| format!("lock{n}"))
        .find(|name| cluster.owner(cluster.slot_of(name)) == cluster.owner(0))
        .unwrap();
    assert_eq!(try_lock(&operator, &name), Some(0));

    cluster.move_slot(slot, cluster.owner(0));
    assert_eq!(try_lock(&operator, &name), Some(69));

    await_end_of_pause(&operator);
    assert_eq!(try_lock(&operator, &name), Some(0));
}

/// Starts a cluster with the default `cluster-node-timeout`, and waits until it grants locks.
fn cluster_in_use() -> (Cluster, Machine) {
    let cluster = Cluster::with_node_timeout(secs(15));
    let operator = Machine::with_urls(&cluster.url()).with_default_restart_guard();
    await_end_of_pause(&operator);
    (cluster, operator)
}

fn numbers_after(words: &str, doctor: &Outcome) -> Vec<u16> {
    let rests = doctor.stdout.split(words).skip(1);
    rests
        .map(|rest| rest.split(',').next().unwrap().parse().unwrap())
        .collect()
}
