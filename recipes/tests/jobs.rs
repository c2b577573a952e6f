//! The jobs that run once.

use std::path::Path;
use std::process::{Command, Stdio};

use redsync_testkit::RedisServer;
use rustix::process::Signal;

use crate::instance::Instance;

#[test]
fn two_schedulers_make_one_report() {
    let redis = RedisServer::start();
    let mut scheduler = Command::new(SCHEDULER);
    scheduler.env("REDIS_URL", redis.url()).env("SCHEDULE", "* * * * * *");

    let mut reports = 0;
    for mut instance in [(); 2].map(|()| Instance::start(&mut scheduler)) {
        instance.await_line("skips the report");
        instance.signal(Signal::TERM);
        instance.await_success();
        reports += instance.printed("makes the report").len();
    }

    assert_eq!(reports, 1);
}

#[test]
fn two_pods_of_the_cron_job_make_one_report() {
    let redis = RedisServer::start();
    let last = |key| {
        include_str!("../cronjob.yaml").lines().rev().find_map(|line| line.trim().strip_prefix(key)).unwrap()
    };
    let mut words =
        ["command: ", "args: "].into_iter().flat_map(|key| last(key).split('"').skip(1).step_by(2));
    let mut pod = Command::new(Path::new(SCHEDULER).with_file_name(words.next().unwrap()));
    pod.args(words).env_clear().env("PATH", "/usr/bin:/bin").env(last("- name: "), redis.url());
    pod.env("HOME", redis.dir()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());

    let pods = [(); 2].map(|()| pod.spawn().expect("`cargo build -p redsync-cli` has built the command"));
    let outputs = pods.map(|pod| pod.wait_with_output().unwrap());

    assert!(outputs.iter().all(|output| output.status.success()), "{outputs:?}");
    assert_eq!(outputs.map(|output| output.stdout).concat(), b"makes the report\n");
    assert!(redis.keys().iter().any(|key| key.contains("report:done")));
}

const SCHEDULER: &str = env!("CARGO_BIN_EXE_scheduler");
