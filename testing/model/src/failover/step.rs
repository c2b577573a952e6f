//! What can happen next, and what it changes.

use stateright::{Model, Property};

use super::deployment::Deployment;
use super::state::{
    Client, Connection, Keys, Lease, Marker, Predecessor, Request, Role, Server, State,
};
use crate::rules::Rule;

/// One step. Clients and servers have numbers, from zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A tick passes.
    Tick,
    Connect {
        client: usize,
        server: usize,
    },
    /// A client asks for the lease.
    Ask {
        client: usize,
    },
    /// A client asks for more time.
    Extend {
        client: usize,
    },
    /// The server applies the client's request.
    Apply {
        client: usize,
    },
    /// The client receives the answer.
    Hear {
        client: usize,
        are_sentinels_silent: bool,
    },
    /// A client asks the primary that it has left.
    AskPredecessor {
        client: usize,
    },
    /// A client of an earlier release connects, asks for the lease and receives the answer, all at
    /// once.
    Try {
        server: usize,
    },
    /// A server loses its replicas, or gets one.
    ChangeReplicas {
        server: usize,
    },
    /// A former primary begins or ends a `CLIENT PAUSE`.
    TogglePause {
        server: usize,
    },
    /// An operator deletes the lease on the primary.
    Force,
    /// A client releases its lease. The server grants it to `next`, a waiter.
    Release {
        client: usize,
        next: Option<usize>,
    },
    /// A replica catches up with a server that takes itself for the primary.
    CatchUp {
        replica: usize,
        with: usize,
    },
    /// A replica becomes the primary. The former primary is cut off.
    Promote {
        replica: usize,
    },
    /// A cut-off primary becomes the primary again. It has never been a replica.
    ElectAgain {
        server: usize,
    },
    /// A cut-off primary hears of its successor, and becomes a replica.
    Demote {
        server: usize,
    },
    /// The primary restarts.
    Restart {
        keeps_keys: bool,
    },
    FlushAll,
    /// Somebody resets a server's counters.
    ResetCounters {
        server: usize,
    },
}

type Condition = fn(&Deployment, &State) -> bool;

/// What must happen in some state of the deployments that name it.
const SOMETIMES: [(&str, Condition); 6] = [
    ("holds", |_, state| state.holders().next().is_some()),
    ("ignores a grant", |_, state| {
        state.clients.iter().enumerate().any(|(client, it)| {
            it.holds == 0
                && it.request.is_none()
                && it
                    .connection
                    .is_some_and(|at| state.servers[at.server].is_leased_to(client))
        })
    }),
    ("holds on a promoted server", |deployment, state| {
        deployment
            .promoted_holder(state)
            .is_some_and(|(age, _)| age >= deployment.ceiling() + deployment.cut_off)
    }),
    // The present lease does not last as long as a cut-off primary grants, so only the predecessor
    // can have let this one count.
    ("outlasts a takeover", |deployment, state| {
        let Client {
            connection,
            holds,
            predecessor,
            ..
        } = state.clients[0];
        let is_young = |at: Connection| {
            at.has_own_marker && at.marker.age == 0 && at.server == state.primary()
        };
        let has_successor =
            predecessor.is_some_and(|predecessor| predecessor.observed.replaced.is_some());
        let lasts_longer = state.servers.iter().all(|server| {
            server.role == Role::Primary || server.keys.lease.is_none_or(|lease| lease.left < holds)
        });
        has_successor
            && lasts_longer
            && holds == deployment.expiries[0]
            && connection.is_some_and(is_young)
    }),
    ("holds without a lease", |_, state| {
        state.clients[0].holds > 0
            && state
                .servers
                .iter()
                .all(|server| server.keys.lease.is_none())
    }),
    // No grant of a former primary lasts so long.
    ("extends on a promoted server", |deployment, state| {
        let quarantine = deployment.ceiling() + deployment.cut_off;
        deployment
            .promoted_holder(state)
            .is_some_and(|(age, holds)| age < quarantine && age + holds > quarantine)
    }),
];

impl Model for Deployment {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut first = State::first(self);
        self.remember(&mut first, 0, true);
        vec![first]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if self.remembers_former_primary && state.clients[0].holds == 0 {
            return;
        }
        steps.push(Step::Tick);
        if self.remembers_former_primary {
            self.client_steps(state, 0, steps);
            if !state.is_forced {
                steps.extend((0..state.servers.len()).map(|server| Step::Try { server }));
            }
        } else {
            (0..state.clients.len()).for_each(|client| self.client_steps(state, client, steps));
        }
        (0..state.servers.len()).for_each(|server| self.server_steps(state, server, steps));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut after = state.clone();
        self.take(&mut after, step);
        (after != *state).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        // SAFETY: mutual exclusion.
        let always = Property::always("one client holds at a time", |_, state: &State| {
            state.holders().count() <= 1
        });
        let seen = SOMETIMES
            .iter()
            .filter(|(name, _)| self.sights.contains(name));
        let sometimes = seen.map(|(name, condition)| Property::sometimes(name, *condition));
        let in_vain = Property::always(
            "a server that remembers every lease keeps its marker",
            |_, state: &State| !state.marker_replaced_needlessly,
        );
        let forced = Property::always("a forced release stays", |_, state: &State| {
            !state.is_revived
        });
        [always, in_vain, forced]
            .into_iter()
            .chain(sometimes)
            .collect()
    }
}

impl Deployment {
    fn client_steps(&self, state: &State, client: usize, steps: &mut Vec<Step>) {
        let me = state.clients[client];
        let is_early = !self.keeps(Rule::DesertionsFollowTheTakeover);
        if me
            .predecessor
            .is_some_and(|it| is_early || !me.is_connected_to(it.server))
        {
            steps.push(Step::AskPredecessor { client });
        }
        if let Some(request) = me.request {
            if !request.is_applied {
                return steps.push(Step::Apply { client });
            }
            steps.push(Step::Hear {
                client,
                are_sentinels_silent: false,
            });
            if self.sentinel_reply_ttl.is_some() && !self.is_planned {
                steps.push(Step::Hear {
                    client,
                    are_sentinels_silent: true,
                });
            }
            return;
        }
        let is_new = |server: &usize| {
            me.connection
                .is_none_or(|at| at.server != *server || !at.has_own_marker)
        };
        let others = (0..state.servers.len()).filter(is_new);
        steps.extend(others.map(|server| Step::Connect { client, server }));
        let Some(Connection { server, .. }) = me.connection else {
            return;
        };
        if me.holds > 0 || !self.keeps(Rule::ExtensionsNeedALease) {
            steps.push(Step::Extend { client });
        }
        if me.holds == 0 {
            steps.push(Step::Ask { client });
        }
        if self.remembers_former_primary {
            return;
        }
        let has_lease = state.servers[server].is_leased_to(client);
        if me.holds > 0 || has_lease {
            steps.push(Step::Release { client, next: None });
        }
        if has_lease {
            let waits = |other: &Client| {
                other.is_connected_to(server) && other.request.is_none() && other.holds == 0
            };
            let waiters = (0..state.clients.len())
                .filter(|next| *next != client && waits(&state.clients[*next]));
            steps.extend(waiters.map(|next| Step::Release {
                client,
                next: Some(next),
            }));
        }
    }

    fn server_steps(&self, state: &State, server: usize, steps: &mut Vec<Step>) {
        let (faults, it) = (state.faults, state.servers[server]);
        // If no client has connected since an election, a reset hides it.
        if faults.resets > 0
            && it
                .keys
                .marker
                .is_some_and(|marker| marker.identity == it.identity)
        {
            steps.push(Step::ResetCounters { server });
        }
        let may_change = match it.role {
            Role::Primary => true,
            Role::CutOff(_) => !it.is_deserted || self.is_planned,
            Role::Replica => false,
        };
        if self.needs_replicas && may_change {
            steps.push(Step::ChangeReplicas { server });
        }
        match it.role {
            Role::Replica => {
                let is_source = |with: &usize| state.servers[*with].role != Role::Replica;
                let sources = (0..state.servers.len()).filter(is_source);
                steps.extend(sources.map(|with| Step::CatchUp {
                    replica: server,
                    with,
                }));
                let follows =
                    it.identity.history == state.servers[state.primary()].identity.history;
                if faults.failovers > 0
                    && (follows
                        || self.sentinel_reply_ttl.is_some()
                        || !self.remembers_former_primary)
                {
                    steps.push(Step::Promote { replica: server });
                }
            }
            Role::CutOff(_) => {
                steps.push(Step::Demote { server });
                if self.pauses {
                    steps.push(Step::TogglePause { server });
                }
                if self.elects_again && faults.failovers > 0 {
                    steps.push(Step::ElectAgain { server });
                }
            }
            Role::Primary => {
                if faults.restarts > 0 {
                    steps.extend([true, false].map(|keeps_keys| Step::Restart { keeps_keys }));
                }
                if faults.flushes > 0 {
                    steps.push(Step::FlushAll);
                }
                if self.forces
                    && it.accepts_writes()
                    && it.is_leased_to(0)
                    && state.clients[0].request.is_none()
                {
                    steps.push(Step::Force);
                }
            }
        }
    }

    fn take(&self, state: &mut State, step: Step) {
        match step {
            Step::Tick => state.tick(self),
            Step::Connect { client, server } => self.connect(state, client, server),
            Step::Ask { client } => self.ask(state, client),
            Step::Extend { client } => send(state, client, true),
            Step::Apply { client } => self.apply(state, client),
            Step::Hear {
                client,
                are_sentinels_silent,
            } => self.receive_answer(state, client, are_sentinels_silent),
            Step::AskPredecessor { client } => self.ask_predecessor(state, client),
            Step::Try { server } => self.try_once(state, server),
            Step::ChangeReplicas { server } => state.servers[server].is_deserted ^= true,
            Step::TogglePause { server } => state.servers[server].is_paused ^= true,
            Step::Force => {
                let primary = state.primary();
                (state.servers[primary].keys.lease, state.is_forced) = (None, true);
            }
            Step::Release { client, next } => self.release(state, client, next),
            Step::CatchUp { replica, with } => {
                let Server { identity, keys, .. } = state.servers[with];
                let replica = &mut state.servers[replica];
                // A holder takes its lease again, so a replica without it is the worst case. That
                // saves many states.
                let keys = Keys {
                    lease: keys.lease.filter(|_| !self.remembers_former_primary),
                    ..keys
                };
                (replica.identity.history, replica.keys) = (identity.history, keys);
            }
            Step::Promote { replica } => {
                state.newest.history += 1;
                let it = &mut state.servers[replica];
                (it.parent, it.is_deserted) = (
                    self.remembers_former_primary.then_some(it.identity.history),
                    self.needs_replicas,
                );
                state.servers[replica].identity.history = state.newest.history;
                self.elect(state, replica);
            }
            Step::ElectAgain { server } => {
                if self.keeps(Rule::MarkersNameTheElection) {
                    state.servers[server].identity.elections += 1;
                }
                state.close_connections(server);
                self.elect(state, server);
            }
            Step::Demote { server } => {
                let it = &mut state.servers[server];
                (it.role, it.parent, it.is_deserted, it.is_paused) =
                    (Role::Replica, None, false, false);
                if !self.connections_survive {
                    state.close_connections(server);
                }
            }
            Step::Restart { keeps_keys } => restart(state, keeps_keys),
            Step::FlushAll => {
                state.faults.flushes -= 1;
                let primary = state.primary();
                state.servers[primary].keys = Keys::default();
            }
            Step::ResetCounters { server } => {
                state.faults.resets -= 1;
                let identity = &mut state.servers[server].identity;
                (identity.elections, identity.resets) = (0, identity.resets + 1);
            }
        }
    }

    fn connect(&self, state: &mut State, client: usize, server: usize) {
        if self.sentinel_reply_ttl.is_some() && server != state.primary() {
            return;
        }
        let (it, predecessor) = (state.servers[server], state.clients[client].predecessor);
        let stamped = if it.is_deserted {
            None
        } else {
            self.run_script(state, client, server)
        };
        // (j)
        let is_inherited = |marker: &Marker| {
            let is_predecessor_s = |it: Predecessor| it.identity == marker.identity;
            predecessor.is_some_and(|it| {
                is_predecessor_s(it) || !self.keeps(Rule::QuarantinesHaveNotBegun)
            })
        };
        if let Some(marker) = stamped.or(it
            .keys
            .marker
            .filter(is_inherited)
            .filter(|_| it.is_deserted))
        {
            let has_own_marker = stamped.is_some();
            state.clients[client].connection = Some(Connection {
                server,
                marker,
                named: 0,
                has_own_marker,
            });
            self.remember(state, client, false);
        }
    }

    /// A grant that does not count is released at once. So it leaves only the marker.
    fn try_once(&self, state: &mut State, server: usize) {
        let it = state.servers[server];
        let is_heeded = !self.is_planned || it.role == Role::Primary || it.named > 0;
        let request = Request::new(false);
        if is_heeded
            && it.accepts_writes()
            && self
                .run_script(state, 1, server)
                .is_some_and(|marker| self.grant_counts(marker, request))
            && it.keys.lease.is_none()
        {
            state.clients[1].holds = self.expiries[1];
        }
    }

    fn ask(&self, state: &mut State, client: usize) {
        if !self.keeps(Rule::MarkersAreReadAfterTheGrant)
            && let Some(connection) = state.clients[client].connection
        {
            let Some(marker) = self.run_script(state, client, connection.server) else {
                return;
            };
            state.clients[client].connection = Some(Connection {
                marker,
                ..connection
            });
        }
        send(state, client, false);
    }

    /// The server grants or extends the lease, or refuses.
    fn apply(&self, state: &mut State, client: usize) {
        let me @ Client {
            connection: Some(connection),
            request: Some(request),
            ..
        } = state.clients[client]
        else {
            return;
        };
        let server = &mut state.servers[connection.server];
        if !connection.has_own_marker {
            // (j) The client only reads the marker.
            let is_same = server
                .keys
                .marker
                .is_some_and(|it| it.identity == connection.marker.identity);
            state.clients[client].request = is_same.then_some(Request {
                is_applied: true,
                ..request
            });
            return;
        }
        // A holder may take its lease again where the server has lost it.
        // (k) A holder also ends another lease while no grant can count.
        let is_in_quarantine = server
            .keys
            .marker
            .is_some_and(|marker| self.epoch(marker).contested().is_some());
        let displaces = request.extends
            && self.is_current_version(client)
            && (is_in_quarantine || !self.keeps(Rule::DisplacingEndsWithTheQuarantine));
        let is_free = (server.keys.lease.is_none() || displaces) && self.may_put_back(me, request);
        if !server.accepts_writes() || !is_free && !server.is_leased_to(client) {
            state.clients[client].request = None;
            return;
        }
        server.keys.lease = Some(Lease {
            client,
            left: self.expiries[client],
        });
        state.clients[client].request = Some(Request {
            is_applied: true,
            ..request
        });
    }

    fn release(&self, state: &mut State, client: usize, next: Option<usize>) {
        state.clients[client].holds = 0;
        let Some(Connection { server, .. }) = state.clients[client].connection else {
            return;
        };
        let server = &mut state.servers[server];
        if server.accepts_writes() && server.is_leased_to(client) {
            server.keys.lease = next.map(|next| Lease {
                client: next,
                left: self.expiries[next],
            });
            if let Some(next) = next {
                self.receive_push(state, next);
            }
        }
    }

    /// Makes `server` the primary, and cuts the former one off.
    fn elect(&self, state: &mut State, server: usize) {
        let former = state.primary();
        state.faults.failovers -= 1;
        state.servers[former].role = Role::CutOff(self.cut_off + 1);
        state.servers[server].role = Role::Primary;
        if self.remembers_former_primary && self.is_planned {
            state.servers[former].named = self.sentinel_reply_ttl.map_or_default(|ttl| ttl + 1);
        }
    }

    /// How old the marker is that a holder on a promoted server knows, and for how long it holds.
    fn promoted_holder(&self, state: &State) -> Option<(u8, u8)> {
        state.holders().find_map(|client| {
            let Client {
                connection: Some(Connection { server, marker, .. }),
                holds,
                ..
            } = state.clients[client]
            else {
                return None;
            };
            let it = state.servers[server];
            let is_promoted = server > 0 && it.role == Role::Primary && it.is_leased_to(client);
            is_promoted.then_some((marker.age, holds))
        })
    }
}

fn send(state: &mut State, client: usize, extends: bool) {
    state.clients[client].request = Some(Request::new(extends));
}

fn restart(state: &mut State, keeps_keys: bool) {
    let primary = state.primary();
    state.faults.restarts -= 1;
    state.newest.run += 1;
    state.newest.history += 1;
    let server = &mut state.servers[primary];
    server.identity = state.newest;
    if !keeps_keys {
        server.keys = Keys::default();
    }
    state.close_connections(primary);
}
