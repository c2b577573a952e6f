//! Parses `INFO replication`: how far a primary has written, and how far each replica has followed.

use super::info::field;

/// One reading of the section. It is empty if the server hides it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replication {
    pub(crate) is_replica: bool,
    /// Names the stream of writes. Offsets of different streams cannot be compared.
    pub(crate) id: Option<String>,
    /// `None` unless the offsets show how far each replica has followed.
    pub(crate) offset: Option<u64>,
    /// The replicas that have been sent all data. Any other cannot take over.
    pub(crate) replicas: Vec<Replica>,
    /// How many tools copy the stream and acknowledge it. They cannot take over, but `WAIT` counts them.
    pub(crate) tools: usize,
}

/// A replica as its primary lists it.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    /// Its place in the list and its address, which replicas behind one proxy may share.
    pub(crate) label: String,
    /// True for a fixed line that a provider lists in place of its replicas, and perhaps without any.
    pub(crate) is_placeholder: bool,
    /// What it has acknowledged on this connection. 0 before its first acknowledgement. `None` if the
    /// server's offsets say nothing.
    pub(crate) offset: Option<u64>,
    /// How many times the server's clock has ticked a second since the replica was last heard.
    pub(crate) lag: Option<u32>,
}

impl Replication {
    pub(crate) fn parse(section: &str) -> Self {
        let mut replication = Self {
            is_replica: field(section, "role") == Some("slave"),
            id: field(section, "master_replid").map(str::to_owned),
            ..Self::default()
        };

        for (number, parts) in section.lines().filter_map(replica_line) {
            let part = |key: &str| parts.split(',').find_map(|it| it.strip_prefix(key));
            // Kvrocks lists no state, and its lag counts writes.
            let state = part("state=");
            if state.is_some_and(|state| state != "online") {
                continue;
            }

            let ip = part("ip=").unwrap_or_default();
            let port = part("port=").unwrap_or_default();
            let offset = part("offset=").and_then(|it| it.parse().ok());
            // A tool such as `redis-cli --replica` announces no port. A proxy may hide the address too.
            let is_tool = port == "0" && ip != "0.0.0.0";
            if !is_tool {
                replication.replicas.push(Replica {
                    label: format!("{number} {ip} {port}"),
                    is_placeholder: port == "0" && offset == Some(0),
                    offset,
                    lag: state.and(part("lag=")).and_then(|it| it.parse().ok()),
                });
            } else if offset > Some(0) {
                replication.tools += 1;
            }
        }

        // SAFETY RULE (protocol §12): a placeholder would pass for a replica that loads, and any replica
        // has reached an offset of 0.
        let offset = field(section, "master_repl_offset").and_then(|it| it.parse().ok());
        let shows_progress = |it: &Replica| it.offset.is_some() && !it.is_placeholder;
        if offset > Some(0) && replication.replicas.iter().all(shows_progress) {
            replication.offset = offset;
        } else {
            for replica in &mut replication.replicas {
                replica.offset = None;
            }
        }
        replication
    }

    pub(crate) fn has_placeholder(&self) -> bool {
        self.replicas.iter().any(|it| it.is_placeholder)
    }
}

/// Splits a line such as `slave0:ip=…` into the replica's number and the rest.
fn replica_line(line: &str) -> Option<(u32, &str)> {
    let (number, parts) = line.strip_prefix("slave")?.split_once(':')?;
    Some((number.parse().ok()?, parts.trim_end()))
}
