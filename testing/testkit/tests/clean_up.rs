//! The kit removes all processes and files, however a test ends.

use std::path::Path;
use std::time::Duration;
use std::{env, fs, thread};

use redsync_testkit::{
    ChildTest, PostgresServer, RedisServer, child_test, process_state, wait_until,
};

const DEADLINE: Duration = Duration::from_secs(20);

/// Set in the copy of this test that the test kills.
const VICTIM_VARIABLE: &str = "REDSYNC_TESTKIT_VICTIM";

/// True if the process runs. A zombie does not, although its parent may reap it later.
fn is_alive(pid: u32) -> bool {
    process_state(pid).is_some_and(|state| state != 'Z')
}

/// True if shared memory of the process still exists.
fn has_shared_memory(pid: u32) -> bool {
    let segments = fs::read_to_string("/proc/sysvipc/shm").unwrap();
    let makers = segments
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().nth(4));
    makers.into_iter().any(|maker| maker == pid.to_string())
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc/sysvipc")]
fn a_dropped_postgres_leaves_nothing_behind() {
    let server = PostgresServer::start();
    let mut session = server.session();
    assert_eq!(session.run("SELECT 1 + 1;").unwrap(), "2\n");
    assert_eq!(
        session.run("SELECT 1 / 0; SELECT 3;").unwrap_err(),
        "22012 division by zero"
    );
    let (pid, directory) = (server.pid(), server.dir().to_owned());
    assert!(is_alive(pid) && directory.exists() && has_shared_memory(pid));
    drop(server);
    assert!(!is_alive(pid) && !directory.exists() && !has_shared_memory(pid));
}

#[test]
fn a_dropped_server_leaves_nothing_behind() {
    let server = RedisServer::builder().persistent().tls_mutual().start();
    server.set("key", "value", None);
    let (pid, directory) = (server.pid(), server.dir().to_owned());
    assert!(is_alive(pid) && directory.exists());
    drop(server);
    assert!(!is_alive(pid) && !directory.exists());
}

#[test]
fn a_panic_leaves_nothing_behind() {
    let (sender, receiver) = std::sync::mpsc::channel();
    let thread = thread::spawn(move || {
        let server = RedisServer::start();
        server.pause();
        sender
            .send((server.pid(), server.dir().to_owned()))
            .unwrap();
        panic!("on purpose");
    });
    assert!(thread.join().is_err());
    let (pid, directory) = receiver.recv().unwrap();
    assert!(!is_alive(pid) && !directory.exists());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc/sysvipc")]
fn a_killed_test_process_leaves_nothing_behind() {
    if env::var_os(VICTIM_VARIABLE).is_some() {
        be_the_victim();
    }

    let test = "a_killed_test_process_leaves_nothing_behind";
    let mut victim = ChildTest::start(child_test(module_path!(), test).env(VICTIM_VARIABLE, "1"));
    let mut output = victim.take_lines();
    let survivors: Vec<(u32, String)> = output
        .by_ref()
        .take_while(|line| line != "ready to die")
        .filter_map(|line| {
            let (pid, directory) = line.strip_prefix("server: ")?.split_once(' ')?;
            Some((pid.parse().unwrap(), directory.to_owned()))
        })
        .collect();
    assert_eq!(survivors.len(), 4);
    assert!(is_alive(survivors[2].0) && Path::new(&survivors[2].1).exists());

    victim.kill();

    for (pid, directory) in survivors {
        wait_until("the server is gone", DEADLINE, || !is_alive(pid));
        wait_until("its directory is gone", DEADLINE, || {
            !Path::new(&directory).exists()
        });
        assert!(!has_shared_memory(pid));
    }
    // The servers and the watchdog must not keep the output open, because a test runner waits for
    // its end.
    output.for_each(drop);
}

/// Starts a PostgreSQL and four Redis servers: one killed, one running, one paused, and one already
/// dropped.
fn be_the_victim() -> ! {
    let postgres = PostgresServer::start();
    println!("server: {} {}", postgres.pid(), postgres.dir().display());
    let servers = redsync_testkit::servers(4);
    for server in &servers[..3] {
        println!("server: {} {}", server.pid(), server.dir().display());
    }
    servers[0].kill();
    servers[2].pause();
    let mut kept = servers;
    drop(kept.pop());
    println!("ready to die");
    // Blocks until the parent kills this process, or ends and thereby closes the pipe.
    let _ = std::io::stdin().read_line(&mut String::new());
    std::process::exit(1);
}
