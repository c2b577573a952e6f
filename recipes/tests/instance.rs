//! A running recipe, and the lines that it has printed.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use redsync_testkit::wait_until;
use rustix::process::{Pid, Signal, kill_process};

pub(crate) struct Instance {
    child: Child,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Instance {
    pub(crate) fn start(command: &mut Command) -> Self {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok);
        let errors = BufReader::new(child.stderr.take().unwrap())
            .lines()
            .map_while(Result::ok);
        let lines = Arc::new(Mutex::new(Vec::new()));
        let printed = Arc::clone(&lines);
        thread::spawn(move || output.for_each(|line| printed.lock().unwrap().push(line)));
        // This way, only a test that fails shows them.
        let logged = Arc::clone(&lines);
        let errors = errors.inspect(|line| eprintln!("{line}"));
        thread::spawn(move || errors.for_each(|line| logged.lock().unwrap().push(line)));
        Self { child, lines }
    }

    /// Returns the rest of each line that begins with `prefix`.
    pub(crate) fn printed(&self, prefix: &str) -> Vec<String> {
        self.lines
            .lock()
            .unwrap()
            .iter()
            .filter_map(|line| line.strip_prefix(prefix).map(str::to_owned))
            .collect()
    }

    pub(crate) fn await_line(&self, prefix: &str) -> String {
        wait_until(prefix, DEADLINE, || !self.printed(prefix).is_empty());
        self.printed(prefix).remove(0)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(crate) fn await_success(&mut self) {
        wait_until("the instance ends", DEADLINE, || {
            self.child.try_wait().unwrap().is_some()
        });
        assert_eq!(self.child.wait().unwrap().code(), Some(0));
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
