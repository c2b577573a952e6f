//! What a contestant does in a round, and what that took.

use std::time::Duration;
use std::{fs, io};

use redsync_testkit::RedisServer;

/// What a contestant does in a round: each task locks and unlocks its own names, one after the
/// other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) tasks: usize,
    /// At least as many as tasks, so that no lock is contended.
    pub(crate) names: usize,
    pub(crate) length: Duration,
    /// The position of each task's first name.
    pub(crate) first: usize,
}

impl Load {
    /// The names of one task, without end.
    pub(crate) fn names_of(self, task: usize) -> impl Iterator<Item = usize> + Send {
        let (tasks, each) = (self.tasks, self.names / self.tasks);
        (self.first..).map(move |position| task + tasks * (position % each))
    }
}

/// The figures of one round. A *pair* is one lock and its unlock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    pub(crate) pairs_per_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// The processor time of the client's process for a pair.
    pub(crate) cpu_us: f64,
    /// Pairs that returned an error. The other figures leave them out.
    pub(crate) failed: usize,
}

/// The processor time of this process so far.
pub(crate) fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(
        time.tv_sec.unsigned_abs(),
        time.tv_nsec.unsigned_abs().try_into().unwrap_or(0),
    )
}

/// The processor time of the servers so far.
pub(crate) fn cpu_time_of(servers: &[RedisServer]) -> io::Result<Duration> {
    let of = |server: &RedisServer| {
        // A server works in its main thread. The first number is that thread's time in nanoseconds.
        let text = fs::read_to_string(format!("/proc/{}/schedstat", server.pid()))?;
        let nanos = text.split(' ').next().and_then(|nanos| nanos.parse().ok());
        nanos
            .map(Duration::from_nanos)
            .ok_or(io::Error::from(io::ErrorKind::InvalidData))
    };
    servers.iter().map(of).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_tasks_share_a_name() {
        let load = Load {
            tasks: 3,
            names: 7,
            length: Duration::ZERO,
            first: 1,
        };
        let names = |task| load.names_of(task).take(4).collect::<Vec<_>>();
        assert_eq!(
            [names(0), names(1), names(2)],
            [[3, 0, 3, 0], [4, 1, 4, 1], [5, 2, 5, 2]]
        );
    }
}
