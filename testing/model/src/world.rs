//! The state of a small world: nodes, clients, and the messages between them.

use std::sync::Arc;

use redsync_proto::leases::{LeaseTerm, Leases};
use redsync_proto::{
    Drift, DriftFactor, Expiry, Fence, Instant, LeaseEnds, Quarantine, QuarantineLength, Quorum,
    Uptime,
};

use crate::client::{Attempt, Client};
use crate::configuration::{Configuration, Faults};
use crate::node::{ModelNode, Token, Told};
use crate::rules::Rule;
use crate::time::{TICK, instant, micros};
use crate::wire::{Link, Push, Request, RequestBody};

/// A configuration, with one rule broken or none.
#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) configuration: Configuration,
    pub(crate) broken: Option<Rule>,
    pub(crate) quorum: Quorum,
    pub(crate) term: LeaseTerm,
    quarantine_length: QuarantineLength,
    /// How long a lease lasts on a node with a fast clock.
    pub(crate) granted: Expiry,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    /// In ticks.
    pub(crate) now: u8,
    pub(crate) nodes: Vec<Arc<ModelNode>>,
    /// When each node restarted last.
    pub(crate) started: Vec<Option<u8>>,
    /// The nodes that lost their data, one bit for each.
    pub(crate) wiped: u8,
    pub(crate) clients: Vec<Arc<Client>>,
    /// The links between clients and nodes, ordered by client.
    links: Vec<Arc<Link>>,
    /// Sorted, because their order means nothing.
    pub(crate) pushes: Vec<Push>,
    pub(crate) faults: Faults,
    /// The first node that has done nothing yet. Such nodes are interchangeable.
    pub(crate) first_unused_node: u8,
    /// The fences that holders had, oldest first.
    pub(crate) agreed: Vec<AgreedFence>,
    /// Pushed grants that a client did not want, each with the client and the node.
    pub(crate) unwanted: Vec<(u8, u8, Token)>,
    /// True if a node granted a lease to a dead waiter.
    pub(crate) granted_to_dead_waiter: bool,
    /// True if a reader got a lease alongside other readers although a writer was ahead of it in
    /// the queue.
    pub(crate) reader_overtook_writer: bool,
}

/// A holder's fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct AgreedFence {
    pub(crate) fence: Fence,
    /// The highest fence when its call began. For a reader, those of readers do not count.
    pub(crate) highest_before_call: Option<Fence>,
    /// True for a reader.
    pub(crate) shares: bool,
}

impl World {
    pub(crate) fn new(configuration: Configuration, broken: Option<Rule>) -> Self {
        let Configuration {
            nodes,
            expiry: ticks,
            hurry,
            ..
        } = configuration;
        let expiry = Expiry::new(TICK * u32::from(ticks)).expect("it is a second at least");
        let share = f64::from(hurry) / f64::from(ticks);
        let factor = DriftFactor::new(share).expect("clocks do not run faster than an expiry");
        let drift = Drift::of(expiry, factor).expect("it leaves some of the expiry");
        let trusted = match broken {
            Some(Rule::DriftIsTakenOff) => expiry.as_duration(),
            _ => LeaseEnds::trusted(expiry, drift),
        };
        Self {
            configuration,
            broken,
            quorum: Quorum::of(nodes.into()).expect("there are some"),
            term: LeaseTerm {
                expiry: expiry.as_duration(),
                trusted,
            },
            quarantine_length: QuarantineLength::of(expiry, drift),
            granted: Expiry::new(TICK * u32::from(ticks - hurry)).expect("it is a tick at least"),
        }
    }

    pub(crate) fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// A token that no node has.
    pub(crate) fn leases(&self) -> Leases {
        Leases::new(self.quorum)
    }

    /// The quarantine of a node that reports this `uptime`.
    pub(crate) fn quarantine(&self, uptime: Uptime) -> Quarantine {
        if self.quorum.nodes() > 1 && self.keeps(Rule::RestartsAreGuarded) {
            self.quarantine_length.quarantine(uptime)
        } else {
            Quarantine::None
        }
    }

    pub(crate) fn first(&self) -> State {
        let Configuration {
            nodes,
            clients,
            faults,
            ..
        } = &self.configuration;
        let clients = clients.iter().map(|role| {
            Arc::new(Client {
                extensions: role.extensions,
                yields: role.yields,
                ..Client::default()
            })
        });
        State {
            now: 0,
            nodes: (0..*nodes)
                .map(|_| Arc::new(ModelNode::breaking(self.broken)))
                .collect(),
            started: vec![None; usize::from(*nodes)],
            wiped: 0,
            links: (0..clients.len() * usize::from(*nodes))
                .map(|_| Arc::default())
                .collect(),
            clients: clients.collect(),
            pushes: Vec::new(),
            faults: *faults,
            first_unused_node: 0,
            agreed: Vec::new(),
            unwanted: Vec::new(),
            granted_to_dead_waiter: false,
            reader_overtook_writer: false,
        }
    }
}

impl State {
    pub(crate) fn instant(&self) -> Instant {
        instant(self.now)
    }

    pub(crate) fn micros(&self) -> u64 {
        micros(self.now)
    }

    pub(crate) fn nodes(&self) -> std::ops::Range<u8> {
        0..self.nodes.len() as u8
    }

    pub(crate) fn node_mut(&mut self, node: u8) -> &mut ModelNode {
        Arc::make_mut(&mut self.nodes[usize::from(node)])
    }

    pub(crate) fn clients(&self) -> std::ops::Range<u8> {
        0..self.clients.len() as u8
    }

    pub(crate) fn client(&self, client: u8) -> &Client {
        &self.clients[usize::from(client)]
    }

    pub(crate) fn client_mut(&mut self, client: u8) -> &mut Client {
        Arc::make_mut(&mut self.clients[usize::from(client)])
    }

    pub(crate) fn attempt_mut(&mut self, client: u8, attempt: u8) -> &mut Attempt {
        Arc::make_mut(&mut self.client_mut(client).attempts[usize::from(attempt)])
    }

    /// The attempts of all clients that have not crashed, each with its client's number and its
    /// own.
    pub(crate) fn attempts(&self) -> impl Iterator<Item = (u8, u8, &Attempt)> {
        let alive = self
            .clients()
            .filter(move |client| !self.client(*client).is_crashed);
        alive.flat_map(move |client| {
            let attempts = (0..).zip(&self.client(client).attempts);
            attempts.map(move |(number, attempt)| (client, number, &**attempt))
        })
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().map(|link| &**link)
    }

    pub(crate) fn link(&self, client: u8, node: u8) -> &Link {
        &self.links[usize::from(client) * self.nodes.len() + usize::from(node)]
    }

    pub(crate) fn link_mut(&mut self, client: u8, node: u8) -> &mut Link {
        Arc::make_mut(&mut self.links[usize::from(client) * self.nodes.len() + usize::from(node)])
    }

    /// Makes every message slow that is still on its way.
    pub(crate) fn slow_down(&mut self) {
        self.pushes.iter_mut().for_each(|push| push.is_slow = true);
        self.pushes.sort_unstable();
        for link in self
            .links
            .iter_mut()
            .filter(|link| link.requests.iter().any(|request| !request.is_slow))
        {
            Arc::make_mut(link)
                .requests
                .iter_mut()
                .for_each(|request| request.is_slow = true);
        }
    }

    /// How many messages become slow if a tick passes now, and how many clients do not renew their
    /// places in time.
    pub(crate) fn delays_if_tick_passes(&self) -> usize {
        let requests = self
            .links()
            .flat_map(|link| &link.requests)
            .filter(|request| !request.is_slow);
        let late = self.clients().filter(|client| self.renewable(*client) != 0);
        requests.count() + late.count() + self.pushes.iter().filter(|push| !push.is_slow).count()
    }

    /// The nodes on which `client` may renew its queue entry: that is due, and no such request is
    /// in flight.
    pub(crate) fn renewable(&self, client: u8) -> u8 {
        let is_asked = |node: u8| {
            self.link(client, node)
                .unanswered_requests()
                .any(|request| request.what == RequestBody::Enter)
        };
        let due = self.client(client).due;
        self.nodes()
            .filter(|node| due & (1 << node) != 0 && !is_asked(*node))
            .fold(0, |set, node| set | (1 << node))
    }

    /// True if `client` waits, and may yield the leases of a minority.
    pub(crate) fn can_yield(&self, client: u8) -> bool {
        let client = self.client(client);
        let has_minority =
            |attempt: &Attempt| !attempt.leases.clone().minority(self.instant()).is_empty();
        client.yields > 0 && client.is_waiting() && client.current().is_some_and(has_minority)
    }

    /// True if a request of the attempt is on its way, or its answer.
    pub(crate) fn is_under_way(&self, client: u8, attempt: u8) -> bool {
        let is_its = |request: &Request| request.attempt == attempt;
        self.nodes().any(|node| {
            let link = self.link(client, node);
            link.unanswered_requests().chain(&link.strays).any(is_its)
        })
    }

    /// True if a push for `token` is on its way.
    pub(crate) fn is_pushed(&self, token: Token) -> bool {
        self.pushes
            .iter()
            .any(|push| matches!(push.told, Told::Granted { token: told, .. } if told == token))
    }
}
