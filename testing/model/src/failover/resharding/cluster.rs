//! The servers, and what happens to them. Shard N consists of the servers 2N and 2N + 1.

use std::ops::{Index, IndexMut, Range};

use redsync_proto::resharding::Primary;

use super::{Resharding, Twist};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Cluster {
    servers: Vec<Server>,
    /// The owner of the slot, for all servers that are not cut off.
    pub(super) owner: u8,
    moves_left: u8,
    faults_left: u8,
    times: Times,
}

impl Cluster {
    pub(super) fn new(world: &Resharding) -> Self {
        let times = world.times;
        let roles = world
            .shards
            .iter()
            .flat_map(|shard| [(*shard, Role::Primary), (*shard, Role::Replica)]);
        let server = |(number, (shard, role)): (u8, (Shard, Role))| Server {
            role,
            ids: if number == 0 { TRUSTED } else { OTHER },
            is_revived: false,
            shows_promotion: false,
            counts: Counts::Unchanged,
            frees_backlog: false,
            uptime: times.long(),
            marker: (shard == Shard::Old).then_some(times.long()),
            lease: if number == 0 { times.expiry } else { 0 },
            stale_owner: None,
            importer: None,
        };
        let servers = (0..).zip(roles).map(server).collect();
        Self {
            servers,
            owner: 0,
            moves_left: world.moves,
            faults_left: world.faults,
            times,
        }
    }

    pub(super) fn numbers(&self) -> Range<u8> {
        0..self.servers.len() as u8
    }

    /// The owner of the slot, as `server` knows it.
    pub(super) fn owner_by(&self, server: u8) -> u8 {
        self[server].stale_owner.unwrap_or(self.owner)
    }

    /// True if `server` was replaced, and still serves the slot.
    pub(super) fn is_rival(&self, server: u8) -> bool {
        self[server].serves() && self[server].stale_owner == Some(server)
    }

    /// The server that applies a request which is sent to `server`: itself, or its importer.
    pub(super) fn executor(&self, server: u8) -> Option<u8> {
        let asked = self[server];
        let executor = asked
            .importer
            .filter(|_| asked.lease == 0)
            .unwrap_or(server);
        (asked.serves() && self.owner_by(server) == server && self[executor].serves())
            .then_some(executor)
    }

    /// What can happen next.
    pub(super) fn events(&self, world: &Resharding) -> Vec<Event> {
        let mut events = Vec::new();
        let importer = self[self.owner].importer;
        match importer.map(|importer| self[importer].role) {
            Some(Role::Primary) if self[self.owner].lease > 0 => events.push(Event::MoveKey),
            Some(Role::Primary) => events.push(Event::FinishMove),
            Some(_) => events.push(Event::FollowImporter),
            None => {}
        }
        let replaced = importer.filter(|it| matches!(self[*it].role, Role::CutOff { .. }));
        if let Some(importer) = replaced
            && world.twist == Some(Twist::ClaimingImporter)
            && self[self.owner].lease == 0
        {
            events.push(match self[importer].stale_owner == Some(importer) {
                false => Event::TellImporter(importer),
                true => Event::FinishOnSuccessor(importer),
            });
        }

        for server in self.numbers() {
            let role = self[server].role;
            match role {
                Role::Primary
                    if server != self.owner && importer.is_none() && self.moves_left > 0 =>
                {
                    events.push(Event::BeginMove { to: server });
                }
                Role::CutOff { .. } => {
                    let keeps_data = world.twist == Some(Twist::Unsynchronised);
                    events.push(Event::Rejoin { server, keeps_data });
                    if world.twist == Some(Twist::Reset) {
                        events.push(Event::Reset(server));
                    }
                }
                Role::Loading => events.push(Event::FinishLoading(server)),
                Role::Primary | Role::Replica | Role::Reset => {}
            }
            if world.twist == Some(Twist::CutOffTarget)
                && self.is_rival(0)
                && server == 2
                && self[0].importer.is_none()
            {
                match role {
                    Role::Primary if self.faults_left > 0 && self.moves_left > 0 => {
                        events.push(Event::RestartCutOff(server));
                    }
                    Role::CutOff { .. } if self[partner(server)].role == Role::Replica => {
                        events.push(Event::MoveWhileCutOff { to: server });
                    }
                    _ => {}
                }
            }
            let is_drained = role == Role::Primary && server != self.owner && self.moves_left == 0;
            if is_drained && importer.is_none() && world.twist == Some(Twist::Reset) {
                events.push(Event::Reset(server));
            }
            if self[server].counts == Counts::Changed && world.setup != Setup::Cluster {
                events.push(Event::ResetStats(server));
            }
            // Later, it would hide nothing that matters.
            if self[server].shows_promotion && self[server].marker == Some(0) {
                events.push(Event::FreeBacklog(server));
            }

            let is_at_an_end = server == self.owner_by(server)
                || Some(server) == importer
                || Some(partner(server)) == replaced;
            if self.faults_left == 0
                || !is_at_an_end
                || matches!(role, Role::Replica | Role::Loading | Role::Reset)
            {
                continue;
            }
            events.push(Event::Flush(server));
            if !self[server].shows_promotion {
                events.push(Event::CreateBacklog(server));
            }
            for keeps_lease in [true, false] {
                events.push(Event::Restart {
                    server,
                    keeps_lease,
                });
                if role == Role::Primary && self[partner(server)].role == Role::Replica {
                    events.push(Event::FailOver {
                        server,
                        keeps_lease,
                        is_counted: world.twist != Some(Twist::UncountedPromotions),
                    });
                }
            }
            let has_replica = role == Role::Primary && self[partner(server)].role == Role::Replica;
            if has_replica && world.twist == Some(Twist::Unsynchronised) {
                events.push(Event::PromoteUnsynchronised(partner(server)));
            }
        }
        events
    }

    pub(super) fn apply(&mut self, event: Event) {
        let source = self.owner;
        let target = self[source].importer.unwrap_or(source);
        match event {
            Event::BeginMove { to } => {
                self.moves_left -= 1;
                self[source].importer = Some(to);
            }
            // `MIGRATE` does not replace a key that the importer has already.
            Event::MoveKey => {
                self[target].lease = self[target].lease.max(self[source].lease);
                self[source].lease = 0;
            }
            Event::FinishMove => {
                self[source].importer = None;
                self[target].marker.get_or_insert(0);
                self.owner = target;
            }
            Event::FollowImporter => self[source].importer = Some(partner(target)),
            Event::TellImporter(importer) => self[importer].stale_owner = Some(importer),
            Event::FinishOnSuccessor(_) => {
                self.apply(Event::FollowImporter);
                self.apply(Event::FinishMove);
            }
            Event::Flush(server) => self.begin_epoch(server, false),
            Event::Restart {
                server,
                keeps_lease,
            } => {
                self.begin_epoch(server, keeps_lease);
                self[server].restart();
            }
            Event::FailOver {
                server,
                keeps_lease,
                is_counted,
            } => {
                self.replace(server);
                self.begin_epoch(partner(server), keeps_lease);
                if is_counted {
                    self[partner(server)].counts = Counts::Changed;
                }
            }
            Event::PromoteUnsynchronised(replica) => {
                let own_lease = self[replica].lease;
                self.replace(partner(replica));
                self.begin_epoch(replica, true);
                let it = &mut self[replica];
                (it.lease, it.shows_promotion, it.counts) = (own_lease, false, Counts::Changed);
            }
            Event::RestartCutOff(server) => {
                self.apply(Event::Restart {
                    server,
                    keeps_lease: false,
                });
                self.moves_left -= 1;
                self[server].role = self.times.cut_off_role();
                self[server].stale_owner = Some(0);
            }
            Event::MoveWhileCutOff { to } => {
                (self[to].lease, self[0].lease) = (self[0].lease, 0);
                (self[to].stale_owner, self[0].stale_owner) = (Some(to), Some(to));
            }
            Event::ResetStats(server) => self[server].counts = Counts::Reset,
            Event::Reset(server) => {
                self.apply(Event::Rejoin {
                    server,
                    keeps_data: false,
                });
                self[server].role = Role::Reset;
            }
            Event::CreateBacklog(server) => {
                self.begin_epoch(server, true);
                self[server].ids.history = OTHER.history;
            }
            Event::FinishLoading(server) => {
                self[server].role = self.times.cut_off_role();
                self[server].marker = Some(0);
            }
            Event::Rejoin { server, keeps_data } => {
                let it = &mut self[server];
                let lease = if keeps_data { it.lease } else { 0 };
                (it.role, it.lease, it.marker) = (Role::Replica, lease, None);
                (it.stale_owner, it.importer, it.is_revived) = (None, None, false);
            }
            Event::FreeBacklog(server) => {
                self[server].shows_promotion = false;
                self[server].frees_backlog = true;
                self[server].ids.history = OTHER.history;
            }
        }
    }

    pub(super) fn tick(&mut self) {
        let long = self.times.long();
        for server in &mut self.servers {
            server.lease = server.lease.saturating_sub(1);
            server.uptime = long.min(server.uptime + 1);
            server.marker = server.marker.map(|age| long.min(age + 1));
            if let Role::CutOff { serves_for } = &mut server.role {
                *serves_for = serves_for.saturating_sub(1);
            }
        }
    }

    /// Renames the ids, so that `trusted` has [`TRUSTED`].
    pub(super) fn rename_ids(&mut self, trusted: u8) {
        for server in self.numbers() {
            self[server].ids = if server == trusted { TRUSTED } else { OTHER };
        }
    }

    /// Erases what is known of servers that can never serve the slot again. That saves states.
    pub(super) fn forget_bystanders(&mut self) {
        for server in self.numbers() {
            let has_slot = self.owner_by(server) == server
                || self.numbers().any(|other| {
                    self[other]
                        .importer
                        .is_some_and(|it| it == server || it == partner(server))
                });
            let matters = match self[server].role {
                Role::Replica | Role::CutOff { serves_for: 0 } => self.faults_left > 0,
                Role::Primary => has_slot || self.moves_left > 0,
                Role::CutOff { .. } | Role::Loading | Role::Reset => true,
            };
            // The holder may still ask the process that it has sighted.
            if !matters {
                let long = self.times.long();
                let it = &mut self[server];
                (it.ids.history, it.uptime, it.marker, it.lease) = (OTHER.history, long, None, 0);
                (it.shows_promotion, it.frees_backlog, it.is_revived) = (false, false, false);
                (it.importer, it.counts) = (None, Counts::Unchanged);
            }
        }
    }

    /// Counts a fault, after which `server` gets a new marker.
    fn begin_epoch(&mut self, server: u8, keeps_lease: bool) {
        self.faults_left -= 1;
        self[server].marker = self[server].marker.and(Some(0));
        if !keeps_lease {
            self[server].lease = 0;
        }
    }

    /// Cuts `server` off, and promotes its replica.
    fn replace(&mut self, server: u8) {
        let former = self[server];
        let successor = &mut self[partner(server)];
        (successor.role, successor.shows_promotion) = (Role::Primary, true);
        (successor.lease, successor.marker) = (former.lease, former.marker);
        successor.importer = former.importer;
        successor.ids.history = OTHER.history;

        self[server].role = self.times.cut_off_role();
        self[server].stale_owner = Some(self.owner);
        if self.owner == server {
            self.owner = partner(server);
        }
    }
}

impl Index<u8> for Cluster {
    type Output = Server;

    fn index(&self, server: u8) -> &Server {
        &self.servers[usize::from(server)]
    }
}

impl IndexMut<u8> for Cluster {
    fn index_mut(&mut self, server: u8) -> &mut Server {
        &mut self.servers[usize::from(server)]
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Event {
    BeginMove {
        to: u8,
    },
    MoveKey,
    FinishMove,
    /// The move goes on with the successor of an importer that was replaced.
    FollowImporter,
    /// An importer that was replaced learns that the slot is its own.
    TellImporter(u8),
    /// The operator then gives the slot to that importer's successor.
    FinishOnSuccessor(u8),
    /// A primary that is cut off with the slot's first owner restarts, and serves anew.
    RestartCutOff(u8),
    /// The first owner moves the slot to it, unnoticed by all others.
    MoveWhileCutOff {
        to: u8,
    },
    Flush(u8),
    Restart {
        server: u8,
        keeps_lease: bool,
    },
    FailOver {
        server: u8,
        keeps_lease: bool,
        is_counted: bool,
    },
    /// It takes over with its own data. Its first replica then clears its `master_replid2`.
    PromoteUnsynchronised(u8),
    FinishLoading(u8),
    /// A primary that was cut off becomes a replica. It keeps its data until it has synchronised.
    Rejoin {
        server: u8,
        keeps_data: bool,
    },
    /// A member forgets the cluster, as after `del-node`.
    Reset(u8),
    ResetStats(u8),
    /// A primary gets its first replica, and with it a new replication id.
    CreateBacklog(u8),
    FreeBacklog(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Server {
    pub(super) role: Role,
    pub(super) ids: Primary<u8>,
    /// True if it has restarted after it was replaced, and does not know of that.
    pub(super) is_revived: bool,
    /// True unless its `master_replid2` is all zeros.
    pub(super) shows_promotion: bool,
    pub(super) counts: Counts,
    /// True if its `repl-backlog-ttl` is shorter than a tick.
    pub(super) frees_backlog: bool,
    pub(super) uptime: u8,
    /// The age of its oldest valid marker. A shard without slots has none.
    pub(super) marker: Option<u8>,
    /// For how many more ticks it has the holder's lease.
    pub(super) lease: u8,
    /// The owner of the slot when this server was cut off.
    stale_owner: Option<u8>,
    /// Where it is moving the slot.
    pub(super) importer: Option<u8>,
}

impl Server {
    const fn serves(self) -> bool {
        matches!(self.role, Role::Primary | Role::CutOff { serves_for: 1.. })
    }

    /// The replication id may survive this.
    fn restart(&mut self) {
        self.ids.run = OTHER.run;
        (self.uptime, self.shows_promotion, self.counts) = (0, false, Counts::Unchanged);
        if self.role != Role::Primary {
            (self.role, self.is_revived) = (Role::Loading, true);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Primary,
    Replica,
    /// It was replaced, and does not know it.
    CutOff {
        serves_for: u8,
    },
    /// It has restarted while it was cut off. Its node timeout does not run yet.
    Loading,
    /// It has forgotten the cluster.
    Reset,
}

/// A server's counts of the commands that promote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Counts {
    Unchanged,
    Changed,
    /// They were changed, and then reset.
    Reset,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Setup {
    Cluster,
    StableAddress,
    Sentinels,
}

/// In ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Times {
    /// How long a primary grants leases after it was cut off.
    pub(super) cut_off: u8,
    pub(super) expiry: u8,
}

impl Times {
    /// The length of a quarantine. All greater ages count as this one.
    pub(super) const fn long(self) -> u8 {
        self.cut_off + self.expiry
    }

    const fn cut_off_role(self) -> Role {
        Role::CutOff {
            serves_for: self.cut_off,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Shard {
    Old,
    /// It has no slots yet.
    New,
}

/// The other server of the same shard.
pub(super) const fn partner(server: u8) -> u8 {
    server ^ 1
}

/// It only matters whether an id is that of the primary which the holder remembers.
pub(super) const TRUSTED: Primary<u8> = Primary { run: 0, history: 0 };
pub(super) const OTHER: Primary<u8> = Primary { run: 1, history: 1 };
