//! What can happen next in a state.

use stateright::{Model, Property};

use crate::configuration::Action;
use crate::properties;
use crate::world::{State, World};
use redsync_proto::course::Phase;

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = self.first();
        self.configuration
            .prelude
            .iter()
            .for_each(|action| self.act(&mut state, *action));
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if properties::is_broken(self, state) {
            // One counterexample is enough.
            return;
        }
        // Nodes that have done nothing yet are interchangeable: one of them stands for all.
        let nodes = || state.nodes().take(usize::from(state.first_unused_node) + 1);
        for client in state.clients() {
            nodes().for_each(|node| self.messages(state, client, node, actions));
            if !state.client(client).is_crashed {
                self.moves(state, client, actions);
            }
        }
        actions.extend((0..state.pushes.len() as u8).map(Action::HearPush));
        for node in nodes() {
            if state.faults.restarts > 0 {
                actions.push(Action::Restart(node, true));
            }
            if state.faults.wipes > 0 {
                actions.push(Action::Restart(node, false));
            }
        }
        if state.now < self.configuration.ticks
            && state.delays_if_tick_passes() <= state.faults.delays.into()
        {
            actions.push(Action::Tick);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let after = self.after(state, action);
        (after != *state).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(&self.configuration)
    }
}

impl World {
    /// What can happen between `client` and `node`.
    fn messages(&self, state: &State, client: u8, node: u8, actions: &mut Vec<Action>) {
        let (link, is_alive) = (state.link(client, node), !state.client(client).is_crashed);
        if !link.requests.is_empty() {
            actions.push(Action::Apply(client, node));
            if is_alive && state.faults.delays > 0 {
                actions.push(Action::ApplyUnheard(client, node));
            }
        }
        actions
            .extend((0..link.answers.len() as u8).map(|answer| Action::Hear(client, node, answer)));
        actions.extend(
            (0..link.strays.len() as u8).map(|stray| Action::ApplyStray(client, node, stray)),
        );
        if state.faults.forgeries > 0 && is_alive && state.client(client).current().is_some() {
            actions.push(Action::Forge(client, node));
        }
        if state.faults.breaks > 0 && is_alive && !link.is_quiet() {
            actions.push(Action::Break(client, node));
        }
    }

    /// Adds the actions that a client can take without receiving a message.
    fn moves(&self, state: &State, number: u8, actions: &mut Vec<Action>) {
        let (client, roles) = (state.client(number), &self.configuration.clients);
        let role = roles[usize::from(number)];
        match client.current().map(|attempt| attempt.course.phase()) {
            None if client.attempts.len() < usize::from(role.attempts) => {
                // Clients that do the same are interchangeable: the first begins first.
                let is_second = |before: u8| {
                    roles[usize::from(before)] == role && state.client(before).attempts.is_empty()
                };
                if !client.attempts.is_empty() || !number.checked_sub(1).is_some_and(is_second) {
                    actions.push(Action::Begin(number));
                }
            }
            Some(Phase::Held) => {
                if role.releases {
                    actions.push(Action::Release(number));
                }
                if client.extensions > 0
                    && client
                        .current()
                        .is_some_and(|attempt| attempt.count.is_none())
                {
                    actions.push(Action::Extend(number));
                }
            }
            Some(Phase::Waiting) => {
                if state.renewable(number) != 0 {
                    actions.push(Action::Renew(number));
                }
                if state.can_yield(number) {
                    actions.push(Action::Yield(number));
                }
                if role.cancels {
                    actions.push(Action::Release(number));
                }
            }
            Some(Phase::Asking | Phase::Agreeing | Phase::Ended) | None => {}
        }
        if state.faults.crashes > 0 && !client.attempts.is_empty() {
            actions.push(Action::Crash(number));
        }
    }
}
