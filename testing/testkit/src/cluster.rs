//! A Redis Cluster.

use std::ops::RangeInclusive;
use std::process::Command;
use std::time::Duration;

use crate::builder::Mode;
use crate::builder::ServerBuilder;
use crate::wait::wait_for_agreement;
use crate::{RedisServer, Reply, install_command, wait_until};

/// A cluster of three primaries, which own a third of the slots each, and a replica of each of
/// them.
///
/// The cluster calls a server down after a second of silence. A failover takes two to three
/// seconds.
///
/// The servers have numbers: 0 to 2 start as primaries, and 3 to 5 as their replicas, in the same
/// order. They keep their data, ports and numbers when they restart. Dropping the cluster ends all
/// processes, also paused ones.
///
/// ```no_run
/// use redsync_testkit::Cluster;
///
/// let cluster = Cluster::start();
/// let slot = cluster.slot_of("orders:42");
/// let old = cluster.owner(slot);
/// cluster.kill_primary(old);
/// let new = cluster.await_failover(old);
/// assert_eq!(cluster.owner(slot), new);
///
/// cluster.server(old).restart(); // It becomes a replica of the new primary.
/// ```
#[derive(Debug)]
pub struct Cluster {
    servers: Vec<RedisServer>,
    builder: ServerBuilder,
}

impl Cluster {
    /// Starts all six servers. Returns when each of them serves all slots, and the replicas are in
    /// sync.
    #[track_caller]
    pub fn start() -> Self {
        Self::with_node_timeout(Duration::from_secs(1))
    }

    /// As [`start`](Self::start), but the cluster calls a server down after this much silence.
    #[track_caller]
    pub fn with_node_timeout(timeout: Duration) -> Self {
        let server = RedisServer::builder()
            .mode(Mode::Cluster)
            .persistent()
            // Without `fsync`, a killed server loses nothing, because the kernel has its data.
            .config("appendfsync", "no")
            .config("cluster-node-timeout", timeout.as_millis().to_string())
            // The cluster lists a replica only after this first sign of life from its primary.
            .config("repl-ping-replica-period", "1");
        let cluster = Self {
            servers: server.start_many(2 * PRIMARIES),
            builder: server,
        };
        cluster.introduce();
        cluster.assign_roles();
        cluster.await_completeness();
        cluster
    }

    /// Adds a primary without slots. Returns its number when all servers know it.
    #[track_caller]
    pub fn add_primary(&mut self) -> usize {
        let new = self.builder.start();
        self.manage(&format!(
            "add-node {} {}",
            new.address(),
            self.server(0).address()
        ));
        // Faster than gossip.
        for other in &self.servers {
            let port = other.port().to_string();
            succeed(&new, &["CLUSTER", "MEET", "127.0.0.1", &port]);
        }

        let knows = |server: &RedisServer, other: &RedisServer| {
            let nodes = server.command(&["CLUSTER", "NODES"]);
            nodes.text().contains(&id(other))
        };
        wait_until("all servers know the new one", DEADLINE, || {
            let mut others = self.servers.iter();
            serves(&new) && others.all(|other| knows(other, &new) && knows(&new, other))
        });
        self.servers.push(new);
        self.servers.len() - 1
    }

    /// Runs `redis-cli --cluster` with `arguments`, separated by blanks. The program is the one
    /// that comes with the servers.
    #[track_caller]
    pub fn manage(&self, arguments: &str) {
        let server = self.builder.binary_or_default();
        let name = server.file_name().unwrap_or_default().to_string_lossy();
        let program = server.with_file_name(name.replace("server", "cli"));
        let run = |words: &[&str]| {
            let output = Command::new(&program).arg("--cluster").args(words).output();
            let output = output.unwrap_or_else(|error| {
                panic!(
                    "{program:?}: {error}; run: {}",
                    install_command("redis-server")
                )
            });
            let said =
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            (output.status.success(), said)
        };

        // The program refuses to begin while the members disagree.
        let first = self.server(0).address();
        wait_until("the members agree", DEADLINE, || run(&["check", &first]).0);
        let words: Vec<&str> = arguments.split(' ').chain(["--cluster-yes"]).collect();

        let (has_succeeded, said) = run(&words);
        assert!(has_succeeded, "{arguments}: {said}");
    }

    /// The id of a server in the cluster.
    pub fn id(&self, number: usize) -> String {
        id(self.server(number))
    }

    /// `redis+cluster://127.0.0.1:PORT,127.0.0.1:PORT,…`, with the ports of all servers.
    pub fn url(&self) -> String {
        let addresses: Vec<String> = self.servers.iter().map(RedisServer::address).collect();
        format!("redis+cluster://{}", addresses.join(","))
    }

    /// A server by its number.
    pub fn server(&self, number: usize) -> &RedisServer {
        &self.servers[number]
    }

    /// All servers, in the order of their numbers.
    pub fn servers(&self) -> &[RedisServer] {
        &self.servers
    }

    /// The slot of a key.
    #[track_caller]
    pub fn slot_of(&self, key: &str) -> u16 {
        let server = self
            .awake()
            .next()
            .unwrap_or_else(|| panic!("all servers of the cluster are down"));
        let slot = server.command(&["CLUSTER", "KEYSLOT", key]).int();
        u16::try_from(slot).unwrap_or_else(|_| unreachable!("there are 16384 slots"))
    }

    /// The number of the primary that owns a slot, even if it is down. Waits until the servers
    /// agree.
    #[track_caller]
    pub fn owner(&self, slot: u16) -> usize {
        wait_for_agreement(
            &format!("the servers agree on the owner of slot {slot}"),
            DEADLINE,
            || {
                let owner = |server: &RedisServer| {
                    let mut owners = self.owners(server).into_iter();
                    owners
                        .find(|(slots, _)| slots.contains(&i64::from(slot)))
                        .map(|(_, owner)| owner)
                };
                self.awake().filter_map(owner).collect()
            },
        )
    }

    /// Moves a slot and its keys to another primary: at once if the servers can (Valkey 9), and
    /// else key by key. Returns when all servers know it.
    #[track_caller]
    pub fn move_slot(&self, slot: u16, to: usize) {
        if !self.move_atomically(slot..=slot, to) {
            self.begin_move(slot, to).finish();
        }
    }

    /// Moves some slots of one primary to another at once. Returns false if the servers cannot.
    #[track_caller]
    pub fn move_atomically(&self, slots: RangeInclusive<u16>, to: usize) -> bool {
        let ((first, last), target) = (slots.into_inner(), self.id(to));
        let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {target}");
        let words: Vec<&str> = command.split(' ').collect();
        let has_begun = self.server(self.owner(first)).accepts(&words);
        if has_begun {
            wait_until("the slots have moved", DEADLINE, || self.owner(last) == to);
        }
        has_begun
    }

    /// Begins to move a slot to another primary. The test decides when each key moves.
    #[track_caller]
    pub fn begin_move(&self, slot: u16, to: usize) -> SlotMove<'_> {
        let (source, target) = (self.server(self.owner(slot)), self.server(to));
        let number = slot.to_string();
        succeed(
            target,
            &["CLUSTER", "SETSLOT", &number, "IMPORTING", &id(source)],
        );
        succeed(
            source,
            &["CLUSTER", "SETSLOT", &number, "MIGRATING", &id(target)],
        );
        SlotMove {
            cluster: self,
            slot,
            source,
            target,
        }
    }

    /// Kills a primary like a crash (SIGKILL).
    ///
    /// # Panics
    ///
    /// If this server is a replica now.
    #[track_caller]
    pub fn kill_primary(&self, number: usize) {
        let server = self.server(number);
        assert!(
            server.info("replication").contains("role:master"),
            "server {number} is no primary"
        );
        server.kill();
    }

    /// Waits until the replica of the primary `old` owns its slots, and the cluster serves all
    /// slots. Returns the number of the new primary.
    ///
    /// # Panics
    ///
    /// If this takes longer than 30 s.
    #[track_caller]
    pub fn await_failover(&self, old: usize) -> usize {
        let new = (old + PRIMARIES) % self.servers.len();
        for server in self.awake() {
            wait_until(
                &format!("server {new} takes over the slots of server {old}"),
                DEADLINE,
                || {
                    let owners = self.owners(server);
                    let owns = |number| owners.iter().any(|(_, owner)| *owner == number);
                    owns(new) && !owns(old) && serves(server)
                },
            );
        }
        new
    }

    /// Makes each server known to all others.
    fn introduce(&self) {
        for (number, server) in self.servers.iter().enumerate() {
            // The server with the higher epoch wins a dispute about a slot. Allowed only before it
            // knows another one.
            succeed(
                server,
                &["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()],
            );
            for other in &self.servers[..number] {
                succeed(
                    server,
                    &["CLUSTER", "MEET", "127.0.0.1", &other.port().to_string()],
                );
            }
        }
    }

    /// Gives slots to the primaries, and primaries to the replicas.
    fn assign_roles(&self) {
        let (primaries, replicas) = self.servers.split_at(PRIMARIES);
        for (number, primary) in primaries.iter().enumerate() {
            let first_slot = |number| number * SLOTS / PRIMARIES;
            let slots: Vec<String> = (first_slot(number)..first_slot(number + 1))
                .map(|slot| slot.to_string())
                .collect();
            let command = ["CLUSTER", "ADDSLOTS"]
                .into_iter()
                .chain(slots.iter().map(String::as_str));
            succeed(primary, &command.collect::<Vec<_>>());
        }
        for (primary, replica) in primaries.iter().zip(replicas) {
            let primary = id(primary);
            wait_until("a replica knows its primary", DEADLINE, || {
                replica.accepts(&["CLUSTER", "REPLICATE", &primary])
            });
        }
    }

    fn await_completeness(&self) {
        for server in &self.servers {
            wait_until(
                "a server knows all primaries and replicas, and serves",
                DEADLINE,
                || {
                    let slots = server.command(&["CLUSTER", "SLOTS"]);
                    // The first and the last slot, the primary, its replica.
                    let is_complete = |range: &Reply| range.array().len() == 4;
                    slots.array().len() == PRIMARIES
                        && slots.array().iter().all(is_complete)
                        && serves(server)
                },
            );
        }
        for replica in &self.servers[PRIMARIES..] {
            wait_until("a replica is in sync", DEADLINE, || {
                replica
                    .info("replication")
                    .contains("master_link_status:up")
            });
        }
    }

    /// The ranges of slots and the numbers of their owners, as `server` knows them.
    fn owners(&self, server: &RedisServer) -> Vec<(RangeInclusive<i64>, usize)> {
        let owner = |range: &Reply| {
            let range = range.array();
            let port = range[2].array()[1].int();
            let owner = self
                .servers
                .iter()
                .position(|server| i64::from(server.port()) == port)?;
            Some((range[0].int()..=range[1].int(), owner))
        };
        server
            .command(&["CLUSTER", "SLOTS"])
            .array()
            .iter()
            .filter_map(owner)
            .collect()
    }

    /// The servers that can answer.
    fn awake(&self) -> impl Iterator<Item = &RedisServer> {
        self.servers.iter().filter(|server| server.is_awake())
    }
}

/// A slot that is moving from one primary to another.
///
/// Until [`finish`](Self::finish), the old owner answers `ASK` for keys that have moved or do not
/// exist. For a command with keys in both places, it answers `TRYAGAIN`; before version 7, the new
/// owner does. Dropping this value leaves the slot in that state.
#[derive(Debug)]
#[must_use = "the slot moves when this is finished"]
pub struct SlotMove<'cluster> {
    cluster: &'cluster Cluster,
    slot: u16,
    source: &'cluster RedisServer,
    target: &'cluster RedisServer,
}

impl SlotMove<'_> {
    /// Moves one key. Does nothing if it does not exist.
    #[track_caller]
    pub fn move_key(&self, key: &str) {
        let port = self.target.port().to_string();
        let reply = self
            .source
            .command(&["MIGRATE", "127.0.0.1", &port, key, "0", "5000"]);
        assert!(
            reply == ok() || reply == Reply::Status("NOKEY".to_owned()),
            "MIGRATE {key}: {reply}"
        );
    }

    /// Moves the other keys and then the slot. Returns when all servers know the new owner.
    #[track_caller]
    pub fn finish(self) {
        let slot = self.slot.to_string();
        loop {
            let keys = self
                .source
                .command(&["CLUSTER", "GETKEYSINSLOT", &slot, "100"]);
            if keys.array().is_empty() {
                break;
            }
            keys.array()
                .iter()
                .for_each(|key| self.move_key(key.text()));
        }
        // The new owner comes first, because otherwise the slot would have no owner in between.
        let new_owner = id(self.target);
        let assign = ["CLUSTER", "SETSLOT", &slot, "NODE", &new_owner];
        succeed(self.target, &assign);
        // A source that has heard of the loss of its last slot is a replica already, and refuses.
        _ = self.source.accepts(&assign);
        wait_until(
            "all servers know the new owner of the slot",
            DEADLINE,
            || self.cluster.server(self.cluster.owner(self.slot)).port() == self.target.port(),
        );
    }
}

fn id(server: &RedisServer) -> String {
    server.command(&["CLUSTER", "MYID"]).text().to_owned()
}

/// True if the server takes commands: it knows an owner for each slot, and none of them is down.
fn serves(server: &RedisServer) -> bool {
    server
        .command(&["CLUSTER", "INFO"])
        .text()
        .contains("cluster_state:ok")
}

#[track_caller]
fn succeed(server: &RedisServer, command: &[&str]) {
    assert_eq!(server.command(command), ok(), "{:?}", &command[..2]);
}

fn ok() -> Reply {
    Reply::Status("OK".to_owned())
}

const PRIMARIES: usize = 3;

const SLOTS: usize = 16_384;

const DEADLINE: Duration = Duration::from_secs(30);
