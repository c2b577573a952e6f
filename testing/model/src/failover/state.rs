//! Servers and clients, and what a tick changes.

use std::time::Duration;

use redsync_proto::failover::{FormerPrimary, Incarnation, ProbedLease, Progress};

use super::deployment::{Deployment, Faults};
use crate::time::{TICK, ticks};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) servers: Vec<Server>,
    pub(super) clients: Vec<Client>,
    /// What may still go wrong.
    pub(super) faults: Faults,
    /// The newest ids.
    pub(super) newest: Identity,
    /// True if a marker was replaced although its server has remembered every lease since.
    pub(super) marker_replaced_needlessly: bool,
    /// True if an operator has deleted the first client's lease.
    pub(super) is_forced: bool,
    /// True if that client has believed an extension since.
    pub(super) is_revived: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Server {
    pub(super) role: Role,
    pub(super) identity: Identity,
    pub(super) keys: Keys,
    /// The history that it followed until it was promoted.
    pub(super) parent: Option<u8>,
    /// True if it refuses writes because no replica follows it.
    pub(super) is_deserted: bool,
    /// True while `CLIENT PAUSE` delays its writes.
    pub(super) is_paused: bool,
    /// For how many ticks, this one included, clients may still trust a sentinel reply that names
    /// this server, although it was replaced.
    pub(super) named: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Primary,
    /// A former primary that does not know of its successor. It accepts writes for so many ticks,
    /// this one included.
    CutOff(u8),
    Replica,
}

pub(super) type Identity = Incarnation<u8>;

/// What a server stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Keys {
    pub(super) lease: Option<Lease>,
    pub(super) marker: Option<Marker>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lease {
    pub(super) client: usize,
    pub(super) left: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Marker {
    /// The server that wrote it.
    pub(super) identity: Identity,
    /// How many ticks ago.
    pub(super) age: u8,
    /// The longest expiry that any client has told it. Only the mutant `longest-in-the-marker` uses
    /// it.
    pub(super) longest: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) connection: Option<Connection>,
    pub(super) request: Option<Request>,
    /// For how many ticks the client believes that it holds the lock.
    pub(super) holds: u8,
    pub(super) predecessor: Option<Predecessor>,
    /// Only deployments with forced releases keep track of it.
    pub(super) progress: Progress,
}

/// What a client remembers of a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Predecessor {
    pub(super) server: usize,
    /// What its marker named.
    pub(super) identity: Identity,
    pub(super) observed: FormerPrimary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Connection {
    pub(super) server: usize,
    /// The marker as the client knows it.
    pub(super) marker: Marker,
    /// How many ticks ago the sentinels named this server, if there are sentinels.
    pub(super) named: u8,
    /// False if the server refused the script, and shows the marker of another one.
    pub(super) has_own_marker: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub(super) extends: bool,
    /// How many ticks ago the client sent it.
    pub(super) ago: u8,
    /// True if the server has granted or extended the lease, and the client has not received the
    /// answer.
    pub(super) is_applied: bool,
    /// What the client's former primary has replied to the same extension.
    pub(super) on_former: ProbedLease,
}

impl State {
    pub(super) fn first(deployment: &Deployment) -> Self {
        let server = |number: usize| Server {
            role: if number == 0 {
                Role::Primary
            } else {
                Role::Replica
            },
            identity: Identity {
                run: number as u8,
                history: 0,
                elections: deployment.faults.resets,
                resets: 0,
            },
            keys: Keys::default(),
            parent: None,
            is_deserted: false,
            is_paused: false,
            named: 0,
        };
        let mut state = Self {
            servers: (0..deployment.servers).map(server).collect(),
            clients: vec![Client::default(); deployment.expiries.len()],
            faults: deployment.faults,
            newest: Identity {
                run: deployment.servers as u8 - 1,
                history: 0,
                elections: 0,
                resets: 0,
            },
            marker_replaced_needlessly: false,
            is_forced: false,
            is_revived: false,
        };
        if deployment.remembers_former_primary {
            let (primary, holds) = (&mut state.servers[0], deployment.expiries[0]);
            let marker = Marker {
                identity: primary.identity,
                age: deployment.max_marker_age(),
                longest: 0,
            };
            primary.keys = Keys {
                lease: Some(Lease {
                    client: 0,
                    left: holds,
                }),
                marker: Some(marker),
            };
            let connection = Some(Connection {
                server: 0,
                marker,
                named: 0,
                has_own_marker: true,
            });
            state.clients[0] = Client {
                connection,
                holds,
                ..Client::default()
            };
        }
        state
    }

    pub(super) fn primary(&self) -> usize {
        let is_primary = |server: &Server| server.role == Role::Primary;
        self.servers
            .iter()
            .position(is_primary)
            .expect("one server is always the primary")
    }

    /// The clients that hold the lock.
    pub(super) fn holders(&self) -> impl Iterator<Item = usize> {
        (0..self.clients.len()).filter(|client| self.clients[*client].holds > 0)
    }

    /// Ends all connections to `server`, and the requests on them.
    pub(super) fn close_connections(&mut self, server: usize) {
        for client in self
            .clients
            .iter_mut()
            .filter(|client| client.is_connected_to(server))
        {
            (client.connection, client.request) = (None, None);
        }
    }

    pub(super) fn tick(&mut self, deployment: &Deployment) {
        let max_marker_age = deployment.max_marker_age();
        for server in &mut self.servers {
            if let Role::CutOff(left) = &mut server.role
                && !deployment.is_planned
            {
                *left = left.saturating_sub(1);
            }
            server.named = server.named.saturating_sub(1);
            let lease = server.keys.lease.filter(|lease| lease.left > 1);
            server.keys.lease = lease.map(|lease| Lease {
                left: lease.left - 1,
                ..lease
            });
            if let Some(marker) = &mut server.keys.marker {
                marker.tick(max_marker_age);
            }
        }
        for (client, expiry) in self.clients.iter_mut().zip(&deployment.expiries) {
            client.holds = client.holds.saturating_sub(1);
            if let Some(connection) = &mut client.connection {
                connection.marker.tick(max_marker_age);
                if let Some(ttl) = deployment.sentinel_reply_ttl {
                    connection.named = (connection.named + 1).min(ttl + deployment.ceiling());
                }
            }
            if let Some(predecessor) = &mut client.predecessor {
                predecessor.tick(deployment, *expiry);
            }
            let request = client.request.map(|request| Request {
                ago: request.ago + 1,
                ..request
            });
            // An answer is worth nothing after the expiry.
            client.request = request.filter(|request| request.ago < *expiry);
        }
    }
}

impl Server {
    pub(super) const fn accepts_writes(&self) -> bool {
        match self.role {
            _ if self.is_deserted || self.is_paused => false,
            Role::Primary => true,
            Role::CutOff(left) => left > 0,
            Role::Replica => false,
        }
    }

    pub(super) fn is_leased_to(&self, client: usize) -> bool {
        self.keys.lease.is_some_and(|lease| lease.client == client)
    }
}

impl Predecessor {
    /// Ages stop growing where no rule can tell them apart, so that the number of states is finite.
    fn tick(&mut self, deployment: &Deployment, expiry: u8) {
        let observed = &mut self.observed;
        observed.grow_older(TICK);
        observed.unseen = observed.unseen.min(ticks(expiry + deployment.cut_off - 1));
        let max_age = ticks(deployment.sentinel_reply_ttl.map_or_default(|ttl| ttl + 1));
        for age in observed.demoted.iter_mut().chain(&mut observed.replaced) {
            *age = max_age.min(*age);
        }
        observed.longest_gap = if observed.longest_gap < ticks(expiry) {
            Duration::ZERO
        } else {
            ticks(expiry)
        };
    }
}

impl Request {
    pub(super) const fn new(extends: bool) -> Self {
        Self {
            extends,
            ago: 0,
            is_applied: false,
            on_former: ProbedLease::Unknown,
        }
    }
}

impl Marker {
    fn tick(&mut self, max_marker_age: u8) {
        self.age = (self.age + 1).min(max_marker_age);
    }
}

impl Client {
    pub(super) fn is_connected_to(&self, server: usize) -> bool {
        self.connection
            .is_some_and(|connection| connection.server == server)
    }
}
