//! A client holds a lock through maintenance: a cluster's slot moves key by key, or a single primary
//! gets a new replication id.
//!
//! The search begins with a holder, and ends when it has lost its lock. The second client has no
//! state: it reaches every server, and has written each marker as early as it could. The question
//! is whether a grant would count for it while the holder trusts its lease. The holder may see a
//! younger marker at any time, because other slots move too.
//!
//! The decisions are those of `redsync_proto::young_marker`. A mutant falsifies one of their inputs.
//! The worlds leave out the holes that `redsync explain resharding` states. No server takes over a dead shard's
//! slots without their keys, and `is_hole` has the others.
//!
//! `cluster` has what servers and operators do, and `clients` what the clients conclude.

mod clients;
mod cluster;

use stateright::{Model, Property};

use self::clients::Holder;
use self::cluster::{Cluster, Event, Setup, Shard, Times, partner};
use crate::rules::Rule;

/// A cluster, with one rule broken or none. Its first shard has the slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resharding {
    pub(crate) name: &'static str,
    pub(crate) words: &'static str,
    pub(crate) is_quick: bool,
    shards: &'static [Shard],
    moves: u8,
    /// The number of restarts, flushes and failovers.
    faults: u8,
    setup: Setup,
    times: Times,
    /// What may also happen.
    twist: Option<Twist>,
    broken: Option<Rule>,
}

/// A rare event. Each has a world of its own, which saves states.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Twist {
    /// A replica is promoted before it has synchronised.
    Unsynchronised,
    /// A replaced importer is told that the move is complete.
    ClaimingImporter,
    /// A former owner's address leads to another member, while the process still serves others.
    Impostor,
    /// Members are reset. A former owner's address may also lead to an empty server.
    Reset,
    /// A replaced primary moves the slot to a member that is cut off with it, and has restarted.
    CutOffTarget,
    /// A provider promotes servers by commands that are not counted.
    UncountedPromotions,
}

impl Resharding {
    pub(crate) const ALL: [Self; 12] = [
        Self::NEW_SHARD,
        Self {
            name: "reshard-old",
            words: "a slot moves to an old shard; two faults at either end",
            shards: &[Shard::Old, Shard::Old],
            ..Self::NEW_SHARD
        },
        Self {
            name: "reshard-twice",
            words: "a slot moves twice among two old shards and a new one; one fault",
            shards: &[Shard::Old, Shard::Old, Shard::New],
            moves: 2,
            faults: 1,
            ..Self::NEW_SHARD
        },
        Self {
            name: "reshard-long",
            words: "a slot moves twice among an old shard and two new ones; two faults",
            shards: &[Shard::Old, Shard::New, Shard::New],
            moves: 2,
            is_quick: false,
            ..Self::NEW_SHARD
        },
        Self {
            name: "reshard-unsynced",
            words: "a slot moves; a replica is promoted before it has synchronised",
            twist: Some(Twist::Unsynchronised),
            ..Self::SHORT_LEASES
        },
        Self {
            name: "reshard-importer",
            words: "a slot moves; its importer is replaced, and told that the move is complete",
            twist: Some(Twist::ClaimingImporter),
            ..Self::SHORT_LEASES
        },
        Self {
            name: "reshard-impostor",
            words: "a slot moves; a former owner's address leads to another member",
            twist: Some(Twist::Impostor),
            ..Self::SHORT_LEASES
        },
        Self {
            name: "reshard-reset",
            words: "a slot moves; members are reset, or their addresses lead to empty servers",
            faults: 1,
            twist: Some(Twist::Reset),
            ..Self::NEW_SHARD
        },
        Self {
            name: "reshard-cut-off",
            words: "a replaced primary moves a slot to a member that is cut off too, and has restarted",
            twist: Some(Twist::CutOffTarget),
            ..Self::SHORT_LEASES
        },
        Self::BACKLOG,
        Self {
            name: "backlog-uncounted",
            words: "the same, with a provider whose promotions are not counted",
            twist: Some(Twist::UncountedPromotions),
            ..Self::BACKLOG
        },
        Self {
            name: "backlog-sentinels",
            words: "the same with sentinels, whose former primary serves until it is demoted",
            setup: Setup::Sentinels,
            ..Self::BACKLOG
        },
    ];

    /// As by default, a primary that is cut off grants for longer than a lease lasts.
    const SHORT_LEASES: Self = Self {
        shards: &[Shard::Old, Shard::Old],
        times: Times {
            cut_off: 4,
            expiry: 2,
        },
        ..Self::NEW_SHARD
    };

    const BACKLOG: Self = Self {
        name: "backlog",
        words: "one primary behind an address gets new replication ids; three faults",
        shards: &[Shard::Old],
        moves: 0,
        faults: 3,
        setup: Setup::StableAddress,
        twist: Some(Twist::Unsynchronised),
        ..Self::SHORT_LEASES
    };

    const NEW_SHARD: Self = Self {
        name: "reshard-new",
        words: "a slot moves to a new shard; two faults at either end",
        is_quick: true,
        shards: &[Shard::Old, Shard::New],
        moves: 1,
        faults: 2,
        setup: Setup::Cluster,
        times: Times {
            cut_off: 2,
            expiry: 3,
        },
        twist: None,
        broken: None,
    };

    pub(crate) fn named(name: &str, broken: Option<Rule>) -> Option<Self> {
        let world = Self::ALL.into_iter().find(|world| world.name == name)?;
        Some(Self { broken, ..world })
    }

    fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }
}

impl Model for Resharding {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let cluster = Cluster::new(self);
        let holder = Holder::new(self.times);
        vec![State { cluster, holder }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let events = state.cluster.events(self).into_iter();
        steps.extend(
            events
                .filter(|event| !state.is_hole(self, *event))
                .map(Step::Cluster),
        );
        steps.push(Step::Tick);
        steps
            .extend((0..=self.times.cut_off).map(|marker_at_most| Step::Extend { marker_at_most }));
        for server in state.cluster.numbers() {
            if self.setup != Setup::Cluster {
                steps.push(Step::Reconnect { to: server });
                continue;
            }
            steps.push(Step::ReadSlotMap { from: server });
            if matches!(self.twist, Some(Twist::Impostor | Twist::Reset)) {
                steps.push(Step::AskImpostor { at: server });
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        let State { cluster, holder } = &mut state;
        match step {
            Step::Cluster(event) => cluster.apply(event),
            Step::Tick => {
                cluster.tick();
                holder.tick(self.times);
            }
            Step::Extend { marker_at_most } => self.extend(holder, cluster, marker_at_most),
            Step::ReadSlotMap { from } => holder.read_slot_map(cluster, from),
            Step::AskImpostor { at } => self.ask_impostor(holder, cluster, at),
            Step::Reconnect { to } => holder.server = to,
        }
        cluster.forget_bystanders();
        holder.forget_harmless_owners(cluster);
        (holder.holds > 0 && state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            // SAFETY: mutual exclusion.
            Property::always(
                "one client holds at a time",
                |world: &Self, state: &State| {
                    let mut servers = state.cluster.numbers();
                    !servers.any(|server| world.grant_counts(&state.cluster, server))
                },
            ),
            Property::sometimes("keeps its lock on its primary", |world, state: &State| {
                state.holder.server == 0 && state.is_saved_by_the_rules(world)
            }),
        ];
        if self.setup != Setup::Cluster {
            return properties;
        }
        let mut sometimes = |name, check: fn(&Self, &State) -> bool| {
            properties.push(Property::sometimes(name, check));
        };
        sometimes("keeps its lock on another shard", |world, state| {
            state.holder.server == 2 && state.is_saved_by_the_rules(world)
        });
        if self.times.cut_off > self.times.expiry {
            sometimes("keeps its lock on a young process", |world, state| {
                let server = state.cluster[state.holder.server];
                server.uptime < world.times.cut_off && state.is_saved_by_the_rules(world)
            });
        }
        if self.shards == [Shard::Old; 2] {
            sometimes("keeps its lock on a former replica", |world, state| {
                state.holder.server == 3 && state.is_saved_by_the_rules(world)
            });
        }
        properties
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    cluster: Cluster,
    holder: Holder,
}

impl State {
    /// True if `event` leads into a hole that the manual states.
    fn is_hole(&self, world: &Resharding, event: Event) -> bool {
        let (cluster, holder) = (&self.cluster, &self.holder);
        match event {
            // The slot leaves a primary during its quarantine: for a server whose own quarantine ends
            // earlier, or before the holder has heard of the primary that was replaced.
            Event::FinishMove => {
                let source = cluster[cluster.owner];
                let target = source.importer.map(|target| cluster[target]);
                let is_known =
                    |server| holder.knows_owner(server) && world.twist != Some(Twist::Impostor);
                let is_unknown_rival = |server| cluster.is_rival(server) && !is_known(server);
                target.and_then(|target| target.marker) > source.marker
                    || cluster.numbers().any(is_unknown_rival)
            }
            // A replaced primary that has restarted serves for another cut-off time. A holder
            // believes it if the slot's owner sends it there, or by its marker; see `extend`.
            Event::FinishLoading(server) => {
                let is_importer = |other| cluster[other].importer == Some(server);
                cluster.numbers().any(is_importer)
            }
            Event::TellImporter(importer) => {
                cluster[importer].marker > cluster[cluster.owner].marker
            }
            Event::FinishOnSuccessor(importer) => {
                cluster[partner(importer)].marker > cluster[cluster.owner].marker
            }
            // The move goes on with another importer, although the first has been given the slot.
            Event::FollowImporter => {
                let importer = cluster[cluster.owner].importer;
                importer.is_some_and(|importer| cluster.is_rival(importer))
            }
            // A provider's promotion that only a freed backlog would have shown.
            Event::FreeBacklog(_) => world.twist == Some(Twist::UncountedPromotions),
            _ => false,
        }
    }

    /// True if a lease that is about to end is extended under a marker that was just written.
    fn is_saved_by_the_rules(&self, world: &Resharding) -> bool {
        let next = || world.next_state(self, Step::Extend { marker_at_most: 0 });
        self.holder.holds == 1 && next().is_some_and(|next| next.holder.holds == world.times.expiry)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Step {
    Cluster(Event),
    Tick,
    /// The holder sends an extension. The marker that it reads has at most this age.
    Extend {
        marker_at_most: u8,
    },
    ReadSlotMap {
        from: u8,
    },
    /// The holder asks a server for its slot map, but another process answers.
    AskImpostor {
        at: u8,
    },
    /// Outside a cluster, the holder's next connection leads to this server.
    Reconnect {
        to: u8,
    },
}
