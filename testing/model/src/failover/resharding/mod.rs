//! A cluster's slot moves, key by key, while a client holds a lock in it.
//!
//! The search begins with a holder, and ends when it has lost its lock. The second client has no
//! state: it reaches every server, and has written each marker as early as it could. The question
//! is whether a grant would count for it while the holder trusts its lease. The holder may see a
//! younger marker at any time, because other slots move too.
//!
//! The decisions are those of `redsync_proto::resharding`. A mutant falsifies one of their inputs.
//! The worlds leave out the holes that `docs/safety.md` states. No server takes over a dead shard's
//! slots without their keys, and `is_hole` has the other two.
//!
//! `cluster` has what servers and operators do, and `clients` what the clients conclude.

mod clients;
mod cluster;

use stateright::{Model, Property};

use self::clients::Holder;
use self::cluster::{Cluster, Event, Shard};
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
    broken: Option<Rule>,
}

impl Resharding {
    pub(crate) const ALL: [Self; 4] = [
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
    ];

    const NEW_SHARD: Self = Self {
        name: "reshard-new",
        words: "a slot moves to a new shard; two faults at either end",
        is_quick: true,
        shards: &[Shard::Old, Shard::New],
        moves: 1,
        faults: 2,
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
        let cluster = Cluster::new(self.shards, self.moves, self.faults);
        let holder = Holder::new();
        vec![State { cluster, holder }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let events = state.cluster.events().into_iter();
        steps.extend(
            events
                .filter(|event| !state.is_hole(*event))
                .map(Step::Cluster),
        );
        steps.push(Step::Tick);
        steps.extend((0..=CUT_OFF).map(|marker_at_most| Step::Extend { marker_at_most }));
        steps.extend(
            state
                .cluster
                .numbers()
                .map(|from| Step::ReadSlotMap { from }),
        );
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        let State { cluster, holder } = &mut state;
        match step {
            Step::Cluster(event) => cluster.apply(event),
            Step::Tick => {
                cluster.tick();
                holder.tick();
            }
            Step::Extend { marker_at_most } => self.extend(holder, cluster, marker_at_most),
            Step::ReadSlotMap { from } => holder.read_slot_map(cluster, from),
        }
        cluster.forget_bystanders();
        holder.forget_harmless_owners(cluster);
        (holder.holds > 0 && state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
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
            Property::sometimes("keeps its lock on another shard", |world, state: &State| {
                state.holder.server == 2 && state.is_saved_by_the_rules(world)
            }),
        ]
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    cluster: Cluster,
    holder: Holder,
}

impl State {
    /// True if `event` leads into a hole that the manual states.
    fn is_hole(&self, event: Event) -> bool {
        let (cluster, holder) = (&self.cluster, &self.holder);
        match event {
            // The slot leaves a primary during its pause: for a server whose own pause ends
            // earlier, or before the holder has heard of the primary that was replaced.
            Event::FinishMove => {
                let source = cluster[cluster.owner];
                let target = source.importer.map(|target| cluster[target]);
                let is_unknown_rival =
                    |server| cluster.is_rival(server) && !holder.knows_owner(server);
                target.and_then(|target| target.marker) > source.marker
                    || cluster.numbers().any(is_unknown_rival)
            }
            // A replaced primary that has restarted serves for another cut-off time. A holder
            // believes it if the slot's owner sends it there, or by its marker; see `extend`.
            Event::FinishLoading(server) => {
                let is_importer = |other| cluster[other].importer == Some(server);
                cluster.numbers().any(is_importer)
            }
            _ => false,
        }
    }

    /// True if a lease that is about to end is extended under a marker that was just written.
    fn is_saved_by_the_rules(&self, world: &Resharding) -> bool {
        let next = || world.next_state(self, Step::Extend { marker_at_most: 0 });
        self.holder.holds == 1 && next().is_some_and(|next| next.holder.holds == EXPIRY)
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
}

/// For how many ticks a primary grants leases after it was cut off.
const CUT_OFF: u8 = 2;
const EXPIRY: u8 = 3;
