//! What a client believes: the rules (a) to (f) of the module's page.

use redsync_proto::failover::Epoch;

use super::deployment::Deployment;
use super::state::{Connection, Identity, Marker, Request, Role, State};
use crate::rules::Rule;
use crate::time::{quarantine_length, ticks};

impl Deployment {
    /// (a) The script that reads the marker of `server`, and writes it if it is missing or names
    /// another server. Returns the marker, or nothing if the server refuses.
    pub(super) fn run_script(
        &self,
        state: &mut State,
        client: usize,
        server: usize,
    ) -> Option<Marker> {
        let it = state.servers[server];
        if it.role == Role::Replica && self.keeps(Rule::ReplicasAreRefused) {
            return None;
        }
        let written = it
            .keys
            .marker
            .filter(|marker| self.is_same(marker.identity, it.identity));
        let mut marker = written.unwrap_or(Marker {
            identity: it.identity,
            age: 0,
            longest: 0,
        });
        if !self.keeps(Rule::OneCeilingForAll) {
            let seen = it.keys.marker.map_or_default(|marker| marker.longest);
            marker.longest = seen.max(self.expiries[client]);
        }
        if it.keys.marker != Some(marker) {
            if !it.accepts_writes() {
                return None;
            }
            let is_reset = |former: Marker| {
                it.identity.elections == 0
                    && (former.identity.run, former.identity.history)
                        == (it.identity.run, it.identity.history)
            };
            state.marker_replaced_needlessly |=
                written.is_none() && it.keys.marker.is_some_and(is_reset);
            state.servers[server].keys.marker = Some(marker);
        }
        Some(marker)
    }

    /// True if a marker that names `one` is valid on the server `other`.
    fn is_same(&self, mut one: Identity, mut other: Identity) -> bool {
        match self.broken {
            Some(Rule::ReplicasAreRefused) => other.run = one.run,
            Some(Rule::MarkersNameTheHistory) => other.history = one.history,
            Some(Rule::MarkersNameTheReset) => other.resets = one.resets,
            Some(Rule::ResetsAreNoElections) => {
                (one.elections, other.elections) = (one.elections + 1, other.elections + 1);
            }
            _ => {}
        }
        one.continues_in(&other)
    }

    /// The epoch that a client reads from `marker`.
    pub(super) fn epoch(&self, marker: Marker) -> Epoch {
        Epoch {
            age: ticks(marker.age),
            cut_off: ticks(self.cut_off),
        }
    }

    /// The client receives the answer to its request. It believes that it holds the lock, or does
    /// not count the answer.
    pub(super) fn receive_answer(
        &self,
        state: &mut State,
        client: usize,
        are_sentinels_silent: bool,
    ) {
        let me = state.clients[client];
        let (Some(connection), Some(request)) = (me.connection, me.request) else {
            return;
        };
        state.clients[client].request = None;
        let named = match are_sentinels_silent {
            true => Some(connection.named),
            false => self.ask_sentinels(state, connection, request),
        };
        let Some(named) = named else {
            state.clients[client].connection = None;
            return;
        };
        let Some(marker) = self.read_again(state, client, connection, request) else {
            return;
        };
        let connection = Connection {
            marker,
            named,
            ..connection
        };
        state.clients[client].connection = Some(connection);
        let counts = if request.extends {
            connection.has_own_marker && self.extension_counts(marker, me.holds)
                || self.judge_early_extension(state, client, connection, request)
        } else {
            self.grant_counts(marker, request)
        };
        self.record_arrival(state, client, connection);
        if counts {
            state.is_revived |= state.is_forced;
            state.clients[client].holds = me.holds.max(self.expiries[client] - request.ago);
        }
        self.remember(state, client, true);
    }

    /// (f) Asks the sentinels again if their last reply is older than a cut-off primary may grant
    /// leases. Returns the age of their reply, or nothing if they name another server.
    fn ask_sentinels(&self, state: &State, connection: Connection, request: Request) -> Option<u8> {
        let Connection { server, named, .. } = connection;
        let considered = if self.keeps(Rule::SentinelsCountByTheAnswer) {
            named
        } else {
            named.saturating_sub(request.ago)
        };
        if self.sentinel_reply_ttl.is_none_or(|ttl| considered <= ttl)
            || !self.keeps(Rule::SentinelsAreAskedAgain)
        {
            return Some(named);
        }
        (server == state.primary()).then_some(0)
    }

    /// (b) Reads the marker in the same write as `request`. Returns the marker that counts for the
    /// answer.
    fn read_again(
        &self,
        state: &mut State,
        client: usize,
        Connection {
            server,
            marker: known,
            ..
        }: Connection,
        request: Request,
    ) -> Option<Marker> {
        // The server may have been a replica meanwhile, and may have lost leases without a new
        // marker.
        if self.connections_survive && self.keeps(Rule::SurvivingConnectionsRunTheScript) {
            return self.run_script(state, client, server);
        }
        let reads =
            self.keeps(Rule::MarkersAreReadAgain) && self.keeps(Rule::MarkersAreReadAfterTheGrant);
        if request.extends || !reads || state.servers[server].keys.marker == Some(known) {
            return Some(known);
        }
        self.run_script(state, client, server)
    }

    /// (c) True if the quarantine was over when the client sent its request.
    pub(super) fn grant_counts(&self, marker: Marker, request: Request) -> bool {
        let longest = if self.keeps(Rule::OneCeilingForAll) {
            self.ceiling()
        } else {
            marker.longest
        };
        let sent = if self.keeps(Rule::QuarantinesCountRequests) {
            request.ago
        } else {
            0
        };
        let epoch = self.epoch_unless_broken(Rule::CutOffPrimariesAreAwaited, marker);
        quarantine_length(longest)
            .quarantine(epoch.uptime())
            .vote(ticks(sent))
            .is_ok()
    }

    /// (d) True if no cut-off primary grants leases any more, and none has granted this one to
    /// another client.
    fn extension_counts(&self, marker: Marker, holds: u8) -> bool {
        let epoch = self.epoch_unless_broken(Rule::ExtensionsAwaitCutOffPrimaries, marker);
        epoch.contested().is_none() && (holds > 0 || !self.keeps(Rule::ExtensionsNeedALease))
    }

    /// The mutant of `rule` forgets that a former primary may be cut off.
    fn epoch_unless_broken(&self, rule: Rule, marker: Marker) -> Epoch {
        let epoch = self.epoch(marker);
        if self.keeps(rule) {
            epoch
        } else {
            Epoch {
                cut_off: ticks(0),
                ..epoch
            }
        }
    }

    /// (e) What a client believes when it receives the push for a grant: nothing. It asks for the
    /// lease.
    pub(super) fn receive_push(&self, state: &mut State, client: usize) {
        if !self.keeps(Rule::PushesAreNotBelieved) {
            state.clients[client].holds = self.expiries[client];
        }
    }
}
