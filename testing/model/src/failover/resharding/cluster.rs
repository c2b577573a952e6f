//! The servers, and what happens to them. Shard N consists of the servers 2N and 2N + 1.

use std::ops::{Index, IndexMut, Range};

use redsync_proto::resharding::Primary;

use super::{CUT_OFF, EXPIRY};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Cluster {
    servers: Vec<Server>,
    /// The owner of the slot, for all servers that are not cut off.
    pub(super) owner: u8,
    moves_left: u8,
    faults_left: u8,
}

impl Cluster {
    pub(super) fn new(shards: &[Shard], moves_left: u8, faults_left: u8) -> Self {
        let roles = shards
            .iter()
            .flat_map(|shard| [(*shard, Role::Primary), (*shard, Role::Replica)]);
        let server = |(number, (shard, role)): (u8, (Shard, Role))| Server {
            role,
            ids: if number == 0 { TRUSTED } else { OTHER },
            is_revived: false,
            shows_promotion: false,
            frees_backlog: false,
            uptime: LONG,
            marker: (shard == Shard::Old).then_some(LONG),
            lease: if number == 0 { EXPIRY } else { 0 },
            stale_owner: None,
            importer: None,
        };
        let servers = (0..).zip(roles).map(server).collect();
        Self {
            servers,
            owner: 0,
            moves_left,
            faults_left,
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
    pub(super) fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        let importer = self[self.owner].importer;
        match importer.map(|importer| self[importer].role) {
            Some(Role::Primary) if self[self.owner].lease > 0 => events.push(Event::MoveKey),
            Some(Role::Primary) => events.push(Event::FinishMove),
            Some(_) => events.push(Event::FollowImporter),
            None => {}
        }

        for server in self.numbers() {
            let role = self[server].role;
            match role {
                Role::Primary
                    if server != self.owner && importer.is_none() && self.moves_left > 0 =>
                {
                    events.push(Event::BeginMove { to: server });
                }
                Role::CutOff { .. } => events.push(Event::Rejoin(server)),
                Role::Loading => events.push(Event::FinishLoading(server)),
                Role::Primary | Role::Replica => {}
            }
            // Later, it would hide nothing that matters.
            if self[server].shows_promotion && self[server].marker == Some(0) {
                events.push(Event::FreeBacklog(server));
            }

            let is_at_an_end = server == self.owner_by(server) || Some(server) == importer;
            if self.faults_left == 0
                || !is_at_an_end
                || matches!(role, Role::Replica | Role::Loading)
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
                    });
                }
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
            Event::MoveKey => self[target].lease = std::mem::take(&mut self[source].lease),
            Event::FinishMove => {
                self[source].importer = None;
                self[target].marker.get_or_insert(0);
                self.owner = target;
            }
            Event::FollowImporter => self[source].importer = Some(partner(target)),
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
            } => {
                self.replace(server);
                self.begin_epoch(partner(server), keeps_lease);
            }
            Event::CreateBacklog(server) => {
                self.begin_epoch(server, true);
                self[server].ids.history = OTHER.history;
            }
            Event::FinishLoading(server) => {
                self[server].role = Role::CutOff {
                    serves_for: CUT_OFF,
                };
                self[server].marker = Some(0);
            }
            Event::Rejoin(server) => {
                let it = &mut self[server];
                (it.role, it.lease, it.marker) = (Role::Replica, 0, None);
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
        for server in &mut self.servers {
            server.lease = server.lease.saturating_sub(1);
            server.uptime = LONG.min(server.uptime + 1);
            server.marker = server.marker.map(|age| LONG.min(age + 1));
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
                Role::CutOff { .. } | Role::Loading => true,
            };
            if !matters {
                let it = &mut self[server];
                (it.ids, it.uptime, it.marker, it.lease) = (OTHER, LONG, None, 0);
                (it.shows_promotion, it.frees_backlog, it.is_revived) = (false, false, false);
                it.importer = None;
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

        self[server].role = Role::CutOff {
            serves_for: CUT_OFF,
        };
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
    Flush(u8),
    Restart {
        server: u8,
        keeps_lease: bool,
    },
    FailOver {
        server: u8,
        keeps_lease: bool,
    },
    FinishLoading(u8),
    /// A primary that was cut off becomes a replica.
    Rejoin(u8),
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
    pub(super) shows_promotion: bool,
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
        (self.uptime, self.shows_promotion) = (0, false);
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
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Shard {
    Old,
    /// It has no slots yet.
    New,
}

/// The other server of the same shard.
const fn partner(server: u8) -> u8 {
    server ^ 1
}

/// The length of a pause. All greater ages count as this one.
pub(super) const LONG: u8 = CUT_OFF + EXPIRY;

/// It only matters whether an id is that of the primary which the holder remembers.
pub(super) const TRUSTED: Primary<u8> = Primary { run: 0, history: 0 };
const OTHER: Primary<u8> = Primary { run: 1, history: 1 };
