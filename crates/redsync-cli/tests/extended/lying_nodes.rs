//! A lying server costs the command no memory, and does not keep it from locking on honest nodes.

use std::fs;

use crate::support::Machine;
use redsync_testkit::{Liar, Lie, RedisServer, Stage, ms, servers};

/// The command's limit for its peak memory, in KiB.
const MOST: u64 = 64 * 1024;

/// Endless replies, and replies that announce more data than ever arrives.
fn lies() -> [Lie; 5] {
    [
        Lie::Endless(b"$2147483647\r\n".to_vec(), b"xxxxxxxx".to_vec()),
        Lie::Endless(b"*2147483647\r\n".to_vec(), b"_\r\n".to_vec()),
        Lie::Endless(b"*4096\r\n".to_vec(), b"*4096\r\n".to_vec()),
        Lie::Endless(b"+".to_vec(), b"x\n".to_vec()),
        // Each element alone is within bounds.
        Lie::Endless(
            b"$900000\r\n".to_vec(),
            [b"x".repeat(900_000), b"\r\n$900000\r\n".to_vec()].concat(),
        ),
    ]
}

/// The process's peak memory so far, in KiB.
fn peak(pid: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn run_holds_a_lock_on_two_honest_nodes_beside_a_liar_without_using_memory() {
    let honest: Vec<RedisServer> = servers(2);
    let mut most = 0;
    for stage in [Stage::Hello, Stage::Info, Stage::Acquire, Stage::Extend] {
        for lie in lies() {
            let name = format!("{stage:?}, {:?}", first_of(&lie));
            let liar = Liar::start(move |asked, _| (asked == stage).then(|| lie.clone()));
            let urls = format!("{},{},{}", honest[0].url(), honest[1].url(), liar.url());
            let machine = Machine::with_urls(&urls);
            // redsync renews the lock once a second. The script's parent is redsync.
            let holds = if stage == Stage::Extend { 1.3 } else { 0.4 };
            let script = format!("sleep {holds}; grep VmHWM /proc/$PPID/status > peak");
            let running = machine.start_sh("--expiry 3s name", &script);
            let outcome = running.outcome();
            assert_eq!(outcome.code, Some(0), "{name}: {outcome}");
            let peak: u64 = machine
                .read("peak")
                .split_whitespace()
                .nth(1)
                .unwrap()
                .parse()
                .unwrap();
            assert!(peak < MOST, "{name}: {peak} KiB");
            most = most.max(peak);
        }
    }
    println!("at most {most} KiB");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn status_uses_little_memory_beside_a_liar() {
    let honest: Vec<RedisServer> = servers(2);
    for lie in lies() {
        let name = format!("{:?}", first_of(&lie));
        let liar = Liar::start(move |asked, _| (asked == Stage::Inspect).then(|| lie.clone()));
        let urls = format!("{},{},{}", honest[0].url(), honest[1].url(), liar.url());
        let machine = Machine::with_urls(&urls);
        let mut child = machine.command(["status", "name"]).spawn().unwrap();
        let (pid, mut most) = (child.id().to_string(), 0);
        let status = loop {
            most = most.max(peak(&pid).unwrap_or_default());
            if let Some(status) = child.try_wait().unwrap() {
                break status;
            }
            // Samples the peak, which only grows.
            std::thread::sleep(ms(5));
        };
        assert!(status.success(), "{name}: {status}");
        assert!(most < MOST, "{name}: {most} KiB");
    }
}

fn first_of(lie: &Lie) -> String {
    let (Lie::Endless(first, _) | Lie::Reply(first)) = lie else {
        return String::new();
    };
    String::from_utf8_lossy(first).trim().to_owned()
}

#[test]
fn a_long_cause_that_several_nodes_share_is_not_cut_like_long_input() {
    let denied = format!(
        "-DENIED Redis is running in protected mode {}\r\n",
        "and so on ".repeat(30)
    );
    let sentinel = Liar::start(move |_, _| Some(Lie::Reply(denied.clone().into_bytes())));
    let url = sentinel.url().replace("redis:", "redis+sentinel:");

    let outcome =
        Machine::with_urls(&format!("{url}/a {url}/b {url}/c")).run_sh("--try job", "true");

    outcome.stderr_has("have the same error");
    outcome.stderr_has("DENIED Redis is running in protected mode");
}
