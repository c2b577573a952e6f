//! What a holder concludes from the primary that it has left: the rules (g) to (j) of the module's page.

use super::deployment::Deployment;
use super::state::{Client, Connection, Predecessor, Request, Role, State};
use crate::rules::Rule;

impl Deployment {
    /// (i) The client remembers its server, in case another one takes over. `has_answered` is false if it has only connected.
    pub(super) fn remember(&self, state: &mut State, client: usize, has_answered: bool) {
        let Some(Connection { server, marker, named, is_stamped: true }) = state.clients[client].connection
        else {
            return;
        };
        let is_too_early = has_answered && !self.keeps(Rule::PredecessorsWereUncontested);
        if self.remembers && (marker.age >= self.cut_off || is_too_early) {
            let identity = marker.identity;
            state.clients[client].predecessor = Some(Predecessor {
                server,
                identity,
                unseen: named,
                replaced: None,
                is_demoted: false,
                is_deserted: false,
            });
        }
    }

    /// (h) The client asks its former primary to extend the lease, too, and what has become of it.
    pub(super) fn ask_predecessor(&self, state: &mut State, client: usize) {
        let Client { predecessor: Some(mut predecessor), mut request, .. } = state.clients[client] else {
            return;
        };
        let server = &mut state.servers[predecessor.server];
        if server.role == Role::Replica {
            predecessor.is_demoted = true;
        } else if !server.accepts_writes() {
            predecessor.is_deserted |=
                predecessor.replaced.is_some() || !self.keeps(Rule::DesertionsFollowTheTakeover);
        } else if let Some(request) = &mut request
            && let Some(lease) = server.keys.lease.as_mut().filter(|lease| lease.client == client)
        {
            request.is_on_both = true;
            if self.keeps(Rule::PredecessorsExtendToo) {
                lease.left = self.expiries[client];
            }
        }
        (state.clients[client].predecessor, state.clients[client].request) = (Some(predecessor), request);
    }

    /// (g) to (j) True if the client believes an extension that (d) does not let it believe.
    pub(super) fn is_covered(
        &self,
        state: &mut State,
        client: usize,
        mut connection: Connection,
        request: Request,
    ) -> bool {
        let holds = state.clients[client].holds;
        if !self.is_present(client) || holds == 0 {
            return false;
        }
        if !self.keeps(Rule::PausesNeedTheSentinels) {
            connection.named = 0;
        }
        let by_predecessor = self.rivals_by_predecessor(state, client, connection, request);
        let rivals = match connection.is_stamped {
            true => {
                let by_marker = self.cut_off.saturating_sub(connection.marker.age);
                Some(by_predecessor.map_or(by_marker, |rivals| rivals.min(by_marker)))
            }
            // (j) A server that is cut off itself refuses writes for ever.
            false => by_predecessor.filter(|_| self.word.is_some_and(|word| connection.named <= word)),
        };
        // (g)
        rivals.is_some_and(|rivals| holds > rivals || !self.keeps(Rule::LeasesOutlastRivals))
    }

    /// (h), (i) For how many more ticks a server other than that of `connection` may grant the lock. Nothing if the predecessor does
    /// not tell.
    fn rivals_by_predecessor(
        &self,
        state: &mut State,
        client: usize,
        Connection { server, marker, named, is_stamped }: Connection,
        request: Request,
    ) -> Option<u8> {
        let predecessor = state.clients[client].predecessor.as_mut()?;
        let it = state.servers[server];
        let follows = it.parent == Some(predecessor.identity.history);
        if server == predecessor.server || !follows && self.keeps(Rule::SuccessorsFollowDirectly) {
            return None;
        }
        // A primary in between began after the last sight, and ended before this server's stamp.
        let between = predecessor.unseen.saturating_sub(if is_stamped { marker.age } else { 0 });
        if between >= self.expiries[client] && self.keeps(Rule::NoPrimaryGoesUnseen) {
            return None;
        }
        if !is_stamped {
            predecessor.unseen = predecessor.unseen.min(named);
        }
        let replaced = *predecessor.replaced.get_or_insert(0);
        if predecessor.is_demoted || request.is_on_both {
            return Some(0);
        }
        // Its replicas may come back. Then it grants to clients that the sentinels have not sent away yet.
        let left = self.word?.saturating_sub(replaced);
        predecessor.is_deserted.then_some(if self.keeps(Rule::DesertionsMayEnd) { left } else { 0 })
    }
}
