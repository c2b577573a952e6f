//! The rows of the table: what the callers call, how they give up, and on which servers.

use std::fmt;
use std::io::{self, Write};
use std::time::Duration;

/// One row of the table. Its full name is `CALL/NODES/CLIENTS`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    name: &'static str,
    pub(super) library: Library,
    pub(super) primitive: Primitive,
    pub(super) limit: Limit,
    pub(super) store: Store,
    pub(super) confirms_grants: bool,
    pub(super) nodes: usize,
    /// Each client has its own connections, as a separate process would.
    pub(super) clients: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Library {
    Redsync,
    Rslock,
    /// `SET NX` on a majority, as programs write it by hand.
    SetNx,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Primitive {
    Mutex,
    Semaphore,
    /// Each call is a reader or a writer, with equal probability.
    ReadWrite,
    /// `lock_all` with two names.
    TwoNames,
}

/// How a caller gives up.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    Never,
    /// By `wait(limit)`.
    Wait,
    /// A timeout cancels the call unless its work has begun.
    TimeoutAroundLock,
    /// A timeout cancels the call, even during its work or its release.
    TimeoutAroundRun,
    /// The same, while the lock has a much longer `wait`.
    LongWaitAndTimeout,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Store {
    /// Independent servers without persistence, behind the relay.
    Redis,
    /// The same with RESP2, which makes redsync take the cautious path.
    Cautious,
    /// Like `Redis`, but the servers write each command to disk.
    Durable,
    /// Like `Redis`, but the clients keep the restart guard on.
    RestartGuarded,
    Sentinel,
    Cluster,
    Sqlite,
}

impl Scenario {
    /// `wait(limit)` on a mutex, with one node and one client.
    pub(super) const WAIT: Self = Self {
        name: "wait",
        library: Library::Redsync,
        primitive: Primitive::Mutex,
        limit: Limit::Wait,
        store: Store::Redis,
        confirms_grants: false,
        nodes: 1,
        clients: 1,
    };

    pub(super) const fn on(self, nodes: usize, clients: usize) -> Self {
        Self {
            nodes,
            clients,
            ..self
        }
    }

    /// The name in a chart.
    pub(super) fn contestant(self) -> &'static str {
        match self.library {
            Library::SetNx => "SET NX",
            _ if self.name == Self::WAIT.name => "redsync",
            _ => self.name,
        }
    }

    /// How long a caller holds the lock.
    pub(super) fn work(self) -> Duration {
        Duration::from_millis(if self.primitive == Primitive::Semaphore {
            90
        } else {
            15
        })
    }

    /// How many callers may work at the same time. All readers together count as one.
    pub(super) fn slots(self) -> u32 {
        if self.primitive == Primitive::Semaphore {
            3
        } else {
            1
        }
    }

    /// Fails if more callers have worked at the same time than the lock allows.
    pub(super) fn check_holders(self, holders: u32) -> Result<(), String> {
        if holders > self.slots() {
            return Err(format!(
                "{self}: {holders} callers held the lock at the same time"
            ));
        }
        Ok(())
    }

    /// True if `filter` is the full name, or its first one or two parts.
    fn matches(self, filter: &str) -> bool {
        format!("{self}/").starts_with(&format!("{filter}/"))
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.name, self.nodes, self.clients)
    }
}

/// The scenarios that the filters name, in the order of the filters.
pub(super) fn select(filters: &[String]) -> Result<Vec<Scenario>, String> {
    let mut selected = Vec::new();
    for filter in filters {
        let count = selected.len();
        for (group, scenarios) in groups() {
            selected.extend(
                scenarios
                    .into_iter()
                    .filter(|row| filter == group || row.matches(filter)),
            );
        }

        if selected.len() == count {
            return Err(format!(
                "there is no row {filter}; `overload --list` prints the names"
            ));
        }
    }
    Ok(selected)
}

/// Prints each group with the names of its rows.
pub(super) fn list(output: &mut impl Write) -> io::Result<()> {
    for (group, scenarios) in groups() {
        writeln!(output, "{group}:")?;
        for scenario in scenarios {
            writeln!(output, "  {scenario}")?;
        }
    }
    Ok(())
}

fn groups() -> [(&'static str, Vec<Scenario>); 2] {
    let wait = Scenario::WAIT;
    let small_and_large = |scenario: Scenario| [scenario, scenario.on(3, 4)];
    let one_node = |scenario: Scenario| [scenario, scenario.on(1, 4)];

    let table = [
        [wait, wait.on(3, 1)],
        [wait.on(1, 4), wait.on(3, 4)],
        small_and_large(Scenario {
            name: "timeout-lock",
            limit: Limit::TimeoutAroundLock,
            ..wait
        }),
        small_and_large(Scenario {
            name: "timeout-run",
            limit: Limit::TimeoutAroundRun,
            ..wait
        }),
        small_and_large(Scenario {
            name: "wait-and-timeout",
            limit: Limit::LongWaitAndTimeout,
            ..wait
        }),
        small_and_large(Scenario {
            name: "semaphore",
            primitive: Primitive::Semaphore,
            ..wait
        }),
        small_and_large(Scenario {
            name: "read-write",
            primitive: Primitive::ReadWrite,
            ..wait
        }),
        small_and_large(Scenario {
            name: "rslock",
            library: Library::Rslock,
            ..wait
        }),
        small_and_large(Scenario {
            name: "set-nx",
            library: Library::SetNx,
            ..wait
        }),
    ];
    let extra = [
        small_and_large(Scenario {
            name: "lock-all",
            primitive: Primitive::TwoNames,
            ..wait
        }),
        small_and_large(Scenario {
            name: "confirm-grants",
            confirms_grants: true,
            ..wait
        }),
        small_and_large(Scenario {
            name: "cautious",
            store: Store::Cautious,
            ..wait
        }),
        one_node(Scenario {
            name: "sentinel",
            store: Store::Sentinel,
            ..wait
        }),
        one_node(Scenario {
            name: "cluster",
            store: Store::Cluster,
            ..wait
        }),
        one_node(Scenario {
            name: "sqlite",
            store: Store::Sqlite,
            ..wait
        }),
    ];
    [("table", table.concat()), ("extra", extra.concat())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_matches_whole_parts_of_a_name() {
        let names = |filter: &str| {
            let selected = select(&[filter.to_owned()]).unwrap_or_default();
            selected.iter().map(Scenario::to_string).collect::<Vec<_>>()
        };

        assert_eq!(
            names("wait"),
            ["wait/1/1", "wait/3/1", "wait/1/4", "wait/3/4"]
        );
        assert_eq!(names("wait/3"), ["wait/3/1", "wait/3/4"]);
        assert_eq!(names("sqlite/1/4"), ["sqlite/1/4"]);
        assert!(names("wai").is_empty());
    }
}
