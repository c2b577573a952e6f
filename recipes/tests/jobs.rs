//! The jobs that run once.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use redsync_testkit::{RedisServer, wait_until};
use rustix::process::Signal;

use crate::instance::Instance;

#[test]
fn two_schedulers_make_each_report_once() {
    let redis = RedisServer::start();
    let mut scheduler = Command::new(SCHEDULER);
    scheduler
        .env("REDIS_URL", redis.url())
        .env("SCHEDULE", "* * * * * *");
    let [mut first, mut second] = [(); 2].map(|()| Instance::start(&mut scheduler));
    let mut records = BTreeSet::new();
    wait_until("four reports are made", Duration::from_secs(60), || {
        records.extend(redis.get("lock:report:done:at:1"));
        records.len() > 2
    });

    let mut reports = Vec::new();
    for instance in [&mut first, &mut second] {
        instance.signal(Signal::TERM);
        instance.await_success();
        reports.extend(instance.printed("makes the report"));
    }

    assert!(
        reports.len() >= 4 && BTreeSet::from_iter(&reports).len() == reports.len(),
        "{reports:?}"
    );
}

#[test]
fn two_pods_of_the_cron_job_make_one_report() {
    let redis = RedisServer::start();
    let last = |key| {
        include_str!("../cronjob.yaml")
            .lines()
            .rev()
            .find_map(|line| line.trim().strip_prefix(key))
            .unwrap()
    };
    let mut words = ["command: ", "args: "]
        .into_iter()
        .flat_map(|key| last(key).split('"').skip(1).step_by(2));
    let mut pod = Command::new(Path::new(SCHEDULER).with_file_name(words.next().unwrap()));
    pod.args(words)
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .env(last("- name: "), redis.url());
    pod.env("HOME", redis.dir())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());

    let pods = [(); 2].map(|()| {
        pod.spawn()
            .expect("`cargo build -p redsync-cli` has built the command")
    });
    let outputs = pods.map(|pod| pod.wait_with_output().unwrap());

    assert!(
        outputs.iter().all(|output| output.status.success()),
        "{outputs:?}"
    );
    assert_eq!(
        outputs.map(|output| output.stdout).concat(),
        b"makes the report\n"
    );
    assert!(redis.keys().iter().any(|key| key.contains("report:done")));
}

#[test]
fn the_leader_and_the_standby_of_the_deployment_pass_their_probes() {
    let redis = RedisServer::start();
    let lists: Vec<Vec<&str>> = include_str!("../deployment.yaml")
        .lines()
        .filter_map(flow_list)
        .collect();
    let [command, args, ready, alive] = &lists[..] else {
        panic!("{lists:?}")
    };
    let in_pod = |pod: &str, words: &[&str]| {
        let mut command = Command::new("env");
        let path = format!(
            "{}:/usr/bin:/bin",
            Path::new(SCHEDULER).parent().unwrap().display()
        );
        command
            .env_clear()
            .env("PATH", path)
            .env("POD", pod)
            .env("REDSYNC_NODES", redis.url());
        command.args(words.iter().map(|word| word.replace("$(POD)", pod)));
        command.env("HOME", redis.dir()).current_dir(redis.dir());
        command
    };
    let passes = |pod, probe: &[&str]| in_pod(pod, probe).output().unwrap().status.success();
    let start = |pod| {
        assert!(!passes(pod, ready));
        let instance = Instance::start(&mut in_pod(pod, &[&command[..], args].concat()));
        wait_until("the pod is ready", Duration::from_secs(60), || {
            passes(pod, ready)
        });
        instance
    };
    let (leader, standby) = (start("pod-1"), start("pod-2"));

    assert_eq!(
        [passes("pod-1", alive), passes("pod-2", alive)],
        [false, true],
        "the program is unhealthy"
    );
    fs::write(redis.dir().join("healthy"), "").unwrap();
    assert!(passes("pod-1", alive));
    fs::remove_file(redis.dir().join("healthy")).unwrap();

    leader.signal(Signal::TERM);
    wait_until("the standby leads", Duration::from_secs(60), || {
        !passes("pod-2", alive)
    });
    assert!(passes("pod-2", ready));
    redis.pause();
    assert!(passes("pod-2", alive), "an outage restarts no pod");
    redis.resume();
    standby.signal(Signal::TERM);
}

/// The quoted words of a line such as `command: ["sh", "-c", 'TEXT']`.
fn flow_list(line: &str) -> Option<Vec<&str>> {
    let words = line.split_once(": [")?.1.strip_suffix(']')?.split(", ");
    Some(words.map(|word| &word[1..word.len() - 1]).collect())
}

const SCHEDULER: &str = env!("CARGO_BIN_EXE_scheduler");
